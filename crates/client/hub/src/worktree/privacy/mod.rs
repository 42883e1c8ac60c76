//! Decides what stays on this device (hub §1.6).
//!
//! 1. A new path obeys the ignore files as they are now: `.hubignore`, the defaults, and git's
//!    files, in that order of precedence. Below a [postponed] rename, it does so at both its paths.
//! 2. A rule that another account removes, overrides or escapes is [kept] until `hub
//!    unignore`.
//! 3. A path that has been ignored, untracked or brought to an ignored place is [held](holds) until
//!    `hub unignore`, whatever becomes of its rule.
//! 4. A [rename](sightings) does not release a path, unless only a wildcard had matched it.

mod arrivals;
mod editors;
mod excludes;
mod files;
mod git;
mod holds;
mod kept;
mod lines;
mod links;
mod losses;
mod matcher;
mod patterns;
mod postponed;
mod renames;
mod shortcut;
mod sightings;
mod sources;
mod state;
mod unignore;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs;

use serde::{Deserialize, Serialize};

pub(super) use self::editors::is_being_saved;
use self::editors::is_editor_file;
use self::excludes::Excludes;
pub use self::files::{
    Flaw, MAX_GIT_RULES, MAX_RULES, has_rules, is_ignore_file, is_local_ignore_file,
};
use self::files::{Texts, directory_of};
pub use self::git::GIT_CACHE_TIME;
use self::holds::{Holds, Kind};
use self::kept::Kept;
pub use self::lines::rule_for;
use self::lines::{ignores_all_in, relative_to};
pub(super) use self::links::{
    LinkGuard, MAX_FOLLOWED, destination, parse_target, stays_in_untracked,
};
use self::matcher::{Matcher, Verdict};
use self::postponed::Postponed;
pub(super) use self::sightings::{Found, Sighting};
use self::sources::loosened_files;
use self::state::State;
pub use self::unignore::Relaxation;
use super::names::{ancestors, is_at_or_below, join, split};
use super::stat::{Identity, Stat};
use super::{Error, Index, Worktree, probes};
use crate::fs::{read_cache, update_cache};

const STATE: &str = "ignore-rules";
const EMPTIED: &str = "emptied";
const EMPTIED_FORMAT: &str = "hub/emptied/1";
const EXCLUDES: &str = "global-excludes";
const EXCLUDES_FORMAT: &str = "hub/global-excludes/1";
const POSTPONED: &str = "postponed";
const POSTPONED_FORMAT: &str = "hub/postponed/1";

/// The kind of rule that ignores a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A default rule.
    Default,
    /// A line of `.hubignore`.
    User,
    /// A line of one of git's ignore files.
    Git,
    /// A line that another account has removed, overridden or escaped.
    Kept,
    /// No line matches the path, which is held.
    Held,
    /// An ignore file above the path has a [`Flaw`].
    Unusable,
}

impl Rule {
    /// Whether the path waits for `hub unignore`, although no ignore file says so. A sync is then
    /// incomplete.
    pub fn is_invisible(self) -> bool {
        matches!(self, Self::Kept | Self::Held)
    }

    /// Whether the line is one of hub's own, as opposed to git's or a kept one.
    fn is_hubs(self) -> bool {
        matches!(self, Self::Default | Self::User)
    }
}

/// A line of an ignore file.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleName {
    /// The file's path from the root.
    pub file: String,
    /// The line.
    pub line: String,
}

