//! What the ignore rules have left out of a scan.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use hub_core::Projection;

use super::walk::{IgnoredPath, Item};
use super::{Content, Scan, SkipReason, hash};
use crate::worktree::privacy::{Privacy, Relaxation, Rule, RuleName, is_ignore_file};
use crate::worktree::{Error, ancestors};

impl<'a> Scan<'a> {
    /// The untracked ignored paths, sorted.
    pub fn ignored(&self) -> &[IgnoredPath] {
        &self.listing.ignored
    }

    /// The untracked paths that wait for `hub unignore` although no ignore file says so, sorted.
    /// Each comes with its cause.
    pub fn waiting(&self) -> impl Iterator<Item = (&str, Relaxation)> {
        let ignored = self.ignored().iter();
        let waiting = ignored.filter(|ignored| self.is_waiting(ignored));
        waiting.map(|ignored| {
            let cause = self.rules.explain(&ignored.path, ignored.is_directory);
            (ignored.path.as_str(), cause)
        })
    }

    pub(super) fn is_waiting(&self, ignored: &IgnoredPath) -> bool {
        ignored.rule.is_invisible() && !self.rules.is_left_over(&ignored.path)
    }

    /// The paths that would be waiting if they were not left over from a deleted directory.
    pub fn left_over(&self) -> impl Iterator<Item = &str> {
        let invisible = self.ignored().iter().filter(|at| at.rule.is_invisible());
        invisible.filter_map(|at| (!self.is_waiting(at)).then_some(&*at.path))
    }

    /// The causes of the [waiting](Self::waiting) paths, the held files that have been edited, and
    /// the kept rules that no ignore file shows. The result is sorted.
    pub fn relaxations(&self) -> BTreeSet<Relaxation> {
        let edited = self.skipped().iter();
        let edited = edited.filter(|skipped| skipped.reason == SkipReason::HeldBack);
        let edited = edited.map(|skipped| Relaxation::Path(format!("/{}", skipped.path)));
        let causes = self.waiting().map(|(_, cause)| cause);
        causes
            .chain(edited)
            .chain(self.rules.lost_rules())
            .collect()
    }

    /// The tracked paths that match an ignore rule, sorted.
    pub fn tracked_but_ignored(&self) -> Vec<String> {
        let is_matched = |item: &&Item| {
            let is_ignored = match item.rule {
                Some(Rule::Held) => self.rules.holds_edits(&item.path),
                rule => rule.is_some_and(|rule| rule != Rule::Unusable),
            };
            is_ignored && !self.rules.leads_to_inclusion(&item.path)
        };
        let items = self.listing.items.iter().filter(is_matched);
        let mut paths: Vec<_> = items.map(|item| item.path.clone()).collect();
        paths.sort_unstable();
        paths
    }

