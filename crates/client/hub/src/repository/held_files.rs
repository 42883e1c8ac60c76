//! Decides from the history which files are held (hub §1.6).

use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::Result;
use hub_core::{BlobId, NodeId, Payload, Projection, Tree};

use super::open::Repository;
use crate::space::Store;
use crate::worktree::{Privacy, ancestors, join};

impl Repository {
    /// Holds back the files of this device that stay at a path which the checkout of `tree`
    /// untracks. An untracking misses a node that was concurrently put at its path.
    pub(super) fn hold_back_missed_files(
        &self,
        tree: &Tree,
        projection: &Projection,
    ) -> Result<()> {
        let history = self.store.history();
        if self.index.base().is_empty() || !history.has_version(self.index.base()) {
            return Ok(());
        }
        let ops = history.difference(tree.version(), self.index.base())?;
        let untracked: HashSet<String> = ops
            .iter()
            .filter(|op| matches!(op.payload, Payload::Untrack { .. }))
            .filter(|op| projection.is_untracked(op.node()))
            .filter_map(|op| tree.last_path(op.node()))
            .collect();
        if untracked.is_empty() {
            return Ok(());
        }

        let is_untracked = |path: &str| ancestors(path).any(|at| untracked.contains(at));
        let files = self.index.tracked_files();
        let missed: BTreeSet<String> = files
            .filter(|(path, node, _)| {
                is_untracked(path) && tree.path(*node).is_some_and(|path| is_untracked(&path))
            })
            .map(|(path, ..)| path.to_owned())
            .collect();
        Ok(Privacy::load(self.worktree(), &self.index)?.hold(&missed)?)
    }
}

/// Returns the contents that the folder has had at or below the `held` paths, each with its path
/// and its size in bytes. A path that `hub rm --cached` has untracked has none.
pub(super) fn earlier_contents(
    held: &HashSet<&str>,
    tree: &Tree,
    store: &Store,
) -> Result<Vec<(String, BlobId, u64)>> {
    if held.is_empty() {
        return Ok(Vec::new());
    }
    let ops = store.history().closure(tree.version())?;
    let mut directories: HashMap<NodeId, Option<String>> = HashMap::new();
    let mut paths: HashMap<NodeId, Vec<String>> = HashMap::new();
    let mut untracked = HashSet::new();
    for op in &ops {
        match &op.payload {
            Payload::Create { parent, name, .. } | Payload::Move { parent, name, .. } => {
                let parent = directories
                    .entry(*parent)
                    .or_insert_with(|| tree.last_path(*parent));
                let path = parent.as_ref().map(|parent| join(parent, name));
                if let Some(path) = path.filter(|path| ancestors(path).any(|at| held.contains(at)))
                {
                    paths.entry(op.node()).or_default().push(path);
                }
            }
            Payload::Untrack { node } => untracked.extend(tree.last_path(*node)),
            _ => {}
        }
    }

    let edits = ops.iter().filter_map(|op| Some((op.node(), op.content()?)));
    let files = paths.keys().filter_map(|node| tree.node(*node));
    let last = files
        .filter(|node| node.kind.has_content())
        .map(|node| (node.id, node.blob));
    let mut contents = BTreeSet::new();
    for (node, blob) in edits.chain(last) {
        for path in paths.get(&node).into_iter().flatten() {
            let size = store.blob_size(&blob);
            contents.extend(size.map(|size| (path.clone(), blob, size)));
        }
    }
    contents.retain(|(path, ..)| !ancestors(path).any(|at| untracked.contains(at)));
    Ok(contents.into_iter().collect())
}
