//! A pool of SQLite connections, each on its own thread, so that no call blocks the runtime.
//!
//! Handing work to a thread and back costs more than most statements. A caller therefore hands over
//! a whole closure or a whole future. Code that already runs on a connection's thread calls SQLite
//! directly.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::open::OpenError;
use crate::error::{StoreError, StoreFuture, StoreResult, unavailable};

/// How long a caller waits for a free connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

type Job = Box<dyn FnOnce() + Send>;

/// The jobs of one connection's thread. They are all its current holder's, because a connection is
/// free only once its jobs have run. There are at most three: a call, a rollback and a last job.
#[derive(Clone)]
struct Queue {
    jobs: Sender<Job>,
    /// Locked while a call is queued or running, even if its caller has stopped waiting.
    call: Arc<tokio::sync::Mutex<()>>,
}

impl Queue {
    fn push(&self, job: impl FnOnce() + Send + 'static) {
        // The thread outlives its senders.
        let _ = self.jobs.send(Box::new(job));
    }
}

thread_local! {
    /// The connection of a pool's thread. The next job opens a new one if there is none.
    static CONNECTION: RefCell<Option<Connection>> = const { RefCell::new(None) };
    /// The [`Pool::id`] of the pool that owns this thread, or 0.
    static OWNER: Cell<usize> = const { Cell::new(0) };
}

/// Opens its connections when they are first needed. Clones share them.
#[derive(Clone)]
pub(super) struct Pool(Arc<Shared>);

struct Shared {
    connect: Box<dyn Fn() -> Result<Connection, OpenError> + Send + Sync>,
    size: u32,
    permits: Arc<Semaphore>,
    /// The latest to be used comes last, and is used next, because its caches are warm.
    idle: Mutex<Vec<Queue>>,
}

/// The exclusive use of one connection. Its jobs run in order, even if their callers stop waiting.
pub(super) struct Handle {
    pool: Pool,
    /// `None` if the handle was acquired on the connection's own thread.
    thread: Option<(Queue, OwnedSemaphorePermit)>,
    /// Whether a job may be unfinished, with nobody waiting for it.
    is_busy: AtomicBool,
}

impl Pool {
    pub(super) fn new(
        size: u32,
        connect: impl Fn() -> Result<Connection, OpenError> + Send + Sync + 'static,
    ) -> Pool {
        Pool(Arc::new(Shared {
            connect: Box::new(connect),
            size,
            permits: Arc::new(Semaphore::new(size as usize)),
            idle: Mutex::default(),
        }))
    }

    fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    /// Opens a connection now, to report why that fails.
    pub(super) async fn connect(&self) -> Result<(), OpenError> {
        let open = |pool: &Pool| (pool.0.connect)().map(|new| CONNECTION.set(Some(new)));
        self.acquire().await?.finish(open).await?
    }

    /// Waits for a free connection.
    pub(super) async fn acquire(&self) -> StoreResult<Handle> {
        if OWNER.get() == self.id() {
            let pool = self.clone();
            return Ok(Handle {
                pool,
                thread: None,
                is_busy: false.into(),
            });
        }
        if let Some(handle) = self.try_acquire() {
            return Ok(handle);
        }

        let permit = Arc::clone(&self.0.permits).acquire_owned();
        let permit = tokio::time::timeout(ACQUIRE_TIMEOUT, permit).await;
        let busy = |_| unavailable("all connections are busy; check the disk's latency and load");
        let permit = permit.map_err(busy)?;
        self.handle(permit.map_err(|_| unavailable("the store is closed"))?)
    }

    /// Returns a connection if one is free now.
    pub(super) fn try_acquire(&self) -> Option<Handle> {
        let permit = Arc::clone(&self.0.permits).try_acquire_owned().ok()?;
        self.handle(permit).ok()
    }

    fn handle(&self, permit: OwnedSemaphorePermit) -> StoreResult<Handle> {
        let idle = self.0.idle.lock().pop();
        let jobs = idle.map_or_else(|| self.spawn(), Ok)?;
        Ok(Handle {
            pool: self.clone(),
            thread: Some((jobs, permit)),
            is_busy: false.into(),
        })
    }

