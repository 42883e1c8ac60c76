//! Merges concurrent edits of files. If the edits overlap, the losing content becomes a sibling
//! file.
//!
//! The merged content is recorded and synced as an ordinary edit, so all devices reach the same
//! state whatever the merge algorithm does. Several devices may merge the same edits concurrently.
//! If they use the same algorithm, they record the same content and the same siblings, which causes
//! no new conflict.

mod file;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;

use anyhow::Result;
use hub_core::{BlobId, ConflictKind, Frontier, History, NodeId, Payload, Tree, sibling_name};
use minca_record::version::Version;

use crate::repository::Repository;
use crate::space::check_writable;
use crate::worktree::{fold_case, join, split};
use file::{Content, ContentConflict, ContentStore, content_conflicts, merge_file};

/// The maximum size of a file that is merged or compared line by line.
pub(crate) const MAX_TEXT_BYTES: u64 = 16 << 20;

fn needs_merge(tree: &Tree, history: &History) -> bool {
    content_conflicts(tree).next().is_some()
        || !tree.redundant_siblings().is_empty()
        || !overridden_untracks(tree, history).is_empty()
}

/// Returns the nodes whose untracking has lost to a concurrent move or delete. A merge untracks
/// them again, so that the order of the two ops does not decide whether a file is shared.
fn overridden_untracks(tree: &Tree, history: &History) -> BTreeSet<NodeId> {
    let is_untrack = |op| {
        let op = history.get(op);
        op.is_some_and(|op| matches!(op.payload, Payload::Untrack { .. }))
    };
    let overridden = tree.conflicts().iter().filter(|conflict| {
        let is_deleted = || tree.node(conflict.node).is_some_and(|node| !node.live);
        matches!(
            conflict.kind,
            ConflictKind::SameNodeMove { winner, loser } if is_untrack(loser) && !is_untrack(winner)
        ) && (!conflict.settled || is_deleted())
    });
    let overridden = overridden.map(|conflict| conflict.node);
    overridden.chain(missed_siblings(tree, history)).collect()
}

/// Returns the siblings that were created while another device untracked their file.
fn missed_siblings(tree: &Tree, history: &History) -> Vec<NodeId> {
    let mut orphans: HashMap<NodeId, Vec<NodeId>> = HashMap::new();
    for conflict in tree.conflicts() {
        if let ConflictKind::Sibling { sibling, .. } = conflict.kind
            && tree.node(conflict.node).is_some_and(|file| !file.live)
            && tree
                .node(sibling)
                .is_some_and(|file| file.name.contains('~'))
        {
            orphans.entry(conflict.node).or_default().push(sibling);
        }
    }

    let mut missed = Vec::new();
    for op in history.ops().iter().take_while(|_| !orphans.is_empty()) {
        if let Payload::Untrack { node } = op.payload
            && let Some(siblings) = orphans.get(&node)
            && tree
                .version()
                .iter()
                .any(|&tip| tip == op.id || history.precedes(op.id, tip))
        {
            let unseen = siblings
                .iter()
                .filter(|&&sibling| !history.precedes(sibling, op.id));
            missed.extend(unseen);
        }
    }
    missed
}

/// Merges the concurrent edits in the folder's latest version.
pub(crate) struct Merger<'a> {
    repository: &'a mut Repository,
    covers_excluded: bool,
}

