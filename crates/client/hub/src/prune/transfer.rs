//! Drafts the changes that a folder's old space has and its new space lacks. This is a three-way
//! merge of trees:
//!
//! - *base* is the part of the old history that the new space includes. It is empty for the
//!   founder's first transfer.
//! - *ours* is the old space's latest version on this device.
//! - *theirs* is the new space's latest version, on which the draft builds.
//!
//! As in a sync, an edit prevails over a delete, and edits that do not merge become a conflict. The
//! edit restores the deleted node, because another device's concurrent edit can revive that node,
//! and the two must then merge. Nothing restores an untracked node, or adds anything below it.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result};
use hub_core::{
    BlobId, ConflictKind, Draft, DraftError, Kind, MAX_PATH_BYTES, Node, NodeId, Projection, ROOT,
    Tree,
};
use terminal::progress::Progress;

use super::contents::{Content, NewContents, OldContents};
use super::correspondence::Correspondence;
use crate::repository::Untracked;
use crate::space::{LedgerEntry, ShortId};
use crate::worktree::split;

/// The inputs of a transfer.
pub(super) struct Trees<'a> {
    pub(super) base: &'a Tree,
    pub(super) ours: &'a Tree,
    /// The projection of `ours`.
    pub(super) paths: &'a Projection,
    pub(super) theirs: &'a Tree,
    pub(super) correspondence: &'a Correspondence,
    /// The checked-out content of each file, if the new space lacks the edit that wrote it. It is
    /// transferred if the file's latest content is not on this device.
    pub(super) fallbacks: &'a HashMap<NodeId, BlobId>,
    /// The files of `ours` that the new space has deleted with a content that they once had in the
    /// old space.
    pub(super) deleted_unedited: &'a HashSet<NodeId>,
}

/// The result of a transfer, apart from its operations.
#[derive(Default)]
pub(super) struct Drafted {
    /// The new ledger entries. Their nodes have the batch's provisional id.
    pub(super) entries: Vec<LedgerEntry>,
    /// For each old file whose content was written without a merge, its node in the new space and
    /// that content.
    pub(super) written: HashMap<NodeId, (NodeId, BlobId)>,
}

pub(super) struct Transfer<'a, 'b> {
    trees: &'a Trees<'a>,
    draft: &'a mut Draft<'b>,
    old: OldContents<'a>,
    new: NewContents<'a>,
    /// The nodes and paths of `ours` that the new space does not track.
    untracked: Untracked,
    /// The live node of the new space for each node of `ours` that has one.
    targets: HashMap<NodeId, NodeId>,
    /// The parent of each node of the new space, after the draft.
    parents: HashMap<NodeId, NodeId>,
    /// The files of `ours` with an open conflict between edits.
    conflicted: HashSet<NodeId>,
    /// The directories that were created for [hidden files](hidden_files), by path.
    revived: HashMap<String, NodeId>,
    drafted: Drafted,
}

/// Returns the file and the losing content of each open conflict between edits.
pub(super) fn losing_edits(tree: &Tree) -> impl Iterator<Item = (NodeId, BlobId)> {
    let open = tree.open_conflicts();
    open.filter_map(|conflict| match conflict.kind {
        ConflictKind::Content { loser_blob, .. } => Some((conflict.node, loser_blob)),
        _ => None,
    })
}

/// Returns the files that a delete removed although its author had not seen them or their last
/// edit. Only the old history has such a file while its conflict is open, so a transfer brings it
/// back.
pub(super) fn hidden_files(tree: &Tree) -> Vec<Node<'_>> {
    let conflicts = tree.open_conflicts().filter(|conflict| {
        matches!(
            conflict.kind,
            ConflictKind::DeletedUnseen { .. } | ConflictKind::EditNotRevived { .. }
        )
    });
    let tops: HashSet<NodeId> = conflicts.map(|conflict| conflict.node).collect();
    if tops.is_empty() {
        return Vec::new();
    }
    let is_below_top = |file: &Node<'_>| tree.ancestors(file.id).any(|id| tops.contains(&id));
    tree.nodes()
        .filter(|node| !node.live && node.kind.has_content() && is_below_top(node))
        .collect()
}