    /// Starts a thread, which ends with the last sender.
    fn spawn(&self) -> StoreResult<Queue> {
        #[expect(clippy::disallowed_methods, reason = "a `Queue` bounds its own jobs")]
        let (jobs, queue) = channel::<Job>();
        let owner = self.id();
        let serve = move || {
            OWNER.set(owner);
            for job in queue {
                if catch_unwind(AssertUnwindSafe(job)).is_err() {
                    // Closing it ends any transaction that the job has left open.
                    CONNECTION.take();
                }
            }
        };
        let thread = std::thread::Builder::new().name("sqlite".to_owned());
        let failure = |error| format!("cannot start a thread: {error}; check the process limits");
        thread
            .spawn(serve)
            .map_err(|error| unavailable(&failure(error)))?;
        Ok(Queue {
            jobs,
            call: Arc::default(),
        })
    }

    /// Runs `work` with a free connection.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        self.acquire().await?.call_once(work).await
    }

    /// Polls `future` to its end on the thread of a free connection. It acquires that connection
    /// whenever it asks this pool for one, so its statements need no hand-over.
    pub(super) async fn poll<T: Send + 'static>(
        &self,
        future: StoreFuture<'static, T>,
    ) -> StoreResult<T> {
        let runtime = tokio::runtime::Handle::current();
        let poll = move |_: &Pool| runtime.block_on(future);
        self.acquire().await?.finish(poll).await?
    }

    /// Waits until no connection is in use, and closes them all. Later calls fail.
    pub(super) async fn close(&self) {
        let Ok(_all) = self.0.permits.acquire_many(self.0.size).await else {
            return;
        };
        self.0.permits.close();
        let idle = std::mem::take(&mut *self.0.idle.lock());
        for jobs in idle {
            let _ = submit(&jobs, || drop(CONNECTION.take())).await;
        }
    }

    /// Must be called on one of the pool's threads.
    fn with_connection<T, E: From<StoreError>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        CONNECTION.with_borrow_mut(|slot| match slot {
            Some(connection) => work(connection),
            None => work(slot.insert((self.0.connect)().map_err(|error| match error {
                OpenError::Store(error) => error,
                other => unavailable(&format!("a connection could not be set up: {other}")),
            })?)),
        })
    }
}

impl Handle {
    /// Whether the caller is on the connection's thread, and may use [`Handle::call_here`].
    pub(super) fn is_here(&self) -> bool {
        self.thread.is_none()
    }

    /// Like [`Handle::call`], but `work` may borrow.
    pub(super) fn call_here<T, E: From<StoreError>>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E>,
    ) -> Result<T, E> {
        debug_assert_eq!(OWNER.get(), self.pool.id());
        self.pool.with_connection(work)
    }

    /// Runs `work` on the connection's thread.
    pub(super) async fn call<T: Send + 'static, E: From<StoreError> + Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let Some((jobs, _)) = &self.thread else {
            return self.call_here(work);
        };
        let pool = self.pool.clone();
        let turn = Arc::clone(&jobs.call).lock_owned().await;
        let job = move || {
            let _turn = turn;
            pool.with_connection(work)
        };
        self.is_busy.store(true, Ordering::Relaxed);
        let result = submit(jobs, job).await;
        self.is_busy.store(false, Ordering::Relaxed);
        result?
    }

    /// Like [`Handle::call`], and then frees the connection.
    pub(super) async fn call_once<T: Send + 'static>(
        self,
        work: impl FnOnce(&Connection) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        self.finish(|pool| pool.with_connection(work)).await?
    }

    /// Runs a last job. The job frees the connection, so that a long one whose caller has gone does
    /// not delay the next caller.
    async fn finish<T: Send + 'static>(
        self,
        job: impl FnOnce(&Pool) -> T + Send + 'static,
    ) -> StoreResult<T> {
        match self.thread.as_ref().map(|(jobs, _)| jobs.clone()) {
            Some(jobs) => submit(&jobs, move || job(&{ self }.pool)).await,
            None => Ok(job(&self.pool)),
        }
    }

    /// Rolls back an open transaction before the connection's next job, without waiting.
    pub(super) fn abandon_transaction(&self) {
        let roll_back = || {
            // SQLite rolls back by itself on a full or failing disk.
            let is_stuck = |connection: &mut Connection| {
                !connection.is_autocommit() && connection.execute_batch("ROLLBACK").is_err()
            };
            CONNECTION.with_borrow_mut(|connection| drop(connection.take_if(is_stuck)));
        };
        self.is_busy.store(true, Ordering::Relaxed);
        match &self.thread {
            Some((jobs, _)) => jobs.push(roll_back),
            None => roll_back(),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let Some((jobs, permit)) = self.thread.take() else {
            return;
        };
        if *self.is_busy.get_mut() {
            let rest = Handle {
                pool: self.pool.clone(),
                thread: Some((jobs.clone(), permit)),
                is_busy: false.into(),
            };
            jobs.push(move || drop(rest));
        } else {
            self.pool.0.idle.lock().push(jobs);
        }
    }
}

