//! The 16 rows of hub §2.7, the cases of revival in hub §2.3 and §2.4, and further conflicts.

use hub_core::ConflictKind::{
    Content, Cycle, DeletedUnseen, EditNotRevived, EditRevived, NameCollision, Revived,
    SameNodeMove,
};
use hub_core::*;

use crate::support::*;

/// Applies one change per replica concurrently, and syncs.
fn race<const N: usize>(peers: &mut [Peer; 3], changes: [Payload; N]) -> [OpId; N] {
    let mut authors = peers.iter_mut();
    let ops = changes.map(|change| authors.next().unwrap().write(change));
    sync_all(peers);
    ops
}

#[track_caller]
fn expect(peers: &[Peer; 3], paths: &[&str], conflicts: &[(NodeId, ConflictKind)]) {
    assert_eq!(peers[0].paths(), paths);
    assert_eq!(peers[0].conflicts(), conflicts);
}

fn content(peers: &[Peer; 3], node: NodeId) -> BlobId {
    peers[0].tree().node(node).unwrap().blob
}

fn lost(winner: (OpId, &str), loser: (OpId, &str)) -> ConflictKind {
    Content {
        winner: winner.0,
        loser: loser.0,
        winner_blob: blob(winner.1),
        loser_blob: blob(loser.1),
    }
}

#[test]
fn row_01_the_later_move_of_a_cycle_is_skipped() {
    let (mut peers, [a, b, _]) = start();
    let [winner, loser] = race(&mut peers, [mv(a, b, "a"), mv(b, a, "b")]);
    expect(
        &peers,
        &["b", "b/a", "b/a/x"],
        &[(b, Cycle { winner, loser })],
    );
}

#[test]
fn row_02_the_later_move_of_a_node_wins() {
    let (mut peers, [_, b, x]) = start();
    let [loser, winner] = race(&mut peers, [mv(x, b, "x"), mv(x, ROOT, "x")]);
    expect(
        &peers,
        &["a", "b", "x"],
        &[(x, SameNodeMove { winner, loser })],
    );
}

#[test]
fn row_03_a_rename_and_an_edit_are_independent() {
    let (mut peers, [a, _, x]) = start();
    race(&mut peers, [mv(x, a, "y"), edit(x, "B")]);
    expect(&peers, &["a", "a/y", "b"], &[]);
    assert_eq!(content(&peers, x), blob("B"));
}

#[test]
fn row_04_the_later_of_two_equal_names_gets_a_suffix() {
    let (mut peers, [a, ..]) = start();
    let [winner, loser] = race(&mut peers, [mkdir(a, "n"), touch(a, "n")]);
    expect(
        &peers,
        &["a", "a/n", "a/n~4-00000002", "a/x", "b"],
        &[(loser, NameCollision { winner })],
    );
    assert_eq!(peers[0].tree().path(winner).unwrap(), "a/n");
}

#[test]
fn row_05_a_file_moved_out_of_a_deleted_directory_survives() {
    let (mut peers, [a, b, x]) = start();
    let mut swapped = peers.clone();
    let [delete, moved] = race(&mut peers, [rm(a), mv(x, b, "x")]);
    expect(&peers, &["b", "b/x"], &[(x, Revived { delete, moved })]);
    let [moved, delete] = race(&mut swapped, [mv(x, b, "x"), rm(a)]);
    expect(&swapped, &["b", "b/x"], &[(x, Revived { delete, moved })]);
}

#[test]
fn row_06_a_later_move_overrides_a_delete() {
    let (mut peers, [a, b, _]) = start();
    let [loser, winner] = race(&mut peers, [rm(a), mv(a, b, "a")]);
    expect(
        &peers,
        &["b", "b/a", "b/a/x"],
        &[(a, SameNodeMove { winner, loser })],
    );
}

#[test]
fn row_07_a_move_into_a_deleted_directory_is_deleted_with_it() {
    let (mut peers, [a, b, _]) = start();
    let [placed, delete] = race(&mut peers, [mv(a, b, "a"), rm(b)]);
    expect(&peers, &[], &[(a, DeletedUnseen { placed, delete })]);
}

