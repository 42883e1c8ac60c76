//! The lines that `hub watch` prints.

use std::fmt;

use hub_core::Frontier;
use serde::Serialize;
use terminal::escape_control;

use crate::console::MAX_LISTED_CONFLICTS;
use crate::repository::ConflictReport;
use crate::text::short;

/// An event that `hub watch` reports to the user.
#[derive(Serialize)]
pub(super) struct Event {
    #[serde(rename = "event")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
    message: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    conflicts: Vec<ConflictReport>,
}

impl Event {
    pub(super) fn new(kind: &'static str, message: impl Into<String>) -> Event {
        Event {
            kind,
            version: None,
            count: None,
            message: message.into(),
            conflicts: Vec::new(),
        }
    }

    pub(super) fn at(self, version: &Frontier) -> Event {
        let version = Some(version.id().to_string());
        Event { version, ..self }
    }

    pub(super) fn with_count(self, count: usize) -> Event {
        let count = Some(count);
        Event { count, ..self }
    }

    pub(super) fn with_conflicts(self, conflicts: Vec<ConflictReport>) -> Event {
        Event { conflicts, ..self }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let message = escape_control(&self.message);
        match &self.version {
            Some(version) => writeln!(f, "{message} ({})", short(version))?,
            None => writeln!(f, "{message}")?,
        }
        let mut listed = self.conflicts.iter().take(MAX_LISTED_CONFLICTS);
        listed.try_for_each(|conflict| write!(f, "  {conflict}"))
    }
}
