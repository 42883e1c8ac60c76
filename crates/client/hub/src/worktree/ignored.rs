//! What the ignore rules have left out of a scan.

use std::cell::Cell;
use std::collections::{BTreeMap, HashSet};

use super::ignore_rules::{Relaxation, Rule, RuleName, is_ignore_file};
use super::walk::{IgnoredPath, Item};
use super::{Error, Scan, ancestors};

impl Scan<'_> {
    /// The untracked ignored paths, sorted.
    pub fn ignored(&self) -> &[IgnoredPath] {
        &self.listing.ignored
    }

    /// The paths that stay ignored although no rule matches them any more, sorted.
    pub fn formerly_ignored(&self) -> impl Iterator<Item = &str> {
        let former = self
            .ignored()
            .iter()
            .filter(|ignored| ignored.rule == Rule::Former);
        former.map(|ignored| ignored.path.as_str())
    }

    /// The changes of the ignore rules that the user has not accepted, sorted. A tracked file is
    /// listed only if it has been edited. Another path is listed only if no current rule ignores
    /// it.
    pub fn relaxations(&self) -> Vec<Relaxation> {
        let edited = self.skipped().iter();
        let edited: HashSet<String> = edited.map(|skipped| format!("/{}", skipped.path)).collect();
        let mut relaxations = self.rules.relaxations();
        relaxations.retain(|relaxation| match relaxation {
            _ if relaxation.is_tracked_file(self.index) => edited.contains(relaxation.name()),
            Relaxation::Path(name) => {
                let path = &name[1..];
                let is_directory = self.worktree.root().join(path).is_dir();
                !self.rules.ignores_currently(path, is_directory)
            }
            _ => true,
        });
        relaxations
    }

    /// The tracked paths that match an ignore rule, sorted.
    pub fn tracked_but_ignored(&self) -> Vec<String> {
        let is_matched = |item: &&Item| {
            item.rule.is_some_and(|rule| rule != Rule::Unusable)
                && !self.rules.leads_to_inclusion(&item.path)
        };
        let items = self.listing.items.iter().filter(is_matched);
        let mut paths: Vec<_> = items.map(|item| item.path.clone()).collect();
        paths.sort_unstable();
        paths
    }

    /// The top-most tracked paths that a rule in `.hubignore` matches, sorted.
    pub fn tracked_despite_rules(&self) -> Vec<String> {
        let items = &self.listing.items;
        let is_matched = |item: &Item| {
            item.rule == Some(Rule::User) && !self.rules.leads_to_inclusion(&item.path)
        };
        let is_top_most =
            |item: &Item| !item.parent.is_some_and(|parent| is_matched(&items[parent]));
        let matched = items
            .iter()
            .filter(|item| is_matched(item) && is_top_most(item));
        let mut paths: Vec<_> = matched.map(|item| item.path.clone()).collect();
        paths.sort_unstable();
        paths
    }

    /// Like [`relaxations`](Self::relaxations), but with every held-back path.
    pub fn all_relaxations(&self) -> Vec<Relaxation> {
        self.rules.relaxations()
    }

    /// The rules that leave paths out and that no recording has reported, each with those paths.
    pub fn new_rules(&self) -> BTreeMap<RuleName, Vec<&str>> {
        let mut rules: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for ignored in self.ignored() {
            if let Some(name) = self.rules.unannounced(&ignored.path, ignored.is_directory) {
                rules.entry(name).or_default().push(&*ignored.path);
            }
        }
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
            has(&[Rule::User, Rule::Git, Rule::FormerGit])
                && synced.all(|item| is_ignore_file(&item.path))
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

    /// The tracked files whose edits stay on this device, sorted.
    pub fn held_files(&self) -> Vec<String> {
        let paths = self.index.contents().map(|(path, _)| path);
        let held = paths.filter(|path| self.rules.is_held_back(path));
        held.map(str::to_owned).collect()
    }

    /// The paths that the user has included with `hub unignore`, sorted. The root is empty.
    pub fn included(&self) -> impl Iterator<Item = &str> {
        self.rules.inclusions()
    }

    /// Returns whether `hub unignore` would have an effect on `path`, which need not exist.
    pub fn can_unignore(&self, path: &str) -> bool {
        let is_file = self.worktree.root().join(path).is_file();
        let mut ignored = self.ignored().iter();
        self.rules.ignores(path, !is_file)
            || self.rules.is_included(path)
            || ignored.any(|ignored| ignored.path == path)
            || (!is_file && self.rules.matches_any_name_in(path))
    }

    /// Accepts some of the [relaxations](Self::all_relaxations), and includes `paths`
    /// whatever rule matches them. The caller must hold the repository's lock.
    pub fn unignore(&self, relaxations: &[Relaxation], paths: &[String]) -> Result<(), Error> {
        let mut rules = self.rules.clone();
        rules.unignore(relaxations, paths, self.index);
        rules.save()
    }

    /// Makes the ignored paths of a new working directory stay ignored if they are renamed before
    /// the first recording.
    pub fn start_following(&self) -> Result<(), Error> {
        self.rules.start_following(&self.listing.followed)
    }
}