#[test]
fn row_08_a_known_cycle_is_refused() {
    let (mut peers, [a, b, _]) = start();
    race(&mut peers, [mv(a, b, "a")]);
    assert_eq!(
        peers[0].draft(|draft| draft.move_to(b, a, "b")),
        Err(DraftError::Cycle)
    );
    assert_eq!(peers[0].history.ops().len(), 4);
    expect(&peers, &["b", "b/a", "b/a/x"], &[]);
}

#[test]
fn row_09_a_move_after_a_delete_restores() {
    let (mut peers, [a, ..]) = start();
    race(&mut peers, [rm(a)]);
    peers[1].draft(|draft| draft.move_to(a, ROOT, "a")).unwrap();
    sync_all(&mut peers);
    expect(&peers, &["a", "a/x", "b"], &[]);
}

#[test]
fn row_10_three_moves_have_one_winner() {
    let (mut peers, [_, b, x]) = start();
    let [first, second, winner] =
        race(&mut peers, [mv(x, b, "x"), mv(x, ROOT, "x"), mv(x, b, "z")]);
    expect(
        &peers,
        &["a", "b", "b/z"],
        &[first, second].map(|loser| (x, SameNodeMove { winner, loser })),
    );
}

#[test]
fn row_11_a_move_into_a_deleted_directory_deletes() {
    let (mut peers, [_, b, x]) = start();
    race(&mut peers, [rm(b)]);
    peers[1].draft(|draft| draft.move_to(x, b, "x")).unwrap();
    sync_all(&mut peers);
    assert_eq!(peers[0].paths(), ["a"]);
    assert_eq!(peers[0].unsettled(), ["deleted-unseen"]);
}

#[test]
fn row_12_the_later_edit_wins() {
    let (mut peers, [.., x]) = start();
    let [a, b] = race(&mut peers, [edit(x, "A"), edit(x, "B")]);
    expect(&peers, &["a", "a/x", "b"], &[(x, lost((b, "B"), (a, "A")))]);
    assert_eq!(content(&peers, x), blob("B"));
}

#[test]
fn row_13_three_edits_have_one_winner() {
    let (mut peers, [.., x]) = start();
    let [a, b, c] = race(&mut peers, [edit(x, "A"), edit(x, "B"), edit(x, "C")]);
    expect(
        &peers,
        &["a", "a/x", "b"],
        &[(x, lost((c, "C"), (a, "A"))), (x, lost((c, "C"), (b, "B")))],
    );
    assert_eq!(content(&peers, x), blob("C"));
}

#[test]
fn row_14_an_edit_revives_the_file_or_its_directory_in_either_order() {
    let (peers, [a, _, x]) = start();
    for restored in [x, a] {
        let mut first = peers.clone();
        let mut second = peers.clone();
        let [early, late] = race(&mut first, [edit(x, "E"), rm(restored)]);
        race(&mut second, [rm(restored), edit(x, "E")]);
        for (peers, edit, delete) in [(first, early, late), (second, late, early)] {
            expect(
                &peers,
                &["a", "a/x", "b"],
                &[(
                    x,
                    EditRevived {
                        edit,
                        delete,
                        restored,
                    },
                )],
            );
            assert_eq!(content(&peers, x), blob("E"));
        }
    }
}

#[test]
fn row_15_a_move_leaves_nothing_for_an_edit_to_revive() {
    let (mut peers, [_, b, x]) = start();
    let [loser, _, winner] = race(&mut peers, [rm(x), edit(x, "B"), mv(x, b, "x")]);
    expect(
        &peers,
        &["a", "b", "b/x"],
        &[(x, SameNodeMove { winner, loser })],
    );
    assert_eq!(content(&peers, x), blob("B"));
}

#[test]
fn row_16_content_follows_a_move_in_either_order() {
    let (peers, [_, b, x]) = start();
    for changes in [[edit(x, "A"), mv(x, b, "y")], [mv(x, b, "y"), edit(x, "A")]] {
        let mut peers = peers.clone();
        race(&mut peers, changes);
        expect(&peers, &["a", "b", "b/y"], &[]);
        assert_eq!(content(&peers, x), blob("A"));
    }
}

#[test]
fn an_edit_undoes_nested_deletes() {
    let (mut peers, [a, _, x]) = start();
    let [inner, outer, edit] = race(&mut peers, [rm(x), rm(a), edit(x, "E")]);
    let conflicts = [(inner, x), (outer, a)].map(|(delete, restored)| {
        (
            x,
            EditRevived {
                edit,
                delete,
                restored,
            },
        )
    });
    expect(&peers, &["a", "a/x", "b"], &conflicts);
}

