//! What the host does about subscriptions by itself: it writes their documents to the bucket, ends
//! what nobody pays for, and looks how much room everybody takes (08 §8.3, §14.2, §17.1).
//!
//! One process of a host does so: the one that holds the first shard.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bucket::{Bucket, SubscriptionBackup};
use futures::future::BoxFuture;
use hosting::document::BucketSecret;
use hosting::policy::Policy;
use hosting::reasons::End;
use hosting::subscription::SubscriptionId;
use hosting::sweep::Reading;
use jobs::{Error, Job, JobMetrics, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use store::{HostingStore, RetentionClock, StoreError, room_of};
use tokio::time::{sleep, timeout};

mod backup;
mod sweep;

pub use sweep::SweepReport;

/// Subscriptions or spaces read from the store at once.
const PAGE: usize = 500;

const SWEEP_EVERY: Duration = Duration::from_secs(60 * 60);
const MEASURE_EVERY: Duration = Duration::from_secs(10 * 60);

/// How soon a sweep that a guard blocked is tried again.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(30);

/// How often another process may find out what one changed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a call waits for the bucket.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// How often a call checks whether pending passes have been applied.
const PASS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Has a worker look at which spaces are held now.
pub type SpacesChanged = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// What the service is of.
pub struct ServiceParts {
    /// Where the subscriptions are.
    pub store: Arc<dyn HostingStore>,
    /// Where their documents go.
    pub bucket: Bucket,
    /// What those are sealed with.
    pub secret: BucketSecret,
    /// On what terms there are subscriptions.
    pub policy: Policy,
    /// The time now, in seconds since 1970.
    pub clock: fn() -> u64,
    /// The clock that deletion deadlines are compared with.
    pub retention: Arc<RetentionClock>,
    /// Told when there is something to write, by the worker too.
    pub due: Queue,
    /// Where job runs are counted.
    pub metrics: JobMetrics,
    /// Whether this process is the one to write and sweep.
    pub is_in_charge: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether other processes write to the store.
    pub has_others: bool,
    /// Has the worker of this process look at which spaces are held now; done once nobody is served
    /// in one that isn't.
    pub spaces_changed: SpacesChanged,
}

/// A running service.
pub struct SubscriptionService {
    parts: ServiceParts,
    runner: Runner,
    backups: Queue<SubscriptionId>,
    reading: Mutex<Reading>,
}

impl SubscriptionService {
    /// Starts it.
    pub fn start(parts: ServiceParts) -> Arc<SubscriptionService> {
        let service = Arc::new(SubscriptionService {
            runner: Runner::new(parts.metrics.clone()),
            backups: Queue::default(),
            parts,
            reading: Mutex::default(),
        });
        backup::spawn(&service);
        let (runner, sweeps, quota_scans) = (&service.runner, Queue::default(), Queue::default());
        let job = |name| Job::new(name).backoff(Duration::from_secs(15), MEASURE_EVERY / 2);
        runner.spawn(job("sweep"), &sweeps, Arc::clone(&service), run_sweep);
        runner.spawn(
            job("quota"),
            &quota_scans,
            Arc::clone(&service),
            run_quota_scan,
        );
        sweeps.trigger(());
        quota_scans.schedule((), MEASURE_EVERY);
        service
    }

    /// On what terms there are subscriptions.
    pub fn policy(&self) -> &Policy {
        &self.parts.policy
    }

    /// Cancels the jobs. The next leader finds unfinished work in the database.
    pub async fn stop(&self) {
        self.runner.stop().await;
    }

    /// Follows up on a change of a subscription, which is at `revision`. False where the bucket didn't
    /// take it in good time: it will be written as soon as it can be.
    pub async fn settle(&self, id: &SubscriptionId, revision: u64) -> bool {
        (self.parts.spaces_changed)().await;
        self.wait_for_document(id, revision).await
    }

    /// Returns once the bucket has a subscription as it is at `revision`. False where it didn't take it
    /// in good time.
    pub async fn wait_for_document(&self, id: &SubscriptionId, revision: u64) -> bool {
        let documented = timeout(SETTLES_WITHIN, self.until_documented(id, revision)).await;
        documented.unwrap_or(false)
    }

    /// Waits until the owner of a carry space, in any process, has applied its pending passes. False on
    /// timeout or store failure.
    pub(super) async fn wait_for_passes(&self, carry_space: &ContentId) -> bool {
        let store = &self.parts.store;
        let applied = async {
            while !store.changed_passes_of(carry_space, 1).await?.is_empty() {
                sleep(PASS_POLL_INTERVAL).await;
            }
            Ok::<_, StoreError>(())
        };
        matches!(timeout(SETTLES_WITHIN, applied).await, Ok(Ok(())))
    }

    /// Whether the database, which has a subscription at `revision` or not at all, is known to be no older
    /// than the bucket. False after a rollback, during a restore, or if the bucket cannot say.
    pub(super) async fn is_current(
        &self,
        id: &SubscriptionId,
        revision: Option<u64>,
    ) -> Result<bool, StoreError> {
        let parts = &self.parts;
        // A swept subscription's document outlives its row for a moment.
        let swept = parts.store.documents_to_delete(PAGE).await?;
        let swept = swept.iter().find(|(swept, _)| swept == id);
        let revision = revision.or(swept.map(|(_, revision)| *revision));
        let document = parts.bucket.subscription_backup(id, &parts.secret);
        Ok(match timeout(SETTLES_WITHIN, document).await {
            Ok(Ok(SubscriptionBackup::Present(document))) => Some(document.revision) <= revision,
            Ok(Ok(SubscriptionBackup::Missing | SubscriptionBackup::Deleted(_))) => true,
            _ => false,
        })
    }

    /// When spaces released now may be deleted, in seconds since 1970.
    pub(super) fn deadline(&self, end: End) -> u64 {
        self.parts.retention.deadline(end.keeps_for())
    }

    fn reading(&self) -> MutexGuard<'_, Reading> {
        self.reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn until_documented(&self, id: &SubscriptionId, revision: u64) -> bool {
        let mut delay = Duration::ZERO;
        loop {
            match self.parts.store.is_documented(id, revision).await {
                Ok(false) => sleep(delay).await,
                result => return result.is_ok(),
            }
            // If another process is the leader, this does nothing and the leader's scan finds the change.
            self.backups.run_now(*id).await;
            delay = POLL_INTERVAL / 4;
        }
    }

    /// Decides for whom there is room, where that may have changed (08 §17.1).
    ///
    /// # Errors
    /// The store's.
    pub async fn measure(&self) -> Result<(), StoreError> {
        let (store, policy) = (&self.parts.store, &self.parts.policy);
        let (mut after, mut failures) = (None, Failures::default());
        loop {
            let page = store.carry_spaces_to_measure(policy.quota, after, PAGE);
            let (carry_spaces, last) = page.await?;
            for carry_space in carry_spaces {
                failures.defer(self.measure_one(carry_space).await)?;
            }
            if last.is_none() {
                break;
            }
            after = last;
        }
        (self.parts.spaces_changed)().await;
        failures.into_result()
    }

    async fn measure_one(&self, carry_space: ContentId) -> Result<(), StoreError> {
        let (store, policy) = (&self.parts.store, &self.parts.policy);
        let (_, room) = room_of(&**store, policy, &carry_space).await?;
        let waiting: Vec<_> = room.waiting.iter().map(|(space, _)| *space).collect();
        let fullness = room.fullness();
        let written = store.write_room(&carry_space, &waiting, &room.frozen, fullness);
        written.await?;
        Ok(())
    }
}

/// Defers one item's error to the end of a scan, so that it does not block the items after it.
#[derive(Default)]
struct Failures(Option<StoreError>);

impl Failures {
    /// Returns only an outage at once, since that would fail every item.
    fn defer(&mut self, result: Result<(), StoreError>) -> Result<(), StoreError> {
        if let Err(StoreError::Unavailable(_)) = result {
            return result;
        }
        self.0 = self.0.take().or(result.err());
        Ok(())
    }

    fn into_result(self) -> Result<(), StoreError> {
        self.0.map_or(Ok(()), Err)
    }
}

async fn run_sweep(service: Arc<SubscriptionService>, (): ()) -> Result<Next, Error> {
    if !(service.parts.is_in_charge)() {
        return Ok(Next::After(POLL_INTERVAL));
    }
    Ok(Next::After(match service.sweep().await?.ran {
        true => SWEEP_EVERY,
        false => BLOCKED_INTERVAL,
    }))
}

async fn run_quota_scan(service: Arc<SubscriptionService>, (): ()) -> Result<Next, Error> {
    if !(service.parts.is_in_charge)() {
        return Ok(Next::After(POLL_INTERVAL));
    }
    service.measure().await?;
    Ok(Next::After(MEASURE_EVERY))
}
