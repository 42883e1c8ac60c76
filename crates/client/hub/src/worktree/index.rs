//! The index of a working tree. It records which version of the repository is checked out. For each
//! tracked path, it has the node (the stable identity of the file or directory) and cached file
//! metadata.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::path::Path;

use hub_core::{BlobId, Frontier, NodeId, Projection, ReplicaId};
use serde::{Deserialize, Serialize};

use super::files::is_mount_point;
use super::names::{ancestors, join};
use super::reason::Reason;
use super::stat::Stat;

/// The version of the repository that a checkout puts in the working tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The version.
    pub version: Frontier,
    /// Whether the working tree stays at this version instead of following the latest version.
    pub pinned: bool,
}

/// The maximum number of removed files and directories whose permissions the index remembers.
const MAX_MODES: usize = 10_000;

/// A tracked file or directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) node: NodeId,
    /// `None` for a directory.
    pub(super) blob: Option<BlobId>,
    pub(super) form: Form,
    pub(super) stat: Stat,
}

/// What an entry is, apart from its content. The first two are stored like `false` and `true`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Form {
    /// A directory, or a file without the executable bit.
    Plain,
    /// The repository records the executable bit. On a file system without permissions, the bit on
    /// disk, which is in [`Entry::stat`], can differ.
    Executable,
    /// A symlink that this user has made or moved, or whose origin is unknown.
    OwnLink,
    /// A symlink that a checkout has written.
    WrittenLink,
}

impl Form {
    pub(super) fn new(is_link: bool, executable: bool) -> Form {
        match (is_link, executable) {
            (true, _) => Form::OwnLink,
            (false, true) => Form::Executable,
            (false, false) => Form::Plain,
        }
    }
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.blob.is_none()
    }

    pub(super) fn is_link(&self) -> bool {
        matches!(self.form, Form::OwnLink | Form::WrittenLink)
    }

    pub(super) fn is_executable(&self) -> bool {
        self.form == Form::Executable
    }

    /// Whether the file or symlink with `stat` and the content `blob` is what this entry records.
    pub(super) fn describes(&self, stat: &Stat, blob: BlobId) -> bool {
        self.blob == Some(blob) && self.is_link() == stat.is_link()
    }

    /// Whether this entry and `other` have the same kind, content and executable bit.
    pub(super) fn shows_same(&self, other: &Entry) -> bool {
        self.blob == other.blob && (self.form == other.form || (self.is_link() && other.is_link()))
    }
}

/// The state of the working tree when changes were last recorded or a version was last checked out.
/// That version is the *base*. The default value is an empty tree at the empty version.
///
/// The entries describe what is on disk. They match the base except at the *unmaterialized* paths,
/// which a checkout could not update. At such a path, the entry may be absent, have outdated
/// content, be in an outdated location, or belong to a node that the base has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    pub(super) target: Target,
    /// Sorted by path, so a directory precedes its contents.
    pub(super) entries: Vec<Entry>,
    pub(super) unmaterialized: Vec<(String, Reason)>,
    /// The deleted directories that a checkout could not remove because they were not empty.
    /// Sorted.
    pub(super) kept: Vec<String>,
    /// The ignored paths of a folder that has no `.hub/ignore-rules` yet. A new index leaves this
    /// empty.
    pub(super) legacy_ignored: Vec<String>,
    /// The directories that were mount points when recorded.
    pub(super) mounts: Vec<String>,
    /// Whether the user has yet to confirm a mass deletion, such as the deletion of most tracked
    /// files. While this flag is set, any deletion needs confirmation, even if the deleted files
    /// are no longer the majority.
    pub(super) is_deletion_pending: bool,
    /// The permissions of removed files and directories that were not readable by everyone, oldest
    /// first. A node that is restored gets its permissions back.
    pub(super) modes: Vec<(NodeId, u32)>,
}

impl Index {
    /// The version of the repository that is checked out in the working tree.
    pub fn base(&self) -> &Frontier {
        &self.target.version
    }

    /// Remembers the permissions of the entries that `old` has and this index lacks, if they were
    /// not readable by everyone. A node that is restored later then gets its permissions back.
    pub(super) fn remember_modes(&mut self, old: &Index) {
        let is_private = |entry: &&Entry| entry.stat.mode.is_some_and(|mode| mode & 0o044 != 0o044);
        let private = old.entries.iter().filter(is_private);
        self.modes.clone_from(&old.modes);
        self.modes
            .extend(private.filter_map(|entry| Some((entry.node, entry.stat.mode?))));
        if !self.modes.is_empty() {
            let present: HashSet<_> = self.entries.iter().map(|entry| entry.node).collect();
            self.modes.retain(|(node, _)| !present.contains(node));
            self.modes
                .drain(..self.modes.len().saturating_sub(MAX_MODES));
        }
    }

