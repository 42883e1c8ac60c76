//! Decides which paths are ignored (hub §1.6).
//!
//! The rules come from `.hubignore`, from the defaults, and from git's ignore files, in that
//! order of precedence. A rule that has applied stays in force as a *former* rule until `hub
//! unignore`, whoever has removed it.

mod arrivals;
mod changes;
mod clause;
mod editors;
mod files;
mod matcher;
mod patterns;
mod relaxations;
mod renames;
mod shortcut;
mod state;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use self::arrivals::original_of;
use self::changes::Progress;
use self::clause::Clauses;
pub(super) use self::editors::is_being_saved;
use self::editors::{EDITOR_NAMES, is_editor_file};
pub use self::files::{
    FILE_NAME, Flaw, MAX_GIT_RULES, MAX_RULES, has_rules, is_ignore_file, is_local_ignore_file,
};
use self::files::{GIT_FILE_NAME, GIT_FILE_NAMES, Texts, directory_of};
use self::matcher::{Compiler, Matcher, Verdict};
use self::patterns::normalize;
pub use self::relaxations::Relaxation;
pub use self::renames::rule_for;
use self::state::State;
use super::names::{ancestors, join, split};
use super::stat::{Identity, Stat};
use super::{Error, Index, Worktree, parallel, probes};

pub(super) const STATE: &str = "ignore-rules";
const DEFAULTS: [&str; 15] = [
    "*.swp",
    "*.swo",
    "*.swn",
    "*.swx",
    "*___jb_tmp___",
    "*___jb_old___",
    ".~lock.*#",
    ".goutputstream-*",
    ".DS_Store",
    // macOS stores extended attributes in such files on disks that lack them.
    "._*",
    "Thumbs.db",
    "desktop.ini",
    // Browsers use these suffixes for downloads in progress.
    "*.part",
    "*.crdownload",
    // `.git` is a reserved name and never synced. Ignoring it keeps `hub status` from
    // listing it as skipped.
    ".git",
];

/// The kind of rule that ignores a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A default rule.
    Default,
    /// A line of `.hubignore`.
    User,
    /// A line of a `.gitignore`, or of `.git/info/exclude`.
    Git,
    /// The path is ignored only until the user accepts a [`Relaxation`]. Meanwhile, a sync is
    /// incomplete.
    Former,
    /// A line that was in a `.gitignore`.
    FormerGit,
    /// An ignore file above the path has a [`Flaw`].
    Unusable,
}

impl Rule {
    pub(super) fn is_git(self) -> bool {
        matches!(self, Self::Git | Self::FormerGit)
    }
}

/// A line of an ignore file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RuleName {
    /// The file's path from the root. It is empty for a former rule.
    pub file: String,
    /// The line.
    pub line: String,
}

impl RuleName {
    /// Stands for whichever former rule of git ignores `path`.
    fn former_at(path: &str) -> RuleName {
        RuleName {
            file: String::new(),
            line: path.to_owned(),
        }
    }
}

/// The rules in force in one working tree.
#[derive(Clone)]
pub(super) struct IgnoreRules<'a> {
    worktree: &'a Worktree,
    folds_case: bool,
    /// Whether the tree shows an old version, whose ignore files do not count.
    is_pinned: bool,
    state: State,
    /// The contents of the state file, or `None` if the file is missing.
    saved: Option<State>,
    /// The ignore files as of the last save. Their rules have applied.
    applied: Texts,
    /// The directories in which git's ignore files have been looked for.
    visited: HashSet<String>,
    /// The ignore files that cannot be used. Their earlier lines stay in `state`.
    flaws: BTreeMap<String, Flaw>,
    progress: Progress,

    // The rest is derived from `state`.
    compiler: Compiler,
    matcher: Matcher,
    /// The matcher for the contents of each included path.
    included: BTreeMap<String, OnceLock<Matcher>>,
    clauses: OnceLock<Clauses>,
    normalized_held: HashSet<String>,
    followed: HashMap<Identity, String>,
}