async fn submit<T: Send + 'static>(
    jobs: &Queue,
    job: impl FnOnce() -> T + Send + 'static,
) -> StoreResult<T> {
    let (reply, result) = oneshot::channel();
    // If the job panics, `reply` is dropped.
    jobs.push(move || drop(reply.send(job())));
    let result = result.await;
    result.map_err(|_| unavailable("a call to SQLite panicked; report this as a bug"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::mpsc::sync_channel;

    use futures::FutureExt;

    use super::*;

    fn pool(size: u32) -> Pool {
        Pool::new(size, || Ok(Connection::open_in_memory().unwrap()))
    }

    #[tokio::test]
    async fn a_polled_future_runs_its_statements_on_the_connections_thread() {
        let pool = pool(1);
        let thread = |_: &Connection| Ok(std::thread::current().id());
        let own = pool.call(thread).await.unwrap();
        assert_ne!(own, std::thread::current().id());

        let inner = pool.clone();
        let future = async move { inner.call(thread).now_or_never().unwrap() };
        assert_eq!(pool.poll(future.boxed()).await.unwrap(), own);
    }

    #[tokio::test]
    async fn a_panic_fails_one_call_and_ends_its_transaction() {
        let pool = pool(1);
        let result = pool.call(|connection| -> StoreResult<()> {
            connection.execute_batch("BEGIN")?;
            panic!("injected");
        });
        assert_matches!(result.await, Err(StoreError::Unavailable(_)));
        let is_autocommit = pool.call(|connection| Ok(connection.is_autocommit()));
        assert!(is_autocommit.await.unwrap());
    }

    #[tokio::test]
    async fn abandoned_calls_lose_neither_a_later_call_nor_the_rollback() {
        for rolls_back in [false, true] {
            let pool = pool(1);
            let handle = pool.acquire().await.unwrap();
            let (release, released) = sync_channel::<()>(0);
            let stuck = handle.call(move |connection| -> StoreResult<_> {
                connection.execute_batch("BEGIN")?;
                Ok(released.recv())
            });
            assert!(stuck.now_or_never().is_none());
            for _ in 0..100 {
                let abandoned = handle.call(|_| StoreResult::Ok(()));
                assert!(abandoned.now_or_never().is_none());
            }

            let is_autocommit =
                |connection: &Connection| StoreResult::Ok(connection.is_autocommit());
            if rolls_back {
                handle.abandon_transaction();
                drop((handle, release));
                assert!(pool.call(is_autocommit).await.unwrap());
            } else {
                let (result, ()) =
                    tokio::join!(handle.call(is_autocommit), async { drop(release) });
                assert!(!result.unwrap());
            }
        }
    }

    #[tokio::test]
    async fn a_long_call_that_was_cancelled_delays_no_other() {
        let pool = pool(2);
        let (release, released) = sync_channel::<()>(0);
        let long = pool.call(move |_| Ok(released.recv().is_ok()));
        assert!(long.now_or_never().is_none());
        pool.call(|_| Ok(())).await.unwrap();

        drop(release);
        pool.close().await;
        assert_matches!(pool.call(|_| Ok(())).await, Err(StoreError::Unavailable(_)));
    }
}
