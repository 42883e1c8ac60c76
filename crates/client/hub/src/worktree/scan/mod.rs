//! Compares the tree with the index, and records the differences.

mod directories;
mod ignored;
mod matching;
mod missing;
mod record;
mod returns;
mod scope;
mod walk;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use hub_core::{BlobId, Kind, NodeId, Tree};
use terminal::progress::Progress;

use self::matching::{Matching, ProvenMoves, is_extension};
use self::missing::{Findings, Missing, keep_marked_documents, skip_excluded_names};
pub use self::record::RecordOutcome;
pub use self::scope::Scope;
pub use self::walk::{IgnoredPath, SkipReason, SkippedPath};
use self::walk::{Item, Listing, walk};
use crate::file_time::FileTime;
use crate::worktree::directory::Cursor;
use crate::worktree::files::{open_regular, read_link, read_regular};
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{ancestors, fold_case, is_at_or_below, split};
use crate::worktree::privacy::{Privacy, Rule, Sighting, is_being_saved};
use crate::worktree::stat::Stat;
use crate::worktree::{Error, Index, Reason, Worktree, parallel, probes, stat};

/// The minimum number of deleted files that can count as a mass deletion.
const MIN_MASS_DELETION: usize = 10;

/// The size limit, in bytes, of the files whose similarity is examined.
const MAX_COMPARED_BYTES: u64 = 16 << 20;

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
    /// The file's content or executable bit changed, or the path became private or public.
    Modified,
    /// The directory or name changed.
    Renamed {
        /// The path in the index.
        from: String,
        /// Whether the content changed too.
        modified: bool,
    },
}

/// A file or directory that is in the folder, or that a recording would add. See [`Scan::paths`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScannedPath {
    /// `None` if the path is new.
    pub node: Option<NodeId>,
    /// Whether the disk or the folder has a directory at the path.
    pub is_directory: bool,
}

/// A path on disk that cannot be recorded. The repository already has several paths that differ
/// from it only in case, and this case-insensitive file system cannot hold them (hub §1.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedPath {
    /// The path on disk.
    pub path: String,
    /// The repository's paths that differ from `path` only in case, and are therefore not on disk.
    pub unmaterialized: Vec<String>,
}

/// How the content of a file on disk compares with the content that the index records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Same,
    /// Modified or new.
    Different,
    /// The file is unreadable, or the caller has postponed recording it or the new directory. Its
    /// last recorded state is kept.
    Skipped,
}

/// Deletions that may be an accident, and are recorded only once the user confirms them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the deletion of {deleted} of {total} files is not recorded yet. `hub sync --confirm-deletions` deletes \
     them on every device, and `hub restore .` brings them back here"
)]
pub struct MassDeletion {
    /// The number of deleted files.
    pub deleted: usize,
    /// The number of tracked files, including the deleted ones.
    pub total: usize,
}

/// The differences between the tree and an index.
pub struct Scan<'a> {
    worktree: &'a Worktree,
    index: &'a Index,
    rules: Privacy<'a>,
    started: SystemTime,
    listing: Listing,
    matching: Matching,
    proven_moves: ProvenMoves,
    /// Whether the disk stores permissions. It is probed on first use.
    stores_modes: OnceLock<bool>,
    /// The result of the content comparison for each item of `listing`.
    contents: Vec<Content>,
    missing: Missing<'a>,
    /// The nodes that the user has moved into an excluded directory, or to a path that waits for
    /// `hub unignore`. They keep their recorded place.
    moved_aside: HashSet<NodeId>,
    /// The items that have become public while the folder marks them private.
    opened: HashSet<usize>,
    /// Whether deletions are left unrecorded.
    postpones_deletions: bool,
    /// See [`Index::is_deletion_pending`].
    needs_confirmation: bool,
    /// Whether a recording leaves files out as [`SkipReason::Truncated`].
    pub spares_truncated: bool,
}

impl Worktree {
    /// Compares the tree with `index`.
    pub fn scan<'a>(&'a self, index: &'a Index) -> Result<Scan<'a>, Error> {
        Scan::new(self, index, &Scope::ALL, ProvenMoves::new())
    }

    /// Like [`scan`](Self::scan), but assumes that nothing has changed outside `scope`.
    pub fn scan_within<'a>(&'a self, index: &'a Index, scope: &Scope) -> Result<Scan<'a>, Error> {
        let scan = Scan::new(self, index, &scope.for_index(index), ProvenMoves::new())?;
        if scan.needs_full_scan() {
            return self.scan(index);
        }
        Ok(scan)
    }

