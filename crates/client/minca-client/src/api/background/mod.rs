//! Keeps a client's spaces in sync in a background task.
//!
//! The task polls the [`Driver`] under a lock, and nothing waits while it holds that lock. Reads and writes
//! lock only their space.

mod account;
mod delivery;
mod downloads;
mod driver;
mod mirrors;
mod replication;
mod space;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

pub(super) use driver::Selection;
pub use space::SyncState;

use super::Result;
use super::shared::Shared;
use driver::Driver;

/// A task's driver, or `None` once it has stopped.
type DriverSlot = Arc<Mutex<Option<Driver>>>;

/// The background task of one client, which may be stopped.
#[derive(Default)]
pub(super) struct Background {
    running: Mutex<Option<Running>>,
    /// Notified after each round of the driver, and when it stops.
    progress: Arc<Notify>,
}

struct Running {
    driver: DriverSlot,
    task: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        // The task would drop the driver only later, but the caller may open the directory again at once.
        *self.driver.lock() = None;
        self.task.abort();
    }
}

impl Background {
    /// Starts the task, or changes the spaces of the running one.
    pub(super) fn start(&self, shared: &Arc<Shared>, selection: Selection) -> Result<()> {
        let mut running = self.running.lock();
        if let Some(running) = &*running
            && let Some(driver) = &mut *running.driver.lock()
        {
            return driver.select(selection);
        }
        let driver = Driver::new(Arc::clone(shared), selection)?;
        let driver = Arc::new(Mutex::new(Some(driver)));
        let task = Task {
            driver: Arc::clone(&driver),
            progress: Arc::clone(&self.progress),
        };
        let task = tokio::spawn(poll_fn(move |context| task.poll(context))).abort_handle();
        *running = Some(Running { driver, task });
        Ok(())
    }

    pub(super) fn stop(&self) {
        *self.running.lock() = None;
    }

    /// Has the driver read the folder's list of spaces.
    pub(super) fn refresh(&self) {
        self.with_driver(Driver::request_refresh);
    }

    pub(super) fn reconnect(&self) {
        self.with_driver(Driver::reconnect);
    }

    /// Tells the space's host of versions that came from the data folder or a mirror.
    pub(super) fn announce(&self, space: ContentId) {
        self.with_driver(|driver| driver.announce(space));
    }

    pub(super) fn state(&self, space: ContentId) -> SyncState {
        let state = self.with_driver(|driver| driver.state(space));
        state.unwrap_or(SyncState::Stopped)
    }

    /// Waits until the space is synced, and returns `true`. Returns `false` if the task does not sync it.
    pub(super) async fn until_synced(&self, space: ContentId) -> bool {
        loop {
            let progress = self.progress.notified();
            match self.state(space) {
                SyncState::Synced => return true,
                SyncState::Stopped | SyncState::Failed => return false,
                _ => progress.await,
            }
        }
    }

    /// Downloads a file. Returns `None` if the task does not sync the space, or stops doing so.
    pub(super) async fn download(&self, space: ContentId, file: FileRef) -> Option<Result<()>> {
        let result = self.with_driver(|driver| driver.download(space, file))?;
        result.await.ok()
    }

    fn with_driver<T>(&self, call: impl FnOnce(&mut Driver) -> T) -> Option<T> {
        let running = self.running.lock();
        running.as_ref()?.driver.lock().as_mut().map(call)
    }
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Background").finish_non_exhaustive()
    }
}

struct Task {
    driver: DriverSlot,
    progress: Arc<Notify>,
}

impl Task {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut slot = self.driver.lock();
        let Some(driver) = &mut *slot else {
            return Poll::Ready(());
        };
        driver.poll(context);
        MutexGuard::unlock_fair(slot);
        self.progress.notify_waiters();
        Poll::Pending
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // The driver remains only if the task has panicked, or its runtime has ended.
        if let Some(driver) = self.driver.lock().take() {
            driver.abandon();
        }
        self.progress.notify_waiters();
    }
}
