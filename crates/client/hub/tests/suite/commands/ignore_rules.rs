//! Another account cannot make this one upload an ignored file.

use super::fixture::{Directory, assert_contains, quoted_command, text};

fn pair_with_a_secret() -> (Directory, Directory) {
    let (alice, bob) = Directory::members(&["readme"]);
    alice.shell("echo .env > .hubignore && echo secret > .env && hub sync");
    bob.sync();
    (alice, bob)
}

#[test]
#[ignore = "slow: ./test core"]
fn untracking_the_rules_releases_nothing_until_the_printed_command_is_run() {
    let (alice, bob) = pair_with_a_secret();
    bob.shell("echo other > .hubignore && hub sync");
    assert_contains(&alice.error(&["sync"]), "stays in force");
    bob.shell("hub mv .hubignore rules && hub rm --cached rules && rm rules");
    bob.shell("hub rm .hubignore && hub sync");
    alice.shell("! hub sync && ! hub sync && mkdir app && echo later > app/.env && ! hub sync");
    bob.sync();
    assert_eq!((bob.read(".env"), bob.read("app/.env")), (None, None));

    let status = alice.run(&["status"]);
    assert_contains(&status, "Still ignored on this device");
    assert_contains(&alice.error(&["unignore", "readme"]), "not an ignored path");
    let report = alice.shell(quoted_command(&status, "hub unignore .env"));
    assert_contains(&report, "app/.env");
    alice.sync();
    bob.sync();
    assert_eq!(bob.read(".env").unwrap(), "secret\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_sync_names_a_changed_file_that_another_device_added_at_an_ignored_path() {
    let (alice, bob) = pair_with_a_secret();
    alice.shell("rm .env");
    bob.shell("hub touch .env && hub sync");
    alice.shell("hub sync && echo secret > .env");
    assert_contains(&alice.error(&["sync"]), "\".env\" is not recorded");
    alice.shell("hub rm --cached .env; hub sync");
    bob.sync();
    assert_eq!(bob.read(".env").unwrap(), "");
    assert_eq!(alice.read(".env").unwrap(), "secret\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn damaged_kept_rules_stop_the_recording_until_the_user_discards_them() {
    let (alice, bob) = pair_with_a_secret();
    bob.shell("rm .hubignore && hub sync");
    alice.shell("! hub sync && echo garbage > .hub/ignore-rules");
    let error = alice.error(&["sync"]);
    alice.shell("echo .env > .hubignore");
    alice.shell(quoted_command(&error, "hub unignore"));
    alice.sync();
    bob.sync();
    assert_eq!(bob.read(".env"), None);
}

#[test]
fn looking_at_an_old_version_leaves_the_rules_as_they_are() {
    let directory = Directory::with_files(&["readme"]);
    directory.shell(
        "echo '*.md' > .hubignore && hub commit -m old && echo other > .hubignore && echo 1 > a.md
         hub unignore '*.md' && hub record && hub checkout old && hub checkout && echo 2 | tee a.md b.md && hub record",
    );
    assert_eq!(directory.shell("hub cat a.md && hub cat b.md"), "2\n2\n");
    assert_eq!(directory.status()["warnings"], serde_json::json!([]));
}

#[test]
#[ignore = "slow: ./test core"]
fn every_sync_names_the_files_that_wait_and_one_command_releases_them() {
    let (alice, bob) = Directory::members(&["readme"]);
    alice.shell("echo '*.md' > .hubignore && hub sync");
    bob.shell("hub sync && echo other > .hubignore && echo bob > theirs.md");
    bob.shell("hub unignore '*.md' && hub sync");
    alice.shell("hub sync && echo alice > mine.md");
    assert_contains(&alice.error(&["sync"]), "(see `hub status`): mine.md");
    alice.shell("echo alice > theirs.md && hub unignore '*.md' && hub sync");
    bob.sync();
    assert_eq!(bob.shell("cat mine.md theirs.md"), "alice\nalice\n");
}

#[test]
fn the_state_directory_has_a_rule_that_hides_it_from_git() {
    let directory = Directory::new();
    directory.run(&["init"]);
    assert_eq!(directory.read(".hub/.gitignore").unwrap(), "*\n");
    // An earlier release wrote no such file, and a full disk leaves it empty.
    for damage in ["rm .hub/.gitignore", ": > .hub/.gitignore"] {
        directory.shell(&format!("{damage} && hub status"));
        assert_eq!(directory.read(".hub/.gitignore").unwrap(), "*\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn no_pattern_hides_the_rules() {
    for pattern in [".*", "*"] {
        let (alice, bob) = Directory::pair(&[]);
        alice.write(".hubignore", format!("{pattern}\n"));
        alice.write(".hubignore~1", "*.o\n");
        alice.sync();
        bob.shell("hub sync && echo secret > .token && echo '*.log' >> .hubignore");
        assert_eq!(bob.output(&["sync"]).status.success(), pattern != "*");
        assert_eq!(bob.run(&["ls"]), ".hubignore\n.hubignore~1\n");
        alice.sync();
        assert_contains(&alice.read(".hubignore").unwrap(), "*.log");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_file_that_a_kept_rule_holds_back_makes_the_sync_partial_until_the_rule_is_back() {
    let (alice, bob) = pair_with_a_secret();
    bob.shell("echo other > .hubignore && hub sync");
    // The first sync removes the rule only after it has recorded.
    for _ in 0..2 {
        assert_contains(&alice.shell("! hub sync 2>&1"), "Put the rules back");
    }
    let status = alice.run(&["status"]);
    assert_contains(&status, "Partly synced");
    assert_contains(
        &status,
        "in .hubignore to keep it, or run `hub unignore .env --rule`",
    );
    alice.shell("echo .env >> .hubignore && hub sync");
    assert_contains(&alice.run(&["status"]), "At head");
    bob.sync();
    assert_eq!(bob.read(".env"), None);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_kept_rule_holds_back_no_file_that_a_current_rule_ignores() {
    let (alice, bob) = Directory::members(&[]);
    alice.shell("printf 'drafts/\\n*.o\\n' > .hubignore && hub sync");
    bob.sync();
    alice.shell("echo '*.o' > .hubignore && hub unignore drafts/ && mkdir drafts && hub sync");
    bob.shell("hub sync && touch drafts/a.o && hub sync && touch drafts/new.md");
    assert_contains(&bob.error(&["sync"]), "(see `hub status`): drafts/new.md.");
}

#[test]
fn a_new_rule_that_matches_tracked_paths_says_so_once() {
    let directory = Directory::with_files(&[".obsidian/layout.json", "cache", "note"]);
    let warning = directory.shell("echo .obsidian/ > .hubignore && hub sync 2>&1");
    assert_contains(&warning, "still synced: .obsidian. ");
    assert!(!directory.shell("hub sync 2>&1").contains("still synced"));
    directory.shell(quoted_command(&warning, "hub rm --cached"));
    assert!(
        !directory
            .shell("hub rm --cached cache 2>&1")
            .contains("still synced")
    );
    assert_eq!(directory.run(&["ls"]), ".hubignore\nnote\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rule_follows_its_renamed_directory() {
    for rename in ["mv app shop", "hub mv app shop"] {
        let (alice, bob) = Directory::pair(&["app/main.c", "app/.env"]);
        alice.shell("hub rm --cached app/.env && hub sync");
        bob.sync();
        alice.shell(&format!("{rename} && hub sync"));
        bob.shell("hub sync && echo secret > shop/.env && hub sync");
        assert_eq!(bob.read(".hubignore").unwrap(), "/app/.env\n/shop/.env\n");
        assert_eq!(bob.status()["warnings"], serde_json::json!([]));

        let carol = alice.sibling("third");
        carol.run(&["clone", &text(&alice.status()["space"])]);
        carol.shell("echo own > shop/.env && hub sync");
        assert_eq!(carol.run(&["ls"]), ".hubignore\nshop/\nshop/main.c\n");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_rename_adds_no_kept_rule_and_no_rule_that_does_not_fit() {
    let (alice, bob) = Directory::members(&["app/main.c"]);
    alice.shell("echo /app/private > .hubignore && touch app/private && hub sync");
    bob.shell("hub sync && echo other > .hubignore && hub sync");
    alice.shell("! hub sync && mv app shop && ! hub sync");
    assert_eq!(alice.read(".hubignore").unwrap(), "other\n");

    let full = format!("/shop/.env\n#{}\n", "x".repeat(65_520));
    bob.sync();
    bob.write(".hubignore", &full);
    bob.shell("touch shop/.env && hub sync && mv shop store && ! hub sync");
    assert_eq!(bob.read(".hubignore").unwrap(), full);
    assert_eq!(bob.run(&["ls"]), ".hubignore\nstore/\nstore/main.c\n");
}

#[test]
#[ignore = "slow: ./test core"]
fn a_directory_that_loses_its_exclusion_stays_ignored_and_every_sync_says_the_same() {
    let (alice, bob) = Directory::pair(&["photos/1", "readme"]);
    bob.shell("hub exclude photos && mkdir photos && touch photos/private");
    alice.shell("rm -r photos && hub sync");
    for _ in 0..2 {
        let error = bob.error(&["sync"]);
        assert_contains(&error, ": photos. To keep");
        assert!(
            !error.contains("hub include") && !error.contains("rules back"),
            "{error}"
        );
    }

    alice.shell("mkdir photos && echo 1 > photos/list && hub sync");
    bob.shell("! hub sync && echo 2 >> photos/list && touch photos/new");
    assert_contains(&bob.error(&["sync"]), "photos/new, photos/private. ");
    assert_eq!(bob.run(&["ls"]), "photos/\nphotos/list\nreadme\n");
    bob.shell("rm photos/private && hub unignore /photos && hub sync");
    alice.sync();
    assert_eq!(alice.read("photos/list").unwrap(), "1\n2\n");
}
