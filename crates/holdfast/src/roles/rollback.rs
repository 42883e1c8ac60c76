//! How a host responds to a database rollback.
//!
//! It recovers only at start-up, before any task runs. A running host restarts within its process,
//! which discards every cache and makes every device reconnect and reconcile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable};
use bucket::{Bucket, FlushError};
use instrumentation::Registry;
use prometheus::IntCounter;
use store::{Holder, Shard};

use super::{Host, HostError, LinkKind, MetricsPort, random};
use crate::config::Config;
use crate::storage::database::Database;
use crate::storage::ownership::Purpose;
use crate::storage::recovery;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A hanging bucket must not stall the monitor.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(10);

/// Why a running host cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The database lost commits. Call [`Host::restart`].
    Rollback,
    /// The host must be stopped, for this reason.
    Fatal(&'static str),
}

/// The only state that survives a restart.
#[derive(Clone)]
pub(super) struct ProcessState {
    holder: Holder,
    link: LinkKind,
    rollbacks: IntCounter,
    is_restart: bool,
    /// Whether the bucket was paused before the rollback.
    was_paused: bool,
}

impl ProcessState {
    pub(super) fn new(link: LinkKind) -> Result<ProcessState, HostError> {
        Ok(ProcessState {
            holder: Holder(random()?),
            link,
            rollbacks: IntCounter::new(
                "minca_host_database_rollbacks_total",
                "Times the database was found to have lost commits.",
            )?,
            is_restart: false,
            was_paused: false,
        })
    }

    /// Stays the same, so that a restarted host need not wait for its own leases to expire.
    pub(super) fn holder(&self) -> Holder {
        self.holder
    }

    pub(super) fn link(&self) -> LinkKind {
        self.link
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.add(self.rollbacks.clone()).map(drop)
    }

    /// A running host may find its database rolled back to before its first use.
    pub(super) fn purpose(&self) -> Purpose {
        match self.is_restart {
            true => Purpose::Restart,
            false => Purpose::Serve,
        }
    }

    /// Recovers the database if necessary. Returns the bucket with checkpoints enabled.
    pub(super) async fn recover(
        &self,
        config: &Config,
        database: &Database,
        bucket: Bucket,
    ) -> Result<Bucket, HostError> {
        let recovered = Box::pin(recovery::recover(config, database, &bucket)).await;
        if let Some(restored) = recovered.map_err(HostError::Recovery)? {
            self.rollbacks.inc_by(u64::from(!self.is_restart));
            tracing::warn!(
                spaces = restored.scheduled,
                released_spaces = restored.released,
                subscriptions = restored.restored_subscriptions,
                unreadable_documents = restored.unreadable,
                "database rollback detected: the database was older than the bucket, so spaces are \
                 being restored from it; repeat any recent suspension or bucket pause"
            );
        }
        if self.was_paused {
            database.store().control().set_paused(true).await?;
        }
        let recovery = database.recovery();
        if recovery.watermark().await?.checkpoint == 0 {
            recovery.advance_checkpoint().await?;
        }
        Ok(bucket.with_checkpoints(Arc::clone(recovery), database.is_shared()))
    }
}

impl Host {
    /// Monitors the host until it cannot continue.
    pub async fn failure(&self) -> Failure {
        let mut owned_shards = BTreeSet::new();
        loop {
            // Read first and reported last, because a rollback can also take the leases away.
            let fatal_error = self.fatal_error();
            let check = self.check_for_rollback(&mut owned_shards);
            if let Ok(Err(error)) = tokio::time::timeout(CHECK_TIMEOUT, check).await {
                // The worker reports outages.
                tracing::debug!(%error, "the rollback check failed");
            }
            if self.services.database.recovery().detector().has_tripped() {
                return Failure::Rollback;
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
    ) -> Result<(), FlushError> {
        let recovery = &**self.services.database.recovery();
        recovery.check_counters().await?;
        let shards = (0..self.services.database.store().shards()).map(Shard);
        let owned: BTreeSet<_> = shards
            .filter(|shard| {
                self.worker()
                    .is_some_and(|worker| worker.owns_shard(*shard))
            })
            .collect();
        // After a takeover, only the bucket shows whether the previous owner's commits were lost.
        if !owned.is_subset(owned_shards) && self.services.database.is_shared() {
            let status = self.services.bucket.checkpoint_status(recovery).await?;
            if status.needs_recovery() {
                status.begin_recovery(recovery).await?;
                recovery.check_counters().await?;
            }
        }
        *owned_shards = owned;
        Ok(())
    }

    /// Stops the host after [`Failure::Rollback`] and starts it again on the same addresses.
    ///
    /// # Errors
    /// [`HostError::HostKey`] if the database now belongs to another host. Other errors are retried.
    pub async fn restart(self, config: &Config) -> Result<Host, HostError> {
        tracing::error!(
            "database rollback detected: committed writes are missing; disconnecting devices, \
             discarding cached state and recovering"
        );
        let mut config = config.clone();
        config.listen = self.listening;
        let port = self.operator.metrics_port();
        config.admin_listen = self.admin_listening();
        if let Some((bound, _)) = self.link_addresses() {
            config.link.listen = bound;
        }
        let mut process = self.process.clone();
        process.is_restart = true;
        process.was_paused = self.worker().is_some_and(|worker| worker.is_paused());
        process.rollbacks.inc();
        self.stop().await;
        let should_retry = |error: &HostError| !matches!(error, HostError::HostKey(_));
        let host = Host::start_with_retry(&config, process, port, should_retry).await?;
        tracing::info!("serving again after the database rollback");
        Ok(host)
    }

    pub(super) async fn start_with_retry(
        config: &Config,
        process: ProcessState,
        port: Arc<MetricsPort>,
        should_retry: impl Fn(&HostError) -> bool,
    ) -> Result<Host, HostError> {
        let backoff = ExponentialBuilder::new()
            .with_jitter()
            .with_max_delay(MAX_RESTART_DELAY)
            .without_max_times();
        (|| Box::pin(Host::start_once(config, process.clone(), Arc::clone(&port))))
            .retry(backoff)
            .when(should_retry)
            .notify(|error, _| {
                tracing::error!(%error, "start-up failed and will be retried");
                port.set_unready(&format!("retrying the start-up: {error}"));
            })
            .await
    }
}
