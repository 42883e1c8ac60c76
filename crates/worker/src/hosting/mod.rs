//! What a worker does for subscriptions (08 §10, §11): it reads the passes in the carry spaces of
//! its shards, and so holds what they ask for; lets go the peers of spaces that aren't held as they
//! were; and deletes what was given up long enough ago.
//!
//! What is held the store says, in the same transaction as whatever changes it. So a crash leaves
//! nothing half done: passes that weren't read are still noted as that.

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
use hosting::names::PASSES;
use hosting::policy::Policy;
use minca_record::content_id::ContentId;
use minca_record::required::is_access_collection;
use store::{HostingStore, Lease, RetentionClock, Shard, StepKind, StoreError, room_left};
use tokio::time::Duration;

use crate::database::StoreMonitor;
use crate::shared::Shared;

pub(crate) use open_spaces::OpenSpaces;
pub(crate) use orphans::{expire_orphans, prune, spaces_to_prune};
use passes::CarryLocks;
pub(crate) use passes::PassReader;

/// What a worker needs to hold spaces for subscriptions.
pub struct Hosting {
    /// Where subscriptions are kept, and what is held for them: the worker's own database.
    pub store: Arc<dyn HostingStore>,
    /// What is asked of carry spaces, and what they may take.
    pub policy: Policy,
}

/// What the tasks of a worker have in common for subscriptions.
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

    /// How many bytes a space may take beyond those it has; `None` for any.
    pub(crate) async fn remaining_quota(
        &self,
        space: &ContentId,
    ) -> Result<Option<u64>, StoreError> {
        room_left(&*self.store, &self.policy, space).await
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
            let spaces: Vec<_> = spaces.filter(|it| seen.insert(*it)).take(limit).collect();
            if passes.len() < rows || spaces.len() == limit {
                return Ok(spaces);
            }
            // One space's passes can fill a page, and must not hide the other spaces.
            rows *= 8;
        }
    }

    /// Takes a step of the store, of which the log hears like of all others.
    async fn monitored<T>(
        &self,
        kind: StepKind,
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
        self.monitored(StepKind::Read, operation).await
    }

    async fn write<T>(
        &self,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.monitored(StepKind::Space, operation).await
    }
}

/// Whether a commit in a carry space may change what its passes ask for.
pub(crate) fn may_change_passes(batch: &Batch) -> bool {
    let is_relevant = |row: &VersionRow| {
        row.collection == PASSES || is_access_collection(&row.collection.as_str().into())
    };
    // Of a body alone nobody knows here where it is.
    !batch.fill.is_empty() || batch.keep.iter().any(is_relevant)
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
