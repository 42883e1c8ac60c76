//! Each conflict is reported with commands that work when pasted into a shell.

use serde_json::{Value, json};

use super::fixture::{Directory, assert_contains, column, text};

/// Runs the two command lines concurrently, and returns the synced working directories and their
/// one conflict. Ops of the second line win.
fn conflict(files: &[&str], lines: [&str; 2]) -> (Directory, Directory, Value) {
    let (first, second) = Directory::pair(files);
    for (directory, line) in [&first, &second].into_iter().zip(lines) {
        directory.shell(&format!("{line}; hub record"));
    }
    assert_eq!(first.json(&["sync"])["conflicts"], 1);
    second.sync();
    let conflict = first.status()["conflicts"][0].clone();
    (first, second, conflict)
}

/// Tries each printed resolution on a new conflict, and compares the files of both sides with
/// `outcomes`, in which `~` stands for a whole collision suffix. Returns the output of the commands
/// that show the conflict.
#[track_caller]
fn check(kind: &str, files: &[&str], lines: [&str; 2], outcomes: &[&[&str]]) -> Vec<String> {
    let mut shown = Vec::new();
    for (choice, outcome) in outcomes.iter().enumerate() {
        let (first, second, conflict) = conflict(files, lines);
        assert_eq!(conflict["kind"], kind);
        let commands = column(&conflict["resolve"], "command");
        assert_eq!(commands.len(), outcomes.len(), "{conflict:#}");
        if choice == 0 {
            assert_contains(&first.run(&["status"]), &commands[0]);
            let show = column(&conflict["show"], "command");
            // `diff` exits with 1 if the files differ.
            let run = |line: &String| first.shell(&line.replace("diff ", "! diff "));
            shown.extend(show.iter().map(run));
        }
        first.shell(&commands[choice]);
        second.sync();
        for directory in [first, second] {
            let status = directory.status();
            assert_eq!(status["conflicts"], json!([]), "{}", commands[choice]);
            assert_eq!(status["changes"], json!([]));
            let files = directory.files().into_iter().map(|line| {
                let parts = line.split_once('~').zip(line.split_once('='));
                parts.map_or(line.clone(), |((name, _), (_, content))| {
                    format!("{name}~={content}")
                })
            });
            assert_eq!(files.collect::<Vec<_>>(), *outcome, "{}", commands[choice]);
        }
    }
    shown
}

