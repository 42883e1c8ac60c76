//! Finds the line that decides about a path, among the ignore files and the kept texts.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ignore::Match;

use super::files::{Texts, directory_of};
use super::kept::{self, Kept};
use super::lines::{ignores_all_in, is_literal, patterns_in, retain_rules};
use super::patterns::{DEFAULTS, Patterns, normalize};
use super::shortcut::Shortcut;
use super::{Rule, RuleName};
use crate::worktree::names::{IGNORE_FILE, ancestors, split};

/// A list of lines, which is compiled on first use.
#[derive(Default)]
pub(super) struct Lines {
    text: String,
    folds_case: bool,
    patterns: OnceLock<Option<Patterns>>,
    shortcut: OnceLock<Option<Shortcut>>,
    /// Only the lines that ignore without a wildcard.
    literals: OnceLock<Option<Patterns>>,
    /// For each included directory, the lines without those that would ignore all of it.
    inclusions: Mutex<HashMap<String, Arc<Lines>>>,
}

impl Lines {
    fn new(text: String, folds_case: bool) -> Arc<Lines> {
        Arc::new(Lines {
            text,
            folds_case,
            ..Lines::default()
        })
    }

    /// Returns `None` if the lines are too complex.
    pub(super) fn patterns(&self) -> Option<&Patterns> {
        let compile = || Patterns::compile(&self.text, self.folds_case);
        self.patterns.get_or_init(compile).as_ref()
    }

    /// Returns the line that decides about `path`. Lines that are too complex ignore every path.
    fn matched(&self, path: &str, is_directory: bool) -> Match<&str> {
        let compile = || Shortcut::compile(&self.text, self.folds_case);
        let shortcut = self.shortcut.get_or_init(compile).as_ref();
        let simple = shortcut.and_then(|shortcut| shortcut.patterns_for(path));
        let patterns = simple.or_else(|| self.patterns());
        patterns.map_or(Match::Ignore("*"), |all| all.matched(path, is_directory))
    }

    fn including(&self, directory: &str) -> Arc<Lines> {
        let stays = |pattern: &str| !ignores_all_in(pattern, directory, self.folds_case);
        let new = || Lines::new(retain_rules(&self.text, stays), self.folds_case);
        let mut known = self
            .inclusions
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        known.entry(directory.into()).or_insert_with(new).clone()
    }

    fn names(&self, path: &str, is_directory: bool) -> bool {
        let literals = self.literals.get_or_init(|| {
            let lines = patterns_in(&self.text).filter(|line| is_literal(line));
            Patterns::compile(&Vec::from_iter(lines).join("\n"), self.folds_case)
        });
        literals
            .iter()
            .any(|literals| literals.matched(path, is_directory).is_ignore())
    }
}

/// The line that ignores a path.
pub(super) struct Verdict {
    pub(super) rule: Rule,
    /// A default or a kept rule has no file, and a kept rule has its [name](kept::name) as its line.
    pub(super) name: RuleName,
}

/// An ignore file, the default rules, or a [kept text](kept::KeptText).
#[derive(Clone)]
struct Source {
    rule: Rule,
    /// The file, or the directory of a kept text.
    path: String,
    lines: Arc<Lines>,
    overrides: Option<Arc<Lines>>,
}

impl Source {
    /// Returns `Some(None)` if a negation matches `path`, and `None` if no line does. `path` and the
    /// `included` directory are relative to this source.
    fn decide(
        &self,
        path: &str,
        is_directory: bool,
        included: Option<&str>,
    ) -> Option<Option<Verdict>> {
        let negation = match &self.overrides {
            Some(overrides) => Some(*overrides.matched(path, is_directory).inner()?),
            None => None,
        };
        let including = included.map(|directory| self.lines.including(directory));
        let matched = including
            .as_ref()
            .unwrap_or(&self.lines)
            .matched(path, is_directory);
        let line = *matched.inner()?;
        let (file, line) = match (self.rule, negation) {
            (_, Some(pattern)) => (String::new(), kept::name(&self.path, "!", pattern)),
            (Rule::Kept, _) => (String::new(), kept::name(&self.path, "", line)),
            _ => (self.path.clone(), line.to_owned()),
        };
        let name = RuleName { file, line };
        let rule = self.rule;
        Some(matched.is_ignore().then_some(Verdict { rule, name }))
    }
}

