//! Control changes, passed from any process to the workers through the database.
//!
//! A transaction that changes how a space is hosted also adds a row to the outbox. The worker that
//! owns the space's shard then disconnects the affected peers, triggers its background jobs and
//! deletes the row. Requests for a flush and an operator's `bucket pause` instead increment
//! counters, which the workers acknowledge. Workers poll for all of these changes, so notifications
//! only reduce latency.

use std::sync::Arc;
use std::time::Duration;

use minca_record::content_id::ContentId;
use tokio::sync::RwLockReadGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::Store;
use crate::error::{StoreError, StoreResult};
use crate::model::{BackupFilter, FlushStatus, HostedSpace, NewSpace, Scope, Topic};

const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long `Control::flush` waits for the workers to finish their backups, and how long
/// `Control::pause` waits for them to stop their bucket maintenance. This is shorter than the admin
/// client's timeout.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(240);

const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often a waiting operation repeats its notification, in case the notification was lost or a
/// shard has a new owner that has not seen it.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(2);

/// Why a control operation did not complete. Every operation can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The change is durable, but a worker did not confirm it in time.
    #[error(
        "the change is committed and will be applied, but a worker has not confirmed it yet: \
         repeat the request to wait for it"
    )]
    Pending,
    /// A worker could not back up a space. It keeps retrying.
    #[error("the flush to the bucket is incomplete; see the workers' logs for the cause")]
    FlushFailed,
    /// An operator's `bucket pause` is in effect, but its flush failed for the given reason.
    #[error(
        "bucket maintenance is paused, but a copy of the bucket would lack recent changes: {0}. \
         Repeat `holdfast bucket pause` before you copy the bucket, or run `holdfast bucket resume`"
    )]
    PausedWithoutFlush(String),
    /// The space is already being restored. That restore may have listed the bucket before the
    /// imported segments arrived, so the import must be repeated later.
    #[error("the space is still being restored from the bucket: try again when that has finished")]
    Restoring,
    /// A repair was requested while an operator's `bucket pause` is in effect.
    #[error(
        "bucket maintenance is paused, so nothing is repaired: run `holdfast bucket resume` first"
    )]
    Paused,
    /// The host neither hosts nor retains the space.
    #[error("space {0} is not hosted here")]
    UnknownSpace(ContentId),
    /// The database failed. The change may or may not be committed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Commits control changes and waits until the workers concerned, in any process, have applied
/// them.
#[derive(Clone)]
pub struct Control {
    store: Arc<Store>,
    apply_timeout: Duration,
}

impl Control {
    /// Creates a handle with the default timeouts. It waits up to 10 s for workers to apply a
    /// change to a space, and up to 4 minutes for them to flush or to pause bucket maintenance.
    pub fn new(store: Arc<Store>) -> Control {
        Control {
            store,
            apply_timeout: APPLY_TIMEOUT,
        }
    }

    /// Sets how long this handle waits for a worker to apply a control change to a space.
    pub fn with_timeout(self, apply_timeout: Duration) -> Control {
        Control {
            apply_timeout,
            ..self
        }
    }

    /// Tells the workers to read the outbox now. Does not wait for them.
    pub async fn notify(&self) {
        self.publish(Topic::Control).await;
    }

    /// Sends a notification. A failure only costs latency, because listeners also poll.
    pub async fn publish(&self, topic: Topic) {
        if let Err(error) = self.store.notify(topic).await {
            tracing::debug!(%error, "a notification could not be sent");
        }
    }

    /// Waits until the workers have applied the committed changes in `scope`. Only the owners of
    /// the affected shards need to be running.
    ///
    /// # Errors
    /// [`ControlError::Pending`] on timeout.
    pub async fn wait_applied(&self, scope: Scope) -> Result<(), ControlError> {
        let check = || async { Ok((!self.store.has_pending(scope).await?).then_some(())) };
        // Check before notifying, so that a repeated request does not wake every worker.
        if let Ok(Some(())) = check().await {
            return Ok(());
        }
        self.wait(Topic::Control, self.apply_timeout, check).await
    }