/// The rules in force in one working tree. The methods that save them need the repository's lock.
#[derive(Clone)]
pub(crate) struct Privacy<'a> {
    worktree: &'a Worktree,
    folds_case: bool,
    /// Whether the ignore files on disk do not count, because they belong to an old version or to
    /// an unfinished checkout. The last known ones apply instead.
    is_frozen: bool,
    /// `holds` has this state's holds while it is loaded.
    pub(super) state: State,
    holds: Holds,
    /// The ignore files on disk. A file with a flaw keeps its last usable text.
    texts: Texts,
    flaws: BTreeMap<String, Flaw>,
    excludes: Excludes,
    /// The directories in which git's ignore files have been looked for.
    visited: HashSet<String>,
    /// The `.gitignore` files that have gone with their directories, and what was ignored there.
    emptied: BTreeSet<String>,
    pub(super) postponed: Postponed,

    // The rest is derived.
    matcher: Matcher,
    /// The previous scan's rules, if they may ignore more than the current ones.
    previous: Option<Matcher>,
    followed: HashMap<Identity, String>,
}

impl<'a> Privacy<'a> {
    /// Reads the state, and the ignore files that are known or tracked. See
    /// [`discover`](Self::discover) for the others.
    pub(crate) fn load(worktree: &'a Worktree, index: &Index) -> Result<Self, Error> {
        let folds_case =
            probes::folds_case(worktree) || probes::any_mount_folds_case(worktree, index);
        let saved = State::read(&worktree.state_path(STATE))?;
        let is_first_use = saved.is_none();
        let mut state = saved.unwrap_or_default();
        state.is_unused |= is_first_use;
        let is_checked_out = matches!(worktree.interrupted_checkout(), Ok(None));
        let seen = state.seen.clone();
        let mut rules = Self {
            worktree,
            folds_case,
            is_frozen: !is_first_use && (index.is_pinned() || !is_checked_out),
            holds: Holds::new(std::mem::take(&mut state.holds), folds_case),
            texts: Texts::new(),
            flaws: BTreeMap::new(),
            excludes: read_cache(&worktree.state_path(EXCLUDES), EXCLUDES_FORMAT),
            visited: HashSet::new(),
            emptied: read_cache(&worktree.state_path(EMPTIED), EMPTIED_FORMAT),
            postponed: read_cache(&worktree.state_path(POSTPONED), POSTPONED_FORMAT),
            matcher: Matcher::default(),
            previous: None,
            followed: state.followed.iter().cloned().collect(),
            state,
        };
        rules.matcher.folds_case = folds_case;
        // The first project may appear under a service, which cannot find the user's file.
        if is_first_use {
            rules.excludes.locate_users_file();
        }
        rules.read_files(&seen, index);

        // The ignore file of a directory that the user has replaced says nothing about the new one.
        for (file, text) in seen {
            let directory = directory_of(&file);
            if rules.texts.get(&file) != Some(&text)
                && let Some((old, new)) = index.entry_at(directory).zip(rules.identity(directory))
                && new.has_other_birth_time(old.stat.identity)
            {
                rules.state.seen.insert(file, String::new());
            }
        }
        rules.compile();
        rules.find_leftovers(index, index);
        // The rules of a deleted directory would still count as visible.
        if !rules.is_frozen {
            rules.forget_former_leftovers();
        }

        // An index without a state file lists the ignored paths itself.
        for path in index.legacy_ignored.iter().filter(|_| is_first_use) {
            rules.holds.add(path, Kind::Ignored);
        }
        Ok(rules)
    }

    fn compile(&mut self) {
        let State { seen, kept, .. } = &self.state;
        let has_lost = !self.state.is_unused && !loosened_files(seen, &self.texts).is_empty();
        self.previous = has_lost.then(|| {
            self.matcher.set(seen, &Kept::default());
            self.matcher.clone()
        });
        self.matcher.set(&self.texts, kept);
    }

    /// Writes the state file if its contents have changed.
    pub(super) fn save(&mut self) -> Result<(), Error> {
        self.state.holds = self.holds.iter().cloned().collect();
        let emptied = self.worktree.state_path(EMPTIED);
        update_cache(&emptied, EMPTIED_FORMAT, &self.emptied)?;
        self.excludes.retain(&self.texts);
        let excludes = self.worktree.state_path(EXCLUDES);
        update_cache(&excludes, EXCLUDES_FORMAT, &self.excludes)?;
        let postponed = self.worktree.state_path(POSTPONED);
        update_cache(&postponed, POSTPONED_FORMAT, &self.postponed)?;
        self.state.update(&self.worktree.state_path(STATE))
    }

