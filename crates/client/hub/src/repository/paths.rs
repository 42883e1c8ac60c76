//! Helpers for paths that are relative to the root of the folder.

use hub_core::{Kind, NodeId, Projection, ROOT};

/// Splits a path into its parent, which is empty for the root, and its name.
pub(crate) fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Returns the id of the directory at `path`, or `None` if there is no such directory. The empty path means
/// the root.
pub(crate) fn directory_at(paths: &Projection, path: &str) -> Option<NodeId> {
    let entry = paths
        .get(path)
        .filter(|entry| entry.kind == Kind::Directory);
    entry
        .map(|entry| entry.node)
        .or(path.is_empty().then_some(ROOT))
}
