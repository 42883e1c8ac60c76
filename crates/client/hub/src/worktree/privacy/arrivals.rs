//! Holds what a checkout brings to an ignored path, carries away from one, or untracks.
//!
//! Another member could otherwise add an empty `.env`, and wait for the user to fill it in. A file
//! that was in the folder before its rule keeps syncing.

use std::collections::{HashMap, HashSet};

use hub_core::{Projection, sibling_original};

use super::Privacy;
use super::editors::is_editor_file;
use super::files::anchor_of;
use super::holds::Kind;
use crate::worktree::changes::{Authorship, Cause, Change, Changes};
use crate::worktree::index::Entry;
use crate::worktree::markers::word_markers;
use crate::worktree::names::{ancestors, join, split};
use crate::worktree::{Error, Index, Reason};

/// A file at a new path or a renamed directory, as the rules saw it before the checkout.
pub(in crate::worktree) struct Arrival<'a> {
    pub(super) entry: &'a Entry,
    /// `None` for a file.
    pub(super) renamed_from: Option<&'a str>,
    pub(super) is_own: bool,
    /// Whether a rule was ignoring the file's new path, or the directory's old one.
    pub(super) was_ignored: bool,
}

/// Returns the file of which `path` is a conflict sibling, judging by its name.
pub(super) fn original_of(path: &str) -> Option<String> {
    let (parent, name) = split(path);
    Some(join(parent, &sibling_original(name)?))
}

