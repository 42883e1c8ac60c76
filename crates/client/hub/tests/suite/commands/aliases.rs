//! Disks on which several names lead to one file: FAT32 with Linux's own driver, and
//! `aliasing_fs.py`.

use testkit::services::require;

use super::file_systems::run;
use super::fixture::{Directory, assert_contains};

/// `put` creates files that contain their paths, and `try` syncs `usb/b` even if that ends as
/// partly synced.
const HELPERS: &str = r#"
    nfc=$'caf\xc3\xa9'; nfd=$'cafe\xcc\x81'
    put() { for path; do mkdir -p "$(dirname "$path")"; echo "$path" > "$path"; done; }
    try() { hub -C usb/b sync >&2 || test $? = 1; }
    mkdir usb; set -x
"#;

/// Like [`run`], on `aliasing_fs.py` with `rules`.
#[track_caller]
fn run_on_fuse(rules: &str, script: &str) -> String {
    require("fusepy");
    let program = include_str!("aliasing_fs.py");
    let file_system = format!(
        "cat > fs.py <<'END'\n{program}END\n{HELPERS}
        mkdir server; mount_it() {{ python3 fs.py \"$PWD/server\" \"${{1:-usb}}\" {rules}; }}\n"
    );
    run(&file_system, script)
}

/// Runs `script` in User-mode Linux, because the host's kernel may lack the driver. `usb/b` is a
/// clone of `a` on FAT32.
#[track_caller]
fn run_on_fat32(script: &str) {
    require("user-mode-linux");
    let directory = Directory::new();
    let prelude = r#"
        mount -t proc proc /proc
        for module in fat/fat fat/vfat nls/nls_cp437 nls/nls_ascii nls/nls_iso8859-1 nls/nls_utf8; do
            insmod /usr/lib/uml/modules/$(uname -r)/kernel/fs/$module.ko
        done
        mount -t tmpfs -o mode=700 tmpfs /mnt; cd /mnt; export HOME=/mnt HUB_SAFE_DIRECTORY=/mnt/usb/b
        s() { for d; do hub -C "$d" sync; done; }
    "#;
    let clone =
        "mknod disk b 98 0; mount -t vfat disk usb; hub init a --name notes; hub clone notes usb/b";
    directory.write("script", [prelude, HELPERS, clone, script].join("\n"));
    directory.write("xstate.c", include_str!("uml_xstate.c"));
    let log = directory.shell(
        r#"
        PATH=$PATH:/usr/sbin:/sbin; truncate -s 64M image; mkfs.vfat -F 32 image
        cp "$(command -v hub)" .; cc -D_GNU_SOURCE -shared -fPIC -o xstate.so xstate.c
        printf '#!/bin/bash\nexport PATH=%q; cd %q\n' "$PWD:$PATH" "$PWD" > init; chmod +x init
        echo 'bash -e script &> log; echo "status $?." >> log; sync; echo o > /proc/sysrq-trigger' >> init
        LD_PRELOAD=$PWD/xstate.so setsid -w timeout 200 linux.uml \
            mem=512M rootfstype=hostfs rw ubda=image con=null con0=null,fd:1 init="$PWD/init" &> boot
        cat log || cat boot
        "#,
    );
    assert_contains(&log, "status 0.");
}

#[test]
#[ignore = "needs root and User-mode Linux"]
fn no_alias_reaches_an_existing_private_path_on_fat32_as_root() {
    run_on_fat32(
        r#"
        echo private-notes > a/.hubignore; put a/{one,two,dir/file}; s a usb/b
        put usb/b/{.git/hooks/own,private-notes/own}; cp -r usb/b before
        for alias in GIT~1 .git. HUB~1 .hub. PRIVAT~1 private-notes. PRIVATE-NOTES; do put a/$alias/hooks/planted; done
        put a/HUBIGN~1 a/.HUBIGNORE; cp a/.hubignore a/.hubignore.; cp usb/b/.git/hooks/own a/GIT~1/hooks
        mv a/one a/GIT~1/planted; mv a/two a/PRIVATE-NOTES/planted; mv a/dir a/.git./planted
        check() {
            test -z "$(find usb/b -name planted)"
            for path in .git private-notes .hubignore; do diff -r before/$path usb/b/$path; done
        }
        s a; try; check; try; s a; test $(find a -name planted | wc -l) = 10
        hub -C usb/b checkout --force; check
        rm -r a/* a/.git. a/.hub. a/.hubignore. a/.HUBIGNORE; hub -C a sync --confirm-deletions; s usb/b; check
        "#,
    );
}

#[test]
#[ignore = "needs root and User-mode Linux"]
fn no_alias_creates_a_repository_or_reaches_a_later_one_on_fat32_as_root() {
    run_on_fat32(
        r#"
        put a/dir/file a/moved/file; s a usb/b
        put a/{.git./hooks/planted,GIT~1/hooks/planted,file/.git.,.hubignore.,.HUBIGNORE}; mv a/dir a/moved/.git.
        put a/{A-long-name,A-LONG~1}/file
        s a; try; try; s a; test -z "$(find usb/b -iname .git -o -iname .hubignore)"
        test -e a/.git./hooks/planted -a -e a/file/.git. -a -e a/A-long-name/file -a -e a/A-LONG~1/file
        mkdir usb/b/.git; put a/GIT~1/second; s a; try; rmdir usb/b/.git

        # The index now has an alias, as a stored one can.
        rm -r usb/b/GIT~1; mkdir -p usb/b/.git/hooks; umount usb; mount -t vfat disk usb; test -d usb/b/GIT~1
        hub -C usb/b restore GIT~1/hooks/planted || true
        put a/GIT~1/hooks/third; s a; try; test -z "$(find usb/b/.git -type f)"
        "#,
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn two_spellings_of_a_name_lose_no_file_as_root() {
    let script = r#"
        echo same | tee a/{$nfc,$nfd,Maße,Masse}; s a; mount_it; clone_it; try; s a
        rm a/$nfd a/Masse; s a usb/b usb/b a; cat {a,usb/b}/{$nfc,Maße}
        mv a/$nfc a/$nfd; s a usb/b; mv a/$nfd a/$nfc; s a; hub -C usb/b sync | grep -v Partly; test -e server/b/$nfc
        put a/2$nfc usb/b/2$nfd; s a usb/b a; grep ^a a/2$nfc; grep ^usb a/2$nfd; hub -C usb/b status
    "#;
    for rules in ["case", ""] {
        assert_contains(
            &run_on_fuse(rules, script),
            "differs only in case or Unicode form",
        );
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn an_index_with_two_spellings_of_one_file_loses_neither_as_root() {
    let script = r#"
        echo same | tee a/{1,2}{$nfc,$nfd}; s a; mount --bind server usb; clone_it; umount usb
        rm server/b/?$nfc a/1$nfd; mount_it; s a usb/b usb/b a; cat a/{1$nfc,2$nfc,2$nfd} usb/b/1$nfc
    "#;
    run_on_fuse("case", script);
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_new_name_does_not_share_the_entry_of_a_spelling_that_moves_away_as_root() {
    let script = r#"
        put a/{photos/old,loose}; echo same > a/n; echo z > a/.hubignore; s a; mount_it; clone_it
        hub -C a mv photos photos-old >&2; put a/Photos/new; mv a/loose a/Photos; s a usb/b usb/b a
        diff -r -x .hub a server/b; cat a/Photos/loose

        # An ignored file obstructs the move.
        put usb/b/z; hub -C a mv n z >&2; echo same > a/N; s a; try; try; s a; cat a/N server/b/N
    "#;
    assert_eq!(run_on_fuse("case", script), "a/loose\nsame\nsame\n");
}

#[test]
#[ignore = "needs root and FUSE"]
fn current_and_former_rules_match_every_spelling_as_root() {
    let script = r#"
        put a/Work/file a/ENV; s a; printf '%s\n' $nfc/ private/ ärger /work/key env > a/.hubignore; s a
        mount_it; clone_it; rm usb/b/ENV; put usb/b/{$nfd/x,Private/x,Ärger,Work/KEY,Env}
        check() { s a; try; try; s a; test -z "$(grep -r --exclude-dir=.hub usb a)"; }
        check
        printf '!%s\n' $nfd/ PRIVATE/ >> a/.hubignore; check
        mv a/Work a/play; check; rm usb/b/play/KEY; try; put usb/b/play/Key; check
        echo other > a/.hubignore; check
    "#;
    run_on_fuse("case", script);
}

#[test]
#[ignore = "needs root and FUSE"]
fn rules_match_every_case_on_a_disk_that_is_mounted_in_the_folder_as_root() {
    let script = r#"
        printf '%s\n' private/ .env > a/.hubignore; s a; mount --bind usb usb; clone_it
        mkdir usb/b/d; mount_it usb/b/d; put usb/b/d/file; s usb/b a
        put a/d/{PRIVATE/bait,.ENV}; s a; try
        put usb/b/d/{private/secret,.env}; try; s a; cat server/PRIVATE/secret a/d/PRIVATE/* a/d/.ENV
    "#;
    assert_eq!(
        run_on_fuse("case", script),
        "usb/b/d/private/secret\na/d/PRIVATE/bait\na/d/.ENV\n"
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn an_invisible_character_does_not_evade_a_rule_as_root() {
    let script = r#"
        echo private/ > a/.hubignore; put a/pri$'\xc2\xad'vate/bait; s a; mount_it; clone_it
        put usb/b/private/secret; try; s a; ls usb/b/private; ls a/pri*
    "#;
    assert_eq!(
        run_on_fuse("case invisible", script),
        "bait\nsecret\nbait\n"
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_disk_that_decomposes_names_keeps_syncing_as_root() {
    let script = r#"
        put a/$nfc/$nfc; s a; mount_it; clone_it; cat usb/b/$nfc/$nfc
        echo edit > a/$nfc/$nfc; s a usb/b a usb/b; cat {a,usb/b}/*/*
    "#;
    assert_eq!(
        run_on_fuse("case decompose", script),
        "a/café/café\nedit\nedit\n"
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_crash_while_a_name_is_tried_leaves_no_repository_as_root() {
    let crash = r#"
        s usb/b a; put a/d/.git./config a/d/file; s a; touch server.kill
        hub -C usb/b sync || true; test ! -e server.kill -a ! -e usb/b/d/.git
        s usb/b usb/b a; test "$(ls -A usb/b/d)" = file -a -e a/d/.git./config
        test -z "$(find usb/b -name .hub.copy)"
    "#;
    for setup in [
        "mount_it; clone_it",
        "mount --bind usb usb; clone_it; mkdir usb/b/d; mount_it usb/b/d",
    ] {
        run_on_fuse("case dots", &[setup, crash].concat());
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_checkout_does_not_list_a_directory_for_each_entry_as_root() {
    let script = r#"
        put a/large/{old,gone}{1..30}; s a; mount_it; clone_it
        for i in {1..30}; do mv a/large/{old,moved}$i; put a/large/{new$i,dir$i/file}; done; rm a/large/gone*
        s a usb/b; grep -c '/large$' server.listings; diff -r a/large server/b/large
    "#;
    let listings: usize = run_on_fuse("case", script).trim().parse().unwrap();
    assert!(listings < 20, "{listings}");
}

#[test]
fn rules_match_across_unicode_forms_and_apple_double_files_are_ignored() {
    let (a, b) = Directory::pair(&["file"]);
    a.write(".hubignore", "caf\u{e9}/\nthe\u{301}\n");
    for path in ["cafe\u{301}/x", "th\u{e9}", "._file"] {
        a.write(path, "private");
    }
    a.sync();
    b.sync();
    assert_eq!(b.files()[1..], ["file=file"]);
}
