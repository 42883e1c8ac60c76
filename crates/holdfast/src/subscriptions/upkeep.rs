//! What the host does about subscriptions by itself: it writes their documents to the bucket, ends
//! what nobody pays for, and looks how much room everybody takes (08 §8.3, §14.2, §17.1).
//!
//! One process of a host does so: the one that holds the first shard.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bucket::{Bucket, BucketError, FlushError, delete_document, document_subscription};
use futures::future::BoxFuture;
use hosting::document::BucketSecret;
use hosting::policy::Policy;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::Reading;
use minca_record::content_id::ContentId;
use store::{HostingStore, StoreError, room_of};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

mod sweeping;

pub use sweeping::SweepReport;

/// Subscriptions or spaces read from the store at once.
const PAGE: usize = 500;

const SWEEP_EVERY: Duration = Duration::from_secs(60 * 60);
const MEASURE_EVERY: Duration = Duration::from_secs(10 * 60);

/// What the bucket didn't take is tried again after so long.
const RETRY: Duration = Duration::from_secs(30);

/// How often another process may find out what one changed.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// How long a call waits for the bucket.
const SETTLES_WITHIN: Duration = Duration::from_secs(10);

/// How often a call checks whether pending passes have been applied.
const PASS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Has a worker look at which spaces are held now.
pub type SpacesChanged = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// What the upkeep is of.
pub struct UpkeepParts {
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
    /// Told when there is something to write, by the worker too.
    pub due: Arc<Notify>,
    /// Whether this process is the one to write and sweep.
    pub is_in_charge: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whether other processes write to the store.
    pub has_others: bool,
    /// Has the worker of this process look at which spaces are held now; done once nobody is served
    /// in one that isn't.
    pub spaces_changed: SpacesChanged,
}

/// A running upkeep.
pub struct Upkeep {
    parts: UpkeepParts,
    /// Counts the rounds in which everything was written.
    written: watch::Sender<u64>,
    stop: watch::Sender<bool>,
    task: Mutex<Option<JoinHandle<()>>>,
    reading: Mutex<Reading>,
}

impl Upkeep {
    /// Starts it.
    pub fn start(parts: UpkeepParts) -> Arc<Upkeep> {
        let upkeep = Arc::new(Upkeep {
            parts,
            written: watch::Sender::new(0),
            stop: watch::Sender::new(false),
            task: Mutex::new(None),
            reading: Mutex::default(),
        });
        let task = tokio::spawn(Arc::clone(&upkeep).run());
        *upkeep.task.lock().unwrap_or_else(PoisonError::into_inner) = Some(task);
        upkeep
    }

    /// On what terms there are subscriptions.
    pub fn policy(&self) -> &Policy {
        &self.parts.policy
    }

