//! A naive, independent implementation of hub §1.5 and §2, and its comparison with the crate.

use std::collections::{BTreeMap, BTreeSet};

use hub_core::*;

use crate::support::*;

/// The strict ancestors of every op.
pub(crate) fn ancestors(ops: &[Op]) -> BTreeMap<OpId, BTreeSet<OpId>> {
    let mut all = BTreeMap::<_, BTreeSet<_>>::new();
    for op in ops {
        let inherited = op.deps.iter().flat_map(|dep| &all[dep]);
        all.insert(op.id, inherited.chain(op.deps.iter()).copied().collect());
    }
    all
}

#[derive(Clone, Debug, PartialEq)]
struct Record {
    kind: Kind,
    parent: Option<NodeId>,
    name: String,
    blob: BlobId,
    executable: bool,
    private: bool,
}

type State = BTreeMap<NodeId, Record>;

/// The node and its ancestors.
fn chain(state: &State, node: NodeId) -> Vec<NodeId> {
    std::iter::successors(Some(node), |at| state[at].parent).collect()
}

fn is_live(state: &State, node: NodeId) -> bool {
    chain(state, node).contains(&ROOT)
}

fn invalid(state: &State, op: &Op) -> Option<InvalidOp> {
    let node = op.node();
    if node == ROOT || node == TRASH {
        return Some(InvalidOp::ReservedNode);
    }
    if !matches!(op.payload, Payload::Create { .. }) && !state.contains_key(&node) {
        return Some(InvalidOp::UnknownNode);
    }
    match &op.payload {
        Payload::Create { parent, name, .. } | Payload::Move { parent, name, .. } => {
            match state.get(parent) {
                None => Some(InvalidOp::UnknownParent),
                Some(parent) if parent.kind == Kind::File => Some(InvalidOp::ParentIsFile),
                _ => (["", ".", ".."].contains(&name.as_str()) || name.contains('/'))
                    .then_some(InvalidOp::InvalidName),
            }
        }
        Payload::SetContent { .. } | Payload::SetExecutable { .. } => {
            (state[&node].kind != Kind::File).then_some(InvalidOp::NotAFile)
        }
        _ => None,
    }
}

/// The sorted fold, which keeps a copy of the state before every op.
#[derive(Default)]
struct Model {
    state: State,
    before: BTreeMap<OpId, State>,
    ancestors: BTreeMap<OpId, BTreeSet<OpId>>,
    /// The applied moves and deletes, with their nodes.
    moves: Vec<(OpId, NodeId)>,
    deletes: BTreeSet<OpId>,
    first_names: BTreeMap<NodeId, String>,
    edits: Vec<(OpId, NodeId, BlobId)>,
    conflicts: Vec<(NodeId, ConflictKind)>,
    paths: BTreeMap<String, Entry>,
}

impl Model {
    fn new(mut ops: Vec<Op>) -> Self {
        ops.sort_by_key(|op| op.id);
        let top = Record {
            kind: Kind::Directory,
            parent: None,
            name: String::new(),
            blob: blob(""),
            executable: false,
            private: false,
        };
        let state = [(ROOT, top.clone()), (TRASH, top)].into();
        let mut model = Self {
            state,
            ancestors: ancestors(&ops),
            ..Self::default()
        };
        ops.iter().for_each(|op| model.apply(op));
        model.find_losers();
        while model.revive() {}
        model.find_lost_edits();
        model.find_revived();
        model.find_deleted_unseen();
        model.project(&[ROOT], "");
        model
    }

    fn saw(&self, later: OpId, earlier: OpId) -> bool {
        self.ancestors[&later].contains(&earlier)
    }

    /// The op that last set the node's parent.
    fn setter(&self, node: NodeId) -> OpId {
        self.moves
            .iter()
            .rfind(|m| m.1 == node)
            .map_or(node, |m| m.0)
    }

