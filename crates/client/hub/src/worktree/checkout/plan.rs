//! Plans the second phase of a checkout, which writes and removes files after the first phase has
//! renamed them. Planning reads the index, the disk and the target version, and changes nothing.
//!
//! Only the paths that differ between the index and the target are examined. A file that already
//! has its target content needs no write, so planning again after an interruption yields just the
//! remaining steps.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;

use hub_core::{Kind, Projection};

use super::moves::RenamedTree;
use super::{LocalChanges, Mode};
use crate::worktree::directory::Cursor;
use crate::worktree::index::{Entry, Form};
use crate::worktree::names::{self, Folding, ancestors, split};
use crate::worktree::occupant::Occupant;
use crate::worktree::privacy::Privacy;
use crate::worktree::stat::Stat;
use crate::worktree::{Error, IGNORE_FILE, Index, Reason, Target, Worktree, probes};

/// One change to the working tree. Each `usize` is the position of an entry in the new index.
pub(super) enum Step {
    RemoveFile(Entry),
    RemoveDirectory(String),
    SetAside(String),
    MakeDirectory(usize),
    /// Gives a file the executable bit of its entry.
    SetMode(usize),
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
            Self::MakeDirectory(entry) | Self::SetMode(entry) | Self::Write { entry, .. } => {
                &index.entries[*entry].path
            }
        }
    }
}

pub(super) struct Plan {
    /// The new index. Applying a step fills in its entry's stat.
    pub(super) index: Index,
    /// The steps in order of execution. Removals come first, with children before their parents.
    /// Additions follow, with parents before their children.
    pub(super) steps: Vec<Step>,
    pub(super) resumed: bool,
    /// The index before the steps. A path that cannot be updated keeps its entry from this index.
    pub(super) old: Index,
    /// The paths that the plan does not update. Each keeps its entry from `old`, if it has an entry
    /// there.
    pub(super) outdated: Vec<String>,
}

impl Plan {
    /// Plans the steps that turn `moved`, the tree after the checkout's renames, into `wanted`,
    /// which comes from [`wanted_index`].
    pub(super) fn new(
        worktree: &Worktree,
        rules: &Privacy<'_>,
        moved: RenamedTree,
        wanted: &Index,
        mode: Mode,
    ) -> Result<Self, Error> {
        let local_changes = mode.local_changes;
        let index = &moved.index;
        let force = local_changes == LocalChanges::Discard;
        let forced = force.then(|| worktree.scan(index)?.index_of_disk());
        let forced = forced.transpose()?;
        let mut planner = Planner {
            old: forced.as_ref().unwrap_or(index),
            cursor: Cursor::guarded(worktree).map_err(Error::io("."))?,
            rules,
            obstructed: index.paths_with(Reason::Obstructed).collect(),
            blocked: &moved.blocked,
            removed: HashSet::new(),
            folding: probes::folding(worktree),
            local_changes,
            plan: Self {
                index: Index {
                    target: wanted.target.clone(),
                    unmaterialized: wanted.unmaterialized.clone(),
                    mounts: index.mounts.clone(),
                    is_deletion_pending: index.is_deletion_pending,
                    ..Index::default()
                },
                steps: Vec::new(),
                resumed: mode.is_resumed,
                old: Index::default(),
                outdated: Vec::new(),
            },
        };

        planner.plan_removals(wanted);
        planner.plan_additions(wanted);
        let mut plan = planner.plan;
        plan.old = moved.index;
        Ok(plan)
    }

    /// The paths at which an unrecorded change prevents the update, sorted.
    pub(super) fn refused(&self) -> Vec<String> {
        let refused: BTreeSet<&str> = self.index.paths_with(Reason::Unrecorded).collect();
        refused.into_iter().map(str::to_owned).collect()
    }
}

/// Returns the index that a complete checkout of `projection`, the file tree of `target`, would
/// produce. The entries have no stats yet. Paths that this file system cannot hold get no entry,
/// and are listed as unmaterialized.
pub(in crate::worktree) fn wanted_index(
    root: &Path,
    target: &Target,
    projection: &Projection,
    folding: Folding,
) -> Index {
    let mut spellings: HashMap<String, usize> = HashMap::new();
    for (path, _) in projection.iter().filter(|_| folding.is_active()) {
        *spellings.entry(folding.key(path)).or_default() += 1;
    }

    let mut index = Index {
        target: target.clone(),
        ..Index::default()
    };
    let mut reasons = HashMap::new();
    for (path, projected) in projection.iter() {
        // Another spelling must not displace the ignore rules.
        let clashes = folding.is_active()
            && path != IGNORE_FILE
            && spellings.get(&folding.key(path)) > Some(&1);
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
                blob: projected.kind.has_content().then_some(projected.blob),
                form: Form::new(projected.kind == Kind::Symlink, projected.executable),
                stat: Stat::default(),
            });
        }
    }

    index
}

