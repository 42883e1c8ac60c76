//! Tracks which paths are taken while `restore` drafts its changes.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};

use hub_core::{Draft, DraftError, Kind, NodeId, Projection};

use crate::worktree::split;

/// The current paths, and those that a draft has added.
pub(super) struct Placement<'a> {
    current: &'a Projection,
    added: HashMap<String, (NodeId, Kind)>,
    /// The last paths of the directories to which only their owner had access.
    private: OnceCell<HashSet<String>>,
}

impl<'a> Placement<'a> {
    pub(super) fn new(current: &'a Projection) -> Placement<'a> {
        Placement {
            current,
            added: HashMap::new(),
            private: OnceCell::new(),
        }
    }

    pub(super) fn add(&mut self, path: &str, node: NodeId, kind: Kind) {
        self.added.insert(path.to_owned(), (node, kind));
    }

    /// Returns the kind of the entry at `path`, or `None` if the path is free.
    pub(super) fn kind_at(&self, path: &str) -> Option<Kind> {
        let added = self.added.get(path).map(|&(_, kind)| kind);
        added.or_else(|| Some(self.current.get(path)?.kind))
    }

    /// Returns the directory at `path`, after creating it and its ancestors where they are missing.
    pub(super) fn make_directories(
        &mut self,
        draft: &mut Draft<'_>,
        path: &str,
    ) -> Result<NodeId, DraftError> {
        if let Some(&(node, Kind::Directory)) = self.added.get(path) {
            return Ok(node);
        }
        if let Some(node) = self.current.directory(path) {
            return Ok(node);
        }
        let (parent, name) = split(path);
        let parent = self.make_directories(draft, parent)?;
        let node = draft.create(parent, name, Kind::Directory)?;
        let tree = draft.base();
        let private = self.private.get_or_init(|| {
            let nodes = tree
                .nodes()
                .filter(|node| node.private && node.kind == Kind::Directory);
            nodes.filter_map(|node| tree.last_path(node.id)).collect()
        });
        if private.contains(path) {
            draft.set_private(node, true)?;
        }
        self.add(path, node, Kind::Directory);
        Ok(node)
    }
}
