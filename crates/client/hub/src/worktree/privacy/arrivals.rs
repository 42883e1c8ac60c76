//! Holds what a checkout brings to an ignored path, carries away from one, or untracks.
//!
//! Another member could otherwise add an empty `.env`, and wait for the user to fill it in. A file
//! that was in the folder before its rule keeps syncing.

use std::collections::HashSet;
use std::fs;

use hub_core::{Projection, sibling_original};

use super::Privacy;
use super::editors::is_editor_file;
use super::holds::Kind;
use crate::worktree::changes::{Authorship, Cause, Change, Changes};
use crate::worktree::index::Entry;
use crate::worktree::names::{ancestors, join, split};
use crate::worktree::{Error, Index, Reason, Worktree};

/// What a checkout brings to new paths, as the rules saw it beforehand.
#[derive(Default)]
pub(in crate::worktree) struct Arrivals<'a> {
    files: Vec<Arrival<'a>>,
    pub(super) directories: Vec<Rename<'a>>,
}

struct Arrival<'a> {
    entry: &'a Entry,
    is_own: bool,
    /// Whether a rule was ignoring the path on this device.
    was_ignored: bool,
}

#[derive(Clone)]
pub(super) struct Rename<'a> {
    pub(super) from: &'a str,
    pub(super) to: &'a str,
    pub(super) is_own: bool,
    /// Whether a rule was ignoring the whole directory.
    pub(super) was_ignored: bool,
}

/// Returns the file of which `path` is a conflict sibling, judging by its name.
pub(super) fn original_of(path: &str) -> Option<String> {
    let (parent, name) = split(path);
    Some(join(parent, &sibling_original(name)?))
}

