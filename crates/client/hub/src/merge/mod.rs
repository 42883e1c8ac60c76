//! Merges concurrent edits of files. If the edits overlap, the losing content becomes a sibling file.
//!
//! The merged content is recorded and synced as an ordinary edit, so all devices reach the same state
//! whatever the merge algorithm does. Several devices may merge the same edits concurrently. If they use
//! the same algorithm, they record the same content and the same siblings, which causes no new conflict.

pub(crate) mod text;

use std::collections::HashSet;
use std::io;

use anyhow::Result;
use hub_core::{BlobId, ConflictKind, Draft, Frontier, NodeId, OpId, Tree, sibling_name};
use minca_record::version::Version;

use crate::repository::{Repository, split};
use crate::space::check_writable;
use crate::worktree::{IGNORE_FILE, fold_case};
use text::Merged;

/// The maximum size of a file that is merged or compared line by line.
pub(crate) const MAX_TEXT_BYTES: u64 = 16 << 20;

/// A conflict between two concurrent edits of a file that is not deleted. No device has merged them yet.
struct ContentConflict<'a> {
    node: NodeId,
    winner: BlobId,
    loser: BlobId,
    losing_op: OpId,
    /// The pairs of old and new contents whose differences a merge applies to `winner`. See
    /// [`ConflictKind::Content`].
    patches: &'a [[BlobId; 2]],
}

/// Returns the unresolved conflicts between concurrent edits of the visible files in `tree`, sorted by the
/// file's node id.
fn content_conflicts(tree: &Tree) -> impl Iterator<Item = ContentConflict<'_>> {
    tree.conflicts()
        .iter()
        .filter_map(move |conflict| match conflict.kind {
            ConflictKind::Content {
                loser: losing_op,
                winner_blob: winner,
                loser_blob: loser,
                ref patches,
                ..
            } if !conflict.settled => {
                let node = conflict.node;
                let is_shown = tree.node(node)?.live && tree.merged_nodes(node)[0] == node;
                is_shown.then_some(ContentConflict {
                    node,
                    winner,
                    loser,
                    losing_op,
                    patches,
                })
            }
            _ => None,
        })
}

fn needs_merge(tree: &Tree) -> bool {
    content_conflicts(tree).next().is_some() || !tree.redundant_siblings().is_empty()
}

/// The content of a file during a merge.
#[derive(Clone)]
enum Content {
    Recorded(BlobId),
    New(Vec<u8>),
}

impl Content {
    fn id(&self) -> BlobId {
        match self {
            Content::Recorded(blob) => *blob,
            Content::New(bytes) => BlobId::of(bytes),
        }
    }
}

/// Merges the concurrent edits in the folder's latest version.
pub(crate) struct Merger<'a> {
    repository: &'a mut Repository,
}

