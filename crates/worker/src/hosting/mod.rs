//! The worker's part of subscription hosting (08 §10, §11): it applies the passes in its shards'
//! carry spaces, tracks the hosting state of open spaces, and expires orphaned spaces.
//!
//! The store updates a space's hosting state in the same transaction as the change that causes it.
//! After a crash, unapplied passes are still pending.

mod detach;
mod open_spaces;
mod orphans;
mod passes;
mod quota;
mod reader;

use std::collections::BTreeSet;
use std::sync::Arc;

use backon::Retryable;
use engine::rows::{Batch, VersionRow};
use hosting::constants::PASSES;
use hosting::policy::Policy;
use minca_record::content_id::ContentId;
use minca_record::requirement::is_access_collection;
use store::{
    HostingStore, Lease, OperationKind, RetentionClock, Shard, StoreError, remaining_quota,
};
use tokio::time::Duration;

use crate::database::StoreMonitor;
use crate::shared::Shared;

pub(crate) use open_spaces::OpenSpaces;
pub(crate) use orphans::{expire_orphans, prune, spaces_to_prune};
use passes::CarryLocks;
pub(crate) use passes::PassReader;

/// The dependencies for hosting spaces on behalf of subscriptions.
pub struct Hosting {
    /// Must be the same database as the worker's space store.
    pub store: Arc<dyn HostingStore>,
    /// Requirements and quotas for carry spaces.
    pub policy: Policy,
}

/// The hosting state shared by a worker's tasks.
pub(crate) struct HostingContext {
    store: Arc<dyn HostingStore>,
    policy: Policy,
    monitor: Arc<StoreMonitor>,
    retention: Arc<RetentionClock>,
    locks: CarryLocks,
}

impl HostingContext {
    pub(crate) fn new(
        hosting: Hosting,
        monitor: Arc<StoreMonitor>,
        retention: Arc<RetentionClock>,
    ) -> HostingContext {
        HostingContext {
            store: hosting.store,
            policy: hosting.policy,
            monitor,
            retention,
            locks: CarryLocks::new(),
        }
    }

    /// The bytes that a space may still add; `None` if unlimited.
    pub(crate) async fn remaining_quota(
        &self,
        space: &ContentId,
    ) -> Result<Option<u64>, StoreError> {
        remaining_quota(&*self.store, &self.policy, space).await
    }

    fn policy(&self) -> &Policy {
        &self.policy
    }

    /// At most `limit` carry spaces of a shard that have pending passes, oldest first.
    pub(crate) async fn spaces_with_pending_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        let mut rows = limit;
        loop {
            let passes = self.read(self.store.changed_passes(shard, rows)).await?;
            let mut seen = BTreeSet::new();
            let spaces = passes.iter().map(|pass| pass.carry_space);
            let spaces: Vec<_> = spaces
                .filter(|space| seen.insert(*space))
                .take(limit)
                .collect();
            if passes.len() < rows || spaces.len() == limit {
                return Ok(spaces);
            }
            // One space's passes can fill a page, and must not hide the other spaces.
            rows *= 8;
        }
    }

    /// Reports the result to the monitor, because the hosting store has no middleware.
    async fn monitored<T>(
        &self,
        kind: OperationKind,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let result = operation.await;
        self.monitor.record(kind, &result);
        result
    }

    async fn read<T>(
        &self,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.monitored(OperationKind::Read, operation).await
    }

    async fn write<T>(
        &self,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.monitored(OperationKind::Space, operation).await
    }
}

/// Whether a commit in a carry space may change the effect of its passes.
pub(crate) fn may_change_passes(batch: &Batch) -> bool {
    let is_relevant = |row: &VersionRow| {
        row.collection == PASSES || is_access_collection(&row.collection.as_str().into())
    };
    // A filled-in body does not name its collection, so it may belong to a pass.
    !batch.add_bodies.is_empty() || batch.inserts.iter().any(is_relevant)
}

/// Applies the pending passes of a carry space, so that the spaces they name are served.
///
/// # Errors
/// If the store fails. The remaining passes stay pending.
pub(crate) async fn apply_passes(
    shared: &Arc<Shared>,
    lease: Lease,
    carry_space: ContentId,
) -> Result<(), StoreError> {
    let Some(hosting) = &shared.hosting else {
        return Ok(());
    };
    let reader = PassReader::new(shared, hosting);
    let retries = shared.queues.passes.spaces().clone();
    // Spawned, so that no lock or transaction waits for the caller to be polled.
    let applied = tokio::spawn(async move {
        let applied = reader.apply_pending(&lease, carry_space).await;
        // The caller may be gone before it retries.
        applied.inspect_err(|_| retries.trigger(carry_space))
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
    let apply = || apply_passes(shared, lease, carry_space);
    let backoff = jobs::backoff(Duration::from_secs(1), Duration::from_secs(30));
    // Retries are unlimited, so this never returns an error.
    let _ = apply.retry(backoff).await;
}
