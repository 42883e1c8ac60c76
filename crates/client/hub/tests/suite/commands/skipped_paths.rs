//! Every command that writes files reports the paths that it could not write or read. The tests rely on
//! the maximum length of a path on Linux.

use super::fixture::{Directory, assert_contains, quoted_command, text};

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

/// Syncs without root's right to read everything, and returns the exit code and the output.
fn sync_as_user(directory: &Directory) -> String {
    directory.shell(
        "test $UID = 0 && user='setpriv --inh-caps=-all --bounding-set=-dac_override,-dac_read_search'
        $user hub sync --mirror ../drive 2>&1; echo exit $?",
    )
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unreadable_directory_fails_the_sync_until_a_rule_ignores_it() {
    for (script, outcome) in [
        (
            "mkdir 'my data'; touch 'my data/file'; chmod 0 my*",
            "Synced",
        ),
        (
            "mkdir 'my data'; touch 'my data/file'; chmod 600 my*",
            "Synced",
        ),
        ("mkdir 'my data'; hub sync; chmod 0 my*", "Synced"),
        (
            "mkdir 'my data'; touch 'my data/file'; hub sync; chmod 0 my*",
            "Partly synced",
        ),
    ] {
        let directory = Directory::with_files(&[]);
        directory.shell(&format!("mkdir -m 0 lost+found; {script}"));
        let tracked = directory.run(&["ls"]);
        let report = sync_as_user(&directory);
        assert_contains(&report, "exit 1");
        assert!(!report.contains("lost+found"), "{report}");
        assert_eq!(directory.run(&["ls"]), tracked);

        directory.write(".hubignore", quoted_command(&report, "/my"));
        let report = sync_as_user(&directory);
        assert_contains(&report, "exit 0");
        assert_contains(&report, &format!("{outcome} at"));
        directory.shell("chmod 700 *");
    }
}
