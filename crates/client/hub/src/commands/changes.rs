//! `record`, `commit`, `checkout`, `mkdir`, `touch`, `mv`, `rm` and `resolve`.

use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::console::{count, short};
use crate::repository::{Change, Edit, Repository};

/// Longer lists of changes are cut off, except in JSON.
const MAX_LISTED: usize = 20;

#[derive(Serialize)]
pub(super) struct Recorded {
    version: String,
    changes: Vec<Change>,
    checkpoint: Option<String>,
}

impl fmt::Display for Recorded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = short(&self.version);
        match self.changes.len() {
            0 => writeln!(f, "No files changed. At version {version}.")?,
            changes => writeln!(f, "Recorded {} as {version}:", count(changes, "change"))?,
        }
        for change in self.changes.iter().take(MAX_LISTED) {
            writeln!(f, "  {change}")?;
        }
        if let more @ 1.. = self.changes.len().saturating_sub(MAX_LISTED) {
            writeln!(f, "  and {more} more")?;
        }
        match &self.checkpoint {
            Some(message) => writeln!(f, "Created the private checkpoint {message:?}."),
            None => Ok(()),
        }
    }
}

pub(super) fn record(repository: &mut Repository, message: Option<&str>) -> Result<Recorded> {
    ensure!(
        message != Some(""),
        "a checkpoint's message must not be empty"
    );
    let changes = repository.record()?.changes;
    if let Some(message) = message {
        repository.add_checkpoint(message)?;
    }
    Ok(Recorded {
        version: repository.index().base().id().to_string(),
        changes,
        checkpoint: message.map(str::to_owned),
    })
}

pub(super) fn edit(repository: &mut Repository, edit: &Edit) -> Result<Recorded> {
    Ok(Recorded {
        changes: repository.edit(edit)?,
        version: repository.index().base().id().to_string(),
        checkpoint: None,
    })
}

#[derive(Serialize)]
pub(super) struct CheckedOut {
    version: String,
    pinned: bool,
    updated: usize,
}

impl fmt::Display for CheckedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (version, files) = (short(&self.version), count(self.updated, "file"));
        writeln!(f, "Checked out {version}: updated {files}.")?;
        if self.pinned {
            writeln!(
                f,
                "Recording is paused until `hub checkout` returns to head."
            )?;
        }
        Ok(())
    }
}

pub(super) fn checkout(
    repository: &mut Repository,
    version: Option<&str>,
    force: bool,
) -> Result<CheckedOut> {
    let version = version.map(|name| repository.resolve(name)).transpose()?;
    Ok(CheckedOut {
        updated: repository.checkout(version, force)?,
        version: repository.index().base().id().to_string(),
        pinned: repository.index().is_pinned(),
    })
}