    /// Returns the ignore files that cannot be used, apart from those in ignored directories. Every
    /// new path below the directory of such a file is ignored. A scan continues, because the user
    /// must be able to record the corrected file.
    pub(super) fn flaws(&self) -> impl Iterator<Item = (String, Flaw)> {
        self.flaws
            .iter()
            .filter(|(file, _)| !self.matches(directory_of(file), true))
            .map(|(file, &flaw)| (self.flawed_file(file, flaw), flaw))
    }

    /// Whether `path` stays on this device, because of itself or one of its directories.
    pub(crate) fn ignores(&self, path: &str, is_directory: bool) -> bool {
        self.matches(path, is_directory)
            || self
                .scope(path, is_directory)
                .any(|(at, _)| self.awaits_usable_rules(at))
    }

    /// Like [`ignores`](Self::ignores), but an unusable file matches nothing.
    fn matches(&self, path: &str, is_directory: bool) -> bool {
        let mut scope = self.scope(path, is_directory);
        scope.any(|(at, is_directory)| self.rule(at, is_directory).is_some())
    }

    /// Whether `.hubignore` or a default rule matches `path` or one of its directories, as on every
    /// device.
    pub(crate) fn ignores_everywhere(&self, path: &str, is_directory: bool) -> bool {
        let decide = |at| {
            self.matcher
                .decide(at, at != path || is_directory, None, || false)
        };
        let mut verdicts = ancestors(path).filter_map(decide);
        verdicts.any(|verdict| verdict.rule.is_hubs())
    }

    /// Whether the rules would match a new file in `directory`, whatever its name.
    pub(super) fn matches_any_name_in(&self, directory: &str) -> bool {
        let covers = |Verdict { name, .. }| {
            let below = relative_to(directory, directory_of(&name.file));
            below.is_some_and(|below| ignores_all_in(&name.line, below, self.folds_case))
        };
        self.matches(directory, true) || self.verdicts(&join(directory, "**"), false).any(covers)
    }

    /// Whether deleting the tracked `path` deletes it only on this device. git's rules do not have
    /// that effect: as in git, they do not concern tracked files. Neither does a rule that
    /// matches a conflict sibling, whose deletion resolves the conflict.
    pub(super) fn spares_deletion(&self, path: &str, is_directory: bool) -> bool {
        self.scope(path, is_directory).any(|(at, is_directory)| {
            let is_sibling = || !is_directory && arrivals::original_of(at).is_some();
            let verdict = self.verdict(at, is_directory);
            (verdict.is_some_and(|verdict| verdict.rule.is_hubs()) && !is_sibling())
                || self.holds_edits(at)
        })
    }

    /// Whether the content of `path` must stay on this device, even if the path is tracked.
    pub(super) fn holds_edits(&self, path: &str) -> bool {
        let hold = self.holds.get(path);
        hold.is_some_and(|hold| hold.kind != Kind::Ignored)
    }

    /// Whether `path` itself is held, for any reason.
    pub(super) fn is_held(&self, path: &str) -> bool {
        self.holds.get(path).is_some()
    }

    /// Whether an included path exists below `directory`.
    pub(super) fn leads_to_inclusion(&self, directory: &str) -> bool {
        let prefix = join(directory, "");
        let paths = self.state.included.range(prefix.clone()..);
        let mut below = paths.take_while(|path| path.starts_with(&prefix));
        below.any(|path| self.exists(path))
    }

