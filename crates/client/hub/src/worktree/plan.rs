//! Plans a checkout from the index, the disk and the target, without changing anything.
//!
//! Only the paths that differ between the index and the target are examined. A file that already has its target
//! content is adopted, so planning again after an interruption yields the remaining steps.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::SystemTime;

use hub_core::{BlobId, Kind, Projection, ROOT};
use rustix::fs::FileType;

use super::directory::Cursor;
use super::ignore_rules::{FILE_NAME, IgnoreRules};
use super::index::Entry;
use super::names::{self, ancestors, fold_case, split};
use super::scan::{self, Content};
use super::stat::{self, Identity, Stat};
use super::walk::walk;
use super::{Error, Index, Reason, Target, Worktree};

/// One change to the tree. A number is a position in the new index's entries.
pub(super) enum Step {
    RemoveFile(Entry),
    RemoveDirectory(String),
    SetAside(String),
    MakeDirectory(usize),
    Write {
        entry: usize,
        replaces: Option<Entry>,
    },
}

impl Step {
    /// The path that the step changes. `index` is the new index.
    pub(super) fn path<'a>(&'a self, index: &'a Index) -> &'a str {
        match self {
            Self::RemoveFile(Entry { path, .. })
            | Self::RemoveDirectory(path)
            | Self::SetAside(path) => path,
            Self::MakeDirectory(entry) | Self::Write { entry, .. } => &index.entries[*entry].path,
        }
    }
}

pub(super) struct Plan {
    /// The new index. Applying a step fills in its entry's stat.
    pub(super) index: Index,
    /// Removals, children first; then additions, parents first.
    pub(super) steps: Vec<Step>,
    pub(super) resumed: bool,
}

impl Plan {
    pub(super) fn new(
        worktree: &Worktree,
        index: &Index,
        target: &Target,
        projection: &Projection,
        force: bool,
        folds_case: bool,
    ) -> Result<Self, Error> {
        let root = worktree.root();
        let interrupted = worktree.interrupted_checkout()?;
        if interrupted
            .as_ref()
            .is_some_and(|marker| marker.version != target.version)
        {
            return Err(Error::CheckoutInterrupted);
        }
        let forced = force.then(|| index_of_disk(worktree, index)).transpose()?;
        let wanted = wanted_index(root, target, projection, folds_case);
        // Changes below an unmounted directory would be reverted by the first record after it is mounted again.
        for mount in index
            .mounts
            .iter()
            .filter(|mount| index.is_unmounted(root, mount))
        {
            if !index.contents_below(mount).eq(wanted.contents_below(mount)) {
                return Err(Error::Unmounted(mount.clone()));
            }
        }
        let mut withheld = index.withheld.clone();
        if wanted.blob_at(FILE_NAME) != index.blob_at(FILE_NAME) {
            withheld.extend(walk(root, index)?.withheld);
            withheld.sort();
            withheld.dedup();
        }
        let mut planner = Planner {
            old: forced.as_ref().unwrap_or(index),
            cursor: Cursor::new(root).map_err(Error::io("."))?,
            rules: IgnoreRules::load(root, index),
            obstructed: index.unmaterialized().map(|(path, _)| path).collect(),
            removed: HashSet::new(),
            refused: Vec::new(),
            force,
            plan: Self {
                index: Index {
                    target: target.clone(),
                    withheld,
                    mounts: index.mounts.clone(),
                    ..Index::default()
                },
                steps: Vec::new(),
                resumed: interrupted.is_some(),
            },
        };
        planner.plan_removals(&wanted)?;
        planner.plan_additions(&wanted)?;
        if planner.refused.is_empty() {
            return Ok(planner.plan);
        }
        planner.refused.sort();
        planner.refused.dedup();
        Err(Error::UnrecordedChanges(planner.refused))
    }
}

/// The index of a projection, without stats, and without the paths that this file system cannot hold.
fn wanted_index(root: &Path, target: &Target, projection: &Projection, folds_case: bool) -> Index {
    let mut spellings: HashMap<String, usize> = HashMap::new();
    for (path, _) in projection.iter().filter(|_| folds_case) {
        *spellings.entry(fold_case(path)).or_default() += 1;
    }
    let mut index = Index {
        target: target.clone(),
        ..Index::default()
    };
    let mut reasons = HashMap::new();
    for (path, projected) in projection.iter() {
        let clashes = folds_case && spellings.get(&fold_case(path)) > Some(&1);
        let reason = reasons
            .get(split(path).0)
            .copied()
            .or_else(|| names::unusable(root, path));
        if let Some(reason) = reason.or(clashes.then_some(Reason::CaseClash)) {
            reasons.insert(path, reason);
            index.unmaterialized.push((path.to_owned(), reason));
        } else {
            index.entries.push(Entry {
                path: path.to_owned(),
                node: projected.node,
                blob: (projected.kind == Kind::File).then_some(projected.blob),
                stat: Stat::default(),
            });
        }
    }
    index
}

