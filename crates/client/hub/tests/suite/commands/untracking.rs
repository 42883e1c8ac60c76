//! Only this device's user makes hub track a path again after `hub rm --cached`.

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn a_restore_leaves_an_untracked_path_out_until_it_is_unignored() {
    let directory = Directory::with_files(&["env", "keys/old", "keys/new", "notes"]);
    directory.shell(
        "set -e; hub commit -m first; hub rm env keys/old; echo second > env; hub mv notes mine
        hub rm --cached env keys mine; rm -r env keys",
    );
    for arguments in [&["--at", "first"][..], &["--all", "."]] {
        let report = directory.run(&[&["restore"], arguments].concat());
        assert_contains(&report, "untracked with `hub rm --cached`");
    }
    for path in ["env", "keys", "keys/old", "keys/new"] {
        assert_contains(&directory.error(&["restore", path]), "hub unignore");
        directory.error(&["restore", path, "--at", "first"]);
    }
    assert_eq!(directory.run(&["ls"]), ".hubignore\n");

    directory.shell("hub unignore keys && hub restore keys/new --at first");
    assert_eq!(directory.shell("hub cat keys/new"), "keys/new");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_restore_of_the_whole_folder_keeps_the_rule_of_an_untracked_path() {
    let directory = Directory::with_files(&["env", ".hubignore"]);
    directory.shell("hub commit -m first && hub rm --cached env && hub restore --at first");
    assert_contains(&directory.read(".hubignore").unwrap(), "/env\n");
    directory.sync();
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rule_follows_a_directory_that_a_restore_moves_back() {
    let directory = Directory::with_files(&["app/main.c"]);
    directory.shell(
        "set -e; hub commit -m first; mv app shop; touch shop/.env; hub rm --cached shop/.env
        hub restore --at first; hub sync",
    );
    assert_eq!(directory.run(&["ls"]), ".hubignore\napp/\napp/main.c\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_that_was_concurrently_created_again_shares_no_later_content() {
    let (alice, bob) = Directory::pair(&["env"]);
    bob.shell("rm env && hub record && echo second > env && hub record");
    alice.shell("hub rm --cached env");
    bob.shell("hub sync; echo secret > env; ! hub sync");
    assert_eq!(bob.shell("hub cat env"), "second\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_later_concurrent_rename_does_not_track_a_file_again() {
    let (alice, bob) = Directory::pair(&["env"]);
    bob.shell("touch 1 2 3 4 && hub record && rm 1 2 3 4 && hub record && mv env settings");
    alice.shell("hub rm --cached env && hub sync");
    bob.shell("hub sync; echo secret > settings; ! hub sync");
    alice.sync();
    assert_eq!(alice.run(&["ls"]), ".hubignore\n");
    assert_eq!(alice.read("env").unwrap(), "env");
    assert_eq!(bob.read("settings").unwrap(), "secret\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn the_sync_that_receives_an_untracking_records_no_content_of_its_paths() {
    let (alice, bob) = Directory::pair(&["env", "keys/old"]);
    alice.shell("hub rm --cached env keys");
    let version = alice.sync();
    bob.shell("echo secret | tee env keys/old keys/new");
    assert_eq!(bob.sync(), version);
    assert_eq!(bob.shell("cat env keys/*"), "secret\n".repeat(3));
}

#[test]
#[ignore = "slow: ./test core"]
fn an_untracking_includes_the_siblings() {
    for rename in ["true", "hub mv env other && hub mv other env"] {
        let (alice, bob) = Directory::pair(&["env", "readme"]);
        alice.shell("echo first > env && hub record");
        bob.shell("echo second > env && hub sync");
        assert_contains(&bob.run(&["ls"]), "env~");
        alice.sync();
        bob.shell(&format!("{rename} && hub rm --cached env && hub sync"));
        alice.sync();
        assert_eq!(alice.run(&["ls"]), ".hubignore\nreadme\n");
        assert_eq!(alice.shell("cat env* | sort"), "first\nsecond\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_sibling_that_an_untracking_has_not_seen_is_untracked_too() {
    let (alice, bob) = Directory::pair(&["env", "readme"]);
    alice.shell("echo first > env && hub record");
    bob.shell("echo second > env && hub sync");
    alice.shell("hub rm --cached env && hub sync");
    assert_eq!(alice.run(&["ls"]), ".hubignore\nreadme\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_checkout_of_an_older_version_that_untracks_a_path_keeps_it_ignored() {
    let (alice, bob) = Directory::pair(&["notes"]);
    alice.shell(
        "set -e; hub mv notes mine; hub rm --cached mine; hub commit -m private
        hub publish private; touch later; hub sync",
    );
    bob.shell("hub checkout private && hub checkout && ! hub sync");
    assert_eq!(bob.run(&["ls"]), ".hubignore\nlater\n");
}