/// Builds an index of those paths in `projection` that exist on disk. Its stats are marked as
/// untrusted, so the next scan compares every file by content.
pub(super) fn rebuild_index(
    worktree: &Worktree,
    target: &Target,
    projection: &Projection,
) -> Result<Index, Error> {
    let mut index = wanted_index(
        worktree.root(),
        target,
        projection,
        probes::folding(worktree),
    );

    let stats = worktree.find_entries(&index)?;
    for (entry, stat) in std::mem::take(&mut index.entries).into_iter().zip(stats) {
        match stat {
            Some(stat) => index.entries.push(Entry {
                stat: stat.untrusted(),
                ..entry
            }),
            None => index.unmaterialized.push((entry.path, Reason::Missing)),
        }
    }
    Ok(index)
}

enum Action {
    Keep(Stat),
    Create,
    Replace(Entry),
    Skip(Reason),
}

struct Planner<'a> {
    old: &'a Index,
    cursor: Cursor,
    rules: &'a Privacy<'a>,
    /// The paths that the last checkout could not write because an ignored or untracked file was in
    /// the way.
    obstructed: HashSet<&'a str>,
    blocked: &'a HashMap<String, Reason>,
    /// The paths of the files and directories that the plan removes, in the form of
    /// [`Folding::key`].
    removed: HashSet<String>,
    folding: Folding,
    local_changes: LocalChanges,
    plan: Plan,
}