/// An index in which every change to a tracked path counts as recorded, so that a checkout from it discards them.
fn index_of_disk(worktree: &Worktree, index: &Index) -> Result<Index, Error> {
    let scan = worktree.scan(index)?;
    let mut entries = Vec::new();
    for (position, item) in scan.listing.items.iter().enumerate() {
        if item.tracked.is_none() {
            continue;
        }
        let blob = match scan.contents[position] {
            Content::Same => scan.entry(position).and_then(|entry| entry.blob),
            _ => Some(scan::hash(worktree, item).map_err(Error::io(&item.path))?),
        };
        let stat = item.stat.cached_at(scan.started);
        entries.push(Entry {
            path: item.path.clone(),
            node: ROOT,
            blob,
            stat,
        });
    }
    entries.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(Index {
        entries,
        kept: scan.listing.kept,
        ..Index::default()
    })
}

/// An index of the projection's paths that exist on disk. The next scan hashes every file.
pub(super) fn rebuild_index(
    worktree: &Worktree,
    target: &Target,
    projection: &Projection,
) -> Result<Index, Error> {
    let mut index = wanted_index(worktree.root(), target, projection, worktree.folds_case());
    let listing = walk(worktree.root(), &index)?;
    let mut stats = vec![None; index.entries.len()];
    for item in listing.items {
        if let Some(entry) = item.tracked {
            stats[entry] = Some(item.stat.untrusted());
        }
    }
    for (entry, stat) in std::mem::take(&mut index.entries).into_iter().zip(stats) {
        match stat {
            Some(stat) => index.entries.push(Entry { stat, ..entry }),
            None => index.unmaterialized.push((entry.path, Reason::Missing)),
        }
    }
    Ok(index)
}

/// The occupant of a path.
pub(super) enum Occupant {
    Missing,
    Directory(Stat),
    File {
        stat: Stat,
        blob: BlobId,
        mode: u32,
    },
    /// A symlink or special file.
    Other,
}

impl Occupant {
    /// Examines `path`. A file is hashed unless it has the stat of `entry`.
    pub(super) fn of(
        cursor: &mut Cursor,
        path: &str,
        entry: Option<&Entry>,
    ) -> Result<Self, Error> {
        match cursor.file_type(path).map_err(Error::io(path))? {
            None => return Ok(Self::Missing),
            Some(FileType::RegularFile | FileType::Directory) => {}
            Some(_) => return Ok(Self::Other),
        }
        let time = SystemTime::now();
        let file = cursor.open(path).map_err(Error::io(path))?;
        let metadata = file.metadata().map_err(Error::io(path))?;
        let stat = Stat::of(&metadata);
        if !metadata.is_file() {
            return Ok(if metadata.is_dir() {
                Self::Directory(stat)
            } else {
                Self::Other
            });
        }
        let blob = match entry
            .filter(|entry| entry.stat == stat)
            .and_then(|entry| entry.blob)
        {
            Some(blob) => blob,
            None => stat::hash(&file).map_err(Error::io(path))?,
        };
        let mode = std::os::unix::fs::MetadataExt::mode(&metadata);
        Ok(Self::File {
            stat: stat.cached_at(time),
            blob,
            mode,
        })
    }
}

enum Action {
    Keep(Stat),
    Create,
    Replace(Entry),
    Skip,
}

struct Planner<'a> {
    old: &'a Index,
    cursor: Cursor,
    rules: IgnoreRules<'a>,
    /// The paths that the last checkout left unmaterialized.
    obstructed: HashSet<&'a str>,
    /// The files to be removed. By inode, because a case-insensitive file system also finds them under other names.
    removed: HashSet<Identity>,
    refused: Vec<String>,
    force: bool,
    plan: Plan,
}