#[test]
fn an_edit_after_a_delete_revives_and_a_delete_after_an_edit_stays() {
    let (mut peers, [.., x]) = start();
    let [delete] = race(&mut peers, [rm(x)]);
    let [edit] = race(&mut peers, [edit(x, "E")]);
    expect(
        &peers,
        &["a", "a/x", "b"],
        &[(
            x,
            EditRevived {
                edit,
                delete,
                restored: x,
            },
        )],
    );
    race(&mut peers, [rm(x)]);
    expect(&peers, &["a", "b"], &[]);
}

#[test]
fn an_edit_that_two_deletes_hide_is_reported() {
    let (mut peers, [.., x]) = start();
    let [loser, winner, edit] = race(&mut peers, [rm(x), rm(x), edit(x, "E")]);
    let hidden = EditNotRevived {
        edit,
        delete: winner,
        blob: blob("E"),
    };
    expect(
        &peers,
        &["a", "b"],
        &[(x, SameNodeMove { winner, loser }), (x, hidden)],
    );
    assert_eq!(peers[0].unsettled(), ["edit-not-revived"]);
    assert_eq!(peers[0].tree().path(x), None);
    assert_eq!(peers[0].tree().last_path(x).unwrap(), "a/x");

    peers[0].write(touch(ROOT, "unrelated"));
    assert_eq!(peers[0].unsettled(), ["edit-not-revived"]);
    resolve_all(&mut peers[0]);
    assert!(peers[0].unsettled().is_empty());
}

#[test]
fn a_conflict_is_settled_by_a_later_op_on_its_node() {
    let (peers, [a, b, x]) = start();
    let cases = [
        ([mv(a, b, "a"), mv(b, a, "b")], "cycle", mv(b, ROOT, "c")),
        ([rm(a), mv(x, b, "x")], "revived", edit(x, "E")),
        ([rm(x), edit(x, "B")], "edit-revived", edit(x, "E")),
    ];
    for (changes, label, remedy) in cases {
        let mut peers = peers.clone();
        race(&mut peers, changes);
        peers[0].write(touch(ROOT, "unrelated"));
        assert_eq!(peers[0].unsettled(), [label]);
        peers[0].write(remedy);
        assert_eq!(peers[0].conflicts().len(), 1);
        assert!(peers[0].unsettled().is_empty(), "{label}");
    }
}

#[test]
fn identical_changes_are_settled_and_a_rename_does_not_settle_edits() {
    let (mut peers, [_, b, x]) = start();
    race(&mut peers, [edit(x, "same"), edit(x, "same")]);
    race(&mut peers, [mv(x, b, "x"), mv(x, b, "x")]);
    assert_eq!(
        (peers[0].conflicts().len(), peers[0].unsettled().len()),
        (2, 0)
    );
    race(&mut peers, [edit(x, "A"), edit(x, "B")]);
    race(&mut peers, [mv(x, b, "y")]);
    assert_eq!(peers[0].unsettled(), ["content"]);
}

fn resolve_all(peer: &mut Peer) {
    let tree = peer.tree();
    let open = tree.conflicts().iter().filter(|conflict| !conflict.settled);
    peer.draft(|draft| open.for_each(|conflict| draft.resolve(conflict)));
}

/// The content after and before each patch of each open conflict.
fn divergences(peer: &Peer) -> Vec<[BlobId; 2]> {
    let tree = peer.tree();
    let open = tree.conflicts().iter().filter(|conflict| !conflict.settled);
    let patches = open.flat_map(|conflict| match conflict.kind {
        Content {
            winner_blob,
            loser_blob,
            ..
        } => tree.patches(conflict.node, &[winner_blob], loser_blob),
        _ => Vec::new(),
    });
    patches.map(|[before, after]| [after, before]).collect()
}

fn derive(node: NodeId, content: &str, replaces: &[&str]) -> Payload {
    Payload::SetContent {
        node,
        blob: blob(content),
        replaces: replaces.iter().map(|replaced| blob(replaced)).collect(),
    }
}

