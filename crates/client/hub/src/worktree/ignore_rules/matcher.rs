//! Finds the rule that decides about a path, among all current and former rules.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ignore::Match;

use super::clause::{is_literal, rules_in, without_catch_alls};
use super::files::{FILE_NAME, directory_of};
use super::patterns::{Patterns, normalize, strip_directory};
use super::shortcut::Shortcut;
use super::state::State;
use super::{DEFAULTS, Rule};
use crate::worktree::names::{ancestors, split};

/// Lines by their text, and by whether the default rules precede them.
type Known = HashMap<(String, bool), Arc<Lines>>;

/// The lines that have been used so far, so that equal files are compiled once.
#[derive(Clone)]
pub(super) struct Compiler {
    known: Arc<Mutex<Known>>,
    folds_case: bool,
}

impl Compiler {
    pub(super) fn new(folds_case: bool) -> Compiler {
        Compiler {
            known: Arc::default(),
            folds_case,
        }
    }

    /// Returns whether `text` is simple enough to be compiled.
    pub(super) fn accepts(&self, text: &str, has_defaults: bool) -> bool {
        let lines = self.lines(text.to_owned(), has_defaults);
        lines.patterns().is_some()
    }

    fn lines(&self, text: String, has_defaults: bool) -> Arc<Lines> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = known.entry((text, has_defaults));
        let lines = entry.or_insert_with_key(|(text, _)| {
            Arc::new(Lines {
                text: text.clone(),
                has_defaults,
                folds_case: self.folds_case,
                patterns: OnceLock::new(),
                shortcut: OnceLock::new(),
                literals: OnceLock::new(),
            })
        });
        lines.clone()
    }
}

/// A list of lines, which is compiled on first use.
struct Lines {
    text: String,
    has_defaults: bool,
    folds_case: bool,
    patterns: OnceLock<Option<Patterns>>,
    shortcut: OnceLock<Option<Shortcut>>,
    /// Only the lines that ignore without a wildcard.
    literals: OnceLock<Option<Patterns>>,
}

impl Lines {
    fn patterns(&self) -> Option<&Patterns> {
        let compile = || Patterns::compile(self.has_defaults, self.text.lines(), self.folds_case);
        self.patterns.get_or_init(compile).as_ref()
    }

    /// Returns the line that decides about `path`, which is empty for a default rule. Lines that
    /// are too complex ignore every path.
    fn matched(&self, path: &str, is_directory: bool) -> Match<&str> {
        let compile = || Shortcut::compile(self.has_defaults, &self.text, self.folds_case);
        let shortcut = self.shortcut.get_or_init(compile).as_ref();
        let simple = shortcut.and_then(|shortcut| shortcut.patterns_for(path));
        let Some(patterns) = simple.or_else(|| self.patterns()) else {
            return Match::Ignore("*");
        };
        let matched = patterns.matched(path, is_directory);
        matched.map(|glob| glob.from().map_or("", |_| glob.original()))
    }

    fn names(&self, path: &str, is_directory: bool) -> bool {
        let literals = self.literals.get_or_init(|| {
            let defaults = DEFAULTS.into_iter().filter(|_| self.has_defaults);
            let own = rules_in(&self.text).filter(|(sign, _)| sign.is_empty());
            let lines = defaults.chain(own.map(|(_, pattern)| pattern));
            let lines = lines.filter(|line| is_literal(line));
            Patterns::compile(false, lines, self.folds_case)
        });
        let literals = literals.as_ref();
        literals.is_some_and(|literals| literals.matched(path, is_directory).is_ignore())
    }
}

/// The rule that ignores a path.
pub(super) struct Verdict<'m> {
    pub(super) rule: Rule,
    /// The ignore file, which is empty for a former rule.
    pub(super) file: &'m str,
    /// The line, which is empty for a default rule.
    pub(super) line: &'m str,
}

/// The patterns of a [`State`].
#[derive(Clone)]
pub(super) struct Matcher {
    own: Arc<Lines>,
    /// git's ignore files by directory. A later one overrides an earlier one.
    git: HashMap<String, Vec<(String, Arc<Lines>)>>,
    /// The former clauses by their normalized base, each with whether it comes from git.
    former: HashMap<String, Vec<(bool, Arc<Lines>)>>,
    folds_case: bool,
}

