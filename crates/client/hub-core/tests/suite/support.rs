//! In-memory replicas and random histories.

use std::assert_matches;
use std::collections::BTreeSet;

use hub_core::*;
use proptest::prelude::*;

pub(crate) use crate::inbox::{Inbox, Receipt, Warning};

pub(crate) fn config(cases: u32) -> ProptestConfig {
    let default = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    match std::env::var_os("PROPTEST_CASES") {
        Some(_) => default,
        None => ProptestConfig { cases, ..default },
    }
}

pub(crate) fn replica(number: u128) -> ReplicaId {
    ReplicaId::from_bytes(number.to_be_bytes())
}

pub(crate) fn id(counter: u64, author: u128) -> OpId {
    OpId::new(counter, replica(author))
}

pub(crate) fn frontier(ops: &[OpId]) -> Frontier {
    ops.to_vec().into()
}

pub(crate) fn op(id: OpId, deps: &[OpId], payload: Payload) -> Op {
    Op {
        id,
        deps: frontier(deps),
        payload,
    }
}

pub(crate) fn mkdir(parent: NodeId, name: &str) -> Payload {
    Payload::Create {
        kind: Kind::Directory,
        parent,
        name: name.into(),
    }
}

pub(crate) fn touch(parent: NodeId, name: &str) -> Payload {
    Payload::Create {
        kind: Kind::File,
        parent,
        name: name.into(),
    }
}

pub(crate) fn mv(node: NodeId, parent: NodeId, name: &str) -> Payload {
    Payload::Move {
        node,
        parent,
        name: name.into(),
    }
}

pub(crate) fn rm(node: NodeId) -> Payload {
    Payload::Delete { node }
}

pub(crate) fn blob(content: &str) -> BlobId {
    BlobId::of(content.as_bytes())
}

pub(crate) fn edit(node: NodeId, content: &str) -> Payload {
    Payload::SetContent {
        node,
        blob: blob(content),
        replaces: Vec::new(),
    }
}

pub(crate) fn ids<'a>(ops: impl IntoIterator<Item = &'a Op>) -> BTreeSet<OpId> {
    ops.into_iter().map(|op| op.id).collect()
}

pub(crate) fn is_closed(ops: &[Op]) -> bool {
    let ids = ids(ops);
    ops.iter()
        .all(|op| op.deps.iter().all(|dep| ids.contains(dep)))
}

