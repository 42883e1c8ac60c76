//! Limits a scan to the directories that have changed.
//!
//! A partial scan lists the selected directories, their ancestors, and every new directory that it
//! finds. It can judge only new and edited files. Whatever may involve another directory, such as a
//! rename or a hard link, makes it start over as a full scan.

use std::collections::{HashMap, HashSet};

use hub_core::NodeId;

use super::Content;
use crate::worktree::names::{ancestors, split};
use crate::worktree::privacy::is_ignore_file;
use crate::worktree::{Index, Scan, SkippedPath};

/// A scope with more directories than this selects all.
const MAX_DIRECTORIES: usize = 4096;

/// The directories that a scan examines. The default is all of them. A recording returns the
/// [smallest scope](super::RecordOutcome::next_scope) of the next scan.
#[derive(Clone, Debug, Default)]
pub struct Scope(Option<Selection>);

/// The selected directories and their ancestors, with their nodes at the time of selection.
type Selection = HashMap<String, Option<NodeId>>;

impl Scope {
    /// Selects every directory.
    pub const ALL: Scope = Scope(None);

    /// Selects what a file system event for `path` may have changed.
    pub fn add_event(&mut self, index: &Index, path: &str) {
        let is_tracked_directory =
            |path: &str| path.is_empty() || index.find_directory(path).is_some();
        let parent = split(path).0;
        if is_tracked_directory(path) || (is_ignore_file(path) && is_tracked_directory(parent)) {
            *self = Scope::ALL;
        }
        self.select(index, parent);
    }

    fn select(&mut self, index: &Index, directory: &str) {
        let Some(directories) = &mut self.0 else {
            return;
        };
        for path in ancestors(directory) {
            if !directories.contains_key(path) {
                directories.insert(path.to_owned(), index.node_at(path));
            }
        }
        if directories.len() > MAX_DIRECTORIES {
            *self = Scope::ALL;
        }
    }

    /// Returns the scope with which to scan against `index`, which a checkout may have changed
    /// since the selection.
    pub(super) fn for_index(&self, index: &Index) -> Scope {
        let Some(selection) = &self.0 else {
            return Scope::ALL;
        };
        let mut directories = selection.iter();
        let has_moved =
            directories.any(|(path, node)| node.is_some() && *node != index.node_at(path));
        if has_moved || index.is_deletion_pending {
            return Scope::ALL;
        }

        let mut scope = self.clone();
        for path in &index.kept {
            scope.select(index, path);
        }
        scope
    }

    /// Whether the scope has every directory.
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn contains(&self, directory: &str) -> bool {
        let selection = self.0.as_ref();
        selection.is_none_or(|selection| selection.contains_key(directory))
    }
}

impl Scan<'_> {
    /// Whether the scan has left out any directory.
    pub fn is_partial(&self) -> bool {
        !self.listing.unlisted.is_empty()
    }

    /// Whether the directories that the scan has left out could change the meaning of what it has
    /// found.
    pub(super) fn needs_full_scan(&self) -> bool {
        if !self.is_partial() {
            return false;
        }
        if self.has_departures()
            || self.matching.is_renumbered
            || self.rules.awaits_scan()
            || self.rules.flaws().next().is_some()
        {
            return true;
        }

        let mut identities: HashSet<_> = self.listing.ignored_hard_links.iter().copied().collect();
        let mut without_birth_time = HashSet::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            let old = self.entry(position).map(|entry| entry.stat);
            if old == Some(item.stat) {
                continue;
            }
            let is_replaced_directory =
                item.is_directory && old.is_some_and(|old| old.identity != item.stat.identity);
            let has_new_rules =
                self.contents[position] == Content::Different && is_ignore_file(&item.path);
            if is_replaced_directory || has_new_rules {
                return true;
            }

            identities.insert(item.stat.identity);
            identities.extend(old.map(|old| old.identity));
            if !item.is_directory && !item.stat.identity.has_birth_time() {
                without_birth_time.insert((item.stat.size, item.stat.modified()));
            }
        }

        // A changed file may be a hard link to another, or may have moved here a moment ago.
        !identities.is_empty()
            && self.unexamined_entries().any(|entry| {
                identities.contains(&entry.stat.identity)
                    || without_birth_time.contains(&(entry.stat.size, entry.stat.modified()))
            })
    }

    /// Returns the directories in which a recording has left something to do or to report, since no
    /// further event may select them. The recording has resulted in `index` and `skipped`.
    pub(super) fn next_scope(&self, index: &Index, skipped: &[SkippedPath]) -> Scope {
        if self.ignores_everything() || self.postpones_deletions || !self.moved_aside.is_empty() {
            return Scope::ALL;
        }
        let mut scope = Scope(Some(Selection::new()));

        let items = self.listing.items.iter().zip(&self.contents);
        let postponed = items
            .filter(|(_, content)| **content == Content::Skipped)
            .map(|(item, _)| item.path.as_str());
        let skipped = skipped.iter().map(|skipped| skipped.path.as_str());
        let waiting = self.ignored().iter();
        let waiting = waiting
            .filter(|ignored| ignored.rule.is_invisible())
            .map(|ignored| ignored.path.as_str());
        for path in postponed.chain(skipped).chain(waiting) {
            let is_directory = index.find_directory(path).is_some();
            scope.select(index, if is_directory { path } else { split(path).0 });
        }
        scope
    }
}
