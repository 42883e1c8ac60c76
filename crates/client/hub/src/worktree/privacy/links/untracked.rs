//! Finds the untracked links that a checkout could re-route. Any member can untrack a link.

use super::routes::RouteSearch;
use super::target::Relative;
use crate::worktree::index::Entry;
use crate::worktree::names::{ancestors, is_reserved, join, split};
use crate::worktree::{Index, read_link};

/// Whether the link at `path` names something in an untracked directory above it. No member can
/// rearrange that directory, so the link stays harmless.
pub(in crate::worktree) fn stays_in_untracked(index: &Index, path: &str, target: &[u8]) -> bool {
    let start = Relative::parse(target).and_then(|target| target.start(path));
    start.is_some_and(|start| !start.is_empty() && index.node_at(start).is_none())
}

impl RouteSearch<'_> {
    /// Returns the untracked links in the tracked directories. An untracked directory can be large,
    /// so it is searched only if a move carries it to another parent.
    pub(in crate::worktree) fn untracked_links(&self) -> Vec<String> {
        let tracked = self.old.entries.iter().filter(|entry| entry.is_directory());
        let mut directories: Vec<(String, bool)> = tracked
            .map(|entry| (entry.path.clone(), self.is_carried(&entry.path)))
            .chain([(String::new(), false)])
            .collect();

        let mut links = Vec::new();
        while let Some((directory, is_carried)) = directories.pop() {
            let found = self.find_on_disk(&self.root.join(&directory));
            let found = found.filter(|path| !path.is_symlink());
            let children = found.and_then(|path| path.read_dir().ok());
            for child in children.into_iter().flatten().flatten() {
                let Ok(kind) = child.file_type() else {
                    continue;
                };
                let name = child.file_name();
                let Some(name) = name
                    .to_str()
                    .filter(|name| !kind.is_file() && !is_reserved(name))
                else {
                    continue;
                };
                let path = join(&directory, name);
                if kind.is_dir() && is_carried && self.old.find_directory(&path).is_none() {
                    directories.push((path, true));
                } else if kind.is_symlink()
                    && !self.old.entry_at(&path).is_some_and(Entry::is_link)
                    && let Ok(target) = read_link(&child.path())
                    && !stays_in_untracked(self.old, &path, &target)
                {
                    links.push(path);
                }
            }
        }
        links
    }

    /// Whether `directory`, or a directory above it, gets another parent.
    fn is_carried(&self, directory: &str) -> bool {
        ancestors(directory).any(|path| {
            let entry = self.old.entry_at(path);
            let moved = entry.and_then(|entry| self.changes.after(entry));
            moved.is_some_and(|moved| {
                self.old.node_at(split(path).0) != self.changes.wanted.node_at(split(&moved.path).0)
            })
        })
    }
}
