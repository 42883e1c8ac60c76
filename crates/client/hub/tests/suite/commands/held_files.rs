//! Which tracked files keep their edits on this device.

use serde_json::json;
use sha2::{Digest, Sha256};

use super::fixture::{Directory, assert_contains};

#[test]
#[ignore = "slow: ./test core"]
fn a_new_rule_stops_no_edit_of_a_tracked_file() {
    let (alice, bob) = Directory::pair(&["paper.pdf", "readme"]);
    alice.shell("echo '*.pdf' > .hubignore && hub sync");
    bob.shell("hub sync && echo edited > paper.pdf && hub sync");
    alice.sync();
    assert_eq!(alice.read("paper.pdf").unwrap(), "edited\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_that_arrives_at_a_path_that_git_ignores_is_held() {
    for arrival in ["hub touch app/.env", "hub mv template app/.env"] {
        let (alice, bob) = Directory::pair(&["app/main.c", "template"]);
        alice.shell(r"printf '.env\n.gitignore\n' > app/.gitignore && hub sync");
        bob.shell(arrival);
        alice.shell("hub sync && echo secret > app/.env && ! hub sync");
        assert_eq!(alice.status()["heldFiles"], json!(["app/.env"]));
        assert_ne!(alice.shell("hub cat app/.env"), "secret\n");
        alice.shell("hub unignore app/.env && hub sync");
        assert_eq!(alice.shell("hub cat app/.env"), "secret\n");
    }
}

/// Replaces the state with one of the first format, which holds back `paths`.
fn write_first_format(directory: &Directory, paths: &[&str]) {
    let clauses = [("", [""; 0].to_vec(), Some("*.old"))];
    let state = (directory.read(".hubignore").unwrap(), &clauses[..], paths);
    let mut bytes = postcard::to_extend(&state, b"hub/ignore-rules/1\n".to_vec()).unwrap();
    bytes.extend(Sha256::digest(&bytes));
    directory.write(".hub/ignore-rules", bytes);
}

#[test]
#[ignore = "slow: ./test core"]
fn the_upgrade_releases_only_what_this_working_directory_recorded_at_that_path() {
    let (alice, bob) = Directory::pair(&["mine.pdf", "template", "drafts/carried.pdf"]);
    bob.shell("seq 9 | tee edited.pdf theirs.pdf merged.pdf && hub sync");
    alice.shell("hub sync && echo 10 >> edited.pdf && hub sync");
    let carol = alice.sibling("third");
    carol.run(&["clone", alice.status()["space"].as_str().unwrap()]);
    carol.shell("sed -i s/1/one/ merged.pdf && hub record");
    bob.shell("sed -i s/9/nine/ merged.pdf && mv template moved.pdf && mv drafts d && hub record");
    alice.shell("hub sync && grep one merged.pdf && echo '*.pdf' > .hubignore && hub sync");

    let held = ["d/carried.pdf", "merged.pdf", "moved.pdf", "theirs.pdf"];
    write_first_format(&alice, &[&held[..], &["edited.pdf", "mine.pdf"]].concat());
    assert_eq!(alice.status()["heldFiles"], json!(held));
    assert_contains(
        &alice.run(&["status"]),
        "Held, so edits stay on this device",
    );

    alice.shell("echo new | tee *.pdf d/*.pdf a.old && ! hub sync");
    bob.sync();
    assert_eq!(
        bob.shell("grep -rlx new * | sort"),
        "edited.pdf\nmine.pdf\n"
    );
}