impl Privacy<'_> {
    /// Saves the holds that `changes` need. Call this before the checkout changes anything.
    pub(in crate::worktree) fn hold_departures(
        &mut self,
        changes: &Changes<'_>,
    ) -> Result<(), Error> {
        // An editor's backup or marker is ignored only while its original exists.
        let leaving = changes
            .iter()
            .filter(|change| change.to.is_none() || change.is_renamed);
        for Entry { path, .. } in leaving.filter_map(|change| change.from) {
            let (parent, name) = split(path);
            let backups = [format!("{path}~"), join(parent, &format!("#{name}#"))];
            for backup in backups.into_iter().chain(word_markers(path)) {
                if self.exists(&backup) && self.rule(&backup, false).is_some() {
                    self.holds.add(&backup, Kind::Ignored);
                }
            }
        }
        let untracked = changes.iter().filter(|change| change.is_untracked);
        self.hold_untracked(untracked.filter_map(|change| Some(&*change.from?.path)))
    }

    /// Returns what `changes` bring to new paths. Call this before the checkout changes anything.
    pub(in crate::worktree) fn arrivals<'c>(&mut self, changes: &Changes<'c>) -> Vec<Arrival<'c>> {
        let old = changes.old;
        // The checkout that first wanted these files has decided about them.
        let reasons = [Reason::NotDownloaded, Reason::NoSpace, Reason::Missing];
        let omitted: HashMap<&str, Reason> = old.unmaterialized().collect();
        let is_awaited = |path: &str| omitted.get(path).is_some_and(|why| reasons.contains(why));
        let excluded: HashSet<&str> = old.excluded().collect();
        let entries = changes.iter().filter_map(Change::arrival);
        let parents = entries.flat_map(|entry| ancestors(split(&entry.path).0));
        // A look at a name can make a disk that folds case refuse a rename to it.
        let parents = parents.filter(|path| old.find_directory(path).is_some());
        let has_arrival = changes.iter().any(|change| change.arrival().is_some());
        self.refresh(parents.chain(has_arrival.then_some("")));

        let arrivals = changes.iter().filter_map(|change| {
            let entry = change.arrival()?;
            let is_own = change.cause.is_own();
            let path = entry.path.as_str();
            let (renamed_from, was_ignored) = if entry.is_directory() {
                // This account now shares the name of a directory that is gone from this device.
                if is_own && self.is_held(path) && !self.holds_edits(path) && !self.exists(path) {
                    self.holds.remove(path);
                }
                let from = change.from.filter(|_| change.is_renamed)?.path.as_str();
                (Some(from), self.has_verdict(from, true))
            } else if is_awaited(path) || self.keeps_syncing(change, path, old) {
                return None;
            } else {
                let was_excluded = ancestors(path).any(|at| excluded.contains(at));
                (None, !was_excluded && self.has_verdict(path, false))
            };
            Some(Arrival {
                entry,
                renamed_from,
                is_own,
                was_ignored,
            })
        });
        arrivals.collect()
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
        arrivals: &[Arrival<'_>],
        index: &Index,
        authorship: &impl Authorship,
    ) {
        let files = arrivals.iter().filter(|file| file.renamed_from.is_none());
        let parents = files.clone().map(|file| split(&file.entry.path).0);
        self.discover(parents.flat_map(ancestors));

        for arrival in files {
            let path = &arrival.entry.path;
            let original = original_of(path).and_then(|original| index.node_at(&original));
            let node = original.unwrap_or(arrival.entry.node);
            // As in a clone, a file and its rule may arrive together. The history has their order.
            let is_ignored = self.verdicts(path, false).any(|verdict| {
                // Global excludes arrive with a project's `.gitignore`, but have no history. What
                // this account has recorded despite them keeps syncing.
                let anchor = anchor_of(&verdict.name.file);
                let is_exempt = anchor.is_some() && authorship.is_own_creation(node);
                let rules = index.blob_at(&anchor.unwrap_or(verdict.name.file));
                let is_later =
                    || rules.is_none_or(|rules| authorship.is_created_after(node, rules));
                arrival.was_ignored || (!is_exempt && is_later())
            });
            let is_held = self.scope(path, false).any(|(at, _)| self.is_held(at));
            if is_ignored || (is_held && !arrival.is_own) {
                self.holds.add(path, Kind::Edits);
            }
        }
        self.holds.adapt_to(index);
    }

    /// Keeps everything at and below `from` as private as it is, once a checkout has renamed it to
    /// `to`. Call this before the rename.
    pub(in crate::worktree) fn hold_renamed(&mut self, from: &str, to: &str) -> Result<(), Error> {
        self.discover(ancestors(from));
        let mut has_held = self.holds.copy(from, to);
        let mut pending = self.children(from);
        let is_ignored = !pending.is_empty() && self.has_verdict(from, true);
        while let Some(old) = pending.pop() {
            let new = [to, &old[from.len()..]].concat();
            let is_directory = self.is_directory(&old);
            if is_ignored || self.rule(&old, is_directory).is_some() {
                if !self.matches(&new, is_directory) && !is_editor_file(self.worktree.root(), &old)
                {
                    self.holds.add(&new, Kind::Ignored);
                    has_held = true;
                }
            } else if is_directory {
                self.discover([&*old].into_iter());
                pending.extend(self.children(&old));
            }
        }
        if has_held { self.save() } else { Ok(()) }
    }

    /// Holds the paths of `old` that its [translation](Index::translate) `new` no longer tracks, and
    /// the ignored files that its `projection` adds. Call this before `new` replaces `old`.
    pub(crate) fn hold_translated(
        mut self,
        old: &Index,
        new: &Index,
        projection: &Projection,
    ) -> Result<(), Error> {
        // `new` lists these files as not downloaded, so no checkout would see them arrive.
        let awaited: HashSet<&str> = old.unmaterialized().map(|(path, _)| path).collect();
        let excluded: HashSet<&str> = old.excluded().collect();
        for (path, entry) in projection.iter() {
            let is_known = old.blob_at(path).is_some()
                || awaited.contains(path)
                || ancestors(path).any(|at| excluded.contains(at));
            if entry.kind.has_content() && !is_known {
                self.discover(ancestors(split(path).0));
                if self.matches(path, false) {
                    self.holds.add(path, Kind::Edits);
                }
            }
        }

        let paths = old.entries.iter().map(|entry| entry.path.as_str());
        self.hold_untracked(paths.filter(|path| new.node_at(path).is_none()))
    }
}
