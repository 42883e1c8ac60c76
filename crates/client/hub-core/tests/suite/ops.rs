//! The tree invariants of hub §1.3 and the op properties of hub §2.6.

use std::collections::BTreeSet;

use hub_core::*;

use crate::model::ancestors;
use crate::support::*;

/// The tree after each prefix of the sorted ops, with the prefix's last op.
fn prefixes(peer: &Peer) -> Vec<(Op, Tree)> {
    let mut prefix = Peer::new(9);
    let sorted = peer.history.closure(&peer.head()).unwrap().into_iter();
    sorted
        .map(|op| {
            prefix.receive(op);
            (op.clone(), prefix.tree())
        })
        .collect()
}

fn check_single_root(tree: &Tree) {
    let tops = tree.nodes().filter(|node| node.parent.is_none());
    assert!(tops.map(|node| (node.id, node.kind, node.live)).eq([
        (ROOT, Kind::Directory, true),
        (TRASH, Kind::Directory, false)
    ]));
}

fn check_parents(tree: &Tree) {
    for node in tree.nodes().filter(|node| node.live && node.id != ROOT) {
        let parent = tree.node(node.parent.unwrap()).unwrap();
        assert!(parent.live && parent.kind == Kind::Directory);
    }
}

fn check_acyclic(tree: &Tree) {
    for node in tree.nodes() {
        let chain = std::iter::successors(Some(node.id), |&at| tree.node(at).unwrap().parent);
        let top = chain.take(tree.nodes().count()).last();
        assert_eq!(top, Some(if node.live { ROOT } else { TRASH }));
    }
}

fn check_names(tree: &Tree) {
    for node in tree.nodes().filter(|node| node.live && node.id != ROOT) {
        assert!(!["", ".", ".."].contains(&node.name) && !node.name.contains('/'));
    }
}

fn check_convergence(random: &mut Random) {
    let source = random_peer(random);
    let mut peer = Peer::new(9);
    let mut fold = Fold::new();
    for op in random.shuffled(source.history.ops()) {
        peer.receive(&op);
        fold.update(&peer.history, &peer.head()).unwrap();
    }
    assert_same_tree(&peer.tree(), &source.tree());
    assert_same_tree(&fold.tree(&peer.history), &source.tree());
}

/// The ops that three replicas author with drafts.
fn drafted_ops(random: &mut Random) -> Vec<Op> {
    let mut peers = [1, 2, 3].map(Peer::new);
    let mut authored = Vec::new();
    for _ in 0..20 {
        let at = random.below(3);
        pull(&mut peers, at, random.below(3));
        peers[at].draft(|draft| {
            for _ in 0..random.below(3) {
                draft.create(ROOT, "n", Kind::File).unwrap();
            }
            authored.extend_from_slice(draft.ops());
        });
    }
    authored
}

properties! { 48;
    fn invariant_1_there_is_a_single_root(random) {
        check_single_root(&random_peer(random).tree());
    }

    fn invariant_2_live_nodes_have_live_directories_as_parents(random) {
        check_parents(&random_peer(random).tree());
    }

    fn invariant_3_every_node_reaches_the_root_or_the_trash(random) {
        check_acyclic(&random_peer(random).tree());
    }

    fn invariant_4_only_a_valid_create_changes_the_node_set(random) {
        let mut expected = BTreeSet::from([(ROOT, Kind::Directory), (TRASH, Kind::Directory)]);
        for (op, tree) in prefixes(&random_peer(random)) {
            let invalid = tree.conflicts().iter().any(|c| c.kind.label() == "invalid-op" && c.node == op.id);
            if let (Payload::Create { kind, .. }, false) = (op.payload, invalid) {
                expected.insert((op.id, kind));
            }
            assert_eq!(tree.nodes().map(|node| (node.id, node.kind)).collect::<BTreeSet<_>>(), expected);
        }
    }

    fn invariant_5_equal_op_sets_have_equal_states(random) {
        sync_all(&mut random_peers(random));
    }

    fn invariant_6_live_nodes_have_valid_names(random) {
        check_names(&random_peer(random).tree());
    }

    fn property_1_op_ids_are_unique(random) {
        let ops = drafted_ops(random);
        assert_eq!(ids(&ops).len(), ops.len());
    }

    fn property_2_ops_are_ordered_after_their_dependencies(random) {
        assert!(drafted_ops(random).iter().all(|op| op.deps.iter().all(|dep| *dep < op.id)));
    }

    fn property_3_every_delivery_order_converges(random) {
        check_convergence(random);
    }

    fn property_4_every_prefix_keeps_the_invariants(random) {
        for (_, tree) in prefixes(&random_peer(random)) {
            for check in [check_single_root, check_parents, check_acyclic, check_names] {
                check(&tree);
            }
        }
    }

    fn property_5_no_move_is_dropped_silently(random) {
        let peer = random_peer(random);
        let conflicts = peer.conflicts();
        let ancestors = ancestors(peer.history.ops());
        let count = |op: &Op, label| {
            let lost = |kind: &ConflictKind| kind.label() == label && kind.ops().last() == Some(&op.id);
            conflicts.iter().filter(|(_, kind)| lost(kind)).count()
        };
        let is_move = |op: &&Op| matches!(op.payload, Payload::Move { .. } | Payload::Delete { .. });
        let moves = peer.history.ops().iter().filter(is_move);
        let skips = |op: &Op| count(op, "invalid-op") + count(op, "cycle");
        for op in moves.clone() {
            let applied = moves.clone().filter(|other| other.node() == op.node() && skips(other) == 0);
            let wins = applied.clone().map(|other| other.id).max() == Some(op.id);
            let replaced = skips(op) == 0 && applied.clone().any(|other| ancestors[&other.id].contains(&op.id));
            assert_eq!(skips(op) + count(op, "same-node-move"), usize::from(!wins && !replaced));
        }
    }

    fn property_6_a_repeated_op_changes_nothing(random) {
        let mut peer = random_peer(random);
        let before = peer.clone();
        for op in before.history.ops() {
            assert_eq!(peer.history.insert(op.clone()), Ok(false));
        }
        assert_eq!(peer.history.ops(), before.history.ops());
        assert_same_tree(&peer.tree(), &before.tree());
    }

    fn property_7_each_replicas_ops_form_a_chain(random) {
        let ops = drafted_ops(random);
        let ancestors = ancestors(&ops);
        for (at, op) in ops.iter().enumerate() {
            let mut own = ops[..at].iter().filter(|earlier| earlier.id.replica == op.id.replica);
            assert!(own.all(|earlier| ancestors[&op.id].contains(&earlier.id)));
        }
    }
}