    /// Whether the working tree stays at the checked-out version instead of following the latest
    /// version.
    pub fn is_pinned(&self) -> bool {
        self.target.pinned
    }

    /// The paths that a checkout could not bring up to date on disk, each with the reason. Their
    /// outdated state is never recorded as a user's change, and every checkout tries to update them
    /// again. The [excluded](Self::excluded) directories are not among them.
    pub fn unmaterialized(&self) -> impl Iterator<Item = (&str, Reason)> {
        self.unmaterialized
            .iter()
            .filter(|(_, reason)| *reason != Reason::Excluded)
            .map(|(path, reason)| (path.as_str(), *reason))
    }

    /// The [unmaterialized](Self::unmaterialized) paths that keep a sync from being complete.
    pub fn outdated(&self) -> impl Iterator<Item = (&str, Reason)> {
        self.unmaterialized()
            .filter(|(_, reason)| !reason.is_withheld())
    }

    /// The paths that the last checkout left out, or could not update, for `reason`.
    pub fn paths_with(&self, reason: Reason) -> impl Iterator<Item = &str> {
        let listed = self.unmaterialized.iter();
        listed.filter_map(move |(path, cause)| (*cause == reason).then_some(path.as_str()))
    }

    /// The outermost directories that the last checkout left out because this device excludes them.
    pub fn excluded(&self) -> impl Iterator<Item = &str> {
        self.paths_with(Reason::Excluded)
    }

    /// Returns an index with which a scan also lists the files in the excluded directories.
    pub fn without_exclusions(&self) -> Index {
        let mut index = self.clone();
        index
            .unmaterialized
            .retain(|(_, reason)| *reason != Reason::Excluded);
        index
    }

    /// Whether a path is unmaterialized because its content did not fit on the disk.
    pub fn lacks_disk_space(&self) -> bool {
        self.paths_with(Reason::NoSpace).next().is_some()
    }

    /// The deleted directories that a checkout could not remove from disk because they were not
    /// empty. Such a directory is recorded as new only once it contains something that can be
    /// recorded. Excluded directories are left out.
    pub fn kept_directories(&self) -> Vec<String> {
        let excluded: HashSet<&str> = self.excluded().collect();
        let mut kept = self.kept.clone();
        kept.retain(|path| !ancestors(path).any(|at| excluded.contains(at)));
        kept
    }

    /// Whether `path` is a tracked regular file.
    pub fn has_regular_file(&self, path: &str) -> bool {
        let entry = self.entry_at(path);
        entry.is_some_and(|entry| !entry.is_directory() && !entry.is_link())
    }

    /// The node id of the tracked file or directory at `path`, or `None` if the index has no entry
    /// for `path`.
    pub fn node_at(&self, path: &str) -> Option<NodeId> {
        Some(self.entry_at(path)?.node)
    }

    /// The content that the file at `path` had when it was recorded or written.
    pub fn blob_at(&self, path: &str) -> Option<BlobId> {
        self.entry_at(path)?.blob
    }

    /// The paths of the tracked directories.
    pub fn directories(&self) -> impl Iterator<Item = &str> {
        let directories = self.entries.iter().filter(|entry| entry.is_directory());
        directories.map(|entry| entry.path.as_str())
    }

    /// The nodes and contents of the files on disk.
    pub fn files(&self) -> impl Iterator<Item = (NodeId, BlobId)> {
        self.tracked_files().map(|(_, node, blob)| (node, blob))
    }

    /// The paths of the files on disk, and the contents that they had when they were recorded or
    /// written.
    pub fn contents(&self) -> impl Iterator<Item = (&str, BlobId)> {
        self.tracked_files().map(|(path, _, blob)| (path, blob))
    }

    /// The path, node and recorded content of each file on disk.
    pub fn tracked_files(&self) -> impl Iterator<Item = (&str, NodeId, BlobId)> {
        self.entries
            .iter()
            .filter_map(|entry| Some((&*entry.path, entry.node, entry.blob?)))
    }

