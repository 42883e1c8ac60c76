//! Records local changes once the file system has reported them.

use std::time::{Duration, Instant};

use anyhow::Result;
use minca_record::version::Version;
use units::plural;

use super::backoff::Backoff;
use super::deletion_guard::{DeletionGuard, Deletions};
use super::monitor::Monitor;
use super::new_directories::NewDirectories;
use super::pacer::{Decisions, Pacer};
use super::reporter::{Reporter, Task};
use crate::repository::{Login, RecordOptions, Recording, Repository, UnstablePathError};
use crate::space::SpaceError;
use crate::worktree::{Flaw, GIT_CACHE_TIME, Scope, SkipReason, SkippedPath};

/// The longest time for which a checkout waits for local changes to be recorded.
const MAX_RECORD_WAIT: Duration = Duration::from_secs(6);
/// The longest time for which new files wait for an ignore file that another device has changed.
const MAX_RULES_WAIT: Duration = Duration::from_secs(30);
const RULES_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The close of an emptied file causes an event, but the end of its wait does not.
const SAVING_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const PINNED: &str = "not recording while pinned: return to head with `hub checkout`";

/// How far the history has caught up with the files on disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordState {
    /// Every change is recorded.
    Complete,
    /// A file has changed since the last scan, or is deferred because it keeps changing.
    Pending,
    /// Some changes stay unrecorded until the user acts.
    Incomplete,
    /// The last attempt failed.
    Failing,
}

pub(super) struct Recorder {
    pub(super) monitor: Monitor,
    pacer: Pacer,
    new_directories: NewDirectories,
    deletion_guard: DeletionGuard,
    backoff: Backoff,
    /// The state after the last scan that succeeded.
    last_scan: RecordState,
    /// Since when new files have been waiting for an ignore file.
    awaits_rules_since: Option<Instant>,
    /// The paths that the last scan has [delayed](Recording::delayed).
    saving: Vec<String>,
}

impl Recorder {
    pub(super) fn new(login: &Login) -> Recorder {
        Recorder {
            monitor: Monitor::new(login),
            pacer: Pacer::default(),
            new_directories: NewDirectories::default(),
            deletion_guard: DeletionGuard::default(),
            backoff: Backoff::for_local_task(),
            last_scan: RecordState::Incomplete,
            awaits_rules_since: None,
            saving: Vec::new(),
        }
    }

    pub(super) fn state(&self) -> RecordState {
        if self.backoff.has_failed() {
            RecordState::Failing
        } else if self.monitor.expects_change() {
            RecordState::Pending
        } else {
            self.last_scan
        }
    }

    /// Returns whether a checkout should wait, because local changes are about to be recorded.
    pub(super) fn delays_checkout(&self) -> bool {
        let since = self.monitor.pending_since();
        !self.backoff.has_failed() && since.is_some_and(|since| since.elapsed() < MAX_RECORD_WAIT)
    }

    pub(super) fn request_scan(&mut self) {
        self.monitor.request_full_scan();
    }

    /// Makes the next scan a full one, because another command may have changed the ignore rules.
    pub(super) fn note_reopened(&mut self) {
        self.monitor.select_all();
        self.monitor.renew_watches();
    }

    /// Returns whether a change is waiting to be recorded, even one whose event has only just
    /// arrived.
    pub(super) fn has_pending_change(&mut self) -> bool {
        self.monitor.flush_events();
        self.state() == RecordState::Pending
    }

    /// Returns the first deferred path and the number of deferred files, if there are any.
    pub(super) fn deferred(&self) -> Option<(String, usize)> {
        let saving = self.saving.iter().map(String::as_str);
        let paths = self.pacer.deferred_paths().chain(saving);
        let paths: Vec<&str> = paths.chain(self.new_directories.paths()).collect();
        Some(((*paths.iter().min()?).to_owned(), paths.len()))
    }

