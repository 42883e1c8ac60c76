//! The worker that `holdfast verify --repair` runs while no host does.
//!
//! It has the scrub and restore jobs of a host. It opens no port and publishes no settings, and it
//! neither bills, expires nor compacts anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use async_trait::async_trait;
use backup::{BackupError, HostBucket};
use billing::policy::Policy;
use bucket::BucketError;
use control_plane::billing::SubscriptionService;
use control_plane::jobs::LeaderJobs;
use instrumentation::Registry;
use jobs::{JobFailure, JobMetrics};
use parking_lot::Mutex;
use store::{Holder, Middleware, Next, Operation, ScrubStatus, StoreError, StoreResult};
use worker::{Worker, WorkerConfig, WorkerMetrics};

use crate::config::Config;
use crate::random::random;
use crate::storage::database::Database;
use crate::storage::ownership::{self, OpenMode};
use crate::storage::{host_key, recovery};
use crate::telemetry::host_name;

/// The interval of the jobs that must not become due.
const NEVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The jobs that work on the spaces of a repair, one item per space.
const SPACE_JOBS: [&str; 2] = ["scrub", "restore"];

/// The other jobs that a repair waits for.
const OTHER_JOBS: [&str; 2] = ["scrub_listing", "record_scrub"];

/// The error of each store operation whose last call failed. A space's task does not pass such
/// errors on to the job that waits for it.
#[derive(Default)]
struct StoreFailures(Mutex<BTreeMap<&'static str, StoreError>>);

#[async_trait]
impl Middleware for StoreFailures {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        let result = next.await;
        match &result {
            Ok(()) => self.0.lock().remove(operation.name),
            Err(error) => self.0.lock().insert(operation.name, error.clone()),
        };
        result
    }
}

/// A running worker without peers.
pub struct RepairWorker {
    id: Holder,
    has_recovered: bool,
    worker: Worker,
    jobs: JobMetrics,
    store_failures: Arc<StoreFailures>,
    records: Arc<SubscriptionService>,
    leader_jobs: LeaderJobs,
    _link: link::FrontEnd,
}

impl RepairWorker {
    /// Adopts the bucket if it is empty, recovers the database if it was rolled back, and starts
    /// the jobs.
    ///
    /// # Errors
    /// The database, the bucket and the host key do not belong together, or one of them cannot be
    /// used.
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
        let bucket = bucket.with_checkpoints(Arc::clone(store), database.sharing());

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
        let id = Holder(random()?);
        let metrics = WorkerMetrics::register(&Registry::new())?;
        let (link, end) = link::pair();
        let jobs = metrics.jobs.clone();
        let store_failures = Arc::new(StoreFailures::default());
        let stores = store.with_middleware(store_failures.clone()).into();
        let worker = Worker::start(settings, key.did(), id, stores, bucket, end, metrics).await?;
        Ok(RepairWorker {
            id,
            has_recovered,
            leader_jobs: LeaderJobs::start_without_hosting(
                Arc::clone(&records),
                worker.leadership(),
                jobs.clone(),
            ),
            jobs,
            store_failures,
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

    /// The errors of the failing jobs, and of the database. Empty unless a job is failing.
    pub fn failures(&self) -> Vec<String> {
        let describe = |failure: &JobFailure| format!("{} failed: {}", failure.job, failure.error);
        let mut failures: Vec<String> = self.jobs.failures().iter().map(describe).collect();
        if !failures.is_empty() {
            for error in self
                .store_failures
                .0
                .lock()
                .values()
                .map(ToString::to_string)
            {
                if !failures.iter().any(|failure| failure.contains(&error)) {
                    failures.push(error);
                }
            }
        }
        failures
    }

    /// Whether all the work that `status` still waits for is failing, and a retry cannot help.
    pub fn is_blocked(&self, status: &ScrubStatus) -> bool {
        let (jobs, items) = match status.pending_spaces {
            0 => (OTHER_JOBS, 1),
            pending => (SPACE_JOBS, pending),
        };
        let is_store_broken = self
            .store_failures
            .0
            .lock()
            .values()
            .any(is_permanent_in_store);
        let mut blocked_items = 0;
        for JobFailure { job, error } in self.jobs.failures() {
            if jobs.contains(&job) && (is_store_broken || is_permanent(&error)) {
                blocked_items += self.jobs.failing(job).unsigned_abs();
            }
        }
        blocked_items >= items
    }

    /// Hands the shards over to a host's workers, or else flushes them.
    ///
    /// # Errors
    /// The bucket lacks something that the database has committed.
    pub async fn stop(self) -> Result<()> {
        self.leader_jobs.stop().await;
        let is_complete = self.worker.stop().await && self.records.backups().flush_if_last().await;
        ensure!(
            is_complete,
            "the last flush to the bucket is incomplete; run the command again"
        );
        Ok(())
    }
}

/// Whether a job's error lasts until an operator acts.
fn is_permanent(error: &jobs::Error) -> bool {
    let (store, bucket) = match error.downcast_ref() {
        Some(BackupError::Store(error)) => (Some(error), None),
        Some(BackupError::Bucket(error)) => (None, Some(error)),
        None => (error.downcast_ref(), error.downcast_ref()),
    };
    store.is_some_and(is_permanent_in_store)
        || matches!(
            bucket,
            Some(BucketError::Denied(_) | BucketError::OtherOwner(_))
        )
}

fn is_permanent_in_store(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Corrupt(_) | StoreError::UnknownSchema { .. }
    )
}
