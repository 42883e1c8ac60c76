//! Ignore rules in a form that can be compared, and that can follow a renamed directory.
//!
//! In git's syntax, the last matching line decides. A list of lines therefore ignores a path
//! exactly if one of its patterns matches the path and no later negation does. A [`Clause`] is one
//! pattern with those negations.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use unicode_normalization::UnicodeNormalization;

use super::patterns::{Patterns, normalize, strip_directory};
use super::{DEFAULTS, EDITOR_NAMES};
use crate::worktree::names::{fold_case, join};

/// One ignore pattern, and the negations that override it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Clause {
    /// The directory to which the patterns are relative. It is empty for the root.
    pub(super) base: String,
    /// The patterns of the negations, without `!`.
    pub(super) exceptions: BTreeSet<String>,
    /// `None` stands for the default rules.
    pub(super) pattern: Option<String>,
}

impl Clause {
    /// Returns the clauses of the lines in `text`, and the clause of the default rules.
    pub(super) fn parse(text: &str) -> Vec<Clause> {
        let mut clauses = Vec::new();
        let mut exceptions = BTreeSet::new();
        for line in text.lines().rev() {
            let line = trim_line(line);
            if let Some(negated) = line.strip_prefix('!') {
                exceptions.insert(negated.to_owned());
            } else if !line.is_empty() && !line.starts_with('#') {
                clauses.push(Clause {
                    base: String::new(),
                    exceptions: exceptions.clone(),
                    pattern: Some(line.to_owned()),
                });
            }
        }
        clauses.push(Clause {
            base: String::new(),
            exceptions,
            pattern: None,
        });
        clauses
    }

    /// Returns the clause that ignores everything below `directory`.
    pub(super) fn everything_below(directory: &str) -> Clause {
        Clause {
            base: directory.to_owned(),
            exceptions: BTreeSet::new(),
            pattern: Some("/**".to_owned()),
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
        };
        patterns.into_iter().map(clause).collect()
    }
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
