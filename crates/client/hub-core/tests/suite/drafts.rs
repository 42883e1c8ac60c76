//! Authoring: validation, counters, and changes to nodes that an edit has revived.

use std::collections::BTreeMap;

use hub_core::*;

use crate::support::*;

/// Replicas on which an edit of `a/x` has undone the delete of `a`.
fn revived_directory() -> ([Peer; 3], [NodeId; 3]) {
    let (mut peers, [a, b, x]) = start();
    peers[0].write(rm(a));
    peers[1].write(edit(x, "E"));
    sync_all(&mut peers);
    (peers, [a, b, x])
}

#[test]
fn invalid_changes_are_refused() {
    let ([mut peer, ..], [a, b, x]) = revived_directory();
    peer.draft(|draft| {
        let unknown = id(99, 9);
        let refusals = [
            (draft.delete(ROOT), InvalidOp::ReservedNode),
            (draft.move_to(TRASH, a, "n"), InvalidOp::ReservedNode),
            (draft.delete(unknown), InvalidOp::UnknownNode),
            (draft.move_to(x, unknown, "n"), InvalidOp::UnknownParent),
            (draft.move_to(b, x, "n"), InvalidOp::ParentIsFile),
            (
                draft.create(a, "..", Kind::File).map(drop),
                InvalidOp::InvalidName,
            ),
            (draft.set_content(a, blob("1")), InvalidOp::NotAFile),
        ];
        for (result, reason) in refusals {
            assert_eq!(result, Err(reason.into()));
        }
        assert_eq!(draft.move_to(a, a, "n"), Err(DraftError::Cycle));
        assert_eq!(draft.ops(), []);
    });
}

#[test]
fn a_revived_directory_outlives_the_file_that_revived_it() {
    let ([peer, ..], [a, b, x]) = revived_directory();
    let mut deleted = peer.clone();
    let mut moved = peer.clone();
    let mut created = peer;
    deleted.draft(|draft| draft.delete(x)).unwrap();
    assert_eq!(deleted.paths(), ["a", "b"]);
    moved.draft(|draft| draft.move_to(x, b, "x")).unwrap();
    assert_eq!(moved.paths(), ["a", "b", "b/x"]);
    created
        .draft(|draft| draft.create(a, "new", Kind::File))
        .unwrap();
    created.draft(|draft| draft.delete(x)).unwrap();
    assert_eq!(created.paths(), ["a", "a/new", "b"]);
    assert!(
        [deleted, moved, created]
            .iter()
            .all(|peer| peer.conflicts().is_empty())
    );
}

#[test]
fn a_second_delete_stays_unless_there_is_another_concurrent_edit() {
    let (mut peers, [a, _, x]) = revived_directory();
    peers[0].draft(|draft| draft.delete(a)).unwrap();
    assert_eq!(peers[0].paths(), ["b"]);
    peers[1].write(edit(x, "again"));
    sync_all(&mut peers);
    assert_eq!(peers[0].paths(), ["a", "a/x", "b"]);
}

#[test]
fn concurrent_work_in_a_revived_directory_leaves_nothing_unsettled() {
    let (mut peers, [a, _, x]) = revived_directory();
    peers[0]
        .draft(|draft| draft.create(a, "new", Kind::File))
        .unwrap();
    peers[1]
        .draft(|draft| draft.set_content(x, blob("again")))
        .unwrap();
    sync_all(&mut peers);
    assert_eq!(peers[0].paths(), ["a", "a/new", "a/x", "b"]);
    assert!(peers[0].unsettled().is_empty());
}