    fn apply(&mut self, op: &Op) {
        self.before.insert(op.id, self.state.clone());
        let node = op.node();
        if let Some(reason) = invalid(&self.state, op) {
            return self
                .conflicts
                .push((node, ConflictKind::InvalidOp { op: op.id, reason }));
        }

        let (parent, name) = match op.payload.clone() {
            Payload::Create { kind, parent, name } => {
                self.first_names.insert(node, name.clone());
                self.state.insert(
                    node,
                    Record {
                        kind,
                        parent: Some(parent),
                        name,
                        blob: blob(""),
                        executable: false,
                        private: false,
                    },
                );
                return;
            }
            Payload::SetContent { blob, .. } => {
                self.state.get_mut(&node).unwrap().blob = blob;
                return self.edits.push((op.id, node, blob));
            }
            Payload::SetExecutable { executable, .. } => {
                return self.state.get_mut(&node).unwrap().executable = executable;
            }
            Payload::SetPrivate { private, .. } => {
                return self.state.get_mut(&node).unwrap().private = private;
            }
            Payload::Untrack { .. } | Payload::Resolve { .. } => unreachable!("not generated"),
            Payload::Move { parent, name, .. } => (parent, name),
            Payload::Delete { .. } => (TRASH, self.state[&node].name.clone()),
        };

        let path = chain(&self.state, parent);
        if let Some(end) = path.iter().position(|&at| at == node) {
            let winner = path[..end]
                .iter()
                .map(|&at| self.setter(at))
                .max()
                .unwrap_or(op.id);
            return self.conflicts.push((
                node,
                ConflictKind::Cycle {
                    winner,
                    loser: op.id,
                },
            ));
        }

        let record = self.state.get_mut(&node).unwrap();
        (record.parent, record.name) = (Some(parent), name);
        self.moves.push((op.id, node));
        if parent == TRASH {
            self.deletes.insert(op.id);
        }
    }

    fn find_losers(&mut self) {
        for &(loser, node) in &self.moves {
            let winner = self.setter(node);
            if winner != loser
                && !self
                    .moves
                    .iter()
                    .any(|m| m.1 == node && self.saw(m.0, loser))
            {
                self.conflicts
                    .push((node, ConflictKind::SameNodeMove { winner, loser }));
            }
        }
        for &(loser, node, loser_blob) in &self.edits {
            let &(winner, _, winner_blob) = self.edits.iter().rfind(|e| e.1 == node).unwrap();
            let edits = || self.edits.iter().filter(|e| e.1 == node);
            let content_seen_by = |later| edits().rfind(|e| self.saw(later, e.0)).map(|e| e.2);
            let supersedes =
                |later| self.saw(later, loser) && content_seen_by(later) == Some(loser_blob);
            if winner != loser && !edits().any(|later| supersedes(later.0)) {
                self.conflicts.push((
                    node,
                    ConflictKind::Content {
                        winner,
                        loser,
                        winner_blob,
                        loser_blob,
                    },
                ));
            }
        }
    }

    /// The trashed ancestor-or-self of `file` and its delete, if that had not seen `edit`.
    fn unseen_by(&self, edit: OpId, file: NodeId) -> Option<(NodeId, OpId)> {
        let top = chain(&self.state, file)
            .into_iter()
            .find(|at| self.state[at].parent == Some(TRASH))?;
        let delete = self.setter(top);
        (self.deletes.contains(&delete) && !self.saw(delete, edit)).then_some((top, delete))
    }

    fn revive(&mut self) -> bool {
        let count = self.conflicts.len();
        for (edit, file, _) in self.edits.clone() {
            while let Some((restored, delete)) = self.unseen_by(edit, file) {
                let parent = self.before[&delete][&restored].parent.unwrap();
                if parent == TRASH || chain(&self.state, parent).contains(&restored) {
                    break;
                }
                self.state.get_mut(&restored).unwrap().parent = Some(parent);
                self.conflicts.push((
                    file,
                    ConflictKind::EditRevived {
                        edit,
                        delete,
                        restored,
                    },
                ));
            }
        }
        self.conflicts.len() > count
    }

