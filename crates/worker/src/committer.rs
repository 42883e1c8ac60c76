//! Group commit: batches that arrive during a commit share the next transaction.
//!
//! A transaction is fenced by one lease, so each shard has its own task.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::StoreFailure;
use engine::rows::{Batch, VersionRow};
use instrumentation::{record_result, span};
use minca_record::content_id::ContentId;
use prometheus::{Histogram, IntCounterVec};
use store::{BatchError, Lease, Shard, SpaceBatch, Store, StoreError};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tracing::{Instrument, Span};

use crate::database::to_store_failure;
use crate::flush_queue::FlushQueue;
use crate::metrics::WorkerMetrics;
use crate::shards::LeaseWatch;

/// Queued batches per shard. Each engine has at most one batch queued.
const QUEUE_CAPACITY: usize = 1_024;
/// Bounds the duration of a transaction.
const BATCHES_PER_COMMIT: usize = 64;

/// A handle to the commit tasks.
#[derive(Clone, Debug)]
pub(crate) struct Committer {
    /// Indexed by shard number.
    shards: Vec<mpsc::Sender<Command>>,
    results: IntCounterVec,
    duration: Histogram,
    versions: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Command {
    Commit {
        /// The lease under which the space was opened.
        lease: Lease,
        batch: SpaceBatch,
        span: Span,
        done: oneshot::Sender<Result<(), StoreFailure>>,
    },
    /// Replies once all earlier commands have completed.
    Settle { done: oneshot::Sender<()> },
}

impl Committer {
    /// Starts one task per shard, of which `concurrency` commit at a time. They end once all
    /// handles are dropped and their queues are empty.
    pub(crate) fn start(
        store: &Arc<dyn Store>,
        leases: &LeaseWatch,
        flush_queue: &Arc<FlushQueue>,
        concurrency: usize,
        metrics: &WorkerMetrics,
    ) -> Committer {
        let permits = Arc::new(Semaphore::new(concurrency.max(1)));
        let versions = Arc::default();
        let start = |shard| {
            let (commands, receiver) = mpsc::channel(QUEUE_CAPACITY);
            let task = Task {
                store: Arc::clone(store),
                shard: Shard(shard),
                leases: leases.clone(),
                flush_queue: Arc::clone(flush_queue),
                permits: Arc::clone(&permits),
                versions: Arc::clone(&versions),
                group_size: metrics.commit_group_size.clone(),
            };
            tokio::spawn(task.run(receiver));
            commands
        };
        let shards = (0..store.shards()).map(start).collect();
        Committer {
            shards,
            versions,
            results: metrics.commits.clone(),
            duration: metrics.commit_duration.clone(),
        }
    }

    /// Whether a shard's task has died. While this handle exists, only a panic ends one.
    pub(crate) fn has_failed(&self) -> bool {
        self.shards.iter().any(mpsc::Sender::is_closed)
    }

    /// Waits for the shard's queued batches. A space is opened only after this, because a batch
    /// from its previous task would invalidate the state just loaded.
    pub(crate) async fn settle(&self, shard: Shard) -> Result<(), StoreFailure> {
        let (done, settled) = oneshot::channel();
        self.submit(shard, Command::Settle { done }).await?;
        settled.await.map_err(|_| StoreFailure::NotOwner)
    }

    /// Versions committed since the start.
    pub(crate) fn versions_committed(&self) -> u64 {
        self.versions.load(Ordering::Relaxed)
    }

    async fn submit(&self, shard: Shard, command: Command) -> Result<(), StoreFailure> {
        let index = usize::try_from(shard.0).unwrap_or(usize::MAX);
        let commands = self.shards.get(index).ok_or(StoreFailure::NotOwner)?;
        let sent = commands.send(command).await;
        sent.map_err(|_| StoreFailure::NotOwner)
    }

