//! Rename detection: pairs the files and directories found on disk (*items*) with index entries.
//!
//! The evidence for a pair is, strongest first: the same directory and name (for files), the same inode,
//! identical content, and the same children (for directories). A file's directory and name outrank its
//! inode, because editors often save by renaming the old file and writing a new one. The exception is an
//! old file that was renamed to a name that does not look like an editor's backup. That counts as a real
//! rename.

use std::collections::{HashMap, HashSet};

use hub_core::BlobId;

use super::names::{join, split};
use super::walk::Item;
use super::{Index, parallel};

/// A one-to-one pairing of the items found on disk with index entries. Files pair with files, and
/// directories with directories. Items and entries are identified by their positions in their lists.
pub(super) struct Matching {
    pub(super) entry_of: Vec<Option<usize>>,
    pub(super) item_of: Vec<Option<usize>>,
}

impl Matching {
    pub(super) fn new(
        index: &Index,
        items: &[Item],
        hash: impl Fn(&Item) -> Option<BlobId> + Sync,
    ) -> Self {
        let mut matching = Self {
            entry_of: vec![None; items.len()],
            item_of: vec![None; index.entries.len()],
        };
        matching.pair_by_inode(index, items);
        matching.pair_by_position(index, items);
        if matching.entry_of.contains(&None) && matching.item_of.contains(&None) {
            matching.pair_by_content(index, items, hash);
            matching.pair_by_children(index, items);
            matching.pair_by_position(index, items);
        }
        matching
    }

    /// Whether the item's directory or name differs from that of its entry.
    pub(super) fn is_moved(
        &self,
        index: &Index,
        items: &[Item],
        item: usize,
        entry: usize,
    ) -> bool {
        !self.is_in_place(items, item)
            && (self.old_parent(index, &items[item]))
                .map(|parent| (parent, split(&items[item].path).1))
                != Some(split(&index.entries[entry].path))
    }

    /// Whether `items[item]` and its parent directory are each paired with the index entry that has the
    /// same path. If so, the item has not moved, and the caller can skip comparing its old and new paths.
    fn is_in_place(&self, items: &[Item], item: usize) -> bool {
        let has_own_entry =
            |at: usize| items[at].tracked.is_some() && self.entry_of[at] == items[at].tracked;
        has_own_entry(item) && items[item].parent.is_none_or(has_own_entry)
    }