#[test]
#[ignore = "slow"]
fn concurrent_edits_of_a_file_with_a_hostile_name() {
    for name in ["-it's $(here)", "it's\n\\é"] {
        let lines = [
            "for f in ./*; do printf 1 > \"$f\"; done",
            "for f in ./*; do printf 2 > \"$f\"; done",
        ];
        let kept = format!("{name}=2");
        let taken = format!("{name}=1");
        let sibling = format!("{name}~=1");
        let outcomes: [&[&str]; 3] = [&[&kept, &sibling], &[&kept], &[&taken]];
        let shown = check("content", &[name], lines, &outcomes);
        assert_contains(&shown[0], "< 2");
        assert_contains(&shown[0], "> 1");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn concurrent_creations_of_one_name() {
    let outcomes: [&[&str]; 3] = [&["a=1", "a~=2"], &["a=1"], &["a=2"]];
    let shown = check(
        "name-collision",
        &[],
        ["printf 1 > a", "printf 2 > a"],
        &outcomes,
    );
    assert_eq!(shown, ["2", "1"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn concurrent_moves() {
    let shown = check(
        "same-node-move",
        &["a"],
        ["mv a b", "mv a c"],
        &[&["c=a"], &["b=a"]],
    );
    assert_contains(&shown[0], "a -> c");
    assert_contains(&shown[1], "a -> b");
}

#[test]
#[ignore = "slow"]
fn a_move_and_a_delete_in_either_order() {
    check(
        "same-node-move",
        &["a"],
        ["rm a", "mv a b"],
        &[&["b=a"], &[]],
    );
    check(
        "same-node-move",
        &["a"],
        ["mv a b", "rm a"],
        &[&[], &["b=a"]],
    );
}

#[test]
#[ignore = "slow"]
fn an_edit_or_a_move_out_of_a_deleted_directory() {
    let lines = ["rm -r d", "printf 2 > d/a"];
    check("edit-revived", &["d/a"], lines, &[&["d/a=2"], &[]]);
    check(
        "revived",
        &["d/a"],
        ["rm -r d", "mv d/a b"],
        &[&["b=d/a"], &[]],
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn moves_that_form_a_cycle() {
    let outcome = ["b/a/x=a/x", "b/y=b/y"];
    check("cycle", &["a/x", "b/y"], ["mv a b", "mv b a"], &[&outcome]);
}

#[test]
#[ignore = "slow: ./test core"]
fn taking_the_other_side_first_records_an_unrecorded_edit() {
    let (first, _second, conflict) = conflict(&["a"], ["printf 1 > a", "printf 2 > a"]);
    first.write("a", "unrecorded");
    first.shell(&text(&conflict["resolve"][2]["command"]));
    assert_eq!(first.files(), ["a=1"]);
    // The command has recorded the edit, the delete and the move.
    let recorded = text(&first.json(&["log"])["entries"][2]["version"]);
    assert_eq!(first.run(&["cat", "a", "--at", &recorded]), "unrecorded");
}

/// Deletes `deleted` in two working directories, and runs `edit` concurrently in a third. Returns
/// the first and the third, synced.
fn drop_edits(files: &[&str], deleted: &str, edit: &str) -> (Directory, Directory) {
    let (first, second) = Directory::pair(files);
    let third = first.sibling("third");
    third.run(&["clone", &text(&first.status()["space"])]);
    for directory in [&first, &second] {
        directory.shell(&format!("rm -r {deleted}; hub record"));
    }
    third.shell(&format!("{edit}; hub sync"));
    first.sync();
    (first, third)
}

#[test]
#[ignore = "slow: ./test core"]
fn edits_that_two_deletes_drop_stay_readable_until_each_is_resolved() {
    let edit = "for f in a b c; do printf edited-$f > $f; done";
    let (_first, third) = drop_edits(&["a", "b", "c"], "a b c", edit);
    let conflicts = &third.status()["conflicts"];
    assert_eq!(column(conflicts, "kind"), ["edit-not-revived"; 3]);
    let run = |row: usize, list: &str, step: usize| {
        third.shell(&text(&conflicts[row][list][step]["command"]))
    };
    assert_eq!(run(0, "show", 2), "edited-a");
    for (row, choice) in [0, 1, 0].into_iter().enumerate() {
        run(row, "resolve", choice);
        let open = column(&third.status()["conflicts"], "path");
        assert_eq!(open, ["b", "c"][row..]);
    }
    assert_eq!(third.files(), ["b=edited-b"]);
}

#[test]
#[ignore = "slow: ./test core"]
fn resolving_a_reused_path_keeps_the_dropped_edit_and_creates_nothing() {
    let edit = "printf dropped > a; printf dropped-too > d/b";
    let (first, third) = drop_edits(&["a", "d/b"], "a d", edit);
    first.shell("printf new > a; printf file > d; hub sync");
    third.shell("hub sync; printf 1 > a; hub record");
    first.shell("printf 2 > a; hub sync");
    let resolve = |path| {
        first.run(&["resolve", path]);
        first.status()["conflicts"].clone()
    };
    let conflicts = resolve("a");
    assert_eq!(column(&conflicts, "kind"), ["edit-not-revived"; 2]);
    assert_eq!(
        column(&conflicts[1]["resolve"], "command"),
        ["hub resolve d/b", "hub restore d/b"]
    );
    assert_eq!(column(&resolve("a"), "path"), ["d/b"]);
    for _ in 0..2 {
        assert_eq!(resolve("d/b"), json!([]));
    }
    first.shell("rm a~*");
    assert_eq!(first.files(), ["a=2", "d=file"]);
}

#[test]
fn the_id_of_a_merge_stays_valid() {
    let (first, second) = Directory::pair(&[]);
    first.run(&["touch", "a"]);
    second.run(&["touch", "b"]);
    let merge = first.sync();
    second.run(&["touch", "c"]);
    first.sync();
    assert_eq!(
        column(&first.json(&["show", &merge])["changes"], "path"),
        ["a", "b"]
    );
}
