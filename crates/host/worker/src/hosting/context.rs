//! Shared dependencies of the hosting code: its store, policy and retention clock.

use std::sync::Arc;

use billing::document::BucketSecret;
use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;
use store::{Deletion, DeletionPermit, OperationKind, RetentionClock, Store, StoreError};

use crate::database::StoreMonitor;

/// The dependencies for hosting spaces on behalf of subscriptions.
pub struct Hosting {
    /// The store for subscriptions and passes. It must use the same database as the store in which
    /// the worker keeps its spaces.
    pub store: Arc<Store>,
    /// Requirements and quotas for carry spaces.
    pub policy: SharedPolicy,
    /// The key with which account and session ids are hashed when writers and readers are counted
    /// for the shared-space limit.
    pub secret: Arc<BucketSecret>,
}

/// The store and policy of [`Hosting`], together with the outage monitor and the retention clock.
pub(crate) struct HostingContext {
    store: Arc<Store>,
    policy: SharedPolicy,
    monitor: Arc<StoreMonitor>,
    retention: Arc<RetentionClock>,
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
        }
    }

    /// Returns the store. Wrap each store call in [`HostingContext::read`] or
    /// [`HostingContext::write`], so that the outage monitor sees the result.
    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    pub(super) fn policy(&self) -> Arc<Policy> {
        self.policy.get()
    }

    /// The current time, in Unix seconds.
    pub(super) fn now(&self) -> u64 {
        self.retention.deadline(0)
    }

    /// The end of the retention period of a reference that ends now, in Unix seconds.
    pub(super) fn retention_deadline(&self) -> u64 {
        self.policy.get().deletion_date(self.now())
    }

    /// Returns a permit to delete expired data, and the time with which to compare retention
    /// deadlines, in Unix seconds. Returns `None` while nothing may expire.
    pub(super) async fn expiry_permit(&self) -> Result<Option<(DeletionPermit, u64)>, StoreError> {
        let clock = self.retention.read().await?;
        let permit = self
            .read(self.store.permit(Deletion::Expiry(clock)))
            .await?;
        Ok(permit.ok().map(|permit| (permit, clock.trusted())))
    }

    /// Awaits `operation` and reports its result to the outage monitor. The hosting store has no
    /// middleware that would do so.
    async fn monitored<T>(
        &self,
        kind: OperationKind,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let result = operation.await;
        self.monitor.record(kind, &result);
        result
    }

    pub(super) async fn read<T>(
        &self,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.monitored(OperationKind::Read, operation).await
    }

    pub(super) async fn write<T>(
        &self,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.monitored(OperationKind::Space, operation).await
    }
}
