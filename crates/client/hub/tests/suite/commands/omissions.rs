//! A command that leaves something out says so.

use super::fixture::{Directory, assert_contains};

#[test]
fn init_names_the_ignore_rules_that_it_does_not_read_and_the_paths_that_it_skips() {
    let directory = Directory::new();
    directory.shell("mkdir a; touch a/.hubignore; mkfifo pipe");
    let warning = directory.shell("hub init 2>&1");
    assert_contains(&warning, "does not read the ignore rules in a/.hubignore,");
    assert_contains(&warning, "will skip pipe (special files");
    assert_contains(
        &directory.shell("hub record 2>&1"),
        "rules in a/.hubignore,",
    );
    assert!(!directory.shell("hub record 2>&1").contains("ignore rules"));
}

#[test]
fn a_checkout_names_the_unrecorded_changes_that_remain() {
    let directory = Directory::with_files(&["src/main.c", "readme"]);
    let report = directory.shell("hub commit -m good; rm -r src; hub checkout good");
    for part in ["deleted  src\n", "`hub restore PATH`", "`--force`"] {
        assert_contains(&report, part);
    }
    let report = directory.run(&["checkout", "good", "--force"]);
    assert!(!report.contains("unrecorded"), "{report}");
}

#[test]
fn a_diff_keeps_line_ends() {
    let directory = Directory::with_files(&[]);
    directory.write("text", "a\r\nb\r\n");
    directory.record();
    directory.write("text", "a\r\nb\n");
    assert_contains(&directory.run(&["diff"]), " a\r\n-b\r\n+b\n");
}