impl<'a, 'b> Transfer<'a, 'b> {
    /// Adds the changes from base to ours to `draft`, and their contents to `new`.
    pub(super) fn run(
        trees: &'a Trees<'a>,
        draft: &'a mut Draft<'b>,
        old: OldContents<'a>,
        new: NewContents<'a>,
    ) -> Result<Drafted> {
        let their_paths = trees.theirs.projection();
        let parents = their_paths.iter().map(|(path, entry)| {
            let parent = their_paths.get(split(path).0);
            (entry.node, parent.map_or(ROOT, |parent| parent.node))
        });
        let mut transfer = Transfer {
            trees,
            draft,
            old,
            new,
            untracked: trees.correspondence.untracked(trees.ours, trees.theirs),
            targets: HashMap::new(),
            parents: parents.collect(),
            conflicted: losing_edits(trees.ours).map(|(node, _)| node).collect(),
            revived: HashMap::new(),
            drafted: Drafted::default(),
        };

        let progress = Progress::files("Moving");
        // Parents precede their children, so each directory is in its final place before anything
        // moves into it.
        for (done, (path, entry)) in trees.paths.iter().enumerate() {
            progress.set(done as u64, trees.paths.len() as u64);
            if let Some(node) = trees.ours.node(entry.node) {
                let transferred = transfer.transfer(path, &node);
                transferred.with_context(|| format!("cannot move {path:?}"))?;
            }
        }

        let transferred = hidden_files(trees.base);
        let transferred: HashSet<_> = transferred
            .iter()
            .map(|file| (file.id, file.blob))
            .collect();
        for file in hidden_files(trees.ours) {
            if !transferred.contains(&(file.id, file.blob))
                && !trees.paths.is_untracked(file.id)
                && let Some(path) = trees.ours.last_path(file.id)
                && path.len() <= MAX_PATH_BYTES
            {
                transfer.transfer(&path, &file)?;
            }
        }

        transfer.remove_deleted()?;
        Ok(transfer.drafted)
    }

    fn transfer(&mut self, path: &str, node: &Node<'_>) -> Result<()> {
        let trees = self.trees;
        let origins = trees.correspondence.origins(trees.ours, node.id);
        let target = trees.correspondence.target(trees.theirs, node, &origins);
        let mut merged = trees.ours.merged_nodes(node.id).into_iter();
        let base = merged.find_map(|id| trees.base.node(id).filter(|base| base.live));
        if let Some(target) = target.as_ref().filter(|target| target.live) {
            self.targets.insert(node.id, target.id);
            if let Some(base) = &base {
                self.transfer_attributes(path, node, base, target)?;
            }
        } else if self.untracked.stays_untracked(Some(node.id), path) {
            // A device that has the node elsewhere must keep its file too.
            let unknown = origins.iter().filter(|_| target.is_none());
            let entries = unknown.map(|&origin| LedgerEntry::Untracked { origin });
            self.drafted.entries.extend(entries);
            return Ok(());
        }
        match node.kind {
            Kind::Directory if base.is_none() => self.directory(path).map(drop),
            Kind::Directory => Ok(()),
            Kind::File | Kind::Symlink => self.transfer_content(path, node, &origins, base, target),
        }
    }

    /// Repeats a move, and a change of the permissions.
    fn transfer_attributes(
        &mut self,
        path: &str,
        node: &Node<'_>,
        base: &Node<'_>,
        target: &Node<'_>,
    ) -> Result<()> {
        if node.executable != base.executable && node.executable != target.executable {
            self.draft.set_executable(target.id, node.executable)?;
        }
        if node.private != base.private && node.private != target.private {
            self.draft.set_private(target.id, node.private)?;
        }

        let was_merged = base.id != node.id && base.name == node.name;
        if was_merged || (node.parent == base.parent && node.name == base.name) {
            return Ok(());
        }

        let (parent, name) = split(path);
        if self.untracked.stays_untracked(None, parent) {
            return Ok(());
        }
        let parent = self.directory(parent)?;
        if self.parents.get(&target.id) == Some(&parent) && target.name == name {
            return Ok(());
        }
        match self.draft.move_to(target.id, parent, name) {
            // The new space has moved the destination into this directory.
            Err(DraftError::Cycle) => {}
            moved => {
                moved?;
                self.parents.insert(target.id, parent);
            }
        }
        Ok(())
    }