    /// Schedules the recording of the deferred files that a checkout of head would change, and
    /// returns whether there are any. The checkout would otherwise have to skip them.
    pub(super) fn release_outdated(&mut self, repository: &mut Repository) -> Result<bool> {
        if self.pacer.due_at().is_none() {
            return Ok(false);
        }
        let projection = repository.head_tree()?.projection();
        let index = repository.index();
        let is_outdated = |path: &str| {
            let wanted = projection.get(path).map(|entry| (entry.node, entry.blob));
            wanted != index.node_at(path).zip(index.blob_at(path))
        };
        let has_released = self.pacer.release(is_outdated, Instant::now());
        if has_released {
            self.monitor.request_scan();
        }
        Ok(has_released)
    }

    pub(super) fn timers(&self) -> Vec<Instant> {
        let mut timers = vec![self.backoff.due_at(), self.monitor.due_at()];
        let since = self.monitor.pending_since();
        timers.extend(since.map(|since| since + MAX_RECORD_WAIT));
        timers
    }

    /// Records local changes if a scan is due. Returns the records that it wrote.
    pub(super) fn record(
        &mut self,
        repository: &mut Repository,
        reporter: &mut Reporter<'_>,
    ) -> Result<Vec<Version>> {
        let is_deferred = |path: &str| self.pacer.is_deferred(path);
        if !self.monitor.is_due(repository, is_deferred) {
            return Ok(Vec::new());
        }
        if repository.index().is_pinned() {
            self.check_pinned(repository, reporter)?;
            return Ok(Vec::new());
        }
        if !self.backoff.start() {
            return Ok(Vec::new());
        }

        let started = Instant::now();
        let base = repository.index().base().clone();
        let recent_deletions = self.deletion_guard.recent_files(started);
        let mut decisions = Decisions::default();
        let mut deferral = |path: &str, size, age| {
            self.pacer
                .defers(&mut decisions, path, size, age, Instant::now())
        };
        let worktree = repository.worktree().clone();
        let mut delays_directory = |path: &str| self.new_directories.delays(&worktree, path);
        let delayed: Vec<String> = self.new_directories.paths().map(str::to_owned).collect();
        let mut options = RecordOptions::new(false);
        options.delays_directory = Some(&mut delays_directory);
        options.delayed_directories = &delayed;
        options.recent_deletions = recent_deletions;
        options.scope = self.monitor.scope();
        options.deferral = Some(&mut deferral);
        options.awaits_rules = self
            .awaits_rules_since
            .is_none_or(|since| since.elapsed() < MAX_RULES_WAIT);

        repository.adopt_files()?;
        let mut recording = match repository.record(options) {
            Ok(recording) => recording,
            // If the account is read-only, report the error without failing, so that `watch` stays
            // connected and receives updates.
            Err(error) if matches!(error.downcast_ref(), Some(SpaceError::ReadOnly)) => {
                reporter.error(error);
                return Ok(Vec::new());
            }
            Err(error) => {
                let UnstablePathError(path) = error.downcast()?;
                self.pacer
                    .retry(&mut decisions, &path, started.elapsed(), Instant::now());
                self.backoff.reset();
                self.monitor.defer(started.elapsed());
                return Ok(Vec::new());
            }
        };
        self.backoff.reset();

        for skipped in &recording.skipped {
            if skipped.reason == SkipReason::Unstable {
                self.pacer.retry(
                    &mut decisions,
                    &skipped.path,
                    started.elapsed(),
                    Instant::now(),
                );
            }
        }
        self.pacer.note_recording(decisions, Instant::now());
        self.schedule_next_scan(repository, &mut recording, started);

        let deletions = Deletions {
            recorded: recording.deleted_files,
            needs_confirmation: recording.unconfirmed_deletion.is_some(),
        };
        self.deletion_guard.observe(deletions, base, Instant::now());
        reporter.set_problems(Task::Record, self.problems(&recording));
        if !recording.records.is_empty() {
            reporter.recorded(repository.index().base(), &recording);
        }
        Ok(recording.records)
    }

