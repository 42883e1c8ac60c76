//! Damaged files in `.hub`: the printed remedy works, and nothing is lost.

use std::fs;

use serde_json::json;
use sha2::{Digest, Sha256};

use super::fixture::{Directory, assert_contains, column, quoted_command, text};

/// Returns a working directory that is behind head and has an unrecorded edit, and its clone.
fn with_damaged(name: &str) -> (Directory, Directory) {
    let (first, second) = Directory::pair(&["a", "b"]);
    second.write("b", "remote");
    second.record();
    first.run(&["commit", "-m", "label"]);
    first.write("a", "local");
    first.shell(&format!("for f in .hub/{name}; do echo garbage > $f; done"));
    (first, second)
}

#[track_caller]
fn assert_nothing_lost(first: &Directory, second: &Directory) {
    assert_eq!(column(&first.status()["changes"], "path"), ["a"]);
    assert_eq!(first.sync(), second.sync());
    assert_eq!(second.files(), ["a=local", "b=remote"]);
    assert_eq!(first.files(), second.files());
    assert_eq!(first.status()["conflicts"], json!([]));
    assert_eq!(first.output(&["sync"]).stderr, b"");
}

#[test]
#[ignore = "slow: ./test core"]
fn caches_and_leftovers_are_rebuilt_without_an_error() {
    for name in ["snapshot", "summary", "index.next", "base"] {
        let (first, second) = with_damaged(name);
        assert_nothing_lost(&first, &second);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn checkout_rebuilds_the_index() {
    let (first, second) = with_damaged("index");
    assert_contains(&first.error(&["status"]), "damaged");
    first.shell(quoted_command(&first.error(&["sync"]), "hub "));
    assert_nothing_lost(&first, &second);
}

#[test]
#[ignore = "slow: ./test core"]
fn files_of_an_unknown_version_undo_no_changes() {
    let (first, second) = Directory::pair(&["edited", "gone", "note"]);
    second.write("edited", "remote");
    second.shell("rm gone && hub record");
    first.write("note", "local");
    first.shell("rm .hub/index .hub/base");
    assert_contains(&first.error(&["checkout"]), "run `hub sync` to finish");
    assert_contains(&first.error(&["checkout"]), "unrecorded changes");
    assert_eq!(first.sync(), second.sync());
    assert_eq!(first.files(), second.files());
    assert_eq!(first.shell("cat edited note note~*"), "remotenotelocal");
    assert_eq!(first.files().len(), 3);
    assert_eq!(first.shell("cat .hub/set-aside/*/gone"), "gone");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_revert_in_files_of_an_unknown_version_is_named_and_kept() {
    let (first, second) = Directory::pair(&["reverted", "unchanged"]);
    first.write("reverted", "mistake");
    assert_eq!(first.sync(), second.sync());
    first.write("reverted", "reverted");
    first.shell("rm .hub/index .hub/base");
    let report = first.error(&["checkout"]);
    assert_contains(&report, "kept 1 file");
    assert_contains(&report, ": reverted. Copy a file back");
    assert_eq!(first.sync(), second.sync());
    assert_eq!(first.files(), ["reverted=mistake", "unchanged=unchanged"]);

    first.shell("cp .hub/set-aside/*/* .");
    assert_eq!(first.sync(), second.sync());
    assert_eq!(second.files(), ["reverted=reverted", "unchanged=unchanged"]);
}

#[test]
fn clone_rewrites_the_configuration() {
    let (first, second) = with_damaged("config");
    assert_contains(&first.error(&["init"]), "damaged");
    first.shell(quoted_command(&first.error(&["status"]), "hub clone"));
    second.sync();
    assert_eq!(second.files(), ["a=local", "b=remote"]);
    assert_eq!(first.run(&["cat", "a", "--at", "label"]), "a");
}

#[test]
#[ignore = "slow: ./test core"]
fn damaged_labels_are_not_overwritten_and_do_not_stop_sync() {
    let (first, second) = with_damaged("labels");
    assert_contains(&first.error(&["ref", "main", "head"]), "delete it");
    assert_eq!(first.read(".hub/labels").unwrap(), "garbage\n");
    assert_nothing_lost(&first, &second);
    fs::remove_file(first.root.join(".hub/labels")).unwrap();
    first.run(&["ref", "main", "head"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_damaged_database_is_rebuilt_from_the_data_folder() {
    let (first, second) = with_damaged("state/*/database/store.sqlite");
    assert_nothing_lost(&first, &second);
}

#[test]
fn files_are_kept_when_their_history_is_gone() {
    let directory = Directory::with_files(&["a"]);
    directory.shell("rm -r .hub/state ~/.local/share/holdfast/member/accounts/*/stores/spaces");
    for command in ["sync", "checkout"] {
        assert_contains(&directory.error(&[command]), "delete .hub/index");
    }
    directory.shell("rm .hub/index");
    assert_contains(&directory.error(&["checkout"]), "run `hub sync` to finish");
    directory.shell("hub checkout && hub sync");
    assert_eq!(directory.run(&["cat", "a"]), "a");
}

#[test]
fn status_does_not_trust_the_summary_of_an_earlier_release() {
    let (first, second) = Directory::pair(&["a"]);
    second.write("a", "remote");
    second.record();
    assert_eq!(first.status()["behind"], false);

    mark_summary_as_earlier(&first);
    assert_eq!(first.status()["behind"], true);
    assert!(find_writer(&fs::read(first.root.join(".hub/summary")).unwrap()).is_some());
}

#[test]
#[ignore = "slow: ./test core"]
fn the_id_of_a_merge_outlasts_an_upgrade() {
    let (first, second) = Directory::pair(&["a", "b"]);
    first.shell("echo first > a && hub record");
    second.shell("echo second > b && hub record");
    first.sync();
    let merge = text(&first.status()["version"]);
    // No change builds on the merge, so only the summary knows it.
    second.shell("echo later > b && hub record");
    first.sync();

    mark_summary_as_earlier(&first);
    first.status();
    assert_eq!(first.run(&["cat", "a", "--at", &merge]), "first\n");
    fs::remove_file(first.root.join(".hub/summary")).unwrap();
    assert_contains(&first.error(&["cat", "a", "--at", &merge]), "is not a ref");
}

/// Returns the position of hub's version in a summary.
fn find_writer(summary: &[u8]) -> Option<usize> {
    let writer = env!("CARGO_PKG_VERSION").as_bytes();
    let mut parts = summary.windows(writer.len());
    parts.rposition(|part| part == writer)
}

fn mark_summary_as_earlier(directory: &Directory) {
    let path = directory.root.join(".hub/summary");
    let mut body = fs::read(&path).unwrap();
    body.truncate(body.len() - 32);
    // One byte gives the length of the string.
    let start = find_writer(&body).unwrap();
    let end = start + usize::from(body[start - 1]);
    body.splice(start - 1..end, *b"\x050.4.0");
    fs::write(&path, [&body[..], &Sha256::digest(&body)[..]].concat()).unwrap();
}

#[test]
#[ignore = "slow: ./test core"]
fn nothing_is_recorded_until_the_old_files_have_copies() {
    let (first, second) = Directory::pair(&["emptied", "gone"]);
    second.shell("rm gone && hub record");
    first.shell(": > emptied; rm .hub/index .hub/base; touch .hub/set-aside");
    for command in ["checkout", "record", "sync"] {
        assert_contains(&first.error(&[command]), "cannot keep a copy");
    }
    let report = first.shell("rm .hub/set-aside; hub record 2>&1");
    assert_contains(&report, ": gone. Move a file back");
    assert_contains(&report, ": emptied. Copy a file back");
    assert_eq!(first.sync(), second.sync());
    assert_eq!(second.files(), ["emptied=emptied"]);
}

#[test]
fn cat_leaves_in_a_file_either_a_whole_large_content_or_none_of_it() {
    let directory = Directory::with_files(&["small"]);
    directory.shell("head -c 5000000 /dev/urandom > large; hub record");
    // A temporary copy cannot be created while this directory exists.
    directory
        .shell("mkdir .hub/unnamed; hub cat large > ../new; rmdir .hub/unnamed; cmp large ../new");
    directory
        .shell("echo 1 > ../old; hub cat large >> ../old; { echo 1; cat large; } | cmp - ../old");

    directory.shell(
        r#"pack=$(find .. -path '*/stores/*' -size +4M)
           echo garbage | dd of="$pack" bs=1M seek=4 conv=notrunc"#,
    );
    directory.shell("! hub cat large > ../new && test ! -s ../new");
    directory.shell("echo 1 > ../old; ! hub cat large >> ../old && echo 1 | cmp - ../old");
    let printed = directory.shell("! hub cat large > ../new 2>&1 && cat ../new");
    assert!(printed.starts_with("hub: "), "{printed:.200}");
}
