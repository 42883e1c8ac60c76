//! Turns file system events into the moments at which `watch` scans the working directory, and
//! into the directories that it scans.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use notify::Event;
use tokio::sync::Notify;

use super::watches::Watches;
use crate::repository::{Login, Repository};
use crate::worktree::Scope;

/// A scan is due once no file has changed for this long, and at the latest `MAX_DEBOUNCE` after the
/// first change.
const DEBOUNCE: Duration = Duration::from_millis(50);
const MAX_DEBOUNCE: Duration = Duration::from_millis(500);
/// How long file system events are collected before `watch` looks at them.
const EVENT_BATCH_DELAY: Duration = Duration::from_millis(10);
/// Periodic scans find the changes that cause no event, such as writes to a file that stays mapped.
/// Their interval grows with the number of files, so that they take the same share of the time in a
/// large folder as in a small one.
const RESCAN_INTERVAL_PER_FILE: Duration = Duration::from_millis(20);
const MIN_RESCAN_INTERVAL: Duration = Duration::from_secs(60);
const MAX_RESCAN_INTERVAL: Duration = Duration::from_secs(3600);
/// The interval between scans if the system cannot provide file system events.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The capacity of the queue of paths from file system events. If the queue overflows, the working
/// directory is scanned without first checking whether the queued paths have really changed.
const MAX_PATHS: usize = 4096;

/// Collects file system events, and decides when the working directory is scanned.
pub(super) struct Monitor {
    watches: Watches,
    paths: Receiver<PathBuf>,
    has_lost_events: Arc<AtomicBool>,
    /// Signalled when a path is queued or events are lost.
    signal: Arc<Notify>,
    /// The times of the first and the last change since the last scan, or `None` if no scan is
    /// pending.
    pending: Option<(Instant, Instant)>,
    /// Whether the pending scan is expected to find a change, unlike a periodic scan.
    expects_change: bool,
    not_before: Instant,
    /// The number of times that the pending scan was postponed.
    deferrals: u32,
    /// The directories that the next scan examines.
    scope: Scope,
    /// When the next full scan is due. Partial scans do not postpone it.
    full_scan_at: Instant,
    /// When every watch is renewed, in case one has been lost without an event.
    watches_due_at: Instant,
    /// When the first deferred file is due.
    deferred_until: Option<Instant>,
}

impl Monitor {
    /// Starts monitoring the working directory for changes, and schedules an initial scan.
    pub(super) fn new(login: &Login) -> Monitor {
        let (sender, paths) = sync_channel(MAX_PATHS);
        let has_lost_events = Arc::new(AtomicBool::new(false));
        let lost = has_lost_events.clone();
        let own = login.location().state_directory();
        let signal = Arc::new(Notify::new());
        let handler_signal = signal.clone();

        let handler = move |event: notify::Result<Event>| {
            let is_own = event.as_ref().is_ok_and(|event| {
                !event.need_rescan() && event.paths.iter().all(|path| path.starts_with(&own))
            });
            if is_own {
                return;
            }

            let is_queued = event.is_ok_and(|event| {
                let needs_rescan = event.need_rescan();
                let mut paths = event.paths.into_iter();
                paths.all(|path| path.starts_with(&own) || sender.try_send(path).is_ok())
                    && !needs_rescan
            });
            lost.fetch_or(!is_queued, Ordering::Relaxed);
            handler_signal.notify_one();
        };

        let now = Instant::now();
        Monitor {
            watches: Watches::new(login.location().root(), handler),
            paths,
            has_lost_events,
            signal,
            pending: Some((now, now)),
            expects_change: true,
            not_before: now,
            deferrals: 0,
            scope: Scope::ALL,
            full_scan_at: now,
            watches_due_at: now,
            deferred_until: None,
        }
    }

    /// Returns whether a scan is due. Events for ignored paths and for paths that match the index,
    /// such as those that a checkout wrote, do not count. Neither do writes to the files that
    /// `is_deferred` accepts, because their scan is already scheduled.
    pub(super) fn is_due(
        &mut self,
        repository: &Repository,
        is_deferred: impl Fn(&str) -> bool,
    ) -> bool {
        let paths: HashSet<PathBuf> = self.paths.try_iter().take(MAX_PATHS).collect();
        let worktree = repository.location().worktree();
        let index = repository.index();
        for path in &paths {
            let relative = path.strip_prefix(worktree.root()).unwrap_or(Path::new(""));
            let relative = relative.to_string_lossy();
            self.scope.add_event(index, &relative);
            self.watches.note_event(worktree, &relative);
        }

        let paths: Vec<_> = paths
            .iter()
            .filter_map(|path| path.strip_prefix(worktree.root()).ok()?.to_str())
            .filter(|path| !path.is_empty())
            .filter(|path| !(is_deferred(path) && worktree.root().join(path).is_file()))
            .collect();
        let now = Instant::now();
        let has_lost_events = self.has_lost_events.swap(false, Ordering::Relaxed);
        if has_lost_events {
            self.watches.renew_all();
        }
        if now >= self.watches_due_at {
            self.watches_due_at = self.full_scan_at.max(now + MIN_RESCAN_INTERVAL);
            self.watches.renew_all();
        }
        // A file in a newly watched directory may have changed without an event.
        for directory in self.watches.update(worktree, index) {
            self.scope.add_event(index, &directory);
            self.request_scan();
        }
        if has_lost_events {
            self.request_full_scan();
        } else if !paths.is_empty()
            && (self.expects_change || !worktree.matches_index(index, &paths))
        {
            self.request_scan();
        } else if self.pending.is_none() && now >= self.due_at() {
            self.pending = Some((now, now));
        }

        if now >= self.full_scan_at || self.watches.failure().is_some() {
            self.select_all();
        }
        self.pending.is_some() && Instant::now() >= self.due_at()
    }

