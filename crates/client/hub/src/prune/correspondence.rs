//! Matches the files and directories of a folder's old space with those of its new space, by their
//! origins.

use std::collections::{HashMap, HashSet};

use hub_core::{BlobId, Kind, Node, NodeId, Tree};

use crate::repository::Untracked;
use crate::space::{Ledger, LedgerEntry, ShortId};

/// An index of the ledgers of both spaces.
#[derive(Default)]
pub(super) struct Correspondence {
    /// The origins of the old space's nodes that an earlier prune created.
    origins: HashMap<NodeId, Vec<ShortId>>,
    /// The new space's nodes, by origin.
    targets: HashMap<ShortId, Vec<NodeId>>,
    /// The base of each omitted content that no transfer has supplied yet.
    omissions: HashMap<(ShortId, BlobId), Option<BlobId>>,
    /// The origins that an earlier space has untracked.
    untracked: HashSet<ShortId>,
}

impl Correspondence {
    pub(super) fn new(old: &Ledger, new: &Ledger) -> Correspondence {
        let mut index = Correspondence::default();
        for entry in old.entries() {
            if let LedgerEntry::Node { origin, node } = entry {
                index.origins.entry(node).or_default().push(origin);
            }
        }
        for entry in new.entries() {
            match entry {
                LedgerEntry::Node { origin, node } => {
                    index.targets.entry(origin).or_default().push(node);
                }
                LedgerEntry::Omitted { origin, blob, base }
                    if !new.contains(&LedgerEntry::Supplied { origin, blob }) =>
                {
                    index.omissions.insert((origin, blob), base);
                }
                LedgerEntry::Untracked { origin } => _ = index.untracked.insert(origin),
                _ => {}
            }
        }
        index
    }

    /// Returns the origins of a node of the old space. There are several if `tree` shows several
    /// nodes as one.
    pub(super) fn origins(&self, tree: &Tree, node: NodeId) -> Vec<ShortId> {
        let nodes = tree.merged_nodes(node).into_iter();
        nodes
            .flat_map(|node| match self.origins.get(&node) {
                Some(origins) => origins.clone(),
                None => vec![ShortId::of_node(node)],
            })
            .collect()
    }

    /// Returns the node of the new space's `tree` that continues the node `old` with these origins.
    /// A deleted node is returned only if there is no live one.
    pub(super) fn target<'a>(
        &self,
        tree: &'a Tree,
        old: &Node<'_>,
        origins: &[ShortId],
    ) -> Option<Node<'a>> {
        let ids = origins.iter().filter_map(|origin| self.targets.get(origin));
        ids.flatten()
            .filter_map(|id| tree.node(tree.merged_nodes(*id)[0]))
            // Another member may have written the entry.
            .filter(|node| node.kind == old.kind && node.parent.is_some())
            .min_by_key(|node| !node.live)
    }

    /// Returns the nodes of `ours` that `theirs` or an earlier space has untracked. A node with a
    /// live [target](Self::target) is tracked wherever `ours` has it, so the caller must check that
    /// first.
    pub(super) fn untracked(&self, ours: &Tree, theirs: &Tree) -> Untracked {
        let our_paths = ours.projection();
        let their_paths = theirs.projection();
        let mut untracked = Untracked::default();
        for node in ours.nodes() {
            let path = || {
                let path = (node.kind == Kind::Directory).then(|| ours.last_path(node.id))??;
                (node.live || our_paths.get(&path).is_none()).then_some(path)
            };
            let origins = self.origins(ours, node.id);
            let target = self.target(theirs, &node, &origins);
            if target.is_some_and(|target| target.live) {
                if let Some(path) = path().filter(|_| node.live) {
                    untracked.add_tracked(path);
                }
            } else if target.is_some_and(|target| their_paths.is_untracked(target.id))
                || origins.iter().any(|origin| self.untracked.contains(origin))
            {
                untracked.add(node.id, path());
            }
        }
        untracked
    }

    /// Returns the files of `ours` that `theirs` has deleted, each with its last content in
    /// `theirs`.
    pub(super) fn deleted_files(&self, ours: &Tree, theirs: &Tree) -> HashMap<NodeId, BlobId> {
        let files = ours.nodes().filter(|node| node.kind.has_content());
        files
            .filter_map(|file| {
                let target = self.target(theirs, &file, &self.origins(ours, file.id))?;
                (!target.live).then_some((file.id, target.blob))
            })
            .collect()
    }

    /// Returns the content that the new space received in place of the old space's content `blob`.
    /// That is `blob` itself unless a transfer omitted it, and `None` if the transfer omitted the
    /// whole file.
    pub(super) fn transferred(&self, origins: &[ShortId], blob: BlobId) -> Option<BlobId> {
        let mut origins = origins.iter();
        let omission = origins.find_map(|origin| self.omissions.get(&(*origin, blob)));
        omission.copied().unwrap_or(Some(blob))
    }
}
