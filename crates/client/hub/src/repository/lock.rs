//! The lock on a working directory, which `watch` hands over to other commands.
//!
//! A process locks the file `queue`, then the file `lock`, and then unlocks `queue`. A process that
//! waits for `lock` thus holds `queue`. The holder of `lock` detects the waiting process by testing
//! `queue`. After releasing `lock`, it cannot take `lock` again ahead of that process, because it
//! would first need `queue`. The waiting process also truncates `queue`, so that a file system
//! event wakes the holder.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use durable_fs::FileLock;
use notify::{Config, Event, EventKindMask, RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::mpsc::{Sender, channel};

use super::location::{Location, Login};

const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest time for which `watch` keeps the lock. Without file system events, this is also the
/// interval at which it tests `queue`.
const CONTENTION_INTERVAL: Duration = Duration::from_millis(100);
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// Exclusive access to a working directory, until dropped.
#[derive(Debug)]
pub(crate) struct Lock(FileLock);

impl Lock {
    /// Waits for the working directory's lock, and gives notice if the wait is long.
    pub(super) async fn acquire(login: &Login) -> Result<Lock> {
        let mut acquired = pin!(async {
            let queue = Lock::wait_for(&login.location.state_path("queue")).await?;
            let path = login.location.state_path("lock");
            if let Some(lock) = Lock::try_acquire(&path)? {
                return Ok(lock);
            }
            queue
                .0
                .file()
                .set_len(0)
                .context("cannot ask `hub watch` for the lock")?;
            Lock::wait_for(&path).await
        });
        if let Ok(result) = tokio::time::timeout(NOTICE_DELAY, &mut acquired).await {
            return result;
        }
        login
            .notices
            .notify("Waiting for another hub command in this directory...");
        acquired.await
    }

    /// Returns whether a hub command holds the lock of the working directory at `location`.
    pub(crate) fn is_held(location: &Location) -> bool {
        matches!(Lock::try_acquire(&location.state_path("lock")), Ok(None))
    }

    /// Returns whether the lock is free, or held by `hub watch`, which hands it over.
    pub(crate) fn is_available(location: &Location) -> bool {
        !Lock::is_held(location) || Lock::is_watching(location)
    }

    /// Takes the lock that only one `hub watch` can hold. Returns `None` if another one runs.
    pub(crate) async fn for_watch(location: &Location) -> Result<Option<Lock>> {
        loop {
            let lock = Lock::try_acquire(&location.state_path("watch"))?;
            if lock.is_some() || Lock::is_watching(location) {
                return Ok(lock);
            }
            // Another command is testing the lock.
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether `hub watch` runs in the working directory. The test takes a shared lock, so
    /// that another test does not mistake it for `hub watch`.
    pub(crate) fn is_watching(location: &Location) -> bool {
        let file = File::open(location.state_path("watch"));
        file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    /// Returns once another process is waiting in [`acquire`](Lock::acquire).
    pub(crate) async fn contended(location: &Location) {
        let (sender, mut changes) = channel(1);
        let _watcher = watch_queue(location, sender);
        tokio::time::sleep(CONTENTION_INTERVAL).await;
        while !matches!(Lock::try_acquire(&location.state_path("queue")), Ok(None)) {
            // The channel is closed if the system provides no events.
            if changes.recv().await.is_none() {
                tokio::time::sleep(CONTENTION_INTERVAL).await;
            }
        }
    }

    /// Locks the file at `path`. Returns `None` if the file is already locked.
    pub(crate) fn try_acquire(path: &Path) -> Result<Option<Lock>> {
        let lock = FileLock::try_acquire(path).with_context(|| format!("cannot lock {path:?}"))?;
        Ok(lock.map(Lock))
    }

    /// Waits for the lock on the file at `path`. This polls instead of blocking, so that a signal
    /// such as SIGINT can cancel the wait.
    async fn wait_for(path: &Path) -> Result<Lock> {
        loop {
            if let Some(lock) = Lock::try_acquire(path)? {
                return Ok(lock);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Signals each change of the file `queue`, for as long as the result is kept.
fn watch_queue(location: &Location, sender: Sender<()>) -> notify::Result<RecommendedWatcher> {
    let handler = move |event: notify::Result<Event>| {
        let is_unrelated = event.is_ok_and(|event| {
            !event.need_rescan() && !event.paths.iter().any(|path| path.ends_with("queue"))
        });
        if !is_unrelated {
            // A full channel already has a signal.
            let _ = sender.try_send(());
        }
    };
    let config = Config::default().with_event_kinds(EventKindMask::CORE);
    let mut watcher = RecommendedWatcher::new(handler, config)?;
    watcher.watch(&location.state_directory(), RecursiveMode::NonRecursive)?;
    Ok(watcher)
}
