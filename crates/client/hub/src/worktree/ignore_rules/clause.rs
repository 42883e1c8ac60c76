//! Ignore rules in a form that can be compared, and that can follow a renamed directory.
//!
//! In git's syntax, the last matching line decides. A list of lines therefore ignores a path
//! exactly if one of its patterns matches the path and no later negation does. A [`Clause`] is one
//! pattern with those negations, and with the negations of the files that override its own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization;

use super::files::{FILE_NAME, Texts, directory_of};
use super::patterns::{Patterns, normalize, strip_directory};
use super::renames::rule_for;
use super::{DEFAULTS, EDITOR_NAMES};
use crate::worktree::names::{ancestors, fold_case, join};

/// One ignore pattern, and the negations that override it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Clause {
    /// The directory to which the patterns are relative. It is empty for the root.
    pub(super) base: String,
    /// The patterns of the negations, without `!`.
    pub(super) exceptions: BTreeSet<String>,
    /// `None` stands for the default rules.
    pub(super) pattern: Option<String>,
    /// Whether the pattern comes from a `.gitignore`.
    pub(super) is_git: bool,
}

/// A set of clauses, by their bases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Clauses(BTreeMap<String, BTreeSet<Clause>>);

impl Clauses {
    /// Returns the clauses of the lines in `texts`, and the clause of the default rules.
    pub(super) fn parse(texts: &Texts, folds_case: bool) -> Clauses {
        let mut clauses = Clauses::default();
        let own = texts.get(FILE_NAME).map_or("", String::as_str);
        let overrides = clauses.add_lines(own, "", BTreeSet::new(), false);

        let git_files = texts.iter().filter(|(file, _)| *file != FILE_NAME);
        let negations: Vec<(&String, &str)> = git_files
            .clone()
            .flat_map(|(file, text)| negated_in(text).map(move |negated| (file, negated)))
            .collect();
        for (file, text) in git_files {
            let base = directory_of(file);
            let mut exceptions: BTreeSet<String> = overrides
                .iter()
                .flat_map(|negated| relative_to(negated, base, folds_case))
                .collect();
            for &(other, negated) in &negations {
                let directory = directory_of(other);
                if directory == base {
                    exceptions.extend((other > file).then(|| negated.to_owned()));
                } else if let Some(below) = strip_directory(directory, base, false) {
                    exceptions.insert(from_above(negated, below));
                }
            }
            clauses.add_lines(text, base, exceptions, true);
        }

        clauses.insert(Clause {
            base: String::new(),
            exceptions: overrides,
            pattern: None,
            is_git: false,
        });
        clauses
    }

    /// Adds the clauses of one file. Returns `exceptions` together with the file's negations.
    fn add_lines(
        &mut self,
        text: &str,
        base: &str,
        mut exceptions: BTreeSet<String>,
        is_git: bool,
    ) -> BTreeSet<String> {
        for (sign, pattern) in rules_in(text).rev() {
            let pattern = match base {
                "" => pattern.to_owned(),
                _ => anchored(pattern),
            };
            if sign.is_empty() {
                self.insert(Clause {
                    base: base.to_owned(),
                    exceptions: exceptions.clone(),
                    pattern: Some(pattern),
                    is_git,
                });
            } else {
                exceptions.insert(pattern);
            }
        }
        exceptions
    }

