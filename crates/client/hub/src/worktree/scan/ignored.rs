//! What the ignore rules have left out of a scan.

use std::cell::Cell;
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
        let waiting = ignored.filter(|ignored| ignored.rule.is_invisible());
        waiting.map(|ignored| {
            let cause = self.rules.explain(&ignored.path, ignored.is_directory);
            (ignored.path.as_str(), cause)
        })
    }

    /// The causes of the [waiting](Self::waiting) paths, the held files that have been edited, and
    /// the kept rules that no ignore file shows. The result is sorted.
    pub fn relaxations(&self) -> BTreeSet<Relaxation> {
        let edited = self.skipped().iter();
        let edited = edited.filter(|skipped| skipped.reason == SkipReason::HeldBack);
        let edited = edited.map(|skipped| Relaxation::Path(format!("/{}", skipped.path)));
        let causes = self.waiting().map(|(_, cause)| cause);
        let rules = self.rules.lost_rules(&HashSet::new());
        causes.chain(edited).chain(rules).collect()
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
        let mut rules: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for item in items.iter().filter(|item| is_matched(item)) {
            if !item.parent.is_some_and(|parent| is_matched(&items[parent]))
                && !self.rules.holds_edits(&item.path)
                && let Some(name) = self.rules.unwarned(&item.path, item.is_directory)
            {
                rules.entry(name).or_default().push(&*item.path);
            }
        }
        rules
    }

    /// The lines of the ignore files that leave paths out, each with those paths.
    pub fn effective_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let mut rules: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ignored in self
            .ignored()
            .iter()
            .filter(|path| path.rule != Rule::Default)
        {
            if let Some(name) = self.rules.line_for(&ignored.path, ignored.is_directory) {
                rules.entry(name).or_default().push(&*ignored.path);
            }
        }
        rules
    }

    /// The [effective rules](Self::effective_rules) that no recording has reported.
    pub fn new_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let mut rules = self.effective_rules();
        rules.retain(|name, _| !self.rules.is_announced(name));
        rules
    }

    /// Whether the rules leave something out, and match everything in the root apart from the
    /// ignore files. If those are synced, the rules must also match any new name.
    pub fn ignores_everything(&self) -> bool {
        let has = |rules: &[Rule]| self.ignored().iter().any(|path| rules.contains(&path.rule));
        let top = self.listing.items.iter();
        let mut synced = top.take_while(|item| item.parent.is_none()).filter(|item| {
            matches!(item.rule, None | Some(Rule::Unusable))
                || self.rules.leads_to_inclusion(&item.path)
        });

        if self.rules.matches_any_name_in("") {
            has(&[Rule::User, Rule::Git]) && synced.all(|item| is_ignore_file(&item.path))
        } else {
            has(&[Rule::User, Rule::Git]) && synced.next().is_none()
        }
    }

    /// Leaves the new paths below `directories` to a later recording, and returns whether there are
    /// any.
    pub fn postpone_new_paths_in(&mut self, directories: &HashSet<String>) -> bool {
        let has_postponed = Cell::new(false);
        let index = self.index;
        if !directories.is_empty() {
            self.postpone_contents(|path| {
                let is_selected = index.node_at(path).is_none()
                    && ancestors(path)
                        .chain([""])
                        .any(|at| directories.contains(at));
                has_postponed.set(has_postponed.get() || is_selected);
                is_selected
            });
        }
        has_postponed.get()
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
        self.rules.inclusions().iter().map(String::as_str)
    }

    /// Returns whether `hub unignore` would have an effect on `path`, which need not exist.
    pub fn can_unignore(&self, path: &str) -> bool {
        let is_file = self.worktree.root().join(path).is_file();
        let mut ignored = self.ignored().iter();
        self.rules.ignores(path, !is_file)
            || self.rules.inclusions().contains(path)
            || ignored.any(|ignored| ignored.path == path)
            || (!is_file && self.rules.matches_any_name_in(path))
    }

    /// Returns whether an ignore file has `line` as a rule.
    pub fn shows_rule(&self, line: &str) -> bool {
        self.rules.shows_rule(line)
    }

    /// Returns whether `line` names a kept rule, or a negation that has overridden one.
    pub fn is_kept_rule(&self, line: &str) -> bool {
        self.rules.kept_rules().contains(line)
    }

    /// Ends the kept rules named `lines`, releases the held paths that they match, and includes
    /// `paths` whatever rule matches them. The caller must hold the repository's lock.
    pub fn unignore(&self, lines: &[String], paths: &[String]) -> Result<(), Error> {
        let mut rules = self.settled_rules();
        rules.unignore(lines, paths);
        rules.save()
    }

    /// Makes only the ignore files apply. The caller must hold the repository's lock.
    pub fn unignore_all(&self) -> Result<(), Error> {
        let mut rules = self.settled_rules();
        rules.unignore_all(self.index);
        rules.save()
    }

    /// Makes the ignored paths of a new working directory stay ignored if they are renamed before
    /// the first recording.
    pub fn start_following(&self) -> Result<(), Error> {
        let rules = self.rules.clone();
        rules.start_following(&self.listing.sightings, self.index)
    }

    /// Returns the rules with the holds that this scan has found necessary.
    pub(super) fn settled_rules(&self) -> Privacy<'a> {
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