    /// Returns the directories that the scan which is due must examine.
    pub(super) fn scope(&self) -> Scope {
        self.scope.clone()
    }

    /// Looks for directories that need a watch, because the ignore rules may have changed.
    pub(super) fn renew_watches(&mut self) {
        self.watches.renew_all();
    }

    /// Makes the next scan a full one, without requesting it.
    pub(super) fn select_all(&mut self) {
        self.scope = Scope::ALL;
    }

    /// Returns when the pending scan is due, or else the next periodic scan or deferred file.
    pub(super) fn due_at(&self) -> Instant {
        let timer = self.deferred_until.unwrap_or(self.full_scan_at);
        self.pending
            .map_or(timer.min(self.full_scan_at), |(first, last)| {
                let settled_at = (last + DEBOUNCE).min(first + MAX_DEBOUNCE);
                settled_at.max(self.not_before)
            })
    }

    /// Returns once there are events for [`is_due`](Monitor::is_due). Call that after cancelling
    /// this, too.
    pub(super) async fn changed(&self) {
        self.signal.notified().await;
        tokio::time::sleep(EVENT_BATCH_DELAY).await;
    }

    /// Returns the time of the first change that has not been scanned.
    pub(super) fn pending_since(&self) -> Option<Instant> {
        self.pending.map(|(first, _)| first)
    }

    /// Returns whether a file has probably changed since the last scan.
    pub(super) fn expects_change(&self) -> bool {
        self.expects_change
    }

    /// Requests a scan if any event is queued, without examining the event.
    pub(super) fn flush_events(&mut self) {
        if self.paths.try_recv().is_ok() || self.has_lost_events.load(Ordering::Relaxed) {
            self.request_full_scan();
        }
    }

    pub(super) fn request_full_scan(&mut self) {
        self.select_all();
        self.request_scan();
    }

    /// Requests a scan of the directories that have had events, or have deferred files.
    pub(super) fn request_scan(&mut self) {
        self.expects_change = true;
        let now = Instant::now();
        self.pending = Some((self.pending.map_or(now, |(first, _)| first), now));
    }

    /// Postpones the pending scan after a failed attempt that took `duration`. The delay is a
    /// multiple of `duration`, and doubles with each of the first few failures.
    pub(super) fn defer(&mut self, duration: Duration) {
        self.expects_change = true;
        self.deferrals = (self.deferrals + 1).min(5);
        let delay = duration * (1 << self.deferrals);
        self.not_before = Instant::now() + delay.clamp(4 * DEBOUNCE, MIN_RESCAN_INTERVAL);
    }

    /// Marks the pending scan as done. `scope` has the directories that it has left work in, and
    /// `deferred_until` is when the first deferred file is due.
    pub(super) fn scanned(&mut self, scope: Scope, deferred_until: Option<Instant>) {
        self.deferrals = 0;
        self.expects_change = false;
        self.pending = None;
        self.scope = scope;
        self.deferred_until = deferred_until;
    }

    /// Schedules the next periodic scan, after a full scan of a folder with this number of `files`.
    pub(super) fn schedule_full_scan(&mut self, files: usize) {
        let interval = match self.watches.failure() {
            Some(_) => POLL_INTERVAL,
            None => RESCAN_INTERVAL_PER_FILE
                .mul_f64(files as f64)
                .clamp(MIN_RESCAN_INTERVAL, MAX_RESCAN_INTERVAL),
        };
        self.full_scan_at = Instant::now() + interval;
    }

    /// Returns a warning for the user if file system events are unavailable, so that changes are
    /// noticed late.
    pub(super) fn problem(&self) -> Option<String> {
        let cause = self.watches.failure()?;
        Some(format!(
            "scanning every {} s for changes, because events failed: {cause}",
            POLL_INTERVAL.as_secs()
        ))
    }
}