    /// Saves `rules`, after holding the paths that only the previous scan's rules ignore.
    pub(super) fn settle<'a>(
        &self,
        mut rules: Privacy<'a>,
        index: &Index,
    ) -> Result<Privacy<'a>, Error> {
        if rules.awaits_scan() {
            let listing = walk(self.root(), index, &Scope::ALL, &mut rules)?;
            rules.settle(&listing.sightings, true, index);
        } else {
            rules.adopt_current_rules();
        }
        rules.save()?;
        Ok(rules)
    }

    /// Returns the stat of each entry of `index`, or `None` if the entry is not on disk.
    pub(super) fn find_entries(&self, index: &Index) -> Result<Vec<Option<Stat>>, Error> {
        let mut rules = Privacy::load(self, index)?;
        let mut stats = vec![None; index.entries.len()];
        for item in walk(self.root(), index, &Scope::ALL, &mut rules)?.items {
            if let Some(entry) = item.tracked {
                stats[entry] = Some(item.stat);
            }
        }
        Ok(stats)
    }
}

impl<'a> Scan<'a> {
    fn new(
        worktree: &'a Worktree,
        index: &'a Index,
        scope: &Scope,
        mut proven_moves: ProvenMoves,
    ) -> Result<Self, Error> {
        let _progress = Progress::activity("Scanning");
        let started = SystemTime::now();
        let mut rules = Privacy::load(worktree, index)?;
        let mut listing = walk(worktree.root(), index, scope, &mut rules)?;
        let new = listing.items.iter().filter(|item| item.tracked.is_none());
        let ignored = listing.ignored.iter().filter(|at| {
            at.rule == Rule::Git && rules.depends_on_repository(&at.path, at.is_directory)
        });
        let paths = new.map(|item| &item.path).chain(ignored.map(|at| &at.path));
        let directories: HashSet<&str> = paths.map(|path| split(path).0).collect();
        if rules.refresh(directories.into_iter()) {
            listing = walk(worktree.root(), index, scope, &mut rules)?;
        }

        let pair = |listing: &Listing, proven_moves: &ProvenMoves| {
            Matching::new(index, listing, proven_moves, |item| {
                hash(worktree, item).ok()
            })
        };
        let mut matching = pair(&listing, &proven_moves);
        if keep_marked_documents(worktree, index, &mut listing, &matching, &mut proven_moves)? {
            matching = pair(&listing, &proven_moves);
        }
        let moved_aside = skip_excluded_names(worktree, index, &mut listing, &matching);
        if moved_aside.is_some() {
            matching = pair(&listing, &proven_moves);
        }

        let mut scan = Self {
            worktree,
            index,
            rules,
            started,
            listing,
            matching,
            proven_moves,
            stores_modes: OnceLock::new(),
            contents: Vec::new(),
            missing: Missing::default(),
            moved_aside: moved_aside.unwrap_or_default(),
            opened: HashSet::new(),
            postpones_deletions: false,
            spares_truncated: false,
            needs_confirmation: false,
        };

        scan.spare_moves_to_waiting_paths();
        scan.compare_contents();
        scan.skip_unreadable_directories();
        scan.skip_held_contents();
        scan.skip_open_journals()?;
        scan.missing = scan.findings().classify(false);
        scan.listing.skipped.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(scan)
    }

