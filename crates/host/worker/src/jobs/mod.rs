//! The worker's background jobs, for the shards it owns.
//!
//! The database records all pending work. Periodic scans of the database, and this worker's own
//! commits, put that work into in-memory queues that are keyed by space. A job runs for several
//! spaces concurrently, but at most once at a time for each key. A slow or failing space therefore
//! occupies only one of the job's concurrent executions, and leaves the rest to other spaces.
//!
//! Each job is a struct of the handles it uses. To add a job that runs per space, implement
//! `scan::SpaceJob`, add its queue to [`Queues`] and to `Queues::scan`, and start it in the
//! `start_*` function of its subject.

mod breaker;
mod compact;
mod control;
mod copy_files;
mod flush;
mod gc;
mod handles;
mod lag;
mod metadata;
mod orphans;
mod passes;
mod pause;
mod queues;
mod read_barrier;
mod repair;
mod restore;
mod scan;
mod scrub;
mod suspensions;

pub use gc::deletion_failure;

use std::sync::Arc;

use jobs::{Job, Queue, Runner};
use store::{RetentionClock, Store};
use tokio::time::{Duration, timeout};

use crate::accounts::{Accounts, UsageThreshold};
use crate::database::StoreMonitor;
use crate::metrics::WorkerMetrics;

use breaker::CircuitBreaker;
use compact::Compactor;
use control::{MaintenanceRequests, Outbox};
use copy_files::FileCopier;
use flush::{Flusher, SegmentCounter};
use gc::GarbageCollector;
pub(crate) use handles::{CommonHandles, HostingHandles, SyncHandles};
use metadata::{MetadataBackup, MetadataRepair};
use orphans::OrphanCollector;
pub(crate) use pause::Pause;
pub(crate) use queues::Queues;
use repair::Repairer;
use restore::Restorer;
use scrub::Scrubber;
use suspensions::Suspender;

/// How long shutdown waits for running compaction and deletion steps before cancelling them.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// How often disk space is reclaimed, which bounds how long deleted contents stay in SQLite's
/// files.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(15);

/// The upper limit on the circuit breaker's cooldown. After the bucket is found to be down, backups
/// fail at once during the cooldown, and then the bucket is tested again.
const MAX_BREAKER_COOLDOWN: Duration = Duration::from_secs(10);

/// The two groups of jobs, which stop at different times.
struct Runners {
    /// Runs the jobs that must continue during shutdown, until the worker's last flush has
    /// finished.
    backup: Runner,
    maintenance: Runner,
}

/// The running jobs. Dropping this value cancels them.
pub(crate) struct Jobs {
    runners: Runners,
    flusher: Arc<Flusher>,
    pause: Arc<Pause>,
    accounts: Arc<Accounts>,
}

impl Jobs {
    /// Reads the outbox once and starts the jobs. Call this before any space opens. Otherwise a
    /// change that was left in the outbox from before the start could needlessly disconnect that
    /// space's peers.
    pub(crate) async fn start(
        common: &CommonHandles,
        sync: &SyncHandles,
        hosting: Option<HostingHandles>,
    ) -> Jobs {
        let metrics = &common.metrics;
        let runners = Runners {
            backup: Runner::new(metrics.jobs.clone()),
            maintenance: Runner::new(metrics.jobs.clone()),
        };
        start_sync(&runners, common, sync).await;
        let flusher = start_backup(&runners, common, sync);
        let restorer = start_repair(&runners.maintenance, common, sync);
        start_hosting(&runners, common, hosting, restorer);
        spawn_retention_clock(&runners.maintenance, common.retention.clone(), metrics);
        Jobs {
            runners,
            flusher,
            pause: common.pause.clone(),
            accounts: common.accounts.clone(),
        }
    }

    /// Starts two periodic jobs. One probes the database on behalf of `monitor`, and the other
    /// reclaims the database's disk space. `store` must be a handle without the monitor's
    /// middleware.
    pub(crate) fn spawn_database_jobs(&self, monitor: Arc<StoreMonitor>, store: Arc<Store>) {
        self.runners.maintenance.spawn_periodic(
            Job::new("reclaim_disk"),
            RECLAIM_INTERVAL,
            Arc::clone(&store),
            |store| async move { Ok(store.reclaim_disk().await?) },
        );
        self.runners.maintenance.spawn_periodic(
            Job::new("database_probe"),
            monitor.probe_interval(),
            (monitor, store),
            |(monitor, store)| async move {
                monitor.probe(&store).await;
                Ok(())
            },
        );
    }

