//! Records the changes that a scan found: turns them into operations on the repository's file tree
//! (ops), and builds the next index.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashSet};
use std::io::{self, Read};
use std::time::SystemTime;

use hub_core::{BlobId, Draft, DraftError, Frontier, Kind, NodeId, ROOT, Tree};

use super::Content;
use super::walk::Item;
use super::{Scan, Scope, SkipReason, SkippedPath};
use crate::file_time::FileTime;
use crate::worktree::directory::Cursor;
use crate::worktree::files::is_mount_point;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::split;
use crate::worktree::stat::Stat;
use crate::worktree::writers::{OpenFiles, awaits_content};
use crate::worktree::{BoxError, Error, Index, Reason, Target};

/// The result of [`Scan::record`].
#[derive(Debug)]
pub struct RecordOutcome {
    /// The index to use once the recorded changes are committed. Even if nothing changed, its
    /// cached metadata may be newer than the old index's.
    ///
    /// The changes may alter the suffixes that distinguish files with the same name. The caller
    /// should therefore check out this index's version afterwards (hub §1.5).
    pub index: Index,
    /// The paths that could not be recorded, including those that the scan had already skipped.
    pub skipped: Vec<SkippedPath>,
    /// The modification times of the files that were recorded as new or with a new content.
    pub times: Vec<(NodeId, FileTime)>,
    /// What the next scan must examine, even if nothing changes until then.
    pub next_scope: Scope,
}

/// What the scanned items have become in a draft.
struct Drafted {
    entries: Vec<Entry>,
    /// See [`RecordOutcome::times`].
    times: Vec<(NodeId, FileTime)>,
}