    /// The path that the item's directory has in the index, or `None` if the directory is new.
    fn old_parent<'a>(&self, index: &'a Index, item: &Item) -> Option<&'a str> {
        match item.parent {
            None => Some(""),
            Some(parent) => Some(&index.entries[self.entry_of[parent]?].path),
        }
    }

    /// Pairs `item` with `entry`, and returns the item that was paired with `entry` before.
    fn pair(&mut self, item: usize, entry: usize) -> Option<usize> {
        if let Some(previous) = self.entry_of[item].replace(entry) {
            self.item_of[previous] = None;
        }
        let displaced = self.item_of[entry].replace(item)?;
        self.entry_of[displaced] = None;
        Some(displaced)
    }

    fn pair_by_inode(&mut self, index: &Index, items: &[Item]) {
        for (position, item) in items.iter().enumerate() {
            if let Some(entry) = item.tracked
                && index.entries[entry].stat.identity == item.stat.identity
            {
                self.pair(position, entry);
            }
        }
        let mut missing: HashMap<_, _> = unpaired(&self.item_of)
            .map(|position| (&index.entries[position], position))
            .map(|(entry, position)| ((entry.stat.identity, entry.is_directory()), position))
            .collect();
        for (position, item) in items.iter().enumerate() {
            if self.entry_of[position].is_none()
                && let Some(entry) = missing.remove(&(item.stat.identity, item.is_directory))
            {
                self.pair(position, entry);
            }
        }
    }

    fn pair_by_position(&mut self, index: &Index, items: &[Item]) {
        for first in 0..items.len() {
            let mut next = (!self.is_in_place(items, first)).then_some(first);
            while let Some(position) = next.take() {
                let item = &items[position];
                let (parent, name) = split(&item.path);
                let entry = match self.old_parent(index, item) {
                    Some(old) if old == parent => item.tracked,
                    Some(old) => index.find(&join(old, name), item.is_directory),
                    None => None,
                };
                let Some(entry) = entry else { continue };
                let is_same = match (self.entry_of[position], self.item_of[entry]) {
                    (None, None) => true,
                    (None, Some(moved)) => !item.is_directory && is_backup(&items[moved], item),
                    (Some(_), None) => !item.is_directory,
                    // The files have exchanged names with each other. Keep the pairing by inode, so that
                    // each file is recorded as renamed.
                    (Some(_), Some(_)) => false,
                };
                if is_same {
                    next = self.pair(position, entry);
                }
            }
        }
    }

    fn pair_by_content(
        &mut self,
        index: &Index,
        items: &[Item],
        hash: impl Fn(&Item) -> Option<BlobId> + Sync,
    ) {
        let missing: Vec<_> = unpaired(&self.item_of)
            .filter(|&entry| {
                index.entries[entry]
                    .blob
                    .is_some_and(|blob| blob != BlobId::EMPTY)
            })
            .collect();
        let sizes: HashSet<_> = missing
            .iter()
            .map(|&entry| index.entries[entry].stat.size)
            .collect();
        let candidates: Vec<_> = unpaired(&self.entry_of)
            .filter(|&item| !items[item].is_directory && sizes.contains(&items[item].stat.size))
            .collect();
        let blobs = parallel::map(&candidates, |&item| hash(&items[item]));

        // Among identical files, prefer a match of both the directory's name and the file's name, then of
        // the file's name alone.
        for names in [2, 1, 0] {
            let mut by_content: HashMap<_, Vec<_>> = HashMap::new();
            for &position in missing
                .iter()
                .filter(|&&entry| self.item_of[entry].is_none())
            {
                let entry = &index.entries[position];
                by_content
                    .entry((entry.blob, last_names(&entry.path, names)))
                    .or_default()
                    .push(position);
            }
            for (&item, &blob) in candidates.iter().zip(&blobs) {
                if self.entry_of[item].is_none()
                    && let Some(entry) = by_content
                        .get_mut(&(blob, last_names(&items[item].path, names)))
                        .and_then(Vec::pop)
                {
                    self.pair(item, entry);
                }
            }
        }
    }

    /// Detects renamed directories by their children. If a child has kept its name but moved from a
    /// directory that is now missing to a new directory, the two directories are paired.
    fn pair_by_children(&mut self, index: &Index, items: &[Item]) {
        for (position, item) in items.iter().enumerate().rev() {
            if let (Some(entry), Some(parent)) = (self.entry_of[position], item.parent)
                && self.entry_of[parent].is_none()
                && let (old_parent, name) = split(&index.entries[entry].path)
                && name == split(&item.path).1
                && let Some(directory) = index.find_directory(old_parent)
                && self.item_of[directory].is_none()
            {
                self.pair(parent, directory);
            }
        }
    }
}

/// Whether `moved` looks like an editor's backup of `file`, judging by its directory and name.
fn is_backup(moved: &Item, file: &Item) -> bool {
    let name = split(&moved.path).1;
    let original = split(&file.path).1;
    let stem = original.rsplit_once('.').map_or(original, |(stem, _)| stem);
    moved.parent == file.parent
        && (name.starts_with(stem) || name.starts_with(['.', '~']) || name.ends_with(".tmp"))
}

fn unpaired(partners: &[Option<usize>]) -> impl Iterator<Item = usize> {
    (0..partners.len()).filter(|&position| partners[position].is_none())
}

fn last_names(path: &str, count: usize) -> Vec<&str> {
    path.rsplit('/').take(count).collect()
}