impl Privacy<'_> {
    /// Saves the holds that `changes` need. Call this before the checkout changes anything.
    pub(in crate::worktree) fn begin_checkout<'c>(
        &mut self,
        changes: &Changes<'c>,
    ) -> Result<Arrivals<'c>, Error> {
        let arrivals = self.find_arrivals(changes);

        let untracked = changes.iter().filter(|change| change.is_untracked);
        let untracked = untracked.filter_map(|change| Some(change.from?.path.as_str()));
        let mut has_held = self.hold_outermost_untracked(untracked);
        for change in changes.iter() {
            if let Some(from) = change
                .from
                .filter(|_| change.to.is_none() || change.is_renamed)
            {
                has_held |= self.hold_backups_of(&from.path);
            }
        }
        if has_held {
            self.save()?;
        }
        Ok(arrivals)
    }

    fn find_arrivals<'c>(&mut self, changes: &Changes<'c>) -> Arrivals<'c> {
        let old = changes.old;
        // The checkout that first wanted these files has decided about them.
        let awaited = old.unmaterialized().filter(|(_, reason)| {
            matches!(
                reason,
                Reason::NotDownloaded | Reason::NoSpace | Reason::Missing
            )
        });
        let awaited: HashSet<&str> = awaited.map(|(path, _)| path).collect();
        let excluded: HashSet<&str> = old.excluded().collect();
        let entries = changes.iter().filter_map(Change::arrival);
        let parents: HashSet<&str> = entries.map(|entry| split(&entry.path).0).collect();
        // A look at a name can make a disk that folds case refuse a rename to it.
        let parents = parents.into_iter().flat_map(ancestors);
        self.discover(parents.filter(|path| old.find_directory(path).is_some()));

        let mut arrivals = Arrivals::default();
        for change in changes.iter() {
            let Some(entry) = change.arrival() else {
                continue;
            };
            let is_own = change.cause.is_own();
            let path = entry.path.as_str();
            if !entry.is_directory() {
                if !awaited.contains(path) && !self.keeps_syncing(change, path, old) {
                    let was_excluded = ancestors(path).any(|at| excluded.contains(at));
                    arrivals.files.push(Arrival {
                        entry,
                        is_own,
                        was_ignored: !was_excluded && self.has_verdict(path, false),
                    });
                }
                continue;
            }

            // This account now shares the name of a directory that is gone from this device.
            if is_own && self.is_held(path) && !self.holds_edits(path) && !self.exists(path) {
                self.holds.remove(path);
            }
            if let Some(from) = change.from.filter(|_| change.is_renamed) {
                arrivals.directories.push(Rename {
                    from: &from.path,
                    to: path,
                    is_own,
                    was_ignored: self.has_verdict(&from.path, true),
                });
            }
        }
        arrivals
    }

    /// Whether the file that `change` brings to the path `to` syncs, whatever rule matches it there.
    fn keeps_syncing(&self, change: &Change<'_>, to: &str, old: &Index) -> bool {
        let is_synced = |path: &str| old.blob_at(path).is_some() && !self.holds_edits(path);
        let syncs_despite_rule = |path: &str| is_synced(path) && self.has_verdict(path, false);
        let is_requested = change.cause == Cause::Command;
        let is_expected = match change.from {
            Some(from) if syncs_despite_rule(&from.path) => is_requested || !change.is_renamed,
            // The user resolves a conflict by taking its other side.
            Some(from) => is_requested && original_of(&from.path).as_deref() == Some(to),
            None => is_requested || original_of(to).is_some_and(|original| is_synced(&original)),
        };
        is_expected || syncs_despite_rule(to)
    }

    /// Holds the arrivals whose paths are still ignored, once the checkout has written its ignore
    /// files. `index` is its result.
    pub(in crate::worktree) fn hold_arrivals(
        &mut self,
        arrivals: &Arrivals<'_>,
        index: &Index,
        authorship: &impl Authorship,
    ) {
        let parents = arrivals.files.iter().map(|file| split(&file.entry.path).0);
        let parents: HashSet<&str> = parents.collect();
        self.discover(parents.into_iter().flat_map(ancestors));

        for arrival in &arrivals.files {
            let path = &arrival.entry.path;
            let original = original_of(path).and_then(|original| index.node_at(&original));
            let node = original.unwrap_or(arrival.entry.node);
            // As in a clone, a file and its rule may arrive together. The history has their order.
            let is_ignored = self.verdicts(path, false).any(|verdict| {
                let rules = index.blob_at(&verdict.file);
                arrival.was_ignored
                    || rules.is_none_or(|rules| authorship.is_created_after(node, rules))
            });
            let is_held = (self.scope(path, false)).any(|(at, _)| self.is_held(at));
            if is_ignored || (is_held && !arrival.is_own) {
                self.holds.add(path, Kind::Edits);
            }
        }
        self.holds.adapt_to(index);
    }

    /// Keeps everything at and below `from` as private as it is, once a checkout has renamed it to
    /// `to`. Call this before the rename.
    pub(in crate::worktree) fn hold_renamed(
        &mut self,
        from: &str,
        to: &str,
        is_directory: bool,
    ) -> Result<(), Error> {
        self.discover(ancestors(from));
        let has_copied = self.holds.copy(from, to);
        let is_ignored = is_directory && self.has_verdict(from, true);
        if (is_directory && self.hold_ignored_contents(from, to, is_ignored)) || has_copied {
            self.save()?;
        }
        Ok(())
    }

    /// Holds the ignored paths below `from` under their paths below `to`. Returns whether there are
    /// any.
    fn hold_ignored_contents(&mut self, from: &str, to: &str, is_ignored: bool) -> bool {
        self.discover([from].into_iter());
        let mut has_held = false;
        let children = fs::read_dir(self.worktree.root().join(from));
        for child in children.into_iter().flatten().flatten() {
            let name = child.file_name();
            let old = join(from, &name.to_string_lossy());
            let new = join(to, &name.to_string_lossy());
            let is_directory = child.file_type().is_ok_and(|kind| kind.is_dir());
            if !is_ignored && self.rule(&old, is_directory).is_none() {
                has_held |= is_directory && self.hold_ignored_contents(&old, &new, false);
            } else if !self.matches(&new, is_directory)
                && !is_editor_file(self.worktree.root(), &old)
            {
                self.holds.add(&new, Kind::Ignored);
                has_held = true;
            }
        }
        has_held
    }

    /// An editor's backup is ignored only while its original exists. Returns whether `path` has one.
    fn hold_backups_of(&mut self, path: &str) -> bool {
        let (parent, name) = split(path);
        let mut has_held = false;
        for backup in [format!("{path}~"), join(parent, &format!("#{name}#"))] {
            if self.exists(&backup) && self.rule(&backup, false).is_some() {
                self.holds.add(&backup, Kind::Ignored);
                has_held = true;
            }
        }
        has_held
    }

    /// Returns whether there are any `paths`.
    fn hold_outermost_untracked<'p>(&mut self, paths: impl Iterator<Item = &'p str>) -> bool {
        let all: HashSet<&str> = paths.collect();
        let mut outermost = all.clone();
        outermost.retain(|path| !all.contains(split(path).0));
        self.hold_untracked(&outermost);
        !all.is_empty()
    }
}

impl Worktree {
    /// Holds the paths of `old` that its [translation](Index::translate) `new` no longer tracks, and
    /// the ignored files that its `projection` adds. Call this before `new` replaces `old`.
    pub fn hold_translated(
        &self,
        old: &Index,
        new: &Index,
        projection: &Projection,
    ) -> Result<(), Error> {
        let mut rules = Privacy::load(self, old)?;

        // `new` lists these files as not downloaded, so no checkout would see them arrive.
        let awaited: HashSet<&str> = old.unmaterialized().map(|(path, _)| path).collect();
        let excluded: HashSet<&str> = old.excluded().collect();
        for (path, entry) in projection.iter() {
            let is_known = old.blob_at(path).is_some()
                || awaited.contains(path)
                || ancestors(path).any(|at| excluded.contains(at));
            if entry.kind.has_content() && !is_known {
                rules.discover(ancestors(split(path).0));
                if rules.matches(path, false) {
                    rules.holds.add(path, Kind::Edits);
                }
            }
        }

        let paths = old.entries.iter().map(|entry| entry.path.as_str());
        rules.hold_outermost_untracked(paths.filter(|path| new.node_at(path).is_none()));
        rules.save()
    }
}
