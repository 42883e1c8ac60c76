//! Finds the line that decides about a path, among the ignore files and the kept texts.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use ignore::Match;

use super::Rule;
use super::files::{Texts, directory_of};
use super::kept::{self, Kept};
use super::lines::{is_literal, rules_in, without_catch_alls};
use super::patterns::{DEFAULTS, Patterns, normalize, strip_directory};
use super::shortcut::Shortcut;
use crate::worktree::names::{IGNORE_FILE, ancestors, split};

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
            Lines::new(text.clone(), has_defaults, self.folds_case)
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
    /// For each included directory, the lines without those that would ignore all of it.
    inclusions: Mutex<HashMap<String, Arc<Lines>>>,
}

impl Lines {
    fn new(text: String, has_defaults: bool, folds_case: bool) -> Arc<Lines> {
        Arc::new(Lines {
            text,
            has_defaults,
            folds_case,
            patterns: OnceLock::new(),
            shortcut: OnceLock::new(),
            literals: OnceLock::new(),
            inclusions: Mutex::default(),
        })
    }

    /// Like [`matched`](Self::matched), for the lines of the directory `base`. `included` is the
    /// innermost included directory above the path.
    fn decide(
        &self,
        base: &str,
        path: &str,
        is_directory: bool,
        included: Option<&str>,
    ) -> Match<String> {
        let below = included.and_then(|directory| {
            strip_directory(directory, base, self.folds_case).or((directory == base).then_some(""))
        });
        let Some(below) = below else {
            return self.matched(path, is_directory).map(str::to_owned);
        };
        let lines = {
            let inclusions = self.inclusions.lock();
            let mut inclusions = inclusions.unwrap_or_else(PoisonError::into_inner);
            let lines = inclusions.entry(below.to_owned()).or_insert_with(|| {
                let text = without_catch_alls(&self.text, below, self.folds_case);
                Lines::new(text, self.has_defaults, self.folds_case)
            });
            lines.clone()
        };
        lines.matched(path, is_directory).map(str::to_owned)
    }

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

/// The line that ignores a path.
pub(super) struct Verdict {
    pub(super) rule: Rule,
    /// The ignore file, which is empty for a default or a kept rule.
    pub(super) file: String,
    /// The line, which is empty for a default rule. A kept rule has its [name](kept::name).
    pub(super) line: String,
}

impl Verdict {
    /// Whether the line is one of hub's own, as opposed to git's or a kept one.
    pub(super) fn is_hubs(&self) -> bool {
        matches!(self.rule, Rule::Default | Rule::User)
    }
}

/// A [kept text](kept::KeptText).
#[derive(Clone)]
struct KeptLines {
    directory: String,
    rules: Arc<Lines>,
    overrides: Option<Arc<Lines>>,
}

/// The patterns of a set of ignore files and kept texts.
#[derive(Clone)]
pub(super) struct Matcher {
    own: Arc<Lines>,
    /// git's ignore files by directory. A later one overrides an earlier one.
    git: HashMap<String, Vec<(String, Arc<Lines>)>>,
    /// The kept texts by their normalized directories.
    kept: HashMap<String, Vec<KeptLines>>,
    folds_case: bool,
}

impl Matcher {
    pub(super) fn new(texts: &Texts, kept: &Kept, compiler: &Compiler) -> Matcher {
        let own = texts.get(IGNORE_FILE).cloned().unwrap_or_default();
        let mut matcher = Matcher {
            own: compiler.lines(own, true),
            git: HashMap::new(),
            kept: HashMap::new(),
            folds_case: compiler.folds_case,
        };
        let lines = |text: &String| compiler.lines(text.clone(), false);
        for (file, text) in texts.iter().filter(|(file, _)| *file != IGNORE_FILE) {
            let files = matcher.git.entry(directory_of(file).to_owned());
            files.or_default().push((file.clone(), lines(text)));
        }
        for (directory, text) in kept.iter() {
            let key = normalize(directory, compiler.folds_case).into_owned();
            matcher.kept.entry(key).or_default().push(KeptLines {
                directory: directory.to_owned(),
                rules: lines(&text.rules),
                overrides: (!text.overrides.is_empty()).then(|| lines(&text.overrides)),
            });
        }
        matcher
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
        let verdict = |rule, file: &str, line| {
            let file = file.to_owned();
            Some(Verdict { rule, file, line })
        };
        match self.own.decide("", path, is_directory, included) {
            Match::Ignore(line) if line.is_empty() => return verdict(Rule::Default, "", line),
            Match::Ignore(line) => return verdict(Rule::User, IGNORE_FILE, line),
            Match::None if is_editor_file() => return verdict(Rule::Default, "", String::new()),
            Match::None => {
                for (file, lines, relative) in self.git_files(path) {
                    match lines.decide(directory_of(file), relative, is_directory, included) {
                        Match::Ignore(line) => return verdict(Rule::Git, file, line),
                        Match::Whitelist(_) => break,
                        Match::None => {}
                    }
                }
            }
            Match::Whitelist(_) => {}
        }

        self.kept_texts(path).find_map(|(text, relative)| {
            let negation = match &text.overrides {
                Some(overrides) => Some(*overrides.matched(relative, is_directory).inner()?),
                None => None,
            };
            let directory = &text.directory;
            let Match::Ignore(line) =
                text.rules
                    .decide(directory, relative, is_directory, included)
            else {
                return None;
            };
            let name = match negation {
                Some(pattern) => kept::name(directory, "!", pattern),
                None => kept::name(directory, "", &line),
            };
            verdict(Rule::Kept, "", name)
        })
    }

    /// Returns whether a current or kept line without wildcards matches `path`.
    pub(super) fn names(&self, path: &str, is_directory: bool) -> bool {
        let git = self.git_files(path).map(|(_, lines, rest)| (lines, rest));
        let kept = self.kept_texts(path);
        let mut all = git.chain(kept.map(|(text, rest)| (&*text.rules, rest)));
        self.own.names(path, is_directory)
            || all.any(|(lines, relative)| lines.names(relative, is_directory))
    }

    /// Returns git's files above `path`, strongest first, each with the relative path.
    fn git_files<'p>(&self, path: &'p str) -> impl Iterator<Item = (&str, &Lines, &'p str)> {
        scopes(path).flat_map(|(directory, relative)| {
            let files = self.git.get(directory).into_iter().flatten().rev();
            files.map(move |(file, lines)| (file.as_str(), &**lines, relative))
        })
    }

    fn kept_texts<'p>(&self, path: &'p str) -> impl Iterator<Item = (&KeptLines, &'p str)> {
        let scopes = scopes(path).take_while(|_| !self.kept.is_empty());
        scopes.flat_map(|(directory, relative)| {
            let texts = self.kept.get(&*normalize(directory, self.folds_case));
            texts
                .into_iter()
                .flatten()
                .map(move |text| (text, relative))
        })
    }
}

/// Returns each directory above `path`, innermost first, with the rest of the path.
fn scopes(path: &str) -> impl Iterator<Item = (&str, &str)> {
    let directories = ancestors(split(path).0);
    let nested = directories.map(|directory| (directory, &path[directory.len() + 1..]));
    nested.chain([("", path)])
}
