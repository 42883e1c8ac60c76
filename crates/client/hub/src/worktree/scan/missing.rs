//! Decides which of the tracked paths that a scan did not find are deleted (hub §1.6).
//!
//! A scan never infers the deletion of a path that hub did not write, or of that path's parents,
//! because the user has not seen what the deletion would discard. The same holds for an ignored
//! path.

use std::collections::HashSet;

use hub_core::NodeId;

use super::matching::{Matching, ProvenMoves};
use super::walk::{Listing, SkipReason};
use crate::worktree::directory::Cursor;
use crate::worktree::index::Entry;
use crate::worktree::markers::word_markers;
use crate::worktree::names::{ancestors, fold_case, join, split};
use crate::worktree::privacy::Privacy;
use crate::worktree::usage::Usage;
use crate::worktree::{Error, Index, Reason, Worktree, probes};

/// The index entries that are not on disk, even under another name.
#[derive(Default)]
pub(super) struct Missing<'a> {
    /// The deleted entries, without those inside a deleted directory.
    pub(super) deleted: Vec<&'a Entry>,
    /// The number of deleted files, including those in deleted directories.
    pub(super) deleted_files: usize,
    /// The entries that stay in the index, for example below an unreadable directory. Their paths
    /// reflect any renamed parents.
    pub(super) unseen: Vec<Entry>,
    /// The entries that leave the index but stay in the folder, each with the reason for its
    /// unmaterialized path.
    pub(super) spared: Vec<(&'a Entry, Reason)>,
}

/// What a scan has found.
pub(super) struct Findings<'a, 's> {
    pub(super) index: &'a Index,
    pub(super) rules: &'s Privacy<'a>,
    pub(super) listing: &'s Listing,
    pub(super) matching: &'s Matching,
    /// The nodes that keep their recorded place, although the user has moved them.
    pub(super) moved_aside: &'s HashSet<NodeId>,
}

