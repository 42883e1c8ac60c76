//! Computes the merged content of one file, without recording it.

use hub_core::{BlobId, ConflictKind, Kind, NodeId, OpId, Tree};

use super::text::{self, Merged};
use crate::worktree::is_ignore_file;

/// The file contents that this device has.
pub(super) trait ContentStore {
    /// Returns whether a content is too large to compare line by line.
    fn is_too_large(&self, blob: &BlobId) -> bool;

    /// Returns whether this device has an intact copy of a content. A batch can refer only to such
    /// contents.
    fn has_content(&mut self, blob: &BlobId) -> bool;

    /// Returns `None` if the content is too large or cannot be read.
    fn read_content(&mut self, blob: &BlobId) -> Option<Vec<u8>>;
}

/// A conflict between two concurrent edits of a file that is not deleted. No device has merged them
/// yet.
pub(super) struct ContentConflict {
    pub(super) node: NodeId,
    pub(super) winner: BlobId,
    pub(super) loser: BlobId,
    pub(super) losing_op: OpId,
}

/// Returns the unresolved conflicts between concurrent edits of the visible files in `tree`, sorted
/// by the file's node id.
pub(super) fn content_conflicts(tree: &Tree) -> impl Iterator<Item = ContentConflict> {
    tree.open_conflicts()
        .filter_map(move |conflict| match conflict.kind {
            ConflictKind::Content {
                loser: losing_op,
                winner_blob: winner,
                loser_blob: loser,
                ..
            } => {
                let node = conflict.node;
                let is_shown = tree.node(node)?.live && tree.merged_nodes(node)[0] == node;
                is_shown.then_some(ContentConflict {
                    node,
                    winner,
                    loser,
                    losing_op,
                })
            }
            _ => None,
        })
}

/// The content of a file during a merge.
#[derive(Clone)]
pub(super) enum Content {
    Recorded(BlobId),
    New(Vec<u8>),
}

impl Content {
    pub(super) fn id(&self) -> BlobId {
        match self {
            Content::Recorded(blob) => *blob,
            Content::New(bytes) => BlobId::of(bytes),
        }
    }

    fn read(&self, store: &mut impl ContentStore) -> Option<Vec<u8>> {
        match self {
            Content::Recorded(blob) => store.read_content(blob),
            Content::New(bytes) => Some(bytes.clone()),
        }
    }
}

/// The result of [`merge_file`].
pub(super) struct FileMerge<'a> {
    pub(super) content: Content,
    /// The winning content, and the losing contents that were merged into it.
    pub(super) replaces: Vec<BlobId>,
    /// The merged conflicts whose losing content needs a sibling.
    pub(super) overlapping: Vec<&'a ContentConflict>,
}

/// Merges the open `conflicts` of one file, of which there must be at least one. Leaves out each
/// conflict for which `store` lacks a content.
pub(super) fn merge_file<'a>(
    store: &mut impl ContentStore,
    tree: &Tree,
    conflicts: &'a [ContentConflict],
) -> FileMerge<'a> {
    let ContentConflict { node, winner, .. } = conflicts[0];
    let path = tree.path(node).unwrap_or_default();
    let mut merge = FileMerge {
        content: Content::Recorded(winner),
        replaces: vec![winner],
        overlapping: Vec::new(),
    };

    let is_link = tree
        .node(node)
        .is_some_and(|node| node.kind == Kind::Symlink);
    for conflict in conflicts {
        // Several losers can include the same edit, which must be applied only once.
        let patches = tree.patches(node, &merge.replaces, conflict.loser);
        let merged = if is_link {
            // A mix of two targets would be neither.
            store.has_content(&conflict.loser).then(|| Merged {
                content: merge.content.clone(),
                has_overlap: conflict.loser != winner,
            })
        } else {
            merge_conflict(store, &path, &merge.content, conflict.loser, &patches)
        };
        if let Some(merged) = merged {
            merge.content = merged.content;
            merge.replaces.push(conflict.loser);
            if merged.has_overlap {
                merge.overlapping.push(conflict);
            }
        }
    }
    merge
}

/// Applies the `patches` of the losing content `theirs` to `ours`, the content of the file at
/// `path`. Returns `None` if this device lacks a content that the merge or the sibling needs.
fn merge_conflict(
    store: &mut impl ContentStore,
    path: &str,
    ours: &Content,
    theirs: BlobId,
    patches: &[[BlobId; 2]],
) -> Option<Merged<Content>> {
    let mut result = Merged {
        content: ours.clone(),
        has_overlap: false,
    };

    for &[before, after] in patches {
        let patched = apply_patch(store, result.content, before, after)?;
        result.content = patched.content;
        result.has_overlap |= patched.has_overlap;
    }

    if result.has_overlap
        && is_ignore_file(path)
        && let Some(our_rules) = ours.read(store)
        && let Some(their_rules) = store.read_content(&theirs)
    {
        return Some(Merged {
            content: Content::New(text::union_of_lines(&our_rules, &their_rules)),
            has_overlap: false,
        });
    }
    (!result.has_overlap || store.has_content(&theirs)).then_some(result)
}

/// Applies the changes from `base` to `theirs` to `ours`. Different changes of a binary or very
/// large content always overlap. Returns `None` if this device lacks a content that it needs.
fn apply_patch(
    store: &mut impl ContentStore,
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
        .any(|blob| store.is_too_large(blob))
    {
        return Some(overlap(ours));
    }
    let their_bytes = store.read_content(&theirs)?;
    if !text::is_text(&their_bytes) {
        return Some(overlap(ours));
    }
    let our_bytes = ours.read(store)?;
    let base_bytes = store.read_content(&base)?;
    if !text::is_text(&our_bytes) || !text::is_text(&base_bytes) {
        return Some(overlap(ours));
    }

    let merged = text::merge(&base_bytes, &our_bytes, &their_bytes);
    Some(Merged {
        content: Content::New(merged.content),
        has_overlap: merged.has_overlap,
    })
}