    fn find_lost_edits(&mut self) {
        let mut lost = BTreeMap::new();
        for &(edit, file, blob) in &self.edits {
            if let Some((_, delete)) = self.unseen_by(edit, file) {
                lost.insert(file, ConflictKind::EditNotRevived { edit, delete, blob });
            }
        }
        self.conflicts.extend(lost);
    }

    fn find_revived(&mut self) {
        for &(delete, d) in self.moves.iter().filter(|m| self.deletes.contains(&m.0)) {
            for &(moved, x) in self.moves.iter().filter(|m| !self.deletes.contains(&m.0)) {
                let before = &self.before[&delete.min(moved)];
                if x != d
                    && !self.saw(delete, moved)
                    && !self.saw(moved, delete)
                    && self.setter(d) == delete
                    && before.contains_key(&x)
                    && chain(before, x).contains(&d)
                    && is_live(&self.state, x)
                {
                    self.conflicts
                        .push((x, ConflictKind::Revived { delete, moved }));
                }
            }
        }
    }

    fn find_deleted_unseen(&mut self) {
        for &node in self.state.keys() {
            let path = chain(&self.state, node);
            let [below @ .., top, TRASH] = &path[..] else {
                continue;
            };
            let moves = self.moves.iter().rev().filter(|m| m.1 == *top).map(|m| m.0);
            let deletes: Vec<_> = moves.take_while(|op| self.deletes.contains(op)).collect();
            let arrival = |node: NodeId| {
                let moves = self.moves.iter().rev().filter(|m| m.1 == node);
                let mut moves = moves.filter(|m| !self.deletes.contains(&m.0));
                let parent = self.state[&node].parent;
                moves
                    .find(|m| self.before[&m.0][&node].parent != parent)
                    .map_or(node, |m| m.0)
            };
            let is_seen = |node: &NodeId| {
                deletes
                    .iter()
                    .any(|&delete| self.saw(delete, arrival(*node)))
            };
            let has_content = self.state[&node].kind == Kind::File
                || self.state.values().any(|other| other.parent == Some(node));
            if let (Some(&delete), [_, above @ ..]) = (deletes.first(), below)
                && has_content
                && !is_seen(&node)
                && above.iter().all(is_seen)
            {
                let placed = arrival(node);
                self.conflicts
                    .push((node, ConflictKind::DeletedUnseen { placed, delete }));
            }
        }
    }

    /// Whether `shown` stands for its sibling `other`.
    fn includes(&self, shown: NodeId, other: NodeId) -> bool {
        let a = &self.state[&shown];
        let b = &self.state[&other];
        let had_content = !self.edits.iter().any(|e| e.1 == other)
            || self.edits.iter().any(|e| (e.1, e.2) == (shown, b.blob));
        (&a.name, a.kind) == (&b.name, b.kind)
            && ((a.kind == Kind::File && a.blob == b.blob)
                || (self.first_names[&shown] == self.first_names[&other] && had_content))
    }

    fn project(&mut self, directories: &[NodeId], prefix: &str) {
        let mut groups: Vec<Vec<NodeId>> = Vec::new();
        for (&node, record) in &self.state {
            if !record
                .parent
                .is_some_and(|parent| directories.contains(&parent))
            {
                continue;
            }
            let is_related = |group: &&mut Vec<_>| {
                self.includes(group[0], node) || self.includes(node, group[0])
            };
            match groups.iter_mut().find(is_related) {
                Some(group) => group.insert(usize::from(self.includes(group[0], node)), node),
                None => groups.push(vec![node]),
            }
        }
        groups.sort();

        let names: Vec<_> = groups
            .iter()
            .map(|group| self.state[&group[0]].name.clone())
            .collect();
        let mut taken: BTreeSet<_> = names.clone().into_iter().collect();
        for group in &groups {
            let node = group[0];
            let Record {
                kind,
                mut name,
                blob,
                executable,
                private,
                ..
            } = self.state[&node].clone();

            let winner = groups[names.iter().position(|other| *other == name).unwrap()][0];
            if winner != node {
                self.conflicts
                    .push((node, ConflictKind::NameCollision { winner }));
                let author = u128::from_be_bytes(*node.replica.as_bytes());
                let short = format!("{name}~{}-{:08x}", node.counter, author as u32);
                let long = format!("{name}~{}-{author:032x}", node.counter);
                let numbered = (1..).map(|n| format!("{long}.{n}"));
                let mut candidates = [short, long.clone()].into_iter().chain(numbered);
                name = candidates.find(|name| taken.insert(name.clone())).unwrap();
            }

            self.paths.insert(
                format!("{prefix}{name}"),
                Entry {
                    node,
                    kind,
                    blob,
                    executable,
                    private,
                },
            );
            self.project(group, &format!("{prefix}{name}/"));
        }
    }
}