    /// Returns the kind of rule that ignores `path` itself.
    fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        if let Some(verdict) = self.verdict(path, is_directory) {
            return Some(verdict.rule);
        }
        let was_ignored = |previous| self.decide(previous, path, is_directory).is_some();
        (self.is_held(path) || self.previous.iter().any(was_ignored)).then_some(Rule::Held)
    }

    /// Whether an ignore file above `path` has a flaw.
    fn awaits_usable_rules(&self, path: &str) -> bool {
        let is_above = |file: &String| is_at_or_below(split(path).0, directory_of(file));
        self.flaws.keys().any(is_above)
            && !(has_rules(path) || self.flaws.contains_key(path) || self.is_included(path))
    }

    /// Returns `path` and those of its ancestors whose rules it inherits, each with whether it is a
    /// directory.
    fn scope<'p>(
        &self,
        path: &'p str,
        is_directory: bool,
    ) -> impl Iterator<Item = (&'p str, bool)> {
        let scope = ancestors(path).take_while(|at| !self.is_included(at));
        scope.map(move |at| (at, at != path || is_directory))
    }

    /// Returns the current and kept lines that ignore `path` or its ancestors, innermost first.
    fn verdicts(&self, path: &str, is_directory: bool) -> impl Iterator<Item = Verdict> {
        let scope = self.scope(path, is_directory);
        scope.filter_map(|(at, is_directory)| self.verdict(at, is_directory))
    }

    fn has_verdict(&self, path: &str, is_directory: bool) -> bool {
        self.verdicts(path, is_directory).next().is_some()
    }

    /// Returns the current or kept line that ignores `path` itself, or the place of its recording.
    fn verdict(&self, path: &str, is_directory: bool) -> Option<Verdict> {
        let decide =
            |(at, is_directory): (&str, bool)| self.decide(&self.matcher, at, is_directory);
        decide((path, is_directory)).or_else(|| {
            let destination = self.postponed.destination(path);
            let destination = destination.filter(|_| !self.is_included(path))?;
            self.scope(&destination, is_directory).find_map(decide)
        })
    }

    fn decide(&self, matcher: &Matcher, path: &str, is_directory: bool) -> Option<Verdict> {
        // The other devices would not get the rules, and would upload the files that this one
        // ignores.
        if (!is_directory && has_rules(path)) || self.is_included(path) {
            return None;
        }
        let mut directories = ancestors(split(path).0).chain([""]);
        let included = directories.find(|at| self.is_included(at));
        let is_editor_file = || !is_directory && is_editor_file(self.worktree.root(), path);
        matcher.decide(path, is_directory, included, is_editor_file)
    }

    fn is_included(&self, path: &str) -> bool {
        self.state.included.contains(path)
    }

    /// Returns the identity of the file or directory at `path`, if the disk has birth times.
    fn identity(&self, path: &str) -> Option<Identity> {
        let metadata = self.worktree.root().join(path).symlink_metadata().ok()?;
        Some(Stat::of(&metadata).identity).filter(|identity| identity.has_birth_time())
    }

    fn exists(&self, path: &str) -> bool {
        self.worktree.root().join(path).symlink_metadata().is_ok()
    }

    /// A missing path may be a directory.
    pub(super) fn may_be_directory(&self, path: &str) -> bool {
        !self.worktree.root().join(path).is_file()
    }

    fn is_directory(&self, path: &str) -> bool {
        let metadata = self.worktree.root().join(path).symlink_metadata();
        metadata.is_ok_and(|metadata| metadata.is_dir())
    }

    /// Returns the paths in `directory`, unless that is a symlink.
    fn children(&self, directory: &str) -> Vec<String> {
        let path = self
            .is_directory(directory)
            .then(|| self.worktree.root().join(directory));
        let children = path.into_iter().flat_map(fs::read_dir).flatten().flatten();
        let paths = children.map(|child| join(directory, &child.file_name().to_string_lossy()));
        paths.collect()
    }
}

impl Worktree {
    /// Recovers from [`Error::DamagedIgnoreRules`]. Only the ignore files and the default rules apply
    /// afterwards.
    pub fn discard_kept_rules(&self) -> Result<(), Error> {
        Ok(crate::fs::remove(&self.state_path(STATE))?)
    }
}
