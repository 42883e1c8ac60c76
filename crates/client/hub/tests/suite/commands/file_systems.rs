//! Working directories on real FUSE mounts, which have no birth times, and may renumber inodes,
//! fold case or store no permissions.

use std::fs::File;

use testkit::services::require;

use super::fixture::{Directory, assert_contains, column};

/// Defines `mount_it`, which mounts a file system on `usb`, and `unmount_it`. This sshfs runs its
/// server directly.
const SSHFS: &str = r#"
    mkdir usb server
    printf '#!/bin/sh\nexec /usr/lib/openssh/sftp-server\n' > ssh; chmod +x ssh
    mount_it() { sshfs -o ssh_command="$PWD/ssh" "local:$PWD/server" usb; }
    unmount_it() { umount usb; }
"#;

const EXFAT: &str = r#"
    mkdir usb; truncate -s 64M image; mkfs.exfat image > /dev/null
    mount_it() { loop=$(losetup --find --show image); mount.exfat-fuse "$loop" usb > /dev/null; losetup -d "$loop"; }
    unmount_it() { umount usb; }
"#;

/// Runs `script` in a mount namespace, in which `a` is a working directory on the ordinary disk.
/// `clone_it` clones that to `usb/b`, and `s` syncs the directories that it is given.
#[track_caller]
pub fn run(file_system: &str, script: &str) -> String {
    require("fuse-file-systems");
    let directory = Directory::new();
    let prelude = r#"
        set -e; PATH=$PATH:/usr/sbin:/sbin; export HUB_SAFE_DIRECTORY=$PWD/usb/b
        trap 'cd "$HOME/first"; umount -l usb 2> /dev/null || true' EXIT
        hub init a --name notes > /dev/null 2>&1
        clone_it() { hub clone notes usb/b > /dev/null; }
        s() { for d; do hub -C "$d" sync > /dev/null; done; }
    "#;
    directory.write("script", [prelude, file_system, script].concat());
    directory.shell("unshare --mount bash script")
}

