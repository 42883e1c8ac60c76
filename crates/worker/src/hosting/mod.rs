//! What a worker does for subscriptions (08 §10, §11): it reads the passes in the carry spaces of
//! its shards, and so holds what they ask for; lets go the peers of spaces that aren't held as they
//! were; and deletes what was given up long enough ago.
//!
//! What is held the store says, in the same transaction as whatever changes it. So a crash leaves
//! nothing half done: passes that weren't read are still noted as that.

mod detaching;
mod given_up;
mod letting_go;
mod open_spaces;
mod passes;
mod reader;
mod room;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::rows::{Batch, VersionRow};
use hosting::names::PASSES;
use hosting::policy::Policy;
use hosting::sweep::Reading;
use minca_record::content_id::ContentId;
use minca_record::required::is_access_collection;
use store::{HostingStore, Lease, Shard, StepKind, StoreError, room_left};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Duration, Instant, sleep, sleep_until};

use crate::outage::StoreLog;
use crate::router::Order;
use crate::scrubbing::until_over;
use crate::shared::Shared;

pub(crate) use given_up::{begin_deleting_given_up, narrow, spaces_to_narrow};
pub(crate) use letting_go::let_go_changed;
pub(crate) use open_spaces::OpenSpaces;
use passes::{CarryLocks, PassReader, ShardScan};

/// How often the store is asked whether other processes changed something.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// What the store could not do is tried again after this long, doubled each time …
const RETRY_FIRST: Duration = Duration::from_secs(1);
/// … up to this long.
const RETRY_MOST: Duration = Duration::from_secs(60);

/// What a worker needs to hold spaces for subscriptions.
pub struct Hosting {
    /// Where subscriptions are kept, and what is held for them: the worker's own database.
    pub store: Arc<dyn HostingStore>,
    /// What is asked of carry spaces, and what they may take.
    pub policy: Policy,
    /// Whether other processes may change either. Then the store is asked every two seconds whether
    /// one did.
    pub others_write: bool,
    /// Told when the worker changed subscriptions, whose documents are to be written anew.
    pub changed: Arc<Notify>,
}

/// What the tasks of a worker have in common for subscriptions.
pub(crate) struct Carrying {
    hosting: Hosting,
    log: Arc<StoreLog>,
    told: Mutex<Told>,
    came: Notify,
    reading: Mutex<Reading>,
    locks: CarryLocks,
}

/// Pending work. Bounded by the number of shards and open spaces.
#[derive(Debug, Default)]
struct Told {
    /// Shards whose carry spaces may have passes to be read.
    passes: BTreeSet<Shard>,
    /// Spaces open here may be held otherwise than they were.
    rows: bool,
    /// The same, for these open spaces only.
    spaces: BTreeSet<ContentId>,
}

impl Carrying {
    pub(crate) fn new(hosting: Hosting, log: Arc<StoreLog>) -> Carrying {
        Carrying {
            hosting,
            log,
            told: Mutex::default(),
            came: Notify::new(),
            reading: Mutex::default(),
            locks: CarryLocks::new(),
        }
    }

    /// How many bytes a space may take beyond those it has; `None` for any.
    pub(crate) async fn room_left(&self, space: &ContentId) -> Result<Option<u64>, StoreError> {
        room_left(&*self.hosting.store, &self.hosting.policy, space).await
    }

    fn policy(&self) -> &Policy {
        &self.hosting.policy
    }

    pub(crate) fn others_write(&self) -> bool {
        self.hosting.others_write
    }

    /// Has the passes read of these shards' carry spaces that weren't yet.
    pub(crate) fn passes_changed(&self, shards: impl IntoIterator<Item = Shard>) {
        self.told().passes.extend(shards);
        self.came.notify_one();
    }

    /// Has whoever is in a space let go that isn't held as it was.
    pub(crate) fn rows_changed(&self) {
        self.told().rows = true;
        self.came.notify_one();
    }

    /// As [`Carrying::rows_changed`], for these open spaces only.
    fn spaces_changed(&self, spaces: Vec<ContentId>) {
        self.told().spaces.extend(spaces);
        self.came.notify_one();
    }

    /// Whether enough is known of who asks for what to delete anything ([`Reading::is_done`]).
    fn is_all_read(&self, is_restored: bool, knows_all: bool, now: u64) -> bool {
        let mut reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        reading.is_done(is_restored, knows_all, now)
    }

    fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a step of the store, of which the log hears like of all others.
    async fn step<T>(
        &self,
        kind: StepKind,
        step: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let answer = step.await;
        self.log.note(kind, &answer);
        answer
    }

    async fn read<T>(
        &self,
        step: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.step(StepKind::Read, step).await
    }

    async fn write<T>(
        &self,
        step: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.step(StepKind::Space, step).await
    }
}

/// Whether a commit in a carry space may change what its passes ask for.
pub(crate) fn may_change_passes(batch: &Batch) -> bool {
    let says_something = |row: &VersionRow| {
        row.collection == PASSES || is_access_collection(&row.collection.as_str().into())
    };
    // Of a body alone nobody knows here where it is.
    !batch.fill.is_empty() || batch.keep.iter().any(says_something)
}

