//! Rename detection: pairs the files and directories found on disk (*items*) with index entries.
//!
//! The evidence for a pair is, strongest first: the same directory and name (for files), the same
//! inode together with a birth time or a matching content, identical content, and the same children
//! (for directories). An inode number alone is no evidence.
//!
//! A file's directory and name outrank its inode, because editors often save by renaming the old
//! file and writing a new one. The exception is an old file that was renamed to a name that does
//! not look like an editor's backup. That counts as a real rename.

use std::collections::{HashMap, HashSet};

use hub_core::BlobId;

use super::walk::{Item, Listing};
use crate::worktree::names::{join, split};
use crate::worktree::{Index, parallel};

/// A one-to-one pairing of the items found on disk with index entries. Files pair with files, symlinks
/// with symlinks, and directories with directories. Items and entries are identified by their positions in their
/// lists.
pub(super) struct Matching {
    pub(super) entry_of: Vec<Option<usize>>,
    pub(super) item_of: Vec<Option<usize>>,
    /// Whether the inode numbers seem to have changed since the index was written.
    pub(super) is_renumbered: bool,
    /// Whether each entry is in the scope of the scan. The others stay unpaired.
    pub(super) is_examined: Vec<bool>,
    is_item_link: Vec<bool>,
    is_entry_link: Vec<bool>,
}

/// The index entry of each file whose content has shown that it was moved, by the file's new path.
pub(super) type ProvenMoves = HashMap<String, usize>;

impl Matching {
    pub(super) fn new(
        index: &Index,
        listing: &Listing,
        proven_moves: &ProvenMoves,
        hash: impl Fn(&Item) -> Option<BlobId> + Sync,
    ) -> Self {
        let items = &listing.items;
        let mut matching = Self {
            is_examined: listing.examined_entries(index),
            entry_of: vec![None; items.len()],
            item_of: vec![None; index.entries.len()],
            is_renumbered: items.iter().any(|item| is_renumbered(index, item)),
            is_item_link: items.iter().map(|item| item.stat.is_link()).collect(),
            is_entry_link: index.entries.iter().map(|entry| entry.is_link()).collect(),
        };
        for (position, item) in items.iter().enumerate() {
            if let Some(&entry) = proven_moves.get(&item.path).filter(|_| !item.is_directory) {
                matching.pair(position, entry);
            }
        }

        matching.pair_by_inode(index, items, &hash);
        matching.pair_by_position(index, items);
        if matching.entry_of.contains(&None) && matching.missing().next().is_some() {
            matching.pair_by_content(index, items, hash);
            matching.pair_by_children(index, items);
            matching.pair_by_position(index, items);
        }
        matching
    }

    /// The positions of the entries that the scan has looked for, and that have no item.
    pub(super) fn missing(&self) -> impl Iterator<Item = usize> {
        unpaired(&self.item_of).filter(|&entry| self.is_examined[entry])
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
            && self
                .old_parent(index, &items[item])
                .map(|parent| (parent, split(&items[item].path).1))
                != Some(split(&index.entries[entry].path))
    }

    /// Whether `items[item]` and its parent directory are each paired with the index entry that has
    /// the same path. If so, the item has not moved, and the caller can skip comparing its old and
    /// new paths.
    fn is_in_place(&self, items: &[Item], item: usize) -> bool {
        let has_own_entry =
            |at: usize| items[at].tracked.is_some() && self.entry_of[at] == items[at].tracked;
        has_own_entry(item) && items[item].parent.is_none_or(has_own_entry)
    }

