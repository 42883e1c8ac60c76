//! A change to one path, in the form that commands print.

use std::fmt;

use serde::Serialize;
use terminal::escape_control;

use crate::worktree::{self, ChangeKind};

/// A change to one path, as shown to the user.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    kind: &'static str,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    blob: Option<String>,
}

impl Change {
    pub(crate) fn new(kind: &'static str, path: String) -> Change {
        Change {
            kind,
            path,
            from: None,
            blob: None,
        }
    }

    pub(crate) fn kind(&self) -> &'static str {
        self.kind
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Returns the old and the new path, if this is a directory's move between two versions.
    pub(crate) fn moved_directory(&self) -> Option<(String, String)> {
        let from = self.from.clone().filter(|_| self.blob.is_none())?;
        Some((from, self.path.clone()))
    }
}

impl From<worktree::Change> for Change {
    fn from(change: worktree::Change) -> Change {
        let (kind, from) = match change.kind {
            ChangeKind::Added => ("added", None),
            ChangeKind::Modified => ("modified", None),
            ChangeKind::Deleted => ("deleted", None),
            ChangeKind::Renamed { from, .. } => ("moved", Some(from)),
        };
        Change {
            kind,
            path: change.path,
            from,
            blob: None,
        }
    }
}

impl From<hub_core::Change<'_>> for Change {
    fn from(change: hub_core::Change<'_>) -> Change {
        let entry = change.entry;
        let (kind, from) = match change.kind {
            hub_core::ChangeKind::Added => ("added", None),
            hub_core::ChangeKind::Modified => ("modified", None),
            hub_core::ChangeKind::Removed => ("deleted", None),
            hub_core::ChangeKind::Moved { from } => ("moved", Some(from)),
        };
        Change {
            kind,
            path: change.path.to_owned(),
            from: from.map(str::to_owned),
            blob: entry.kind.has_content().then(|| entry.blob.to_string()),
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<8} ", self.kind)?;
        if let Some(from) = &self.from {
            write!(f, "{} -> ", escape_control(from))?;
        }
        f.write_str(&escape_control(&self.path))
    }
}
