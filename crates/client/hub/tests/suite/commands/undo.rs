//! The guard against mass deletion, `restore`, `rm --cached`, `diff` and `log`.

use super::fixture::{Directory, assert_contains, quoted_command};

#[test]
#[ignore = "slow: ./test core"]
fn a_mass_deletion_waits_while_other_changes_are_synced() {
    let (a, b) = Directory::pair(&[]);
    a.shell("mkdir d && for i in $(seq 20); do echo $i | tee f$i d/f$i; done && hub sync");
    let before = a.files();
    a.shell("rm -r * && echo new > new");
    let error = a.error(&["sync"]);
    assert_contains(&error, "40 of 40 files");
    assert_contains(&a.run(&["status"]), "--confirm-deletions");
    b.sync();
    assert_eq!(b.files().len(), 41);

    a.shell(&format!(
        "{} && rm new",
        quoted_command(&error, "hub restore")
    ));
    assert_eq!(a.files(), before);
    a.shell("rm -r *");
    assert_contains(
        &a.shell(quoted_command(&error, "hub sync")),
        "(deleting 41 files)",
    );
    b.sync();
    assert!(b.files().is_empty());
}

#[test]
#[ignore = "slow: ./test core"]
fn a_deletion_keeps_waiting_when_it_is_no_longer_most_of_the_files() {
    let (a, b) = Directory::pair(&[]);
    a.shell("mkdir d && for i in $(seq 12); do echo $i > d/f$i; done && hub sync && rm -r d");
    a.error(&["sync"]);
    b.shell("for i in $(seq 30); do echo n$i > n$i; done && hub sync");
    a.error(&["sync"]);
    a.shell("hub restore d/f1 && hub restore d/f2 && hub restore d/f3");
    assert_contains(&a.error(&["sync"]), "9 of 42 files");
    a.shell("hub restore . && hub sync && rm n1 && hub sync");
    b.sync();
    assert_eq!(b.files().len(), 41);
}