impl<'a> IgnoreRules<'a> {
    /// Reads the state, and the ignore files that are known or tracked. See
    /// [`discover`](Self::discover) for the others.
    pub(super) fn load(worktree: &'a Worktree, index: &Index) -> Result<Self, Error> {
        let saved = State::read(&worktree.state_path(STATE))?;
        let state = saved.clone().unwrap_or_default();
        let folds_case =
            probes::folds_case(worktree) || probes::any_mount_folds_case(worktree, index);
        let compiler = Compiler::new(folds_case);
        let mut rules = Self {
            worktree,
            folds_case,
            is_pinned: index.is_pinned() && saved.is_some(),
            applied: state.seen.clone(),
            visited: HashSet::new(),
            flaws: BTreeMap::new(),
            progress: Progress::default(),
            matcher: Matcher::new(&State::default(), &compiler, None),
            compiler,
            included: BTreeMap::new(),
            clauses: OnceLock::new(),
            normalized_held: HashSet::new(),
            followed: state.followed.iter().cloned().collect(),
            state,
            saved,
        };
        rules.retain_held(|_| true);
        if rules.is_pinned {
            rules.compile();
        } else {
            rules.read_files(index);
        }

        // An index without a state file lists the ignored paths itself.
        let is_first_use = rules.saved.is_none();
        for path in index.legacy_ignored.iter().filter(|_| is_first_use) {
            if !rules.matches_at_or_above(path, worktree.root().join(path).is_dir()) {
                rules.hold(path.clone());
            }
        }
        Ok(rules)
    }

    /// Reads the ignore files that are known, tracked, or above the root.
    fn read_files(&mut self, index: &Index) {
        let root = self.worktree.root();
        let known = std::mem::take(&mut self.state.seen);
        self.flaws.clear();
        self.visited.clear();

        match files::read_own(root) {
            Ok(text) => self.note_file(FILE_NAME.to_owned(), Ok(text)),
            Err((file, flaw)) => {
                self.flaws.insert(file, flaw);
                self.keep_applied_lines(FILE_NAME);
            }
        }
        for (file, text) in files::read_parents(root, self.folds_case) {
            self.note_file(file, text);
        }

        let tracked = index.contents().map(|(path, _)| path);
        let tracked = tracked.filter(|path| path.ends_with(GIT_FILE_NAME));
        let files = known.keys().map(String::as_str).chain(tracked);
        self.read_directories(files.map(directory_of).chain([""]));
        self.observe();
    }