/// The patterns of a set of ignore files and kept texts.
#[derive(Clone, Default)]
pub(super) struct Matcher {
    /// `.hubignore` and the default rules.
    hubs: Vec<Source>,
    /// git's ignore files by directory, strongest first.
    git: HashMap<String, Vec<Source>>,
    /// The kept texts by their normalized directories.
    kept: HashMap<String, Vec<Source>>,
    /// The texts that have been used so far, so that equal ones are compiled once.
    known: HashMap<String, Arc<Lines>>,
    pub(super) folds_case: bool,
}

impl Matcher {
    /// Makes `texts` and `kept` the rules.
    pub(super) fn set(&mut self, texts: &Texts, kept: &Kept) {
        let own = texts.get(IGNORE_FILE).map_or("", String::as_str);
        self.hubs = vec![
            self.source(Rule::User, IGNORE_FILE, own),
            self.source(Rule::Default, "", &DEFAULTS.join("\n")),
        ];
        self.git.clear();
        for (file, text) in texts.iter().rev().filter(|(file, _)| *file != IGNORE_FILE) {
            let source = self.source(Rule::Git, file, text);
            let directory = directory_of(file).to_owned();
            self.git.entry(directory).or_default().push(source);
        }
        self.kept.clear();
        for (directory, text) in kept.iter() {
            let mut source = self.source(Rule::Kept, directory, &text.rules);
            source.overrides = (!text.overrides.is_empty()).then(|| self.lines(&text.overrides));
            let key = normalize(directory, self.folds_case).into_owned();
            self.kept.entry(key).or_default().push(source);
        }
    }

    fn source(&mut self, rule: Rule, path: &str, text: &str) -> Source {
        Source {
            rule,
            path: path.to_owned(),
            lines: self.lines(text),
            overrides: None,
        }
    }

    pub(super) fn lines(&mut self, text: &str) -> Arc<Lines> {
        let new = || Lines::new(text.to_owned(), self.folds_case);
        self.known.entry(text.into()).or_insert_with(new).clone()
    }

    /// Returns the line that ignores `path` itself. An ignore file outranks a kept text. Below an
    /// `included` directory, the lines that would ignore all of it do not count.
    pub(super) fn decide(
        &self,
        path: &str,
        is_directory: bool,
        included: Option<&str>,
        is_editor_file: impl Fn() -> bool,
    ) -> Option<Verdict> {
        let decide = |(source, rest): (&Source, &str)| {
            // `included` and `path` have the same start, up to the source's directory.
            let start = path.len() - rest.len();
            let included = included.filter(|included| included.len() + 1 >= start);
            let included = included.map(|at| at.get(start..).unwrap_or(""));
            source.decide(rest, is_directory, included)
        };
        let editors = Verdict {
            rule: Rule::Default,
            name: RuleName::default(),
        };
        let current = self
            .hubs
            .iter()
            .find_map(|source| decide((source, path)))
            .or_else(|| is_editor_file().then_some(Some(editors)))
            .or_else(|| above(&self.git, path, None).find_map(decide));
        let kept = || above(&self.kept, path, Some(self.folds_case)).find_map(|text| decide(text)?);
        current.flatten().or_else(kept)
    }

    /// Returns whether a current or kept line without wildcards matches `path`.
    pub(super) fn names(&self, path: &str, is_directory: bool) -> bool {
        let hubs = self.hubs.iter().map(|source| (source, path));
        let kept = above(&self.kept, path, Some(self.folds_case));
        let mut all = hubs.chain(above(&self.git, path, None)).chain(kept);
        all.any(|(source, rest)| source.lines.names(rest, is_directory))
    }
}

/// Returns the `sources` of the directories above `path`, innermost first, each with the rest of the
/// path. `folds_case` is given if their keys are normalized.
fn above<'a>(
    sources: &'a HashMap<String, Vec<Source>>,
    path: &'a str,
    folds_case: Option<bool>,
) -> impl Iterator<Item = (&'a Source, &'a str)> {
    let directories = ancestors(split(path).0).chain([""]);
    let directories = directories.take_while(|_| !sources.is_empty());
    directories.flat_map(move |directory| {
        let key = folds_case.map_or(directory.into(), |folds| normalize(directory, folds));
        let rest = path[directory.len()..].trim_start_matches('/');
        sources
            .get(&*key)
            .into_iter()
            .flatten()
            .map(move |source| (source, rest))
    })
}
