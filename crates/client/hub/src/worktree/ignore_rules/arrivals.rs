//! Holds back the files that a checkout brings to an ignored path. Another member could otherwise
//! add an empty `.env`, and wait for the user to fill it in. A file that was in the folder before
//! its rule keeps syncing.

use std::collections::{HashMap, HashSet};

use hub_core::{NodeId, Projection, sibling_original};

use super::IgnoreRules;
use crate::worktree::index::Entry;
use crate::worktree::names::{ancestors, join, split};
use crate::worktree::{BlobSource, Index, Reason};

/// Returns the file of which `path` is a conflict sibling, judging by its name.
pub(super) fn original_of(path: &str) -> Option<String> {
    let (parent, name) = split(path);
    Some(join(parent, &sibling_original(name)?))
}

impl IgnoreRules<'_> {
    /// Notes the files that a checkout of `wanted` brings to this device or to a new path, apart
    /// from those that keep syncing whatever the rules. `is_requested` says that this user's command
    /// has made the changes. Call this before the checkout's renames.
    pub(in crate::worktree) fn find_arrivals(
        &mut self,
        old: &Index,
        wanted: &Index,
        is_requested: bool,
    ) {
        // The checkout that first wanted these files has decided about them.
        let awaited = old.unmaterialized().filter(|(_, reason)| {
            matches!(
                reason,
                Reason::NotDownloaded | Reason::NoSpace | Reason::Missing
            )
        });
        let awaited: HashSet<&str> = awaited.map(|(path, _)| path).collect();
        let new: Vec<(&Entry, Option<&Entry>)> = wanted
            .paired_with(old)
            .filter(|(entry, replaced)| replaced.is_none_or(|old| old.node != entry.node))
            .filter(|(entry, _)| !entry.is_directory() && !awaited.contains(&*entry.path))
            .collect();
        if new.is_empty() {
            return;
        }

        let files = old.tracked_files();
        let old_paths: HashMap<NodeId, &str> = files.map(|(path, node, _)| (node, path)).collect();
        let is_synced = |path: &str| old.blob_at(path).is_some() && !self.is_held_back(path);
        let is_synced_despite_rule =
            |path: &str| is_synced(path) && self.matches_at_or_above(path, false);
        let keeps_syncing = |from: &str, to: &str| {
            let is_carried = split(from).1 == split(to).1
                && old.node_at(split(from).0) == wanted.node_at(split(to).0);
            let takes_other_side = is_requested && original_of(from).as_deref() == Some(to);
            takes_other_side || (is_synced_despite_rule(from) && (is_requested || is_carried))
        };

        let arrivals = new.into_iter().filter(|(entry, replaced)| {
            let is_expected = match old_paths.get(&entry.node) {
                Some(from) => keeps_syncing(from, &entry.path),
                None => is_requested || original_of(&entry.path).is_some_and(|at| is_synced(&at)),
            };
            !(is_expected || (replaced.is_some() && is_synced_despite_rule(&entry.path)))
        });
        self.progress.arrivals = arrivals
            .map(|(entry, _)| (entry.path.clone(), entry.node))
            .collect();
    }

    /// Holds back the arrivals that this device was ignoring. It had no files in the directories
    /// that `old` excludes.
    pub(super) fn hold_back_ignored_arrivals(&mut self, old: &Index) {
        let arrivals = std::mem::take(&mut self.progress.arrivals);
        let parents: HashSet<&str> = arrivals.iter().map(|(path, _)| split(path).0).collect();
        self.discover(parents.into_iter().flat_map(ancestors));

        let excluded: HashSet<&str> = old.excluded().collect();
        for (path, node) in arrivals {
            let was_excluded = ancestors(&path).any(|at| excluded.contains(at));
            if !was_excluded && self.matches_at_or_above(&path, false) {
                self.hold(path);
            } else {
                self.progress.arrivals.push((path, node));
            }
        }
    }

    /// Decides about the other arrivals, once the checkout has written its ignore files. As in a
    /// clone, a file and its rule may have arrived together, so the history tells which came first.
    pub(super) fn hold_back_late_arrivals(&mut self, index: &Index, blobs: &impl BlobSource) {
        for (path, node) in std::mem::take(&mut self.progress.arrivals) {
            let original = original_of(&path).and_then(|original| index.node_at(&original));
            let is_late = self.verdicts(&path, false).any(|verdict| {
                let rules = index.blob_at(verdict.file);
                rules.is_none_or(|rules| blobs.is_created_after(original.unwrap_or(node), rules))
            });
            if is_late {
                self.hold(path);
            }
        }
    }

    /// Holds back the ignored files of `projection` that are new to `old`. A translated index
    /// awaits them, so the next checkout takes them for decided.
    pub(super) fn hold_back_translated_arrivals(&mut self, old: &Index, projection: &Projection) {
        let awaited: HashSet<&str> = old.unmaterialized().map(|(path, _)| path).collect();
        let new = projection.iter().filter(|(path, entry)| {
            entry.kind.has_content() && old.blob_at(path).is_none() && !awaited.contains(path)
        });
        self.progress.arrivals = new
            .map(|(path, entry)| (path.to_owned(), entry.node))
            .collect();
        self.hold_back_ignored_arrivals(old);
    }
}
