//! The changes that would make hub sync more than before, and `hub unignore`, which accepts them.

use std::collections::{BTreeSet, HashSet};
use std::fmt;

use terminal::shell_word;

use super::clause::{
    Clause, anchored, from_above, is_anchored, is_literal, negated_in, relative_to, rules_in,
};
use super::files::FILE_NAME;
use super::patterns::normalize;
use super::{IgnoreRules, RuleName, rule_for};
use crate::worktree::{Index, ancestors, is_at_or_below};

/// A change that would make hub sync more than before, and that the user has not accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relaxation {
    /// This line has left `.hubignore`, or would be needed there because a directory has moved.
    Rule(String),
    /// This line, which starts with `!`, has appeared in `.hubignore`.
    Negation(String),
    /// This path, with a leading `/`, was ignored before it moved or another device added it to the
    /// folder.
    Path(String),
    /// This rule has left a `.gitignore`, or this negation has appeared in one. The line is relative
    /// to the root.
    Git(String),
}

impl Relaxation {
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
            Self::Rule(name) | Self::Negation(name) | Self::Path(name) | Self::Git(name) => name,
        }
    }

    /// Returns the command that accepts the change.
    pub(crate) fn command(&self) -> String {
        let name = self.name();
        let word = shell_word(name);
        // Without the option, the name of a file means only that file.
        let may_be_file = is_literal(name) && !is_anchored(name) && !name.starts_with('!');
        match (name.starts_with('-'), may_be_file) {
            (true, _) => format!("hub unignore --rule -- {word}"),
            (false, true) => format!("hub unignore {word} --rule"),
            (false, false) => format!("hub unignore {word}"),
        }
    }
}

impl fmt::Display for Relaxation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(rule) => write!(
                formatter,
                "the ignore rule {rule:?} is not in .hubignore, but stays in force on this device. Put it back \
                 in .hubignore to keep it, or run"
            )?,
            Self::Negation(line) => write!(
                formatter,
                "the new line {line:?} in .hubignore does not override this device's earlier ignore rules. \
                 Remove the line to keep them, or run"
            )?,
            Self::Path(path) => write!(
                formatter,
                "{path:?} stays ignored, so this device does not upload its content. Add it to .hubignore to \
                 keep that (`hub rm --cached` does so for a tracked path), or run"
            )?,
            Self::Git(line) if line.starts_with('!') => write!(
                formatter,
                "the new line {line:?} of a .gitignore does not override this device's earlier ignore rules. Run"
            )?,
            Self::Git(rule) => write!(
                formatter,
                "the ignore rule {rule:?} is no longer in a .gitignore, but stays in force on this device. Run"
            )?,
        }
        write!(formatter, " `{}` to sync the files", self.command())
    }
}

