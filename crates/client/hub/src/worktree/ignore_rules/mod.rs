//! Decides which paths are ignored: by `.hubignore`, by default (hub §1.6), or by a
//! [former](former) rule.

mod clause;
mod former;
mod patterns;
mod renames;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use hub_core::Projection;
use ignore::Match;

use self::clause::Clause;
pub use self::former::Relaxation;
use self::former::{Cause, FormerRules};
use self::patterns::{Patterns, strip_directory};
pub use self::renames::rule_for;
use super::files::read_regular;
use super::names::{ancestors, join, split};
use super::{Error, Index, Worktree, probes};
use crate::fs::StateError;

pub(super) const STATE: &str = "ignore-rules";
const STATE_FORMAT: &str = "hub/ignore-rules/1";
/// The name of the file, in the root, that has the ignore rules.
pub const FILE_NAME: &str = ".hubignore";
/// The state file in which a new `.hubignore` is written before it replaces the old one.
const NEXT_RULES: &str = "hubignore.next";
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
/// The names that [`IgnoreRules::is_editor_file`] examines.
const EDITOR_NAMES: [&str; 4] = ["4913", "*~", "#*#", ".#*"];
const MAX_EMACS_LOCK: u64 = 256;
/// The size limit of `.hubignore`, in bytes.
pub const MAX_RULES: u64 = 64 * 1024;
/// The maximum age of an editor's temporary copy that counts as a save in progress. An older copy
/// is treated as a leftover.
const MAX_SAVE_SECONDS: u64 = 2;

/// The source of the rule that ignores a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Default,
    User,
    /// The path is ignored only until the user accepts a [`Relaxation`].
    Former,
}

/// The rules in force in one working tree.
#[derive(Clone)]
pub(super) struct IgnoreRules<'a> {
    worktree: &'a Worktree,
    folds_case: bool,
    /// `None` if `.hubignore` is unreadable, too large or too complex.
    patterns: Option<Patterns>,
    former: FormerRules,
    former_patterns: Vec<FormerPatterns>,
    /// The contents of the state file, or `None` if the file is missing.
    saved: Option<FormerRules>,
    /// The files that the running checkout adds to the index.
    arrivals: Vec<String>,
    /// The old and new paths of the directories that the running checkout has renamed.
    renamed: Vec<(String, String)>,
    /// The outermost paths that the running checkout stops tracking.
    untracked: Vec<String>,
}

/// The compiled form of the former clauses that have the same base and exceptions.
#[derive(Clone)]
struct FormerPatterns {
    base: String,
    has_defaults: bool,
    /// `None` if the patterns are too complex. They then match every path.
    patterns: Option<Patterns>,
}

impl<'a> IgnoreRules<'a> {
    /// Reads the rules. A change of `.hubignore` counts as the user's edit, unless a checkout was
    /// interrupted. While the tree is pinned to a version, the rules from before stay in force
    /// instead of that version's.
    pub(super) fn load(worktree: &'a Worktree, index: &Index) -> Result<Self, Error> {
        let saved: Option<FormerRules> =
            match crate::fs::read_state(&worktree.state_path(STATE), STATE_FORMAT) {
                Err(StateError::Damaged { .. }) => return Err(Error::DamagedIgnoreRules),
                result => result?,
            };
        let folds_case =
            probes::folds_case(worktree) || probes::any_mount_folds_case(worktree, index);
        // A folder without remembered rules may list its ignored paths in the index instead.
        let is_first_use = saved.is_none();
        let former = saved.unwrap_or_default().for_disk(folds_case);
        let mut rules = Self {
            worktree,
            folds_case,
            patterns: None,
            saved: (!is_first_use).then(|| former.clone()),
            former,
            former_patterns: Vec::new(),
            arrivals: Vec::new(),
            renamed: Vec::new(),
            untracked: Vec::new(),
        };
        if index.is_pinned() && !is_first_use {
            rules.patterns = Patterns::compile(true, rules.former.seen().lines(), folds_case);
            rules.compile_former();
            return Ok(rules);
        }
        let is_interrupted = !matches!(worktree.interrupted_checkout(), Ok(None));
        rules.read_lines(if is_interrupted && !is_first_use {
            Cause::Other
        } else {
            Cause::Edit
        });
        for path in index.legacy_ignored.iter().filter(|_| is_first_use) {
            if !rules.matches_at_or_above(path, worktree.root().join(path).is_dir()) {
                rules.former.add_path(path.clone());
            }
        }
        Ok(rules)
    }

