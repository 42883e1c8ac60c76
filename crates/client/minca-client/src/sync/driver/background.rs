//! [`Background`], the task that keeps a client's spaces in sync.
//!
//! The task polls its [`Driver`] under a lock. Only starting and stopping take that lock too.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use minca_record::content_id::ContentId;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use super::board::{Board, Command, Selection, SyncState};
use super::rounds::Driver;
use crate::account::Spaces;
use crate::reports::{ClientError, Result};
use crate::sync::account::AccountSync;
use crate::sync::sessions::Transfers;
use crate::sync::space::{FileRequest, PendingTransfer, Reply};

/// A task's driver, or `None` once it has stopped.
type DriverSlot = Arc<Mutex<Option<Driver>>>;

/// The background task of one client, which may be stopped.
pub(crate) struct Background {
    running: Mutex<Option<Running>>,
    board: Arc<Board>,
    account: Arc<AccountSync>,
    transfers: Arc<Transfers>,
    spaces: Arc<Spaces>,
}

struct Running {
    driver: DriverSlot,
    task: AbortHandle,
    /// Dropping a request in flight needs its runtime, and the app's thread may have none.
    runtime: Handle,
}

impl Drop for Running {
    fn drop(&mut self) {
        let _runtime = self.runtime.enter();
        // The task would drop the driver only later, but the caller may open the directory again at
        // once.
        *self.driver.lock() = None;
        self.task.abort();
    }
}

impl Background {
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        transfers: Arc<Transfers>,
        account: Arc<AccountSync>,
    ) -> Background {
        Background {
            running: Mutex::default(),
            board: Arc::default(),
            account,
            transfers,
            spaces,
        }
    }

    /// Starts the task, or changes the spaces of the running one.
    pub(crate) fn start(&self, selection: Selection) -> Result<()> {
        let mut running = self.running.lock();
        if let Some(running) = &*running
            && let Some(driver) = &mut *running.driver.lock()
        {
            let _runtime = running.runtime.enter();
            self.board.select(selection.clone());
            return driver.select(selection);
        }
        let runtime = Handle::try_current().map_err(|_| ClientError::NoRuntime)?;
        let spaces = Arc::clone(&self.spaces);
        let driver = Driver::new(
            spaces,
            Arc::clone(&self.transfers),
            Arc::clone(&self.account),
            selection.clone(),
        )?;
        self.board.select(selection);
        let driver = Arc::new(Mutex::new(Some(driver)));
        let task = Task {
            driver: Arc::clone(&driver),
            board: Arc::clone(&self.board),
        };
        let task = runtime
            .spawn(poll_fn(move |context| task.poll(context)))
            .abort_handle();
        *running = Some(Running {
            driver,
            task,
            runtime,
        });
        Ok(())
    }

    pub(crate) fn stop(&self) {
        let mut running = self.running.lock();
        *running = None;
        self.board.stop();
    }

    /// Has the task read the folder's list of spaces.
    pub(crate) fn refresh(&self) {
        self.board.send(Command::Refresh);
    }

    pub(crate) fn reconnect(&self) {
        self.board.send(Command::Reconnect);
    }

    /// Returns the state of a space whose store has `revision`.
    pub(crate) fn state(&self, space: ContentId, revision: u64) -> SyncState {
        let status = self.board.status(space);
        match status.state {
            SyncState::Synced if status.delivered < Some(revision) => SyncState::Syncing,
            state => state,
        }
    }

    /// Waits until a host has the space's `revision`, and returns `true`. Returns `false` if the
    /// task does not sync the space.
    pub(crate) async fn until_delivered(&self, space: ContentId, revision: u64) -> bool {
        loop {
            let changed = self.board.changed();
            let status = self.board.status(space);
            match status.state {
                SyncState::Stopped | SyncState::Failed => return false,
                _ if status.delivered >= Some(revision) => return true,
                _ => changed.await,
            }
        }
    }

    /// Starts a transfer. It ends without a result if the task does not sync the space, or stops
    /// doing so.
    pub(crate) fn transfer(&self, space: ContentId, request: FileRequest) -> PendingTransfer {
        let (reply, pending) = Reply::channel();
        self.board.send(Command::Transfer(space, request, reply));
        pending
    }
}

struct Task {
    driver: DriverSlot,
    board: Arc<Board>,
}

impl Task {
    fn poll(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut slot = self.driver.lock();
        let Some(driver) = &mut *slot else {
            return Poll::Ready(());
        };
        driver.poll(context, self.board.take_commands(context.waker()));
        self.board.publish(driver.statuses());
        MutexGuard::unlock_fair(slot);
        Poll::Pending
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // The driver remains only if the task has panicked, or its runtime has ended.
        let mut slot = self.driver.lock();
        if let Some(driver) = slot.take() {
            self.board.stop();
            driver.abandon();
        }
    }
}
