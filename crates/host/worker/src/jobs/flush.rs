//! The flush job, which backs up committed versions to the bucket. The [`FlushQueue`] decides when
//! the job runs for a space, and each execution writes one segment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backup::{FlushPolicy, FlushStats, HostBucket, PendingSegment, SegmentBudget};
use clock::unix_seconds;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use instrumentation::{record_result, span};
use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use prometheus::IntCounter;
use store::{Lease, Shard, Store, StoreError};
use tokio::sync::Semaphore;
use tokio::time::{Duration, timeout};
use tracing::Instrument;

use super::breaker::CircuitBreaker;
use super::read_barrier::ReadBarrier;
use super::scan::MIN_INTERVAL;
use crate::damage::{Damage, DamageQueue};
use crate::flush_queue::{FlushQueue, FlushWork};
use crate::random::random_writer_id;
use crate::scheduling::SpaceLocks;
use crate::shards::LeaseWatch;

/// The most spaces that are flushed at once. The limit is high because concurrent flushes share
/// database transactions and checkpoints, which makes each flush cheaper. The limit also exceeds
/// the number of spaces that compaction and deletion can lock at once. Even if a flush is waiting
/// for each of those locks, there is therefore room to flush other spaces.
const CONCURRENCY: usize = 128;

/// The memory budget of all flushes together, as a multiple of the size of a full segment. A flush
/// reserves the size of a full segment while it reads from the database, so this number also limits
/// how many flushes read at once.
const MEMORY_SEGMENTS: u32 = 8;

/// The most concurrent flushes of a version that is larger than a segment. Such a version (up to 15
/// MiB) is uploaded whole, so this limit bounds memory.
const OVERSIZED_CONCURRENCY: usize = 2;

/// [`Flusher::flush_all`] gives up after this long without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of a job that writes backups.
pub(super) fn backup_job(name: &'static str, flush_after: Duration) -> Job {
    let max_backoff = flush_after.clamp(MIN_INTERVAL, Duration::from_secs(15));
    Job::new(name)
        .concurrency(MEMORY_SEGMENTS as usize)
        .backoff(Duration::from_secs(5), max_backoff)
        // This timeout is longer than the bucket client's own timeouts, so that those expire first
        // and report a more specific error.
        .timeout(Duration::from_secs(300))
}

/// Counts the segments that flushes and compactions write. A rising count shows that the bucket is
/// accepting writes.
#[derive(Clone)]
pub(super) struct SegmentCounter {
    count: Arc<AtomicU64>,
    metric: IntCounter,
}

impl SegmentCounter {
    pub(super) fn new(metric: IntCounter) -> SegmentCounter {
        SegmentCounter {
            count: Arc::default(),
            metric,
        }
    }

    pub(super) fn add(&self, segments: u64) {
        self.count.fetch_add(segments, Ordering::Relaxed);
        self.metric.inc_by(segments);
    }

    fn get(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

/// The resources that concurrent runs of the flush job share.
struct FlushResources {
    read_barrier: ReadBarrier,
    budget: SegmentBudget,
    oversized: Semaphore,
}

/// The flush job.
pub(super) struct Flusher {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) leases: LeaseWatch,
    pub(super) locks: SpaceLocks,
    pub(super) breaker: Arc<CircuitBreaker>,
    pub(super) policy: FlushPolicy,
    pub(super) queue: Arc<FlushQueue>,
    pub(super) metadata_backups: Queue<ContentId>,
    pub(super) segments: SegmentCounter,
    pub(super) damage: DamageQueue,
}

impl Flusher {
    pub(super) fn spawn(self: &Arc<Self>, runner: &Runner) {
        let job = backup_job("flush", self.policy.max_age).concurrency(CONCURRENCY);
        let context = (
            Arc::clone(self),
            Arc::new(FlushResources {
                read_barrier: ReadBarrier::default(),
                budget: SegmentBudget::new(MEMORY_SEGMENTS, self.policy.max_bytes),
                oversized: Semaphore::new(OVERSIZED_CONCURRENCY),
            }),
        );
        runner.spawn(
            job,
            self.queue.spaces(),
            context,
            |(flusher, resources), space| async move { flusher.flush(space, &resources).await },
        );
        let job = Job::new("flush_scan");
        runner.spawn(job, self.queue.shards(), Arc::clone(self), Flusher::scan);
    }

    /// Finds a shard's spaces with unflushed versions, in case the flush queue does not know of
    /// them. Versions that the shard's previous owner left unflushed are flushed at once. If the
    /// usual flush delay restarted at every handover, repeated handovers could postpone their flush
    /// indefinitely.
    async fn scan(self: Arc<Self>, shard: Shard) -> Result<Next, Error> {
        let Some(lease) = self.leases.for_shard(shard) else {
            return Ok(Next::Done);
        };
        let spaces = self.store.spaces_to_flush(shard, usize::MAX).await?;
        let is_inherited = self.queue.mark_scanned(shard) && lease.term > 1;
        for space in spaces {
            if is_inherited {
                self.queue.expedite(space)
            } else {
                self.queue.record_commit(space, 0)
            }
        }
        Ok(Next::After(
            self.policy.max_age.max(Duration::from_secs(60)),
        ))
    }

