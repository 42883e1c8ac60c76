//! The worker's background jobs, for the shards it owns.
//!
//! The database records all pending work. Periodic scans of the database, and this worker's own commits,
//! put that work into in-memory queues that are keyed by space. A job runs for several spaces concurrently,
//! but at most once at a time for each key. A slow or failing space therefore occupies only one of the
//! job's concurrent executions, and leaves the rest to other spaces.
//!
//! Each job is a struct of the handles it uses. To add a job that runs per space, implement
//! `scan::SpaceJob`, add its queue to [`Queues`] and to `Queues::scan`, and start it in [`Jobs::start`].

mod breaker;
mod budget;
mod compact;
mod control;
mod copy_files;
mod flush;
mod gc;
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

use std::sync::Arc;

use backup::HostBucket;
use jobs::{Job, Queue, Runner};
use store::{Holder, RetentionClock, Store};
use tokio::time::{Duration, timeout};

use crate::accounts::{Accounts, UploadBudget, UsageThreshold};
use crate::batcher::Batcher;
use crate::config::WorkerConfig;
use crate::connection::RouterHandle;
use crate::database::StoreMonitor;
use crate::files::Uploader;
use crate::hosting::{HostingContext, PassApplier, UserRecorder};
use crate::last_connections::LastConnections;
use crate::metrics::WorkerMetrics;
use crate::parked::ParkedSockets;
use crate::shards::LeaseWatch;
use crate::space::OpenSpaces;

use crate::scheduling::SpaceLocks;
use breaker::CircuitBreaker;
use compact::Compactor;
use control::{MaintenanceRequests, Outbox};
use copy_files::FileCopier;
use flush::{Flusher, SegmentCounter};
use gc::GarbageCollector;
use metadata::{MetadataBackup, MetadataRepair};
use orphans::OrphanCollector;
pub(crate) use pause::Pause;
pub(crate) use queues::Queues;
use repair::Repairer;
use restore::Restorer;
use scrub::Scrubber;

/// How long shutdown waits for running compaction and deletion steps before cancelling them.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// How often disk space is reclaimed, which bounds how long deleted contents stay in SQLite's files.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(15);

/// The upper limit on the circuit breaker's cooldown. After the bucket is found to be down, backups fail at
/// once during the cooldown, and then the bucket is tested again.
const MAX_BREAKER_COOLDOWN: Duration = Duration::from_secs(10);

/// The arguments of [`Jobs::start`], which distributes them among the jobs.
pub(crate) struct JobSetup {
    pub(crate) worker: Holder,
    pub(crate) store: Arc<Store>,
    pub(crate) bucket: HostBucket,
    pub(crate) leases: LeaseWatch,
    pub(crate) queues: Queues,
    pub(crate) pause: Arc<Pause>,
    pub(crate) retention: Arc<RetentionClock>,
    pub(crate) router: RouterHandle,
    pub(crate) batcher: Batcher,
    pub(crate) open_spaces: OpenSpaces,
    pub(crate) parked: Arc<ParkedSockets>,
    pub(crate) uploader: Arc<Uploader>,
    pub(crate) upload_budget: Arc<UploadBudget>,
    pub(crate) hosting: Option<Arc<HostingContext>>,
    pub(crate) passes: Option<Arc<PassApplier>>,
    pub(crate) users: Option<Arc<UserRecorder>>,
    pub(crate) connections: Arc<LastConnections>,
    pub(crate) accounts: Arc<Accounts>,
}

/// The running jobs. Dropping this value cancels them.
pub(crate) struct Jobs {
    /// Runs the jobs that must continue during shutdown, until the worker's last flush has finished.
    backup: Runner,
    maintenance: Runner,
    flusher: Arc<Flusher>,
    pause: Arc<Pause>,
    accounts: Arc<Accounts>,
}