impl<'a> Merger<'a> {
    pub(crate) fn new(repository: &'a mut Repository) -> Merger<'a> {
        Merger { repository }
    }

    /// Merges the concurrent edits of each current file whose contents are downloaded, and records the
    /// result in one batch, together with a sibling for each losing edit that overlaps. Returns the number
    /// of merged files and the new records. Does nothing if the account may not write.
    pub(crate) fn merge(&mut self) -> Result<(usize, Vec<Version>)> {
        let tree = self
            .repository
            .tree(&self.repository.store.head().clone())?;
        if needs_merge(&tree) && check_writable(&mut self.repository.replica).is_ok() {
            self.record_merge(&tree)
        } else {
            Ok((0, Vec::new()))
        }
    }

    /// Returns the contents that this device needs to merge the conflicts of `tree`. A content that is too
    /// large to compare is needed only for a sibling.
    pub(crate) fn contents_to_merge(&mut self, tree: &Tree) -> HashSet<BlobId> {
        let mut blobs = HashSet::new();
        for conflict in content_conflicts(tree) {
            let patches = conflict.patches.as_flattened();
            let compared = patches.iter().copied().chain([conflict.winner]);
            blobs.extend(compared.filter(|blob| !self.is_too_large(blob)));
            blobs.insert(conflict.loser);
        }
        if !blobs.is_empty() && check_writable(&mut self.repository.replica).is_err() {
            blobs.clear();
        }
        blobs
    }

    fn record_merge(&mut self, tree: &Tree) -> Result<(usize, Vec<Version>)> {
        let mut batch = self
            .repository
            .store
            .begin(&mut self.repository.replica, tree.version())?;
        let mut draft = Draft::new(tree, batch.provisional_id(), batch.counter_floor());
        let redundant = tree.redundant_siblings();
        for &sibling in redundant {
            draft.delete(sibling)?;
        }
        let open: Vec<_> = content_conflicts(tree).collect();
        let mut taken_paths = None;
        let mut count = 0;
        for of_file in open.chunk_by(|a, b| a.node == b.node) {
            let ContentConflict { node, winner, .. } = of_file[0];
            let path = tree.path(node).unwrap_or_default();
            let mut content = Content::Recorded(winner);
            let mut replaces = vec![winner];
            let mut overlapping = Vec::new();
            for conflict in of_file {
                if let Some(merged) = self.merge_conflict(&path, &content, conflict) {
                    content = merged.content;
                    replaces.push(conflict.loser);
                    if merged.has_overlap {
                        overlapping.push(conflict);
                    }
                }
            }
            if content.id() == winner && overlapping.len() + 1 == replaces.len() {
                // Nothing was merged. An edit that repeats the winning content would conflict with later
                // edits, and would revive the file if another device deletes it meanwhile.
                for conflict in &overlapping {
                    draft.resolve_edit(node, conflict.losing_op);
                }
            } else {
                let blob = match content {
                    Content::Recorded(blob) if self.has_content(&blob) => blob,
                    Content::Recorded(_) => continue,
                    Content::New(bytes) => {
                        let size = bytes.len() as u64;
                        self.repository.store.add_blob(
                            &mut self.repository.replica,
                            &mut batch,
                            &mut &bytes[..],
                            size,
                        )?
                    }
                };
                draft.derive_content(node, blob, replaces)?;
                count += 1;
            }
            let name = split(&path).1;
            let directory = &path[..path.len() - name.len()];
            for conflict in overlapping {
                let taken = taken_paths.get_or_insert_with(|| suffixed_paths(tree));
                let is_taken =
                    |other: &str| taken.contains(&fold_case(&[directory, other].concat()));
                let sibling = sibling_name(name, conflict.losing_op, is_taken);
                draft.create_sibling(node, &sibling, conflict.losing_op, conflict.loser)?;
            }
        }
        let committed = self.repository.commit(batch, draft.finish())?;
        let records = committed.map(|(_, records)| records).unwrap_or_default();
        Ok((count, records))
    }

    /// Applies the losing side's changes to `ours`, the content of the file at `path`. Returns `None` if
    /// this device lacks a content that the merge or the sibling needs.
    fn merge_conflict(
        &mut self,
        path: &str,
        ours: &Content,
        conflict: &ContentConflict<'_>,
    ) -> Option<Merged<Content>> {
        let mut result = Merged {
            content: ours.clone(),
            has_overlap: false,
        };
        for &[base, theirs] in conflict.patches {
            let patched = self.apply_patch(result.content, base, theirs)?;
            result.content = patched.content;
            result.has_overlap |= patched.has_overlap;
        }
        if result.has_overlap
            && path == IGNORE_FILE
            && let Some(our_rules) = self.read_content(ours)
            && let Some(their_rules) = read_small(self.repository, &conflict.loser)
        {
            return Some(Merged {
                content: Content::New(text::union_of_lines(&our_rules, &their_rules)),
                has_overlap: false,
            });
        }
        (!result.has_overlap || self.has_content(&conflict.loser)).then_some(result)
    }

    /// Applies the changes from `base` to `theirs` to `ours`. Different changes of a binary or very large
    /// content always overlap. Returns `None` if this device lacks a content that it needs.
    fn apply_patch(
        &mut self,
        ours: Content,
        base: BlobId,
        theirs: BlobId,
    ) -> Option<Merged<Content>> {
        let clean = |content: Content| Merged {
            content,
            has_overlap: false,
        };
        let overlap = |content: Content| Merged {
            content,
            has_overlap: true,
        };
        let our_id = ours.id();
        if theirs == our_id || theirs == base {
            return Some(clean(ours));
        }
        if our_id == base {
            return Some(clean(Content::Recorded(theirs)));
        }
        if [our_id, theirs, base]
            .iter()
            .any(|blob| self.is_too_large(blob))
        {
            return Some(overlap(ours));
        }
        let their_bytes = read_small(self.repository, &theirs)?;
        if !text::is_text(&their_bytes) {
            return Some(overlap(ours));
        }
        let our_bytes = self.read_content(&ours)?;
        let base_bytes = read_small(self.repository, &base)?;
        if !text::is_text(&our_bytes) || !text::is_text(&base_bytes) {
            return Some(overlap(ours));
        }
        let merged = text::merge(&base_bytes, &our_bytes, &their_bytes);
        Some(Merged {
            content: Content::New(merged.content),
            has_overlap: merged.has_overlap,
        })
    }

    fn is_too_large(&self, blob: &BlobId) -> bool {
        self.repository.store.blob_size(blob) > Some(MAX_TEXT_BYTES)
    }

    /// Returns whether this device has an intact copy of a content. A batch can refer only to such contents.
    fn has_content(&mut self, blob: &BlobId) -> bool {
        self.repository.read_blob(blob, &mut io::sink()).is_ok()
    }

    fn read_content(&mut self, content: &Content) -> Option<Vec<u8>> {
        match content {
            Content::Recorded(blob) => read_small(self.repository, blob),
            Content::New(bytes) => Some(bytes.clone()),
        }
    }
}

/// Reads a content into memory. Returns `None` if it exceeds [`MAX_TEXT_BYTES`] or cannot be read.
pub(crate) fn read_small(repository: &mut Repository, blob: &BlobId) -> Option<Vec<u8>> {
    repository
        .store
        .blob_size(blob)
        .filter(|&size| size <= MAX_TEXT_BYTES)?;
    let mut content = Vec::new();
    repository
        .read_blob(blob, &mut content)
        .ok()
        .map(|_| content)
}

/// The last head whose concurrent edits were merged, as far as possible, since the repository was opened.
#[derive(Default)]
pub(crate) struct MergedHead(Option<Frontier>);

impl MergedHead {
    /// Notes that a merge has just run.
    pub(crate) fn note_merge(&mut self, repository: &Repository) {
        self.0 = Some(repository.store.head().clone());
    }

    /// Returns whether the folder's latest version needs a merge that has not been attempted. That can
    /// happen without news from other devices, for example after an edit of an outdated file.
    pub(crate) fn is_merge_due(&mut self, repository: &mut Repository) -> Result<bool> {
        let head = repository.store.head().clone();
        if repository.index().is_pinned() || self.0.as_ref() == Some(&head) {
            return Ok(false);
        }
        let tree = repository.tree(&head)?;
        let is_due = needs_merge(&tree);
        if !is_due {
            self.0 = Some(head);
        }
        Ok(is_due)
    }
}

/// Returns the paths that could clash with a sibling. They are case-folded, because another device may have
/// a case-insensitive disk.
fn suffixed_paths(tree: &Tree) -> HashSet<String> {
    let projection = tree.projection();
    let suffixed = projection.iter().filter(|(path, _)| path.contains('~'));
    suffixed.map(|(path, _)| fold_case(path)).collect()
}
