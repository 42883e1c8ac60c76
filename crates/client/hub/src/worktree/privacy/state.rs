//! The file `.hub/ignore-rules`: what this device remembers about private paths and their rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::RuleName;
use super::files::{Texts, without_leading_dots};
use super::holds::{Hold, Kind};
use super::kept::Kept;
use super::patterns::default_rules;
use crate::fs::{StateError, read_state, write_state};
use crate::worktree::stat::Identity;
use crate::worktree::{Error, IGNORE_FILE};

const STATE_FORMAT: &str = "hub/ignore-rules/3";
const SECOND_FORMAT: &str = "hub/ignore-rules/2";
const FIRST_FORMAT: &str = "hub/ignore-rules/1";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::worktree) struct State {
    /// The ignore files as of the previous scan, with the changes that other accounts have made since.
    pub(in crate::worktree) seen: Texts,
    pub(super) kept: Kept,
    pub(super) holds: Vec<Hold>,
    /// The paths that the user has included despite a rule.
    pub(in crate::worktree) included: BTreeSet<String>,
    /// The inodes of private paths, each with the path by which its renames are judged. The longest
    /// absent come first.
    pub(super) followed: Vec<(Identity, String)>,
    /// The rules that hub has named because they leave paths out.
    pub(in crate::worktree) announced: BTreeSet<RuleName>,
    /// The rules that hub has named because they match tracked paths.
    pub(in crate::worktree) warned: BTreeSet<RuleName>,
    /// Unused, but part of the format.
    awaits_upgrade: bool,
    /// Whether no recording or checkout has used the rules yet.
    pub(super) is_unused: bool,
}

impl State {
    /// Returns `None` if the file is missing.
    pub(super) fn read(file: &Path) -> Result<Option<State>, Error> {
        let mut read = read_state(file, STATE_FORMAT);
        if let Err(StateError::Damaged { .. }) = read {
            read = read_state::<SecondState>(file, SECOND_FORMAT).map(|old| old.map(State::from));
        }
        if let Err(StateError::Damaged { .. }) = read {
            let first = read_state::<FirstState>(file, FIRST_FORMAT);
            read = first.map(|old| old.map(SecondState::from).map(State::from));
        }
        match read {
            Err(StateError::Damaged { .. }) => Err(Error::DamagedIgnoreRules),
            read => Ok(read?),
        }
    }

    /// Writes the file, unless it already has this state.
    pub(super) fn update(&self, file: &Path) -> Result<(), Error> {
        if State::read(file).ok().flatten().as_ref() != Some(self) {
            write_state(file, STATE_FORMAT, self)?;
        }
        Ok(())
    }
}

/// A rule that the earlier formats keep in force: its directory, the patterns of the negations that
/// override it, and its own pattern, which is `None` for the default rules.
type Clause = (String, BTreeSet<String>, Option<String>);

#[derive(Deserialize)]
struct FirstState {
    seen: String,
    clauses: Vec<Clause>,
    held: BTreeSet<String>,
}

#[derive(Default, Serialize, Deserialize)]
struct SecondState {
    seen: Texts,
    /// The clauses by directory, each with whether it comes from git.
    clauses: BTreeMap<String, Vec<(Clause, bool)>>,
    held: BTreeSet<String>,
    included: BTreeSet<String>,
    followed: Vec<(Identity, String)>,
    announced: BTreeSet<RuleName>,
    awaits_upgrade: bool,
    is_unused: bool,
}

impl From<FirstState> for SecondState {
    fn from(first: FirstState) -> SecondState {
        let clauses = first.clauses.into_iter().map(|clause| (clause, false));
        SecondState {
            seen: Texts::from([(IGNORE_FILE.to_owned(), without_leading_dots(&first.seen))]),
            clauses: BTreeMap::from([(String::new(), clauses.collect())]),
            held: first.held,
            ..SecondState::default()
        }
    }
}

impl From<SecondState> for State {
    fn from(second: SecondState) -> State {
        let mut groups: BTreeMap<_, String> = BTreeMap::new();
        for ((directory, exceptions, pattern), _) in second.clauses.into_values().flatten() {
            let rules = groups.entry((directory, exceptions)).or_default();
            rules.extend([&pattern.unwrap_or_else(default_rules), "\n"]);
        }
        let mut kept = Kept::default();
        for ((directory, exceptions), mut rules) in groups {
            rules.extend(exceptions.iter().flat_map(|line| ["!", line, "\n"]));
            kept.add(&directory, rules, String::new());
        }

        let held = second.held.into_iter();
        State {
            seen: second.seen,
            kept,
            holds: held.map(|path| Hold::new(path, Kind::Edits)).collect(),
            included: second.included,
            followed: second.followed,
            announced: second.announced,
            is_unused: second.is_unused,
            ..State::default()
        }
    }
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<SecondState>(SECOND_FORMAT);
}