    /// Stops the jobs that the worker's last flush at shutdown does not need. Calling this again is
    /// harmless.
    pub(crate) async fn stop_maintenance(&self) {
        let _ = timeout(SHUTDOWN_GRACE, self.pause.shut_down()).await;
        self.runners.maintenance.stop().await;
        let _ = timeout(
            SHUTDOWN_GRACE,
            self.accounts.record_usage(UsageThreshold::Any),
        )
        .await;
    }

    /// Backs up everything committed so far, and returns whether that succeeded.
    pub(crate) async fn flush_all(&self) -> bool {
        self.flusher.flush_all().await
    }

    pub(crate) async fn stop_backups(&self) {
        self.runners.backup.stop().await;
    }
}

/// Starts the jobs that serve open spaces and their sockets.
async fn start_sync(runners: &Runners, common: &CommonHandles, sync: &SyncHandles) {
    let queues = &common.queues;
    let outbox = Outbox {
        store: common.store.clone(),
        worker: common.worker,
        open_spaces: sync.open_spaces.clone(),
        parked: sync.parked.clone(),
        router: sync.router.clone(),
        disconnects: Queue::default(),
        metadata: queues.metadata.clone(),
        restore: queues.restore.clone(),
        delete_space: queues.delete_space.clone(),
        passes: queues.passes.clone(),
        suspend: queues.suspend.clone(),
    };

    // Ignore a failure: the outbox job reads the outbox again once it has started.
    let _ = outbox.read().await;
    let runner = &runners.maintenance;
    outbox.spawn(runner, &queues.outbox);
    sync.parked.spawn(runner, common.config.idle_timeout);
    common
        .accounts
        .spawn(runner, common.worker, sync.parked.clone());
    sync.connections.spawn(&runners.backup);
}

/// Starts the jobs that apply passes and suspensions, record users and expire orphaned spaces.
fn start_hosting(
    runners: &Runners,
    common: &CommonHandles,
    hosting: Option<HostingHandles>,
    restorer: Arc<Restorer>,
) {
    let queues = &common.queues;
    let runner = &runners.maintenance;
    let orphans = OrphanCollector {
        hosting: hosting.as_ref().map(|hosting| hosting.context.clone()),
        leases: common.leases.clone(),
        locks: common.locks.clone(),
        pause: common.pause.clone(),
        interval: scan::scan_interval(common.config.compact_after),
        space_deletions: queues.delete_space.clone(),
        log: common.metrics.deletions.clone(),
    };
    orphans.spawn(runner, &queues.expire, &queues.strip);

    if let Some(hosting) = hosting {
        let passes = Arc::clone(&hosting.passes);
        let suspender = Arc::new(Suspender { restorer, passes });
        queues.suspend.spawn(runner, &common.leases, suspender);
        queues.passes.spawn(runner, &common.leases, hosting.passes);
        hosting.users.spawn(&runners.backup);
    }
}

