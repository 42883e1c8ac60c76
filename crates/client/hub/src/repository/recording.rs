//! The result of recording the working directory, and the messages about what it has left out.

use std::collections::HashSet;

use minca_record::version::Version;

use super::changes::Change;
use super::files::{describe_ignored_deletions, list_files};
use crate::disks::Disks;
use crate::text::path_word;
use crate::worktree::{self, MassDeletion, Relaxation, Scope, SkipReason, SkippedPath, rule_for};

/// The problem of a folder whose rules leave out everything.
pub(crate) const EVERYTHING_IGNORED: &str = "the ignore rules match everything in the top directory, so no \
    new file is synced. In that directory, `hub unignore .` overrides the rules that match every name, and \
    `hub unignore PATH` includes one path";

/// The result of recording the working directory.
#[derive(Default)]
pub(crate) struct Recording {
    pub(crate) changes: Vec<Change>,
    /// The number of files that `changes` delete, including those in deleted directories.
    pub(crate) deleted_files: usize,
    pub(crate) skipped: Vec<SkippedPath>,
    /// Whether the scan has left out any directory.
    pub(crate) is_partial: bool,
    /// See [`RecordOutcome::next_scope`](crate::worktree::RecordOutcome::next_scope).
    pub(crate) next_scope: Scope,
    /// A mass deletion that was not recorded, because the user has not confirmed it.
    pub(crate) unconfirmed_deletion: Option<MassDeletion>,
    /// See [`Scan::waiting`](crate::worktree::Scan::waiting).
    pub(crate) waiting: Vec<(String, Relaxation)>,
    /// See [`Scan::ignores_everything`](crate::worktree::Scan::ignores_everything).
    pub(crate) ignores_everything: bool,
    /// Whether new paths wait for an ignore file. The caller must record again after a checkout,
    /// even if that fails.
    pub(crate) awaits_rules: bool,
    /// The new directories that are left to a later recording.
    pub(crate) new_directories: Vec<String>,
    /// The tracked paths that are ignored and missing.
    pub(super) ignored_deletions: Vec<String>,
    /// Which disk is full, if a file was skipped for that reason.
    pub(super) disk_advice: Option<String>,
    /// The signed Minca versions that were written to the space to store `changes`.
    pub(crate) records: Vec<Version>,
}

impl Recording {
    /// Notes the `skipped` paths, and removes those that could not be read from `changes`.
    pub(super) fn set_skipped(
        &mut self,
        skipped: Vec<SkippedPath>,
        changes: &mut Vec<worktree::Change>,
        disks: &Disks,
    ) {
        use SkipReason::{NoSpace, Truncated, Unreadable, Unstable};
        let unread = skipped.iter().filter(|skipped| {
            matches!(
                skipped.reason,
                Unreadable(_) | Unstable | Truncated | NoSpace
            )
        });
        let unread: HashSet<&str> = unread.map(|skipped| skipped.path.as_str()).collect();
        changes.retain(|change| !unread.contains(change.path.as_str()));

        let is_disk_full = skipped.iter().any(|skipped| skipped.reason == NoSpace);
        self.disk_advice = is_disk_full.then(|| disks.advice());
        self.skipped = skipped;
    }

    /// Returns whether every change was recorded, apart from the kinds of files that hub never
    /// tracks.
    pub(crate) fn is_complete(&self) -> bool {
        use SkipReason::{NotUtf8, SpecialFile};
        let mut reasons = self.skipped.iter().map(|skipped| skipped.reason);
        self.unconfirmed_deletion.is_none()
            && self.waiting.is_empty()
            && !self.ignores_everything
            && self.ignored_deletions.is_empty()
            && reasons.all(|reason| matches!(reason, SpecialFile | NotUtf8))
    }

    /// Returns the files that a later recording takes up, because a program may be saving them.
    pub(crate) fn delayed(&self) -> impl Iterator<Item = &SkippedPath> {
        let skipped = self.skipped.iter();
        skipped
            .filter(|skipped| matches!(skipped.reason, SkipReason::Truncated | SkipReason::Marked))
    }

    /// Returns a sentence for each reason why changes stay unrecorded until the user acts.
    pub(crate) fn problems(&self) -> Vec<String> {
        let failed = self.skipped.iter().filter(|skipped| {
            matches!(
                skipped.reason,
                SkipReason::NoSpace
                    | SkipReason::HeldBack
                    | SkipReason::UnusableRules(_)
                    | SkipReason::UnreadableDirectory(_)
            )
        });
        let failed = failed.map(|SkippedPath { path, reason }| match reason {
            SkipReason::HeldBack => format!(
                "{path:?} is not recorded: this device was ignoring its path when it arrived. In the top \
                 directory, `hub rm --cached {}` stops syncing it, and `hub unignore PATH` shares your edits",
                path_word(path)
            ),
            SkipReason::UnusableRules(_) => format!("{path:?}: {reason}"),
            SkipReason::UnreadableDirectory(_) => format!(
                "{path:?} is not recorded: {reason}. Make it readable, or add the line `{}/` to .hubignore",
                rule_for(path)
            ),
            _ => format!("{path:?} is not recorded: {reason}"),
        });

        self.unconfirmed_deletion
            .iter()
            .map(ToString::to_string)
            .chain(failed)
            .chain(self.disk_advice.clone())
            .chain(
                self.ignores_everything
                    .then(|| EVERYTHING_IGNORED.to_owned()),
            )
            .chain(self.describe_waiting())
            .chain(describe_ignored_deletions(&self.ignored_deletions))
            .collect()
    }

    /// Returns a sentence about the held paths, and one about those that kept rules match.
    fn describe_waiting(&self) -> Vec<String> {
        let describe = |is_held: bool| {
            let waiting = self.waiting.iter();
            let selected =
                waiting.filter(|(_, cause)| matches!(cause, Relaxation::Path(_)) == is_held);
            let paths: Vec<&String> = selected.map(|(path, _)| path).collect();
            let paths = (!paths.is_empty()).then(|| list_files(&paths))?;
            Some(if is_held {
                format!(
                    "not synced, because this device has ignored these paths, and still holds them (see `hub \
                     status`): {paths}. To keep a path private, delete it, add it to .hubignore or move it \
                     out of the folder. To share it, run `hub unignore PATH`, which also takes a quoted wildcard"
                )
            } else {
                format!(
                    "not synced, because ignore rules that another account has changed stay in force on this \
                     device (see `hub status`): {paths}. Put the rules back in .hubignore, or delete the files. \
                     To share them, end a rule with the `hub unignore` command that `hub status` prints"
                )
            })
        };
        describe(true).into_iter().chain(describe(false)).collect()
    }

    /// Returns a warning if files have appeared in excluded directories.
    pub(crate) fn describe_excluded_files(&self) -> Option<String> {
        let excluded = self
            .skipped
            .iter()
            .filter(|skipped| skipped.reason == SkipReason::Excluded);
        let paths: Vec<&str> = excluded.map(|skipped| skipped.path.as_str()).collect();
        (!paths.is_empty()).then(|| {
            format!(
                "not synced, because their directory is excluded on this device: {}. Move them elsewhere, or \
                 run `hub include` on that directory",
                list_files(&paths)
            )
        })
    }
}