    /// Finds further moves on a disk whose inode numbers prove nothing: a file that has taken the
    /// place of another tracked file, and a file that has kept its inode number and only gained
    /// lines. `read_recorded` returns a recorded content, if this device has it. Call this before
    /// the other methods that change the scan.
    pub fn detect_moves_by_content(
        &mut self,
        mut read_recorded: impl FnMut(BlobId) -> Option<Vec<u8>>,
    ) -> Result<(), Error> {
        let is_changed = |item: usize| self.contents[item] == Content::Different;
        let entries = self.index.entries.iter().enumerate();
        let departed: Vec<(usize, &Entry)> = entries
            .filter(|&(position, _)| self.matching.is_examined[position])
            .filter(|&(position, _)| self.matching.item_of[position].is_none_or(is_changed))
            .collect();

        let mut by_identity = HashMap::new();
        let mut by_content = HashMap::new();
        let mut sizes = HashSet::new();
        for (position, entry) in departed {
            by_identity.insert(entry.stat.identity, position);
            by_content.insert(entry.blob, position);
            sizes.insert(entry.stat.size);
        }

        let mut moves = ProvenMoves::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            if !is_changed(position) || self.matching.is_inode_conclusive(item) {
                continue;
            }
            let own = self.matching.entry_of[position];
            if own.is_some()
                && item.stat.size > 0
                && sizes.contains(&item.stat.size)
                && let Ok(blob) = hash(self.worktree, item)
                && let Some(source) = by_content.remove(&Some(blob))
            {
                moves.insert(item.path.clone(), source);
            } else if item.stat.size <= MAX_COMPARED_BYTES
                && let Some(&source) = by_identity.get(&item.stat.identity)
                && own != Some(source)
                && let path = self.worktree.root().join(&item.path)
                && let Ok(content) = read_regular(&path, MAX_COMPARED_BYTES)
            {
                let mut extends = |entry: &Entry| {
                    let blob = entry.blob.filter(|_| entry.stat.size <= MAX_COMPARED_BYTES);
                    let recorded = blob.and_then(&mut read_recorded);
                    recorded.is_some_and(|recorded| is_extension(&recorded, &content))
                };
                if extends(&self.index.entries[source])
                    && !self.entry(position).is_some_and(extends)
                {
                    moves.insert(item.path.clone(), source);
                }
            }
        }