/// A deterministic generator, seeded by proptest.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % bound
    }

    pub(crate) fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    pub(crate) fn shuffled<T: Clone>(&mut self, items: &[T]) -> Vec<T> {
        let mut items = items.to_vec();
        for at in 1..items.len() {
            items.swap(at, self.below(at + 1));
        }
        items
    }

    /// A canonical version of `history`.
    pub(crate) fn version(&mut self, history: &History) -> Frontier {
        let heads = (0..self.below(4)).map(|_| self.pick(history.ops()).id);
        history.canonical(&heads.collect::<Vec<_>>()).unwrap()
    }

    /// A change to the nodes that `ops` create. About one in ten is invalid.
    pub(crate) fn payload(&mut self, ops: &[Op]) -> Payload {
        let created = |wanted| {
            let ops = ops.iter().filter(
                move |op| matches!(op.payload, Payload::Create { kind, .. } if kind == wanted),
            );
            ops.map(|op| op.id).collect::<Vec<_>>()
        };

        let mut directories = created(Kind::Directory);
        let mut files = created(Kind::File);
        let mut names = vec!["m", "n", "o"];
        if self.below(8) == 0 || directories.is_empty() || files.is_empty() {
            directories.extend([ROOT, TRASH, id(999, 9)]);
            directories.extend(&files);
            files = directories.clone();
            names.extend(["", "..", "a/b"]);
        }

        let directory = self.pick(&directories);
        let file = self.pick(&files);
        directories.push(ROOT);
        let parent = self.pick(&directories);
        let name = self.pick(&names);

        match self.below(16) {
            0 => mkdir(parent, name),
            1 => touch(parent, name),
            2..=4 => mv(directory, parent, name),
            5..=6 => mv(file, parent, name),
            7..=8 => rm(directory),
            9 => rm(file),
            10 => mv(
                self.pick(&[file, directory]),
                self.pick(&[ROOT, TRASH]),
                name,
            ),
            11 if self.below(2) == 0 => Payload::SetPrivate {
                node: self.pick(&[file, directory]),
                private: self.below(2) == 0,
            },
            11 => Payload::SetExecutable {
                node: file,
                executable: self.below(2) == 0,
            },
            _ => edit(file, self.pick(&["1", "2", "3"])),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: ReplicaId,
    pub(crate) history: History,
    pub(crate) inbox: Inbox,
    pub(crate) labels: Labels,
}

impl Peer {
    pub(crate) fn new(number: u128) -> Self {
        Self {
            id: replica(number),
            history: History::new(),
            inbox: Inbox::default(),
            labels: Labels::default(),
        }
    }

    /// Authors an op without any validation.
    pub(crate) fn write(&mut self, payload: Payload) -> OpId {
        let id = OpId::new(self.history.max_counter() + 1, self.id);
        assert_eq!(
            self.receive(&op(id, &self.head(), payload)),
            Receipt::Applied
        );
        id
    }

    /// Authors ops with a [`Draft`].
    pub(crate) fn draft<T>(&mut self, change: impl FnOnce(&mut Draft) -> T) -> T {
        let base = self.tree();
        let mut draft = Draft::new(&base, self.id, self.history.max_counter());
        let result = change(&mut draft);
        for op in draft.finish() {
            assert_eq!(self.receive(&op), Receipt::Applied);
        }
        result
    }

    pub(crate) fn receive(&mut self, op: &Op) -> Receipt {
        self.inbox.receive(&mut self.history, op.clone(), "peer")
    }

    /// Pulls ops, then labels. Returns the delta.
    pub(crate) fn pull(&mut self, other: &Self) -> Vec<OpId> {
        let delta = other.delta(&self.head());
        for op in &delta {
            assert_matches!(self.receive(op), Receipt::Applied | Receipt::Duplicate);
        }
        self.pull_labels(other);
        delta.iter().map(|op| op.id).collect()
    }

    /// The ops to send to a peer that is at version `have`, whose unknown ids are ignored (hub
    /// §4.3).
    pub(crate) fn delta(&self, have: &Frontier) -> Vec<&Op> {
        let known = have.iter().copied().filter(|&id| self.history.contains(id));
        self.history
            .difference(&self.head(), &known.collect())
            .unwrap()
    }

    /// Adds the published labels whose versions `other` has, except for the moves that it rejects.
    fn pull_labels(&mut self, other: &Self) {
        for (checkpoint, visibility) in other.labels.checkpoints(&other.history) {
            if visibility == Visibility::Published {
                self.labels.receive_checkpoint(checkpoint.clone());
            }
        }
        let refs = other.labels.published_refs(&other.history);
        for record in other.labels.moves() {
            let mut warnings = refs[record.name.as_str()].warnings.iter();
            if record
                .target
                .iter()
                .all(|target| other.history.has_version(target))
                && !warnings.any(|warning| warning.record == *record)
            {
                self.labels
                    .receive_move(record.clone(), &other.id.to_string());
            }
        }
    }

    pub(crate) fn sync(&mut self, other: &mut Self) {
        self.pull(other);
        other.pull(self);
    }

    pub(crate) fn head(&self) -> Frontier {
        self.history.frontier()
    }

    pub(crate) fn ids(&self) -> BTreeSet<OpId> {
        ids(self.history.ops())
    }

    pub(crate) fn tree(&self) -> Tree {
        self.history.tree(&self.head()).unwrap()
    }

    pub(crate) fn paths(&self) -> Vec<String> {
        self.tree()
            .projection()
            .iter()
            .map(|(path, _)| path.to_owned())
            .collect()
    }

    pub(crate) fn conflicts(&self) -> Vec<(NodeId, ConflictKind)> {
        self.tree()
            .conflicts()
            .iter()
            .map(|c| (c.node, c.kind.clone()))
            .collect()
    }

    /// The labels of the conflicts that are not settled.
    pub(crate) fn unsettled(&self) -> Vec<&'static str> {
        self.tree()
            .conflicts()
            .iter()
            .filter(|c| !c.settled)
            .map(|c| c.kind.label())
            .collect()
    }
}