    fn transfer_content(
        &mut self,
        path: &str,
        node: &Node<'_>,
        origins: &[ShortId],
        base: Option<Node<'_>>,
        target: Option<Node<'_>>,
    ) -> Result<()> {
        let correspondence = self.trees.correspondence;
        let recorded_base = base.map(|base| base.blob);
        let base = recorded_base.and_then(|blob| correspondence.transferred(origins, blob));
        if base == Some(node.blob) {
            return Ok(());
        }

        let is_present = target.is_some_and(|target| target.live && target.blob == node.blob);
        if !is_present {
            let Some(content) = self.old.open(node.blob)? else {
                // If base already has the content, the ledger already lists it as omitted.
                if recorded_base != Some(node.blob) {
                    self.omit(path, node, origins, base, target)?;
                }
                return Ok(());
            };
            self.write(path, node, content, base, target)?;
        }

        if let Some(blob) = recorded_base.filter(|blob| base != Some(*blob)) {
            let supplied = origins
                .iter()
                .map(|&origin| LedgerEntry::Supplied { origin, blob });
            self.drafted.entries.extend(supplied);
        }
        Ok(())
    }

    /// Notes that the latest content of `node` is left to a device that has it, and writes the
    /// checked-out content instead if that is new.
    fn omit(
        &mut self,
        path: &str,
        node: &Node<'_>,
        origins: &[ShortId],
        mut base: Option<BlobId>,
        target: Option<Node<'_>>,
    ) -> Result<()> {
        if let Some(&fallback) = self.trees.fallbacks.get(&node.id)
            && let Some(content) = self.old.open(fallback)?
        {
            self.write(path, node, content, base, target)?;
            // After a conflict, the omitted content was not derived from the fallback and must not
            // replace it.
            base = if self.conflicted.contains(&node.id) {
                base.or(Some(BlobId::EMPTY))
            } else {
                Some(fallback)
            };
        }

        let blob = node.blob;
        let omitted = origins
            .iter()
            .map(|&origin| LedgerEntry::Omitted { origin, blob, base });
        self.drafted.entries.extend(omitted);
        Ok(())
    }

    /// Applies `content`, which is an edit of `base`, to the file `target`. Restores the file if it
    /// is deleted, and creates it if there is none.
    fn write(
        &mut self,
        path: &str,
        node: &Node<'_>,
        mut content: Content,
        mut base: Option<BlobId>,
        target: Option<Node<'_>>,
    ) -> Result<()> {
        let blob = content.id();

        // Two old files can have one deleted target, which only the first of them restores.
        let target = target.filter(|target| target.live || !self.parents.contains_key(&target.id));
        let Some(target) = target else {
            self.new.add(content)?;
            let created = self.create(path, node.id, node.kind)?;
            if blob != BlobId::EMPTY {
                self.draft.set_content(created, blob)?;
            }
            if node.executable {
                self.draft.set_executable(created, true)?;
            }
            self.drafted.written.insert(node.id, (created, blob));
            return Ok(());
        };

        if !target.live {
            self.restore(path, node, &target)?;
            // A file that returned in the old space has no base, but its earlier content needs no
            // merge.
            if self.trees.deleted_unedited.contains(&node.id) {
                base = base.or(Some(target.blob));
            }
        }
        if target.blob == blob {
            return Ok(());
        }

        let base = base.unwrap_or(BlobId::EMPTY);
        if target.blob == base {
            self.new.add(content)?;
            self.drafted.written.insert(node.id, (target.id, blob));
            return Ok(self.draft.set_content(target.id, blob)?);
        }

        // The new space's history may lack the base, so a later merge could not use it.
        let merged = match self.old.open(base)? {
            Some(mut base) if node.kind == Kind::File => {
                self.new.add_merged(&mut base, &mut content, target.blob)?
            }
            _ => None,
        };
        if let Some(merged) = merged.as_ref().filter(|merged| !merged.has_overlap) {
            if merged.content != target.blob {
                self.draft.set_content(target.id, merged.content)?;
            }
            return Ok(());
        }

        // Record both sides as concurrent edits. The next merge then writes the losing one as a
        // sibling.
        self.new.add(content)?;
        self.draft.derive_content(target.id, blob, vec![base])?;
        if let Some(merged) = merged {
            self.draft
                .derive_content(target.id, merged.content, vec![target.blob])?;
        }
        Ok(())
    }

