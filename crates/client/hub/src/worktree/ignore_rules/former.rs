//! The ignore rules that stay in force on this device although `.hubignore` no longer has their
//! effect.
//!
//! Only two acts of the user end a rule: editing `.hubignore` on this device, and `hub unignore`.
//! An edit ends only the rules that the file had at that time.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use terminal::shell_word;

use super::clause::Clause;
use super::patterns::normalize;
use crate::worktree::{Index, is_at_or_below};

/// What changed `.hubignore` since hub last read it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The user edited the file.
    Edit,
    /// A checkout may have changed the file, or the file is missing, empty or unusable.
    Other,
}

/// A change that would make hub sync more than before, and that the user has not accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relaxation {
    /// This line has left `.hubignore`, or would be needed there because a directory has moved.
    Rule(String),
    /// This line, which starts with `!`, has arrived in `.hubignore`.
    Negation(String),
    /// This path, with a leading `/`, was ignored before it moved or another device added it to the
    /// folder.
    Path(String),
}

impl Relaxation {
    /// Returns whether this is a tracked file. Such a file needs the user's attention only once it
    /// is edited.
    pub(crate) fn is_tracked_file(&self, index: &Index) -> bool {
        matches!(self, Self::Path(path) if index.blob_at(&path[1..]).is_some())
    }

    /// Returns whether this is `path` or one of its directories.
    pub(crate) fn covers(&self, path: &str) -> bool {
        matches!(self, Self::Path(root) if is_at_or_below(path, &root[1..]))
    }

    /// Returns the argument with which `hub unignore` accepts the change.
    pub fn name(&self) -> &str {
        match self {
            Self::Rule(name) | Self::Negation(name) | Self::Path(name) => name,
        }
    }
}

impl fmt::Display for Relaxation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(rule) => write!(
                formatter,
                "the ignore rule {rule:?} is not in .hubignore, but stays in force on this device. Put it back \
                 in .hubignore to keep it"
            )?,
            Self::Negation(line) => write!(
                formatter,
                "the new line {line:?} in .hubignore does not override this device's earlier ignore rules. \
                 Remove the line to keep them"
            )?,
            Self::Path(path) => write!(
                formatter,
                "{path:?} stays ignored, so this device does not upload its content. Add it to .hubignore to \
                 keep that (`hub rm --cached` does so for a tracked path)"
            )?,
        }
        let separator = if self.name().starts_with('-') {
            "-- "
        } else {
            ""
        };
        let name = shell_word(self.name());
        write!(
            formatter,
            ", or run `hub unignore {separator}{name}` to sync the files"
        )
    }
}

/// The contents of `.hub/ignore-rules`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FormerRules {
    /// The lines that were on disk when hub last read them.
    seen: String,
    /// The clauses that stay in force although `seen` does not cover them.
    clauses: BTreeSet<Clause>,
    /// The paths whose content stays on this device, even if they are tracked.
    paths: BTreeSet<String>,
    #[serde(skip)]
    normalized_paths: BTreeSet<String>,
    #[serde(skip)]
    folds_case: bool,
}

impl FormerRules {
    /// Prepares rules that were just read for matching paths.
    pub(super) fn for_disk(mut self, folds_case: bool) -> Self {
        self.folds_case = folds_case;
        self.normalize_paths();
        self
    }

    fn normalize_paths(&mut self) {
        let normalized = self
            .paths()
            .map(|path| normalize(path, self.folds_case).into_owned());
        self.normalized_paths = normalized.collect();
    }

    pub(super) fn seen(&self) -> &str {
        &self.seen
    }

    pub(super) fn clauses(&self) -> impl Iterator<Item = &Clause> {
        self.clauses.iter()
    }

    /// Returns the clauses on disk and the former ones.
    pub(super) fn all_clauses(&self) -> Vec<Clause> {
        let mut clauses = Clause::parse(&self.seen);
        clauses.extend(self.clauses.iter().cloned());
        clauses
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().map(String::as_str)
    }

    pub(super) fn has_path(&self, path: &str) -> bool {
        self.normalized_paths
            .contains(&*normalize(path, self.folds_case))
    }

    pub(super) fn add_path(&mut self, path: String) {
        self.normalized_paths
            .insert(normalize(&path, self.folds_case).into_owned());
        self.paths.insert(path);
    }

    pub(super) fn add_clause(&mut self, clause: Clause) {
        self.clauses.insert(clause);
    }

    /// Notes the lines that are on disk now.
    pub(super) fn observe(&mut self, text: &str, cause: Cause) {
        if self.seen == text {
            return;
        }
        if cause == Cause::Other {
            self.clauses.extend(Clause::parse(&self.seen));
        }
        text.clone_into(&mut self.seen);
        self.remove_covered();
    }

    pub(super) fn retain_paths(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.paths.retain(|path| is_kept(path));
        self.normalize_paths();
    }

    /// Returns the changes that the user has not accepted, sorted. The rules of a moved directory
    /// are omitted while `exists` returns false for it. They apply again if the directory returns.
    pub(super) fn relaxations(&self, exists: impl Fn(&str) -> bool) -> Vec<Relaxation> {
        let current = Clause::parse(&self.seen);
        let mut relaxations = BTreeSet::new();
        for clause in &self.clauses {
            if !clause.base.is_empty() && !exists(&clause.base) {
                continue;
            }
            let negations = current
                .iter()
                .filter_map(|current| current.negations_beyond(clause))
                .min_by_key(Vec::len);
            match negations {
                Some(negations) => relaxations.extend(
                    negations
                        .into_iter()
                        .map(|negated| Relaxation::Negation(format!("!{negated}"))),
                ),
                None => _ = relaxations.insert(Relaxation::Rule(clause.name())),
            }
        }
        relaxations.extend(
            self.paths()
                .map(|path| Relaxation::Path(format!("/{path}"))),
        );
        relaxations.into_iter().collect()
    }

    /// Accepts one of the [`relaxations`](Self::relaxations).
    pub(super) fn accept(&mut self, relaxation: &Relaxation) {
        match relaxation {
            Relaxation::Rule(name) => self.clauses.retain(|clause| clause.name() != *name),
            Relaxation::Path(name) => {
                let folds_case = self.folds_case;
                let accepted = normalize(name.trim_start_matches('/'), folds_case);
                self.retain_paths(|path| normalize(path, folds_case) != accepted);
            }
            Relaxation::Negation(line) => {
                let negated = line.strip_prefix('!').unwrap_or(line);
                for mut clause in std::mem::take(&mut self.clauses) {
                    if clause.base.is_empty() {
                        clause.exceptions.insert(negated.to_owned());
                    }
                    self.clauses.insert(clause);
                }
                self.remove_covered();
            }
        }
    }

    fn remove_covered(&mut self) {
        let current = Clause::parse(&self.seen);
        self.clauses
            .retain(|clause| !current.iter().any(|current| current.covers(clause)));
    }
}