#[test]
fn a_private_file_that_returns_is_still_private() {
    let a = Directory::with_files(&["f"]);
    a.shell("hub commit -m old && umask 077 && mkdir keys && echo k > keys/id && hub record");
    for line in [
        "hub checkout old && hub checkout",
        "rm -r keys && hub restore keys",
        "rm -r keys && hub record && hub restore keys",
    ] {
        a.shell(&format!("umask 022; {line}"));
        assert_eq!(
            [a.mode("keys"), a.mode("keys/id")],
            [0o700, 0o600],
            "{line}"
        );
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_untracked_file_stays_private_when_its_directory_is_renamed() {
    let (a, b) = Directory::pair(&["d/local", "d/shared"]);
    a.shell("hub rm --cached d/local && echo secret > d/local && hub sync && mv d e && hub sync");
    assert!(!b.shell("hub sync > /dev/null; hub ls").contains("local"));
    assert_eq!(a.status()["warnings"], serde_json::json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn restore_brings_back_a_file_a_directory_or_everything_and_keeps_newer_files() {
    let (a, b) = Directory::pair(&["d/x", "d/y", "e/z", "edited"]);
    a.run(&["commit", "-m", "good"]);
    let good = a.files();
    a.shell("rm -r d && mv e moved && echo bad > edited && hub record && echo 1 > newer");
    a.run(&["restore", "d/x", "--at", "good"]);
    assert_eq!(a.shell("ls d"), "x\n");
    a.run(&["restore", "--at", "good"]);
    b.sync();
    assert_eq!(b.files(), [&good[..], &["newer=1\n".to_owned()]].concat());

    b.shell("rm -r d e/z && hub record && hub restore d && hub restore e/z");
    assert_eq!(b.files(), a.files());
    assert_contains(&b.error(&["restore", "edited"]), "--at VERSION");
    assert_contains(&a.error(&["restore", "newer", "--at", "good"]), "has no");
}

#[test]
#[ignore = "slow: ./test core"]
fn restore_undoes_a_deletion_that_several_devices_recorded_in_steps() {
    let (a, b) = Directory::pair(&["d/1", "d/2", "d/e/3", "d/e/4", "d/out", "other"]);
    a.shell("rm d/1 d/e/3 other && hub record && mv d/out . && hub sync");
    b.shell("hub sync && rm -r d/e && hub record && rm -r d && hub sync");
    a.sync();
    let output = a.run(&["restore", "d"]);
    let expected = [
        "d/1=d/1",
        "d/2=d/2",
        "d/e/3=d/e/3",
        "d/e/4=d/e/4",
        "out=d/out",
    ];
    assert_eq!(a.files(), expected);
    assert_contains(&a.error(&["restore", "d"]), "no deletion to undo");
    a.shell(quoted_command(&output, "hub restore"));
    assert_eq!(a.read("d/out").unwrap(), "d/out");
    assert_eq!(a.status()["conflicts"], serde_json::json!([]));
}

#[test]
fn restore_fills_a_recreated_directory_and_reports_a_taken_path() {
    let a = Directory::with_files(&["d/e/free", "d/taken", "d/unrecorded", "d/untracked"]);
    a.shell(
        "hub rm --cached d/untracked && mv d/unrecorded . && hub record && rm -r d && hub record",
    );
    a.shell(
        "mkdir -p d/e && echo new > d/taken && mv unrecorded d && hub record && rm d/unrecorded",
    );
    let error = a.error(&["restore", "d"]);
    assert_eq!(
        a.files()[1..],
        [
            "d/e/free=d/e/free",
            "d/taken=new\n",
            "d/unrecorded=d/unrecorded"
        ]
    );
    a.shell(quoted_command(&error, "hub restore"));
    assert_eq!(a.read("d/taken").unwrap(), "d/taken");
}

#[test]
fn restore_takes_several_paths_and_wildcards() {
    let a = Directory::with_files(&["d/a.txt", "d/b.txt", "d/c.md", "d/kept", "e/[1]", "e/1"]);
    a.shell("rm -r d/*.* e && hub record && hub restore d/*.txt 'e/[1]'");
    assert_eq!(a.shell("echo d/* e/*"), "d/a.txt d/b.txt d/kept e/[1]\n");
    // These are the arguments that a shell makes of `d/*`.
    let error = a.error(&["restore", "d/a.txt", "d/b.txt", "d/kept"]);
    a.shell(quoted_command(&error, "hub restore"));
    assert_eq!(a.read("d/c.md").unwrap(), "d/c.md");
}

#[tokio::test]
#[ignore = "slow"]
async fn restore_counts_the_files_that_were_deleted_earlier() {
    let a = Directory::with_files(&["d/old", "d/new"]);
    a.shell("rm d/old && hub record");
    tokio::time::sleep(std::time::Duration::from_secs(32)).await;
    let output = a.shell("rm -r d && hub record && hub restore d");
    assert_contains(&output, "1 file deleted earlier");
    a.error(&["restore", "d"]);
    assert_eq!(a.files(), ["d/new=d/new"]);
    a.shell(quoted_command(&output, "hub restore"));
    assert_eq!(a.files(), ["d/new=d/new", "d/old=d/old"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn restore_names_the_earlier_files_that_had_the_same_path() {
    for arguments in ["d/f", "d", "--all ."] {
        let a = Directory::with_files(&["d/f"]);
        a.shell("rm d/f && hub record");
        a.shell("for i in 1 2; do echo new > d/f && hub record && rm d/f && hub record; done");
        let output = a.shell(&format!("hub restore {arguments}"));
        assert_eq!(a.read("d/f").unwrap(), "new\n");
        assert_eq!(output.matches("also named").count(), 1, "{output}");
        a.shell(quoted_command(&output, "hub restore"));
        assert_eq!(a.files(), ["d/f=d/f"]);
    }
}

#[test]
fn an_untracked_path_stays_on_every_device_and_no_longer_syncs() {
    let (a, b) = Directory::pair(&["build [1]/out", "kept"]);
    assert_contains(
        &a.run(&["rm", "--cached", "build [1]"]),
        "untracked build [1]",
    );
    b.write("build [1]/out", "b's own");
    for directory in [&b, &a, &b] {
        directory.sync();
    }
    assert_eq!(a.read("build [1]/out").unwrap(), "build [1]/out");
    assert_eq!(b.read("build [1]/out").unwrap(), "b's own");
    assert_eq!(b.run(&["ls"]), ".hubignore\nkept\n");
    assert_eq!(b.status()["conflicts"], serde_json::json!([]));
}

#[test]
fn diff_compares_the_files_or_two_versions() {
    let a = Directory::with_files(&["gone", "moved"]);
    a.shell("seq 3 > text && hub commit -m one && rm gone && mv moved there");
    a.replace_line("text", "2", "two");
    a.write("binary", "\0");
    let text = "--- a/text\n+++ b/text\n@@ -1,3 +1,3 @@\n 1\n-2\n+two\n 3\n";
    let unrecorded = a.run(&["diff"]);
    for part in [
        text,
        "--- a/gone\n+++ /dev/null\n",
        "--- a/moved\n+++ b/there\n",
        "binary or too large",
    ] {
        assert_contains(&unrecorded, part);
    }
    a.record();
    assert_eq!(
        (a.run(&["diff"]), a.run(&["diff", "one", "head"])),
        (String::new(), unrecorded)
    );
    assert_eq!(a.run(&["diff", "one", "text"]), text);
    assert_contains(&a.error(&["diff", "typo"]), "neither a version nor a path");
}

#[test]
fn log_shows_who_changed_which_paths() {
    let a = Directory::with_files(&["kept", "gone"]);
    a.shell("hub member profile Ada && rm gone && echo 1 > kept && hub record");
    let log = a.run(&["log"]);
    for part in [
        "Ada …",
        "    deleted  gone\n",
        "    modified kept\n",
        "    added    kept\n",
    ] {
        assert_contains(&log, part);
    }
    assert!(!a.run(&["log", "kept"]).contains("gone"));
}
