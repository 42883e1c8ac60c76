//! The paths that stay on this device until `hub unignore`, even if no rule matches them.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use super::Privacy;
use super::patterns::normalize;
use crate::worktree::names::{ancestors, is_at_or_below, join, split};
use crate::worktree::{Error, Index};

/// The time, in seconds, for which an ignored path is remembered after it has gone.
const ABSENCE: u64 = 30 * 24 * 3600;
/// The most absent paths that are remembered. The longest absent are forgotten first.
const MAX_ABSENT: usize = 100_000;

/// Why a path is held. A path with several reasons has the last of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Kind {
    /// The path has been ignored, and is not a tracked file.
    Ignored,
    /// The path is tracked, but its edits stay on this device.
    Edits,
    /// A member has given the path to `hub rm --cached`.
    Untracked,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hold {
    pub(super) path: String,
    pub(super) kind: Kind,
    /// Since when a path of [`Kind::Ignored`] has been missing, in seconds since the epoch.
    pub(super) absent_since: Option<u64>,
}

impl Hold {
    pub(super) fn new(path: String, kind: Kind) -> Hold {
        Hold {
            path,
            kind,
            absent_since: None,
        }
    }
}

/// The holds, by their normalized paths.
#[derive(Clone)]
pub(super) struct Holds {
    by_key: BTreeMap<String, Hold>,
    folds_case: bool,
}

impl Holds {
    pub(super) fn new(list: Vec<Hold>, folds_case: bool) -> Holds {
        let mut holds = Holds {
            by_key: BTreeMap::new(),
            folds_case,
        };
        list.into_iter().for_each(|hold| holds.insert(hold));
        holds
    }

    pub(super) fn get(&self, path: &str) -> Option<&Hold> {
        self.by_key.get(&*normalize(path, self.folds_case))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Hold> {
        self.by_key.values()
    }

    pub(super) fn add(&mut self, path: &str, kind: Kind) {
        self.insert(Hold::new(path.to_owned(), kind));
    }

    /// Adds `hold`, unless its path is held for a stronger reason.
    pub(super) fn insert(&mut self, hold: Hold) {
        let key = normalize(&hold.path, self.folds_case).into_owned();
        let known = self.by_key.get(&key);
        if known.is_none_or(|known| known.kind <= hold.kind) {
            self.by_key.insert(key, hold);
        }
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.by_key.remove(&*normalize(path, self.folds_case));
    }

    /// Holds at and below `to` what is held at and below `from`. Returns whether there is any such
    /// path.
    pub(super) fn copy(&mut self, from: &str, to: &str) -> bool {
        let start = normalize(from, self.folds_case);
        let near = self.by_key.range(start.to_string()..);
        let near = near.take_while(|(key, _)| key.starts_with(&*start));
        let below = near.filter(|(key, _)| is_at_or_below(key, &start));
        let copies: Vec<Hold> = below.map(|(_, hold)| hold.clone()).collect();
        for hold in &copies {
            let rest = hold.path.split('/').skip(from.split('/').count());
            let path = rest.fold(to.to_owned(), |at, name| join(&at, name));
            self.insert(Hold { path, ..*hold });
        }
        !copies.is_empty()
    }

    /// Adapts the holds to a new `index`. A file that has left it counts as ignored, and an ignored
    /// file that has entered it needs no hold.
    pub(super) fn adapt_to(&mut self, index: &Index) {
        let unwritten: HashSet<&str> = index.unmaterialized().map(|(path, _)| path).collect();
        self.by_key.retain(|_, hold| {
            let is_in_folder =
                || index.node_at(&hold.path).is_some() || unwritten.contains(&*hold.path);
            if hold.kind == Kind::Edits && !is_in_folder() {
                hold.kind = Kind::Ignored;
            }
            hold.kind != Kind::Ignored || index.blob_at(&hold.path).is_none()
        });
    }

    /// Forgets the ignored paths that have been absent for long. `now` is in seconds since the
    /// epoch.
    pub(super) fn expire(&mut self, exists: impl Fn(&str) -> bool, now: u64) {
        let mut times = Vec::new();
        for hold in self.by_key.values_mut() {
            let is_absent = hold.kind == Kind::Ignored && !exists(&hold.path);
            // A time in the future comes from a wrong clock.
            hold.absent_since = is_absent.then(|| hold.absent_since.unwrap_or(now).min(now));
            times.extend(hold.absent_since);
        }

        times.sort_unstable_by(|a, b| b.cmp(a));
        let oldest = times.get(MAX_ABSENT).copied().unwrap_or(0);
        let oldest = oldest.max(now.saturating_sub(ABSENCE));
        self.by_key
            .retain(|_, hold| hold.absent_since.is_none_or(|since| since >= oldest));
    }
}

impl Privacy<'_> {
    /// Keeps `paths` on this device until `hub unignore`, and their contents if they are tracked.
    pub(crate) fn hold(&mut self, paths: &BTreeSet<String>) -> Result<(), Error> {
        for path in paths {
            self.holds.add(path, Kind::Edits);
        }
        self.save()
    }

    /// Holds the outermost `paths`, which `hub rm --cached` has untracked, whatever becomes of their
    /// rules. Ends the inclusions below them.
    pub(crate) fn hold_untracked<'p>(
        &mut self,
        paths: impl Iterator<Item = &'p str>,
    ) -> Result<(), Error> {
        let paths: HashSet<&str> = paths.collect();
        let included = &mut self.state.included;
        included.retain(|path| !ancestors(path).any(|at| paths.contains(at)));
        for &path in &paths {
            if !paths.contains(split(path).0) && !super::has_rules(path) {
                self.holds.add(path, Kind::Untracked);
                let followed = self.identity(path).zip(Some(path.to_owned()));
                self.state.followed.extend(followed);
            }
        }
        self.save()
    }
}

#[test]
fn only_an_ignored_path_is_forgotten_after_thirty_days_of_absence() {
    let mut holds = Holds::new(Vec::new(), false);
    for path in ["gone", "back", "present"] {
        holds.add(path, Kind::Ignored);
    }
    holds.add("untracked", Kind::Untracked);

    let start = 10 * ABSENCE;
    holds.expire(|path| path == "present", start);
    holds.expire(|path| path != "gone", start + ABSENCE);
    assert_eq!(holds.iter().count(), 4);
    holds.expire(|path| path == "present", start + ABSENCE + 1);
    let paths: Vec<&str> = holds.iter().map(|hold| &*hold.path).collect();
    assert_eq!(paths, ["back", "present", "untracked"]);
}
