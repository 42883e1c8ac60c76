//! Turns file system events into the moments at which `watch` scans the working directory.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use notify::{Config, Event, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher};

use super::{Login, Repository};

/// A scan is due after this long without a change, or `MAX_DEBOUNCE` after the first one.
const DEBOUNCE: Duration = Duration::from_millis(50);
const MAX_DEBOUNCE: Duration = Duration::from_millis(500);
/// Periodic scans catch lost events, or replace events if the system cannot provide them.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// More queued paths than this cause a scan without checking each of them.
const MAX_PATHS: usize = 4096;

pub(super) struct Monitor {
    /// `None` if events are unavailable.
    watcher: Option<RecommendedWatcher>,
    paths: Receiver<PathBuf>,
    has_lost_events: Arc<AtomicBool>,
    /// The times of the first and the last change since the last scan.
    pending: Option<(Instant, Instant)>,
    not_before: Instant,
    /// The number of times that the pending scan was postponed.
    deferrals: u32,
    scanned_at: Instant,
}

impl Monitor {
    /// Starts monitoring. The first scan is pending.
    pub(super) fn new(login: &Login) -> Monitor {
        let (sender, paths) = sync_channel(MAX_PATHS);
        let has_lost_events = Arc::new(AtomicBool::new(false));
        let (lost, own) = (has_lost_events.clone(), login.location.state_directory());
        let handler = move |event: notify::Result<Event>| {
            let is_queued = event.is_ok_and(|event| {
                let needs_rescan = event.need_rescan();
                let mut paths = event.paths.into_iter();
                paths.all(|path| path.starts_with(&own) || sender.try_send(path).is_ok())
                    && !needs_rescan
            });
            lost.fetch_or(!is_queued, Ordering::Relaxed);
        };
        // Without access events, reading files causes no scan.
        let config = Config::default()
            .with_event_kinds(EventKindMask::CORE)
            .with_follow_symlinks(false);
        let watcher = RecommendedWatcher::new(handler, config).and_then(|mut watcher| {
            watcher.watch(login.location.root(), RecursiveMode::Recursive)?;
            Ok(watcher)
        });
        if let Err(error) = &watcher {
            (login.console).warn(format!(
                "polling for changes, because events failed: {error}"
            ));
        }
        let now = Instant::now();
        Monitor {
            watcher: watcher.ok(),
            paths,
            has_lost_events,
            pending: Some((now, now)),
            not_before: now,
            deferrals: 0,
            scanned_at: now,
        }
    }

    /// Returns whether a scan is due. Events for ignored paths and for
    /// paths that match the index, such as those that a checkout wrote, do not count.
    pub(super) fn is_due(&mut self, repository: &Repository) -> bool {
        let paths: HashSet<PathBuf> = self.paths.try_iter().take(MAX_PATHS).collect();
        let worktree = repository.location().worktree();
        let paths: Vec<_> = (paths.iter())
            .filter_map(|path| path.strip_prefix(worktree.root()).ok()?.to_str())
            .filter(|path| !path.is_empty())
            .collect();
        let interval = match self.watcher {
            Some(_) => RESCAN_INTERVAL,
            None => POLL_INTERVAL,
        };
        if self.has_lost_events.swap(false, Ordering::Relaxed)
            || (self.pending.is_none() && self.scanned_at.elapsed() >= interval)
            || (!paths.is_empty()
                && (self.pending.is_some() || !worktree.matches_index(&repository.index, &paths)))
        {
            self.request_scan();
        }
        self.pending.is_some_and(|(first, last)| {
            Instant::now() >= self.not_before
                && (last.elapsed() >= DEBOUNCE || first.elapsed() >= MAX_DEBOUNCE)
        })
    }

    /// Returns the time since the first change that has not been scanned.
    pub(super) fn pending_time(&self) -> Option<Duration> {
        self.pending.map(|(first, _)| first.elapsed())
    }

    pub(super) fn request_scan(&mut self) {
        let now = Instant::now();
        self.pending = Some((self.pending.map_or(now, |(first, _)| first), now));
    }

    /// Postpones the scan that is due, by a growing multiple of the failed attempt's duration.
    pub(super) fn defer(&mut self, duration: Duration) {
        self.deferrals = (self.deferrals + 1).min(5);
        let delay = duration * (1 << self.deferrals);
        self.not_before = Instant::now() + delay.clamp(4 * DEBOUNCE, RESCAN_INTERVAL);
    }

    pub(super) fn scanned(&mut self) {
        self.deferrals = 0;
        self.pending = None;
        self.scanned_at = Instant::now();
    }
}