#[test]
fn only_a_resolution_or_the_losing_content_itself_settles_concurrent_edits() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "base")]);
    race(&mut peers, [edit(x, "A"), edit(x, "B")]);
    for later in [edit(x, "B2"), rm(x), mv(x, ROOT, "x")] {
        race(&mut peers, [later]);
        assert_eq!(divergences(&peers[0]), [["A", "base"].map(blob)]);
    }
    resolve_all(&mut peers[0]);
    peers[1].write(edit(x, "A"));
    assert_eq!(
        (divergences(&peers[0]), divergences(&peers[1])),
        (vec![], vec![])
    );
}

#[test]
fn a_resolution_does_not_cover_an_edit_that_loses_later() {
    let (mut peers, [.., x]) = start();
    peers[0].write(edit(x, "A"));
    peers[1].write(edit(x, "B"));
    peers[2].write(edit(x, "C"));
    pull(&mut peers, 0, 1);
    resolve_all(&mut peers[0]);
    sync_all(&mut peers);
    assert_eq!(divergences(&peers[0]), [["B", ""].map(blob)]);
}

#[test]
fn after_crossed_merges_only_the_unmerged_edit_is_a_patch() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "00")]);
    race(&mut peers, [edit(x, "10"), edit(x, "01")]);
    peers[0].write(derive(x, "20", &["10"]));
    peers[0].write(derive(x, "21", &["20", "01"]));
    peers[1].write(derive(x, "02", &["01"]));
    peers[1].write(derive(x, "12", &["02", "10"]));
    sync_all(&mut peers);
    assert_eq!(divergences(&peers[0]), [["20", "10"].map(blob)]);
}

#[test]
fn equal_concurrent_merges_are_the_base_of_the_next_merge() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "A"), edit(x, "B")]);
    let merge = derive(x, "AB", &["B", "A"]);
    let mut merged = peers.clone();
    race(&mut merged, [merge.clone(), merge.clone()]);
    assert!(merged[0].unsettled().is_empty());

    for (peer, content) in peers.iter_mut().zip(["AB1", "AB2"]) {
        peer.write(merge.clone());
        peer.write(edit(x, content));
    }
    sync_all(&mut peers);
    assert_eq!(divergences(&peers[0]), [["AB1", "AB"].map(blob)]);
}

#[test]
fn equal_losers_do_not_settle_each_other() {
    let (mut peers, [.., x]) = start();
    peers[0].write(edit(x, "A"));
    peers[0].write(edit(x, "A"));
    for (peer, last) in peers[1..].iter_mut().zip(["A", "B"]) {
        peer.write(touch(ROOT, last));
        peer.write(edit(x, last));
    }
    sync_all(&mut peers);
    assert_eq!(divergences(&peers[0]), [["A", ""].map(blob)]);
}

#[test]
fn a_change_that_a_merge_has_left_out_is_not_patched_again() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "loser"), edit(x, "winner")]);
    let merge = derive(x, "partial", &["winner", "loser"]);
    race(&mut peers, [merge, edit(x, "next")]);
    assert_eq!(divergences(&peers[0]), [["partial", "winner"].map(blob)]);
}

/// Lets the first two replicas each write the sibling for one conflict. Returns the file and both
/// copies.
fn concurrent_siblings() -> ([Peer; 3], NodeId, [NodeId; 2]) {
    let (mut peers, [.., x]) = start();
    let [loser, _] = race(&mut peers, [edit(x, "A"), edit(x, "B")]);
    let copies = [0, 1].map(|at| {
        peers[at].draft(|draft| {
            draft.resolve_edit(x, loser);
            draft.create_sibling(x, "x~", loser, blob("A")).unwrap()
        })
    });
    (peers, x, copies)
}

#[test]
fn concurrent_siblings_are_one_file_and_one_conflict() {
    let (mut peers, x, _) = concurrent_siblings();
    sync_all(&mut peers);
    assert_eq!(peers[0].paths(), ["a", "a/x", "a/x~", "b"]);
    assert_eq!(peers[0].unsettled(), ["content"]);
    assert!(peers[0].tree().redundant_siblings().is_empty());
    peers[0].write(edit(x, "later"));
    assert_eq!(peers[0].unsettled(), ["content"]);
    resolve_all(&mut peers[0]);
    assert!(peers[0].unsettled().is_empty());
}

