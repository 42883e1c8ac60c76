//! Brings the files on disk up to date: downloads contents, merges concurrent edits, and checks
//! out.

use std::collections::HashSet;
use std::mem::replace;
use std::time::{Duration, Instant};

use anyhow::Result;
use hub_core::BlobId;
use minca_client::advanced::connection::Connection;
use minca_record::files::FileRef;
use minca_record::version::Version;

use super::backoff::Backoff;
use super::recorder::{RecordState, Recorder};
use super::reporter::{Reporter, Task};
use crate::merge::{MergedHead, Merger};
use crate::repository::{Repository, describe_outdated};
use crate::space::Download;
use crate::sync::missing_contents;
use crate::worktree::{LocalChanges, Reason};

/// The number of download attempts, about 2 s in total, after which a checkout proceeds without the
/// missing contents.
const AWAITED_DOWNLOADS: u32 = 8;

/// A download advances in steps, between which `watch` records saves and updates files. A step
/// lasts `STEP_PER_PAUSE` times as long as the pause before it, so that the download of a large
/// folder keeps its speed. It ends early when a recording is due.
const STEP_PER_PAUSE: u32 = 4;
const MIN_STEP: Duration = Duration::from_secs(1);
const MAX_STEP: Duration = Duration::from_secs(5);

/// The interval between checks of the files that another process has locked, or has open for
/// writing. Unlocking causes no event.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A check looks at every process, so a busy machine gets a pause that is this many times as long.
const PAUSE_PER_LOCK_CHECK: u32 = 50;

/// The file contents that this device still has to download.
pub(super) struct Downloader {
    missing: Vec<BlobId>,
    /// Whether contents have arrived since the last checkout.
    has_new_contents: bool,
    /// The bytes that have arrived since `missing` was last empty.
    done_bytes: u64,
    backoff: Backoff,
    paused: Option<PausedDownload>,
    /// The packs that the connection may still be fetching for a paused or a discarded download.
    started_packs: Vec<FileRef>,
}

/// A download that has outlasted a step.
struct PausedDownload {
    download: Download,
    since: Instant,
}

impl Downloader {
    pub(super) fn new() -> Downloader {
        Downloader {
            missing: Vec::new(),
            has_new_contents: false,
            done_bytes: 0,
            backoff: Backoff::new(Duration::from_millis(50), Duration::from_secs(5)),
            paused: None,
            started_packs: Vec::new(),
        }
    }

    pub(super) fn timer(&self) -> Instant {
        self.backoff.due_at()
    }

    /// Makes a new download of the missing contents due.
    pub(super) fn restart(&mut self) {
        self.backoff.reset();
        self.paused = None;
    }

    /// Returns whether a download has outlasted a step, and continues.
    pub(super) fn is_running(&self) -> bool {
        self.paused.is_some()
    }

    /// Returns whether a checkout should wait for contents, provided that a host is connected.
    pub(super) fn delays_checkout(&self) -> bool {
        !self.missing.is_empty()
            && self.paused.is_none()
            && self.backoff.attempts() < AWAITED_DOWNLOADS
    }

    /// Updates the list of contents to download.
    pub(super) fn find_missing(&mut self, repository: &mut Repository) -> Result<()> {
        let version = if repository.index().is_pinned() {
            repository.index().base().clone()
        } else {
            repository.store.head().clone()
        };
        let missing = missing_contents(repository, &version)?;
        if self.missing.is_empty() {
            self.done_bytes = 0;
        }
        let old: HashSet<_> = replace(&mut self.missing, missing).into_iter().collect();
        if !self.missing.iter().all(|blob| old.contains(blob)) {
            self.restart();
        } else if self.missing.len() < old.len() {
            // The paused download may include contents that are no longer needed.
            self.paused = None;
        }
        Ok(())
    }

