//! Authoring of valid ops on top of a version (hub §2.1, §2.2).

use std::collections::{HashMap, HashSet};

use crate::op::{check_destination, next_counter};
use crate::{
    BlobId, Conflict, ConflictKind, InvalidOp, Kind, NodeId, Op, OpId, Payload, ROOT, ReplicaId,
    TRASH, Tree,
};

/// The reason why a change was refused. The draft is left unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DraftError {
    #[error(transparent)]
    Invalid(#[from] InvalidOp),
    #[error("a directory cannot be moved into itself")]
    Cycle,
}

/// A linear run of new ops by one replica. Later changes see the earlier ones.
///
/// A node that an edit has revived is still deleted in the fold, and would disappear with that
/// edit's file. A change in or to such a node is therefore preceded by a move that restores it
/// explicitly, so one change can produce several ops. A change to a node also applies to the nodes
/// that are [merged](Tree::merged_nodes) with it.
#[derive(Debug)]
pub struct Draft<'a> {
    base: &'a Tree,
    next: OpId,
    ops: Vec<Op>,
    /// The kind and parent of the nodes that the draft has created or moved.
    placed: HashMap<NodeId, (Kind, NodeId)>,
    /// Nodes that do not depend on a revival, and whose ancestors do not either.
    anchored: HashSet<NodeId>,
}

impl<'a> Draft<'a> {
    /// Starts a draft on `base`. Its counters exceed those of `base`, and also `counter_floor`
    /// unless that is [`MAX_COUNTER_GAP`](crate::MAX_COUNTER_GAP) or more ahead. `replica` must be
    /// new or have all its ops in `base`.
    pub fn new(base: &'a Tree, replica: ReplicaId, counter_floor: u64) -> Self {
        let counter = next_counter(base.version().max_counter(), counter_floor);
        Self {
            base,
            next: OpId::new(counter, replica),
            ops: Vec::new(),
            placed: HashMap::new(),
            anchored: HashSet::from([ROOT, TRASH]),
        }
    }

    /// Creates a directory or an empty file. A sibling may have the same name.
    pub fn create(&mut self, parent: NodeId, name: &str, kind: Kind) -> Result<NodeId, DraftError> {
        check_destination(self.get(parent).map(|(kind, _)| kind), name)?;
        self.anchor(parent);
        let name = name.to_owned();
        let node = self.push(Payload::Create { kind, parent, name });
        self.placed.insert(node, (kind, parent));
        Ok(node)
    }

    /// Moves, renames or restores a node.
    pub fn move_to(&mut self, node: NodeId, parent: NodeId, name: &str) -> Result<(), DraftError> {
        let (kind, old_parent) = self.target(node)?;
        check_destination(self.get(parent).map(|(kind, _)| kind), name)?;
        let nodes = self.merged_nodes(node);
        let ancestors = std::iter::successors(Some(parent), |&at| Some(self.get(at)?.1));
        let mut ancestors = ancestors.take_while(|&at| !matches!(at, ROOT | TRASH));
        if kind == Kind::Directory
            && parent != old_parent
            && ancestors.any(|at| nodes.contains(&at))
        {
            return Err(DraftError::Cycle);
        }
        for node in nodes {
            self.anchor(self.target(node)?.1);
            self.anchor(parent);
            let name = name.to_owned();
            self.push(Payload::Move { node, parent, name });
            self.placed.insert(node, (kind, parent));
        }
        Ok(())
    }

    /// Deletes a node, and thereby its descendants.
    pub fn delete(&mut self, node: NodeId) -> Result<(), DraftError> {
        let mut nodes = self.merged_nodes(node).into_iter();
        nodes.try_for_each(|node| self.remove(node, Payload::Delete { node }))
    }

    /// Removes a node and its descendants from the tree, but not from the devices that have them.
    pub fn untrack(&mut self, node: NodeId) -> Result<(), DraftError> {
        let mut nodes = self.merged_nodes(node).into_iter();
        nodes.try_for_each(|node| self.remove(node, Payload::Untrack { node }))
    }

    /// Replaces the content that a file has in the base.
    pub fn set_content(&mut self, node: NodeId, blob: BlobId) -> Result<(), DraftError> {
        self.derive_content(node, blob, Vec::new())
    }

    /// Gives a file a content that was derived from `replaces`, which are contents of the file's
    /// earlier edits. If they omit the current content, that content becomes the loser of a
    /// conflict.
    pub fn derive_content(
        &mut self,
        node: NodeId,
        blob: BlobId,
        replaces: Vec<BlobId>,
    ) -> Result<(), DraftError> {
        self.check_file(node)?;
        // Otherwise the equal files would reappear once this one differs from them.
        for other in self
            .merged_nodes(node)
            .into_iter()
            .filter(|&merged| merged != node)
        {
            self.remove(other, Payload::Delete { node: other })?;
        }
        self.anchor(node);
        self.push(Payload::SetContent {
            node,
            blob,
            replaces,
        });
        Ok(())
    }