#[test]
fn a_late_copy_of_a_removed_sibling_is_redundant_unless_it_was_edited() {
    let (peers, _, [removed, late]) = concurrent_siblings();
    for removal in [rm(removed), mv(removed, ROOT, "kept")] {
        let mut peers = peers.clone();
        peers[0].write(removal);
        sync_all(&mut peers);
        assert_eq!(peers[0].tree().redundant_siblings(), [late]);
        peers[1].write(edit(late, "mine"));
        assert!(peers[1].tree().redundant_siblings().is_empty());
    }
}

#[test]
fn a_sibling_has_a_free_name_that_fits_and_keeps_the_extension() {
    let loser = id(7, 1);
    let name = |original: &str| sibling_name(original, loser, |_| false);
    assert_eq!(name("a.tar.gz"), "a~7-00000001.tar.gz");
    assert_eq!(name(".env"), ".env~7-00000001");
    let long = name(&format!("x{}.md", "é".repeat(125)));
    assert_eq!(long, format!("x{}~7-00000001.md", "é".repeat(120)));
    assert_eq!(name(&format!("a.{}", "b".repeat(253))).len(), 255);
    let second = sibling_name("a.md", loser, |other| other == "a~7-00000001.md");
    assert_eq!(second, "a~7-00000001.1.md");
}

#[test]
fn a_return_to_an_earlier_content_is_an_edit_like_any_other() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "first")]);
    race(&mut peers, [edit(x, "second")]);
    race(&mut peers, [edit(x, "first"), edit(x, "third")]);
    assert_eq!(divergences(&peers[0]), [["first", "second"].map(blob)]);
}

#[test]
fn an_edit_of_an_outdated_content_does_not_supersede_the_current_one() {
    let (mut peers, [.., x]) = start();
    race(&mut peers, [edit(x, "old")]);
    race(&mut peers, [edit(x, "unseen")]);
    race(&mut peers, [derive(x, "mine", &["old"])]);
    assert_eq!(divergences(&peers[0]), [["unseen", "old"].map(blob)]);
}

#[test]
fn directories_created_with_one_name_merge_and_change_together() {
    let mut peers = [1, 2, 3].map(Peer::new);
    for (peer, name) in peers.iter_mut().zip(["a", "b"]) {
        let year = peer.write(mkdir(ROOT, "2026"));
        let month = peer.write(mkdir(year, "12"));
        peer.write(touch(month, name));
    }
    sync_all(&mut peers);
    expect(&peers, &["2026", "2026/12", "2026/12/a", "2026/12/b"], &[]);
    let paths = peers[0].tree().projection();
    let [year, month] = ["2026", "2026/12"].map(|path| paths.get(path).unwrap().node);
    assert_eq!(
        peers[0].draft(|draft| draft.move_to(year, id(2, 2), "y")),
        Err(DraftError::Cycle)
    );
    peers[0]
        .draft(|draft| draft.move_to(month, ROOT, "m"))
        .unwrap();
    expect(&peers, &["2026", "m", "m/a", "m/b"], &[]);
    peers[0].draft(|draft| draft.delete(month)).unwrap();
    expect(&peers, &["2026"], &[]);
}

#[test]
fn a_directory_that_is_renamed_to_a_taken_name_does_not_merge() {
    let (mut peers, [a, ..]) = start();
    race(&mut peers, [mv(a, ROOT, "n"), mkdir(ROOT, "n")]);
    assert_eq!(peers[0].unsettled(), ["name-collision"]);
}

#[test]
fn equal_files_merge_even_if_one_of_them_was_edited_since() {
    let mut peers = [1, 2, 3].map(Peer::new);
    let files = peers.each_mut().map(|peer| {
        let file = peer.write(touch(ROOT, "f"));
        peer.write(edit(file, "same"));
        file
    });
    peers[1].write(edit(files[1], "newer"));
    sync_all(&mut peers);
    expect(&peers, &["f"], &[]);
    assert_eq!(
        peers[0].tree().projection().get("f").unwrap().blob,
        blob("newer")
    );
    peers[0].draft(|draft| draft.delete(files[1])).unwrap();
    expect(&peers, &[], &[]);
}

#[test]
fn no_edit_revives_an_untracked_node() {
    let (mut peers, [a, _, x]) = start();
    race(
        &mut peers,
        [Payload::Untrack { node: a }, edit(x, "E"), touch(a, "new")],
    );
    expect(&peers, &["b"], &[]);
    assert!(peers[0].tree().projection().is_untracked(x));
}
