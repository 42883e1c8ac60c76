//! Decides whether a path that `hub rm --cached` has untracked may be tracked again (hub §1.6).
//!
//! Only this device's user ends that state, with `hub unignore`. A
//! recording, a restore and a prune's transfer each work from a version that may still have the
//! path. They all ask [`Untracked::stays_untracked`] before they write an op for it.

use std::collections::{HashMap, HashSet};

use anyhow::Result;
use hub_core::{Kind, NodeId, Op, Payload, Projection, Tree};

use super::open::Repository;
use crate::worktree::{Privacy, Scan, ancestors};

/// The untracked nodes, and their paths in the version from which the caller works.
#[derive(Default)]
pub(crate) struct Untracked {
    nodes: HashSet<NodeId>,
    /// Whether each path is untracked. Another path is like its nearest listed ancestor.
    paths: HashMap<String, bool>,
}

impl Untracked {
    /// Returns whether `node` must stay out of the folder, instead of being at `path`. That holds
    /// for an untracked node at any path, and for anything at or below an untracked path.
    pub(crate) fn stays_untracked(&self, node: Option<NodeId>, path: &str) -> bool {
        node.is_some_and(|node| self.nodes.contains(&node))
            || ancestors(path).find_map(|at| self.paths.get(at)) == Some(&true)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Notes an untracked node. `path` is `None` if another node has taken its path.
    pub(crate) fn add(&mut self, node: NodeId, path: Option<String>) {
        self.nodes.insert(node);
        self.paths.extend(path.map(|path| (path, true)));
    }

    /// Notes that `path` is tracked even if its directory is not, because it was moved out first.
    pub(crate) fn add_tracked(&mut self, path: String) {
        self.paths.insert(path, false);
    }

    /// Adds the paths that the untracked nodes have in an `earlier` version, unless `current` has
    /// those paths.
    pub(crate) fn add_earlier_paths(&mut self, earlier: &Projection, current: &Projection) {
        for (path, entry) in earlier.iter() {
            if self.nodes.contains(&entry.node) && current.get(path).is_none() {
                self.paths.insert(path.to_owned(), true);
            }
        }
    }

    /// Returns the paths of `scan` whose nodes `latest` has untracked. `base` is the version that
    /// is checked out.
    pub(super) fn in_scan(scan: &Scan<'_>, base: &Tree, latest: &Projection) -> Untracked {
        let mut untracked = Untracked::default();
        for (path, found) in scan.paths(base) {
            match found.node {
                Some(node) if latest.is_untracked(node) => untracked.add(node, Some(path)),
                Some(_) => untracked.add_tracked(path),
                None => {}
            }
        }
        untracked
    }
}

impl Repository {
    /// Returns the untracked nodes of `tree` whose rules this device's user has not ended.
    /// `current` is the projection of `tree`.
    pub(crate) fn untracked(&self, tree: &Tree, current: &Projection) -> Result<Untracked> {
        let rules = Privacy::load(self.worktree(), &self.index)?;
        let mut untracked = Untracked::default();
        for node in tree.nodes().filter(|node| current.is_untracked(node.id)) {
            let path = tree.last_path(node.id).unwrap_or_default();
            if rules.ignores(&path, node.kind == Kind::Directory) {
                untracked.add(node.id, current.get(&path).is_none().then_some(path));
            }
        }
        Ok(untracked)
    }

    /// Returns the projection of head, if head has untracked a node since the checked-out version.
    pub(super) fn head_if_untracking(&mut self) -> Result<Option<Projection>> {
        let history = self.store.history();
        let ops = history.difference(self.store.head(), self.index.base())?;
        let is_untracking = |op: &&Op| matches!(op.payload, Payload::Untrack { .. });
        if !ops.iter().any(is_untracking) {
            return Ok(None);
        }
        Ok(Some(self.head_tree()?.projection()))
    }
}