    /// Sets or clears a file's executable bit.
    pub fn set_executable(&mut self, node: NodeId, executable: bool) -> Result<(), DraftError> {
        self.check_file(node)?;
        self.push(Payload::SetExecutable { node, executable });
        Ok(())
    }

    /// Says whether only the owner can read a file or directory.
    pub fn set_private(&mut self, node: NodeId, private: bool) -> Result<(), DraftError> {
        self.target(node)?;
        self.push(Payload::SetPrivate { node, private });
        Ok(())
    }

    /// Settles a conflict as it stands. A name collision needs a move instead.
    pub fn resolve(&mut self, conflict: &Conflict) {
        if let Some(&loser) = conflict.kind.ops().last() {
            let node = match conflict.kind {
                ConflictKind::Sibling { sibling, .. } => sibling,
                _ => conflict.node,
            };
            self.push(Payload::Resolve { node, loser });
        }
    }

    /// Settles the [conflict](ConflictKind::Content) that the edit `loser` of `file` has lost.
    pub fn resolve_edit(&mut self, file: NodeId, loser: OpId) {
        self.push(Payload::Resolve { node: file, loser });
    }

    /// Creates the [sibling](ConflictKind::Sibling) that keeps `blob`, the content of the edit
    /// `loser` of `file`. The sibling gets the kind, the directory and the permissions that `file` has in
    /// the base.
    pub fn create_sibling(
        &mut self,
        file: NodeId,
        name: &str,
        loser: OpId,
        blob: BlobId,
    ) -> Result<NodeId, DraftError> {
        let original = self.base.node(file).ok_or(InvalidOp::UnknownNode)?;
        let parent = original.parent.ok_or(InvalidOp::ReservedNode)?;
        // `sibling::find` relies on the order of the first three ops.
        let node = self.create(parent, name, original.kind)?;
        self.push(Payload::Resolve { node, loser });
        self.set_content(node, blob)?;
        if original.executable {
            self.set_executable(node, true)?;
        }
        if original.private {
            self.set_private(node, true)?;
        }
        Ok(node)
    }

    /// The version on which the draft builds.
    pub fn base(&self) -> &'a Tree {
        self.base
    }

    /// The ops so far.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// The ops. The first depends on the base, and each other one on its predecessor.
    pub fn finish(self) -> Vec<Op> {
        self.ops
    }

    /// The kind and parent of a node. The root and the trash are their own parents.
    fn get(&self, id: NodeId) -> Option<(Kind, NodeId)> {
        self.placed.get(&id).copied().or_else(|| {
            let node = self.base.node(id)?;
            Some((node.kind, node.parent.unwrap_or(id)))
        })
    }

    fn target(&self, node: NodeId) -> Result<(Kind, NodeId), InvalidOp> {
        match node {
            ROOT | TRASH => Err(InvalidOp::ReservedNode),
            _ => self.get(node).ok_or(InvalidOp::UnknownNode),
        }
    }

    fn check_file(&self, node: NodeId) -> Result<(), InvalidOp> {
        match self.target(node)?.0 {
            Kind::File | Kind::Symlink => Ok(()),
            Kind::Directory => Err(InvalidOp::NotAFile),
        }
    }

    /// Returns `node` and the nodes merged with it, except those that the draft has removed.
    fn merged_nodes(&self, node: NodeId) -> Vec<NodeId> {
        let mut nodes = self.base.merged_nodes(node);
        nodes.retain(|&merged| {
            merged == node || self.get(merged).is_some_and(|(_, parent)| parent != TRASH)
        });
        nodes
    }

    fn remove(&mut self, node: NodeId, payload: Payload) -> Result<(), DraftError> {
        let (kind, _) = self.target(node)?;
        self.anchor(node);
        self.push(payload);
        self.placed.insert(node, (kind, TRASH));
        Ok(())
    }

    /// Restores the edit-revived nodes among `node` and its ancestors with explicit moves.
    fn anchor(&mut self, mut node: NodeId) {
        let mut moves = Vec::new();
        // A node that the draft has placed was given an anchored parent.
        while !self.placed.contains_key(&node)
            && self.anchored.insert(node)
            && let Some(found) = self.base.node(node)
            && let Some(parent) = found.parent
        {
            if self.base.is_edit_revived(node) {
                let name = found.name.to_owned();
                moves.push(Payload::Move { node, parent, name });
            }
            node = parent;
        }
        for payload in moves.into_iter().rev() {
            self.push(payload);
        }
    }

    fn push(&mut self, payload: Payload) -> OpId {
        let id = self.next;
        let deps = match self.ops.last() {
            Some(previous) => previous.id.into(),
            None => self.base.version().clone(),
        };
        self.ops.push(Op { id, deps, payload });
        // The gap limit keeps counters far from overflow: reaching it takes 2^40 ops.
        self.next.counter += 1;
        id
    }
}
