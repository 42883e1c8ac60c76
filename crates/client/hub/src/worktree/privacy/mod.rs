//! Decides what stays on this device (hub §1.6).
//!
//! 1. A new path obeys the ignore files as they are now: `.hubignore`, the defaults, and git's
//!    files, in that order of precedence.
//! 2. A rule that another account removes, overrides or escapes is [kept] until `hub
//!    unignore`.
//! 3. A path that has been ignored, untracked or brought to an ignored place is [held](holds) until
//!    `hub unignore`, whatever becomes of its rule.
//! 4. A [rename](sightings) does not release a path, unless only a wildcard had matched it.

mod arrivals;
mod editors;
mod files;
mod holds;
mod kept;
mod lines;
mod links;
mod losses;
mod matcher;
mod patterns;
mod renames;
mod shortcut;
mod sightings;
mod sources;
mod state;
mod unignore;

use std::collections::{BTreeSet, HashMap, HashSet};

use serde::{Deserialize, Serialize};

pub(super) use self::editors::is_being_saved;
use self::editors::is_editor_file;
use self::files::directory_of;
pub use self::files::{
    Flaw, MAX_GIT_RULES, MAX_RULES, has_rules, is_ignore_file, is_local_ignore_file,
};
use self::holds::{Holds, Kind};
use self::kept::Kept;
pub use self::lines::rule_for;
pub(super) use self::links::{
    LinkGuard, MAX_FOLLOWED, Step, destination, parse_target, stays_in_untracked,
};
use self::matcher::{Compiler, Matcher, Verdict};
pub(super) use self::sightings::{Found, Sighting};
use self::sources::Sources;
use self::state::State;
pub use self::unignore::Relaxation;
use super::names::{ancestors, join, split};
use super::stat::{Identity, Stat};
use super::{Error, Index, Worktree, probes};

const STATE: &str = "ignore-rules";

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
}

/// A line of an ignore file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleName {
    /// The file's path from the root.
    pub file: String,
    /// The line.
    pub line: String,
}

/// The rules in force in one working tree.
#[derive(Clone)]
pub(super) struct Privacy<'a> {
    worktree: &'a Worktree,
    folds_case: bool,
    /// Whether the ignore files on disk do not count, because they belong to an old version or to
    /// an unfinished checkout. The last known ones apply instead.
    is_frozen: bool,
    /// `holds` has this state's holds while it is loaded.
    state: State,
    holds: Holds,
    sources: Sources,
    /// The directories that the user has replaced since the last scan. The ignore files of the old
    /// ones say nothing about them.
    replaced: HashSet<String>,

    // The rest is derived.
    compiler: Compiler,
    matcher: Matcher,
    /// The previous scan's rules, if they may ignore more than the current ones.
    previous: Option<Matcher>,
    followed: HashMap<Identity, String>,
}

impl<'a> Privacy<'a> {
    /// Reads the state, and the ignore files that are known or tracked. See
    /// [`discover`](Self::discover) for the others.
    pub(super) fn load(worktree: &'a Worktree, index: &Index) -> Result<Self, Error> {
        let folds_case =
            probes::folds_case(worktree) || probes::any_mount_folds_case(worktree, index);
        let saved = State::read(&worktree.state_path(STATE))?;
        let is_first_use = saved.is_none();
        let mut state = saved.unwrap_or_else(State::unused);
        let is_checked_out = matches!(worktree.interrupted_checkout(), Ok(None));
        let compiler = Compiler::new(folds_case);
        let mut rules = Self {
            worktree,
            folds_case,
            is_frozen: !is_first_use && (index.is_pinned() || !is_checked_out),
            holds: Holds::new(std::mem::take(&mut state.holds), folds_case),
            sources: Sources::known(state.seen.clone()),
            replaced: HashSet::new(),
            matcher: Matcher::new(&state.seen, &Kept::default(), &compiler),
            compiler,
            previous: None,
            followed: state.followed.iter().cloned().collect(),
            state,
        };
        if !rules.is_frozen {
            rules.sources = rules.read_sources(&rules.state.seen, index);
            rules.replaced = rules.replaced_directories(index);
        }
        rules.compile();

        // An index without a state file lists the ignored paths itself.
        for path in index.legacy_ignored.iter().filter(|_| is_first_use) {
            rules.holds.add(path, Kind::Ignored);
        }
        Ok(rules)
    }