/// Applies the changed passes of a carry space, so that the spaces they name are served.
///
/// # Errors
/// The store's. The remaining passes stay pending.
pub(crate) async fn apply_passes(
    shared: &Arc<Shared>,
    lease: Lease,
    carry_space: ContentId,
) -> Result<(), StoreError> {
    let Some(carrying) = &shared.carrying else {
        return Ok(());
    };
    let reader = PassReader::new(shared, carrying);
    let carrying = Arc::clone(carrying);
    // Spawned, so that no lock or transaction waits for the caller to be polled.
    let applied = tokio::spawn(async move {
        let applied = reader.apply_pending(&lease, carry_space).await;
        // The caller may be gone before it retries.
        applied.inspect_err(|_| carrying.passes_changed([lease.shard]))
    });
    let aborted = |_| StoreError::Unavailable("the task applying passes was aborted".to_owned());
    applied.await.map_err(aborted)?
}

/// Retries [`apply_passes`] with backoff until it succeeds. Drop the future when the lease is lost.
pub(crate) async fn apply_passes_with_retry(
    shared: &Arc<Shared>,
    lease: Lease,
    carry_space: ContentId,
) {
    let mut backoff = RETRY_FIRST;
    while apply_passes(shared, lease, carry_space).await.is_err() {
        sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_MOST);
    }
}

/// Runs until nobody keeps the leases any more.
pub(crate) async fn run(shared: Arc<Shared>, carrying: Arc<Carrying>, orders: mpsc::Sender<Order>) {
    let held = shared.held.clone();
    let task = Task {
        passes: ShardScan::new(PassReader::new(&shared, &carrying)),
        shared,
        carrying,
        orders,
        failed: Told::default(),
        going_on: BTreeSet::new(),
        retry_at: None,
        put_off: Duration::ZERO,
    };
    tokio::select! {
        // First: a store that is being closed is asked for nothing.
        biased;
        () = until_over(held) => {}
        () = task.go_on() => {}
    }
}

struct Task {
    shared: Arc<Shared>,
    carrying: Arc<Carrying>,
    orders: mpsc::Sender<Order>,
    passes: ShardScan,
    /// What could not be done, when it is tried again at the latest, and how long that was put off.
    failed: Told,
    /// Shards of which some was read and there is more.
    going_on: BTreeSet<Shard>,
    retry_at: Option<Instant>,
    put_off: Duration,
}

impl Task {
    async fn go_on(mut self) {
        let mut held = self.shared.held.clone();
        let mut shards: BTreeSet<Shard> = held.borrow_and_update().shards().collect();
        // What an earlier process left.
        self.carrying.passes_changed(shards.iter().copied());
        let mut next_look = Instant::now() + LOOK_EVERY;
        loop {
            let retry_at = self.retry_at.unwrap_or(next_look);
            tokio::select! {
                () = self.carrying.came.notified() => self.do_what_was_told().await,
                () = sleep_until(retry_at), if self.retry_at.is_some() => self.do_what_was_told().await,
                () = sleep_until(next_look), if self.carrying.others_write() => {
                    self.look_for_changes(&shards).await;
                    next_look = Instant::now() + LOOK_EVERY;
                }
                Ok(()) = held.changed() => {
                    let now: BTreeSet<Shard> = held.borrow_and_update().shards().collect();
                    let new = now.difference(&shards).copied();
                    self.carrying.passes_changed(new);
                    shards = now;
                }
            }
        }
    }

    /// Looks whether another process changed something.
    async fn look_for_changes(&self, shards: &BTreeSet<Shard>) {
        let shards: Vec<Shard> = shards.iter().copied().collect();
        let changed = self.carrying.hosting.store.shards_changed(&shards);
        // A store that fails is asked again next time.
        let changed = self.carrying.read(changed).await.unwrap_or_default();
        if !changed.is_empty() {
            self.shared.due.rows_changed(changed.iter().copied());
            self.carrying.rows_changed();
            self.carrying.passes_changed(changed);
        }
    }

    /// Does what there is to do and, once it is time for that, what could not be done before.
    async fn do_what_was_told(&mut self) {
        let mut told = std::mem::take(&mut *self.carrying.told());
        for shard in &told.passes {
            // What could not be followed may be now.
            self.passes.begin_anew(*shard);
        }
        told.passes.append(&mut self.going_on);
        let is_retry = self.retry_at.is_none_or(|at| at <= Instant::now());
        if is_retry {
            let failed = std::mem::take(&mut self.failed);
            told.passes.extend(failed.passes);
            told.rows |= failed.rows;
        }
        let mut has_failed = false;
        if told.rows || !told.spaces.is_empty() {
            let open = match told.rows {
                true => self.shared.open_spaces.all(),
                false => told.spaces.into_iter().collect(),
            };
            let gone = let_go_changed(&self.shared, &self.carrying, &self.orders, &open).await;
            has_failed |= gone.is_err();
            self.failed.rows |= gone.is_err();
        }
        for shard in told.passes.difference(&self.failed.passes.clone()) {
            match self.passes.read_some(*shard).await {
                Ok(true) => self.put_off = Duration::ZERO,
                // After all others.
                Ok(false) => drop(self.going_on.insert(*shard)),
                Err(_) => {
                    has_failed = true;
                    self.failed.passes.insert(*shard);
                }
            }
        }
        if !self.going_on.is_empty() {
            self.carrying.came.notify_one();
        }
        if has_failed {
            self.put_off = (self.put_off * 2).clamp(RETRY_FIRST, RETRY_MOST);
            self.retry_at = Some(Instant::now() + self.put_off);
        } else if is_retry {
            self.retry_at = None;
        }
    }
}