impl IgnoreRules<'_> {
    /// Returns the changes that the user has not accepted, sorted. The rules of a directory are
    /// omitted while it is missing. They apply again if it returns.
    pub(in crate::worktree) fn relaxations(&self) -> Vec<Relaxation> {
        let held = self.state.held.iter();
        let mut relaxations: BTreeSet<Relaxation> = held
            .map(|path| Relaxation::Path(format!("/{path}")))
            .collect();

        let former = self.state.former.iter();
        for clause in former.filter(|clause| self.exists(&clause.base)) {
            let negations = self
                .current_clauses()
                .with_base(&clause.base)
                .filter_map(|current| current.negations_beyond(clause))
                .min_by_key(Vec::len);
            match negations {
                Some(negations) => {
                    let negations = negations.into_iter();
                    relaxations.extend(negations.map(|negated| self.negation(negated, clause)));
                }
                None if clause.is_git => _ = relaxations.insert(Relaxation::Git(clause.name())),
                None => _ = relaxations.insert(Relaxation::Rule(clause.name())),
            }
        }
        relaxations.into_iter().collect()
    }

    /// Returns the [`relaxations`](Self::relaxations) of which the user must hear even if they hold
    /// nothing back. That is not so for a file of the folder, nor for git's rules, which come and go
    /// with its branches.
    pub(in crate::worktree) fn notable_relaxations(&self, index: &Index) -> Vec<Relaxation> {
        let unwritten: HashSet<&str> = index.unmaterialized().map(|(path, _)| path).collect();
        let mut relaxations = self.relaxations();
        relaxations.retain(|relaxation| match relaxation {
            Relaxation::Git(_) => false,
            Relaxation::Path(path) if unwritten.contains(&path[1..]) => false,
            _ => !relaxation.is_tracked_file(index),
        });
        relaxations
    }

    /// Names the line that would add the exception `negated` to `clause`.
    fn negation(&self, negated: &str, clause: &Clause) -> Relaxation {
        let is_source = |line: &&str| {
            let rests = relative_to(line, &clause.base, self.folds_case);
            rests.iter().any(|rest| rest == negated)
        };
        let own = self.state.seen.get(FILE_NAME).map_or("", String::as_str);
        match negated_in(own).find(is_source) {
            Some(line) => Relaxation::Negation(format!("!{line}")),
            None => Relaxation::Git(format!("!{}", from_above(negated, &clause.base))),
        }
    }

    /// Accepts some of the [`relaxations`](Self::relaxations), and includes `paths` whatever rule
    /// matches them. This also releases the files that were held back only because of an accepted
    /// rule, or because they arrived in an accepted directory.
    pub(in crate::worktree) fn unignore(
        &mut self,
        relaxations: &[Relaxation],
        paths: &[String],
        index: &Index,
    ) {
        let mut accepted: BTreeSet<&str> = paths.iter().map(String::as_str).collect();
        accepted.extend(
            relaxations
                .iter()
                .filter_map(|relaxation| match relaxation {
                    Relaxation::Path(name) => Some(&name[1..]),
                    _ => None,
                }),
        );
        let has_arrived = |path: &str| {
            let mut above = ancestors(path);
            index.node_at(path).is_some() && above.any(|at| accepted.contains(at))
        };
        let mut dependent = self.state.held.clone();
        dependent.retain(|path| self.matches_a_pattern(path) || has_arrived(path));

        self.release(&accepted);
        self.end_clauses(relaxations, &accepted);
        self.compile();
        for path in paths {
            let is_file = self.worktree.root().join(path).is_file();
            if self.matches_a_pattern(path) || (!is_file && self.matches_any_name_in(path)) {
                self.state.included.insert(path.clone());
            }
        }
        self.compile();

        dependent.retain(|path| !self.matches_a_pattern(path));
        self.release(&dependent.iter().map(String::as_str).collect());

        // A rule that has ended is new if it returns.
        let seen = &self.state.seen;
        self.state.announced.retain(|RuleName { file, line }| {
            let mut rules = rules_in(seen.get(file).map_or("", String::as_str));
            file.is_empty() || rules.any(|(_, pattern)| pattern == line)
        });
    }

    /// Stops holding back and following `paths`.
    pub(in crate::worktree) fn release(&mut self, paths: &BTreeSet<&str>) {
        let folds_case = self.folds_case;
        let key = |path: &str| normalize(path, folds_case).into_owned();
        let keys: BTreeSet<String> = paths.iter().map(|path| key(path)).collect();
        self.retain_held(|path| !keys.contains(&key(path)));

        let identities = paths.iter().filter_map(|path| self.identity(path));
        let identities: HashSet<_> = identities.collect();
        let followed = &mut self.state.followed;
        followed.retain(|(identity, _)| !identities.contains(identity));
    }

    /// Ends the former clauses that `relaxations` name, and those that match only one of `paths`.
    fn end_clauses(&mut self, relaxations: &[Relaxation], paths: &BTreeSet<&str>) {
        let lines = relaxations.iter();
        let lines = lines.filter(|relaxation| !matches!(relaxation, Relaxation::Path(_)));
        let lines: BTreeSet<&str> = lines.map(Relaxation::name).collect();
        let negations: Vec<&str> = lines
            .iter()
            .filter_map(|line| line.strip_prefix('!'))
            .collect();
        let exact: BTreeSet<String> = paths.iter().map(|path| rule_for(path)).collect();

        let former = std::mem::take(&mut self.state.former);
        for clause in former.iter() {
            let name = clause.name();
            let is_exact = exact.contains(anchored(&name).trim_end_matches('/'));
            if lines.contains(&*name) || (is_exact && clause.pattern.is_some()) {
                continue;
            }
            let mut clause = clause.clone();
            // Any other clause has followed a directory, and is accepted by its own name.
            if clause.base.is_empty() || clause.is_git {
                for negated in &negations {
                    let rests = relative_to(negated, &clause.base, self.folds_case);
                    clause.exceptions.extend(rests);
                }
            }
            if !self.current_clauses().covers(&clause) {
                self.state.former.insert(clause);
            }
        }
    }
}
