//! The paths of a version, and the changes between two versions (hub §1.5).

use std::collections::HashMap;

use crate::{BlobId, Kind, NodeId, ROOT};

/// The length limit of a projected path. Longer paths cannot be checked out, and their total size
/// would be quadratic in the depth of the tree.
pub const MAX_PATH_BYTES: usize = 4096;

/// The node at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub node: NodeId,
    pub kind: Kind,
    /// [`BlobId::EMPTY`] for a directory.
    pub blob: BlobId,
    pub executable: bool,
    /// Whether only the owner has access.
    pub private: bool,
}

/// The live nodes by path. Paths are relative, like `a/b`, and the root has no entry. The nodes
/// whose paths exceed [`MAX_PATH_BYTES`] are omitted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Projection {
    entries: Vec<(String, Entry)>,
    /// Sorted.
    untracked: Vec<NodeId>,
}

/// The change of one node between two projections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    pub kind: ChangeKind<'a>,
    /// The new path, or the old path of a removed node.
    pub path: &'a str,
    pub entry: Entry,
}

/// The kind of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind<'a> {
    Added,
    Removed,
    /// The content or the permissions differ.
    Modified,
    /// The node has another parent or name. Descendants that merely follow it are not listed.
    Moved {
        from: &'a str,
    },
}

impl Projection {
    pub(crate) fn new(entries: Vec<(String, Entry)>, untracked: Vec<NodeId>) -> Self {
        debug_assert!(entries.is_sorted_by_key(|(path, _)| path));
        Self { entries, untracked }
    }

    /// The entry at `path`.
    pub fn get(&self, path: &str) -> Option<&Entry> {
        let found = self.entries.binary_search_by_key(&path, |(path, _)| path);
        found.ok().map(|at| &self.entries[at].1)
    }

    /// The directory at `path`. The empty path means the root.
    pub fn directory(&self, path: &str) -> Option<NodeId> {
        match self.get(path) {
            Some(entry) if entry.kind == Kind::Directory => Some(entry.node),
            _ => path.is_empty().then_some(ROOT),
        }
    }

    /// The entries in byte order of their paths, so a directory precedes its contents.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&str, &Entry)> + ExactSizeIterator {
        self.entries
            .iter()
            .map(|(path, entry)| (path.as_str(), entry))
    }

    /// A copy without the paths that `is_omitted` accepts. It must accept everything below an
    /// omitted directory.
    #[must_use]
    pub fn without(&self, is_omitted: impl Fn(&str) -> bool) -> Self {
        let entries = self.entries.iter().filter(|(path, _)| !is_omitted(path));
        Self {
            entries: entries.cloned().collect(),
            untracked: self.untracked.clone(),
        }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the node has no path because it was untracked, so that a checkout must leave its
    /// file alone.
    pub fn is_untracked(&self, node: NodeId) -> bool {
        self.untracked.binary_search(&node).is_ok()
    }

    /// The changes from this projection to `new`, sorted by path. A file that was both moved and
    /// modified has two changes.
    pub fn diff<'a>(&'a self, new: &'a Self) -> Vec<Change<'a>> {
        let by_node = self
            .iter()
            .map(|(path, entry)| (entry.node, (path, *entry)));
        let mut old: HashMap<_, _> = by_node.collect();
        let mut changes = Vec::new();
        let mut push = |kind, path, entry| changes.push(Change { kind, path, entry });
        for (path, &entry) in new.iter() {
            let Some((from, before)) = old.remove(&entry.node) else {
                push(ChangeKind::Added, path, entry);
                continue;
            };
            if self.location(from) != new.location(path) {
                push(ChangeKind::Moved { from }, path, entry);
            }
            if before != entry {
                push(ChangeKind::Modified, path, entry);
            }
        }
        for (path, entry) in old.into_values() {
            push(ChangeKind::Removed, path, entry);
        }
        changes.sort_by_key(|change| (change.path, change.kind != ChangeKind::Removed));
        changes
    }

    /// The parent node (`None` for the root) and the last component of `path`.
    fn location<'a>(&self, path: &'a str) -> (Option<NodeId>, &'a str) {
        match path.rsplit_once('/') {
            Some((parent, name)) => (self.get(parent).map(|entry| entry.node), name),
            None => (None, path),
        }
    }
}

/// Splits a name into its stem and its extension, which includes the dot. Only files have an
/// extension.
pub(crate) fn split_extension(name: &str, kind: Kind) -> (&str, &str) {
    let dot = name.rfind('.').filter(|&at| at > 0 && kind.has_content());
    let stem = dot.map_or(name, |at| {
        name[..at].strip_suffix(".tar").unwrap_or(&name[..at])
    });
    name.split_at(stem.len())
}

/// The first free name among `stem~short.ext`, `stem~long.ext`, `stem~long.1.ext` and so on.
pub(crate) fn suffixed_name(
    name: &str,
    kind: Kind,
    node: NodeId,
    is_taken: impl Fn(&str) -> bool,
) -> String {
    let (stem, extension) = split_extension(name, kind);
    let mut candidate = format!("{stem}~{}{extension}", node.short());
    let mut attempt = 0;
    while is_taken(&candidate) {
        candidate = match attempt {
            0 => format!("{stem}~{node}{extension}"),
            _ => format!("{stem}~{node}.{attempt}{extension}"),
        };
        attempt += 1;
    }
    candidate
}