fn assert_matches_model(history: &History, tree: &Tree) {
    let all = ancestors(history.ops());
    let included = |op: &&Op| {
        tree.version()
            .iter()
            .any(|head| *head == op.id || all[head].contains(&op.id))
    };
    let model = Model::new(history.ops().iter().filter(included).cloned().collect());

    let record = |node: Node| Record {
        kind: node.kind,
        parent: node.parent,
        name: node.name.into(),
        blob: node.blob,
        executable: node.executable,
        private: node.private,
    };
    assert_eq!(
        tree.nodes()
            .map(|node| (node.id, record(node)))
            .collect::<State>(),
        model.state
    );
    assert!(
        tree.nodes()
            .all(|node| node.live == is_live(&model.state, node.id))
    );

    let mut found: Vec<_> = tree
        .conflicts()
        .iter()
        .map(|c| (c.node, c.kind.clone()))
        .collect();
    let mut expected = model.conflicts;
    for conflicts in [&mut found, &mut expected] {
        conflicts.sort_by_key(|(node, kind)| (*node, kind.label(), kind.ops()));
    }
    assert_eq!(found, expected);

    let projection = tree.projection();
    assert!(
        projection.iter().eq(model
            .paths
            .iter()
            .map(|(path, entry)| (path.as_str(), entry)))
    );
    for (path, entry) in projection.iter() {
        assert_eq!(tree.path(entry.node).as_deref(), Some(path));
    }
    assert!(tree.nodes().all(|node| tree.last_path(node.id).is_some()));
}

properties! { 400;
    fn the_tree_matches_the_model(random) {
        let peer = random_peer(random);
        assert_matches_model(&peer.history, &peer.tree());
    }
}

properties! { 24;
    fn the_tree_of_an_arbitrary_graph_matches_the_model(random) {
        let history = random_graph(random);
        assert_matches_model(&history, &history.tree(&history.frontier()).unwrap());
    }

    fn a_fold_that_follows_arriving_ops_matches_the_model(random) {
        let source = random_peer(random);
        let mut peer = Peer::new(9);
        let mut fold = Fold::new();
        // Insertion order is causal but not sorted, so this undoes and redoes ops.
        for op in source.history.ops() {
            peer.receive(op);
            fold.update(&peer.history, &peer.head()).unwrap();
            assert_matches_model(&peer.history, &fold.tree(&peer.history));
        }
    }

    fn a_fold_that_jumps_between_versions_matches_the_model(random) {
        let history = random_peer(random).history;
        let mut fold = Fold::new();
        for _ in 0..12 {
            let version = random.version(&history);
            fold.update(&history, &version).unwrap();
            assert_eq!(fold.version(), &version);
            assert_matches_model(&history, &fold.tree(&history));
        }
    }
}

#[test]
fn random_histories_cover_every_kind_of_tree_conflict() {
    let conflicts = (0..150).flat_map(|seed| random_peer(&mut Random(seed)).conflicts());
    assert_eq!(
        conflicts
            .map(|(_, kind)| kind.label())
            .collect::<BTreeSet<_>>()
            .len(),
        9
    );
}