impl Scan<'_> {
    /// Adds the scan's changes to `draft`, which must be based on the same version as the scanned
    /// index.
    ///
    /// `store` is called once for each new or modified file that is not empty, in path order, with
    /// the file and its size in bytes. It must read the file to its end, store the content and
    /// return the content's id. If it fails with [`io::ErrorKind::StorageFull`], that file is
    /// skipped and the others are still recorded.
    ///
    /// If a deletion or rename seems to be still in progress, nothing is recorded, and the affected
    /// path is reported as [`SkipReason::Unstable`].
    pub fn record(
        &self,
        draft: &mut Draft<'_>,
        mut store: impl FnMut(&mut dyn Read, u64) -> Result<BlobId, BoxError>,
    ) -> Result<RecordOutcome, Error> {
        if self.worktree.interrupted_checkout()?.is_some() {
            return Err(Error::CheckoutInterrupted);
        }
        let blocked = self.blocked();
        if !blocked.is_empty() {
            return Err(Error::Blocked(
                blocked.into_iter().map(|blocked| blocked.path).collect(),
            ));
        }
        let changes = self.changes();
        let mut skipped = self.listing.skipped.clone();
        let unconfirmed = self.unconfirmed(&changes)?;
        if !unconfirmed.is_empty() {
            let reason = SkipReason::Unstable;
            skipped.extend(
                unconfirmed
                    .into_iter()
                    .map(|path| SkippedPath { path, reason }),
            );
            let index = self.index.clone();
            return Ok(RecordOutcome {
                index,
                skipped,
                times: Vec::new(),
                next_scope: Scope::ALL,
            });
        }

        let mut cursor = Cursor::new(self.worktree.root()).map_err(Error::io("."))?;
        let writers = self.spares_truncated.then(OnceCell::new);
        let drafted = self.draft_items(draft, |item, old| {
            let content = read(&mut cursor, item, old, writers.as_ref(), &mut store)?;
            let path = item.path.clone();
            Ok(content
                .map_err(|reason| skipped.push(SkippedPath { path, reason }))
                .ok())
        })?;
        // Deletions come last, after anything has moved out of the deleted directories.
        for entry in &self.missing.deleted {
            draft.delete(entry.node).map_err(rejected(&entry.path))?;
        }

        // Flush the changed files before the index is saved. Otherwise a power loss could revert a
        // file, and its old content would be recorded as a new change.
        let changed: Vec<_> = changes.iter().map(|change| change.path.as_str()).collect();
        cursor.flush(&changed).map_err(Error::io("."))?;

        let last_op = draft.ops().last();
        let version = last_op.map_or_else(|| self.index.base().clone(), |op| op.id.into());
        let index = self.next_index(version, drafted.entries);

        let mut rules = self.rules.clone();
        rules.follow_own_renames(&self.renamed_directories());
        rules.settle(&self.listing.sightings, !self.is_partial(), &index);
        rules.state.announced.extend(self.new_rules().into_keys());
        rules
            .state
            .warned
            .extend(self.ineffective_rules().into_keys());
        rules.save()?;
        self.worktree.prune_restrictions(&index)?;
        Ok(RecordOutcome {
            next_scope: self.next_scope(&index, &skipped),
            index,
            skipped,
            times: drafted.times,
        })
    }

    /// Adds the changes of the scanned items to `draft`. `read` stores a changed file, and returns
    /// `None` if it is skipped.
    fn draft_items(
        &self,
        draft: &mut Draft<'_>,
        mut read: impl FnMut(&Item, Option<&Entry>) -> Result<Option<(BlobId, Stat)>, Error>,
    ) -> Result<Drafted, Error> {
        let items = &self.listing.items;
        let mut nodes = vec![ROOT; items.len()];
        let mut drafted = Drafted {
            entries: Vec::with_capacity(items.len().max(self.index.entries.len())),
            times: Vec::new(),
        };

        // Process the items in path order, which puts parents before their children. Each directory
        // is then in its final place before anything moves into it, so no directory is moved into
        // its own descendant.
        let recreated = self.recreated_items(draft.base());
        let mut order: Vec<_> = (0..items.len()).collect();
        order.sort_unstable_by_key(|&item| &items[item].path);
        for position in order {
            let item = &items[position];
            let old = self.entry(position);
            let previous = old.map(|old| (old.blob, old.stat));
            let content = match self.contents[position] {
                Content::Same => Some((
                    old.and_then(|old| old.blob),
                    item.stat.cached_at(self.started),
                )),
                Content::Skipped => previous,
                Content::Different => {
                    let stored = read(item, old)?;
                    stored.map(|(blob, stat)| (Some(blob), stat)).or(previous)
                }
            };
            let Some((blob, stat)) = content else {
                continue;
            };

            let parent = item.parent.map_or(ROOT, |parent| nodes[parent]);
            let executable = match old {
                Some(old) if !self.is_executable_changed(position) => old.is_executable(),
                _ => item.stat.executable && self.stores_modes(),
            };
            let old = old.filter(|_| !recreated.contains(&position));
            let mut write = || {
                let node = self.place(draft, position, old, parent)?;
                write_file(draft, node, old, blob, executable)?;
                // The folder may already say so, on the word of an account that others do not follow.
                let is_private = item.stat.is_private() == Some(true) && self.stores_modes();
                if (old.is_none() && is_private) || self.is_access_changed(position) {
                    draft.set_private(node, is_private)?;
                }
                Ok(node)
            };
            let node = write().map_err(rejected(&item.path))?;
            nodes[position] = node;
            if blob != old.and_then(|old| old.blob) {
                drafted.times.push((node, stat.modified()));
            }
            let form = match old {
                Some(old) if old.is_link() && old.blob == blob && old.path == item.path => old.form,
                _ => Form::new(item.stat.is_link(), executable),
            };
            drafted.entries.push(Entry {
                path: item.path.clone(),
                node,
                blob,
                form,
                stat,
            });
        }
        Ok(drafted)
    }

    /// Returns the index at `version`, in which the scanned items have the `entries`.
    fn next_index(&self, version: Frontier, mut entries: Vec<Entry>) -> Index {
        entries.extend(self.unexamined_entries().cloned());
        entries.extend_from_slice(&self.missing.unseen);
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        entries.dedup_by(|unseen, seen| unseen.path == seen.path);
        let mut index = Index {
            target: Target {
                version,
                pinned: self.index.is_pinned(),
            },
            entries,
            unmaterialized: self.unmaterialized(),
            kept: self.listing.kept.clone(),
            legacy_ignored: Vec::new(),
            mounts: self.mounts(),
            is_deletion_pending: self.needs_confirmation,
            modes: Vec::new(),
        };
        index.remember_modes(self.index);
        index
    }

    /// Returns the mount points among the scanned directories, and the known ones that the scan has
    /// not seen.
    fn mounts(&self) -> Vec<String> {
        let root = self.worktree.root();
        let items = self.listing.items.iter();
        let mounted =
            items.filter(|item| item.is_directory && is_mount_point(&root.join(&item.path)));
        let hidden = self.index.mounts.iter().filter_map(|mount| {
            let node = self.index.node_at(mount)?;
            let mut unseen = self.missing.unseen.iter();
            Some(&unseen.find(|entry| entry.node == node)?.path)
        });
        let unexamined = self.index.mounts.iter().filter(|mount| {
            let position = self.index.find_directory(mount);
            position.is_some_and(|position| !self.matching.is_examined[position])
        });
        let mounts = mounted
            .map(|item| &item.path)
            .chain(hidden)
            .chain(unexamined);
        mounts.cloned().collect()
    }

    /// Adds the creation or move of the scanned item at `position` to `draft`, if either is needed,
    /// and returns the item's node id. `old` is the item's index entry, or `None` if the item needs
    /// a new node.
    fn place(
        &self,
        draft: &mut Draft<'_>,
        position: usize,
        old: Option<&Entry>,
        parent: NodeId,
    ) -> Result<NodeId, DraftError> {
        let item = &self.listing.items[position];
        let name = split(&item.path).1;
        match old {
            Some(old) if self.is_moved(position) => {
                draft.move_to(old.node, parent, name).map(|()| old.node)
            }
            Some(old) => Ok(old.node),
            None if item.is_directory => draft.create(parent, name, Kind::Directory),
            None if item.stat.is_link() => draft.create(parent, name, Kind::Symlink),
            None => draft.create(parent, name, Kind::File),
        }
    }

    fn is_moved(&self, item: usize) -> bool {
        let entry = self.matching.entry_of[item];
        entry.is_some_and(|entry| {
            self.matching
                .is_moved(self.index, &self.listing.items, item, entry)
        })
    }

    /// Returns the positions of the scanned files and directories that must be recorded as new
    /// although they have an index entry. This happens if the repository has deleted one, a
    /// checkout could not remove it from disk, and the user has since changed it or something below
    /// it. If the change were recorded on the existing entry, it would apply to a deleted file or
    /// directory, and nobody would see it.
    fn recreated_items(&self, base: &Tree) -> HashSet<usize> {
        let mut recreated = HashSet::new();
        let mut has_new_child = HashSet::new();
        let items = self.listing.items.iter().enumerate().rev();
        for (position, item) in items.take_while(|_| !self.index.unmaterialized.is_empty()) {
            let is_placed = match self.entry(position) {
                None => true,
                Some(old) if base.node(old.node).is_some_and(|node| node.live) => {
                    self.is_moved(position)
                }
                Some(_) => {
                    (self.is_moved(position)
                        || self.contents[position] == Content::Different
                        || has_new_child.contains(&position))
                        && recreated.insert(position)
                }
            };
            has_new_child.extend(item.parent.filter(|_| is_placed));
        }
        recreated
    }

    /// Returns the paths that are not up to date on disk after the recording, sorted.
    fn unmaterialized(&self) -> Vec<(String, Reason)> {
        let findings = self.findings();
        let spared = self
            .missing
            .spared
            .iter()
            .map(|(entry, reason)| (&entry.path, *reason));
        let listed = self
            .index
            .unmaterialized
            .iter()
            .map(|(path, reason)| (path, *reason));
        let mut reasons = BTreeMap::new();
        for (path, reason) in listed.chain(spared) {
            let known = reasons.entry(findings.current_path(path)).or_insert(reason);
            if *known != Reason::Excluded && reason != Reason::Missing {
                *known = reason;
            }
        }
        reasons.into_iter().collect()
    }
}

