//! The version properties of hub §3.5, the example of §3.6, and version ids (§3.4).

use std::collections::{BTreeMap, BTreeSet};

use hub_core::*;

use crate::labels::{checkpoint, random_labels};
use crate::model::ancestors;
use crate::support::*;

/// The replicas A, B and C of hub §3.6.
pub(crate) fn example() -> [Peer; 3] {
    let [mut a, mut b, mut c] = [1, 2, 3].map(Peer::new);
    let p = a.write(mkdir(ROOT, "p"));
    b.pull(&a);
    a.write(mv(p, ROOT, "q"));
    b.write(touch(p, "f"));
    c.pull(&a);
    c.write(touch(p, "g"));
    [a, b, c]
}

/// The greatest counter of each replica in `version` (hub §2.6).
fn version_vector(history: &History, version: &Frontier) -> BTreeMap<ReplicaId, u64> {
    // The ops are sorted by id, so each replica's last op has its greatest counter.
    let ops = history.closure(version).unwrap();
    ops.iter()
        .map(|op| (op.id.replica, op.id.counter))
        .collect()
}

/// The version vector of A, B and C.
pub(crate) fn vector(peer: &Peer) -> [u64; 3] {
    let vector = version_vector(&peer.history, &peer.head());
    [1, 2, 3].map(|number| vector.get(&replica(number)).copied().unwrap_or(0))
}

/// An arbitrary history, with versions as plain sets.
struct Sets {
    history: History,
    ancestors: BTreeMap<OpId, BTreeSet<OpId>>,
}

impl Sets {
    fn new(history: History) -> Self {
        Self {
            ancestors: ancestors(history.ops()),
            history,
        }
    }

    fn closure(&self, heads: &[OpId]) -> BTreeSet<OpId> {
        heads
            .iter()
            .flat_map(|head| &self.ancestors[head])
            .chain(heads)
            .copied()
            .collect()
    }

    fn maximal(&self, set: &BTreeSet<OpId>) -> Frontier {
        let covered = |op: &OpId| set.iter().any(|other| self.ancestors[other].contains(op));
        set.iter().copied().filter(|op| !covered(op)).collect()
    }
}

properties! { 32;
    fn property_1_the_history_is_always_causally_closed(random) {
        let source = random_peer(random);
        let mut peer = Peer::new(9);
        for op in random.shuffled(source.history.ops()) {
            peer.receive(&op);
            assert!(is_closed(peer.history.ops()));
        }
    }

    fn property_2_a_frontier_determines_its_version(random) {
        let sets = Sets::new(random_graph(random));
        assert_eq!(sets.closure(&sets.history.frontier()), ids(sets.history.ops()));
        for _ in 0..8 {
            let version = random.version(&sets.history);
            let set = sets.closure(&version);
            assert_eq!(ids(sets.history.closure(&version).unwrap()), set);
            assert_eq!(sets.history.canonical(&set.into_iter().collect::<Vec<_>>()).unwrap(), version);
        }
    }

    fn property_3_a_frontier_is_a_sorted_antichain(random) {
        let sets = Sets::new(random_graph(random));
        assert_eq!(sets.history.frontier(), sets.maximal(&ids(sets.history.ops())));
        let ops: Vec<_> = (0..30).map(|_| random.pick(sets.history.ops()).id).collect();
        let version = sets.history.canonical(&ops).unwrap();
        assert!(version.is_sorted_by(|a, b| a < b));
        assert_eq!(version, sets.maximal(&ops.into_iter().collect::<BTreeSet<_>>()));
    }

    fn property_4_merge_and_meet_form_a_lattice(random) {
        let history = random_graph(random);
        let [a, b, c] = &[(); 3].map(|()| random.version(&history));
        for law in [History::merge, History::meet] {
            let law = |a: &Frontier, b: &Frontier| law(&history, a, b).unwrap();
            assert_eq!(law(a, b), law(b, a));
            assert_eq!(law(&law(a, b), c), law(a, &law(b, c)));
            assert_eq!(&law(a, a), a);
        }
        assert_eq!(&history.merge(a, &Frontier::default()).unwrap(), a);
        assert_eq!(&history.merge(a, &history.meet(a, b).unwrap()).unwrap(), a);
    }

    fn property_5_merge_meet_and_difference_are_the_set_operations(random) {
        let sets = Sets::new(random_graph(random));
        for _ in 0..8 {
            let [a, b] = &[(); 2].map(|()| random.version(&sets.history));
            let set_a = &sets.closure(a);
            let set_b = &sets.closure(b);
            assert_eq!(sets.history.merge(a, b).unwrap(), sets.maximal(&(set_a | set_b)));
            assert_eq!(sets.history.meet(a, b).unwrap(), sets.maximal(&(set_a & set_b)));
            assert_eq!(ids(sets.history.difference(a, b).unwrap()), set_a - set_b);
        }
    }

    fn property_6_comparison_is_inclusion(random) {
        let sets = Sets::new(random_peer(random).history);
        for _ in 0..16 {
            let [a, b] = &[(); 2].map(|()| random.version(&sets.history));
            let set_a = sets.closure(a);
            let set_b = sets.closure(b);
            assert_eq!(sets.history.includes(a, b), Ok(set_b.is_subset(&set_a)));
            assert_eq!(sets.history.includes(b, a), Ok(set_a.is_subset(&set_b)));
            let [a, b] = [a, b].map(|version| version_vector(&sets.history, version));
            assert_eq!(a.iter().all(|(author, counter)| b.get(author) >= Some(counter)), set_a.is_subset(&set_b));
        }
    }

    fn property_7_a_version_vector_determines_its_version(random) {
        let history = random_peer(random).history;
        let version = random.version(&history);
        let vector = version_vector(&history, &version);
        let covered = history.ops().iter().filter(|op| vector.get(&op.id.replica) >= Some(&op.id.counter));
        assert_eq!(ids(covered), ids(history.closure(&version).unwrap()));
    }

    fn property_8_a_version_has_the_same_tree_in_every_history(random) {
        let source = random_peer(random);
        let mut peer = Peer::new(9);
        let version = random.version(&source.history);
        for op in random.shuffled(&source.history.closure(&version).unwrap()) {
            peer.receive(op);
        }
        assert_same_tree(&peer.tree(), &source.history.tree(&version).unwrap());
    }

    fn property_9_labels_are_inert(random) {
        let [mut peer, ..] = random_labels(random, |_, _| {});
        let before = peer.clone();
        let label = checkpoint(&mut peer, "label");
        peer.labels.publish_checkpoint(&peer.history, &label).unwrap();
        assert_eq!(peer.history.ops(), before.history.ops());
        assert_same_tree(&peer.history.tree(&label.frontier).unwrap(), &before.tree());
    }

    fn precedes_matches_the_transitive_dependencies(random) {
        let sets = Sets::new(random_graph(random));
        for (&later, ancestors) in &sets.ancestors {
            for &earlier in sets.ancestors.keys() {
                assert_eq!(sets.history.precedes(earlier, later), ancestors.contains(&earlier));
            }
        }
    }
}

