//! Checkpoints and refs.

use std::fs;

use serde_json::json;

use super::fixture::{Directory, assert_contains, column, text};

#[test]
fn a_checkpoint_is_private_until_it_is_published() {
    let (first, second) = Directory::pair(&[]);
    first.write("a", "draft");
    let draft = text(&first.json(&["commit", "-m", "first draft"])["version"]);
    first.write("a", "final");
    first.run(&["record", "-m", "final"]);
    assert_eq!(first.run(&["cat", "a", "--at", "first draft"]), "draft");
    second.sync();
    second.error(&["ls", "first draft"]);

    assert_eq!(
        first.json(&["publish", "first draft"])["kind"],
        "checkpoint"
    );
    assert_eq!(second.json(&["checkout", "first draft"])["version"], *draft);
    assert_contains(&second.run(&["log"]), "[first draft (published)]");
    second.error(&["ls", "final"]);

    first.run(&["commit", "-m", "first draft"]);
    assert_contains(&first.error(&["ls", "first draft"]), &draft[..12]);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_published_ref_only_moves_forward() {
    let (first, second) = Directory::pair(&["a"]);
    let old = first.record();
    first.run(&["touch", "b"]);
    first.run(&["ref", "main", "head"]);
    assert_eq!(second.json(&["ref"])["refs"], json!([]));
    let new = text(&first.json(&["publish", "main"])["version"]);
    assert_eq!(second.json(&["ls", "main"])["version"], *new);

    first.run(&["ref", "main", &old]);
    assert_contains(&first.error(&["publish", "main"]), "forward");
    let refs = &first.json(&["ref"])["refs"];
    assert_eq!(column(refs, "name"), ["main", "published/main"]);
    assert_eq!(column(refs, "version"), [old, new]);

    second.run(&["ref", "--delete", "published/main"]);
    first.run(&["ref", "--delete", "main"]);
    assert_contains(&first.error(&["ref", "main"]), "no ref");
    first.error(&["ref", "head", "head"]);
}

#[test]
fn concurrent_moves_of_a_published_ref_are_a_conflict() {
    let (first, second) = Directory::pair(&["a"]);
    // The second directory works on a copy of the data folder, which is merged back afterwards.
    first
        .shell("cp -a ~/.local/share/holdfast/member ~/copy; cp -a ~/.local/state/holdfast ~/keys");
    let folder = first.home.path().join(".local/share/holdfast/member");
    let aside = first.home.path().join("original");
    first.shell("hub touch b && hub ref published/main head");
    fs::rename(&folder, &aside).unwrap();
    assert_contains(&second.error(&["sync"]), "--folder");
    second.shell("hub --folder ~/copy --state ~/keys touch c && hub ref published/main head");
    fs::rename(&aside, &folder).unwrap();
    first.shell("cp -an ~/copy/. ~/.local/share/holdfast/member; hub sync");

    let conflicts = &first.status()["conflicts"];
    assert_eq!(column(conflicts, "path"), ["published/main"]);
    assert_eq!(column(&conflicts[0]["show"], "command").len(), 2);
    first.shell(&text(&conflicts[0]["resolve"][0]["command"]));
    assert_eq!(first.status()["conflicts"], json!([]));
    assert_eq!(first.run(&["ls", "main"]), "a\nb\nc\n");
}