    /// Reads `.hubignore`, and compiles its rules and the former ones.
    fn read_lines(&mut self, mut cause: Cause) {
        let root = self.worktree.root();
        let file = root.join(FILE_NAME);
        let bytes = match read_regular(&file, MAX_RULES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || file.is_dir() => {
                Some(Vec::new())
            }
            result => result.ok(),
        };
        let own_text = String::from_utf8_lossy(bytes.as_deref().unwrap_or_default());
        let mut text = own_text.trim_start_matches('\u{feff}').to_owned() + &colliding_rules(root);
        self.patterns = bytes
            .as_ref()
            .and_then(|_| Patterns::compile(true, text.lines(), self.folds_case));
        if self.patterns.is_none() {
            text.clear();
        }
        // An editor may have removed or truncated the file in the middle of a save.
        if own_text.is_empty() || self.patterns.is_none() {
            cause = Cause::Other;
        }
        self.former.observe(&text, cause);
        self.compile_former();
    }

    fn compile_former(&mut self) {
        let mut groups: BTreeMap<(&str, &BTreeSet<String>), Vec<Option<&str>>> = BTreeMap::new();
        for clause in self.former.clauses() {
            let group = groups.entry((&clause.base, &clause.exceptions));
            group.or_default().push(clause.pattern.as_deref());
        }
        self.former_patterns.clear();
        for ((base, exceptions), patterns) in groups {
            let has_defaults = patterns.contains(&None);
            let negations: Vec<String> = exceptions
                .iter()
                .map(|negated| format!("!{negated}"))
                .collect();
            let lines = patterns.into_iter().flatten();
            let lines = lines.chain(negations.iter().map(String::as_str));
            self.former_patterns.push(FormerPatterns {
                base: base.to_owned(),
                has_defaults,
                patterns: Patterns::compile(has_defaults, lines, self.folds_case),
            });
        }
    }

    /// Writes the state file if its contents have changed. The caller must hold the repository's
    /// lock.
    pub(super) fn save(&mut self) -> Result<(), Error> {
        if self.saved.as_ref() != Some(&self.former) {
            let path = self.worktree.state_path(STATE);
            crate::fs::write_state(&path, STATE_FORMAT, &self.former)?;
            self.saved = Some(self.former.clone());
        }
        Ok(())
    }

    /// Returns whether `.hubignore` could be read and compiled. If not, every path except
    /// `.hubignore` is ignored. The scan continues in that case, because changes can be recorded
    /// only after a successful scan, and the user must be able to record a corrected `.hubignore`.
    pub(super) fn are_usable(&self) -> bool {
        self.patterns.is_some()
    }

