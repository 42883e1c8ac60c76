//! A process's access to the bucket: the checks at start-up, and the monitor of its health.

use std::sync::Arc;

use backup::{BucketGuard, BucketProbe, HostBucket};
use bucket::{BucketError, BucketMetrics};
use minca_record::signing::SigningKey;
use store::{BucketHealth, ClusterSnapshot, Store};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, sleep_until, timeout};

use super::health::{Health, StorageGauges};
use super::metrics::Metrics;
use super::process::ProcessState;
use crate::config::Config;
use crate::storage::StorageError;
use crate::storage::bucket::open_bucket;
use crate::storage::database::Database;
use crate::storage::host_key::KeyOrigin;
use crate::storage::ownership;

/// The interval between the reads that show whether the bucket answers. Providers charge for each.
const READ_INTERVAL: Duration = Duration::from_secs(30);

/// The bucket and the host key, which belong to the database.
pub(super) struct BucketAccess {
    /// A handle whose changes pass `guard` and write checkpoints.
    pub(super) bucket: HostBucket,
    pub(super) guard: Arc<BucketGuard>,
    pub(super) key: (SigningKey, KeyOrigin),
}

impl BucketAccess {
    /// Checks that key, database and bucket belong together, and recovers from a rollback. If the
    /// bucket fails and this installation has used it before, marks the database as unverified
    /// instead.
    pub(super) async fn open(
        config: &Config,
        process: &ProcessState,
        database: &Database,
        metrics: &Metrics,
    ) -> Result<BucketAccess, StorageError> {
        let bucket = open_bucket(config)
            .await?
            .with_metrics(metrics.bucket.clone());
        let store = database.store();
        let purpose = process.purpose();

        let guard = ownership::guard(config, database, &bucket, process.last_run())?;
        let guard = Arc::new(guard.with_counter(metrics.host.outdated_bucket.clone()));
        let watermark = store.watermark().await?;
        let has_served = watermark.checkpoint > 0 && guard.has_owned_bucket().await?;

        let inspected = ownership::inspect(config, database, &bucket, &guard, purpose).await;
        // The probe explains a misconfigured bucket best.
        if !has_served && inspected.as_ref().err().is_none_or(is_bucket_failure) {
            bucket.objects().probe().await?;
        }

        let key = match inspected {
            Err(error) if has_served && !watermark.is_recovering && is_bucket_failure(&error) => {
                tracing::error!(
                    %error,
                    "starting without the bucket: records sync, but files, backups, deletions, payments \
                     and mail wait for it"
                );
                store.detector().set_unverified();
                (
                    ownership::open_key(config, store).await?,
                    KeyOrigin::Existing,
                )
            }
            inspected => {
                inspected?;
                ownership::ensure_same_bucket(config, store, &guard).await?;
                ownership::claim(config, database, &bucket, &guard, purpose).await?
            }
        };

        let bucket = bucket.with_guard(Arc::clone(&guard));
        let bucket = process.recover(config, database, bucket).await?;
        Ok(BucketAccess { bucket, guard, key })
    }
}

/// Whether the bucket failed, as opposed to giving an answer that rules the start out.
pub(super) fn is_bucket_failure(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::Bucket(BucketError::Unavailable(_) | BucketError::Denied(_))
    )
}

/// Keeps [`Health::bucket`] and the bucket's gauge current. While all requests succeed, it only
/// reads one object per [`READ_INTERVAL`]. After a failure, it tests writes and deletions too.
pub(super) struct BucketMonitor {
    store: Arc<Store>,
    guard: Arc<BucketGuard>,
    probe: BucketProbe,
    metrics: BucketMetrics,
    gauges: StorageGauges,
    read_at: Instant,
    /// The failures that had been counted at the last test. `None` before the first.
    failures: Option<u64>,
    failed_at: Option<Instant>,
    period: Duration,
    health: watch::Sender<Health>,
}