#[test]
fn the_worked_example() {
    let [a, mut b, c] = example();
    let [head_a, head_b, head_c] = [&a, &b, &c].map(Peer::head);
    assert_eq!(
        [&head_a[..], &head_b[..], &head_c[..]],
        [[id(2, 1)], [id(2, 2)], [id(3, 3)]]
    );
    assert_eq!([&a, &b, &c].map(vector), [[2, 0, 0], [1, 2, 0], [2, 0, 3]]);
    assert_eq!(
        [&a, &b, &c].map(|peer| peer.paths().join(" ")),
        ["q", "p p/f", "q q/g"]
    );

    b.pull(&c);
    let inclusions = |x, y| [(x, y), (y, x)].map(|(x, y)| b.history.includes(x, y).unwrap());
    assert_eq!(inclusions(&head_a, &head_c), [false, true]);
    assert_eq!(inclusions(&head_a, &head_b), [false, false]);
    assert_eq!(inclusions(&head_b, &head_c), [false, false]);
    assert_eq!(b.history.meet(&head_b, &head_c), Ok(id(1, 1).into()));
    let merged = frontier(&[id(2, 2), id(3, 3)]);
    assert_eq!(b.history.merge(&head_b, &head_c).as_ref(), Ok(&merged));
    assert_eq!(b.history.merge(&merged, &head_a).as_ref(), Ok(&merged));
    assert_eq!(
        (vector(&b), b.paths().join(" ")),
        ([2, 2, 3], "q q/f q/g".into())
    );
    assert_eq!(b.conflicts(), []);

    b.draft(|draft| draft.set_content(id(2, 2), blob("1")))
        .unwrap();
    assert_eq!(b.history.get(id(4, 2)).unwrap().deps, merged);
    assert_eq!(b.head(), id(4, 2).into());
    assert_eq!(a.history.tree(&head_b).err(), Some(MissingOp(id(2, 2))));
}

#[test]
fn short_ids_resolve_if_they_are_unique() {
    // Found by search: the ids of these two versions share their first 8 digits.
    let twins = [id(48574, 1), id(168765, 1)].map(Frontier::from);
    let [peer, ..] = example();
    let resolve = |prefix: &str| resolve_id(&peer.history, twins.clone(), prefix);
    for version in [Frontier::default(), id(1, 1).into(), peer.head()] {
        let short = format!("{:.8}", version.id());
        assert_eq!(resolve(&short.to_uppercase()).as_ref(), Ok(&version));
        assert_eq!(resolve(&version.id().to_string()).as_ref(), Ok(&version));
    }
    let shared = format!("{:.8}", twins[0].id());
    let sorted: BTreeSet<_> = twins.iter().map(Frontier::id).collect();
    assert_eq!(
        resolve(&shared),
        Err(ResolveError::Ambiguous(
            sorted.into_iter().collect::<Vec<_>>()
        ))
    );
    for twin in &twins {
        assert_eq!(resolve(&format!("{:.9}", twin.id())).as_ref(), Ok(twin));
    }
    assert_eq!(resolve("00000000"), Err(ResolveError::NotFound));
    for invalid in ["abc", "abcg", "éééé", &"0".repeat(65)] {
        assert_eq!(resolve(invalid), Err(ResolveError::Invalid));
    }
}