    /// Brings back the deleted file `target` at the path of `node`.
    fn restore(&mut self, path: &str, node: &Node<'_>, target: &Node<'_>) -> Result<()> {
        let (parent, name) = split(path);
        let parent = self.directory(parent)?;
        self.draft.move_to(target.id, parent, name)?;
        if node.executable != target.executable {
            self.draft.set_executable(target.id, node.executable)?;
        }
        self.targets.insert(node.id, target.id);
        self.parents.insert(target.id, parent);
        Ok(())
    }

    /// Returns the new space's node for the directory at `path` in ours. Creates the directory and
    /// its parents if the new space lacks them or has deleted them.
    fn directory(&mut self, path: &str) -> Result<NodeId> {
        if path.is_empty() {
            return Ok(ROOT);
        }
        if let Some(old) = self.trees.paths.directory(path) {
            return match self.targets.get(&old) {
                Some(target) => Ok(*target),
                None => self.create(path, old, Kind::Directory),
            };
        }
        if let Some(node) = self.revived.get(path) {
            return Ok(*node);
        }
        let (parent, name) = split(path);
        let parent = self.directory(parent)?;
        let node = self.draft.create(parent, name, Kind::Directory)?;
        self.parents.insert(node, parent);
        self.revived.insert(path.to_owned(), node);
        Ok(node)
    }

    fn create(&mut self, path: &str, old: NodeId, kind: Kind) -> Result<NodeId> {
        let (parent, name) = split(path);
        let parent = self.directory(parent)?;
        let node = self.draft.create(parent, name, kind)?;
        if self.trees.ours.node(old).is_some_and(|old| old.private) {
            self.draft.set_private(node, true)?;
        }
        self.targets.insert(old, node);
        self.parents.insert(node, parent);
        let origins = self.trees.correspondence.origins(self.trees.ours, old);
        let entries = origins
            .into_iter()
            .map(|origin| LedgerEntry::Node { origin, node });
        self.drafted.entries.extend(entries);
        Ok(node)
    }

    /// Repeats the deletes, except those of files that the new space has edited and of directories
    /// that still have contents there.
    fn remove_deleted(&mut self) -> Result<()> {
        let trees = self.trees;
        let kept: HashSet<NodeId> = self.targets.values().copied().collect();
        let mut child_counts: HashMap<NodeId, usize> = HashMap::new();
        for parent in self.parents.values() {
            *child_counts.entry(*parent).or_default() += 1;
        }

        let base_paths = trees.base.projection();
        let nodes = base_paths.iter().rev();
        for node in nodes.filter_map(|(_, entry)| trees.base.node(entry.node)) {
            if trees.ours.node(node.id).is_some_and(|ours| ours.live) {
                continue;
            }

            let origins = trees.correspondence.origins(trees.base, node.id);
            let target = trees.correspondence.target(trees.theirs, &node, &origins);
            let Some(target) = target.filter(|target| target.live && !kept.contains(&target.id))
            else {
                continue;
            };

            let is_unchanged = match node.kind {
                Kind::File | Kind::Symlink => {
                    trees.correspondence.transferred(&origins, node.blob) == Some(target.blob)
                }
                Kind::Directory => child_counts.get(&target.id).is_none_or(|count| *count == 0),
            };
            let is_untracked = trees.paths.is_untracked(node.id);
            if !is_untracked && !is_unchanged {
                continue;
            }

            // Two old nodes can have one target, which must be removed only once.
            let Some(parent) = self.parents.remove(&target.id) else {
                continue;
            };
            child_counts.entry(parent).and_modify(|count| *count -= 1);
            if is_untracked {
                self.draft.untrack(target.id)?;
            } else {
                self.draft.delete(target.id)?;
            }
        }

        Ok(())
    }
}