pub(crate) fn assert_same_tree(a: &Tree, b: &Tree) {
    assert_eq!(a.version(), b.version());
    assert_eq!(a.nodes().collect::<Vec<_>>(), b.nodes().collect::<Vec<_>>());
    assert_eq!(a.conflicts(), b.conflicts());
    assert_eq!(a.projection(), b.projection());
}

/// Replicas A < B < C that share `/a/x` and `/b`, and the nodes `a`, `b` and `x`.
pub(crate) fn start() -> ([Peer; 3], [NodeId; 3]) {
    let mut peers = [1, 2, 3].map(Peer::new);
    let a = peers[0].write(mkdir(ROOT, "a"));
    let b = peers[0].write(mkdir(ROOT, "b"));
    let x = peers[0].write(touch(a, "x"));
    sync_all(&mut peers);
    (peers, [a, b, x])
}

pub(crate) fn pull(peers: &mut [Peer], to: usize, from: usize) {
    if let Ok([to, from]) = peers.get_disjoint_mut([to, from]) {
        to.pull(from);
    }
}

/// Brings all replicas to the same version, and checks that their trees agree.
pub(crate) fn sync_all(peers: &mut [Peer]) {
    (1..peers.len()).for_each(|other| pull(peers, 0, other));
    (1..peers.len()).for_each(|other| pull(peers, other, 0));
    for peer in &peers[1..] {
        assert_same_tree(&peer.tree(), &peers[0].tree());
    }
}

/// Three replicas after random changes and pulls.
pub(crate) fn random_peers(random: &mut Random) -> [Peer; 3] {
    let (mut peers, [a, ..]) = start();
    let nested = peers[0].write(mkdir(a, "c"));
    peers[0].write(touch(nested, "y"));
    (1..3).for_each(|other| pull(&mut peers, other, 0));
    for _ in 0..random.below(40) {
        let at = random.below(3);
        if random.below(4) == 0 {
            pull(&mut peers, at, random.below(3));
        } else {
            let payload = random.payload(peers[at].history.ops());
            peers[at].write(payload);
        }
    }
    peers
}

/// A replica that has all ops of [`random_peers`].
pub(crate) fn random_peer(random: &mut Random) -> Peer {
    let [mut a, b, c] = random_peers(random);
    a.pull(&b);
    a.pull(&c);
    a
}

/// An arbitrary graph: often wider than the vector clocks, with redundant dependencies, and with
/// replicas whose ops do not form a chain.
pub(crate) fn random_graph(random: &mut Random) -> History {
    let mut history = History::new();
    let roots = random.pick(&[1, 30, 45]);
    for number in 0..roots + 70 {
        let ops = history.ops();
        let window = random.pick(&[1, 3, 20, 200]).min(ops.len());
        let count = if number < roots {
            0
        } else {
            random.pick(&[1, 1, 1, 2, 3])
        };
        let deps: Frontier = (0..count)
            .map(|_| random.pick(&ops[ops.len() - window..]).id)
            .collect();
        let id = id(
            deps.max_counter() + 1 + random.below(3) as u64,
            1 + random.below(60) as u128,
        );
        let payload = match number {
            0 => mkdir(ROOT, "d"),
            1 => touch(ROOT, "f"),
            _ => random.payload(ops),
        };
        if !history.contains(id) {
            history.insert(Op { id, deps, payload }).unwrap();
        }
    }
    history
}

/// Defines property tests whose bodies draw from a seeded [`Random`].
macro_rules! properties {
    ($cases:literal; $(fn $name:ident($random:ident) $body:block)*) => {
        proptest::proptest! {
            #![proptest_config($crate::support::config($cases))]
            $(#[test]
            fn $name(seed in proptest::strategy::Strategy::no_shrink(proptest::num::u64::ANY)) {
                let $random = &mut $crate::support::Random(seed);
                $body
            })*
        }
    };
}
pub(crate) use properties;
