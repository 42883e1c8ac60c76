//! The state of a process that survives a restart of its [`Host`](super::Host).

use std::sync::Arc;

use backup::{HostBucket, LastRun};
use instrumentation::Registry;
use prometheus::IntCounter;
use store::Holder;

use super::HostError;
use super::health::StorageGauges;
use super::transport::LinkKind;
use crate::config::Config;
use crate::random::random;
use crate::storage::database::Database;
use crate::storage::ownership::OpenMode;
use crate::storage::{StorageError, recovery};

#[derive(Clone)]
pub(super) struct ProcessState {
    holder: Holder,
    link: LinkKind,
    rollbacks: IntCounter,
    storage: StorageGauges,
    last_run: LastRun,
    start: Start,
}

impl ProcessState {
    pub(super) fn new(link: LinkKind) -> Result<ProcessState, HostError> {
        Ok(ProcessState {
            holder: Holder(random().map_err(StorageError::from)?),
            link,
            rollbacks: IntCounter::new(
                "minca_host_database_rollbacks_total",
                "Times the database was found to have lost commits.",
            )?,
            storage: StorageGauges::new()?,
            last_run: LastRun::default(),
            start: Start::First,
        })
    }

    /// Counts a rollback and returns the state for the restart.
    pub(super) fn after_rollback(&self, was_paused: bool) -> ProcessState {
        self.rollbacks.inc();
        ProcessState {
            start: Start::AfterRollback { was_paused },
            ..self.clone()
        }
    }

    /// The state for a restart that no rollback has caused.
    pub(super) fn after_reload(&self) -> ProcessState {
        ProcessState {
            start: Start::First,
            ..self.clone()
        }
    }

    /// The lease holder id. It survives restarts, so that a restarted host need not wait for its
    /// own leases to expire.
    pub(super) fn holder(&self) -> Holder {
        self.holder
    }

    pub(super) fn last_run(&self) -> LastRun {
        self.last_run.clone()
    }

    pub(super) fn link(&self) -> LinkKind {
        self.link
    }

    pub(super) fn storage_gauges(&self) -> &StorageGauges {
        &self.storage
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        self.storage.register(registry)?;
        registry.add(self.rollbacks.clone()).map(drop)
    }

    /// Selects the ownership checks. A restart accepts an empty database, because a rollback may
    /// have gone back to before its first use.
    pub(super) fn purpose(&self) -> OpenMode {
        match self.start {
            Start::First => OpenMode::Serve,
            Start::AfterRollback { .. } => OpenMode::Restart,
        }
    }

    /// Recovers the database if necessary, unless it is unverified. Returns the bucket with
    /// checkpoints enabled.
    pub(super) async fn recover(
        &self,
        config: &Config,
        database: &Database,
        bucket: HostBucket,
    ) -> Result<HostBucket, StorageError> {
        let store = database.store();
        let recovered = if store.detector().is_unverified() {
            store.detector().arm(store.watermark().await?);
            Ok(None)
        } else {
            recovery::recover(config, database, &bucket).await
        };
        if let Some(restored) = recovered.map_err(StorageError::Recovery)? {
            self.rollbacks.inc_by(u64::from(self.start == Start::First));
            tracing::warn!(
                spaces = restored.scheduled,
                released_spaces = restored.released,
                subscriptions = restored.restored_subscriptions,
                unreadable_documents = restored.unreadable,
                "database rollback detected: the database was older than the bucket, so spaces are \
                 being restored from it; repeat any recent bucket pause"
            );
            if restored.failed.count > 0 {
                tracing::error!(
                    objects = restored.failed.count,
                    cause = restored.failed.listed.first().map(|object| &object.cause),
                    "the bucket fails to read some objects, so their tenants' restores are deferred; \
                     `holdfast doctor` prints their keys"
                );
            }
        }
        if let Start::AfterRollback { was_paused: true } = self.start {
            store.set_paused(true).await?;
        }
        if store.watermark().await?.checkpoint == 0 {
            store.advance_checkpoint().await?;
        }
        Ok(bucket.with_checkpoints(Arc::clone(store), database.sharing()))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Start {
    First,
    AfterRollback {
        /// Whether bucket maintenance was paused before the rollback.
        was_paused: bool,
    },
}