    /// Stops the fetches that no missing content needs. No disk space is reserved for them.
    fn stop_needless_fetches(&mut self, connection: &mut Connection, repository: &mut Repository) {
        let Repository { store, replica, .. } = repository;
        let node = connection.node();
        self.started_packs
            .retain(|pack| replica.sync().is_fetching(&node, &pack.id));
        if self.started_packs.is_empty() {
            return;
        }

        let needed = store.packs_of(&self.missing);
        let is_needless = |pack: &mut FileRef| !needed.contains(pack);
        for pack in self.started_packs.extract_if(.., is_needless) {
            connection.queue_fetch(replica, pack, Some(0..0));
        }
    }

    /// Does the next step of the download if that is due, and returns whether it was.
    pub(super) async fn download(
        &mut self,
        connection: &mut Connection,
        repository: &mut Repository,
        recorder: &Recorder,
        reporter: &mut Reporter<'_>,
    ) -> Result<bool> {
        if self.paused.is_none() {
            self.stop_needless_fetches(connection, repository);
        }

        // The first step is never shortened, so that a checkout waits for a short download.
        let now = Instant::now();
        let timers = recorder.timers().into_iter();
        let recording_at = timers
            .filter(|time| self.paused.is_some() && *time > now)
            .min();
        let PausedDownload {
            mut download,
            since,
        } = match self.paused.take() {
            Some(paused) => paused,
            None if self.missing.is_empty() || !self.backoff.start() => return Ok(false),
            None => PausedDownload {
                download: Download::of_blobs(self.missing.clone()),
                since: Instant::now(),
            },
        };
        // A record arrives before its content is at the host. That content must not wait for the
        // end of a large download.
        if download.can_retry(connection, &repository.replica) && self.backoff.start() {
            download.retry();
        }
        let step = (since.elapsed() * STEP_PER_PAUSE).clamp(MIN_STEP, MAX_STEP);
        let step = recording_at.map_or(step, |time| step.min(time - now));
        let timeout = repository.client.timeout();
        let Repository { store, replica, .. } = repository;
        let before = store.missing_blobs(replica, self.missing.clone())?;
        let running = download.run(store, connection, replica, timeout, |_, _| {});
        if let Ok(result) = tokio::time::timeout(step, running).await {
            result?;
        } else {
            for pack in download.running_packs() {
                if !self.started_packs.contains(&pack) {
                    self.started_packs.push(pack);
                }
            }
            self.paused = Some(PausedDownload {
                download,
                since: Instant::now(),
            });
        }
        let after = store.missing_blobs(replica, self.missing.clone())?;
        self.has_new_contents |= after.len() < self.missing.len();
        self.missing = after.iter().map(|blob| blob.id).collect();
        // The progress is that of the contents, because a new content restarts the download.
        let [bytes_before, bytes_left]: [u64; 2] =
            [before, after].map(|blobs| blobs.iter().map(|blob| blob.missing_bytes).sum());
        self.done_bytes += bytes_before.saturating_sub(bytes_left);
        if self.is_running() {
            reporter.downloading(self.done_bytes, self.done_bytes + bytes_left);
        }
        Ok(true)
    }
}

/// Schedules checkouts.
pub(super) struct Updater {
    /// The backoff for merging and checking out.
    backoff: Backoff,
    /// The backoff for retrying the paths that an earlier checkout could not update.
    outdated_paths_backoff: Backoff,
    /// Whether the last checkout skipped a file with an unrecorded edit. Once recorded, that edit
    /// needs a merge.
    has_skipped_edit: bool,
    /// When the locked files are checked next.
    lock_check_at: Instant,
    /// How many of them were in use at the last check.
    in_use: usize,
    merged_head: MergedHead,
}

impl Updater {
    pub(super) fn new() -> Updater {
        Updater {
            backoff: Backoff::for_local_task(),
            outdated_paths_backoff: Backoff::for_local_task(),
            has_skipped_edit: false,
            lock_check_at: Instant::now(),
            in_use: 0,
            merged_head: MergedHead::default(),
        }
    }

