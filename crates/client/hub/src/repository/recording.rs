//! The result of recording the working directory, and the messages about what it has left out.

use minca_record::version::Version;

use super::changes::Change;
use super::files::{describe_ignored_deletions, list_files};
use crate::text::path_word;
use crate::worktree::{MassDeletion, Relaxation, Scope, SkipReason, SkippedPath};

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
    /// The paths that only a former ignore rule holds back.
    pub(crate) still_ignored: Vec<String>,
    /// See [`Scan::ignores_everything`](crate::worktree::Scan::ignores_everything).
    pub(crate) ignores_everything: bool,
    /// Whether new paths wait for an ignore file. The caller must record again after a checkout,
    /// even if that fails.
    pub(crate) awaits_rules: bool,
    /// The former rules, if `still_ignored` has any path.
    pub(super) relaxations: Vec<Relaxation>,
    /// The tracked paths that are ignored and missing.
    pub(super) ignored_deletions: Vec<String>,
    /// Which disk is full, if a file was skipped for that reason.
    pub(super) disk_advice: Option<String>,
    /// The signed Minca versions that were written to the space to store `changes`.
    pub(crate) records: Vec<Version>,
}

impl Recording {
    /// Returns whether every change was recorded, apart from the kinds of files that hub never
    /// tracks.
    pub(crate) fn is_complete(&self) -> bool {
        use SkipReason::{NotUtf8, SpecialFile};
        let mut reasons = self.skipped.iter().map(|skipped| skipped.reason);
        self.unconfirmed_deletion.is_none()
            && self.still_ignored.is_empty()
            && !self.ignores_everything
            && self.ignored_deletions.is_empty()
            && reasons.all(|reason| matches!(reason, SpecialFile | NotUtf8))
    }

    /// Returns the emptied files that a later recording takes up.
    pub(crate) fn truncated(&self) -> impl Iterator<Item = &SkippedPath> {
        let skipped = self.skipped.iter();
        skipped.filter(|skipped| skipped.reason == SkipReason::Truncated)
    }

    /// Returns a sentence for each reason why changes stay unrecorded until the user acts.
    pub(crate) fn problems(&self) -> Vec<String> {
        let failed = self.skipped.iter().filter(|skipped| {
            matches!(
                skipped.reason,
                SkipReason::NoSpace | SkipReason::HeldBack | SkipReason::UnusableRules(_)
            )
        });
        let failed = failed.map(|SkippedPath { path, reason }| match reason {
            SkipReason::HeldBack => format!(
                "{path:?} is not recorded: this device was ignoring its path when it arrived. In the top \
                 directory, `hub rm --cached {}` stops syncing it, and `hub unignore {}` syncs your edits",
                path_word(path),
                path_word(format!("/{path}"))
            ),
            SkipReason::UnusableRules(_) => format!("{path:?}: {reason}"),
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
            .chain(self.describe_still_ignored())
            .chain(describe_ignored_deletions(&self.ignored_deletions))
            .collect()
    }

    /// Returns a sentence about the paths that are ignored without a rule, and one about those that
    /// earlier rules match.
    fn describe_still_ignored(&self) -> Vec<String> {
        let root_of = |path: &str| self.relaxations.iter().find(|root| root.covers(path));
        let (by_path, by_rule): (Vec<_>, Vec<_>) =
            (self.still_ignored.iter()).partition(|path| root_of(path).is_some());

        let mut sentences = Vec::new();
        if let Some(root) = by_path.first().and_then(|path| root_of(path)) {
            sentences.push(format!(
                "not synced, because this device keeps ignoring these paths (see `hub status`): {}. \
                 To keep a path private, add it to .hubignore or move it out of the folder. To sync \
                 it, run a command such as `hub unignore {}`",
                list_files(&by_path),
                path_word(root.name())
            ));
        }
        if !by_rule.is_empty() {
            let has = |kind: fn(&Relaxation) -> bool| self.relaxations.iter().any(kind);
            let has_rule = has(|relaxation| matches!(relaxation, Relaxation::Rule(_)));
            let has_negation = has(|relaxation| matches!(relaxation, Relaxation::Negation(_)));
            let remedy = match (has_rule, has_negation) {
                (_, false) => "Put the rules back in .hubignore",
                (false, true) => "Remove the new `!` lines from .hubignore to keep the rules",
                (true, true) => "Put the rules back in .hubignore and remove its new `!` lines",
            };
            let mut lines = self.relaxations.iter();
            let line =
                lines.find(|line| matches!(line, Relaxation::Rule(_) | Relaxation::Negation(_)));
            let command = line.map_or_else(|| "hub unignore PATH".to_owned(), Relaxation::command);
            sentences.push(format!(
                "not synced, because earlier ignore rules stay in force on this device (see `hub status`): {}. \
                 {remedy}, or end them with a command such as `{command}`",
                list_files(&by_rule)
            ));
        }
        sentences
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