    /// Ends it, and returns once nothing is being written any more: another process may do that from
    /// then on.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        let task = self
            .task
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        let Some(task) = task else {
            return;
        };
        let abort = task.abort_handle();
        match timeout(SETTLES_WITHIN, task).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(
                panicked = error.is_panic(),
                "the task that looks after subscriptions failed"
            ),
            Err(_) => {
                abort.abort();
                tracing::warn!("the bucket takes too long with a subscription's document");
            }
        }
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
        let document = parts.bucket.get_subscription(id, &parts.secret);
        Ok(match timeout(SETTLES_WITHIN, document).await {
            Ok(Ok(document)) => Some(document.revision) <= revision,
            Ok(Err(BucketError::NotFound)) => true,
            Ok(Err(_)) | Err(_) => false,
        })
    }

    fn reading(&self) -> MutexGuard<'_, Reading> {
        self.reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn until_documented(&self, id: &SubscriptionId, revision: u64) -> bool {
        let mut written = self.written.subscribe();
        loop {
            match self.parts.store.is_documented(id, revision).await {
                Ok(true) => return true,
                Ok(false) => {}
                Err(_) => return false,
            }
            self.parts.due.notify_one();
            // Another process may be the one that writes.
            let _ = timeout(LOOK_EVERY / 4, written.changed()).await;
        }
    }

    async fn run(self: Arc<Self>) {
        let mut stop = self.stop.subscribe();
        let now = Instant::now();
        let mut next = Next {
            document: now,
            sweep: now,
            measure: now + MEASURE_EVERY,
        };
        loop {
            tokio::select! {
                biased;
                // Whoever could stop it is gone, or did.
                _ = stop.wait_for(|stop| *stop) => return,
                () = self.parts.due.notified() => next.document = Instant::now(),
                () = sleep_until(next.first()) => {}
            }
            if !(self.parts.is_in_charge)() {
                next.document = Instant::now() + LOOK_EVERY;
                next.sweep = next.sweep.max(next.document);
                next.measure = next.measure.max(next.document);
                continue;
            }
            self.do_what_is_due(&mut next).await;
        }
    }

    async fn do_what_is_due(&self, next: &mut Next) {
        let is_due = |at: Instant| at <= Instant::now();
        if is_due(next.document) {
            let is_written = match self.write_documents().await {
                Ok(is_written) => is_written,
                // The store's failures are said elsewhere.
                Err(FlushError::Store(_)) => false,
                Err(error) => {
                    tracing::error!(%error, "subscriptions could not be written to the bucket; tried again later");
                    false
                }
            };
            let until_next = match (is_written, self.parts.has_others) {
                (true, true) => LOOK_EVERY,
                (true, false) => SWEEP_EVERY,
                (false, _) => RETRY,
            };
            next.document = Instant::now() + until_next;
            if is_written {
                self.written.send_modify(|rounds| *rounds += 1);
            }
        }
        if is_due(next.sweep) {
            // One that may not run yet is tried soon.
            let is_done = self.sweep().await.is_ok_and(|report| report.ran);
            next.sweep = Instant::now() + if is_done { SWEEP_EVERY } else { RETRY };
            next.document = Instant::now();
        }
        if is_due(next.measure) {
            let measured = self.measure().await;
            next.measure = Instant::now()
                + if measured.is_ok() {
                    MEASURE_EVERY
                } else {
                    RETRY
                };
        }
    }

    /// Has the bucket know every subscription as it is. False where it knows a later copy of one.
    async fn write_documents(&self) -> Result<bool, FlushError> {
        let UpkeepParts {
            store,
            bucket,
            secret,
            ..
        } = &self.parts;
        let store = &**store;
        let (mut last, mut is_all): (Option<Subscription>, bool) = (None, true);
        loop {
            let page = store.subscriptions_to_document(last.as_ref(), PAGE).await?;
            for subscription in &page {
                let nonce = nonce().ok_or_else(no_randomness)?;
                let is_put = document_subscription(store, bucket, secret, nonce, subscription);
                if !is_put.await? {
                    is_all = false;
                    tracing::error!(
                        "the bucket has a later copy of a subscription than the database, which was \
                         brought back from before it: `holdfast restore --all` takes in what it lacks"
                    );
                }
            }
            if page.len() < PAGE {
                break;
            }
            last = page.into_iter().next_back();
        }
        loop {
            let page = store.documents_to_delete(PAGE).await?;
            for (id, revision) in &page {
                delete_document(store, bucket, secret, id, *revision).await?;
            }
            if page.len() < PAGE {
                return Ok(is_all);
            }
        }
    }

    /// Decides for whom there is room, where that may have changed (08 §17.1).
    ///
    /// # Errors
    /// The store's.
    pub async fn measure(&self) -> Result<(), StoreError> {
        let (store, policy) = (&self.parts.store, &self.parts.policy);
        let mut after = None;
        loop {
            let page = store.carry_spaces_to_measure(policy.quota, after, PAGE);
            let (carry_spaces, last) = page.await?;
            for carry_space in carry_spaces {
                let (_, room) = room_of(&**store, policy, &carry_space).await?;
                let waiting: Vec<_> = room.waiting.iter().map(|(space, _)| *space).collect();
                let fullness = room.fullness();
                let written = store.write_room(&carry_space, &waiting, &room.frozen, fullness);
                written.await?;
            }
            if last.is_none() {
                break;
            }
            after = last;
        }
        (self.parts.spaces_changed)().await;
        Ok(())
    }
}

/// When each thing is due.
struct Next {
    document: Instant,
    sweep: Instant,
    measure: Instant,
}

impl Next {
    fn first(&self) -> Instant {
        self.document.min(self.sweep).min(self.measure)
    }
}

fn nonce() -> Option<[u8; 12]> {
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce).ok()?;
    Some(nonce)
}

fn no_randomness() -> FlushError {
    StoreError::Unavailable("the system gave no random bytes".to_owned()).into()
}