#[test]
fn hostile_counters_do_not_stop_authors() {
    let ([mut peer, ..], [.., x]) = start();
    let old = peer.tree();
    let hostile = |counter, dep| op(id(counter, 9), &[dep], rm(x));
    assert_eq!(
        peer.receive(&hostile(u64::MAX, x)),
        Receipt::Rejected(Rejection::CounterGap)
    );
    assert_eq!(
        peer.receive(&hostile(u64::MAX, id(u64::MAX - 1, 9))),
        Receipt::Buffered
    );
    let first = hostile(x.counter + MAX_COUNTER_GAP, x);
    let second = hostile(first.id.counter + MAX_COUNTER_GAP, first.id);
    assert_eq!(
        [first, second].map(|op| peer.receive(&op)),
        [Receipt::Applied, Receipt::Applied]
    );

    for (base, floor, author) in [(&old, 10, 4), (&old, u64::MAX, 5), (&peer.tree(), 0, 6)] {
        let mut draft = Draft::new(base, replica(author), floor);
        let file = draft.create(ROOT, "n", Kind::File).unwrap();
        draft.set_content(file, blob("1")).unwrap();
        assert!(file.counter > floor || floor == u64::MAX);
        assert!(
            draft
                .ops()
                .iter()
                .all(|op| peer.receive(op) == Receipt::Applied)
        );
    }
}

type Live = BTreeMap<NodeId, (NodeId, String, Kind, BlobId)>;

fn live(tree: &Tree) -> Live {
    let nodes = tree.nodes().filter(|node| node.live);
    nodes
        .filter_map(|node| {
            Some((
                node.id,
                (node.parent?, node.name.into(), node.kind, node.blob),
            ))
        })
        .collect()
}

fn is_within(live: &Live, node: NodeId, ancestor: NodeId) -> bool {
    std::iter::successors(Some(node), |at| Some(live.get(at)?.0)).any(|at| at == ancestor)
}

/// Makes one random change both in `draft` and, as a file system would, in `expected`.
fn change(random: &mut Random, draft: &mut Draft, expected: &mut Live) {
    let directories = expected
        .iter()
        .filter(|(_, node)| node.2 == Kind::Directory);
    let parent = random.pick(
        &directories
            .map(|(id, _)| *id)
            .chain([ROOT])
            .collect::<Vec<_>>(),
    );

    // Equal names would merge nodes.
    let name = format!("n{}", random.below(1 << 30));
    if expected.is_empty() || random.below(4) == 0 {
        let kind = random.pick(&[Kind::File, Kind::Directory]);
        let node = draft.create(parent, &name, kind).unwrap();
        expected.insert(node, (parent, name, kind, BlobId::EMPTY));
        return;
    }

    let node = random.pick(&expected.keys().copied().collect::<Vec<_>>());
    let before = expected.clone();
    let entry = expected.get_mut(&node).unwrap();
    match random.below(3) {
        0 if entry.2 == Kind::File => {
            // Equal contents would merge files whose names collide.
            entry.3 = blob(&name);
            draft.set_content(node, entry.3).unwrap();
        }
        1 => {
            draft.delete(node).unwrap();
            expected.retain(|&other, _| !is_within(&before, other, node));
        }
        _ if is_within(&before, parent, node) => {
            assert_eq!(draft.move_to(node, parent, &name), Err(DraftError::Cycle));
        }
        _ => {
            draft.move_to(node, parent, &name).unwrap();
            (entry.0, entry.1) = (parent, name);
        }
    }
}

properties! { 400;
    fn a_draft_changes_the_live_tree_exactly_as_asked(random) {
        let mut peer = random_peer(random);
        let is_merged = |tree: &Tree, node: &NodeId| tree.merged_nodes(*node).len() > 1;
        while let Some((node, (parent, ..))) = live(&peer.tree()).into_iter().find(|entry| is_merged(&peer.tree(), &entry.0)) {
            peer.write(mv(node, parent, &node.to_string()));
        }
        let mut expected = live(&peer.tree());
        for _ in 0..3 {
            peer.draft(|draft| (0..=random.below(3)).for_each(|_| change(random, draft, &mut expected)));
            assert_eq!(live(&peer.tree()), expected);
        }
    }
}