impl Planner<'_> {
    fn plan_removals(&mut self, wanted: &Index) {
        let old = self.old;
        let removed = old.paired_with(wanted).filter(|(_, new)| new.is_none());
        let kept = old
            .kept
            .iter()
            .filter(|path| wanted.find_directory(path).is_none());
        let mut unwanted: Vec<_> = removed
            .map(|(entry, _)| (&entry.path, (!entry.is_directory()).then_some(entry)))
            .chain(kept.map(|path| (path, None)))
            .collect();
        unwanted.sort_by_key(|(path, _)| *path);

        for (path, file) in unwanted.into_iter().rev() {
            if let Some(reason) = self.blocked(path) {
                self.skip(path, reason);
                continue;
            }
            match (Occupant::of(&mut self.cursor, path, file), file) {
                (Ok(Occupant::Directory(_)), None) => {
                    self.removed.insert(self.folding.key(path));
                    self.plan.steps.push(Step::RemoveDirectory(path.clone()));
                }
                (Ok(Occupant::File { stat, blob }), Some(entry))
                    if entry.is_link() || !stat.is_link() =>
                {
                    self.removed.insert(self.folding.key(path));
                    if entry.describes(&stat, blob) {
                        let entry = entry.clone();
                        self.plan
                            .steps
                            .push(Step::RemoveFile(Entry { stat, ..entry }));
                    } else if !self.set_aside(path) {
                        self.skip(path, Reason::Unrecorded);
                    }
                }
                (Err(error), _) => self.skip(path, error.into()),
                _ => {}
            }
        }
    }

    fn plan_additions(&mut self, wanted: &Index) {
        let old = self.old;
        // The directories above a changed path are examined too, since they may have been deleted
        // or replaced.
        let mut changed = HashSet::new();
        for (entry, _) in wanted
            .paired_with(old)
            .filter(|(entry, old)| old.is_none_or(|old| !old.shows_same(entry)))
        {
            for path in ancestors(&entry.path) {
                if !changed.insert(path) {
                    break;
                }
            }
        }

        self.plan.index.entries.reserve(wanted.entries.len());
        let mut created = HashSet::new();
        let mut skipped = HashMap::new();
        for (entry, tracked) in wanted.paired_with(old) {
            let path = entry.path.as_str();
            let parent = split(&entry.path).0;
            let is_current =
                tracked.is_some_and(|old| old.node == entry.node && old.shows_same(entry));
            let action = match (
                tracked,
                skipped.get(parent).copied().or_else(|| self.blocked(path)),
            ) {
                (Some(old), Some(_)) if is_current => Action::Keep(old.stat),
                (_, Some(reason)) => Action::Skip(reason),
                // The checkout's last phase writes and replaces symlinks. A forced checkout may keep a
                // changed one, which the next scan must still see.
                (Some(old), _) if entry.is_link() && old.is_link() => {
                    Action::Keep(if old.blob == entry.blob {
                        old.stat
                    } else {
                        old.stat.untrusted()
                    })
                }
                _ if entry.is_link() => continue,
                (Some(old), _) if !changed.contains(path) && !self.was_removed(entry) => {
                    Action::Keep(old.stat)
                }
                _ if created.contains(parent) => Action::Create,
                (old, _) => self.action(entry, old),
            };

            let position = self.plan.index.entries.len();
            let mut entry = entry.clone();
            match action {
                Action::Keep(stat) => {
                    // If the user has changed the permissions, keep the old stat, so that the next
                    // scan still sees the change.
                    entry.stat = tracked
                        .filter(|old| {
                            old.stat.executable != stat.executable
                                || (old.stat.identity == stat.identity
                                    && old.stat.mode != stat.mode)
                        })
                        .map_or(stat, |old| old.stat);
                    if tracked.map_or(entry.is_executable() && !stat.executable, |old| {
                        old.is_executable() != entry.is_executable()
                    }) {
                        self.plan.steps.push(Step::SetMode(position));
                    }
                }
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
                Action::Skip(reason) => {
                    skipped.insert(path, reason);
                    self.skip(path, reason);
                    continue;
                }
            }

            self.plan.index.entries.push(entry);
        }
    }

    fn blocked(&self, path: &str) -> Option<Reason> {
        let mut paths = ancestors(path).take_while(|_| !self.blocked.is_empty());
        paths.find_map(|path| self.blocked.get(path).copied())
    }

    /// Leaves `path` as it is on disk and in the index.
    fn skip(&mut self, path: &str, reason: Reason) {
        self.plan.outdated.push(path.to_owned());
        self.plan
            .index
            .unmaterialized
            .push((path.to_owned(), reason));
    }

    /// Whether this checkout resumes an interrupted one, and `entry` is no longer on disk. This can
    /// happen even if `entry` is the same in the old and the target version. A forced checkout
    /// replaces whatever the user has changed at such a path, and may have been interrupted between
    /// the removal and the write.
    fn was_removed(&mut self, entry: &Entry) -> bool {
        self.plan.resumed
            && self
                .cursor
                .file_type(&entry.path)
                .is_ok_and(|kind| kind.is_none_or(|kind| kind.is_dir() != entry.is_directory()))
    }

    /// Decides how to put `entry` on disk. `old` is the tracked entry of the same path and kind.
    fn action(&mut self, entry: &Entry, old: Option<&Entry>) -> Action {
        let path = entry.path.as_str();
        let obstructed = Action::Skip(Reason::Obstructed);
        let (stat, blob) = match Occupant::of(&mut self.cursor, path, old) {
            // The user may have moved the file, and writing it again would create a duplicate.
            Ok(Occupant::Missing)
                if old.is_some()
                    && self.local_changes == LocalChanges::Keep
                    && !self.plan.resumed =>
            {
                return Action::Skip(Reason::Unrecorded);
            }
            Ok(Occupant::Missing) => return Action::Create,
            Ok(Occupant::Other) => return obstructed,
            Ok(Occupant::File { stat, blob }) if stat.is_link() => {
                return match old.filter(|old| old.describes(&stat, blob)) {
                    Some(old) => Action::Replace(Entry {
                        stat,
                        ..old.clone()
                    }),
                    None if self.removed.contains(&self.folding.key(path)) => Action::Create,
                    None => obstructed,
                };
            }
            Ok(Occupant::Directory(stat)) => (stat, None),
            Ok(Occupant::File { stat, blob }) => (stat, Some(blob)),
            Err(_) if old.is_none() && self.rules.ignores(path, false) => return obstructed,
            Err(error) => return Action::Skip(error.into()),
        };

        match old.filter(|old| old.is_directory() == blob.is_none()) {
            None if self.removed.contains(&self.folding.key(path)) => Action::Create,
            _ if self.cursor.is_respelled(path) && self.rules.ignores(path, blob.is_none()) => {
                obstructed
            }
            _ if blob == entry.blob => Action::Keep(stat),
            Some(old) if blob == old.blob && !old.is_link() => Action::Replace(Entry {
                stat,
                ..old.clone()
            }),
            None if (self.local_changes != LocalChanges::Discard
                && self.obstructed.contains(path))
                || self.rules.ignores(path, blob.is_none()) =>
            {
                obstructed
            }
            _ if self.set_aside(path) => Action::Create,
            _ => Action::Skip(Reason::Unrecorded),
        }
    }

    /// Decides whether to rename the file at `path`, which has unrecorded changes, out of the
    /// checkout's way. If so, adds that step to the plan and returns `true`.
    ///
    /// The file is renamed if the checkout is forced, or continues one that was interrupted. After
    /// an interruption, hub cannot know whether the user edited the old or the new content.
    fn set_aside(&mut self, path: &str) -> bool {
        let is_allowed = self.local_changes == LocalChanges::Discard || self.plan.resumed;
        self.plan
            .steps
            .extend(is_allowed.then(|| Step::SetAside(path.to_owned())));
        is_allowed
    }
}