    /// The rules that match synced paths and that no recording has reported for that, each with the
    /// top-most of those paths.
    pub fn ineffective_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let items = &self.listing.items;
        let is_matched = |item: &Item| {
            matches!(item.rule, Some(Rule::User | Rule::Git))
                && !self.rules.leads_to_inclusion(&item.path)
        };
        let outermost = items.iter().filter(|item| {
            is_matched(item)
                && !item.parent.is_some_and(|parent| is_matched(&items[parent]))
                && !self.rules.holds_edits(&item.path)
        });
        let mut rules = self
            .rules
            .by_line(outermost.map(|item| (&*item.path, item.is_directory)));
        rules.retain(|name, _| !self.rules.state.warned.contains(name));
        rules
    }

    /// The lines of the ignore files that leave paths out, each with those paths.
    pub fn effective_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let ignored = self.ignored().iter().filter(|at| at.rule != Rule::Default);
        self.rules
            .by_line(ignored.map(|at| (&*at.path, at.is_directory)))
    }

    /// The path of the file that has `rule`, as the user would look for it.
    pub fn source(&self, rule: &RuleName) -> String {
        self.rules.source(rule)
    }

    /// The [effective rules](Self::effective_rules) that no recording has reported.
    pub fn new_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let mut rules = self.effective_rules();
        rules.retain(|name, _| !self.rules.state.announced.contains(name));
        rules
    }

    /// Whether the rules leave something out, and match everything in the root apart from the
    /// ignore files. If those are synced, the rules must also match any new name.
    pub fn ignores_everything(&self) -> bool {
        let is_listed = |path: &IgnoredPath| matches!(path.rule, Rule::User | Rule::Git);
        let top = self.listing.items.iter();
        let mut synced = top.take_while(|item| item.parent.is_none()).filter(|item| {
            matches!(item.rule, None | Some(Rule::Unusable))
                || self.rules.leads_to_inclusion(&item.path)
        });
        let matches_any_name = self.rules.matches_any_name_in("");
        self.ignored().iter().any(is_listed)
            && synced.all(|item| matches_any_name && is_ignore_file(&item.path))
    }

    /// Leaves the new paths below `directories` to a later recording, and returns whether there are
    /// any.
    pub fn postpone_new_paths_in(&mut self, directories: &HashSet<String>) -> bool {
        let index = self.index;
        !directories.is_empty()
            && self.postpone_contents(|path| {
                let mut above = ancestors(path).chain([""]);
                index.node_at(path).is_none() && above.any(|at| directories.contains(at))
            })
    }

    /// The outermost directories that are new, or that had no tracked path below them, and that now
    /// have something to record. A renamed directory is not new.
    pub fn new_directories(&self) -> Vec<&str> {
        let items = &self.listing.items;
        let is_fresh = |position: usize| {
            let entry = self.entry(position);
            entry.is_none_or(|entry| self.index.range_below(&entry.path).is_empty())
        };
        let new = (0..items.len()).filter(|&position| self.entry(position).is_none());
        let outermost = new.filter_map(|position| {
            let parents = std::iter::successors(Some(position), |&at| items[at].parent);
            let fresh = parents.take_while(|&at| is_fresh(at)).last()?;
            items[fresh].is_directory.then_some(&*items[fresh].path)
        });
        outermost.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The tracked files whose edits stay on this device, sorted.
    pub fn held_files(&self) -> Vec<String> {
        let paths = self.index.contents().map(|(path, _)| path);
        let held = paths.filter(|path| self.rules.holds_edits(path));
        held.map(str::to_owned).collect()
    }

    /// The paths that the user has included with `hub unignore`, sorted. The root is empty.
    pub fn included(&self) -> impl Iterator<Item = &str> {
        self.rules.state.included.iter().map(String::as_str)
    }

    /// Returns whether `hub unignore` would have an effect on `path`, which need not exist.
    pub fn can_unignore(&self, path: &str) -> bool {
        let is_directory = self.rules.may_be_directory(path);
        self.rules.ignores(path, is_directory)
            || self.rules.state.included.contains(path)
            || self.ignored().iter().any(|ignored| ignored.path == path)
            || (is_directory && self.rules.matches_any_name_in(path))
    }

    /// Makes the ignored paths of a new working directory stay ignored if they are renamed before
    /// the first recording. Until then, the user can still change the rules freely.
    pub fn start_following(&self) -> Result<(), Error> {
        let mut rules = self.rules.clone();
        rules.follow(&self.listing.sightings, self.index);
        rules.save()
    }

    /// Returns the rules with the holds that this scan has found necessary.
    pub(crate) fn settled_rules(&self) -> Privacy<'a> {
        let mut rules = self.rules.clone();
        rules.settle(&self.listing.sightings, !self.is_partial(), self.index);
        rules
    }

    /// Returns the paths to hold, so that the changed ones among `files` stay on this device.
    /// `projection` has the folder's files.
    pub(in crate::worktree) fn paths_to_hold(
        &self,
        files: &HashSet<&str>,
        projection: &Projection,
    ) -> BTreeSet<String> {
        let items = self.listing.items.iter().enumerate();
        let tracked = items.clone().filter(|(at, _)| self.entry(*at).is_some());
        let shared: HashSet<&str> = tracked
            .flat_map(|(_, item)| ancestors(&item.path))
            .collect();
        let is_private = |at: &&str| !shared.contains(at) && projection.directory(at).is_none();
        let mut paths = BTreeSet::new();
        for (position, item) in items.filter(|(_, item)| files.contains(&*item.path)) {
            let is_in_folder = projection.get(&item.path).is_some_and(|entry| {
                entry.kind.has_content()
                    && hash(self.worktree, item).is_ok_and(|blob| blob == entry.blob)
            });
            let path = match self.entry(position) {
                _ if is_in_folder || self.contents[position] == Content::Same => continue,
                // A rule for the new path would turn the move of a tracked file into its deletion.
                Some(entry) => Some(entry.path.as_str()),
                // The names of new directories stay private too.
                None => ancestors(&item.path).filter(is_private).last(),
            };
            paths.insert(path.unwrap_or(&item.path).to_owned());
        }
        paths
    }
}