    /// Replaces the index's list of mount points with the tracked directories that are mount points
    /// now. A scan skips a directory whose mount differs from what the index records. After this
    /// call none differs, so the next scan reports the files that a mount or unmount has hidden as
    /// deleted.
    pub fn accept_mounts(&mut self, root: &Path) {
        self.mounts.clear();
        for entry in self.entries.iter_mut().filter(|entry| entry.is_directory()) {
            let path = root.join(&entry.path);
            if is_mount_point(&path) {
                entry.stat = path
                    .symlink_metadata()
                    .map_or(entry.stat, |metadata| Stat::of(&metadata));
                self.mounts.push(entry.path.clone());
            }
        }
    }

    /// Replaces the provisional replica id `from` with the committed id `to` in all node ids and in
    /// the base version.
    pub fn replace_replica(&mut self, from: ReplicaId, to: ReplicaId) {
        let mut base = self.base().to_vec();
        let nodes = self.entries.iter_mut().map(|entry| &mut entry.node);
        let ids = nodes.chain(&mut base).filter(|id| id.replica == from);
        ids.for_each(|id| id.replica = to);
        self.target.version = base.into();
    }

    /// Returns the index for the same files on disk in another repository, at its version `target`
    /// with the files `projection`. `translate` gives each node's id there, or `None` to stop
    /// tracking its path. The paths that differ from `projection` are unmaterialized until the next
    /// checkout.
    pub fn translate(
        &self,
        target: Target,
        projection: &Projection,
        translate: impl Fn(NodeId) -> Option<NodeId>,
    ) -> Index {
        let mut used = HashSet::new();
        let mut entries = Vec::new();
        for entry in &self.entries {
            // The next checkout decides about an untracked link that hub has written.
            let is_left_over = entry.form == Form::WrittenLink;
            if let Some(node) = translate(entry.node).or(is_left_over.then_some(entry.node)) {
                // No two entries may have one node, so a further entry keeps its old id.
                let node = if used.insert(node) { node } else { entry.node };
                entries.push(Entry {
                    node,
                    ..entry.clone()
                });
            }
        }

        let current: HashSet<&str> = entries
            .iter()
            .filter(|entry| {
                projection.get(&entry.path).is_some_and(|wanted| {
                    wanted.node == entry.node
                        && wanted.blob == entry.blob.unwrap_or(BlobId::EMPTY)
                        && wanted.executable == entry.is_executable()
                })
            })
            .map(|entry| entry.path.as_str())
            .collect();
        let on_disk = entries.iter().map(|entry| entry.path.as_str());
        let paths = on_disk.chain(projection.iter().map(|(path, _)| path));
        let outdated: BTreeSet<&str> = paths.filter(|path| !current.contains(path)).collect();
        let unmaterialized = outdated
            .into_iter()
            .map(|path| (path.to_owned(), Reason::NotDownloaded))
            .chain(
                self.excluded()
                    .map(|path| (path.to_owned(), Reason::Excluded)),
            )
            .collect();

        Index {
            target,
            entries,
            unmaterialized,
            kept: self.kept.clone(),
            legacy_ignored: self.legacy_ignored.clone(),
            mounts: self.mounts.clone(),
            is_deletion_pending: self.is_deletion_pending,
            modes: Vec::new(),
        }
    }

    /// Restores the order after paths have been appended. A path keeps its first reason.
    pub(super) fn sort(&mut self) {
        self.entries.sort_by(|a, b| a.path.cmp(&b.path));
        self.unmaterialized.sort_by(|a, b| a.0.cmp(&b.0));
        self.unmaterialized.dedup_by(|a, b| a.0 == b.0);
    }

    /// The file or directory entry with this path.
    pub(super) fn entry_at(&self, path: &str) -> Option<&Entry> {
        let found = self
            .entries
            .binary_search_by_key(&path, |entry| &entry.path);
        Some(&self.entries[found.ok()?])
    }

    /// The position of the directory entry with this path.
    pub(super) fn find_directory(&self, path: &str) -> Option<usize> {
        self.find(path, true)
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

    /// Whether a mount or an unmount has replaced the tracked directory `entry`, so that its
    /// contents are hidden rather than deleted. `stat` describes the directory that is now at
    /// `path`.
    pub(super) fn is_mount_changed(
        &self,
        root: &Path,
        entry: &Entry,
        path: &str,
        stat: &Stat,
    ) -> bool {
        entry.stat.identity != stat.identity
            && !self.range_below(&entry.path).is_empty()
            && (self.mounts.contains(&entry.path) || is_mount_point(&root.join(path)))
    }

    pub(super) fn is_kept(&self, path: &str) -> bool {
        self.kept
            .binary_search_by(|kept| kept.as_str().cmp(path))
            .is_ok()
    }
}
