//! `restore`: brings back deleted files and earlier contents, as a new change. It never deletes anything.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use anyhow::{Result, ensure};
use hub_core::{
    Draft, DraftError, Entry, Frontier, History, Kind, NodeId, Payload, Projection, ROOT, Tree,
};

use super::changes::{directory_at, split};
use super::{Change, Repository};
use crate::worktree::LocalChanges;

impl Repository {
    /// Restores `path` as it was in `version`, and returns the changes. The empty path means the whole
    /// folder. If `version` is `None`, undoes the unrecorded deletions at or below `path`, and restores
    /// `path` to its last state if its deletion was recorded.
    pub(crate) async fn restore(
        &mut self,
        path: &str,
        version: Option<Frontier>,
    ) -> Result<Vec<Change>> {
        let mut changes = self.undo_unrecorded_deletions(path).await?;
        let is_undone = !changes.is_empty();
        changes.extend(self.record_with_warnings()?);
        let source = version
            .map(|version| self.tree(&version))
            .transpose()?
            .map(|tree| tree.projection());
        let tree = self.base_tree()?;
        let before = tree.projection();
        let batch = self.store.begin(&mut self.replica, tree.version())?;
        let mut draft = Draft::new(&tree, batch.provisional_id(), batch.counter_floor());
        if let Some(source) = &source {
            ensure!(
                path.is_empty() || source.get(path).is_some(),
                "that version has no {path:?}: `hub ls VERSION` lists its paths"
            );
            restore_entries(&mut draft, &before, source, path)?;
        } else if let Some(node) = deleted_node(
            &tree,
            self.store.history(),
            path,
            before.get(path).is_none(),
        ) {
            let (parent, name) = split(path);
            let parent = make_directories(&mut draft, &before, parent)?;
            draft.move_to(node, parent, name)?;
        } else {
            ensure!(
                is_undone,
                "there is no unrecorded deletion to undo, and the path itself was not deleted: to bring back files \
                 below it, name an earlier version from `hub log` with --at VERSION"
            );
        }
        let ops = draft.finish();
        let blobs = ops.iter().filter_map(|op| match op.payload {
            Payload::SetContent { blob, .. } => Some(blob),
            _ => None,
        });
        self.require(blobs.collect()).await?;
        if let Some((version, _)) = self.commit(batch, ops)? {
            self.download_or_warn(&version, LocalChanges::Keep).await?;
            changes.extend(self.show(version, &before)?);
        }
        Ok(changes)
    }

    async fn undo_unrecorded_deletions(&mut self, path: &str) -> Result<Vec<Change>> {
        self.resume_checkout()?;
        let worktree = self.login.location.worktree();
        let parent = split(path).0;
        if self.index.node_at(parent).is_some() {
            // Recreate the parent directory in case it was deleted too, without the other files that it
            // had. Ignore a failure, because the checkout below then reports the path.
            std::fs::create_dir_all(worktree.root().join(parent)).ok();
        }
        let index = worktree.scan(&self.index)?.index_without_deleted(path);
        let gone = index
            .unmaterialized()
            .skip(self.index.unmaterialized().len());
        let changes: Vec<_> = gone
            .map(|(path, _)| Change::new("restored", path.to_owned()))
            .collect();
        if !changes.is_empty() {
            worktree.save_index(&index)?;
            self.index = index;
            self.download_or_warn(&self.target().version, LocalChanges::Keep)
                .await?;
            self.apply(&self.target(), LocalChanges::Keep)?;
        }
        Ok(changes)
    }
}

/// Returns a deleted file or directory whose last path was `path`. An entry with an open conflict is
/// preferred. If there is none and `is_free` is true, returns the entry that was changed last. `is_free`
/// says that nothing has the path now.
fn deleted_node(tree: &Tree, history: &History, path: &str, is_free: bool) -> Option<NodeId> {
    let had_path = |id: &NodeId| {
        tree.node(*id)
            .is_some_and(|node| !node.live && node.name == split(path).1 && node.parent.is_some())
            && tree.last_path(*id).is_some_and(|last| last == path)
    };
    let mut open = tree
        .conflicts()
        .iter()
        .filter(|conflict| !conflict.settled)
        .map(|conflict| conflict.node);
    let changed = history.ops().iter().rev().take_while(|_| is_free);
    open.find(had_path)
        .or_else(|| changed.map(|op| op.node()).find(had_path))
}

/// Returns the directory at `path`, after creating it and its ancestors where they are missing.
fn make_directories(
    draft: &mut Draft<'_>,
    current: &Projection,
    path: &str,
) -> Result<NodeId, DraftError> {
    if let Some(node) = directory_at(current, path) {
        return Ok(node);
    }
    let (parent, name) = split(path);
    let parent = make_directories(draft, current, parent)?;
    draft.create(parent, name, Kind::Directory)
}

/// Adds operations to `draft` that restore the files and directories of the earlier version `source` at or
/// below the path `scope`. Each entry gets back its path, content and executable bit.
///
/// An entry that has moved within `scope` is moved back, and an entry that has moved out of `scope` is
/// copied. A deleted directory is created anew, because undeleting the original would also bring back files
/// that `source` does not have.
fn restore_entries(
    draft: &mut Draft<'_>,
    current: &Projection,
    source: &Projection,
    scope: &str,
) -> Result<(), DraftError> {
    let tree = draft.base();
    let is_inside = |path: &str| Path::new(path).starts_with(scope);
    let place = |path| {
        let (parent, name) = split(path);
        Some((directory_at(current, parent)?, name))
    };
    let occupants: HashMap<_, &Entry> = current
        .iter()
        .filter_map(|(path, entry)| Some((place(path)?, entry)))
        .collect();
    let movable: HashSet<_> = current
        .iter()
        .filter(|(path, _)| is_inside(path))
        .map(|(_, entry)| entry.node)
        .collect();
    let entries: Vec<_> = source.iter().filter(|(path, _)| is_inside(path)).collect();
    let restored: HashSet<_> = entries.iter().map(|(_, entry)| entry.node).collect();
    let mut directories = HashMap::from([("", ROOT)]);
    directories.insert(
        split(scope).0,
        make_directories(draft, current, split(scope).0)?,
    );
    for (path, entry) in entries {
        let (parent, name) = split(path);
        let parent = directories[parent];
        let occupant = occupants
            .get(&(parent, name))
            .filter(|occupant| occupant.kind == entry.kind)
            .map(|occupant| occupant.node);
        let is_deleted_file =
            entry.kind == Kind::File && tree.node(entry.node).is_some_and(|node| !node.live);
        let node = match occupant {
            Some(node) if node == entry.node => node,
            Some(node) if !movable.contains(&entry.node) && !restored.contains(&node) => node,
            _ if movable.contains(&entry.node) || is_deleted_file => {
                draft.move_to(entry.node, parent, name)?;
                entry.node
            }
            _ => draft.create(parent, name, entry.kind)?,
        };
        let old = tree.node(node);
        if entry.kind == Kind::Directory {
            directories.insert(path, node);
        } else if entry.blob != old.map_or(hub_core::BlobId::EMPTY, |old| old.blob) {
            draft.set_content(node, entry.blob)?;
        }
        if entry.executable != old.is_some_and(|old| old.executable) {
            draft.set_executable(node, entry.executable)?;
        }
    }
    Ok(())
}