    /// Adds the rules of git's ignore files in `directories`.
    pub(super) fn discover<'d>(&mut self, directories: impl Iterator<Item = &'d str>) {
        if !self.is_pinned && self.read_directories(directories) {
            self.observe();
        }
    }

    /// Returns whether any of `directories` is new, and has an ignore file of git.
    fn read_directories<'d>(&mut self, directories: impl Iterator<Item = &'d str>) -> bool {
        let new = directories.filter(|directory| self.visited.insert((*directory).to_owned()));
        let new: Vec<&str> = new.collect();
        let root = self.worktree.root();
        let texts = parallel::map(&new, |directory| {
            let directory = root.join(directory);
            GIT_FILE_NAMES.map(|name| files::read_git(&directory, name))
        });

        let known = self.state.seen.len();
        for (directory, texts) in new.into_iter().zip(texts) {
            for (name, text) in GIT_FILE_NAMES.into_iter().zip(texts) {
                self.note_file(join(directory, name), text);
            }
        }
        self.state.seen.len() > known
    }

    fn note_file(&mut self, file: String, text: Result<String, Flaw>) {
        let is_usable = |text: &String| {
            self.applied.get(&file) == Some(text) || self.compiler.accepts(text, file == FILE_NAME)
        };
        match text {
            Ok(text) if text.is_empty() => {}
            Ok(text) if is_usable(&text) => _ = self.state.seen.insert(file, text),
            text => {
                self.keep_applied_lines(&file);
                self.flaws
                    .insert(file, text.err().unwrap_or(Flaw::TooComplex));
            }
        }
    }

    fn keep_applied_lines(&mut self, file: &str) {
        if let Some(text) = self.applied.get(file) {
            self.state.seen.insert(file.to_owned(), text.clone());
        }
    }

    /// Keeps the rules in force that the files have lost since the last save.
    fn observe(&mut self) {
        self.clauses = OnceLock::new();
        if self.state.seen != self.applied && self.has_applied() {
            let current = Clauses::parse(&self.state.seen, self.folds_case);
            let applied = Clauses::parse(&self.applied, self.folds_case);
            self.state.retire(&applied, &current);
            self.clauses = current.into();
        }
        self.compile();
    }

    /// Whether a recording or a checkout has used any rules, even the defaults.
    fn has_applied(&self) -> bool {
        self.saved.as_ref().is_some_and(|saved| !saved.is_unused)
    }

    fn compile(&mut self) {
        self.matcher = Matcher::new(&self.state, &self.compiler, None);
        let included = self.state.included.iter();
        self.included = included
            .map(|path| (path.clone(), OnceLock::new()))
            .collect();
    }

    fn current_clauses(&self) -> &Clauses {
        let parse = || Clauses::parse(&self.state.seen, self.folds_case);
        self.clauses.get_or_init(parse)
    }

    /// Writes the state file if its contents have changed. The caller must hold the repository's
    /// lock.
    pub(super) fn save(&mut self) -> Result<(), Error> {
        self.state.is_unused = false;
        if self.saved.as_ref() != Some(&self.state) {
            self.state.write(&self.worktree.state_path(STATE))?;
            self.saved = Some(self.state.clone());
            self.applied.clone_from(&self.state.seen);
        }
        Ok(())
    }

    /// Follows the `found` paths of a tree in which no rule has applied yet. The user can still
    /// change the rules freely.
    pub(super) fn start_following(&self, found: &[(Identity, String)]) -> Result<(), Error> {
        if self.saved.is_some() {
            return Ok(());
        }
        let state = State {
            followed: found.to_vec(),
            is_unused: true,
            ..State::default()
        };
        state.write(&self.worktree.state_path(STATE))
    }

    /// Returns the held-back paths if the state has yet to be upgraded. Reads no ignore file.
    pub(super) fn held_before_upgrade(worktree: &Worktree) -> Option<BTreeSet<String>> {
        let state = State::read(&worktree.state_path(STATE)).ok()??;
        state.awaits_upgrade.then_some(state.held)
    }

    /// Completes the upgrade, in which only the `released` paths stop being held back.
    pub(super) fn finish_upgrade(mut self, released: &BTreeSet<&str>) -> Result<(), Error> {
        self.release(released);
        self.state.awaits_upgrade = false;
        self.save()
    }

    /// Returns the ignore files that cannot be used, apart from those in ignored directories. Every
    /// new path below the directory of such a file is ignored. A scan continues, because the user
    /// must be able to record the corrected file.
    pub(super) fn flaws(&self) -> impl Iterator<Item = (&str, Flaw)> {
        let flaws = self.flaws.iter().map(|(file, flaw)| (file.as_str(), *flaw));
        flaws.filter(|(file, _)| !self.matches_at_or_above(directory_of(file), true))
    }

    /// Returns the kind of rule that ignores `path`, or `None` if no rule does. The caller must
    /// check separately whether a parent directory is ignored.
    pub(super) fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        let is_above = |file: &String| {
            let mut directories = ancestors(split(path).0).chain([""]);
            directories.any(|directory| directory == directory_of(file))
        };
        let rule = self.matching_rule(path, is_directory);
        let is_exempt =
            || has_rules(path) || self.flaws.contains_key(path) || self.is_included(path);
        rule.or_else(|| (self.flaws.keys().any(is_above) && !is_exempt()).then_some(Rule::Unusable))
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

    /// Returns the kinds of rules that ignore `path` or its ancestors, innermost first.
    pub(super) fn rules(&self, path: &str, is_directory: bool) -> impl Iterator<Item = Rule> {
        let scope = self.scope(path, is_directory);
        scope.filter_map(|(at, is_directory)| self.rule(at, is_directory))
    }

    /// Whether a rule ignores `path` or one of its ancestors.
    pub(super) fn ignores(&self, path: &str, is_directory: bool) -> bool {
        self.rules(path, is_directory).next().is_some()
    }

    /// Like [`ignores`](Self::ignores), but disregards [`Rule::Former`].
    pub(super) fn ignores_currently(&self, path: &str, is_directory: bool) -> bool {
        self.rules(path, is_directory)
            .any(|rule| rule != Rule::Former)
    }

    /// Returns the innermost rule that matches `path` or an ancestor. An unusable file has none.
    pub(super) fn rule_at_or_above(&self, path: &str, is_directory: bool) -> Option<Rule> {
        let mut scope = self.scope(path, is_directory);
        scope.find_map(|(at, is_directory)| self.matching_rule(at, is_directory))
    }

    /// Like [`ignores`](Self::ignores), but an unusable file matches nothing.
    pub(super) fn matches_at_or_above(&self, path: &str, is_directory: bool) -> bool {
        self.rule_at_or_above(path, is_directory).is_some()
    }

    /// Whether the rules would match a new file in `directory`, whatever its name.
    pub(super) fn matches_any_name_in(&self, directory: &str) -> bool {
        const ARBITRARY_NAME: &str = "q7z";
        self.matches_at_or_above(&join(directory, ARBITRARY_NAME), false)
    }

    /// Whether `.hubignore` or a default rule matches `path` or an ancestor, as it does on every
    /// device.
    pub(super) fn matches_own_rules(&self, path: &str, is_directory: bool) -> bool {
        ancestors(path).any(|at| {
            let verdict = self
                .matcher
                .decide(at, at != path || is_directory, || false);
            verdict.is_some_and(|verdict| matches!(verdict.rule, Rule::Default | Rule::User))
        })
    }

    /// Whether deleting the tracked `path` deletes it only on this device. git's rules do not have
    /// that effect: as in git, they do not concern tracked files. Neither does a rule that
    /// matches a conflict sibling, whose deletion resolves the conflict.
    pub(super) fn spares_deletion(&self, path: &str, is_directory: bool) -> bool {
        self.scope(path, is_directory).any(|(at, is_directory)| {
            let rule = self.matching_rule(at, is_directory);
            let is_sibling = || !is_directory && original_of(at).is_some();
            (rule.is_some_and(|rule| !rule.is_git()) && !is_sibling()) || self.is_held_back(at)
        })
    }

    /// Returns the patterns that ignore `path` or its ancestors, innermost first.
    fn verdicts(&self, path: &str, is_directory: bool) -> impl Iterator<Item = Verdict<'_>> {
        let scope = self.scope(path, is_directory);
        scope.filter_map(|(at, is_directory)| self.verdict(at, is_directory))
    }

    /// Returns the line that ignores `path` or an ancestor, unless the user has heard of it. A line
    /// that no file shows any more is named again for each further path.
    pub(super) fn unannounced(&self, path: &str, is_directory: bool) -> Option<RuleName> {
        let verdict = self.verdicts(path, is_directory).last()?;
        let name = RuleName {
            file: verdict.file.to_owned(),
            line: verdict.line.to_owned(),
        };
        let is_named = match verdict.rule {
            // Every sync names the files that `Rule::Former` holds back.
            Rule::Default | Rule::Former => true,
            Rule::FormerGit => self.state.announced.contains(&RuleName::former_at(path)),
            _ => self.state.announced.contains(&name),
        };
        (!is_named).then_some(name)
    }

    /// Whether the user has included exactly this path.
    pub(super) fn is_included(&self, path: &str) -> bool {
        self.included.contains_key(path)
    }

    /// Whether an included path exists below `directory`.
    pub(super) fn leads_to_inclusion(&self, directory: &str) -> bool {
        let prefix = join(directory, "");
        let paths = self.state.included.range(prefix.clone()..);
        let mut below = paths.take_while(|path| path.starts_with(&prefix));
        below.any(|path| self.exists(path))
    }

    pub(super) fn inclusions(&self) -> impl Iterator<Item = &str> {
        self.included.keys().map(String::as_str)
    }

    /// Whether the ignored `path` stays ignored when it is renamed. A rule with a wildcard does not
    /// have that effect, because programs write new files under temporary names such as `*.part`.
    pub(super) fn follows(&self, path: &str, is_directory: bool) -> bool {
        self.is_held_back(path) || self.matcher.names(path, is_directory)
    }

    /// Returns the path at which the file or directory with `identity` was ignored, if it is
    /// followed.
    pub(super) fn origin(&self, identity: Identity) -> Option<&str> {
        self.followed.get(&identity).map(String::as_str)
    }

    /// Returns the identity of the file or directory at `path`, if the disk has birth times.
    pub(super) fn identity(&self, path: &str) -> Option<Identity> {
        let metadata = self.worktree.root().join(path).symlink_metadata().ok()?;
        Some(Stat::of(&metadata).identity).filter(|identity| identity.has_birth_time())
    }

    /// Whether the content of `path` must stay on this device, even if the path is tracked.
    pub(super) fn is_held_back(&self, path: &str) -> bool {
        !self.normalized_held.is_empty()
            && (self.normalized_held).contains(&*normalize(path, self.folds_case))
    }

    /// Keeps `paths` on this device until the user accepts their [`Relaxation`]s.
    pub(super) fn hold_back(&mut self, paths: &BTreeSet<String>) -> Result<(), Error> {
        for path in paths {
            self.hold(path.clone());
        }
        self.save()
    }

    fn hold(&mut self, path: String) {
        let normalized = normalize(&path, self.folds_case).into_owned();
        self.normalized_held.insert(normalized);
        self.state.held.insert(path);
    }

    fn retain_held(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.normalized_held.clear();
        let held = std::mem::take(&mut self.state.held);
        for path in held.into_iter().filter(|path| is_kept(path)) {
            self.hold(path);
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.worktree.root().join(path).symlink_metadata().is_ok()
    }

    /// Whether a current or former pattern ignores the existing `path`, as opposed to the path
    /// being held back.
    fn matches_a_pattern(&self, path: &str) -> bool {
        let is_directory = self.worktree.root().join(path).is_dir();
        self.verdicts(path, is_directory).next().is_some()
    }

    fn matching_rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        let rule = self.verdict(path, is_directory).map(|verdict| verdict.rule);
        rule.or_else(|| self.is_held_back(path).then_some(Rule::Former))
    }

    /// Returns the pattern that ignores `path` itself.
    fn verdict(&self, path: &str, is_directory: bool) -> Option<Verdict<'_>> {
        // The other devices would not get the rules, and would upload the files that this one
        // ignores.
        if (!is_directory && has_rules(path)) || self.is_included(path) {
            return None;
        }
        let directories = ancestors(split(path).0).chain([""]);
        let mut directories = directories.take_while(|_| !self.included.is_empty());
        let matcher = match directories.find_map(|at| self.included.get_key_value(at)) {
            Some((directory, matcher)) => {
                matcher.get_or_init(|| Matcher::new(&self.state, &self.compiler, Some(directory)))
            }
            None => &self.matcher,
        };
        let is_editor_file = || !is_directory && is_editor_file(self.worktree.root(), path);
        matcher.decide(path, is_directory, is_editor_file)
    }
}
