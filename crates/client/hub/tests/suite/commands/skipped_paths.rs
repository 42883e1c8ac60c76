//! Every command that writes files reports the paths that it could not write. The tests rely on
//! the maximum length of a path on Linux.

use super::fixture::{Directory, assert_contains, text};

/// Returns a working directory, and an empty directory whose own path is so long that it cannot
/// hold the two files below `deep`.
fn source_and_target() -> (Directory, Directory) {
    let source = Directory::with_files(&["plain", "other/file"]);
    let parents = vec!["d".repeat(255); 14].join("/");
    for letter in ["x", "y"] {
        let path = format!("deep/{parents}/{}/{}", "e".repeat(90), letter.repeat(250));
        source.write(&path, letter);
    }
    source.record();
    let target = source.sibling(&"t".repeat(250));
    (source, target)
}

#[track_caller]
fn assert_reported(report: &str) {
    assert_contains(report, "Skipped 2 paths: see `hub status`.\n");
    assert_contains(report, "and 1 more are not updated: the path is too long");
}

#[test]
fn every_command_reports_the_paths_that_the_disk_cannot_hold() {
    let (source, target) = source_and_target();
    let report = target.run(&["clone", &text(&source.status()["space"])]);
    assert_contains(&report, "Partly cloned");
    assert_reported(&report);
    assert_contains(&target.run(&["checkout"]), "Partly checked out");
    assert_eq!(target.json(&["checkout"])["skipped"], 2);

    for command in [
        "sync",
        "checkout --force",
        "commit -m first",
        "touch new",
        "mkdir directory",
        "mv new directory",
        "exclude other",
        "include other",
        "exclude deep > /dev/null && hub include deep",
        "rm deep > /dev/null && hub restore deep",
        "restore --at first",
        "prune --yes",
    ] {
        assert_reported(&target.shell(&format!("hub {command}")));
    }
}

#[test]
fn excluded_paths_do_not_count_as_skipped() {
    let (source, target) = source_and_target();
    let space = text(&source.status()["space"]);
    let report = target.run(&["clone", &space, "--exclude", "deep"]);
    assert!(report.starts_with("Cloned"), "{report}");
    assert!(!report.contains("Skipped"), "{report}");
    assert!(target.run(&["checkout"]).starts_with("Checked out"));
}

#[test]
fn a_clone_reports_a_path_that_a_symlink_occupies() {
    let source = Directory::with_files(&["plain", "taken"]);
    let target = source.sibling("second");
    target.shell("ln -s elsewhere taken");
    let report = target.run(&["clone", &text(&source.status()["space"]), ".", "--merge"]);
    assert_contains(&report, "Partly cloned");
    assert_contains(&report, "\"taken\" is not updated: an ignored or untracked");
}