    pub(super) fn timers(&self) -> [Instant; 3] {
        [
            self.backoff.due_at(),
            self.outdated_paths_backoff.due_at(),
            self.lock_check_at,
        ]
    }

    /// Makes the retry of the outdated paths due if one of them is no longer locked.
    fn check_locks(&mut self, repository: &Repository) {
        let now = Instant::now();
        if now < self.lock_check_at {
            return;
        }
        let paths: Vec<&str> = repository.index().paths_with(Reason::Locked).collect();
        if paths.is_empty() {
            return;
        }
        let in_use = repository.worktree().count_in_use(&paths);
        if in_use < replace(&mut self.in_use, in_use) || in_use == 0 {
            self.outdated_paths_backoff.reset();
        }
        self.lock_check_at = now + LOCK_CHECK_INTERVAL.max(now.elapsed() * PAUSE_PER_LOCK_CHECK);
    }

    /// Makes the next update attempt the merge again, because another command may have downloaded
    /// contents.
    pub(super) fn note_reopened(&mut self) {
        self.merged_head = MergedHead::default();
    }

    /// Merges concurrent edits and checks out the folder's latest version, if that is due. Also
    /// retries the paths that an earlier checkout left outdated. Returns the records that the merge
    /// wrote.
    pub(super) fn update(
        &mut self,
        repository: &mut Repository,
        downloader: &mut Downloader,
        recorder: &mut Recorder,
        reporter: &mut Reporter<'_>,
    ) -> Result<Vec<Version>> {
        self.check_locks(repository);
        let is_behind = repository.index().base() != repository.store.head()
            || downloader.has_new_contents
            || self.merged_head.is_merge_due(repository)?;
        let index = repository.index();
        let is_outdated = || {
            self.has_skipped_edit
                || index
                    .unmaterialized()
                    .any(|(_, reason)| reason.is_temporary())
        };
        if index.is_pinned()
            || recorder.delays_checkout()
            || !(is_behind || (self.outdated_paths_backoff.is_due() && is_outdated()))
            || repository.is_removed()
            || repository.has_moved()
        {
            return Ok(Vec::new());
        }
        if recorder.release_outdated(repository)? || !self.backoff.start() {
            return Ok(Vec::new());
        }

        let (_, records) = Merger::new(repository).merge()?;
        self.merged_head.note_merge(repository);
        let excluded: Vec<String> = repository.index().excluded().map(str::to_owned).collect();
        let updated = repository.checkout(None, LocalChanges::Keep)?;
        self.backoff.reset();
        downloader.has_new_contents = false;

        if is_behind || updated > 0 {
            self.outdated_paths_backoff.reset();
            self.in_use = usize::MAX;
            if recorder.state() != RecordState::Failing {
                reporter.forget_error();
            }
            reporter.updated(repository.index().base(), updated);
        }

        self.outdated_paths_backoff.start();
        self.lock_check_at = Instant::now() + LOCK_CHECK_INTERVAL;
        self.has_skipped_edit = repository
            .index()
            .unmaterialized()
            .any(|(_, reason)| reason == Reason::Unrecorded);
        if self.has_skipped_edit {
            // The checkout found an unrecorded edit, whose file system event has probably not
            // arrived yet. Request a scan, so that the edit is recorded without waiting for that
            // event.
            recorder.request_scan();
        }

        // The end of an exclusion changes the advice for the files that it held back.
        if !repository.index().excluded().eq(&excluded) {
            recorder.request_scan();
        }

        // Recompute the list of contents to download. The checkout may have freed disk space for
        // more downloads, or removed a damaged download that must be repeated.
        downloader.find_missing(repository)?;

        // `watch` resolves the other reasons itself, or reports them in another task.
        let needs_user = |reason: Reason| {
            reason.is_failure() || !reason.is_temporary() || reason == Reason::Obstructed
        };
        reporter.set_problems(Task::Update, describe_outdated(repository, needs_user));
        Ok(records)
    }
}