impl Planner<'_> {
    fn plan_removals(&mut self, wanted: &Index) -> Result<(), Error> {
        let old = self.old;
        let removed = old.paired_with(wanted).filter(|(_, new)| new.is_none());
        let kept = old
            .kept
            .iter()
            .filter(|path| wanted.find(path, true).is_none());
        let mut unwanted: Vec<_> = removed
            .map(|(entry, _)| (&entry.path, (!entry.is_directory()).then_some(entry)))
            .chain(kept.map(|path| (path, None)))
            .collect();
        unwanted.sort_by_key(|(path, _)| *path);
        for (path, file) in unwanted.into_iter().rev() {
            match (Occupant::of(&mut self.cursor, path, file)?, file) {
                (Occupant::Directory(stat), None) => {
                    self.removed.insert(stat.identity);
                    self.plan.steps.push(Step::RemoveDirectory(path.clone()));
                }
                (Occupant::File { stat, blob, .. }, Some(entry)) => {
                    self.removed.insert(stat.identity);
                    if entry.blob == Some(blob) {
                        self.plan.steps.push(Step::RemoveFile(Entry {
                            stat,
                            ..entry.clone()
                        }));
                    } else {
                        self.conflict(path);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn plan_additions(&mut self, wanted: &Index) -> Result<(), Error> {
        let old = self.old;
        // The directories above a changed path are examined too, since they may have been deleted or replaced.
        let mut changed = HashSet::new();
        for (entry, _) in wanted
            .paired_with(old)
            .filter(|(entry, old)| old.is_none_or(|old| old.blob != entry.blob))
        {
            for path in ancestors(&entry.path) {
                if !changed.insert(path) {
                    break;
                }
            }
        }
        self.plan
            .index
            .unmaterialized
            .clone_from(&wanted.unmaterialized);
        self.plan.index.entries.reserve(wanted.entries.len());
        let (mut created, mut skipped) = (HashSet::new(), HashSet::new());
        for (entry, tracked) in wanted.paired_with(old) {
            let (path, parent) = (entry.path.as_str(), split(&entry.path).0);
            let action = match tracked {
                _ if skipped.contains(parent) => Action::Skip,
                Some(old) if !changed.contains(path) && !self.was_removed(entry) => {
                    Action::Keep(old.stat)
                }
                _ if created.contains(parent) => Action::Create,
                old => self.action(entry, old)?,
            };
            let position = self.plan.index.entries.len();
            let mut entry = entry.clone();
            match action {
                Action::Keep(stat) => entry.stat = stat,
                Action::Create if entry.is_directory() => {
                    created.insert(path);
                    self.plan.steps.push(Step::MakeDirectory(position));
                }
                Action::Create => self.plan.steps.push(Step::Write {
                    entry: position,
                    replaces: None,
                }),
                Action::Replace(old) => self.plan.steps.push(Step::Write {
                    entry: position,
                    replaces: Some(old),
                }),
                Action::Skip => {
                    skipped.insert(path);
                    self.plan
                        .index
                        .unmaterialized
                        .push((entry.path, Reason::Obstructed));
                    continue;
                }
            }
            self.plan.index.entries.push(entry);
        }
        Ok(())
    }

    /// Whether an interrupted checkout may have removed `entry`. A forced one also rewrites unchanged entries.
    fn was_removed(&mut self, entry: &Entry) -> bool {
        self.plan.resumed
            && self
                .cursor
                .file_type(&entry.path)
                .is_ok_and(|kind| kind.is_none_or(|kind| kind.is_dir() != entry.is_directory()))
    }

    /// Decides how to put `entry` on disk. `old` is the tracked entry of the same path and kind.
    fn action(&mut self, entry: &Entry, old: Option<&Entry>) -> Result<Action, Error> {
        let path = entry.path.as_str();
        let (stat, blob) = match Occupant::of(&mut self.cursor, path, old) {
            Ok(Occupant::Missing) => return Ok(Action::Create),
            Ok(Occupant::Other) => return Ok(Action::Skip),
            Ok(Occupant::Directory(stat)) => (stat, None),
            Ok(Occupant::File { stat, blob, .. }) => (stat, Some(blob)),
            Err(_) if old.is_none() && self.rules.ignores(path, false) => return Ok(Action::Skip),
            Err(error) => return Err(error),
        };
        Ok(
            match old.filter(|old| old.is_directory() == blob.is_none()) {
                None if self.removed.contains(&stat.identity) => Action::Create,
                _ if blob == entry.blob => Action::Keep(stat),
                Some(old) if blob == old.blob => Action::Replace(Entry {
                    stat,
                    ..old.clone()
                }),
                None if (!self.force && self.obstructed.contains(path))
                    || self.rules.ignores(path, blob.is_none()) =>
                {
                    Action::Skip
                }
                _ => {
                    self.conflict(path);
                    Action::Create
                }
            },
        )
    }

    /// Handles unrecorded work at `path`. A forced or interrupted checkout must finish, so it never refuses.
    fn conflict(&mut self, path: &str) {
        if self.force || self.plan.resumed {
            self.plan.steps.push(Step::SetAside(path.to_owned()));
        } else {
            self.refused.push(path.to_owned());
        }
    }
}
