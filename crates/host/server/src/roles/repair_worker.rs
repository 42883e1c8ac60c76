//! The worker that `holdfast verify --repair` runs while no host does.
//!
//! It has the scrub and restore jobs of a host. It opens no port and publishes no settings, and it neither
//! bills, expires nor compacts anything.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use backup::HostBucket;
use control_plane::hosting::{LeaderJobs, SubscriptionService};
use instrumentation::Registry;
use minca_hosting::policy::Policy;
use store::Holder;
use worker::{Worker, WorkerConfig, WorkerMetrics};

use super::membership::host_name;
use crate::config::Config;
use crate::random::random;
use crate::storage::database::Database;
use crate::storage::ownership::{self, OpenMode};
use crate::storage::{host_key, recovery};

/// The interval of the jobs that must not become due.
const NEVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A running worker without peers.
pub struct RepairWorker {
    id: Holder,
    has_recovered: bool,
    worker: Worker,
    records: Arc<SubscriptionService>,
    leader_jobs: LeaderJobs,
    _link: link::FrontEnd,
}

impl RepairWorker {
    /// Adopts the bucket if it is empty, recovers the database if it was rolled back, and starts the jobs.
    ///
    /// # Errors
    /// The database, the bucket and the host key do not belong together, or one of them cannot be used.
    pub async fn start(
        config: &Config,
        database: &Database,
        bucket: HostBucket,
    ) -> Result<RepairWorker> {
        let store = database.store();
        let (guard, key) = ownership::open(config, database, &bucket, OpenMode::Verify).await?;
        let bucket = bucket.with_guard(Arc::new(guard));
        // Repairs that are based on stale rows would damage the bucket.
        let has_recovered = recovery::recover(config, database, &bucket)
            .await?
            .is_some();
        let bucket = bucket.with_checkpoints(Arc::clone(store), database.is_shared());

        let secret = host_key::read_bucket_secret(&config.host_key_file())?;
        let policy = config.hosting()?.unwrap_or_else(Policy::paid);
        let records = SubscriptionService::new(
            Arc::clone(store),
            bucket.clone(),
            secret,
            policy,
            clock::unix_seconds,
        );
        let records = Arc::new(records.with_scrub_interval(NEVER));
        let settings = WorkerConfig {
            name: host_name(),
            scrub_rate: u64::MAX,
            scrub_interval: NEVER,
            compact_after: NEVER,
            pull_interval: None,
            ..config.worker()
        };
        let (id, metrics) = (
            Holder(random()?),
            WorkerMetrics::register(&Registry::new())?,
        );
        let ((link, end), jobs) = (link::pair(), metrics.jobs.clone());
        let stores = Arc::clone(store).into();
        let worker = Worker::start(settings, key.did(), id, stores, bucket, end, metrics).await?;
        Ok(RepairWorker {
            id,
            has_recovered,
            leader_jobs: LeaderJobs::start_without_hosting(
                Arc::clone(&records),
                worker.leadership(),
                jobs,
            ),
            worker,
            records,
            _link: link,
        })
    }

    /// The id under which the worker is registered.
    pub fn id(&self) -> Holder {
        self.id
    }

    /// Whether the database was older than the bucket.
    pub fn has_recovered(&self) -> bool {
        self.has_recovered
    }

    /// Hands the shards over to a host's workers, or else flushes them.
    ///
    /// # Errors
    /// The bucket lacks something that the database has committed.
    pub async fn stop(self) -> Result<()> {
        self.leader_jobs.stop().await;
        let is_complete = self.worker.stop().await && self.records.flush_if_last().await;
        ensure!(
            is_complete,
            "the last flush to the bucket is incomplete; run the command again"
        );
        Ok(())
    }
}