        if !moves.is_empty() {
            *self = Scan::new(self.worktree, self.index, &Scope::ALL, moves)?;
        }
        Ok(())
    }

    /// The unrecorded changes, sorted by path.
    pub fn changes(&self) -> Vec<Change> {
        let items = &self.listing.items;
        let present = items.iter().enumerate().filter_map(|(position, item)| {
            let modified =
                self.contents[position] == Content::Different || self.is_mode_changed(position);
            let kind = match self.matching.entry_of[position] {
                None if self.contents[position] == Content::Skipped => return None,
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

        let deleted = self.missing.deleted.iter().map(|entry| Change {
            path: entry.path.clone(),
            kind: ChangeKind::Deleted,
            is_directory: entry.is_directory(),
        });

        let mut changes: Vec<_> = present.chain(deleted).collect();
        changes.sort();
        changes
    }

    /// Returns the old and the new path of each renamed directory.
    pub fn renamed_directories(&self) -> Vec<(String, String)> {
        let items = &self.listing.items;
        let renamed = items.iter().enumerate().filter_map(|(position, item)| {
            let entry = self.matching.entry_of[position].filter(|_| item.is_directory)?;
            self.matching
                .is_moved(self.index, items, position, entry)
                .then(|| (self.index.entries[entry].path.clone(), item.path.clone()))
        });
        renamed.collect()
    }

    /// Returns the paths on disk that are tracked or new, and the other paths of `base`, such as
    /// deleted and excluded ones. All paths reflect the unrecorded renames. `base` is the version
    /// that is checked out.
    pub fn paths(&self, base: &Tree) -> BTreeMap<String, ScannedPath> {
        let is_live = |node: &NodeId| base.node(*node).is_some_and(|node| node.live);
        let mut paths = BTreeMap::new();
        let mut found = HashSet::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            let entry = self.entry(position);
            found.extend(entry.map(|entry| (entry.path.as_str(), entry.node)));
            let scanned = ScannedPath {
                node: entry.map(|entry| entry.node).filter(is_live),
                is_directory: item.is_directory,
            };
            paths.insert(item.path.clone(), scanned);
        }

        let findings = self.findings();
        let projection = base.projection();
        for (path, entry) in projection.iter() {
            if found.contains(&(path, entry.node)) {
                continue;
            }
            let scanned = paths
                .entry(findings.current_path(path))
                .or_insert(ScannedPath {
                    node: None,
                    is_directory: false,
                });
            if scanned.node.is_none() {
                scanned.node = Some(entry.node);
                scanned.is_directory |= entry.kind == Kind::Directory;
            }
        }
        paths
    }

    /// The total size in bytes of the new and modified files.
    pub fn changed_bytes(&self) -> u64 {
        let items = self.listing.items.iter().zip(&self.contents);
        let changed = items.filter(|(_, content)| **content == Content::Different);
        changed.fold(0, |total, (item, _)| total.saturating_add(item.stat.size))
    }

    /// The number of deleted files, including those in deleted directories.
    pub fn deleted_files(&self) -> usize {
        self.missing.deleted_files
    }

    /// The paths that the user has deleted since the last recording, and that stay in the folder
    /// for `reason`: [`Reason::IgnoredAndDeleted`], or [`Reason::Missing`] if the folder has more
    /// there than this device had.
    pub fn spared(&self, reason: Reason) -> Vec<String> {
        let spared = self
            .missing
            .spared
            .iter()
            .filter(|(_, cause)| *cause == reason);
        spared
            .map(|(entry, _)| self.findings().current_path(&entry.path))
            .collect()
    }

    /// Returns the counts of deleted and tracked files if the deletions need the user's
    /// confirmation, and otherwise `None`. They need it if most files are deleted, a mount point is
    /// deleted, or earlier deletions are still unconfirmed.
    ///
    /// `recent` is the number of files whose deletion was recorded shortly before this scan. They
    /// count toward "most files", because the same shell command probably deleted them.
    pub fn mass_deletion(&self, recent: usize) -> Option<MassDeletion> {
        let deleted = self.deleted_files();
        let total = self.index.files().count();
        let is_most =
            deleted + recent >= MIN_MASS_DELETION && 2 * (deleted + recent) > total + recent;
        let has_mount = |entry: &&Entry| {
            let mut mounts = self.index.mounts.iter();
            mounts.any(|mount| is_at_or_below(mount, &entry.path))
        };
        (deleted > 0
            && (is_most
                || self.index.is_deletion_pending
                || self.missing.deleted.iter().any(has_mount)))
        .then_some(MassDeletion { deleted, total })
    }

    /// Leaves all deletions unrecorded until the user confirms them.
    pub fn postpone_unconfirmed_deletions(&mut self) {
        self.needs_confirmation = true;
        self.postpone_deletions();
    }

    /// Leaves all deletions to the next recording.
    pub fn postpone_deletions(&mut self) {
        self.postpones_deletions = true;
        self.missing = self.findings().classify(true);
    }

    /// Leaves the new paths and the edits that `is_selected` accepts to a later recording. Renames
    /// are still recorded, and so is a new directory that a rename needs. Returns whether it has
    /// postponed any.
    pub fn postpone_contents(&mut self, is_selected: impl Fn(&str) -> bool) -> bool {
        let mut has_postponed = false;
        let items = &self.listing.items;
        let mut has_recorded_child = vec![false; items.len()];
        for (position, item) in items.iter().enumerate().rev() {
            let is_new = self.matching.entry_of[position].is_none();
            let is_changed = is_new || self.contents[position] == Content::Different;
            if is_changed && !has_recorded_child[position] && is_selected(&item.path) {
                self.contents[position] = Content::Skipped;
                has_postponed = true;
            }
            if let Some(parent) = item.parent {
                has_recorded_child[parent] |=
                    !is_new || self.contents[position] != Content::Skipped;
            }
        }
        has_postponed
    }

    /// Leaves a new or modified file unrecorded if `is_deferred` returns true for its path, its
    /// size in bytes and the time since its last change.
    pub fn defer(&mut self, mut is_deferred: impl FnMut(&str, u64, Duration) -> bool) {
        for (item, content) in self.listing.items.iter().zip(&mut self.contents) {
            if *content == Content::Different
                && is_deferred(&item.path, item.stat.size, item.stat.age())
            {
                *content = Content::Skipped;
            }
        }
    }

    /// Returns the index without the entries that are gone from the disk and whose path
    /// `is_selected` accepts. A checkout from the returned index writes those files again. Also
    /// returns their paths.
    pub fn index_without_deleted(
        &self,
        is_selected: impl Fn(&str) -> bool,
    ) -> (Index, Vec<String>) {
        let unseen: HashSet<_> = self.missing.unseen.iter().map(|entry| entry.node).collect();
        let missing = self
            .missing_entries()
            .filter(|entry| is_selected(&entry.path));
        let gone: HashSet<_> = missing
            .map(|entry| entry.node)
            .filter(|node| !unseen.contains(node))
            .collect();

        let mut index = self.index.clone();
        let removed = index
            .entries
            .extract_if(.., |entry| gone.contains(&entry.node));
        let mut paths: Vec<String> = removed.map(|entry| entry.path).collect();

        let ignored = self.index.paths_with(Reason::IgnoredAndDeleted);
        let selected = ignored.filter(|path| is_selected(path));
        let needed: HashSet<&str> = selected.flat_map(ancestors).collect();
        let released = index.unmaterialized.extract_if(.., |(path, reason)| {
            *reason == Reason::IgnoredAndDeleted && needed.contains(path.as_str())
        });
        paths.extend(released.map(|(path, _)| path));

        index
            .unmaterialized
            .extend(paths.iter().map(|path| (path.clone(), Reason::Missing)));
        index.remember_modes(self.index);
        (index, paths)
    }

    /// Returns the path, node and content of each file on disk that is tracked or would be
    /// recorded. The node is `None` for a new file, and the content is `None` for a new or modified
    /// file.
    pub fn files(&self) -> impl Iterator<Item = (&str, Option<NodeId>, Option<BlobId>)> {
        let items = self.listing.items.iter().enumerate();
        let present = items
            .filter(|(_, item)| !item.is_directory)
            .map(|(position, item)| {
                let entry = self.entry(position);
                let same = entry.filter(|_| self.contents[position] != Content::Different);
                (
                    item.path.as_str(),
                    entry.map(|entry| entry.node),
                    same.and_then(|entry| entry.blob),
                )
            });
        let unseen = self
            .missing
            .unseen
            .iter()
            .chain(self.unexamined_entries())
            .filter(|entry| !entry.is_directory());
        present.chain(unseen.map(|entry| (entry.path.as_str(), Some(entry.node), entry.blob)))
    }

    /// Returns the path and the content of each readable new file whose size in bytes `is_selected`
    /// accepts.
    pub fn hash_new_files(&self, is_selected: impl Fn(u64) -> bool) -> Vec<(&str, BlobId)> {
        let items = self.listing.items.iter().zip(&self.matching.entry_of);
        let new: Vec<&Item> = items
            .filter(|(item, entry)| {
                entry.is_none()
                    && !item.is_directory
                    && !item.stat.is_link()
                    && is_selected(item.stat.size)
            })
            .map(|(item, _)| item)
            .collect();
        let hashes = parallel::map(&new, |item| hash(self.worktree, item).ok());
        let files = new.into_iter().zip(hashes);
        files
            .filter_map(|(item, blob)| Some((item.path.as_str(), blob?)))
            .collect()
    }

    /// Returns an index that treats the current contents of all tracked paths as recorded. A checkout
    /// that starts from this index overwrites unrecorded changes.
    pub(super) fn index_of_disk(self) -> Result<Index, Error> {
        let mut entries = Vec::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            let Some(tracked) = item.tracked else {
                continue;
            };
            let blob = match self.contents[position] {
                Content::Same => self.entry(position).and_then(|entry| entry.blob),
                _ => Some(hash(self.worktree, item).map_err(Error::io(&item.path))?),
            };
            let stat = item.stat.cached_at(self.started);
            entries.push(Entry {
                path: item.path.clone(),
                node: self.index.entries[tracked].node,
                blob,
                form: match self.index.entries[tracked].form {
                    Form::WrittenLink => Form::WrittenLink,
                    _ => Form::new(stat.is_link(), stat.executable),
                },
                stat,
            });
        }

        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Index {
            entries,
            kept: self.listing.kept,
            ..Index::default()
        })
    }

    /// The listed paths at which the index has nothing, parents first.
    pub(super) fn untracked_paths(&self) -> impl DoubleEndedIterator<Item = &str> {
        let untracked = self
            .listing
            .items
            .iter()
            .filter(|item| item.tracked.is_none());
        untracked.map(|item| item.path.as_str())
    }

    /// The paths that cannot be recorded, sorted.
    pub fn skipped(&self) -> &[SkippedPath] {
        &self.listing.skipped
    }

    /// The paths that make [`Self::record`] fail, sorted.
    pub fn blocked(&self) -> Vec<BlockedPath> {
        let mut clashes: HashMap<_, Vec<_>> = HashMap::new();
        for path in self.index.paths_with(Reason::CaseClash) {
            clashes
                .entry(fold_case(path))
                .or_default()
                .push(path.to_owned());
        }

        let untracked = self.untracked_paths().take_while(|_| !clashes.is_empty());
        let mut blocked: Vec<_> = untracked
            .filter_map(|path| {
                let unmaterialized = clashes.get(&fold_case(path))?.clone();
                Some(BlockedPath {
                    path: path.to_owned(),
                    unmaterialized,
                })
            })
            .collect();
        blocked.sort_by(|a, b| a.path.cmp(&b.path));
        blocked
    }

    /// Scans the tree again, to confirm the deletions and renames in `changes`. A scan is not
    /// atomic, so it can miss a file that is being saved or moved, and wrongly report that file as
    /// deleted. Returns the unconfirmed paths: those on whose deletion or rename the two scans
    /// disagree, and those that an editor is saving.
    pub(super) fn unconfirmed(&self, changes: &[Change]) -> Result<BTreeSet<String>, Error> {
        let first = self.departures(changes);
        if first.is_empty() {
            return Ok(BTreeSet::new());
        }
        let saving = first
            .iter()
            .filter(|(path, _)| is_being_saved(self.worktree.root(), path));
        let mut paths: BTreeSet<_> = saving.map(|(path, _)| path.clone()).collect();
        let proven_moves = self.proven_moves.clone();
        let mut second = Scan::new(self.worktree, self.index, &Scope::ALL, proven_moves)?;
        if self.postpones_deletions {
            second.postpone_unconfirmed_deletions();
        }
        let changes = second.changes();
        paths.extend(
            first
                .symmetric_difference(&second.departures(&changes))
                .map(|(path, _)| path.clone()),
        );
        Ok(paths)
    }

    /// Returns each tracked path that is gone, with its new path if it was renamed.
    fn departures(&self, changes: &[Change]) -> BTreeSet<(String, Option<String>)> {
        let recorded = changes.iter().filter_map(|change| match &change.kind {
            ChangeKind::Deleted => Some((change.path.clone(), None)),
            ChangeKind::Renamed { from, .. } => Some((from.clone(), Some(change.path.clone()))),
            ChangeKind::Added | ChangeKind::Modified => None,
        });
        let spared = self.missing.spared.iter();
        recorded
            .chain(spared.map(|(entry, _)| (entry.path.clone(), None)))
            .collect()
    }

    /// The index entry that is paired with the file or directory at position `item` of the listing.
    /// Returns `None` if that file or directory is new.
    fn entry(&self, item: usize) -> Option<&'a Entry> {
        self.matching.entry_of[item].map(|entry| &self.index.entries[entry])
    }

    fn is_mode_changed(&self, item: usize) -> bool {
        self.is_executable_changed(item) || self.is_access_changed(item)
    }

    /// Whether the executable bit of a tracked file has changed on disk, and differs from the
    /// recorded one.
    fn is_executable_changed(&self, item: usize) -> bool {
        let executable = self.listing.items[item].stat.executable;
        self.contents[item] != Content::Skipped
            && self.entry(item).is_some_and(|old| {
                ![old.stat.executable, old.is_executable()].contains(&executable)
            })
            && self.stores_modes()
    }

    /// Whether the user has made a tracked path private, or has made a private one public. A mode
    /// in between, such as 640, changes nothing on the other devices.
    fn is_access_changed(&self, item: usize) -> bool {
        let new = self.listing.items[item].stat;
        let is_changed = |old: &Entry| match old.stat.is_private() {
            Some(true) => new.is_public(old.is_directory()) == Some(true),
            Some(false) => new.is_private() == Some(true) || self.opened.contains(&item),
            None => false,
        };
        self.contents[item] != Content::Skipped
            && self.entry(item).is_some_and(is_changed)
            && self.stores_modes()
    }

    /// Finds the paths that have become public in steps. The index has only their last mode, so this
    /// needs `base`, the version that is checked out.
    pub fn detect_lifts(&mut self, base: &Tree) {
        let items = self.listing.items.iter().enumerate();
        let opened = items.filter(|(position, item)| {
            self.entry(*position).is_some_and(|old| {
                old.stat.is_public(old.is_directory()) == Some(false)
                    && item.stat.is_public(old.is_directory()) == Some(true)
                    && base.node(old.node).is_some_and(|node| node.private)
            })
        });
        self.opened = opened.map(|(position, _)| position).collect();
    }

    fn stores_modes(&self) -> bool {
        *self
            .stores_modes
            .get_or_init(|| probes::stores_modes(self.worktree))
    }

    /// The index entries for which the scan found no file or directory on disk, even under another
    /// name.
    fn missing_entries(&self) -> impl Iterator<Item = &'a Entry> {
        let positions = self.matching.missing();
        positions.map(|entry| &self.index.entries[entry])
    }

    /// The index entries that are outside the scope of the scan, sorted.
    fn unexamined_entries(&self) -> impl Iterator<Item = &'a Entry> {
        let entries = self.index.entries.iter().zip(&self.matching.is_examined);
        entries.filter_map(|(entry, is_examined)| (!is_examined).then_some(entry))
    }

    /// Whether a tracked file or directory has left its path.
    fn has_departures(&self) -> bool {
        !self.moved_aside.is_empty() || !self.departures(&self.changes()).is_empty()
    }

    /// Returns each size and modification time that several different files without a birth time
    /// share. Some drivers number inodes by path, so the metadata does not change if such files
    /// exchange their names.
    fn lookalikes(&self) -> HashSet<(u64, FileTime)> {
        let mut first = HashMap::new();
        let mut shared = HashSet::new();
        for entry in &self.index.entries {
            if !entry.is_directory() && !entry.stat.identity.has_birth_time() {
                let key = (entry.stat.size, entry.stat.modified());
                if *first.entry(key).or_insert(entry.blob) != entry.blob {
                    shared.insert(key);
                }
            }
        }
        shared
    }

    /// Skips the journals of a database that is in use. They would damage another device's copy of
    /// the database.
    fn skip_open_journals(&mut self) -> Result<(), Error> {
        let mut cursor = Cursor::new(self.worktree.root()).map_err(Error::io("."))?;
        for position in 0..self.listing.items.len() {
            let path = &self.listing.items[position].path;
            if self.contents[position] == Content::Different && cursor.is_open_journal(path) {
                self.contents[position] = Content::Skipped;
                self.listing.skip(path.clone(), SkipReason::InUse);
            }
        }
        Ok(())
    }

    fn compare_contents(&mut self) {
        let lookalikes = self.lookalikes();
        let mut uncertain = Vec::new();
        for (position, item) in self.listing.items.iter().enumerate() {
            let content = match self.entry(position) {
                _ if item.is_directory => Content::Same,
                // Different files can have equal metadata, so it vouches only for the file at the
                // entry's path.
                Some(entry)
                    if entry.stat == item.stat
                        && entry.path == item.path
                        && !self.matching.is_renumbered
                        && !lookalikes.contains(&(item.stat.size, item.stat.modified())) =>
                {
                    Content::Same
                }
                Some(entry) if entry.stat.size == item.stat.size => {
                    uncertain.push((position, entry.blob));
                    Content::Same
                }
                _ => Content::Different,
            };
            self.contents.push(content);
        }

        let progress = Progress::files("Scanning");
        progress.set(0, uncertain.len() as u64);
        let hashes = parallel::map(&uncertain, |&(item, _)| {
            progress.advance(1);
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
                    Content::Skipped
                }
            };
        }
    }

    /// Leaves out the new directories that cannot be listed. They would look empty elsewhere.
    fn skip_unreadable_directories(&mut self) {
        let skipped = self.listing.skipped.iter();
        let unreadable =
            skipped.filter(|at| matches!(at.reason, SkipReason::UnreadableDirectory(_)));
        let unreadable: HashSet<&str> = unreadable.map(|at| at.path.as_str()).collect();
        for (position, item) in self.listing.items.iter().enumerate() {
            if self.matching.entry_of[position].is_none() && unreadable.contains(&*item.path) {
                self.contents[position] = Content::Skipped;
            }
        }
    }

    fn skip_held_contents(&mut self) {
        for position in 0..self.listing.items.len() {
            let path = &self.listing.items[position].path;
            let is_held = self.entry(position).is_some_and(|entry| {
                self.rules.holds_edits(path) || self.rules.holds_edits(&entry.path)
            });
            if !is_held {
                continue;
            }
            let path = path.clone();
            if self.contents[position] == Content::Different {
                self.contents[position] = Content::Skipped;
                self.listing.skip(path.clone(), SkipReason::HeldBack);
            }
            let identity = self.listing.items[position].stat.identity;
            self.listing
                .sightings
                .push(Sighting::of_held_file(&path, identity));
        }
    }

    fn findings(&self) -> Findings<'a, '_> {
        Findings {
            index: self.index,
            rules: &self.rules,
            listing: &self.listing,
            matching: &self.matching,
            moved_aside: &self.moved_aside,
        }
    }
}

fn hash(worktree: &Worktree, item: &Item) -> io::Result<BlobId> {
    let path = worktree.root().join(&item.path);
    if item.stat.is_link() {
        return Ok(BlobId::of(&read_link(&path)?));
    }
    stat::hash(&open_regular(&path)?)
}