impl<'a> Merger<'a> {
    /// Creates a merger that leaves the excluded directories to other devices.
    pub(crate) fn new(repository: &'a mut Repository) -> Merger<'a> {
        Merger {
            repository,
            covers_excluded: false,
        }
    }

    /// Creates a merger that also covers the excluded directories.
    pub(crate) fn of_all_files(repository: &'a mut Repository) -> Merger<'a> {
        Merger {
            repository,
            covers_excluded: true,
        }
    }

    fn conflicts(&self, tree: &Tree) -> Result<Vec<ContentConflict>> {
        let mut open: Vec<_> = content_conflicts(tree).collect();
        if !open.is_empty() && !self.covers_excluded {
            let excluded = self.repository.excluded(tree)?;
            open.retain(|conflict| {
                !tree
                    .path(conflict.node)
                    .is_some_and(|path| excluded.contains(&path))
            });
        }
        Ok(open)
    }

    /// Merges the concurrent edits of each current file whose contents are downloaded, and records
    /// the result in one batch, together with a sibling for each losing edit that overlaps. Returns
    /// the number of merged files and the new records. Does nothing if the account may not write.
    pub(crate) fn merge(&mut self) -> Result<(usize, Vec<Version>)> {
        let tree = self.repository.head_tree()?;
        if needs_merge(&tree, self.repository.store.history())
            && check_writable(&mut self.repository.replica).is_ok()
        {
            self.record_merge(&tree)
        } else {
            Ok((0, Vec::new()))
        }
    }

    /// Returns the contents that this device needs to merge the conflicts of `tree`. A content that
    /// is too large to compare is needed only for a sibling.
    pub(crate) fn contents_to_merge(&mut self, tree: &Tree) -> Result<HashSet<BlobId>> {
        let mut blobs = HashSet::new();
        let open = self.conflicts(tree)?;
        for of_file in open.chunk_by(|a, b| a.node == b.node) {
            let ContentConflict { node, winner, .. } = of_file[0];
            let mut ours = vec![winner];
            for conflict in of_file {
                // The merge leaves out the earlier losers if their contents are unavailable.
                let mut patches = tree.patches(node, &[winner], conflict.loser);
                patches.extend(tree.patches(node, &ours, conflict.loser));
                let compared = patches.into_iter().flatten().chain([winner]);
                blobs.extend(compared.filter(|blob| !self.repository.is_too_large(blob)));
                blobs.insert(conflict.loser);
                ours.push(conflict.loser);
            }
        }
        if !blobs.is_empty() && check_writable(&mut self.repository.replica).is_err() {
            blobs.clear();
        }
        Ok(blobs)
    }

    fn record_merge(&mut self, tree: &Tree) -> Result<(usize, Vec<Version>)> {
        let (mut batch, mut draft) = self.repository.begin(tree)?;
        let redundant = tree.redundant_siblings();
        for &sibling in redundant {
            draft.delete(sibling)?;
        }

        let open = self.conflicts(tree)?;
        let mut taken_paths = None;
        let mut count = 0;
        for of_file in open.chunk_by(|a, b| a.node == b.node) {
            let ContentConflict { node, winner, .. } = of_file[0];
            let path = tree.path(node).unwrap_or_default();
            let merge = merge_file(self.repository, tree, of_file);

            if merge.content.id() == winner && merge.overlapping.len() + 1 == merge.replaces.len() {
                // Nothing was merged. An edit that repeats the winning content would conflict with
                // later edits, and would revive the file if another device deletes it meanwhile.
                for conflict in &merge.overlapping {
                    draft.resolve_edit(node, conflict.losing_op);
                }
            } else {
                let blob = match merge.content {
                    Content::Recorded(blob) if self.repository.has_content(&blob) => blob,
                    Content::Recorded(_) => continue,
                    Content::New(bytes) => {
                        let Repository { store, replica, .. } = self.repository;
                        store.add_blob(replica, &mut batch, &mut &bytes[..], bytes.len() as u64)?
                    }
                };
                draft.derive_content(node, blob, merge.replaces)?;
                count += 1;
            }

            let (directory, name) = split(&path);
            for conflict in merge.overlapping {
                let taken = taken_paths.get_or_insert_with(|| suffixed_paths(tree));
                let is_taken = |other: &str| taken.contains(&fold_case(&join(directory, other)));
                let sibling = sibling_name(name, conflict.losing_op, is_taken);
                draft.create_sibling(node, &sibling, conflict.losing_op, conflict.loser)?;
            }
        }

        for node in overridden_untracks(tree, self.repository.store.history()) {
            draft.untrack(node)?;
        }

        let committed = self.repository.commit(batch, draft.finish())?;
        let records = committed.map(|(_, records)| records).unwrap_or_default();
        Ok((count, records))
    }
}

impl ContentStore for Repository {
    fn is_too_large(&self, blob: &BlobId) -> bool {
        self.store.blob_size(blob) > Some(MAX_TEXT_BYTES)
    }

    fn has_content(&mut self, blob: &BlobId) -> bool {
        self.read_blob(blob, &mut io::sink()).is_ok()
    }

    fn read_content(&mut self, blob: &BlobId) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        (!self.is_too_large(blob) && self.read_blob(blob, &mut content).is_ok()).then_some(content)
    }
}

/// The last head whose concurrent edits were merged, as far as possible, since the repository was
/// opened.
#[derive(Default)]
pub(crate) struct MergedHead(Option<Frontier>);

impl MergedHead {
    /// Notes that a merge has just run.
    pub(crate) fn note_merge(&mut self, repository: &Repository) {
        self.0 = Some(repository.store.head().clone());
    }

    /// Returns whether the folder's latest version needs a merge that has not been attempted. That
    /// can happen without news from other devices, for example after an edit of an outdated file.
    pub(crate) fn is_merge_due(&mut self, repository: &mut Repository) -> Result<bool> {
        let head = repository.store.head().clone();
        if repository.index().is_pinned() || self.0.as_ref() == Some(&head) {
            return Ok(false);
        }
        let tree = repository.tree(&head)?;
        let is_due = needs_merge(&tree, repository.store.history());
        if !is_due {
            self.0 = Some(head);
        }
        Ok(is_due)
    }
}

/// Returns the paths that could clash with a sibling. They are case-folded, because another device
/// may have a case-insensitive disk.
fn suffixed_paths(tree: &Tree) -> HashSet<String> {
    let projection = tree.projection();
    let suffixed = projection.iter().filter(|(path, _)| path.contains('~'));
    suffixed.map(|(path, _)| fold_case(path)).collect()
}
