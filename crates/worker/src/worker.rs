//! Starting and stopping a worker, and what its operator asks of it.

use std::sync::Arc;

use bucket::{Bucket, FlushPolicy, have_read_back};
use link::{LinkSender, ToFront, WorkerEnd};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{
    CarriedSpace, Holder, LeaderLease, Lease, NewSpace, RetentionClock, Shard, Store, StoreAround,
    StoreError,
};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Duration, Instant, timeout};

use crate::address_work::AddressWork;
use crate::committer::Committer;
use crate::config::WorkerConfig;
use crate::cpu_pool::CpuPool;
use crate::fair_semaphore::FairSemaphore;
use crate::files::{FileRoom, SmallFiles};
use crate::hosting::{Carrying, Hosting, OpenSpaces, let_go_changed};
use crate::jobs::{FlushQueue, Jobs, Queues, SpaceLocks, flush_all};
use crate::memory::SpaceMemory;
use crate::metrics::WorkerMetrics;
use crate::outage::StoreLog;
use crate::pause::Pause;
use crate::router::{Order, Router};
use crate::shards::{LeaseManager, Leases};
use crate::shared::Shared;
use crate::space::LetGo;
use crate::system::seconds_since_1970;
use crate::watched::Heard;
use crate::who::NoteChecks;

/// Orders that may wait for the router.
const ORDERS_WAITING: usize = 16;

