//! The file `.hub/ignore-rules`: what this device remembers about private paths and their rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::RuleName;
use super::editors::EDITOR_NAMES;
use super::files::{Texts, without_leading_dots};
use super::holds::{Hold, Kind};
use super::kept::Kept;
use super::patterns::DEFAULTS;
use crate::fs::{StateError, read_state, write_state};
use crate::worktree::stat::Identity;
use crate::worktree::{Error, IGNORE_FILE};

const STATE_FORMAT: &str = "hub/ignore-rules/3";
const SECOND_FORMAT: &str = "hub/ignore-rules/2";
const FIRST_FORMAT: &str = "hub/ignore-rules/1";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The ignore files as of the previous scan, with the changes that other accounts have made since.
    pub(super) seen: Texts,
    pub(super) kept: Kept,
    pub(super) holds: Vec<Hold>,
    /// The paths that the user has included despite a rule.
    pub(super) included: BTreeSet<String>,
    /// The inodes of private paths, each with the path by which its renames are judged. The longest
    /// absent come first.
    pub(super) followed: Vec<(Identity, String)>,
    /// The rules that hub has named because they leave paths out.
    pub(super) announced: BTreeSet<RuleName>,
    /// The rules that hub has named because they match tracked paths.
    pub(super) warned: BTreeSet<RuleName>,
    /// Whether `holds` come from the first format, which also held the files that a new rule
    /// matched.
    pub(super) awaits_upgrade: bool,
    /// Whether no recording or checkout has used the rules yet.
    pub(super) is_unused: bool,
}

impl State {
    pub(super) fn unused() -> State {
        State {
            is_unused: true,
            ..State::default()
        }
    }

    /// Returns `None` if the file is missing.
    pub(super) fn read(file: &Path) -> Result<Option<State>, Error> {
        let has_other_format = |read: &Result<Option<State>, StateError>| match read {
            Err(StateError::Damaged {
                has_other_format, ..
            }) => *has_other_format,
            _ => false,
        };
        let mut read = read_state(file, STATE_FORMAT);
        if has_other_format(&read) {
            read = read_state::<SecondState>(file, SECOND_FORMAT).map(|old| old.map(State::from));
        }
        if has_other_format(&read) {
            read = read_state::<FirstState>(file, FIRST_FORMAT).map(|old| old.map(State::from));
        }
        match read {
            Err(StateError::Damaged { .. }) => Err(Error::DamagedIgnoreRules),
            read => Ok(read?),
        }
    }

    pub(super) fn write(&self, file: &Path) -> Result<(), Error> {
        Ok(write_state(file, STATE_FORMAT, self)?)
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

#[derive(Serialize, Deserialize)]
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

impl From<FirstState> for State {
    fn from(first: FirstState) -> State {
        State {
            seen: Texts::from([(IGNORE_FILE.to_owned(), without_leading_dots(&first.seen))]),
            kept: keep_clauses(first.clauses.into_iter()),
            awaits_upgrade: !first.held.is_empty(),
            holds: hold_paths(first.held),
            ..State::default()
        }
    }
}

impl From<SecondState> for State {
    fn from(second: SecondState) -> State {
        let clauses = second.clauses.into_values().flatten();
        State {
            seen: second.seen,
            kept: keep_clauses(clauses.map(|(clause, _)| clause)),
            holds: hold_paths(second.held),
            included: second.included,
            followed: second.followed,
            announced: second.announced,
            warned: BTreeSet::new(),
            awaits_upgrade: second.awaits_upgrade,
            is_unused: second.is_unused,
        }
    }
}

fn hold_paths(paths: BTreeSet<String>) -> Vec<Hold> {
    let paths = paths.into_iter();
    paths.map(|path| Hold::new(path, Kind::Edits)).collect()
}

fn keep_clauses(clauses: impl Iterator<Item = Clause>) -> Kept {
    let mut groups: BTreeMap<_, String> = BTreeMap::new();
    for (directory, exceptions, pattern) in clauses {
        let defaults = || [DEFAULTS.join("\n"), EDITOR_NAMES.join("\n")].join("\n");
        let rules = groups.entry((directory, exceptions)).or_default();
        rules.extend([&pattern.unwrap_or_else(defaults), "\n"]);
    }

    let mut kept = Kept::default();
    for ((directory, exceptions), mut rules) in groups {
        rules.extend(exceptions.iter().flat_map(|line| ["!", line, "\n"]));
        kept.add(&directory, rules, String::new());
    }
    kept
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<SecondState>(SECOND_FORMAT);
}
