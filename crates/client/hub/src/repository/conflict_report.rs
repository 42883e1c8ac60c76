//! The description of an open conflict, which commands print and the summary stores.

use std::fmt;

use serde::{Deserialize, Serialize};
use terminal::escape_control;

/// An open conflict, as shown to the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ConflictReport {
    pub(super) kind: String,
    pub(super) path: String,
    pub(super) description: String,
    pub(super) show: Vec<Step>,
    /// The alternative ways to resolve the conflict. If the conflict concerns a file or directory
    /// and not a ref, the first alternative keeps that file or directory as it is.
    pub(super) resolve: Vec<Step>,
}

/// A shell command to run in the root of the working directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) description: String,
    command: String,
}

pub(super) fn step(description: &str, command: String) -> Step {
    Step {
        description: description.to_owned(),
        command,
    }
}

impl ConflictReport {
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns whether two reports have the same kind, path and description. Their commands are not
    /// compared, because the commands for one conflict change when the file changes.
    pub(crate) fn is_like(&self, other: &ConflictReport) -> bool {
        self.kind == other.kind && self.path == other.path && self.description == other.description
    }
}

impl fmt::Display for ConflictReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", escape_control(&self.path), self.description)?;
        for step in self.show.iter().chain(&self.resolve) {
            let label = format!("{}:", step.description);
            writeln!(f, "    {label:<24}{}", step.command)?;
        }
        Ok(())
    }
}