    /// Takes note of what a recording that began at `started` has left to do.
    fn schedule_next_scan(
        &mut self,
        repository: &Repository,
        recording: &mut Recording,
        started: Instant,
    ) {
        self.new_directories
            .note_recording(&recording.new_directories, started);
        self.awaits_rules_since = recording
            .awaits_rules
            .then(|| self.awaits_rules_since.unwrap_or(started));
        let rules_check = recording
            .awaits_rules
            .then(|| Instant::now() + RULES_CHECK_INTERVAL);
        let saving = recording.delayed();
        self.saving = saving.map(|skipped| skipped.path.clone()).collect();
        let saving_check =
            (!self.saving.is_empty()).then(|| Instant::now() + SAVING_CHECK_INTERVAL);
        let timers = [
            self.pacer.due_at(),
            self.new_directories.due_at(),
            rules_check,
            saving_check,
        ];
        let due_at = timers.into_iter().flatten().min();
        let scope = std::mem::take(&mut recording.next_scope);
        // No event says that git answers again.
        let unlocated = SkipReason::UnusableRules(Flaw::Unlocated);
        let awaits_git = recording.skipped.iter().any(|at| at.reason == unlocated);
        let pause = GIT_CACHE_TIME + started.elapsed();
        let git_check = awaits_git.then(|| Instant::now() + pause);
        let next_scan = due_at.into_iter().chain(git_check).min();
        self.monitor.scanned(scope, next_scan);
        if !recording.is_partial {
            let files = repository.index().files().count();
            self.monitor.schedule_full_scan(files);
        }
        self.last_scan = if due_at.is_some() {
            RecordState::Pending
        } else if recording.is_complete() {
            RecordState::Complete
        } else {
            RecordState::Incomplete
        };
    }

    fn problems(&self, recording: &Recording) -> Vec<String> {
        let lasting = recording.skipped.iter().filter(|skipped| {
            matches!(
                skipped.reason,
                SkipReason::Unreadable(_) | SkipReason::MountChanged | SkipReason::Mirror
            )
        });
        let lasting = lasting
            .map(|skipped| format!("{:?} is not recorded: {}", skipped.path, skipped.reason));
        let mut problems = recording.problems();
        problems.extend(self.deletion_guard.problem());
        problems.extend(recording.describe_excluded_files());
        problems.extend(lasting);
        problems.extend(describe_unsyncable(&recording.skipped));
        problems
    }

    /// Scans a pinned working directory, whose changes cannot be recorded.
    fn check_pinned(&mut self, repository: &Repository, reporter: &mut Reporter<'_>) -> Result<()> {
        self.pacer = Pacer::default();
        self.new_directories = NewDirectories::default();
        self.saving.clear();
        self.backoff.reset();
        self.monitor.scanned(Scope::ALL, None);
        let files = repository.index().files().count();
        self.monitor.schedule_full_scan(files);
        self.last_scan = RecordState::Incomplete;
        match repository.first_unrecorded_path()? {
            Some(_) => reporter.error_message(PINNED.to_owned()),
            None => self.last_scan = RecordState::Complete,
        }
        Ok(())
    }
}

/// Counts the `skipped` paths that have no warning of their own, such as sockets.
fn describe_unsyncable(skipped: &[SkippedPath]) -> Option<String> {
    use SkipReason::{InUse, NotUtf8, SpecialFile, Symlink, Unusable};
    let mut unsyncable = skipped.iter().filter(|skipped| {
        matches!(
            skipped.reason,
            Symlink | SpecialFile | NotUtf8 | Unusable(_) | InUse
        )
    });
    let SkippedPath { path, reason } = unsyncable.next()?;
    let paths = plural(1 + unsyncable.count(), "path");
    Some(format!(
        "skipped {paths}, such as {path:?} ({reason}): see `hub status`"
    ))
}
