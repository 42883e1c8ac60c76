//! The text of `status` in a large folder.

use super::fixture::{Directory, assert_contains, quoted_command};

#[test]
fn long_lists_are_summarized_without_hiding_a_rare_change() {
    let directory = Directory::with_files(&["thesis"]);
    directory.shell(
        "rm thesis && mkdir -p photos/{2025,2026} pipes && touch photos/2025/{1..700} photos/2026/{1..300} \
         && mkfifo pipes/{1..100}",
    );
    let status = directory.run(&["status"]);
    assert!(status.lines().count() <= 24, "{status}");
    assert_contains(&status, "added    701 paths in photos/2025/\n");
    assert_contains(&status, "deleted  thesis\n");
    assert_contains(
        &status,
        "100 paths in pipes/: special files are not tracked\n",
    );

    let everything = directory.shell(quoted_command(&status, "hub status"));
    assert_contains(&everything, "added    photos/2025/700\n");
    assert!(everything.lines().count() > 1100);
    let changes = &directory.status()["changes"];
    assert_eq!(changes.as_array().unwrap().len(), 1005);
}

#[test]
#[ignore = "slow: ./test core"]
fn many_former_ignore_rules_fit_on_a_screen() {
    let (alice, bob) = Directory::pair(&[]);
    alice.shell("seq 50 > .hubignore && touch {1..50} && hub sync");
    bob.shell("hub sync && rm .hubignore && hub sync");
    alice.error(&["sync"]);
    let status = alice.run(&["status"]);
    assert!(status.lines().count() <= 24, "{status}");
    assert_contains(&status, "50 paths in the top directory");
    assert_contains(&status, "and 48 more");
    assert_eq!(alice.status()["warnings"].as_array().unwrap().len(), 50);
}

#[test]
fn a_git_repository_is_named_once() {
    let directory = Directory::with_files(&["app/main.c", "app/.git/HEAD"]);
    for command in [&["status"][..], &["status", "--ignored"]] {
        let status = directory.run(command);
        assert_contains(&status, "Git repositories");
        assert_eq!(status.matches("app/.git").count(), 1, "{status}");
        assert!(!status.contains("system file") && !status.contains("--all"));
    }
}
