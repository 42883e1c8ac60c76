//! Tells a long-running client when to [sync a replica](crate::replica::Replica::sync_mirrors) with
//! the data folder and the mirrors.

use std::fmt;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use notify::{Config, Event, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::Instant;

use crate::model::alarm::Alarm;
use crate::replica::mirrors::{answers, examine};

/// The delay between a change and the sync, in which further changes are collected.
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// The interval between syncs if the system provides no file system events.
const FALLBACK_INTERVAL: Duration = Duration::from_secs(5);

/// Network and removable drives may send no events. A sync is therefore also due when the task
/// wakes for another reason, such as a hello, this long after the last sync.
const RECHECK_AFTER: Duration = Duration::from_secs(25);

/// Waits for other clients' writes. See [`MemberFolder::monitor`](super::MemberFolder::monitor).
pub struct FolderMonitor {
    _watchers: Vec<RecommendedWatcher>,
    /// Closed if the system provides no file system events.
    changes: Receiver<()>,
    due_at: Option<Instant>,
    last_due_at: Instant,
    alarm: Alarm,
}

impl FolderMonitor {
    /// `account` is `None` for an account in memory.
    pub(super) fn new(account: Option<&Path>, mirrors: &[PathBuf]) -> FolderMonitor {
        let (sender, changes) = channel(1);
        let now = Instant::now();
        FolderMonitor {
            _watchers: account
                .map(|account| start_watchers(account, mirrors, &sender))
                .unwrap_or_default(),
            changes,
            // The folder may have changed between the opening of a replica and the start of the
            // events.
            due_at: Some(now + BATCH_DELAY),
            last_due_at: now,
            alarm: Alarm::default(),
        }
    }

    /// Makes a sync due soon. Call this when a replica has new versions or files.
    pub fn request_sync(&mut self) {
        self.schedule(Instant::now() + BATCH_DELAY);
    }

    /// Returns when a sync is due. This is cancel-safe.
    pub async fn sync_due(&mut self) {
        poll_fn(|context| self.poll_sync_due(context)).await;
    }

    pub(crate) fn poll_sync_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // While a sync is scheduled, further events wait in the channel and wake nobody.
        if self.due_at.is_none() {
            match self.changes.poll_recv(context) {
                Poll::Ready(Some(())) => self.request_sync(),
                Poll::Ready(None) => self.schedule(self.last_due_at + FALLBACK_INTERVAL),
                Poll::Pending if self.last_due_at.elapsed() >= RECHECK_AFTER => {
                    self.schedule(Instant::now());
                }
                Poll::Pending => {}
            }
        }
        let Some(due_at) = self.due_at else {
            return Poll::Pending;
        };
        ready!(self.alarm.poll_until(context, due_at));
        // The coming sync covers the events so far.
        let _ = self.changes.try_recv();
        self.due_at = None;
        self.last_due_at = Instant::now();
        Poll::Ready(())
    }

    fn schedule(&mut self, time: Instant) {
        self.due_at = Some(self.due_at.map_or(time, |due_at| due_at.min(time)));
    }
}

impl fmt::Debug for FolderMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FolderMonitor").finish_non_exhaustive()
    }
}

/// Each mirror gets a watcher of its own, because one that stops answering blocks its watcher.
fn start_watchers(
    account: &Path,
    mirrors: &[PathBuf],
    sender: &Sender<()>,
) -> Vec<RecommendedWatcher> {
    let Ok(watcher) = start_watcher(account, sender.clone()) else {
        return Vec::new();
    };
    let mut watchers = vec![watcher];
    for mirror in mirrors.iter().filter(|mirror| answers(mirror)) {
        let sender = sender.clone();
        // The mirror's drive may be unplugged.
        if let Ok(Ok(watcher)) = examine(mirror, |mirror| start_watcher(mirror, sender)) {
            watchers.push(watcher);
        }
    }
    watchers
}

fn start_watcher(directory: &Path, sender: Sender<()>) -> notify::Result<RecommendedWatcher> {
    let handler = move |_: notify::Result<Event>| {
        // A full channel already has a signal.
        let _ = sender.try_send(());
    };
    // Without access events, a sync that only reads does not cause another.
    let config = Config::default()
        .with_event_kinds(EventKindMask::CORE)
        .with_follow_symlinks(false);
    let mut watcher = RecommendedWatcher::new(handler, config)?;
    watcher.watch(directory, RecursiveMode::Recursive)?;
    Ok(watcher)
}
