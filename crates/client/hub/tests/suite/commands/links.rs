//! Symlinks are recorded, synced and restored, and never followed.

use super::fixture::{Directory, assert_contains, column, text};

/// Returns the links on disk, as sorted `path>target` words.
fn links(directory: &Directory) -> String {
    let paths = directory.shell("find . -name .hub -prune -o -type l -print | LC_ALL=C sort");
    let target = |path: &str| directory.root.join(path).read_link().unwrap();
    let words = paths
        .lines()
        .map(|path| format!("{}>{}", &path[2..], target(path).display()));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn links_are_synced_and_restored() {
    let (a, b) = Directory::pair(&["lib/x.1", "lib/x.2"]);
    a.shell("mkdir include && ln -s ../lib include/lib && ln -s x.1 lib/x && hub sync");
    b.sync();
    assert_eq!(links(&b), "include/lib>../lib lib/x>x.1");
    assert_eq!(
        b.run(&["ls"]),
        "include/\ninclude/lib\nlib/\nlib/x\nlib/x.1\nlib/x.2\n"
    );

    assert_contains(&b.shell("ln -sfn x.2 lib/x && hub diff"), "+x.2");
    b.shell("hub sync && mv lib/x lib/y && rm -r include && hub sync");
    a.sync();
    assert_eq!(links(&a), "lib/y>x.2");
    a.shell("hub restore include && rm lib/y && hub restore lib/y && hub sync");
    b.shell("hub sync && rm lib/y && hub checkout --force");
    for directory in [&a, &b] {
        assert_eq!(links(directory), "include/lib>../lib lib/y>x.2");
        assert_eq!(directory.json(&["sync"])["skipped"], 0);
    }
}

#[test]
fn a_link_to_the_outside_is_recorded_but_neither_followed_nor_written() {
    let (a, b) = Directory::pair(&["d/file"]);
    a.shell(
        "mkdir ../outside && echo secret > ../outside/key && ln -s ../../outside d/out && hub sync",
    );
    assert_eq!(b.json(&["sync", "--mirror", "../drive"])["synced"], true);
    let status = b.run(&["status"]);
    assert_contains(&status, "At head");
    assert_contains(&status, "d/out: hub writes a symlink only if");
    assert_eq!(b.run(&["ls"]), "d/\nd/file\nd/out\n");
    assert_eq!(b.run(&["cat", "d/out"]), "../../outside");
    assert_eq!(
        (links(&b), b.run(&["diff"])),
        (String::new(), String::new())
    );

    b.shell("rm -r d && hub sync");
    a.sync();
    assert_eq!(a.shell("ls; cat ../outside/key"), "secret\n");
    a.run(&["restore", "d"]);
    assert_eq!(links(&a), "d/out>../../outside");
}

#[test]
#[ignore = "slow: ./test core"]
fn another_account_neither_deletes_nor_renames_a_link_to_something_private() {
    for change in ["hub rm todo", "hub mv todo todo~12-3fa9c1d0.txt"] {
        let (alice, bob) = Directory::members(&["todo.txt"]);
        alice.shell("echo secret > ../outside && ln -s ../outside todo && hub sync");
        bob.shell(&format!("hub sync && {change} && hub sync"));
        for _ in 0..2 {
            assert_contains(&alice.run(&["sync"]), "remove that link yourself");
            assert_eq!(links(&alice), "todo>../outside");
        }
    }
}

#[test]
fn files_directories_and_links_replace_each_other() {
    let (a, b) = Directory::pair(&["so", "d/file", "plain"]);
    a.shell("mv so so.1 && ln -s so.1 so && mv d e && ln -s e d && hub sync");
    b.sync();
    assert_eq!((links(&b), b.files()), ("d>e so>so.1".into(), a.files()));

    // The file's content equals the link's target.
    b.shell("rm so d && printf so.1 > so && mkdir d && echo new > d/file && hub sync");
    a.sync();
    assert_eq!((links(&a), a.files()), (String::new(), b.files()));
    assert_eq!(a.read("e/file").unwrap(), "d/file");

    let report = a.shell("mv e ../disk && ln -s ../disk e && hub sync && hub status");
    assert_contains(&report, "the symlink hides a path of the folder");
    b.sync();
    assert_eq!(b.read("e/file").unwrap(), "d/file");
}

#[test]
fn concurrent_targets_are_never_merged_and_equal_links_are_one() {
    let (a, b) = Directory::pair(&["1\n\n\n1", "2\n\n\n1", "1\n\n\n2"]);
    a.shell("ln -s 1*1 link && hub sync");
    b.sync();
    a.shell("ln -sf 2*1 link && ln -s link same && hub record");
    b.shell("ln -sf 1*2 link && ln -s link same && hub record");
    for directory in [&a, &b, &a] {
        directory.sync();
    }
    let found = links(&a);
    assert_eq!((found.split(' ').count(), &found), (3, &links(&b)));
    for part in [">2\n\n\n1", ">1\n\n\n2", "link~", "same>link"] {
        assert_contains(&found, part);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn links_survive_a_prune_an_exclusion_and_a_lost_index() {
    let a = Directory::with_files(&["d/file"]);
    a.shell("ln -s file d/in && ln -s /etc abs && hub sync && hub prune --yes");
    a.shell("rm .hub/index && hub checkout && hub sync");
    assert_eq!(links(&a), "abs>/etc d/in>file");
    let b = a.sibling("second");
    b.run(&["clone", &text(&a.status()["space"]), "--exclude", "d"]);
    b.run(&["include", "d"]);
    assert_eq!(links(&b), "d/in>file");
    assert_eq!(column(&b.status()["unmaterialized"], "path"), ["abs"]);
    b.run(&["exclude", "d"]);
    assert!(!b.root.join("d").exists());
}

#[test]
#[ignore = "slow: ./test core"]
fn only_its_user_renames_a_link_to_something_private() {
    let (a, b) = Directory::pair(&["notes", "d/file"]);
    a.shell("echo secret > ../outside && ln -s ~/outside d/ext && hub sync && hub mv d/ext ext");
    b.shell("hub sync && hub rm notes && hub mv ext notes");
    assert_contains(&a.run(&["sync"]), "remove that link yourself");
    a.run(&["mkdir", "unrelated"]);
    assert_eq!(a.read("ext").unwrap(), "secret\n");
    assert!(!a.root.join("notes").is_symlink());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_forced_checkout_reverts_a_changed_link_or_leaves_it_modified() {
    let a = Directory::with_files(&["f", "g"]);
    a.shell("ln -s f in && ln -s f out && hub sync && ln -sf g in && ln -sf /opt/z out");
    // The link's metadata must be old enough to be trusted.
    a.shell("sleep 3 && hub checkout --force");
    assert_eq!(links(&a), "in>f out>/opt/z");
    assert_eq!(column(&a.status()["changes"], "path"), ["out"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_new_target_on_the_way_of_the_users_link_is_held_back_and_reported() {
    let (a, b) = Directory::pair(&["pub/index", "x/key", "y/other"]);
    a.shell("echo key > y/.gitignore && echo secret > y/key && ln -s x cur");
    a.shell("ln -s ../cur/key pub/l && ln -s .. pub/top && hub sync");
    b.shell("hub sync && ln -sfn y cur && hub sync");
    assert!(!b.root.join("pub/top").is_symlink());
    assert_contains(
        &a.run(&["sync"]),
        "\"cur\" is not updated: a symlink that you made",
    );
    assert_eq!(a.read("pub/l").unwrap(), "x/key");
    a.shell("rm pub/l && hub sync");
    assert_eq!(links(&a), "cur>y pub/top>..");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_named_link_of_this_account_is_restored_wherever_it_leads() {
    let (a, b) = Directory::pair(&["d/file"]);
    a.shell("ln -s /opt/one abs && ln -s missing d/none && hub sync");
    let first = text(&a.json(&["record"])["version"]);
    let both = "abs>/opt/one d/none>missing";
    for deletion in ["rm abs d/none", "rm abs d/none && hub sync"] {
        a.shell(deletion);
        assert_contains(
            &a.run(&["restore", "abs", "d/none"]),
            "leads to \"/opt/one\"",
        );
        assert_eq!(a.json(&["sync"])["skipped"], 0);
        assert_eq!(links(&a), both);
    }
    a.shell(&format!(
        "ln -sfn /opt/two abs && hub restore abs --at {first}"
    ));
    assert_eq!(a.json(&["sync"])["skipped"], 0);
    assert_eq!(links(&a), both);

    // On another device, a link needs no deletion.
    b.shell("hub sync && hub restore d && hub sync");
    assert_eq!(links(&b), "d/none>missing");
    assert_eq!(column(&b.status()["unmaterialized"], "path"), ["abs"]);
}
