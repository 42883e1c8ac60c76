//! Compares the tree with the index.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;
use std::time::SystemTime;

use hub_core::BlobId;

use super::directory::open_regular;
use super::ignore_rules::is_being_saved;
use super::index::Entry;
use super::matching::Matching;
use super::names::{fold_case, join, split};
use super::walk::{Ignored, Item, Listing, SkipReason, Skipped, walk};
use super::{Error, Index, Reason, Worktree, parallel, stat};

/// An unrecorded change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The path on disk or, for a deletion, in the index.
    pub path: String,
    /// The kind of change.
    pub kind: ChangeKind,
    /// Whether the path is a directory. Its deletion or rename includes its contents.
    pub is_directory: bool,
}

/// The kind of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// The path is gone.
    Deleted,
    /// The path is new.
    Added,
    /// The file's content changed.
    Modified,
    /// The directory or name changed.
    Renamed {
        /// The path in the index.
        from: String,
        /// Whether the content changed too.
        modified: bool,
    },
}

/// A path on disk that folds onto a case clash, and cannot be recorded (hub §1.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The path on disk.
    pub path: String,
    /// The clashing paths.
    pub unmaterialized: Vec<String>,
}

/// How an item's content compares with its entry's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Same,
    /// Modified or new.
    Different,
    Unreadable,
}

/// The differences between the tree and an index.
pub struct Scan<'a> {
    pub(super) worktree: &'a Worktree,
    pub(super) index: &'a Index,
    pub(super) started: SystemTime,
    pub(super) listing: Listing,
    pub(super) matching: Matching,
    /// One per item.
    pub(super) contents: Vec<Content>,
    /// The top-most deleted entries.
    pub(super) deleted: Vec<&'a Entry>,
    /// Entries that may still exist at or below skipped paths, at their current paths.
    pub(super) unseen: Vec<Entry>,
}

impl<'a> Scan<'a> {
    pub(super) fn new(worktree: &'a Worktree, index: &'a Index) -> Result<Self, Error> {
        let started = SystemTime::now();
        let listing = walk(worktree.root(), index)?;
        let matching = Matching::new(index, &listing.items, |item| hash(worktree, item).ok());
        let mut scan = Self {
            worktree,
            index,
            started,
            listing,
            matching,
            contents: Vec::new(),
            deleted: Vec::new(),
            unseen: Vec::new(),
        };
        scan.compare_contents();
        scan.classify_missing_entries();
        scan.listing.skipped.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(scan)
    }

    /// The unrecorded changes, sorted by path.
    pub fn changes(&self) -> Vec<Change> {
        let items = &self.listing.items;
        let present = items.iter().enumerate().filter_map(|(position, item)| {
            let modified = self.contents[position] == Content::Different;
            let kind = match self.matching.entry_of[position] {
                None => ChangeKind::Added,
                Some(entry) if self.matching.is_moved(self.index, items, position, entry) => {
                    let from = self.index.entries[entry].path.clone();
                    ChangeKind::Renamed { from, modified }
                }
                Some(_) if modified => ChangeKind::Modified,
                Some(_) => return None,
            };
            Some(Change {
                path: item.path.clone(),
                kind,
                is_directory: item.is_directory,
            })
        });
        let deleted = self.deleted.iter().map(|entry| Change {
            path: entry.path.clone(),
            kind: ChangeKind::Deleted,
            is_directory: entry.is_directory(),
        });
        let mut changes: Vec<_> = present.chain(deleted).collect();
        changes.sort();
        changes
    }

    /// The untracked ignored paths, sorted.
    pub fn ignored(&self) -> &[Ignored] {
        &self.listing.ignored
    }

    /// The tracked paths that match an ignore rule, sorted.
    pub fn tracked_but_ignored(&self) -> Vec<&str> {
        let items = self.listing.items.iter().filter(|item| item.rule.is_some());
        let mut paths: Vec<_> = items.map(|item| item.path.as_str()).collect();
        paths.sort_unstable();
        paths
    }

    /// The paths that cannot be recorded, sorted.
    pub fn skipped(&self) -> &[Skipped] {
        &self.listing.skipped
    }