#[test]
#[ignore = "needs root and FUSE"]
fn mounting_again_records_nothing_and_edits_reach_their_own_files_as_root() {
    // Files of nine lines have equal metadata, apart from their inode numbers.
    for lines in ["$i", "9"] {
        let script = format!(
            r#"
            for i in $(seq 10 69); do seq -f "note $i, line %g" {lines} > a/n$i; done; s a
            mount_it; clone_it; sleep 2.1; s usb/b; unmount_it
            mount_it; cat usb/b/n{{69..50}} > /dev/null; hub -C usb/b sync | head -n 1 | cut -d: -f2; s a; unmount_it
            for i in 20 30 40; do echo "added to note $i" >> a/n$i; done; s a
            mount_it; cat usb/b/n{{33..69}} > /dev/null; s usb/b a
            diff -r -x .hub a usb/b
            grep added a/*
            for i in $(seq 10 69); do grep -v "note $i" a/n$i || true; done
            "#
        );
        assert_eq!(
            run(SSHFS, &script),
            " recorded 0 changes, updated 0 files.\n\
             a/n20:added to note 20\na/n30:added to note 30\na/n40:added to note 40\n"
        );
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn moves_without_birth_times_take_concurrent_edits_along_as_root() {
    let script = r#"
        mkdir a/d; for name in moved edited left right d/only; do seq -f "$name %g" 9 > a/$name; done; s a
        mount_it; clone_it; cd usb/b
        mv moved moved2; mv edited edited2; echo end >> edited2; mv d e; echo end >> e/only
        mv left t; mv right left; mv t right; cd ../..
        sed -i '1s/$/ changed/' a/{moved,edited,left,right,d/only}
        s a usb/b a; diff -r -x .hub a usb/b
        cd a; grep -r --exclude-dir=.hub 'changed\|end' | sort
    "#;
    assert_eq!(
        run(SSHFS, script),
        "e/only:d/only 1 changed\ne/only:end\nedited2:edited 1 changed\nedited2:end\n\
         left:right 1 changed\nmoved2:moved 1 changed\nright:left 1 changed\n"
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_disk_without_permissions_changes_no_executable_bit_as_root() {
    let script = r#"
        echo 1 > a/script; chmod +x a/script; echo 1 > a/text; s a
        mount_it; clone_it; echo new | tee -a usb/b/{new,script,text} > /dev/null; s usb/b a
        cd a; for name in new script text; do test -x $name && echo $name; done; cat new
    "#;
    assert_eq!(run(EXFAT, script), "script\nnew\n");
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_case_insensitive_disk_names_what_it_cannot_hold_and_follows_renames_as_root() {
    let script = r#"
        mkdir a/{Photos,photos,Work}; echo x > a/Photos/x; echo y > a/photos/y; echo w > a/Work/w; echo c > a/b:c; s a
        mount_it; clone_it; s usb/b a
        mv a/Work a/work; s a usb/b a
        echo a/* a/?hotos/*; echo usb/b/* usb/b/work/*; hub -C usb/b status
    "#;
    let report = run(EXFAT, script);
    for part in [
        "a/Photos a/b:c a/photos a/work a/Photos/x a/photos/y\nusb/b/work usb/b/work/w\n",
        "b:c: the name is not allowed here",
        "photos: differs only in case",
        "Nothing to record",
    ] {
        assert_contains(&report, part);
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_new_file_from_the_same_template_does_not_get_a_deleted_files_edit_as_root() {
    let script = r#"
        invoice() { echo "for $1"; seq -f 'clause %g' 10; echo open; }
        for i in 1 2 3 4; do invoice old$i > a/old$i; done; s a
        mount_it; clone_it; unmount_it; mount_it; s usb/b; unmount_it
        rm server/b/old?; for i in 1 2 3 4; do invoice new$i > server/b/new$i; done
        sed -i s/open/paid/ a/old?
        mount_it; s a usb/b a; grep -l paid a/*
    "#;
    assert_eq!(run(SSHFS, script), "a/old1\na/old2\na/old3\na/old4\n");
}

#[test]
#[ignore = "needs root and FUSE"]
fn files_with_equal_metadata_can_exchange_names_between_mounts_as_root() {
    let script = r#"
        seq -f 'draft %g' 5 > a/n1; seq -f 'final %g' 5 > a/n2; touch -d 2026-01-01 a/n?; s a
        mount_it; clone_it; unmount_it; mount_it; s usb/b; unmount_it
        (cd server/b; mv n1 t; mv n2 n1; mv t n2); echo edit >> a/n1
        mount_it; s a usb/b a; diff -r -x .hub a usb/b; tail -qn 2 a/n1 a/n2
    "#;
    assert_eq!(run(SSHFS, script), "final 4\nfinal 5\ndraft 5\nedit\n");
}

#[test]
fn an_open_database_is_not_renamed_and_its_journal_is_not_synced() {
    let (a, b) = Directory::pair(&["notes.db"]);
    let database = File::open(b.root.join("notes.db")).unwrap();
    database.lock_shared().unwrap();
    b.write("notes.db-wal", "rows");
    a.shell("mv notes.db renamed.db && hub sync");
    assert_contains(&b.error(&["sync"]), "another program has locked");
    assert_eq!(b.files(), ["notes.db-wal=rows", "notes.db=notes.db"]);
    assert_contains(&b.run(&["status"]), "its database is open");
    a.sync();
    assert_eq!(a.files(), ["renamed.db=notes.db"]);

    b.shell("rm notes.db-wal");
    database.unlock().unwrap();
    b.sync();
    assert_eq!(b.files(), a.files());
}

#[test]
fn a_locked_file_is_neither_replaced_nor_deleted() {
    let (a, b) = Directory::pair(&["database", "database-wal", "journal", "other"]);
    let open = |name: &str| File::options().write(true).open(b.root.join(name)).unwrap();
    let database = open("database");
    rustix::fs::fcntl_lock(&database, rustix::fs::FlockOperation::LockExclusive).unwrap();
    let journal = File::open(b.root.join("journal")).unwrap();
    journal.lock_shared().unwrap();
    a.shell("echo 2 | tee database other && rm database-wal journal && hub sync");

    let error = b.error(&["sync"]);
    assert_contains(&error, "another program has locked");
    assert_eq!(
        column(&b.status()["unmaterialized"], "path"),
        ["database", "database-wal", "journal"]
    );
    assert_eq!(b.read("database").unwrap(), "database");
    assert!(b.read("database-wal").is_some() && b.read("journal").is_some());
    assert_eq!(b.read("other").unwrap(), "2\n");
    drop((database, journal));
    b.sync();
    assert_eq!(b.files(), a.files());
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_mirror_that_stops_answering_counts_as_unplugged_as_root() {
    // A command that hangs on FUSE cannot be killed, so a timer resumes the server instead.
    let script = r#"
        sed -i 's|^exec|echo $$ > "${0%/*}/pid"; exec|' ssh
        mount_it; hub -C a sync --mirror "$PWD/usb/m" > /dev/null; hub clone notes b > /dev/null
        ( for i in $(seq 200); do sleep 1; test -e done && break; done; touch resumed; kill -CONT $(cat pid) ) &> /dev/null &

        kill -STOP $(cat pid); echo 1 > a/first
        hub -C a record > /dev/null; hub -C a log > /dev/null; hub -C a status | grep -c 'is not connected, and'
        hub -C a watch &> /dev/null & watch=$!
        echo 2 > b/second; s b
        until test -e a/second || test -e resumed; do sleep 0.1; done; kill $watch; wait $watch

        hub -C a sync &> log & sync=$!
        until grep -q Waiting log || test -e resumed; do sleep 0.1; done
        kill -CONT $(cat pid); wait $sync; grep -c 'mirror .* is up to date' log

        kill -STOP $(cat pid); hub -C a member mirror remove "$PWD/usb/m"
        test ! -e resumed; touch done; wait
    "#;
    assert_eq!(
        run(SSHFS, script),
        "1\n1\nThis working directory has no mirror.\n"
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_mirror_that_stops_answering_during_a_write_is_given_up_as_root() {
    // The filter stops forwarding requests after 1 MB, so the server stops within the pack.
    let script = r#"
        cat > ssh <<'END'
#!/bin/sh
cd "${0%/*}"
{ stdbuf -o0 head -c 1000000; until test -e resumed; do sleep 0.1; done; cat; } | /usr/lib/openssh/sftp-server
END
        mount_it; hub -C a sync --mirror "$PWD/usb/m" > /dev/null
        ( for i in $(seq 200); do sleep 1; test -e done && break; done; touch resumed ) &> /dev/null &

        head -c 3000000 /dev/urandom > a/large
        hub -C a sync &> log &
        until grep -q 'is not connected' log || test -e resumed; do sleep 0.1; done
        hub -C a log > /dev/null
        test ! -e resumed; touch done; wait

        s a; hub -C a member verify --all > /dev/null
        find server/m -name '*.tmp' | wc -l
    "#;
    assert_eq!(run(SSHFS, script), "0\n");
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_prune_gives_up_a_mirror_that_stops_answering_while_it_is_measured_as_root() {
    // Only a prune asks for the free space before it writes.
    let script = r#"
        cat > ssh <<'END'
#!/usr/bin/env python3
import os, subprocess, sys, time
os.chdir(os.path.dirname(sys.argv[0]))
server = subprocess.Popen("/usr/lib/openssh/sftp-server", stdin=subprocess.PIPE)
while request := os.read(0, 1 << 16):
    while b"statvfs@" in request and os.path.exists("armed") and not os.path.exists("resumed"):
        open("stalled", "w").close()
        time.sleep(0.1)
    server.stdin.write(request)
    server.stdin.flush()
END
        mount_it; echo 1 > a/file; hub -C a sync --mirror "$PWD/usb/m" > /dev/null; echo 2 > a/file; s a
        ( for i in $(seq 200); do sleep 1; test -e done && break; done; touch resumed ) &> /dev/null &

        touch armed; hub -C a prune --yes &> log &
        until grep -q 'is not connected' log || test -e resumed; do sleep 0.1; done
        test -e stalled; test ! -e resumed; touch done; wait

        hub -C a prune --yes &> /dev/null; s a; hub -C a member verify --all > /dev/null; cat a/file
    "#;
    assert_eq!(run(SSHFS, script), "2\n");
}