/// Records the content and the executable bit of a file, where they differ from `old`.
fn write_file(
    draft: &mut Draft<'_>,
    node: NodeId,
    old: Option<&Entry>,
    blob: Option<BlobId>,
    executable: bool,
) -> Result<(), DraftError> {
    let Some(blob) = blob else { return Ok(()) };
    let seen = old.and_then(|old| old.blob).unwrap_or(BlobId::EMPTY);
    if blob != seen {
        // If the file on disk was outdated, the edit replaces only the content that the user saw,
        // not the newer content that never reached the disk.
        let is_outdated = draft
            .base()
            .node(node)
            .is_some_and(|node| node.blob != seen);
        draft.derive_content(
            node,
            blob,
            is_outdated.then_some(seen).into_iter().collect::<Vec<_>>(),
        )?;
    }
    if executable != old.is_some_and(Entry::is_executable) {
        draft.set_executable(node, executable)?;
    }
    Ok(())
}

/// Passes a file's content or a symlink's target to `store`, and returns the content's id and the stat to cache. The
/// inner error means that this file is skipped. The outer error aborts the whole recording.
fn read(
    cursor: &mut Cursor,
    item: &Item,
    old: Option<&Entry>,
    writers: Option<&OnceCell<OpenFiles>>,
    store: &mut impl FnMut(&mut dyn Read, u64) -> Result<BlobId, BoxError>,
) -> Result<Result<(BlobId, Stat), SkipReason>, Error> {
    let path = item.path.as_str();
    let mut store = |content: &mut dyn Read, size| {
        let is_full = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
        let stored = if size == 0 {
            Ok(BlobId::EMPTY)
        } else {
            store(content, size)
        };
        match stored {
            Ok(blob) => Ok(Ok(blob)),
            Err(error) if error.downcast_ref().is_some_and(is_full) => Ok(Err(SkipReason::NoSpace)),
            Err(source) => Err(Error::Store {
                path: path.to_owned(),
                source,
            }),
        }
    };
    if item.stat.is_link() {
        return Ok(match cursor.read_link(path) {
            Ok((target, stat)) => {
                store(&mut &target[..], target.len() as u64)?.map(|blob| (blob, stat))
            }
            Err(error) => Err(SkipReason::Unreadable(error.kind())),
        });
    }

    let time = SystemTime::now();
    let (metadata, mut file) = match cursor
        .open(path)
        .and_then(|file| Ok((file.metadata()?, file)))
    {
        Ok((metadata, file)) if metadata.is_file() => (metadata, file),
        Ok(_) => return Ok(Err(SkipReason::Unstable)),
        Err(error) => return Ok(Err(SkipReason::Unreadable(error.kind()))),
    };
    let had_content = old.is_some_and(|old| old.blob != Some(BlobId::EMPTY));
    if had_content && writers.is_some_and(|writers| awaits_content(&metadata, writers)) {
        return Ok(Err(SkipReason::Truncated));
    }
    let stat = Stat::of(&metadata);
    let stored = store(&mut file, stat.size)?;
    if stored.is_ok() && Stat::of(&file.metadata().map_err(Error::io(path))?) != stat {
        return Ok(Err(SkipReason::Unstable));
    }
    Ok(stored.map(|blob| (blob, stat.cached_at(time))))
}

fn rejected(path: &str) -> impl FnOnce(DraftError) -> Error {
    move |source| Error::Draft {
        path: path.to_owned(),
        source,
    }
}