    pub(super) fn insert(&mut self, clause: Clause) {
        let base = clause.base.clone();
        self.0.entry(base).or_default().insert(clause);
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Clause) -> bool) {
        self.0.retain(|_, clauses| {
            clauses.retain(&is_kept);
            !clauses.is_empty()
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Clause> {
        self.0.values().flatten()
    }

    pub(super) fn with_base(&self, base: &str) -> impl Iterator<Item = &Clause> + use<'_> {
        self.0.get(base).into_iter().flatten()
    }

    /// Returns whether one of these clauses certainly ignores everything that `other` ignores.
    pub(super) fn covers(&self, other: &Clause) -> bool {
        let own_base = self.0.get(&other.base);
        own_base.is_some_and(|clauses| clauses.contains(other))
            || ancestors(&other.base)
                .chain([""])
                .flat_map(|base| self.with_base(base))
                .any(|clause| clause.covers(other))
    }
}

impl FromIterator<Clause> for Clauses {
    fn from_iter<T: IntoIterator<Item = Clause>>(iter: T) -> Self {
        let mut clauses = Clauses::default();
        iter.into_iter().for_each(|clause| clauses.insert(clause));
        clauses
    }
}

impl Clause {
    /// Returns the clause that ignores everything below `directory`.
    pub(super) fn everything_below(directory: &str) -> Clause {
        Clause {
            base: directory.to_owned(),
            exceptions: BTreeSet::new(),
            pattern: Some("/**".to_owned()),
            is_git: false,
        }
    }

    /// Returns the clause as a line of `.hubignore`, without its exceptions.
    pub(super) fn name(&self) -> String {
        match &self.pattern {
            Some(pattern) if self.base.is_empty() => pattern.clone(),
            Some(pattern) => format!("/{}{pattern}", self.base),
            None => format!("/{}/", self.base),
        }
    }

    /// Returns the negations by which this clause may ignore less than `earlier`. Returns `None` if
    /// the two clauses have different patterns.
    pub(super) fn negations_beyond(&self, earlier: &Clause) -> Option<Vec<&str>> {
        if self.base != earlier.base || self.pattern != earlier.pattern {
            return None;
        }
        let added = self
            .exceptions
            .iter()
            .filter(|negated| !earlier.exceptions.contains(*negated));
        let relevant = added.filter(|negated| match &self.pattern {
            Some(pattern) => may_overlap(pattern, negated),
            None => {
                let mut defaults = DEFAULTS.iter().chain(&EDITOR_NAMES);
                defaults.any(|pattern| may_overlap(pattern, negated))
            }
        });
        Some(relevant.map(String::as_str).collect())
    }

    /// Returns whether this clause certainly ignores everything that `other` ignores.
    pub(super) fn covers(&self, other: &Clause) -> bool {
        let covers_exactly = |clause: &Clause| {
            clause
                .negations_beyond(other)
                .is_some_and(|negations| negations.is_empty())
        };
        let covers_below = |folds_case| {
            self.below(&other.base, folds_case)
                .iter()
                .any(covers_exactly)
        };
        // The result must hold on either kind of disk.
        covers_exactly(self)
            || (!other.base.is_empty() && covers_below(false) && covers_below(true))
    }

    /// Returns clauses that ignore below `to` what this clause ignores below `from`.
    pub(super) fn moved(&self, from: &str, to: &str, folds_case: bool) -> Vec<Clause> {
        if let Some(rest) = strip_directory(&self.base, from, folds_case) {
            let base = join(to, rest);
            return vec![Clause {
                base,
                ..self.clone()
            }];
        }
        let mut clauses = self.below(from, folds_case);
        for clause in &mut clauses {
            to.clone_into(&mut clause.base);
        }
        clauses
    }

    /// Returns clauses with the base `directory` that ignore below it what this clause does.
    fn below(&self, directory: &str, folds_case: bool) -> Vec<Clause> {
        if normalize(&self.base, folds_case) == normalize(directory, folds_case) {
            return vec![self.clone()];
        }
        let Some(relative) = strip_directory(directory, &self.base, folds_case) else {
            return Vec::new();
        };
        let patterns: Vec<Option<String>> = match &self.pattern {
            Some(pattern) => remainders(pattern, relative, folds_case)
                .map(Some)
                .collect(),
            None => vec![None],
        };
        let exceptions: BTreeSet<String> = self
            .exceptions
            .iter()
            .flat_map(|negated| remainders(negated, relative, folds_case))
            .collect();
        let clause = |pattern| Clause {
            base: directory.to_owned(),
            exceptions: exceptions.clone(),
            pattern,
            is_git: self.is_git,
        };
        patterns.into_iter().map(clause).collect()
    }
}

/// Returns the sign, which is `!` or empty, and the pattern of each rule in `text`.
pub(super) fn rules_in(text: &str) -> impl DoubleEndedIterator<Item = (&str, &str)> {
    let lines = text.lines().map(trim_line);
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| line.split_at(usize::from(line.starts_with('!'))))
}

/// Returns the patterns of the negations in `text`.
pub(super) fn negated_in(text: &str) -> impl Iterator<Item = &str> {
    rules_in(text).filter_map(|(sign, pattern)| (sign == "!").then_some(pattern))
}

/// Returns whether `pattern` is relative to its file's directory, instead of matching at any depth.
pub(super) fn is_anchored(pattern: &str) -> bool {
    pattern.trim_end_matches('/').contains('/')
}

/// Returns the form of `pattern` that starts with a slash.
pub(super) fn anchored(pattern: &str) -> String {
    if is_anchored(pattern) {
        format!("/{}", pattern.trim_start_matches('/'))
    } else {
        format!("/**/{pattern}")
    }
}