    /// Returns the kind of rule that ignores `path`, or `None` if no rule does. The caller must
    /// check separately whether a parent directory is ignored.
    pub(super) fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        if self.are_usable() {
            self.matching_rule(path, is_directory)
        } else {
            (path != FILE_NAME).then_some(Rule::User)
        }
    }

    /// Whether a rule ignores `path` or one of its ancestors.
    pub(super) fn ignores(&self, path: &str, is_directory: bool) -> bool {
        ancestors(path).any(|at| self.rule(at, at != path || is_directory).is_some())
    }

    /// Like [`ignores`](Self::ignores), but disregards the former rules.
    pub(super) fn ignores_currently(&self, path: &str, is_directory: bool) -> bool {
        let mut rules = ancestors(path).filter_map(|at| self.rule(at, at != path || is_directory));
        rules.any(|rule| rule != Rule::Former)
    }

    /// Whether the content of `path` must stay on this device, even if the path is tracked.
    pub(super) fn is_held_back(&self, path: &str) -> bool {
        self.former.has_path(path)
    }

    /// Keeps `paths` on this device until the user accepts their [`Relaxation`]s.
    pub(super) fn hold_back(&mut self, paths: &BTreeSet<String>) -> Result<(), Error> {
        for path in paths {
            self.former.add_path(path.clone());
        }
        self.save()
    }

    /// Returns the changes that the user has not accepted, sorted.
    pub(super) fn relaxations(&self) -> Vec<Relaxation> {
        self.former.relaxations(|path| self.exists(path))
    }

    /// Accepts one of the [`relaxations`](Self::relaxations). This also releases the files that
    /// were held back because of the accepted rule, or because they arrived in the accepted
    /// directory.
    pub(super) fn accept(&mut self, relaxation: &Relaxation, index: &Index) {
        let has_arrived = |path: &str| relaxation.covers(path) && index.node_at(path).is_some();
        let paths = self.former.paths();
        let matched = paths.filter(|path| self.matches_a_pattern(path) || has_arrived(path));
        let matched: Vec<String> = matched.map(str::to_owned).collect();
        self.former.accept(relaxation);
        self.compile_former();
        let released: BTreeSet<String> = matched
            .into_iter()
            .filter(|path| !self.matches_a_pattern(path))
            .collect();
        self.former.retain_paths(|path| !released.contains(path));
    }

    /// Saves the rules after the user's changes were recorded, with `index` as the result.
    /// `renamed` has the old and new paths of the directories that the user renamed. `held_back`
    /// are the paths that must stay ignored.
    pub(super) fn finish_recording(
        mut self,
        renamed: &[(String, String)],
        held_back: &[String],
        index: &Index,
    ) -> Result<(), Error> {
        for (from, to) in renamed {
            self.move_clauses(from, to);
        }
        for path in held_back {
            if index.node_at(path).is_some() || !self.matches_a_pattern(path) {
                self.former.add_path(path.clone());
            }
        }
        self.forget_vanished_paths(index);
        self.save()
    }

    /// Adds lines to `.hubignore`, so that its rules also apply below the new paths of the
    /// `renamed` directories. Returns whether the file has changed. A rule that cannot be added, for
    /// example because the file would be too large, stays in force as a former rule.
    pub(super) fn copy_rules(&self, renamed: &[(String, String)]) -> bool {
        let file = self.worktree.root().join(FILE_NAME);
        let Ok(Ok(mut text)) = read_regular(&file, MAX_RULES).map(String::from_utf8) else {
            return false;
        };

        let old_length = text.len();
        for (from, to) in renamed {
            let copied = renames::copy_rules(&text, from, to, self.folds_case);
            if let Some(copied) = copied.filter(|copied| copied.len() as u64 <= MAX_RULES) {
                text = copied;
            }
        }
        if text.len() == old_length
            || Patterns::compile(true, text.lines(), self.folds_case).is_none()
        {
            return false;
        }

        // A partly written file would count as the user's removal of rules.
        let next = self.worktree.state_path(NEXT_RULES);
        let replace = || {
            durable_fs::write_atomic(&next, text.as_bytes(), file.metadata()?.mode() & 0o777)?;
            durable_fs::rename_durably(&next, &file)
        };
        replace().is_ok()
    }

    fn forget_vanished_paths(&mut self, index: &Index) {
        let root = self.worktree.root();
        self.former.retain_paths(|path| {
            index.node_at(path).is_some() || root.join(path).symlink_metadata().is_ok()
        });
    }

    /// Keeps everything at and below `from` as ignored as it is, once a checkout has renamed it to
    /// `to`. Call this before the rename.
    pub(super) fn follow_rename(
        &mut self,
        from: &str,
        to: &str,
        is_directory: bool,
    ) -> Result<(), Error> {
        let below = self.former.paths();
        let below =
            below.filter_map(|path| Some(join(to, strip_directory(path, from, self.folds_case)?)));
        let mut held_back: Vec<String> = below.collect();
        if self.is_held_back(from) || (!is_directory && self.matches_at_or_above(to, false)) {
            held_back.push(to.to_owned());
        }
        for path in held_back {
            self.former.add_path(path);
        }
        self.hold_back_backups_of(from);
        if is_directory {
            self.move_clauses(from, to);
            self.hold_back_uncovered(from, to);
            self.renamed.push((from.to_owned(), to.to_owned()));
        }
        self.save()
    }

    /// Holds back the ignored paths below `from` that no rule would match below `to`. This covers
    /// the patterns that [`Clause::moved`] cannot split at their slashes, such as `{a/x,b/x}`.
    fn hold_back_uncovered(&mut self, from: &str, to: &str) {
        let children = fs::read_dir(self.worktree.root().join(from));
        for child in children.into_iter().flatten().flatten() {
            let name = child.file_name();
            let old = join(from, &name.to_string_lossy());
            let new = join(to, &name.to_string_lossy());
            let is_directory = child.file_type().is_ok_and(|kind| kind.is_dir());
            if self.matching_rule(&old, is_directory).is_none() {
                if is_directory {
                    self.hold_back_uncovered(&old, &new);
                }
            } else if !self.matches_at_or_above(&new, is_directory) && !self.is_editor_file(&old) {
                self.former.add_path(new);
            }
        }
    }

    fn move_clauses(&mut self, from: &str, to: &str) {
        let in_force = self.former.all_clauses();
        let mut moved: Vec<Clause> = in_force
            .iter()
            .flat_map(|clause| clause.moved(from, to, self.folds_case))
            .collect();
        if self.matches_at_or_above(from, true) && !self.matches_at_or_above(to, true) {
            moved = vec![Clause::everything_below(to)];
        }
        moved.retain(|clause| !in_force.iter().any(|other| other.covers(clause)));
        if !moved.is_empty() {
            for clause in moved {
                self.former.add_clause(clause);
            }
            self.compile_former();
        }
    }

    /// Notes the paths of `old` that a checkout of `projection` stops tracking. Call this after its
    /// renames.
    pub(super) fn follow_untracking(&mut self, old: &Index, projection: &Projection) {
        for entry in &old.entries {
            let parent = || old.node_at(split(&entry.path).0);
            if !projection.is_untracked(entry.node)
                || parent().is_some_and(|node| projection.is_untracked(node))
            {
                continue;
            }
            let mut path = entry.path.clone();
            for (from, to) in &self.renamed {
                if let Some(rest) = strip_directory(&path, from, self.folds_case) {
                    path = join(to, rest);
                }
            }
            self.untracked.push(path);
        }
    }

    /// Holds back the paths of `old` that its translation `new` no longer tracks, unless a rule
    /// matches them. Their rule may arrive only with the next checkout, or never.
    pub(super) fn follow_translation(&mut self, old: &Index, new: &Index) -> Result<(), Error> {
        let is_dropped = |path: &str| old.node_at(path).is_some() && new.node_at(path).is_none();
        let paths = old.entries.iter().map(|entry| &entry.path);
        let outermost = paths.filter(|path| is_dropped(path) && !is_dropped(split(path).0));
        self.untracked.extend(outermost.cloned());

        self.hold_back_untracked(new);
        self.save()
    }

    /// Holds back the untracked paths that no rule matches, because the next recording would track
    /// them again. The rule of `hub rm --cached` misses a path whose rename this device had not
    /// checked out.
    fn hold_back_untracked(&mut self, index: &Index) {
        for path in std::mem::take(&mut self.untracked) {
            if index.node_at(&path).is_none() && !has_rules(&path) && !self.matches_a_pattern(&path)
            {
                self.former.add_path(path);
            }
        }
    }

    /// Prepares for a checkout that writes and removes files. `old` is the index before the
    /// checkout, `renamed` is the index after its renames, and `wanted` is its goal.
    pub(super) fn follow_checkout(
        &mut self,
        old: &Index,
        renamed: &Index,
        wanted: &Index,
    ) -> Result<(), Error> {
        // Another member could otherwise add an empty `.env`, and wait for the user to fill it in.
        let pairs = wanted.paired_with(old).zip(wanted.paired_with(renamed));
        for ((entry, in_old), (_, in_renamed)) in pairs {
            let is_new = in_old.is_none() || in_renamed.is_none();
            if is_new && !entry.is_directory() {
                self.arrivals.push(entry.path.clone());
            }
        }
        self.hold_back_ignored_arrivals();
        for (entry, in_wanted) in renamed.paired_with(wanted) {
            if in_wanted.is_none() {
                self.hold_back_backups_of(&entry.path);
            }
        }
        self.save()
    }

    /// Saves the rules after a checkout that has resulted in `index`. Call this before removing the
    /// checkout's marker, because a change of `.hubignore` counts as the user's edit afterwards.
    pub(super) fn finish_checkout(&mut self, index: &Index) -> Result<(), Error> {
        if !index.is_pinned() {
            let earlier = self.clone();
            self.read_lines(Cause::Other);
            // A rule can arrive together with a rename of its directory, or with a file that it
            // matches.
            if self.former.seen() != earlier.former.seen() {
                for (from, to) in std::mem::take(&mut self.renamed) {
                    self.move_clauses(&from, &to);
                }
                self.hold_back_ignored_arrivals();
                self.hold_back_newly_matched(&earlier, index);
                self.forget_matched_paths(index);
            }
        }
        self.hold_back_untracked(index);
        self.forget_vanished_paths(index);
        self.save()
    }

    /// Holds back the tracked files that only an arrived rule matches. An untracking misses a node
    /// that this device has concurrently put at its path.
    fn hold_back_newly_matched(&mut self, earlier: &Self, index: &Index) {
        for (path, _) in index.contents() {
            if self.matches_at_or_above(path, false) && !earlier.matches_at_or_above(path, false) {
                self.former.add_path(path.to_owned());
            }
        }
    }

    /// Forgets the held-back paths that are untracked and that a pattern now ignores. If another
    /// device removes that pattern, it stays in force as a former rule.
    fn forget_matched_paths(&mut self, index: &Index) {
        let paths = self.former.paths();
        let matched =
            paths.filter(|path| index.node_at(path).is_none() && self.matches_a_pattern(path));
        let matched: BTreeSet<String> = matched.map(str::to_owned).collect();
        self.former.retain_paths(|path| !matched.contains(path));
    }

    fn hold_back_ignored_arrivals(&mut self) {
        for path in &self.arrivals {
            if self.matches_at_or_above(path, false) {
                self.former.add_path(path.clone());
            }
        }
    }

    /// An editor's backup is ignored only while its original exists.
    fn hold_back_backups_of(&mut self, path: &str) {
        let (parent, name) = split(path);
        for backup in [format!("{path}~"), join(parent, &format!("#{name}#"))] {
            if self.exists(&backup) && self.matching_rule(&backup, false).is_some() {
                self.former.add_path(backup);
            }
        }
    }

    fn exists(&self, path: &str) -> bool {
        self.worktree.root().join(path).symlink_metadata().is_ok()
    }

    /// Like [`ignores`](Self::ignores), but an unusable `.hubignore` matches nothing.
    pub(super) fn matches_at_or_above(&self, path: &str, is_directory: bool) -> bool {
        ancestors(path).any(|at| self.matching_rule(at, at != path || is_directory).is_some())
    }

    /// Whether a current or former pattern ignores the existing `path`, as opposed to the path
    /// being held back.
    fn matches_a_pattern(&self, path: &str) -> bool {
        let is_directory = self.worktree.root().join(path).is_dir();
        ancestors(path).any(|at| {
            self.matching_pattern(at, at != path || is_directory)
                .is_some()
        })
    }

    fn matching_rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        self.matching_pattern(path, is_directory)
            .or_else(|| self.is_held_back(path).then_some(Rule::Former))
    }

    fn matching_pattern(&self, path: &str, is_directory: bool) -> Option<Rule> {
        // The other devices would not get the rules, and would upload the files that this one
        // ignores.
        if !is_directory && has_rules(path) {
            return None;
        }
        let is_editor_file = || !is_directory && self.is_editor_file(path);
        let matched = self.patterns.as_ref();
        match matched.map(|patterns| patterns.matched(path, is_directory)) {
            Some(Match::Ignore(glob)) if glob.from().is_some() => return Some(Rule::User),
            Some(Match::Ignore(_)) => return Some(Rule::Default),
            Some(Match::None) if is_editor_file() => return Some(Rule::Default),
            _ => {}
        }
        let matches = |former: &FormerPatterns| {
            let Some(relative) = strip_directory(path, &former.base, self.folds_case) else {
                return false;
            };
            let matched = former.patterns.as_ref();
            match matched.map(|patterns| patterns.matched(relative, is_directory)) {
                None | Some(Match::Ignore(_)) => true,
                Some(Match::None) => former.has_defaults && is_editor_file(),
                Some(Match::Whitelist(_)) => false,
            }
        };
        self.former_patterns
            .iter()
            .any(matches)
            .then_some(Rule::Former)
    }

    /// Returns whether `path` is an editor's temporary file. The name alone does not decide this,
    /// because a user's own file may have such a name. Depending on the name, this function also
    /// checks the file's size or content, or that the original file being edited exists.
    fn is_editor_file(&self, path: &str) -> bool {
        let (parent, name) = split(path);
        let metadata = |path: &str| fs::symlink_metadata(self.worktree.root().join(path));
        if name == "4913" {
            return metadata(path).is_ok_and(|file| file.is_file() && file.len() == 0);
        }
        let original = name
            .strip_suffix('~')
            .or_else(|| name.strip_prefix('#')?.strip_suffix('#'));
        if original.is_some_and(|name| !name.is_empty() && metadata(&join(parent, name)).is_ok()) {
            return true;
        }
        name.starts_with(".#")
            && metadata(path).is_ok_and(|file| {
                file.is_symlink()
                    || read_regular(&self.worktree.root().join(path), MAX_EMACS_LOCK).is_ok_and(
                        |bytes| {
                            bytes.contains(&b'@')
                                && String::from_utf8_lossy(&bytes).lines().count() == 1
                        },
                    )
            })
    }
}