    /// The path that the item's directory has in the index, or `None` if the directory is new.
    pub(super) fn old_parent<'a>(&self, index: &'a Index, item: &Item) -> Option<&'a str> {
        match item.parent {
            None => Some(""),
            Some(parent) => Some(&index.entries[self.entry_of[parent]?].path),
        }
    }

    /// Pairs `item` with `entry`, and returns the item that was paired with `entry` before.
    fn pair(&mut self, item: usize, entry: usize) -> Option<usize> {
        if self.is_item_link[item] != self.is_entry_link[entry] {
            return None;
        }
        if let Some(previous) = self.entry_of[item].replace(entry) {
            self.item_of[previous] = None;
        }
        let displaced = self.item_of[entry].replace(item)?;
        self.entry_of[displaced] = None;
        Some(displaced)
    }

    /// Whether an entry with the inode of `item` is certainly the same file or directory.
    pub(super) fn is_inode_conclusive(&self, item: &Item) -> bool {
        item.stat.identity.has_birth_time() && !self.is_renumbered
    }

    fn pair_by_inode(
        &mut self,
        index: &Index,
        items: &[Item],
        hash: &impl Fn(&Item) -> Option<BlobId>,
    ) {
        let mut item_at = vec![None; index.entries.len()];
        for (position, item) in items.iter().enumerate() {
            let Some(entry) = item.tracked else { continue };
            item_at[entry] = Some(item);
            if index.entries[entry].stat.identity == item.stat.identity
                && self.is_inode_conclusive(item)
            {
                self.pair(position, entry);
            }
        }

        let mut missing: HashMap<_, _> = self
            .missing()
            .map(|position| (&index.entries[position], position))
            .map(|(entry, position)| ((entry.stat.identity, entry.is_directory()), position))
            .collect();
        let has_content_of = |item: &Item, entry: usize| {
            let entry = &index.entries[entry];
            entry
                .blob
                .is_some_and(|blob| item.stat.size == entry.stat.size && hash(item) == Some(blob))
        };
        // If both paths are free, `pair_by_content` finds such a move, and chooses better among
        // equal files.
        let is_unedited_move = |item: &Item, entry: usize| {
            item.tracked != Some(entry)
                && item.stat.size > 0
                && (item.tracked.is_some() || item_at[entry].is_some())
                && item_at[entry].is_none_or(|stayed| !has_content_of(stayed, entry))
                && has_content_of(item, entry)
                && item.tracked.is_none_or(|own| !has_content_of(item, own))
        };

        for (position, item) in items.iter().enumerate() {
            let key = (item.stat.identity, item.is_directory);
            if self.entry_of[position].is_none()
                && let Some(&entry) = missing.get(&key)
                && (self.is_inode_conclusive(item) || is_unedited_move(item, entry))
            {
                missing.remove(&key);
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
                    // The files have exchanged names with each other. Keep the pairing by inode, so
                    // that each file is recorded as renamed.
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
        let missing: Vec<_> = self
            .missing()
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

        // Among identical files, prefer a match of both the directory's name and the file's name,
        // then of the file's name alone.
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

/// Whether `item` looks unchanged at its path, apart from its inode number. Files that one checkout
/// has written can have equal birth times, so a birth time does not make up for that.
fn is_renumbered(index: &Index, item: &Item) -> bool {
    item.tracked.is_some_and(|entry| {
        let recorded = &index.entries[entry].stat;
        recorded.identity != item.stat.identity && recorded.resembles(&item.stat)
    })
}

/// Returns whether `new` has all of `old`, which makes up more than half of it. A changed line
/// rules that out, because separate files from one template differ in just a few lines. As in git,
/// the unit of comparison is a line, or 64 bytes of a longer line.
pub(super) fn is_extension(old: &[u8], new: &[u8]) -> bool {
    fn pieces(content: &[u8]) -> impl Iterator<Item = &[u8]> {
        let lines = content.split_inclusive(|&byte| byte == b'\n');
        lines.flat_map(|line| line.chunks(64))
    }
    let mut unmatched: HashMap<&[u8], usize> = HashMap::new();
    for piece in pieces(old) {
        *unmatched.entry(piece).or_default() += 1;
    }
    let mut shared = 0;
    for piece in pieces(new) {
        if let Some(count @ 1..) = unmatched.get_mut(piece) {
            *count -= 1;
            shared += piece.len();
        }
    }
    shared == old.len() && 2 * shared > new.len()
}

/// Whether `moved` looks like an editor's backup of `file`, judging by its directory and name.
fn is_backup(moved: &Item, file: &Item) -> bool {
    let name = split(&moved.path).1;
    let original = split(&file.path).1;
    let (stem, extension) = original.split_at(original.rfind('.').unwrap_or(original.len()));
    // `notes.bak` and `notes.txt.1` are backups of `notes.txt`, but `notes-2025.txt` and
    // `notes.old.txt` are not.
    let has_suffix = name.strip_prefix(stem).is_some_and(|rest| {
        rest.starts_with(['.', '~']) && (extension.is_empty() || !rest.ends_with(extension))
    });
    moved.parent == file.parent
        && (has_suffix || name.starts_with(['.', '~']) || name.ends_with(".tmp"))
}

fn unpaired(partners: &[Option<usize>]) -> impl Iterator<Item = usize> {
    (0..partners.len()).filter(|&position| partners[position].is_none())
}

fn last_names(path: &str, count: usize) -> Vec<&str> {
    path.rsplit('/').take(count).collect()
}