/// Returns a pattern of `directory` as a pattern of the directory to which that path is relative.
pub(super) fn from_above(pattern: &str, directory: &str) -> String {
    match directory {
        "" => pattern.to_owned(),
        _ => rule_for(directory) + &anchored(pattern),
    }
}

/// Like [`remainders`], but `directory` may be empty.
pub(super) fn relative_to(pattern: &str, directory: &str, folds_case: bool) -> Vec<String> {
    match directory {
        "" => vec![pattern.to_owned()],
        _ => remainders(pattern, directory, folds_case).collect(),
    }
}

/// Returns the rules of `text`, except those that ignore every name in `directory`.
pub(super) fn without_catch_alls(text: &str, directory: &str, folds_case: bool) -> String {
    let is_catch_all = |pattern: &str| {
        let mut rests = relative_to(pattern, directory, folds_case).into_iter();
        rests.any(|rest| anchored(&rest).chars().all(|c| matches!(c, '*' | '/')))
    };
    rules_in(text)
        .filter(|(sign, pattern)| !sign.is_empty() || !is_catch_all(pattern))
        .flat_map(|(sign, pattern)| [sign, pattern, "\n"])
        .collect()
}

/// Returns whether `pattern` has no wildcard, apart from a `**/` at its start.
pub(super) fn is_literal(pattern: &str) -> bool {
    let name = pattern.trim_start_matches('/').trim_start_matches("**/");
    let mut characters = name.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '*' | '?' | '[' | '{' => return false,
            _ => {}
        }
    }
    true
}

/// Drops trailing spaces unless they are escaped, and no other whitespace, as the matcher does.
pub(super) fn trim_line(line: &str) -> &str {
    if line.contains('\\') {
        line
    } else {
        line.trim_end_matches(' ')
    }
}

/// Returns the patterns, relative to `directory`, that match below it what `pattern` matches there.
pub(super) fn remainders(
    pattern: &str,
    directory: &str,
    folds_case: bool,
) -> impl Iterator<Item = String> {
    let suffix = if pattern.ends_with('/') { "/" } else { "" };
    let pattern = pattern.strip_suffix('/').unwrap_or(pattern);
    let components: Vec<&str> = if pattern.contains('/') {
        pattern.trim_start_matches('/').split('/').collect()
    } else {
        vec!["**", pattern]
    };
    // The positions in `components` at which a match can continue.
    let mut positions = BTreeSet::from([0]);
    for name in directory.split('/') {
        let mut next = BTreeSet::new();
        for mut position in positions {
            while components.get(position) == Some(&"**") {
                next.insert(position);
                position += 1;
            }
            if position + 1 < components.len()
                && matches_name(components[position], name, folds_case)
            {
                next.insert(position + 1);
            }
        }
        positions = next;
    }
    positions
        .into_iter()
        .map(move |position| format!("/{}{suffix}", components[position..].join("/")))
}

fn matches_name(component: &str, name: &str, folds_case: bool) -> bool {
    if !component.contains(WILDCARDS) {
        return normalize(component, folds_case) == normalize(name, folds_case);
    }
    let line = format!("/{component}");
    Patterns::compile(false, line.lines(), folds_case)
        .is_some_and(|matcher| matcher.matched(name, true).is_ignore())
}

const WILDCARDS: [char; 7] = ['*', '?', '[', ']', '{', '}', '\\'];

/// Returns `false` only if no file name can match both patterns, judging by their literal starts
/// and ends.
fn may_overlap(first: &str, second: &str) -> bool {
    let decompose = |pattern| fold_case(pattern).nfd().collect::<String>();
    may_overlap_literally(first, second)
        || may_overlap_literally(&decompose(first), &decompose(second))
}

fn may_overlap_literally(first: &str, second: &str) -> bool {
    fn literal_ends(pattern: &str) -> (&str, &str) {
        // A class, an alternative or an escape can hide a slash or a wildcard.
        if pattern.contains(['[', '{', '\\']) {
            return ("", "");
        }
        let name = pattern.trim_end_matches('/').rsplit('/').next();
        let name = name.unwrap_or_default();
        let start = name.split(WILDCARDS).next().unwrap_or_default();
        let end = name.rsplit(WILDCARDS).next().unwrap_or_default();
        (start, end)
    }
    let (first_start, first_end) = literal_ends(first);
    let (second_start, second_end) = literal_ends(second);
    (first_start.starts_with(second_start) || second_start.starts_with(first_start))
        && (first_end.ends_with(second_end) || second_end.ends_with(first_end))
}
