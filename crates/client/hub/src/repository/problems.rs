//! The report of the paths that a command could not record or write. Every command that writes
//! files includes this report in its own.

use std::fmt;

use serde::Serialize;
use units::plural;

use super::open::Repository;
use super::recording::Recording;
use crate::worktree::{Reason, SkipReason, SkippedPath};

/// What a command has left undone. The text form omits the [errors](Self::errors), which belong on
/// standard error.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ProblemReport {
    /// The number of paths that were not recorded, plus the number that are not updated on disk.
    skipped: usize,
    /// A line for each reason why paths are left out, unless that reason is an error.
    skip_reasons: Vec<String>,
    #[serde(rename = "problems")]
    errors: Vec<String>,
}

impl ProblemReport {
    /// Reports every path that is not updated on disk, unless that is on purpose. `is_error`
    /// selects the paths that make the command fail.
    pub(crate) fn new(
        repository: &Repository,
        is_error: impl Fn(&str, Reason) -> bool,
    ) -> ProblemReport {
        let outdated = repository.index().outdated();
        let (failed, others): (Vec<_>, Vec<_>) =
            outdated.partition(|&(path, reason)| is_error(path, reason));

        let mut report = ProblemReport {
            skipped: failed.len() + others.len(),
            skip_reasons: describe(&others),
            errors: describe(&failed),
        };
        if failed.iter().any(|(_, reason)| *reason == Reason::NoSpace) {
            report.errors.push(repository.login().disks().advice());
        }
        report
    }

    /// The report of a command that downloads and writes the whole folder.
    pub(crate) fn for_folder(repository: &Repository) -> ProblemReport {
        ProblemReport::new(repository, |_, reason| {
            reason.is_failure() || reason == Reason::NotDownloaded
        })
    }

    /// The report of a command that downloads and writes the paths that `is_requested` selects.
    pub(crate) fn for_paths(
        repository: &Repository,
        is_requested: impl Fn(&str) -> bool,
    ) -> ProblemReport {
        ProblemReport::new(repository, |path, reason| {
            (reason.is_failure() || matches!(reason, Reason::NotDownloaded | Reason::Obstructed))
                && is_requested(path)
        })
    }

    /// Adds the paths that `recording` has left out.
    pub(crate) fn add_recording(&mut self, recording: &Recording) {
        self.skipped += recording.skipped.len();
        for SkippedPath { path, reason } in recording.delayed() {
            let lines = match reason {
                SkipReason::Marked => &mut self.errors,
                _ => &mut self.skip_reasons,
            };
            lines.push(format!("{path:?} is not recorded yet: {reason}"));
        }
        self.errors.extend(recording.problems());
    }

    pub(crate) fn add_errors(&mut self, errors: impl IntoIterator<Item = String>) {
        self.errors.extend(errors);
    }

    /// A sentence for each problem that makes the command fail.
    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Returns whether there is no error, and every path is updated on disk.
    pub(crate) fn is_complete(&self) -> bool {
        self.errors.is_empty() && self.skip_reasons.is_empty()
    }
}

impl fmt::Display for ProblemReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.skipped > 0 {
            let paths = plural(self.skipped, "path");
            writeln!(f, "Skipped {paths}: see `hub status`.")?;
        }
        let mut lines = self.skip_reasons.iter();
        lines.try_for_each(|line| writeln!(f, "  {line}"))
    }
}

/// Returns a sentence for each reason that `is_selected` accepts and that keeps a path outdated.
pub(crate) fn describe_outdated(
    repository: &Repository,
    is_selected: impl Fn(Reason) -> bool,
) -> Vec<String> {
    ProblemReport::new(repository, |_, reason| is_selected(reason)).errors
}

/// Returns the last resort for the contents that have not arrived, if there are any. Call this only
/// after the hosts have answered a request for those contents.
pub(crate) fn suggest_removal(repository: &Repository) -> Option<String> {
    let mut missing = repository.index().paths_with(Reason::NotDownloaded);
    let advice = "if no device has a file's content any more, `hub rm` removes the file";
    missing.next().map(|_| advice.to_owned())
}

/// Returns a sentence for each reason, which names the first path and counts the others.
fn describe(outdated: &[(&str, Reason)]) -> Vec<String> {
    let mut groups: Vec<(&str, Reason, usize)> = Vec::new();
    for &(path, reason) in outdated {
        match groups.iter_mut().find(|(_, known, _)| *known == reason) {
            Some((_, _, others)) => *others += 1,
            None => groups.push((path, reason, 0)),
        }
    }

    let sentence = |(path, reason, others)| match others {
        0 => format!("{path:?} is not updated: {reason}"),
        _ => format!("{path:?} and {others} more are not updated: {reason}"),
    };
    groups.into_iter().map(sentence).collect()
}