    /// The paths that make [`Self::record`] fail, sorted.
    pub fn blocked(&self) -> Vec<Blocked> {
        let mut clashes: HashMap<_, Vec<_>> = HashMap::new();
        for (path, _) in self
            .index
            .unmaterialized()
            .filter(|(_, reason)| *reason == Reason::CaseClash)
        {
            clashes
                .entry(fold_case(path))
                .or_default()
                .push(path.to_owned());
        }
        let untracked = self
            .listing
            .items
            .iter()
            .filter(|item| !clashes.is_empty() && item.tracked.is_none());
        let mut blocked: Vec<_> = untracked
            .filter_map(|item| {
                let unmaterialized = clashes.get(&fold_case(&item.path))?.clone();
                Some(Blocked {
                    path: item.path.clone(),
                    unmaterialized,
                })
            })
            .collect();
        blocked.sort_by(|a, b| a.path.cmp(&b.path));
        blocked
    }

    /// The deleted and renamed paths that a second scan does not confirm. A walk is not atomic, so it can miss a
    /// path that is being saved or moved.
    pub(super) fn unconfirmed(&self, changes: &[Change]) -> Result<BTreeSet<String>, Error> {
        fn departures(changes: &[Change]) -> BTreeSet<(&String, Option<&String>)> {
            changes
                .iter()
                .filter_map(|change| match &change.kind {
                    ChangeKind::Deleted => Some((&change.path, None)),
                    ChangeKind::Renamed { from, .. } => Some((from, Some(&change.path))),
                    ChangeKind::Added | ChangeKind::Modified => None,
                })
                .collect()
        }
        let first = departures(changes);
        if first.is_empty() {
            return Ok(BTreeSet::new());
        }
        let saving = first
            .iter()
            .filter(|(path, _)| is_being_saved(self.worktree.root(), path));
        let mut paths: BTreeSet<_> = saving.map(|&(path, _)| path.clone()).collect();
        let changes = Scan::new(self.worktree, self.index)?.changes();
        paths.extend(
            first
                .symmetric_difference(&departures(&changes))
                .map(|&(path, _)| path.clone()),
        );
        Ok(paths)
    }

    /// The entry that is paired with an item.
    pub(super) fn entry(&self, item: usize) -> Option<&'a Entry> {
        self.matching.entry_of[item].map(|entry| &self.index.entries[entry])
    }

    fn compare_contents(&mut self) {
        let mut uncertain = Vec::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            let content = match self.entry(position) {
                _ if item.is_directory => Content::Same,
                Some(entry) if entry.stat == item.stat => Content::Same,
                Some(entry) if entry.stat.size == item.stat.size => {
                    uncertain.push((position, entry.blob));
                    Content::Same
                }
                _ => Content::Different,
            };
            self.contents.push(content);
        }
        let hashes = parallel::map(&uncertain, |&(item, _)| {
            hash(self.worktree, &self.listing.items[item])
        });
        for ((item, recorded), hash) in uncertain.into_iter().zip(hashes) {
            self.contents[item] = match hash {
                Ok(blob) if Some(blob) == recorded => Content::Same,
                Ok(_) => Content::Different,
                Err(error) => {
                    let path = self.listing.items[item].path.clone();
                    self.listing
                        .skip(path, SkipReason::Unreadable(error.kind()));
                    Content::Unreadable
                }
            };
        }
    }

    fn classify_missing_entries(&mut self) {
        let index = self.index;
        let skipped: HashSet<_> = self
            .listing
            .skipped
            .iter()
            .map(|skipped| skipped.path.as_str())
            .collect();
        let mut unseen_directories: HashMap<&str, String> = HashMap::new();
        for (entry, _) in index
            .entries
            .iter()
            .zip(&self.matching.item_of)
            .filter(|(_, item)| item.is_none())
        {
            let (parent, name) = split(&entry.path);
            let parent_on_disk = match index.find(parent, true) {
                None => Some(""),
                Some(parent) => {
                    self.matching.item_of[parent].map(|item| self.listing.items[item].path.as_str())
                }
            };
            let path = match (parent_on_disk, unseen_directories.get(parent)) {
                (Some(parent), _)
                    if skipped.contains(parent) || skipped.contains(&*join(parent, name)) =>
                {
                    join(parent, name)
                }
                (Some(_), _) => {
                    self.deleted.push(entry);
                    continue;
                }
                (None, Some(parent)) => join(parent, name),
                (None, None) => continue,
            };
            if entry.is_directory() {
                unseen_directories.insert(&entry.path, path.clone());
            }
            self.unseen.push(Entry {
                path,
                ..entry.clone()
            });
        }
    }
}

pub(super) fn hash(worktree: &Worktree, item: &Item) -> io::Result<BlobId> {
    stat::hash(&open_regular(&worktree.root().join(&item.path))?)
}