impl Matcher {
    /// If the matcher is for the paths below an `included` directory, it lacks the lines that would
    /// ignore all of them.
    pub(super) fn new(state: &State, compiler: &Compiler, included: Option<&str>) -> Matcher {
        let folds_case = compiler.folds_case;
        let lines = |text: &str, base: &str, has_defaults| {
            let below = included.and_then(|directory| {
                let is_base = directory == base;
                strip_directory(directory, base, folds_case).or(is_base.then_some(""))
            });
            let text = match below {
                Some(below) => without_catch_alls(text, below, folds_case),
                None => text.to_owned(),
            };
            compiler.lines(text, has_defaults)
        };

        let mut git: HashMap<_, Vec<_>> = HashMap::new();
        for (file, text) in state.seen.iter().filter(|(file, _)| *file != FILE_NAME) {
            let directory = directory_of(file);
            let files = git.entry(directory.to_owned()).or_default();
            files.push((file.clone(), lines(text, directory, false)));
        }

        let mut groups: BTreeMap<(&str, bool, &BTreeSet<String>), Vec<_>> = BTreeMap::new();
        for clause in state.former.iter() {
            let group = groups.entry((&clause.base, clause.is_git, &clause.exceptions));
            group.or_default().push(clause.pattern.as_deref());
        }
        let mut former: HashMap<_, Vec<_>> = HashMap::new();
        for ((base, is_git, exceptions), patterns) in groups {
            let mut text = String::new();
            text.extend(patterns.iter().flatten().flat_map(|line| [line, "\n"]));
            text.extend(exceptions.iter().flat_map(|line| ["!", line, "\n"]));
            let group = former.entry(normalize(base, folds_case).into_owned());
            let lines = lines(&text, base, patterns.contains(&None));
            group.or_default().push((is_git, lines));
        }

        let own = state.seen.get(FILE_NAME).map_or("", String::as_str);
        Matcher {
            own: lines(own, "", true),
            git,
            former,
            folds_case,
        }
    }

    /// Returns the rule that ignores `path` itself. A current rule outranks a former one.
    pub(super) fn decide(
        &self,
        path: &str,
        is_directory: bool,
        is_editor_file: impl Fn() -> bool,
    ) -> Option<Verdict<'_>> {
        let verdict = |rule, file, line| Some(Verdict { rule, file, line });
        let own = self.own.matched(path, is_directory);
        match own {
            Match::Ignore("") => return verdict(Rule::Default, "", ""),
            Match::Ignore(line) => return verdict(Rule::User, FILE_NAME, line),
            Match::None if is_editor_file() => return verdict(Rule::Default, "", ""),
            Match::None => {
                for (file, lines, relative) in self.git_files(path) {
                    match lines.matched(relative, is_directory) {
                        Match::Ignore(line) => return verdict(Rule::Git, file, line),
                        Match::Whitelist(_) => break,
                        Match::None => {}
                    }
                }
            }
            Match::Whitelist(_) => {}
        }

        let mut found = None;
        for (is_git, lines, relative) in self.former_clauses(path) {
            let line = match lines.matched(relative, is_directory) {
                Match::Ignore(line) => line,
                Match::None if lines.has_defaults && is_editor_file() => "",
                _ => continue,
            };
            // A negation in `.hubignore` asks for the file, so the sync is incomplete without it.
            if !is_git || own.is_whitelist() {
                return verdict(Rule::Former, "", line);
            }
            found = verdict(Rule::FormerGit, "", line);
        }
        found
    }

    /// Returns whether a current or former line without wildcards matches `path`.
    pub(super) fn names(&self, path: &str, is_directory: bool) -> bool {
        let git = self.git_files(path).map(|(_, lines, rest)| (lines, rest));
        let former = self.former_clauses(path);
        let mut all = git.chain(former.map(|(_, lines, rest)| (lines, rest)));
        self.own.names(path, is_directory)
            || all.any(|(lines, relative)| lines.names(relative, is_directory))
    }

    /// Returns the `.gitignore` files above `path`, strongest first, each with the relative path.
    fn git_files<'p>(&self, path: &'p str) -> impl Iterator<Item = (&str, &Lines, &'p str)> {
        scopes(path).flat_map(|(directory, relative)| {
            let files = self.git.get(directory).into_iter().flatten().rev();
            files.map(move |(file, lines)| (file.as_str(), &**lines, relative))
        })
    }

    fn former_clauses<'p>(&self, path: &'p str) -> impl Iterator<Item = (bool, &Lines, &'p str)> {
        let scopes = scopes(path).take_while(|_| !self.former.is_empty());
        scopes.flat_map(|(directory, relative)| {
            let groups = self.former.get(&*normalize(directory, self.folds_case));
            let groups = groups.into_iter().flatten();
            groups.map(move |(is_git, lines)| (*is_git, &**lines, relative))
        })
    }
}

/// Returns each directory above `path`, innermost first, with the rest of the path.
fn scopes(path: &str) -> impl Iterator<Item = (&str, &str)> {
    let directories = ancestors(split(path).0);
    let nested = directories.map(|directory| (directory, &path[directory.len() + 1..]));
    nested.chain([("", path)])
}
