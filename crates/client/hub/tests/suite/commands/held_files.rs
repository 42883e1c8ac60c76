//! Which tracked files keep their edits on this device.

use serde_json::json;
use sha2::{Digest, Sha256};

use super::fixture::{Directory, assert_contains, quoted_command, text};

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

/// Two devices that tracked `files` before `file` got the `rule`.
fn pair_with_a_late_rule(files: &[&str], file: &str, rule: &str) -> (Directory, Directory) {
    let (alice, bob) = Directory::pair(files);
    alice.shell(&format!("echo '{rule}' > {file} && hub sync"));
    bob.sync();
    (alice, bob)
}

#[test]
#[ignore = "slow: ./test core"]
fn a_later_clone_holds_only_the_files_that_are_newer_than_their_rule() {
    for file in [".gitignore", ".hubignore"] {
        let (alice, _) = pair_with_a_late_rule(&["paper.pdf", "d/old.pdf"], file, "*.pdf");
        alice.shell("hub touch planted.pdf && hub sync");
        assert_eq!(alice.status()["heldFiles"], json!(["planted.pdf"]));

        let carol = alice.sibling("third");
        carol.run(&["clone", &text(&alice.status()["space"]), "--exclude", "d"]);
        carol.shell("hub include d && echo edited | tee paper.pdf d/old.pdf && hub sync");
        assert_eq!(carol.status()["heldFiles"], json!(["planted.pdf"]));
        alice.sync();
        assert_eq!(alice.shell("cat paper.pdf d/old.pdf"), "edited\nedited\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_restored_or_renamed_file_keeps_syncing_despite_its_rule() {
    let files = ["a.pdf", "b.pdf", "d/c.pdf", "template"];
    let (alice, bob) = pair_with_a_late_rule(&files, ".gitignore", "*.pdf");
    alice.shell(
        "set -e; rm a.pdf; hub restore a.pdf; hub rm a.pdf; hub restore a.pdf
        hub mv b.pdf renamed.pdf; hub mv d e; hub mv template private.pdf; hub sync",
    );
    assert_eq!(alice.status()["heldFiles"], json!(["private.pdf"]));

    // The other device has not chosen the new names.
    bob.sync();
    assert_eq!(
        bob.status()["heldFiles"],
        json!(["private.pdf", "renamed.pdf"])
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn resolving_a_conflict_holds_no_file() {
    for (file, rule) in [
        (".gitignore", "*.txt"),
        (".hubignore", "*.txt"),
        (".gitignore", "a.txt"),
    ] {
        for takes_other_side in [true, false] {
            let (alice, bob) = pair_with_a_late_rule(&["a.txt"], file, rule);
            alice.shell("echo alice > a.txt && hub record");
            bob.shell("echo bob > a.txt && hub sync");
            alice.sync();
            if takes_other_side {
                let conflict = &bob.status()["conflicts"][0];
                bob.shell(&text(&conflict["resolve"][2]["command"]));
            } else {
                bob.shell("rm a~*");
            }
            bob.sync();
            alice.shell("hub sync && echo later > a.txt && hub sync");
            bob.shell("hub sync && echo last >> a.txt && hub sync");
            alice.sync();
            assert_eq!(alice.shell("cat a*"), "later\nlast\n", "{file} {rule}");
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn the_deletion_of_a_held_file_is_reported_and_a_restore_keeps_it_held() {
    let (alice, bob) = pair_with_a_late_rule(&["readme"], ".gitignore", ".env");
    bob.shell("hub touch .env");
    alice.shell("hub sync && rm .env");
    for _ in 0..2 {
        assert_contains(&alice.error(&["sync"]), "no deletion is recorded");
        assert_eq!(alice.read(".env"), None);
    }
    alice.shell("hub restore .env");
    assert_eq!(alice.status()["heldFiles"], json!([".env"]));

    alice.shell("rm .env");
    alice.shell(quoted_command(&alice.error(&["sync"]), "hub rm "));
    assert_eq!(alice.sync(), bob.sync());
    assert_eq!(bob.read(".env"), None);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_ignored_file_in_the_way_can_be_moved_or_shared() {
    for (remedy, is_shared) in [("mv .env ..", false), ("hub unignore .env", true)] {
        let (alice, bob) = pair_with_a_late_rule(&["readme"], ".gitignore", ".env");
        bob.shell("echo bob > .env && hub unignore .env && hub sync");
        let report = alice.shell("echo alice > .env && hub sync");
        assert_contains(&report, "`hub unignore`");
        alice.shell(&format!("{remedy} && hub sync"));
        bob.sync();
        assert_eq!(bob.shell("cat .env*").contains("alice"), is_shared);
        assert_contains(&alice.shell("cat .env*"), "bob");
        assert_eq!(alice.status()["heldFiles"] == json!([]), is_shared);
    }
}

/// Replaces the state with one of the first format, which holds back `paths`.
fn write_first_format(directory: &Directory, paths: &[&str]) {
    let clauses = [("", [""; 0].to_vec(), Some("*.old"))];
    let state = (directory.read(".hubignore").unwrap(), &clauses[..], paths);
    let mut bytes = b"hub/ignore-rules/1\n".to_vec();
    postcard::to_extend(&state, &mut bytes).unwrap();
    bytes.extend(Sha256::digest(&bytes));
    directory.write(".hub/ignore-rules", bytes);
}

#[test]
#[ignore = "slow: ./test core"]
fn the_first_format_keeps_its_held_files_and_its_rules() {
    let (alice, bob) = pair_with_a_late_rule(&["held.pdf", "free.pdf"], ".hubignore", "*.pdf");
    write_first_format(&alice, &["held.pdf"]);
    assert_eq!(alice.status()["heldFiles"], json!(["held.pdf"]));
    assert_contains(
        &alice.run(&["status"]),
        "Held, so edits stay on this device",
    );

    alice.shell("echo new | tee *.pdf a.old && ! hub sync");
    assert_eq!(bob.shell("hub sync >&2 && grep -lx new *"), "free.pdf\n");
    alice.shell("hub unignore held.pdf '*.old' && hub sync");
    bob.sync();
    assert_eq!(bob.shell("cat held.pdf a.old"), "new\nnew\n");
}