/// Starts the jobs that write to the bucket, compact it and delete from it.
fn start_backup(runners: &Runners, common: &CommonHandles, sync: &SyncHandles) -> Arc<Flusher> {
    let config = &common.config;
    let queues = &common.queues;
    let runner = &runners.backup;
    let segments = SegmentCounter::new(common.metrics.segments_written.clone());
    let cooldown = config.flush_after.min(MAX_BREAKER_COOLDOWN);
    let breaker = Arc::new(CircuitBreaker::new(common.bucket.clone(), cooldown));
    let flusher = Arc::new(Flusher {
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        leases: common.leases.clone(),
        locks: common.locks.clone(),
        breaker: breaker.clone(),
        policy: config.flush_policy(),
        queue: queues.flush.clone(),
        metadata_backups: queues.metadata.spaces(),
        segments: segments.clone(),
        damage: queues.damage(),
    });
    flusher.spawn(runner);
    let repairs = MetadataRepair::spawn(
        runner,
        common.store.clone(),
        common.leases.clone(),
        config.max_request_delay,
        queues.metadata.spaces(),
    );
    let metadata = MetadataBackup {
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        locks: common.locks.clone(),
        breaker,
        repairs: repairs.clone(),
        flush_after: config.flush_after,
    };
    queues
        .metadata
        .spawn(runner, &common.leases, Arc::new(metadata));

    let runner = &runners.maintenance;
    let requests = MaintenanceRequests {
        store: common.store.clone(),
        worker: common.worker,
        leases: common.leases.clone(),
        flusher: flusher.clone(),
        pause: common.pause.clone(),
    };
    requests.spawn(runner, &queues.flush_requests);
    let compactor = Compactor {
        damage: queues.damage(),
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        locks: common.locks.clone(),
        pause: common.pause.clone(),
        retention: common.retention.clone(),
        compact_after: config.compact_after,
        segment_bytes: config.segment_bytes,
        read_barrier: read_barrier::ReadBarrier::default(),
        budget: backup::SegmentBudget::new(compact::MEMORY_SEGMENTS, config.segment_bytes as u64),
        segments,
        results: common.metrics.compactions.clone(),
    };
    queues
        .compact
        .spawn(runner, &common.leases, Arc::new(compactor));
    let gc = GarbageCollector {
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        leases: common.leases.clone(),
        locks: common.locks.clone(),
        pause: common.pause.clone(),
        retention: common.retention.clone(),
        router: sync.router.clone(),
        repairs,
        damage: queues.damage(),
        compact_after: config.compact_after,
        spaces: queues.delete_space.clone(),
        files: queues.delete_files.clone(),
    };
    gc.spawn(runner, &queues.expire_uploads);
    lag::spawn(
        runner,
        common.store.clone(),
        common.leases.clone(),
        config,
        &common.metrics,
    );
    flusher
}

/// Starts the jobs that find missing or damaged data, and restore it from the other copy. Returns
/// the restore job.
fn start_repair(runner: &Runner, common: &CommonHandles, sync: &SyncHandles) -> Arc<Restorer> {
    let config = &common.config;
    let queues = &common.queues;
    let repairer = Arc::new(Repairer {
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        leases: common.leases.clone(),
        locks: common.locks.clone(),
        router: sync.router.clone(),
        batcher: common.batcher.clone(),
        queues: queues.clone(),
        segment_bytes: config.segment_bytes,
        results: common.metrics.scrubs.clone(),
    });
    repairer.spawn(runner);

    let copier = FileCopier {
        store: common.store.clone(),
        bucket: common.bucket.clone(),
        uploader: sync.uploader.clone(),
        budget: sync.upload_budget.clone(),
        accounts: common.accounts.clone(),
        router: sync.router.clone(),
        file_quota: config.engine.file_quota,
        interval: config.pull_interval,
        cursors: queues.copy_cursors.clone(),
        idle_runs: Default::default(),
        damaged_copies: common.metrics.damaged_file_copies.clone(),
    };
    queues
        .copy_files
        .spawn(runner, &common.leases, Arc::new(copier));

    let restorer = Arc::new(Restorer {
        store: common.store.clone(),
        bucket: common.bucket.for_bulk_jobs(),
        leases: common.leases.clone(),
        router: sync.router.clone(),
        scrubs: queues.scrub.spaces(),
    });
    queues
        .restore
        .spawn(runner, &common.leases, Arc::clone(&restorer));

    let scrubber = Scrubber {
        repairer,
        bucket: common.bucket.for_bulk_jobs(),
        interval: config.scrub_interval,
        bytes_per_second: config.scrub_rate,
        pause: common.pause.clone(),
        seen_request: 0.into(),
        listings: Queue::default(),
        oldest_scrub: common.metrics.oldest_scrub.clone(),
    };
    scrubber.spawn(runner, config.lease);
    restorer
}

/// Advances the retention clock periodically.
fn spawn_retention_clock(runner: &Runner, clock: Arc<RetentionClock>, metrics: &WorkerMetrics) {
    runner.spawn_periodic(
        Job::new("clock"),
        RetentionClock::TICK,
        (clock, metrics.clock_lag.clone()),
        |(clock, lag)| async move {
            lag.set(clock.read().await?.lag().try_into()?);
            Ok(())
        },
    );
}