impl Jobs {
    /// Reads the outbox once and starts the jobs. Call this before any space opens. Otherwise a change
    /// that was left in the outbox from before the start could needlessly disconnect that space's peers.
    pub(crate) async fn start(
        setup: JobSetup,
        config: &WorkerConfig,
        metrics: &WorkerMetrics,
    ) -> Jobs {
        let JobSetup {
            worker,
            store,
            bucket,
            leases,
            queues,
            pause,
            retention,
            router,
            batcher,
            open_spaces,
            parked,
            uploader,
            upload_budget,
            hosting,
            passes,
            users,
            connections,
            accounts,
        } = setup;
        let outbox = Outbox {
            store: store.clone(),
            worker,
            open_spaces,
            parked: parked.clone(),
            router: router.clone(),
            disconnects: Queue::default(),
            metadata: queues.metadata.clone(),
            restore: queues.restore.clone(),
            delete_space: queues.delete_space.clone(),
            passes: queues.passes.clone(),
        };
        // Ignore a failure: the outbox job reads the outbox again once it has started.
        let _ = outbox.read().await;

        let backup = Runner::new(metrics.jobs.clone());
        // The jobs share one set of per-space locks, because deleting a space's objects must not overlap
        // with writing them. The flush and compaction jobs also share one counter of written segments.
        let locks = SpaceLocks::default();
        let segments = SegmentCounter::new(metrics.segments_written.clone());
        let cooldown = config.flush_after.min(MAX_BREAKER_COOLDOWN);
        let breaker = Arc::new(CircuitBreaker::new(bucket.clone(), cooldown));
        let flusher = Arc::new(Flusher {
            store: store.clone(),
            bucket: bucket.clone(),
            leases: leases.clone(),
            locks: locks.clone(),
            breaker: breaker.clone(),
            policy: config.flush_policy(),
            queue: queues.flush.clone(),
            metadata_backups: queues.metadata.spaces(),
            segments: segments.clone(),
            damage: queues.damage(),
        });
        flusher.spawn(&backup);
        connections.spawn(&backup);
        if let Some(users) = users {
            users.spawn(&backup);
        }
        let repairs = MetadataRepair::spawn(
            &backup,
            store.clone(),
            leases.clone(),
            config.max_request_delay,
            queues.metadata.spaces(),
        );
        let metadata = MetadataBackup {
            store: store.clone(),
            bucket: bucket.clone(),
            locks: locks.clone(),
            breaker,
            repairs: repairs.clone(),
            flush_after: config.flush_after,
        };
        queues.metadata.spawn(&backup, &leases, Arc::new(metadata));

        let maintenance = Runner::new(metrics.jobs.clone());
        accounts.spawn(&maintenance, worker, parked.clone());
        parked.spawn(&maintenance, config.idle_timeout);
        outbox.spawn(&maintenance, &queues.outbox);
        let requests = MaintenanceRequests {
            store: store.clone(),
            worker,
            leases: leases.clone(),
            flusher: flusher.clone(),
            pause: pause.clone(),
        };
        requests.spawn(&maintenance, &queues.flush_requests);
        let repairer = Arc::new(Repairer {
            store: store.clone(),
            bucket: bucket.clone(),
            leases: leases.clone(),
            locks: locks.clone(),
            router: router.clone(),
            batcher,
            queues: queues.clone(),
            segment_bytes: config.segment_bytes,
            results: metrics.scrubs.clone(),
        });
        repairer.spawn(&maintenance);
        let compactor = Compactor {
            damage: queues.damage(),
            store: store.clone(),
            bucket: bucket.clone(),
            locks: locks.clone(),
            pause: pause.clone(),
            retention: retention.clone(),
            compact_after: config.compact_after,
            segment_bytes: config.segment_bytes,
            read_barrier: read_barrier::ReadBarrier::default(),
            budget: budget::SegmentBudget::new(
                compact::MEMORY_SEGMENTS,
                config.segment_bytes as u64,
            ),
            segments,
            results: metrics.compactions.clone(),
        };
        queues
            .compact
            .spawn(&maintenance, &leases, Arc::new(compactor));
        let gc = GarbageCollector {
            store: store.clone(),
            bucket: bucket.clone(),
            leases: leases.clone(),
            locks: locks.clone(),
            pause: pause.clone(),
            retention: retention.clone(),
            router: router.clone(),
            repairs,
            damage: queues.damage(),
            compact_after: config.compact_after,
            spaces: queues.delete_space.clone(),
            files: queues.delete_files,
        };
        gc.spawn(&maintenance, &queues.expire_uploads);
        let copier = FileCopier {
            store: store.clone(),
            bucket: bucket.clone(),
            uploader,
            budget: upload_budget,
            accounts: accounts.clone(),
            router: router.clone(),
            file_quota: config.engine.file_quota,
            interval: config.pull_interval,
            cursors: queues.copy_cursors,
            idle_runs: Default::default(),
            damaged_copies: metrics.damaged_file_copies.clone(),
        };
        queues
            .copy_files
            .spawn(&maintenance, &leases, Arc::new(copier));
        let orphans = OrphanCollector {
            hosting,
            leases: leases.clone(),
            locks,
            pause: pause.clone(),
            interval: scan::scan_interval(config.compact_after),
            space_deletions: queues.delete_space,
            log: metrics.deletions.clone(),
        };
        orphans.spawn(&maintenance, &queues.expire, &queues.prune);
        if let Some(passes) = passes {
            queues.passes.spawn(&maintenance, &leases, passes);
        }
        let restorer = Arc::new(Restorer {
            store: store.clone(),
            leases: leases.clone(),
            router,
            scrubs: queues.scrub.spaces(),
        });
        queues.restore.spawn(&maintenance, &leases, restorer);
        let scrubber = Scrubber {
            repairer,
            interval: config.scrub_interval,
            bytes_per_second: config.scrub_rate,
            pause: pause.clone(),
            seen_request: 0.into(),
            listings: Queue::default(),
            oldest_scrub: metrics.oldest_scrub.clone(),
        };
        scrubber.spawn(&maintenance, config.lease);
        lag::spawn(&maintenance, store, leases, config, metrics);
        spawn_retention_clock(&maintenance, retention, metrics);
        Jobs {
            backup,
            maintenance,
            flusher,
            pause,
            accounts,
        }
    }

    /// Starts two periodic jobs. One probes the database on behalf of `monitor`, and the other reclaims
    /// the database's disk space. `store` must be a handle without the monitor's middleware.
    pub(crate) fn spawn_database_jobs(&self, monitor: Arc<StoreMonitor>, store: Arc<Store>) {
        self.maintenance.spawn_periodic(
            Job::new("reclaim_disk"),
            RECLAIM_INTERVAL,
            Arc::clone(&store),
            |store| async move { Ok(store.reclaim_disk().await?) },
        );
        self.maintenance.spawn_periodic(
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
        self.maintenance.stop().await;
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
        self.backup.stop().await;
    }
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