    /// At most `limit` hosted spaces with ids after `after`.
    pub async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<HostedSpace>> {
        self.store.hosted_spaces(after, limit).await
    }

    /// Hosts a space on the operator's behalf. If the space is already hosted with a different read
    /// key, replaces that key and disconnects the space's peers.
    ///
    /// # Errors
    /// [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn host_space(&self, space: &NewSpace) -> Result<HostedSpace, ControlError> {
        let hosted = self.store.add_space(space).await?;
        self.wait_applied(Scope::Space(space.space)).await?;
        Ok(hosted)
    }

    /// Removes the operator's reference to a space. The space's peers are disconnected, unless a
    /// subscription still references the space. The space's data is kept. Returns `false` if the
    /// operator had no reference to the space.
    ///
    /// # Errors
    /// [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn unhost_space(&self, space: ContentId) -> Result<bool, ControlError> {
        let is_removed = self.store.remove_space(&space).await?;
        self.wait_applied(Scope::Space(space)).await?;
        Ok(is_removed)
    }

    /// Like [`Control::unhost_space`], and starts deleting the space's data. Returns false if the
    /// space is unknown or a subscription references it.
    ///
    /// # Errors
    /// [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn delete(&self, space: ContentId) -> Result<bool, ControlError> {
        let is_deleting = self.store.delete_space(&space).await?;
        self.wait_applied(Scope::Space(space)).await?;
        Ok(is_deleting)
    }

    /// Hosts a space and starts restoring it from the bucket. Its peers have to reconnect. `now` is
    /// in seconds since 1970.
    ///
    /// # Errors
    /// [`ControlError::Restoring`], [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn import(&self, space: &NewSpace, now: u64) -> Result<(), ControlError> {
        if !self.store.import_space(space, now).await? {
            return Err(ControlError::Restoring);
        }
        self.wait_applied(Scope::Space(space.space)).await
    }

    /// Backs up everything committed to spaces before this call, in all shards. For host records,
    /// see [`Control::wait_records_backed_up`].
    ///
    /// # Errors
    /// [`ControlError::FlushFailed`], [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn flush(&self) -> Result<(), ControlError> {
        let requests = self.store.request_flush().await?;
        let check = || async {
            let current = self.store.flush_status().await?;
            let all_reached = |counter: fn(&FlushStatus) -> i64| {
                requests.iter().all(|request| {
                    let status = current.iter().find(|status| status.shard == request.shard);
                    status.is_some_and(|status| counter(status) >= request.requested)
                })
            };
            Ok(all_reached(|status| status.attempted)
                .then(|| all_reached(|status| status.succeeded)))
        };
        let is_flushed = self.wait(Topic::Maintenance, BUCKET_TIMEOUT, check).await?;
        is_flushed.then_some(()).ok_or(ControlError::FlushFailed)
    }

    /// Waits until the leader has backed up all host records, such as subscriptions and ledger
    /// entries. Does not wait for deletions from the bucket, which an operator's `bucket pause`
    /// postpones.
    ///
    /// # Errors
    /// [`ControlError::FlushFailed`] on timeout.
    pub async fn wait_records_backed_up(&self) -> Result<(), ControlError> {
        let check = || async { Ok((!self.has_pending_records().await?).then_some(())) };
        let waited = self.wait(Topic::Subscriptions, BUCKET_TIMEOUT, check).await;
        waited.map_err(|_| ControlError::FlushFailed)
    }

    /// Whether no space and no host record is waiting for its backup. Needs no running worker. If a
    /// space is waiting, this requests a flush, which the next owner of its shard performs.
    pub async fn is_backed_up(&self) -> StoreResult<bool> {
        let unflushed_shards = self.store.request_flush().await?;
        Ok(unflushed_shards.is_empty() && !self.has_pending_records().await?)
    }

    async fn has_pending_records(&self) -> StoreResult<bool> {
        let filter = BackupFilter::WithoutDeletions;
        let pending = self.store.pending_backups(None, 1, filter).await?;
        Ok(!pending.is_empty())
    }

    /// Asks the workers to scrub and repair `spaces` now, or all spaces and host records if
    /// `spaces` is empty. Returns the time of the request, for [`Store::scrub_status`].
    ///
    /// # Errors
    /// [`ControlError::Paused`], [`ControlError::UnknownSpace`], or [`ControlError::Store`].
    pub async fn request_scrub(&self, spaces: &[ContentId]) -> Result<u64, ControlError> {
        let store = &self.store;
        if store.pause_state().await?.is_paused {
            return Err(ControlError::Paused);
        }
        let now = match spaces {
            [] => store.request_scrub().await?,
            _ => store.database_clock().await?,
        };
        for space in spaces {
            if !store.begin_scrub(space, now + 1, None, now).await? {
                return Err(ControlError::UnknownSpace(*space));
            }
        }
        self.publish(Topic::Maintenance).await;
        Ok(now)
    }

    /// Suspends compaction, deletion and scrubbing; backups continue. Returns once no live worker
    /// has a compaction or deletion step in progress.
    ///
    /// # Errors
    /// [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn pause(&self) -> Result<(), ControlError> {
        self.set_paused(true).await
    }

    /// Ends a [`Control::pause`].
    ///
    /// # Errors
    /// [`ControlError::Pending`], or [`ControlError::Store`].
    pub async fn resume(&self) -> Result<(), ControlError> {
        self.set_paused(false).await
    }

    /// Returns a permit for one operation that rewrites or deletes objects in the bucket. Returns
    /// `None` while an operator's `bucket pause` is in effect or the process is unverified. This
    /// process's worker acknowledges a `bucket pause` only after all permits are dropped.
    pub async fn maintenance_permit(&self) -> StoreResult<Option<RwLockReadGuard<'_, ()>>> {
        let store = &self.store;
        let Ok(permit) = store.maintenance_lock().try_read() else {
            return Ok(None);
        };
        // Read the state of `bucket pause` from the database every time. That command does not wait
        // for a worker whose heartbeat has expired, so it can complete before such a worker would
        // have refreshed a cached state.
        let may_change = store.permit(crate::Purpose::Change).await?.is_ok();
        Ok((may_change && !store.pause_state().await?.is_paused).then_some(permit))
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), ControlError> {
        let version = self.store.set_paused(is_paused).await?;
        let check = || async {
            let behind = self.store.workers_pending_pause_ack(version).await?;
            let cluster = self.store.cluster_snapshot().await?;
            Ok(behind
                .iter()
                .all(|id| cluster.worker(*id).is_none())
                .then_some(()))
        };
        self.wait(Topic::Maintenance, BUCKET_TIMEOUT, check).await
    }

    /// Notifies `topic`, then polls `check` with backoff until it has a result.
    async fn wait<T, F>(
        &self,
        topic: Topic,
        limit: Duration,
        check: impl Fn() -> F,
    ) -> Result<T, ControlError>
    where
        F: Future<Output = StoreResult<Option<T>>>,
    {
        let mut last_error = None;
        let poll = async {
            self.publish(topic).await;
            let mut delay = Duration::from_millis(1);
            let mut published_at = Instant::now();
            loop {
                sleep(delay).await;
                if published_at.elapsed() >= REPUBLISH_INTERVAL {
                    self.publish(topic).await;
                    published_at = Instant::now();
                }
                match check().await {
                    Ok(Some(result)) => return result,
                    other => last_error = other.err(),
                }
                delay = (delay * 3 / 2).min(MAX_POLL_INTERVAL);
            }
        };
        timeout(limit, poll).await.map_err(|_| {
            tracing::warn!(
                error = last_error.map(tracing::field::display),
                "a worker has not confirmed a control change; check `holdfast admin cluster`"
            );
            ControlError::Pending
        })
    }
}
