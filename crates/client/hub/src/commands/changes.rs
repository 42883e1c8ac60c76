//! `record`, `commit`, `checkout`, `mkdir`, `touch`, `mv`, `rm`, `resolve` and `restore`.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde::Serialize;
use units::plural;

use super::args::RestoreArgs;
use crate::repository::{
    Change, Edit, Location, ProblemReport, RecordOptions, Repository, add_checkpoint, apply_edit,
    resolve_version,
};
use crate::restore::{self, RestoreSource};
use crate::sync::download_and_write;
use crate::text::short;
use crate::worktree::LocalChanges;

/// The maximum number of changes in the text output. The JSON output lists all changes.
const MAX_LISTED: usize = 20;

#[derive(Serialize)]
pub(super) struct RecordReport {
    version: String,
    changes: Vec<Change>,
    checkpoint: Option<String>,
    /// Sentences about the files that `restore` left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl fmt::Display for RecordReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = short(&self.version);
        match self.changes.len() {
            0 => writeln!(f, "No files changed. At version {version}.")?,
            changes => writeln!(f, "Recorded {} as {version}:", plural(changes, "change"))?,
        }
        list_changes(f, &self.changes)?;
        write!(f, "{}", self.problems)?;
        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        match &self.checkpoint {
            Some(message) => writeln!(f, "Created the private checkpoint {message:?}."),
            None => Ok(()),
        }
    }
}

fn list_changes(f: &mut fmt::Formatter<'_>, changes: &[Change]) -> fmt::Result {
    for change in changes.iter().take(MAX_LISTED) {
        writeln!(f, "  {change}")?;
    }
    if let more @ 1.. = changes.len().saturating_sub(MAX_LISTED) {
        writeln!(f, "  and {more} more")?;
    }
    Ok(())
}

pub(super) fn record(
    repository: &mut Repository,
    message: Option<&str>,
    options: RecordOptions<'_>,
) -> Result<RecordReport> {
    ensure!(
        message != Some(""),
        "a checkpoint's message must not be empty"
    );
    let recording = repository.record(options)?;
    if let Some(warning) = recording.describe_excluded_files() {
        repository.notices().warn(warning);
    }
    if let Some(message) = message {
        add_checkpoint(repository, message)?;
    }
    // The user has not asked for any file to be written.
    let mut problems = ProblemReport::new(repository, |_, _| false);
    problems.add_recording(&recording);
    Ok(RecordReport {
        checkpoint: message.map(str::to_owned),
        ..edited(repository, recording.changes, problems)
    })
}

pub(super) fn edit(repository: &mut Repository, edit: &Edit) -> Result<RecordReport> {
    let changes = apply_edit(repository, edit)?;
    // An edit downloads nothing, so a missing content is no error.
    let problems = ProblemReport::new(repository, |_, reason| reason.is_failure());
    Ok(edited(repository, changes, problems))
}

/// Makes the arguments of `rm` relative to the root. A final slash stays, so that `*/` matches no
/// file.
pub(super) fn removal_arguments(location: &Location, paths: &[PathBuf]) -> Result<Vec<String>> {
    let mut arguments = Vec::new();
    for path in paths {
        let text = path.to_string_lossy();
        let has_final_slash = text.trim_end_matches('.').ends_with('/');
        arguments.push(location.relative(path)? + if has_final_slash { "/" } else { "" });
    }
    Ok(arguments)
}

pub(super) async fn restore(
    repository: &mut Repository,
    args: &RestoreArgs,
) -> Result<RecordReport> {
    let relative = |path: &PathBuf| repository.location().relative(path);
    let mut paths: Vec<String> = args.paths.iter().map(relative).collect::<Result<_>>()?;
    if paths.is_empty() {
        paths.push(String::new());
    }
    let source = match &args.at {
        Some(name) => RestoreSource::Version(resolve_version(repository, name)?),
        None if args.all => RestoreSource::AllDeletions,
        None => RestoreSource::LatestDeletion,
    };
    let restoration = Box::pin(restore::restore(repository, &paths, source)).await?;
    Ok(RecordReport {
        notes: restoration.notes,
        ..edited(repository, restoration.changes, restoration.problems)
    })
}

fn edited(repository: &Repository, changes: Vec<Change>, problems: ProblemReport) -> RecordReport {
    RecordReport {
        changes,
        version: repository.index().base().id().to_string(),
        checkpoint: None,
        notes: Vec::new(),
        problems,
    }
}

#[derive(Serialize)]
pub(super) struct CheckoutReport {
    version: String,
    pinned: bool,
    updated: usize,
    /// The unrecorded changes by which the files still differ from the version.
    unrecorded: Vec<Change>,
    #[serde(flatten)]
    pub(super) problems: ProblemReport,
}

impl fmt::Display for CheckoutReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = short(&self.version);
        let files = plural(self.updated, "file");
        let outcome = if self.problems.is_complete() {
            "Checked out"
        } else {
            "Partly checked out"
        };
        writeln!(f, "{outcome} {version}: updated {files}.")?;
        write!(f, "{}", self.problems)?;

        if !self.unrecorded.is_empty() {
            let changes = plural(self.unrecorded.len(), "unrecorded change");
            let sync = if self.pinned {
                ""
            } else {
                ", which the next sync shares"
            };
            writeln!(f, "Kept {changes}{sync}:")?;
            list_changes(f, &self.unrecorded)?;
        }
        let has = |kinds: &[&str]| {
            self.unrecorded
                .iter()
                .any(|change| kinds.contains(&change.kind()))
        };
        // A restore records, which is not possible while the files are pinned.
        if has(&["deleted"]) && !self.pinned {
            writeln!(f, "`hub restore PATH` brings back a deleted path.")?;
        }
        if has(&["deleted", "modified", "moved"]) {
            writeln!(
                f,
                "Repeat the command with `--force` to discard all changes of tracked files."
            )?;
        }

        if self.pinned {
            writeln!(
                f,
                "Recording is paused until `hub checkout` returns to head."
            )?;
        }
        Ok(())
    }
}

pub(super) async fn checkout(
    repository: &mut Repository,
    version: Option<&str>,
    force: bool,
) -> Result<CheckoutReport> {
    let version = version
        .map(|name| resolve_version(repository, name))
        .transpose()?;
    let wanted = version
        .clone()
        .unwrap_or_else(|| repository.store.head().clone());
    let local_changes = if force {
        LocalChanges::Discard
    } else {
        LocalChanges::Refuse
    };
    // Adopted files need no download.
    repository.finish_adoption()?;
    let write = |repository: &mut Repository| repository.checkout(version.clone(), local_changes);
    let updated = download_and_write(repository, &wanted, local_changes, write).await?;
    let unrecorded = repository.worktree().scan(repository.index())?.changes();
    Ok(CheckoutReport {
        updated,
        unrecorded: unrecorded.into_iter().map(Change::from).collect(),
        problems: ProblemReport::for_folder(repository),
        version: repository.index().base().id().to_string(),
        pinned: repository.index().is_pinned(),
    })
}
