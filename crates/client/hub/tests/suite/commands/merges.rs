//! Concurrent changes that merge, and those that stay visible as conflicts.

use super::fixture::{Directory, assert_contains, column};

fn sync(directories: &[&Directory]) {
    directories
        .iter()
        .for_each(|directory| drop(directory.sync()));
}

fn conflicts(directory: &Directory) -> Vec<String> {
    column(&directory.status()["conflicts"], "kind")
}

#[test]
#[ignore = "slow: ./test core"]
fn edits_of_different_lines_merge_equally_on_both_devices() {
    let (a, b) = Directory::pair(&[]);
    a.shell("seq 50 > doc");
    sync(&[&a, &b]);
    a.replace_line("doc", "1", "first");
    a.record();
    b.replace_line("doc", "50", "last");
    assert_contains(&b.run(&["sync"]), "merged 1 file");
    a.replace_line("doc", "2", "second");
    sync(&[&a, &b]);
    let expected = a.shell("echo first; echo second; seq 3 49; echo last");
    for directory in [&a, &b] {
        assert_eq!(
            (directory.read("doc").unwrap(), conflicts(directory)),
            (expected.clone(), vec![])
        );
    }
    assert_contains(&a.run(&["log"]), "merged   doc");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_moved_into_a_deleted_directory_can_be_restored() {
    let (a, b) = Directory::pair(&["thesis"]);
    a.shell("mkdir old");
    sync(&[&a, &b]);
    a.shell("rmdir old && hub record");
    b.shell("mv thesis old/ && hub sync && touch unrelated");
    assert_contains(&b.run(&["sync"]), "hub restore old/thesis");
    a.shell("hub sync && hub restore old/thesis");
    sync(&[&b]);
    assert_eq!(
        (b.read("old/thesis").unwrap(), conflicts(&b)),
        ("thesis".into(), vec![])
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn concurrent_ignore_rules_both_apply_whether_the_file_is_new_or_edited() {
    for first_rules in ["true", "echo '*.o' > .hubignore"] {
        let (a, b) = Directory::pair(&["other"]);
        a.shell(first_rules);
        sync(&[&a, &b]);
        a.shell("printf '\\nsecret*\\n' >> .hubignore && hub record");
        b.shell("printf '\\n*.tmp\\n' >> .hubignore");
        sync(&[&b, &a]);
        for directory in [&a, &b] {
            directory.shell("touch secret2 new.tmp");
            assert_eq!(directory.json(&["sync"])["recorded"], 0);
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn directories_and_equal_files_with_one_name_merge_and_other_files_keep_their_extension() {
    let (a, b) = Directory::pair(&[]);
    for (directory, name) in [(&a, "a"), (&b, "b")] {
        directory.write(&format!("2026/12/{name}.jpg"), name);
        directory.write("2026/same", "same");
        directory.write("2026/notes.txt", name);
        directory.record();
    }
    sync(&[&a, &b]);
    let files = a.files();
    assert_eq!(
        (files.len(), conflicts(&a)),
        (5, vec!["name-collision".to_owned()])
    );
    assert!(
        files
            .iter()
            .any(|entry| entry.starts_with("2026/notes~") && entry.contains(".txt=")),
        "{files:?}"
    );
    b.shell("echo edited > 2026/same && mv 2026 year");
    sync(&[&b, &a]);
    assert_eq!(
        (a.files(), a.files().len(), a.shell("ls")),
        (b.files(), 5, "year\n".into())
    );
}