    /// Commits a batch of a space that was opened under `lease`. Fails with
    /// [`StoreFailure::NotOwner`] if the lease has ended, and with [`StoreFailure::Unavailable`]
    /// while it is paused.
    pub(crate) async fn commit(
        &self,
        lease: Lease,
        space: ContentId,
        batch: Arc<Batch>,
        span: Span,
    ) -> Result<(), StoreFailure> {
        let _timer = self.duration.start_timer();
        let (done, outcome) = oneshot::channel();
        let command = Command::Commit {
            lease,
            batch: SpaceBatch { space, batch },
            span: span.clone(),
            done,
        };
        let result = match self.submit(lease.shard, command).await {
            Ok(()) => outcome.await.unwrap_or(Err(StoreFailure::NotOwner)),
            Err(failure) => Err(failure),
        };
        let label = match result {
            Ok(()) => "ok",
            Err(StoreFailure::NotOwner) => "fenced",
            Err(StoreFailure::Unavailable | StoreFailure::Conflict) => "error",
        };
        self.results.with_label_values(&[label]).inc();
        record_result(&span, label, label == "error");
        result
    }
}

/// Commits the batches of one shard.
struct Task {
    store: Arc<dyn Store>,
    shard: Shard,
    leases: LeaseWatch,
    flush_queue: Arc<FlushQueue>,
    /// Limits concurrent commits across shards.
    permits: Arc<Semaphore>,
    group_size: Histogram,
    versions: Arc<AtomicU64>,
}

impl Task {
    async fn run(self, mut commands: mpsc::Receiver<Command>) {
        let mut group = Vec::new();
        while commands.recv_many(&mut group, BATCHES_PER_COMMIT).await > 0 {
            // Cannot fail, because the semaphore is never closed.
            let permit = self.permits.acquire().await;
            // Include the batches that arrived while waiting for the permit.
            while group.len() < BATCHES_PER_COMMIT
                && let Ok(command) = commands.try_recv()
            {
                group.push(command);
            }
            let mut batches = Vec::new();
            let mut committed = Vec::new();
            let mut spans = Vec::new();
            let mut settled = Vec::new();
            let current = self.leases.for_shard(self.shard);
            for command in group.drain(..) {
                match command {
                    Command::Commit {
                        lease,
                        batch,
                        span,
                        done,
                    } if current == Some(lease) => {
                        batches.push(batch);
                        committed.push(done);
                        spans.push(span);
                    }
                    Command::Commit { lease, done, .. } => {
                        let is_paused = self.leases.current().contains(&lease);
                        let _ = done.send(Err(match is_paused {
                            true => StoreFailure::Unavailable,
                            false => StoreFailure::NotOwner,
                        }));
                    }
                    Command::Settle { done } => settled.push(done),
                }
            }
            if let Some(lease) = current {
                let outcomes = self.commit(lease, &batches, spans).await;
                for (done, outcome) in committed.into_iter().zip(outcomes) {
                    // A dropped engine reloads its state when the space reopens.
                    let _ = done.send(outcome);
                }
            }
            drop(permit);
            for done in settled {
                let _ = done.send(());
            }
        }
    }

    /// Commits and schedules the flush, even if the submitting spaces have closed.
    async fn commit(
        &self,
        lease: Lease,
        batches: &[SpaceBatch],
        spans: Vec<Span>,
    ) -> Vec<Result<(), StoreFailure>> {
        if batches.is_empty() {
            return Vec::new();
        }
        self.group_size.observe(batches.len() as f64);
        // A span has one parent, so the other commits link to it.
        let span = span!(
            spans.first().and_then(Span::id),
            "group_commit",
            commits = batches.len()
        );
        for other in spans.iter().skip(1) {
            other.follows_from(&span);
        }
        let (store, to_commit) = (Arc::clone(&self.store), batches.to_vec());
        let commit = async move { store.commit(&lease, &to_commit).await };
        // Spawned, so that a panic does not end the shard's task.
        let outcome = tokio::spawn(commit.instrument(span))
            .await
            .unwrap_or_else(|error| {
                tracing::error!(panicked = error.is_panic(), "a commit task failed");
                Err(StoreError::Unavailable("the commit panicked".to_owned()))
            });
        match outcome {
            Ok(outcomes) => {
                for (batch, outcome) in batches.iter().zip(&outcomes) {
                    if outcome.is_ok() {
                        let count = batch.batch.inserts.len() as u64;
                        self.versions.fetch_add(count, Ordering::Relaxed);
                        self.flush_queue
                            .record_commit(batch.space, backlog_bytes(&batch.batch));
                    }
                }
                outcomes
                    .into_iter()
                    .map(|outcome| outcome.map_err(batch_failure))
                    .collect()
            }
            Err(error) => {
                let failure = to_store_failure(error);
                if failure == StoreFailure::Unavailable {
                    // The commit may have succeeded, and an empty flush is cheap.
                    for batch in batches {
                        self.flush_queue
                            .record_commit(batch.space, backlog_bytes(&batch.batch));
                    }
                }
                vec![Err(failure); batches.len()]
            }
        }
    }
}

/// The bytes that a batch adds to the flush backlog.
fn backlog_bytes(batch: &Batch) -> u64 {
    let inserted = batch.inserts.iter();
    let inserted = inserted.filter(|row| !batch.in_bucket.contains(&row.id));
    let inserted: u64 = inserted.map(VersionRow::stored_bytes).sum();
    let filled: usize = batch.add_bodies.iter().map(|(_, body)| body.len()).sum();
    inserted + filled as u64
}

fn batch_failure(error: BatchError) -> StoreFailure {
    match error {
        BatchError::NotHosted => StoreFailure::NotOwner,
        BatchError::Conflict(reason) => {
            tracing::error!(cause = reason, "a batch conflicts with the stored state");
            StoreFailure::Conflict
        }
    }
}