impl BucketMonitor {
    /// Runs the first test, so that a worker without the bucket never takes shards from a better
    /// one.
    pub(super) async fn start(
        store: Arc<Store>,
        access: &BucketAccess,
        metrics: &Metrics,
        period: Duration,
        health: watch::Sender<Health>,
    ) -> BucketMonitor {
        let guard = Arc::clone(&access.guard);
        let probe = BucketProbe::new(access.bucket.clone());
        let mut monitor = BucketMonitor {
            store,
            guard,
            probe,
            metrics: metrics.bucket.clone(),
            gauges: metrics.storage.clone(),
            read_at: Instant::now(),
            failures: None,
            failed_at: None,
            period,
            health,
        };
        monitor.update().await;
        monitor
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        let guard = Arc::clone(&self.guard);
        let interval = self.period / 3;
        let maintain = async {
            loop {
                let last_call = Instant::now();
                sleep_until(last_call + interval).await;
                // A failed request starts a test, which reports the cause.
                let _ = guard.maintain(last_call).await;
            }
        };
        let test = async {
            let mut started_at = Instant::now();
            loop {
                sleep_until(started_at + interval).await;
                started_at = Instant::now();
                self.update().await;
            }
        };
        tokio::join!(maintain, test);
    }

    async fn update(&mut self) {
        // A write to the bucket queries the database first. Without the database, only a read can
        // show whether the bucket works.
        let Some(cluster) = self.read_cluster().await else {
            return self.update_gauge_by_reading().await;
        };

        let was_failing = matches!(self.health.borrow().bucket, BucketHealth::Failing(_));
        // One passed test does not show that a bucket with random errors works.
        let is_in_doubt = self
            .failed_at
            .is_some_and(|at| at.elapsed() < 2 * self.period);
        // A process that cannot use the bucket needs to know whether this one does better.
        let is_compared = cluster
            .processes
            .iter()
            .any(|(_, report)| matches!(report.bucket, BucketHealth::Failing(_)));

        let mut next = BucketHealth::Unknown;
        if was_failing
            || is_in_doubt
            || is_compared
            || self.failures != Some(self.metrics.failures())
            || (self.read_at.elapsed() >= READ_INTERVAL && !self.can_read().await)
        {
            next = match timeout(self.period / 2, self.probe.run()).await {
                Ok(Ok(())) if is_in_doubt => BucketHealth::Unknown,
                Ok(Ok(())) => BucketHealth::Working,
                Ok(Err(BucketError::Checkpoint(_))) => return self.update_gauge_by_reading().await,
                Ok(Err(error)) => BucketHealth::Failing(error.to_string()),
                Err(_) if self.read_cluster().await.is_none() => {
                    return self.update_gauge_by_reading().await;
                }
                Err(_) => BucketHealth::Failing("requests to the bucket time out".to_owned()),
            };
            self.failures = Some(self.metrics.failures());
        }

        self.gauges
            .set_bucket(!matches!(next, BucketHealth::Failing(_)));
        if let BucketHealth::Failing(error) = &next {
            if !is_in_doubt {
                tracing::warn!(error, "this process cannot use the bucket");
            }
            self.failed_at = Some(Instant::now());
        } else if !is_in_doubt && self.failed_at.take().is_some() {
            tracing::info!("this process can use the bucket again");
        }
        self.health
            .send_if_modified(|health| std::mem::replace(&mut health.bucket, next.clone()) != next);
    }

    async fn update_gauge_by_reading(&mut self) {
        let can_read = self.can_read().await;
        self.gauges.set_bucket(can_read);
    }

    async fn can_read(&mut self) -> bool {
        self.read_at = Instant::now();
        let read = timeout(self.period / 2, self.probe.read()).await;
        matches!(read, Ok(Ok(())))
    }

    /// Returns `None` if the database fails or does not answer.
    async fn read_cluster(&self) -> Option<ClusterSnapshot> {
        let snapshot = timeout(self.period / 3, self.store.cluster_snapshot()).await;
        snapshot.ok()?.ok()
    }
}