/// Whether an editor seems to be saving `path`: the file is missing, and a temporary copy of it has
/// just been created or changed.
pub(super) fn is_being_saved(root: &Path, path: &str) -> bool {
    let metadata = |suffix: &str| fs::symlink_metadata(root.join([path, suffix].concat()));
    let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as i64);
    metadata("").is_err()
        && ["~", "___jb_old___", "___jb_tmp___"]
            .into_iter()
            .flat_map(metadata)
            .any(|copy| copy.ctime().abs_diff(now) <= MAX_SAVE_SECONDS)
}

/// Returns whether the file at `path` supplies rules: `.hubignore` or a file whose name has
/// collided with it.
pub fn has_rules(path: &str) -> bool {
    // `.hubignore~` itself is an editor's backup.
    let is_collision =
        |suffix: &str| suffix.len() > 1 && suffix.starts_with('~') && !suffix.contains('/');
    let suffix = path.strip_prefix(FILE_NAME);
    suffix.is_some_and(|suffix| suffix.is_empty() || is_collision(suffix))
}

/// Returns the rules in the files named `.hubignore~SUFFIX`, except negated rules (`!`). Such a
/// file appears when two synced files are both named `.hubignore`, and one of them gets a suffix.
fn colliding_rules(root: &Path) -> String {
    let names: BTreeSet<_> = fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name())
        .collect();
    let mut rules = String::new();
    for name in names
        .iter()
        .filter(|name| *name != FILE_NAME && has_rules(&name.to_string_lossy()))
    {
        let bytes = read_regular(&root.join(name), MAX_RULES).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        rules.extend(
            text.lines()
                .filter(|line| !line.starts_with('!'))
                .flat_map(|line| ["\n", line]),
        );
    }
    rules
}
