//! The index: the version that the tree shows, and the node and cached metadata of each path on disk.

use std::fmt;
use std::ops::Range;
use std::path::Path;

use hub_core::{BlobId, Frontier, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};

use super::Target;
use super::directory::is_mount_point;
use super::names::join;
use super::stat::Stat;

/// Why a path of the base version is not on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// It differs only in case from another path, on a case-insensitive file system.
    CaseClash,
    /// A name in it is `.hub`, or is not allowed by the file system.
    ReservedName,
    /// It is too long or too deep, or a name in it is too long.
    TooLong,
    /// An ignored file, symlink or other untracked file is in the way.
    Obstructed,
    /// It was missing when the index was rebuilt.
    Missing,
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::CaseClash => {
                "differs only in case from another path; rename it on a case-sensitive file system"
            }
            Self::ReservedName => "the name is not allowed here",
            Self::TooLong => "the path is too long or too deep",
            Self::Obstructed => "an ignored or untracked file is in the way; move it",
            Self::Missing => "missing when the index was rebuilt; the next checkout restores it",
        })
    }
}

/// A tracked file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) node: NodeId,
    /// `None` for a directory.
    pub(super) blob: Option<BlobId>,
    pub(super) stat: Stat,
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.blob.is_none()
    }
}

/// The state of the tree at its last record or checkout. The default is an empty tree at the empty version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    pub(super) target: Target,
    /// Sorted by path, so a directory precedes its contents.
    pub(super) entries: Vec<Entry>,
    pub(super) unmaterialized: Vec<(String, Reason)>,
    /// Sorted.
    pub(super) kept: Vec<String>,
    /// The untracked paths that `.hubignore` has ignored since its last local edit. They stay ignored until the next
    /// one, so that losing the file or receiving other rules never publishes them. Sorted.
    pub(super) withheld: Vec<String>,
    /// The directories that were mount points when recorded.
    pub(super) mounts: Vec<String>,
}

impl Index {
    /// The version that the tree shows.
    pub fn base(&self) -> &Frontier {
        &self.target.version
    }

    /// Whether the tree stays at its base instead of following head.
    pub fn is_pinned(&self) -> bool {
        self.target.pinned
    }

    /// The paths of the base version that are not on disk. They are never recorded as deleted, and every checkout
    /// retries them.
    pub fn unmaterialized(&self) -> impl ExactSizeIterator<Item = (&str, Reason)> {
        self.unmaterialized
            .iter()
            .map(|(path, reason)| (path.as_str(), *reason))
    }

    /// Directories that a checkout could not remove because they were not empty. They are not recorded again unless
    /// they contain something to record.
    pub fn kept_directories(&self) -> &[String] {
        &self.kept
    }

    /// The node that is on disk at `path`.
    pub fn node_at(&self, path: &str) -> Option<NodeId> {
        [false, true]
            .into_iter()
            .find_map(|is_directory| Some(self.entries[self.find(path, is_directory)?].node))
    }

    pub(super) fn blob_at(&self, path: &str) -> Option<BlobId> {
        self.entries[self.find(path, false)?].blob
    }

    /// Replaces the replica id that a record was drafted with by the one that it is committed with.
    pub fn replace_replica(&mut self, from: ReplicaId, to: ReplicaId) {
        let mut base = self.base().to_vec();
        let nodes = self.entries.iter_mut().map(|entry| &mut entry.node);
        let ids = nodes.chain(&mut base).filter(|id| id.replica == from);
        ids.for_each(|id| id.replica = to);
        self.target.version = base.into();
    }

    /// The position of the entry with this path and kind.
    pub(super) fn find(&self, path: &str, is_directory: bool) -> Option<usize> {
        self.find_in(0..self.entries.len(), path, is_directory)
    }

    /// Like [`find`](Self::find), among the entries in `range`.
    pub(super) fn find_in(
        &self,
        range: Range<usize>,
        path: &str,
        is_directory: bool,
    ) -> Option<usize> {
        let entries = &self.entries[range.clone()];
        let at = entries
            .binary_search_by(|entry| entry.path.as_str().cmp(path))
            .ok()?;
        (entries[at].is_directory() == is_directory).then_some(range.start + at)
    }

    /// The positions of the entries below `directory`, which is empty for the root.
    pub(super) fn range_below(&self, directory: &str) -> Range<usize> {
        let prefix = join(directory, "");
        let start = self.entries.partition_point(|entry| entry.path < prefix);
        let count = self.entries[start..].partition_point(|entry| entry.path.starts_with(&prefix));
        start..start + count
    }

    /// Pairs each entry with the one in `other` that has the same path and kind.
    pub(super) fn paired_with<'a>(
        &'a self,
        other: &'a Index,
    ) -> impl Iterator<Item = (&'a Entry, Option<&'a Entry>)> {
        let mut others = other.entries.iter().peekable();
        self.entries.iter().map(move |entry| {
            while others.next_if(|other| other.path < entry.path).is_some() {}
            let same = others.next_if(|other| other.path == entry.path);
            (
                entry,
                same.filter(|same| same.is_directory() == entry.is_directory()),
            )
        })
    }

    /// Whether `path` was a mount point and no longer is, so that its contents are hidden rather than deleted.
    pub(super) fn is_unmounted(&self, root: &Path, path: &str) -> bool {
        self.mounts.iter().any(|mount| mount == path)
            && root.join(path).is_dir()
            && !is_mount_point(&root.join(path))
    }

    pub(super) fn contents_below(
        &self,
        directory: &str,
    ) -> impl Iterator<Item = (&str, Option<BlobId>)> {
        self.entries.iter().filter_map(move |entry| {
            Some((
                entry.path.strip_prefix(directory)?.strip_prefix('/')?,
                entry.blob,
            ))
        })
    }

    pub(super) fn is_kept(&self, path: &str) -> bool {
        self.kept
            .binary_search_by(|kept| kept.as_str().cmp(path))
            .is_ok()
    }
}