    async fn flush(&self, space: ContentId, resources: &FlushResources) -> Result<Next, Error> {
        let queue = &self.queue;
        let _lock = self.locks.lock(space).await;
        let Some(lease) = self.leases.for_space(&space) else {
            queue.forget(space);
            return Ok(Next::Done);
        };

        let work = queue.next_work(space);
        let mut reserved = resources.budget.reserve(self.policy.max_bytes).await?;
        let mut reading = resources.read_barrier.begin();
        let backlog = self.store.flush_backlog(&space).await?;
        // A commit may have changed the space's read key. The metadata backup contains that key, so
        // trigger the job that rewrites the backup if it may be outdated.
        if backlog.is_none_or(|backlog| backlog.is_metadata_pending) {
            self.metadata_backups.trigger(space);
        }

        let Some(work) = work else {
            return Ok(queue.finish(space, 0, None));
        };

        let is_oversized =
            backlog.is_some_and(|backlog| backlog.first_bytes > self.policy.max_bytes);
        let _permit = if is_oversized {
            // Waiting for a permit to flush an oversized version may take long. Meanwhile, release
            // the reserved memory, which other flushes need. Also leave the read barrier, because
            // other flushes wait there until this one has finished reading.
            drop(reading);
            resources.budget.shrink(&mut reserved, 0);
            let permit = resources.oversized.acquire().await?;
            reading = resources.read_barrier.begin();
            Some(permit)
        } else {
            None
        };

        let on_packed = |bytes| {
            resources.budget.shrink(&mut reserved, bytes);
            reading.finish_and_wait()
        };
        let write = Box::pin(self.write_segment(&lease, space, on_packed));
        let Some(flushed) = self.leases.while_valid(lease, write).await.transpose()? else {
            // The lease expired or was lost during the write. Run the job again, which first checks
            // whether this worker still has a valid lease.
            return Ok(Next::Continue);
        };

        Ok(match work {
            FlushWork::Full(_) if flushed.has_more => queue.finish(space, flushed.bytes, None),
            FlushWork::Full(bytes) => queue.finish(space, bytes, None),
            FlushWork::Drain(mark) => {
                let mark = mark.or(backlog.map(|backlog| backlog.last));
                let is_unreached = |mark: &u64| flushed.next.is_some_and(|next| next <= *mark);
                queue.finish(space, 0, mark.filter(is_unreached))
            }
        })
    }

    /// Packs the space's next unflushed versions into a segment and writes it to the bucket. Before
    /// writing, awaits `on_packed` with the segment's size in bytes.
    async fn write_segment<F: Future<Output = ()>>(
        &self,
        lease: &Lease,
        space: ContentId,
        on_packed: impl FnOnce(u64) -> F,
    ) -> Result<FlushStats, Error> {
        let store = &*self.store;
        let bucket = &self.bucket;
        let now = unix_seconds();
        let size = self.policy.max_bytes as usize;
        let writer = random_writer_id()?;
        let report_damage = || {
            tracing::error!("damaged rows were left out of a backup");
            self.damage.trigger((space, Damage::CorruptRows));
        };

        let write = async {
            let versions = store.versions_to_flush(lease, &space, size, &report_damage);
            let segment = PendingSegment::pack(&versions.await?, size);
            on_packed(segment.bytes()).await;
            match segment
                .write(store, bucket, lease, &space, writer, now)
                .await
            {
                // The space was deleted while it was queued.
                Err(backup::BackupError::Store(StoreError::NotHosted)) => Ok(FlushStats::default()),
                result => result,
            }
        };

        let span = span!(None, "flush");
        let write = Box::pin(write.instrument(span.clone()));
        let flushed = self.breaker.call(write).await;
        let flushed = flushed.inspect_err(|_| record_result(&span, "error", true))?;
        self.segments.add(flushed.segments);
        Ok(flushed)
    }

    /// Backs up everything committed before this call, with one attempt per space. Returns false if
    /// a space's backup failed or stalled, or if a lease was paused or ended. The background jobs
    /// keep retrying whatever is left.
    pub(super) async fn flush_all(&self) -> bool {
        let leases = self.leases.current().clone();
        self.breaker.close();

        let mut runs = FuturesUnordered::new();
        for shard in self.leases.shards() {
            // The error can be discarded, because the store's middleware has already logged it.
            let Ok(backups) = self.store.pending_metadata_backups(shard, usize::MAX).await else {
                return false;
            };
            for backup in backups {
                runs.push(self.metadata_backups.run_now(backup.row.space));
            }
            let Ok(unflushed) = self.store.spaces_to_flush(shard, usize::MAX).await else {
                return false;
            };
            for space in unflushed {
                self.queue.request_drain(space);
                runs.push(self.queue.spaces().run_now(space));
            }
        }

        let mut is_complete = true;
        loop {
            let segments = self.segments.get();
            match timeout(STALL_TIMEOUT, runs.next()).await {
                Ok(None) => break,
                Ok(Some(true)) => {}
                // If the whole bucket is down, do not wait for each space to fail in turn.
                Ok(Some(false)) if self.breaker.outage().is_some() => return false,
                Ok(Some(false)) => is_complete = false,
                Err(_) if self.segments.get() > segments => {}
                Err(_) => {
                    tracing::warn!(
                        pending = runs.len(),
                        "flush is making no progress; check the bucket"
                    );
                    return false;
                }
            }
        }
        is_complete && self.leases.current().is_uninterrupted_since(&leases)
    }
}
