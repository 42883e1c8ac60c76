//! Turns file system events into the moments at which `watch` scans the working directory.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use notify::{Config, ErrorKind, Event, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::Notify;

use super::{Login, Repository};

/// A scan is due once no file has changed for this long, and at the latest `MAX_DEBOUNCE` after the first
/// change.
const DEBOUNCE: Duration = Duration::from_millis(50);
const MAX_DEBOUNCE: Duration = Duration::from_millis(500);
/// How long file system events are collected before `watch` looks at them.
const EVENT_BATCH_DELAY: Duration = Duration::from_millis(10);
/// The interval between periodic scans, which catch changes whose events were lost.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between scans if the system cannot provide file system events.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The capacity of the queue of paths from file system events. If the queue overflows, the working
/// directory is scanned without first checking whether the queued paths have really changed.
const MAX_PATHS: usize = 4096;

/// A changed file below this size is recorded at once. A larger file must first stay unchanged for a while.
const MIN_DEFERRED_BYTES: u64 = 256 << 10;
/// How long a large file must stay unchanged before it is recorded. If the file is written repeatedly, the
/// period grows with its size.
const FIRST_QUIET_PERIOD: Duration = Duration::from_secs(1);
const BYTES_PER_QUIET_SECOND: u64 = 1 << 20;
const MAX_QUIET_PERIOD: Duration = Duration::from_secs(30);
/// The longest delay before a file that keeps changing, such as a log, is recorded anyway.
const MAX_DEFERRAL: Duration = Duration::from_secs(300);

/// Collects file system events, and decides when the working directory is scanned.
pub(super) struct Monitor {
    _watcher: Option<RecommendedWatcher>,
    /// The error that keeps file system events from arriving for some or all directories. It is unset while
    /// events work.
    failure: Arc<OnceLock<String>>,
    paths: Receiver<PathBuf>,
    has_lost_events: Arc<AtomicBool>,
    /// Signalled when a path is queued or events are lost.
    signal: Arc<Notify>,
    /// The times of the first and the last change since the last scan, or `None` if no scan is pending.
    pending: Option<(Instant, Instant)>,
    not_before: Instant,
    /// The number of times that the pending scan was postponed.
    deferrals: u32,
    /// When the next periodic scan is due.
    rescan_at: Instant,
}