/// How long a stop waits for the router to process the last messages of a link that is down.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a worker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the worker could not register in the database: {0}")]
    Store(#[from] StoreError),
    #[error("the threads that check signatures and parse messages could not be started: {0}")]
    Threads(#[from] std::io::Error),
}

/// Why a space's row was not changed.
#[derive(Debug, thiserror::Error)]
pub enum CarryError {
    /// Another worker writes this space, or nobody does for the moment.
    #[error("this host does not hold the space's shard: ask the one that does, or try again")]
    NotHere,
    /// It is being read back already, maybe from before there was more to read.
    #[error("the space is still being read back from the bucket: try again once it is there")]
    IsReadBack,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Where a worker keeps what it holds.
pub struct Stores {
    /// The entries of spaces.
    pub spaces: Arc<dyn Store>,
    /// What it is to hold for subscriptions, if the host has any.
    pub hosting: Option<Hosting>,
}

impl From<Arc<dyn Store>> for Stores {
    fn from(spaces: Arc<dyn Store>) -> Stores {
        Stores {
            spaces,
            hosting: None,
        }
    }
}

/// A running worker. Dropping it skips the final flush; call [`Worker::stop`].
pub struct Worker {
    shared: Arc<Shared>,
    log: Arc<StoreLog>,
    leases: LeaseManager,
    /// `None` once stopped.
    tasks: Mutex<Option<Tasks>>,
}

/// The parts that a stop consumes.
struct Tasks {
    router: JoinHandle<()>,
    to_front: LinkSender<ToFront>,
    jobs: Jobs,
}

impl Worker {
    /// Registers the worker, acquires those of its shards that are free, and starts all tasks. It
    /// never waits for a shard. `node` is the host's DID, `holder` identifies this process, and `end`
    /// is the link to the front-ends.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(
        config: WorkerConfig,
        node: Did,
        holder: Holder,
        stores: Stores,
        bucket: Bucket,
        end: WorkerEnd,
        metrics: WorkerMetrics,
    ) -> Result<Worker, StartError> {
        let log = Arc::new(StoreLog::new(metrics.store_failures.clone(), config.lease));
        let heard = StoreAround {
            store: Arc::clone(&stores.spaces),
            around: Heard(Arc::clone(&log)),
        };
        let store: Arc<dyn Store> = Arc::new(heard);
        let retention = Arc::new(RetentionClock::new(
            Arc::clone(&store) as _,
            seconds_since_1970,
        ));
        // Before any deadline is set.
        retention.read().await?;
        let carrying = stores
            .hosting
            .map(|hosting| Carrying::new(hosting, Arc::clone(&log), Arc::clone(&retention)));
        let carrying = carrying.map(Arc::new);
        let (leases, held) = watch::channel(Leases::default());
        let pool = Arc::new(CpuPool::start(config.verify_threads)?);
        let due = Arc::new(FlushQueue::new(FlushPolicy {
            after: config.flush_after,
            bytes: config.segment_bytes as u64,
        }));
        let committer = Committer::start(&store, &held, &due, config.commits_at_once);
        let memory = Arc::new(SpaceMemory::new(config.space_memory, &metrics));
        let (orders, waiting) = mpsc::channel(ORDERS_WAITING);
        let shared = Arc::new(Shared {
            memory,
            queues: Queues::new(due),
            space_locks: SpaceLocks::default(),
            bulk_reads: FairSemaphore::new(config.max_concurrent_bulk_reads),
            by_address: AddressWork::new(config.work_per_address),
            file_room: FileRoom::new(config.file_memory),
            small_files: SmallFiles::new(config.small_files),
            pause: Pause::new(config.is_paused, metrics.paused.clone()),
            config,
            node,
            store,
            bucket: bucket.with_deletion_log(metrics.deletions.clone()),
            retention,
            committer,
            pool,
            notes: NoteChecks::default(),
            held,
            metrics,
            connections: 0.into(),
            orders,
            open_spaces: OpenSpaces::default(),
            carrying,
            started: Instant::now(),
        });
        let leases = LeaseManager::start(Arc::clone(&shared), Arc::clone(&log), holder, leases);
        let leases = leases.await?;
        let (to_front, from_front) = end.split();
        let router = Router::new(Arc::clone(&shared), to_front.clone());
        let tasks = Tasks {
            router: tokio::spawn(router.run(from_front, waiting)),
            to_front,
            jobs: Jobs::start(&shared, &log, stores.spaces),
        };
        Ok(Worker {
            shared,
            log,
            leases,
            tasks: Mutex::new(Some(tasks)),
        })
    }

    /// Whether [`Worker::readiness`] passes.
    pub fn is_ready(&self) -> bool {
        self.readiness().is_ok()
    }

    /// Checks that heartbeats succeed and that the database is not failing persistently.
    /// A worker without shards is ready. The bucket is ignored, because commits do not depend on it.
    ///
    /// # Errors
    /// The cause, for the operator.
    pub fn readiness(&self) -> Result<(), String> {
        if let Some(cause) = self.log.persistent_failure() {
            return Err(cause);
        }
        if !self.leases.is_registered() || self.shared.held.borrow().is_paused() {
            return Err(self
                .log
                .cause()
                .unwrap_or_else(|| "waiting to renew the database leases".to_owned()));
        }
        Ok(())
    }

    /// The clock that deletion deadlines are compared with.
    pub fn retention_clock(&self) -> Arc<RetentionClock> {
        Arc::clone(&self.shared.retention)
    }

    /// Whether it holds this shard.
    pub fn holds(&self, shard: Shard) -> bool {
        self.shared.held.borrow().lease_of(shard).is_some()
    }

    /// The leader lease while this worker holds it. Singleton jobs run under it.
    pub fn leadership(&self) -> watch::Receiver<Option<LeaderLease>> {
        self.leases.leadership()
    }

    /// Whether the router, a committer or the lease manager has died. Their state cannot be rebuilt,
    /// so the process must restart.
    pub fn has_failed(&self) -> bool {
        self.shared.orders.is_closed()
            || self.shared.committer.has_failed()
            || self.leases.has_ended()
    }

    /// Holds a space from now on, or changes its read key; peers let in on
    /// another are let go.
    ///
    /// # Errors
    /// [`CarryError`].
    pub async fn carry(&self, space: &NewSpace) -> Result<CarriedSpace, CarryError> {
        let lease = self.lease_for(&space.space)?;
        let carried = self.shared.store.carry(&lease, space).await?;
        self.let_go(space.space, LetGo::AllButOn(carried.read_key))
            .await;
        // More of it may be taken in than was.
        self.let_go_changed(&[space.space]).await;
        self.row_changed(&space.space);
        Ok(carried)
    }

    /// Holds a space from now on, if it isn't held, and takes in what of it came to be in the
    /// bucket. Its peers are told to dial again, and wait for that.
    ///
    /// # Errors
    /// [`CarryError`].
    pub async fn read_back(&self, space: &NewSpace) -> Result<(), CarryError> {
        let (id, store) = (space.space, &*self.shared.store);
        let lease = self.lease_for(&id)?;
        if store.open(&id).await?.is_some_and(|opened| opened.is_lost) {
            return Err(CarryError::IsReadBack);
        }
        have_read_back(store, &lease, space, seconds_since_1970()).await?;
        self.let_go(id, LetGo::ToReadBack).await;
        self.row_changed(&id);
        self.shared.queues.restore.scan(lease.shard);
        Ok(())
    }

    /// Holds a space no longer by the operator's word, and lets its peers go unless a subscription
    /// asks for it too. What is stored of it stays. False where it was not held so.
    ///
    /// # Errors
    /// [`CarryError`].
    pub async fn stop_carrying(&self, space: ContentId) -> Result<bool, CarryError> {
        let lease = self.lease_for(&space)?;
        let was_held = self.shared.store.stop_carrying(&lease, &space).await?;
        match self.shared.carrying {
            Some(_) => self.let_go_changed(&[space]).await,
            None => self.let_go(space, LetGo::Everyone).await,
        }
        self.row_changed(&space);
        Ok(was_held)
    }

    /// Has everything deleted that is stored of a space, in the database and in the bucket,
    /// which is held no longer from now on. It can't be held again until that is done. False
    /// where there is nothing of it, or a subscription asks for it.
    ///
    /// # Errors
    /// [`CarryError`].
    pub async fn delete(&self, space: ContentId) -> Result<bool, CarryError> {
        let lease = self.lease_for(&space)?;
        self.stop_carrying(space).await.or_else(nothing_there)?;
        let begun = self.shared.store.begin_deleting(&lease, &space).await;
        let begun = begun.map_err(CarryError::from).or_else(nothing_there)?;
        if begun {
            self.shared.queues.delete_space.scan(lease.shard);
        }
        Ok(begun)
    }

    /// Another part of this process wrote subscriptions. Returns once whoever is in a space that
    /// isn't held any more was let go; what passes ask for is held soon after.
    pub async fn subscriptions_changed(&self) {
        self.let_go_changed(&self.shared.open_spaces.all()).await;
        for shard in self.shared.shards() {
            self.shared.queues.metadata.scan(shard);
            self.shared.queues.passes.scan(shard);
        }
    }

    /// The spaces held after `after`, at most `limit`.
    ///
    /// # Errors
    /// The store's.
    pub async fn carried(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<CarriedSpace>, StoreError> {
        self.shared.store.carried(after, limit).await
    }

    /// Has segments neither rewritten nor deleted nor proven from now on; what is new is written
    /// all the same. Returns once no such step is under way.
    pub async fn pause(&self) {
        self.shared.pause.begin().await;
    }

    /// Goes on after [`Worker::pause`], where it was.
    pub fn go_on(&self) {
        self.shared.pause.end();
    }

    /// Backs up everything committed before this call. False if any of it could not be written.
    pub async fn flush(&self) -> bool {
        flush_all(&self.shared).await
    }

    /// Hands the shards over to the other workers and deregisters. The last worker flushes its shards
    /// before it releases them. Keep the link up meanwhile, so that commits in flight are acknowledged.
    ///
    /// Returns whether every shard was either taken over or completely flushed.
    pub async fn stop(&self) -> bool {
        let Some(tasks) = self.tasks.lock().await.take() else {
            return false;
        };
        if tasks.to_front.is_down() {
            let _ = timeout(ROUTER_TIMEOUT, tasks.router).await;
        }
        self.leases.stop(tasks.jobs).await
    }

    fn lease_for(&self, space: &ContentId) -> Result<Lease, CarryError> {
        self.shared.lease_for(space).ok_or(CarryError::NotHere)
    }

    async fn let_go(&self, space: ContentId, who: LetGo) {
        let (done, gone) = oneshot::channel();
        if self
            .shared
            .orders
            .send(Order::LetGo { space, who, done })
            .await
            .is_ok()
        {
            // The router may be gone, and everyone with it.
            let _ = gone.await;
        }
    }

    /// Lets go who is in any of these spaces that isn't held as it was, where subscriptions may ask
    /// for them.
    async fn let_go_changed(&self, spaces: &[ContentId]) {
        let Some(carrying) = &self.shared.carrying else {
            return;
        };
        let gone = let_go_changed(&self.shared, carrying, spaces).await;
        if gone.is_err() {
            // It is tried until the store can tell.
            self.shared.queues.disconnect.trigger(None);
        }
    }

    /// Has the bucket list a space as its row is now.
    fn row_changed(&self, space: &ContentId) {
        self.shared.queues.metadata.spaces().trigger(*space);
    }
}

fn nothing_there(error: CarryError) -> Result<bool, CarryError> {
    match error {
        CarryError::Store(StoreError::NotHeld) => Ok(false),
        error => Err(error),
    }
}