impl<'a> Findings<'a, '_> {
    /// With `postpones_deletions`, the entries that would be deleted are unseen instead.
    pub(super) fn classify(&self, postpones_deletions: bool) -> Missing<'a> {
        let positions = self.matching.missing();
        let entries: Vec<&Entry> = positions.map(|entry| &self.index.entries[entry]).collect();
        let mut missing = Missing::default();
        if entries.is_empty() {
            return missing;
        }

        let skipped = self.listing.skipped.iter();
        let skipped: HashSet<&str> = skipped.map(|skipped| skipped.path.as_str()).collect();
        let taken: HashSet<&str> = self
            .listing
            .items
            .iter()
            .map(|item| item.path.as_str())
            .collect();
        let protected = self.protected_paths(&entries);

        let mut unseen = HashSet::new();
        let mut deleted = HashSet::new();
        for entry in entries {
            let parent = split(&entry.path).0;
            let path = self.current_path(&entry.path);
            let has_parent = parent.is_empty() || self.found_at(parent).is_some();
            let is_ignored = self.is_ignored(entry);
            let is_postponed =
                (postpones_deletions && !is_ignored) || self.moved_aside.contains(&entry.node);
            let is_hidden = skipped.contains(&*path) || skipped.contains(split(&path).0);

            // Two entries cannot have one path, so a replaced entry leaves the index.
            let can_stay =
                has_parent && !(taken.contains(&*path) && protected.contains(&*entry.path));
            // A link that a prune has left in an untracked directory awaits the next checkout.
            let is_left_over = entry.is_link()
                && !parent.is_empty()
                && self.index.find_directory(parent).is_none();
            if is_left_over || unseen.contains(parent) || (can_stay && (is_hidden || is_postponed))
            {
                unseen.insert(entry.path.as_str());
                missing.unseen.push(Entry {
                    path,
                    ..entry.clone()
                });
            } else if is_ignored {
                missing.spared.push((entry, Reason::IgnoredAndDeleted));
            } else if postpones_deletions || protected.contains(&*entry.path) {
                missing.spared.push((entry, Reason::Missing));
            } else {
                missing.deleted_files += usize::from(!entry.is_directory());
                deleted.insert(entry.path.as_str());
                if !deleted.contains(parent) {
                    missing.deleted.push(entry);
                }
            }
        }

        missing
    }

    /// Returns the paths whose absence is no deletion, and their missing parents.
    fn protected_paths(&self, missing: &[&'a Entry]) -> HashSet<&'a str> {
        // A link that hub leaves off this device goes with its directory, and the user has seen all
        // of a path that only waits for a rename.
        let complete = &self.rules.postponed.complete;
        let unwritten = self
            .index
            .unmaterialized
            .iter()
            .filter_map(|(path, reason)| {
                let is_seen = *reason == Reason::Locked && complete.contains(path);
                (!reason.is_withheld() && !is_seen).then_some(path)
            });
        let retained = missing
            .iter()
            .filter(|entry| self.moved_aside.contains(&entry.node) || self.is_ignored(entry));
        unwritten
            .chain(retained.map(|entry| &entry.path))
            .flat_map(|path| ancestors(path).take_while(|at| self.found_at(at).is_none()))
            .collect()
    }

    fn is_ignored(&self, entry: &Entry) -> bool {
        let matches = |path: &str| self.rules.spares_deletion(path, entry.is_directory());
        let current = self.current_path(&entry.path);
        matches(&entry.path) || (current != entry.path && matches(&current))
    }

    /// Returns where the scan found the directory that the index has at `path`.
    fn found_at(&self, path: &str) -> Option<&str> {
        let item = self.matching.item_of[self.index.find_directory(path)?]?;
        Some(&self.listing.items[item].path)
    }

    /// Applies the user's renames of directories to a path of the index.
    pub(super) fn current_path(&self, path: &str) -> String {
        let moved =
            ancestors(path).find_map(|at| Some([self.found_at(at)?, &path[at.len()..]].concat()));
        moved.unwrap_or_else(|| path.to_owned())
    }
}

/// Keeps each marked document at its path, because its program may save by moving the old file
/// away. A file at that path is `pinned` to the entry, and until there is one, the document is skipped.
/// Returns whether `matching` is outdated.
pub(super) fn keep_marked_documents(
    worktree: &Worktree,
    index: &Index,
    listing: &mut Listing,
    matching: &Matching,
    pinned: &mut ProvenMoves,
) -> Result<bool, Error> {
    let mut usage = Usage::new(worktree);
    let mut cursor = Cursor::new(worktree.root()).map_err(Error::io("."))?;
    let mut is_visible = vec![true; listing.items.len()];
    let mut has_changed = false;
    // No rule ignores Word's marker while its document is away.
    let mut markers = HashSet::new();
    for (position, entry) in index.entries.iter().enumerate() {
        let item = matching.item_of[position];
        let has_left = item.is_none_or(|at| matching.is_moved(index, &listing.items, at, position));
        if !matching.is_examined[position]
            || entry.is_directory()
            || !has_left
            || !usage.is_marked(&mut cursor, &entry.path)
        {
            continue;
        }
        has_changed = true;
        if cursor.metadata(&entry.path).is_ok() {
            pinned.insert(entry.path.clone(), position);
        } else {
            listing.skip(entry.path.clone(), SkipReason::Marked);
            markers.extend(word_markers(&entry.path));
            item.into_iter().for_each(|at| is_visible[at] = false);
        }
    }
    if has_changed {
        for (item, is_visible) in listing.items.iter().zip(&mut is_visible) {
            *is_visible &=
                item.is_directory || item.tracked.is_some() || !markers.contains(&item.path);
        }
        listing.hide(index, is_visible);
    }
    Ok(has_changed)
}

/// Removes from `listing` what the user has created at, or moved to, the name of an excluded
/// directory, and lists those files as skipped. Returns the nodes that were moved there, or `None`
/// if `listing` is unchanged.
pub(super) fn skip_excluded_names(
    worktree: &Worktree,
    index: &Index,
    listing: &mut Listing,
    matching: &Matching,
) -> Option<HashSet<NodeId>> {
    index.excluded().next()?;

    let folds_case = probes::folds_case(worktree);
    let key = |path: &str| {
        if folds_case {
            fold_case(path)
        } else {
            path.to_owned()
        }
    };
    let excluded: HashSet<String> = index.excluded().map(key).collect();

    let mut is_visible: Vec<bool> = Vec::new();
    let mut moved = HashSet::new();
    let mut skipped = Vec::new();
    for (position, item) in listing.items.iter().enumerate() {
        let entry = matching.entry_of[position];
        // A file that was edited during its exclusion is still tracked there, until the edit is
        // recorded.
        let has_arrived =
            entry.is_none_or(|entry| matching.is_moved(index, &listing.items, position, entry));
        let has_excluded_name = || {
            let parent = matching
                .old_parent(index, item)
                .unwrap_or(split(&item.path).0);
            ancestors(&key(&join(parent, split(&item.path).1))).any(|at| excluded.contains(at))
        };
        let is_excluded = item.parent.is_some_and(|parent| !is_visible[parent])
            || (has_arrived && has_excluded_name());

        is_visible.push(!is_excluded);
        if is_excluded {
            moved.extend(entry.map(|entry| index.entries[entry].node));
            if !item.is_directory || (entry.is_some() && has_arrived) {
                skipped.push(item.path.clone());
            }
        }
    }

    if !is_visible.contains(&false) {
        return None;
    }
    for path in skipped {
        listing.skip(path, SkipReason::Excluded);
    }
    listing.hide(index, is_visible);
    Some(moved)
}