impl Monitor {
    /// Starts monitoring the working directory for changes, and schedules an initial scan.
    pub(super) fn new(login: &Login) -> Monitor {
        let (sender, paths) = sync_channel(MAX_PATHS);
        let has_lost_events = Arc::new(AtomicBool::new(false));
        let lost = has_lost_events.clone();
        let own = login.location.state_directory();
        let failure = Arc::new(OnceLock::new());
        let later_failure = failure.clone();
        let signal = Arc::new(Notify::new());
        let handler_signal = signal.clone();
        let handler = move |event: notify::Result<Event>| {
            let is_own = event.as_ref().is_ok_and(|event| {
                !event.need_rescan() && event.paths.iter().all(|path| path.starts_with(&own))
            });
            if is_own {
                return;
            }
            if let Err(
                error @ notify::Error {
                    kind: ErrorKind::MaxFilesWatch,
                    ..
                },
            ) = &event
            {
                later_failure.get_or_init(|| error.to_string());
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
        // Do not subscribe to access events, so that merely reading a file triggers no scan.
        let config = Config::default()
            .with_event_kinds(EventKindMask::CORE)
            .with_follow_symlinks(false);
        let watcher = RecommendedWatcher::new(handler, config).and_then(|mut watcher| {
            watcher.watch(login.location.root(), RecursiveMode::Recursive)?;
            Ok(watcher)
        });
        if let Err(error) = &watcher {
            failure.get_or_init(|| error.to_string());
        }
        let now = Instant::now();
        Monitor {
            _watcher: watcher.ok(),
            failure,
            paths,
            has_lost_events,
            signal,
            pending: Some((now, now)),
            not_before: now,
            deferrals: 0,
            rescan_at: now,
        }
    }

    /// Returns whether a scan is due. Events for ignored paths and for
    /// paths that match the index, such as those that a checkout wrote, do not count.
    pub(super) fn is_due(&mut self, repository: &Repository) -> bool {
        let paths: HashSet<PathBuf> = self.paths.try_iter().take(MAX_PATHS).collect();
        let worktree = repository.location().worktree();
        let paths: Vec<_> = paths
            .iter()
            .filter_map(|path| path.strip_prefix(worktree.root()).ok()?.to_str())
            .filter(|path| !path.is_empty())
            .collect();
        if self.has_lost_events.swap(false, Ordering::Relaxed)
            || (self.pending.is_none() && Instant::now() >= self.rescan_at)
            || (!paths.is_empty()
                && (self.pending.is_some() || !worktree.matches_index(&repository.index, &paths)))
        {
            self.request_scan();
        }
        self.pending.is_some() && Instant::now() >= self.due_at()
    }

    /// Returns when the pending scan is due, or else the next periodic scan.
    pub(super) fn due_at(&self) -> Instant {
        self.pending.map_or(self.rescan_at, |(first, last)| {
            let settled_at = (last + DEBOUNCE).min(first + MAX_DEBOUNCE);
            settled_at.max(self.not_before)
        })
    }

    /// Returns once there are events for [`is_due`](Monitor::is_due). Call that after cancelling this, too.
    pub(super) async fn changed(&self) {
        self.signal.notified().await;
        tokio::time::sleep(EVENT_BATCH_DELAY).await;
    }

    /// Returns the time of the first change that has not been scanned.
    pub(super) fn pending_since(&self) -> Option<Instant> {
        self.pending.map(|(first, _)| first)
    }

    pub(super) fn request_scan(&mut self) {
        let now = Instant::now();
        self.pending = Some((self.pending.map_or(now, |(first, _)| first), now));
    }

    /// Postpones the pending scan after a failed attempt that took `duration`. The delay is a multiple of
    /// `duration`, and doubles with each of the first few failures.
    pub(super) fn defer(&mut self, duration: Duration) {
        self.deferrals = (self.deferrals + 1).min(5);
        let delay = duration * (1 << self.deferrals);
        self.not_before = Instant::now() + delay.clamp(4 * DEBOUNCE, RESCAN_INTERVAL);
    }

    /// Marks the pending scan as done, and schedules the next periodic scan. `has_deferred` says whether
    /// the scan skipped files that are still being written. If so, the next scan comes early.
    pub(super) fn scanned(&mut self, has_deferred: bool) {
        self.deferrals = 0;
        self.pending = None;
        let interval = match self.failure.get() {
            _ if has_deferred => FIRST_QUIET_PERIOD,
            Some(_) => POLL_INTERVAL,
            None => RESCAN_INTERVAL,
        };
        self.rescan_at = Instant::now() + interval;
    }

    /// Returns a warning for the user if file system events are unavailable, so that changes are noticed
    /// late.
    pub(super) fn problem(&self) -> Option<String> {
        let cause = self.failure.get()?;
        Some(format!(
            "scanning every {} s for changes, because events failed: {cause}",
            POLL_INTERVAL.as_secs()
        ))
    }
}

/// Decides how long a large file must stay unchanged before it is recorded. Without this delay, every
/// intermediate state of a growing file would stay in the history.
#[derive(Default)]
pub(super) struct QuietPeriods {
    files: HashMap<String, ChangingFile>,
}

struct ChangingFile {
    written_at: Instant,
    /// Whether more than one write was seen.
    is_repeated: bool,
    waiting_since: Option<Instant>,
}

impl QuietPeriods {
    /// Returns whether to postpone recording the changed file at `path`, because it may still be being
    /// written. `size` is its size in bytes, and `age` is the time from its last write to `now`.
    pub(super) fn is_deferred(
        &mut self,
        path: &str,
        size: u64,
        age: Duration,
        now: Instant,
    ) -> bool {
        let Some(written_at) = now
            .checked_sub(age)
            .filter(|_| size >= MIN_DEFERRED_BYTES && age < MAX_QUIET_PERIOD)
        else {
            self.files.remove(path);
            return false;
        };
        let new = ChangingFile {
            written_at,
            is_repeated: false,
            waiting_since: None,
        };
        let file = self.files.entry(path.to_owned()).or_insert(new);
        file.is_repeated |= written_at > file.written_at + DEBOUNCE;
        file.written_at = written_at;
        let quiet_period = if file.is_repeated {
            Duration::from_secs(size / BYTES_PER_QUIET_SECOND).max(2 * FIRST_QUIET_PERIOD)
        } else {
            FIRST_QUIET_PERIOD
        };
        let is_deferred =
            age < quiet_period && now - *file.waiting_since.get_or_insert(now) < MAX_DEFERRAL;
        file.waiting_since.take_if(|_| !is_deferred);
        is_deferred
    }

    /// Forgets the files that have not been written for [`MAX_QUIET_PERIOD`].
    pub(super) fn expire(&mut self, now: Instant) {
        self.files
            .retain(|_, file| now - file.written_at < MAX_QUIET_PERIOD);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a file of `size` bytes that is scanned once per second. `writes` lists the seconds at
    /// which the file is written. Returns the seconds at which the file is recorded.
    fn records(size: u64, writes: impl Iterator<Item = u64>) -> Vec<u64> {
        let writes: Vec<_> = writes.into_iter().collect();
        let start = Instant::now();
        let mut quiet_periods = QuietPeriods::default();
        let mut changed_at = None;
        let mut records = Vec::new();
        for second in 0..1000 {
            changed_at = writes.contains(&second).then_some(second).or(changed_at);
            let now = start + Duration::from_secs(second);
            quiet_periods.expire(now);
            let age = |at| Duration::from_secs(second - at);
            if changed_at
                .take_if(|at| !quiet_periods.is_deferred("file", size, age(*at), now))
                .is_some()
            {
                records.push(second);
            }
        }
        records
    }

    #[test]
    fn a_file_waits_in_proportion_to_its_size_while_it_keeps_changing() {
        assert_eq!(records(1000, 0..3), [0, 1, 2]);
        assert_eq!(records(1 << 30, [0, 100].into_iter()), [1, 101]);
        assert_eq!(records(4 << 20, 0..20), [23]);
        assert_eq!(records(20 << 20, (0..100).step_by(10)), [1, 110]);
        assert_eq!(records(1 << 30, 0..400), [300, 429]);
    }
}