    /// Adds the rules of git's ignore files in `directories`.
    pub(super) fn discover<'d>(&mut self, directories: impl Iterator<Item = &'d str>) {
        let root = self.worktree.root();
        if !self.is_frozen && self.sources.discover(root, directories, &self.compiler) {
            self.compile();
        }
    }

    fn replaced_directories(&self, index: &Index) -> HashSet<String> {
        let seen = self.state.seen.iter();
        let changed = seen.filter(|(file, text)| self.sources.texts.get(*file) != Some(text));
        let directories = changed.map(|(file, _)| directory_of(file));
        let replaced = directories.filter(|directory| {
            let pair = index.entry_at(directory).zip(self.identity(directory));
            pair.is_some_and(|(entry, found)| found.has_other_birth_time(entry.stat.identity))
        });
        replaced.map(str::to_owned).collect()
    }

    fn compile(&mut self) {
        let State { seen, kept, .. } = &self.state;
        self.matcher = Matcher::new(&self.sources.texts, kept, &self.compiler);
        let has_lost = !self.state.is_unused && self.sources.may_ignore_less_than(seen);
        self.previous = has_lost.then(|| Matcher::new(seen, &Kept::default(), &self.compiler));
    }

    /// Writes the state file if its contents have changed. The caller must hold the repository's
    /// lock.
    pub(super) fn save(&mut self) -> Result<(), Error> {
        let file = self.worktree.state_path(STATE);
        self.state.holds = self.holds.iter().cloned().collect();
        let saved = State::read(&file).ok().flatten();
        if saved.as_ref() != Some(&self.state) {
            self.state.write(&file)?;
        }
        Ok(())
    }

    /// Returns the ignore files that cannot be used, apart from those in ignored directories. Every
    /// new path below the directory of such a file is ignored. A scan continues, because the user
    /// must be able to record the corrected file.
    pub(super) fn flaws(&self) -> impl Iterator<Item = (&str, Flaw)> {
        let flaws = self.sources.flaws.iter();
        let flaws = flaws.map(|(file, flaw)| (file.as_str(), *flaw));
        flaws.filter(|(file, _)| !self.matches(directory_of(file), true))
    }

    /// Whether `path` stays on this device, because of itself or one of its directories.
    pub(super) fn ignores(&self, path: &str, is_directory: bool) -> bool {
        self.matches(path, is_directory)
            || (self.scope(path, is_directory)).any(|(at, _)| self.awaits_usable_rules(at))
    }

    /// Like [`ignores`](Self::ignores), but an unusable file matches nothing.
    fn matches(&self, path: &str, is_directory: bool) -> bool {
        let mut scope = self.scope(path, is_directory);
        scope.any(|(at, is_directory)| self.rule(at, is_directory).is_some())
    }

    /// Whether the rules would match a new file in `directory`, whatever its name.
    pub(super) fn matches_any_name_in(&self, directory: &str) -> bool {
        const ARBITRARY_NAME: &str = "q7z";
        self.matches(&join(directory, ARBITRARY_NAME), false)
    }

    /// Whether deleting the tracked `path` deletes it only on this device. git's rules do not have
    /// that effect: as in git, they do not concern tracked files. Neither does a rule that
    /// matches a conflict sibling, whose deletion resolves the conflict.
    pub(super) fn spares_deletion(&self, path: &str, is_directory: bool) -> bool {
        self.scope(path, is_directory).any(|(at, is_directory)| {
            let is_sibling = || !is_directory && arrivals::original_of(at).is_some();
            let verdict = self.verdict(at, is_directory);
            (verdict.is_some_and(|verdict| verdict.is_hubs()) && !is_sibling())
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

    /// The paths that the user has included despite a rule.
    pub(super) fn inclusions(&self) -> &BTreeSet<String> {
        &self.state.included
    }

    /// Returns the kind of rule that ignores `path` itself.
    fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        if let Some(verdict) = self.verdict(path, is_directory) {
            return Some(verdict.rule);
        }
        if self.is_held(path) {
            return Some(Rule::Held);
        }
        let verdict = self.decide(self.previous.as_ref()?, path, is_directory)?;
        (!self.replaced.contains(directory_of(&verdict.file))).then_some(Rule::Held)
    }

    /// Whether an ignore file above `path` has a flaw.
    fn awaits_usable_rules(&self, path: &str) -> bool {
        let flaws = &self.sources.flaws;
        let is_above = |file: &String| {
            let mut directories = ancestors(split(path).0).chain([""]);
            directories.any(|directory| directory == directory_of(file))
        };
        flaws.keys().any(is_above)
            && !(has_rules(path) || flaws.contains_key(path) || self.is_included(path))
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

    /// Returns the current or kept line that ignores `path` itself.
    fn verdict(&self, path: &str, is_directory: bool) -> Option<Verdict> {
        self.decide(&self.matcher, path, is_directory)
    }

    fn decide(&self, matcher: &Matcher, path: &str, is_directory: bool) -> Option<Verdict> {
        // The other devices would not get the rules, and would upload the files that this one
        // ignores.
        if (!is_directory && has_rules(path)) || self.is_included(path) {
            return None;
        }
        let directories = ancestors(split(path).0).chain([""]);
        let mut directories = directories.take_while(|_| !self.state.included.is_empty());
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

    fn is_directory(&self, path: &str) -> bool {
        let metadata = self.worktree.root().join(path).symlink_metadata();
        metadata.is_ok_and(|metadata| metadata.is_dir())
    }
}

impl Worktree {
    /// Returns a function that tells whether `.hubignore` or a default rule matches a path or one
    /// of its directories, as on every device. Its second argument says whether the path is a
    /// directory.
    pub fn ignore_matcher(&self, index: &Index) -> Result<impl Fn(&str, bool) -> bool, Error> {
        let rules = Privacy::load(self, index)?;
        Ok(move |path: &str, is_directory: bool| {
            ancestors(path).any(|at| {
                let is_directory = at != path || is_directory;
                let verdict = rules.matcher.decide(at, is_directory, None, || false);
                verdict.is_some_and(|verdict| verdict.is_hubs())
            })
        })
    }

    /// Like [`ignore_matcher`](Self::ignore_matcher), but for every rule in force on this device.
    pub fn local_path_matcher(&self, index: &Index) -> Result<impl Fn(&str, bool) -> bool, Error> {
        let rules = Privacy::load(self, index)?;
        Ok(move |path: &str, is_directory| rules.ignores(path, is_directory))
    }

    /// Recovers from [`Error::DamagedIgnoreRules`]. Only the ignore files and the default rules apply
    /// afterwards.
    pub fn discard_kept_rules(&self) -> Result<(), Error> {
        Ok(crate::fs::remove(&self.state_path(STATE))?)
    }
}
