//! How a host responds when its database turns out to be stale, or can be verified at last.
//!
//! It recovers only at start-up, before any task runs. A running host restarts within its process,
//! which discards every cache and makes every device reconnect and reconcile.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use backup::BackupError;
use futures::future::BoxFuture;
use prometheus::IntGauge;
use store::{Shard, Store};

use super::bucket_access::is_bucket_failure;
use super::operator::OperatorPorts;
use super::services::Services;
use super::{Host, HostError};
use crate::config::Config;
use crate::storage::ownership::{self, OpenMode};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A hanging bucket must not stall the monitor.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a running host cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The database lost commits, another installation owns the bucket, or the bucket has returned
    /// after a start without it. Call [`Host::restart`].
    Stale,
    /// The host must be stopped, for this reason.
    Fatal(&'static str),
}

/// Shows in the status and in `gauge` that a starting process waits for a recovery. The database
/// has that state, so it does not matter which process runs the recovery.
pub(super) async fn report_recovery(
    store: Arc<Store>,
    operator: &OperatorPorts,
    gauge: &IntGauge,
) -> Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // The start-up itself reports a failure of the database.
        if let Ok(watermark) = store.watermark().await {
            gauge.set(watermark.is_recovering.into());
            if watermark.is_recovering {
                operator.set_unready("recovering the database from the bucket");
            }
        }
    }
}

impl Host {
    /// Monitors the host until it cannot continue.
    pub async fn failure(&self, config: &Config) -> Failure {
        tokio::select! {
            failure = self.poll_for_failure() => failure,
            () = self.until_verifiable(config) => Failure::Stale,
        }
    }

    /// Returns once a start would no longer leave the database unverified. Never returns if it is
    /// verified.
    async fn until_verifiable(&self, config: &Config) {
        let Services {
            database,
            bucket,
            guard,
            ..
        } = &self.services;
        if !database.store().detector().is_unverified() {
            return std::future::pending().await;
        }
        let inspect = || ownership::inspect(config, database, bucket, guard, OpenMode::Serve);
        while inspect()
            .await
            .is_err_and(|error| is_bucket_failure(&error) || error.is_outage())
        {
            tokio::time::sleep(config.lease_ttl / 3).await;
        }
        tracing::info!(
            "the bucket has returned; reconnecting devices to compare the database with it"
        );
    }

    async fn poll_for_failure(&self) -> Failure {
        let mut owned_shards = BTreeSet::new();
        loop {
            // Read before the rollback check but reported after it, because a rollback can also
            // cause the loss of the leases.
            let fatal_error = self.fatal_error();
            let check = self.check_for_rollback(&mut owned_shards);
            if let Ok(Err(error)) = tokio::time::timeout(CHECK_TIMEOUT, check).await {
                // The worker reports outages.
                tracing::debug!(%error, "the rollback check failed");
            }
            if self.services.guard.is_lost() {
                tracing::error!("another installation has taken over the bucket; restarting");
                return Failure::Stale;
            }
            if self.services.database.store().detector().has_tripped() {
                return Failure::Stale;
            }
            if let Some(reason) = fatal_error {
                return Failure::Fatal(reason);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_for_rollback(
        &self,
        owned_shards: &mut BTreeSet<Shard>,
    ) -> Result<(), BackupError> {
        let recovery = &**self.services.database.store();
        recovery.check_counters().await?;
        let shards = (0..self.services.database.store().shards()).map(Shard);
        let owned: BTreeSet<_> = shards
            .filter(|shard| {
                self.worker()
                    .is_some_and(|worker| worker.owns_shard(*shard))
            })
            .collect();
        // After a takeover, only the bucket shows whether the previous owner's commits were lost.
        if !owned.is_subset(owned_shards)
            && self.services.database.is_shared()
            && !recovery.detector().is_unverified()
        {
            let status = self.services.bucket.repair_checkpoints(recovery).await?;
            if status.needs_recovery() {
                status.begin_recovery(recovery).await?;
                recovery.check_counters().await?;
            }
        }
        *owned_shards = owned;
        Ok(())
    }

    /// Stops the host after [`Failure::Stale`] and starts it again on the same addresses.
    ///
    /// # Errors
    /// [`StorageError::HostKey`](crate::storage::StorageError::HostKey) if the database now belongs
    /// to another host. Other errors are retried.
    pub fn restart(self, config: &Config) -> BoxFuture<'_, Result<Host, HostError>> {
        Box::pin(async move {
            if !self.services.database.store().detector().has_tripped() {
                let process = self.process.after_reload();
                return self.restart_as(config, process).await;
            }
            tracing::error!(
                "database rollback detected: committed writes are missing; disconnecting devices, \
                 discarding cached state and recovering"
            );
            let was_paused = self.worker().is_some_and(|worker| worker.is_paused());
            let process = self.process.after_rollback(was_paused);
            let host = self.restart_as(config, process).await?;
            tracing::info!("serving again after the database rollback");
            Ok(host)
        })
    }
}
