//! Groups the row reads and the commits of many spaces, because a statement costs the database as
//! much as dozens of rows.
//!
//! A *lane* takes its queued commands, runs the reads as one query and the commits as one
//! transaction, and repeats. Groups therefore grow with the load. While several spaces are
//! writing, the lane also [waits briefly](gathering) to fill them.
//!
//! All small commands share the *express* lane, which makes the groups as large as possible. A
//! commit that would delay the express lane goes to one of the *bulk* lanes, which is chosen by
//! shard. That applies to large or expensive commits, and to commits of a space that another
//! transaction has locked.

mod gathering;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::StoreFailure;
use futures::FutureExt;
use instrumentation::{record_result, span};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use prometheus::{Histogram, IntCounterVec};
use rows::{Batch, RowQuery, RowSet, VersionRow};
use store::{BatchError, Lease, Shard, SpaceBatch, Store, StoreError, StoreFuture, StoreResult};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tracing::{Instrument, Span};

use crate::database::{MAX_SPLITS, ReadReply, read_group, to_store_failure};
use crate::flush_queue::FlushQueue;
use crate::metrics::WorkerMetrics;
use crate::shards::LeaseWatch;
use gathering::run_in_groups;

/// The most reads and commits that can wait in the queue of one of the batcher's tasks.
const QUEUE_CAPACITY: usize = 1_024;
/// A group takes no more commands once it has reached this weight, which bounds how long the group
/// runs. A command's weight is its number of rows, or its size in units of [`BYTES_PER_WEIGHT`] if
/// that is more.
const MAX_GROUP_WEIGHT: usize = 2_048;
/// The highest weight, in rows or the equivalent in bytes, of a read or commit that may use the
/// express lane, the task that groups small commands. A heavier commit goes to one of the tasks for
/// bulk commits. A heavier read goes directly to the store instead, so that it does not queue
/// behind a bulk commit. The next versions of a bulk upload can then be judged while the previous
/// ones are being committed.
const MAX_EXPRESS_WEIGHT: usize = 32;
const BYTES_PER_WEIGHT: u64 = 4 << 10;

/// Whether a command's weight (its rows and bytes) is a reliable bound on its cost to the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    Bounded,
    /// The read or commit may cost much more than its rows and bytes suggest. It must not be
    /// grouped with the small commands of other spaces, which it would delay.
    Unbounded,
}

/// Submits reads and commits to background tasks, called lanes, which run them in groups. Clones of
/// a batcher share the same tasks.
#[derive(Clone)]
pub(crate) struct Batcher {
    store: Arc<Store>,
    express: mpsc::Sender<Command>,
    bulk: Vec<mpsc::Sender<Command>>,
    queued: QueuedCommits,
    results: IntCounterVec,
    duration: Histogram,
    versions_committed: Arc<AtomicU64>,
}

type Reply<T> = oneshot::Sender<Result<T, StoreFailure>>;

enum Command {
    Read(Read),
    Commit(Commit),
    /// Replies once all earlier commands have completed.
    Settle(Reply<()>),
}

struct Read {
    space: ContentId,
    query: RowQuery,
    reply: ReadReply<RowSet>,
    submitted_at: Instant,
}

struct Commit {
    /// The lease under which the space was opened.
    lease: Lease,
    batch: SpaceBatch,
    span: Span,
    reply: Reply<CommitOutcome>,
    _queued: QueuedCommit,
}

/// For each space, the number of commits that were submitted and have not finished yet.
type QueuedCommits = Arc<Mutex<HashMap<ContentId, usize>>>;

/// Counts a commit in [`QueuedCommits`] until dropped.
struct QueuedCommit(QueuedCommits, ContentId);

impl QueuedCommit {
    fn new(queued: &QueuedCommits, space: ContentId) -> QueuedCommit {
        *queued.lock().entry(space).or_default() += 1;
        QueuedCommit(Arc::clone(queued), space)
    }
}

impl Drop for QueuedCommit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.0.lock().entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// The result of a commit that did not fail.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommitOutcome {
    Committed,
    /// Nothing was written, because another transaction has locked the space and the express lane
    /// does not wait for locks. The commit must be submitted again to a bulk lane.
    Busy,
}

impl Command {
    fn weight(&self) -> usize {
        let weight = match self {
            Command::Read(read) => query_weight(&read.query),
            Command::Commit(commit) => batch_weight(&commit.batch.batch),
            Command::Settle(_) => 0,
        };
        weight.max(1)
    }
}

fn query_weight(query: &RowQuery) -> usize {
    query.versions.len().max(query.records.len())
}

fn batch_weight(batch: &Batch) -> usize {
    let versions = batch.inserts.len() + batch.body_changes().count();
    let waiting = batch.waiting.put.len() + batch.waiting.delete.len();
    let files = batch.files.iter().chain(&batch.released);
    let files: usize = files.map(|version| version.files.len()).sum();
    let bytes = usize::try_from(batch.bytes() / BYTES_PER_WEIGHT);
    (versions + waiting + files).max(bytes.unwrap_or(usize::MAX))
}

impl Batcher {
    /// Starts `lanes` lane tasks, at least two. The tasks end once all clones of the batcher are
    /// dropped and their queues are empty.
    pub(crate) fn start(
        store: &Arc<Store>,
        leases: &LeaseWatch,
        flush_queue: &Arc<FlushQueue>,
        lanes: usize,
        metrics: &WorkerMetrics,
    ) -> Batcher {
        let versions_committed = Arc::default();
        let start = |kind| {
            let (commands, receiver) = mpsc::channel(QUEUE_CAPACITY);
            let lane = Lane {
                kind,
                store: Arc::clone(store),
                leases: leases.clone(),
                flush_queue: Arc::clone(flush_queue),
                versions_committed: Arc::clone(&versions_committed),
                group_size: metrics.commit_group_size.clone(),
            };
            tokio::spawn(lane.run(receiver));
            commands
        };
        Batcher {
            store: Arc::clone(store),
            queued: Arc::default(),
            express: start(LaneKind::Express),
            bulk: (1..lanes.max(2)).map(|_| start(LaneKind::Bulk)).collect(),
            versions_committed,
            results: metrics.commits.clone(),
            duration: metrics.commit_duration.clone(),
        }
    }

    /// Whether one of the tasks that run the reads and commits has ended. While a `Batcher` exists,
    /// only a panic can end such a task.
    pub(crate) fn has_failed(&self) -> bool {
        self.express.is_closed() || self.bulk.iter().any(mpsc::Sender::is_closed)
    }

    /// Waits until the space has no queued commits. Call this before opening the space, because a
    /// late commit from its previous task would invalidate the loaded state.
    pub(crate) async fn settle_space(
        &self,
        shard: Shard,
        space: ContentId,
    ) -> Result<(), StoreFailure> {
        let is_queued = self.queued.lock().contains_key(&space);
        if is_queued {
            self.settle(shard).await
        } else {
            Ok(())
        }
    }

    /// Waits until the commits that are already queued for the shard have finished.
    pub(crate) async fn settle(&self, shard: Shard) -> Result<(), StoreFailure> {
        submit(&self.express, Command::Settle).await?;
        submit(self.bulk_lane(shard), Command::Settle).await
    }

    /// The number of versions that were committed since the worker started.
    pub(crate) fn versions_committed(&self) -> u64 {
        self.versions_committed.load(Ordering::Relaxed)
    }

    fn bulk_lane(&self, shard: Shard) -> &mpsc::Sender<Command> {
        &self.bulk[shard.0 as usize % self.bulk.len()]
    }

    /// Reads rows of a space.
    pub(crate) async fn read(
        &self,
        space: ContentId,
        query: RowQuery,
        cost: Cost,
    ) -> Result<RowSet, StoreFailure> {
        // Only the ingestion of versions asks for records, and only those queries may use the
        // express lane. A query without records answers a peer's request. It goes directly to the
        // store, so that the peer does not wait for a commit in the lane.
        let is_express = cost == Cost::Bounded
            && !query.records.is_empty()
            && query.bodies.is_empty()
            && query.waiting.is_empty()
            && query_weight(&query) <= MAX_EXPRESS_WEIGHT;
        if !is_express {
            let rows = self.store.read(&space, &query).await;
            return rows.map_err(to_store_failure);
        }
        let (reply, rows) = oneshot::channel();
        let read = Read {
            space,
            query,
            reply,
            submitted_at: Instant::now(),
        };
        // Ignore a failed send. If the lane's task has ended, `reply` is dropped, which is reported
        // below.
        let _ = self.express.send(Command::Read(read)).await;
        let rows = rows.await.map_err(|_| StoreFailure::NotOwner)?;
        rows.map_err(to_store_failure)
    }

    /// Commits a batch of a space that was opened under `lease`. Fails with
    /// [`StoreFailure::NotOwner`] if the lease has ended, and with [`StoreFailure::Unavailable`]
    /// while the lease is paused.
    pub(crate) async fn commit(
        &self,
        lease: Lease,
        batch: SpaceBatch,
        cost: Cost,
        span: Span,
    ) -> Result<(), StoreFailure> {
        let _timer = self.duration.start_timer();
        let command = |reply| {
            Command::Commit(Commit {
                lease,
                batch: batch.clone(),
                span: span.clone(),
                reply,
                _queued: QueuedCommit::new(&self.queued, batch.space),
            })
        };
        let mut result = Ok(CommitOutcome::Busy);
        if cost == Cost::Bounded && batch_weight(&batch.batch) <= MAX_EXPRESS_WEIGHT {
            result = submit(&self.express, command).await;
        }
        if result == Ok(CommitOutcome::Busy) {
            result = submit(self.bulk_lane(lease.shard), command).await;
        }
        let result = result.map(drop);
        let label = match result {
            Ok(()) => "ok",
            Err(StoreFailure::NotOwner) => "fenced",
            Err(StoreFailure::Unavailable | StoreFailure::Conflict | StoreFailure::Full) => "error",
        };
        self.results.with_label_values(&[label]).inc();
        record_result(&span, label, label == "error");
        result
    }
}

async fn submit<T>(
    lane: &mpsc::Sender<Command>,
    command: impl FnOnce(Reply<T>) -> Command,
) -> Result<T, StoreFailure> {
    let (reply, outcome) = oneshot::channel();
    // Ignore a failed send. If the lane's task has ended, `reply` is dropped, and the next line
    // reports the failure.
    let _ = lane.send(command(reply)).await;
    outcome.await.unwrap_or(Err(StoreFailure::NotOwner))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LaneKind {
    /// Runs the small commands of all shards, and never waits for a locked space.
    Express,
    /// Runs the commits that would delay the express lane.
    Bulk,
}

/// A task that runs queued commands, one group at a time.
///
/// The task ignores a failure to deliver a reply. Such a failure means that the requesting space
/// has closed, and the space reloads its state when it reopens.
struct Lane {
    kind: LaneKind,
    store: Arc<Store>,
    leases: LeaseWatch,
    flush_queue: Arc<FlushQueue>,
    group_size: Histogram,
    versions_committed: Arc<AtomicU64>,
}

impl Lane {
    async fn run(self, commands: mpsc::Receiver<Command>) {
        let read = |reads: Vec<Read>| {
            let reads = reads.into_iter();
            let reads = reads.map(|read| ((read.space, read.query), read.reply));
            read_group(&self.store, read_rows, reads.collect())
        };
        run_in_groups(commands, read, |commits| self.commit(commits)).await;
    }

    /// Runs `commits` as one transaction. If the transaction meets corrupt data or a lost lease,
    /// the group is halved and retried, so that only the affected space or shard fails. Retrying is
    /// safe because neither error leaves anything written.
    async fn commit(&self, mut commits: Vec<Commit>) {
        let lacks_valid_lease =
            |commit: &mut Commit| self.leases.for_shard(commit.lease.shard) != Some(commit.lease);
        for Commit { lease, reply, .. } in commits.extract_if(.., lacks_valid_lease) {
            let is_paused = self.leases.current().contains(&lease);
            let _ = reply.send(Err(if is_paused {
                StoreFailure::Unavailable
            } else {
                StoreFailure::NotOwner
            }));
        }
        commits.sort_by_key(|commit| commit.lease.shard);
        let mut groups = vec![commits];
        let mut splits = 0..MAX_SPLITS;
        while let Some(mut group) = groups.pop().filter(|group| !group.is_empty()) {
            let mut leases: Vec<_> = group.iter().map(|commit| commit.lease).collect();
            leases.dedup();
            let middle = match self.write(&leases, &group).await {
                Ok(outcomes) => {
                    self.finish(group, outcomes.into_iter().map(to_outcome));
                    continue;
                }
                Err(StoreError::Corrupt(_)) if group.len() > 1 && splits.next().is_some() => {
                    group.len() / 2
                }
                Err(StoreError::Fenced) if leases.len() > 1 => {
                    let middle = leases[leases.len() / 2];
                    let is_before = |commit: &&Commit| commit.lease != middle;
                    group.iter().take_while(is_before).count()
                }
                Err(error) if error.is_out_of_room() => {
                    // Deletions may use the disk's reserve, so other spaces' writes must not hold
                    // them back.
                    let (deletions, writes): (Vec<_>, Vec<_>) = group
                        .into_iter()
                        .partition(|commit| commit.batch.batch.only_deletes());
                    if writes.is_empty() {
                        self.finish(deletions, std::iter::repeat(Err(StoreFailure::Full)));
                    } else {
                        self.finish(writes, std::iter::repeat(Err(StoreFailure::Full)));
                        groups.push(deletions);
                    }
                    continue;
                }
                Err(error) => {
                    self.finish(group, std::iter::repeat(Err(to_store_failure(error))));
                    continue;
                }
            };
            groups.extend([group.split_off(middle), group]);
        }
    }

    async fn write(
        &self,
        leases: &[Lease],
        group: &[Commit],
    ) -> StoreResult<Vec<Result<(), BatchError>>> {
        self.group_size.observe(group.len() as f64);
        // A span can have only one parent. The first commit's span is the parent, and the other
        // commits link to the group's span.
        let span = span!(
            group.first().and_then(|commit| commit.span.id()),
            "group_commit",
            commits = group.len()
        );
        for other in group.iter().skip(1) {
            other.span.follows_from(&span);
        }
        let batches: Vec<_> = group.iter().map(|commit| commit.batch.clone()).collect();
        let commit = if self.kind == LaneKind::Express {
            self.store.try_commit(leases, &batches)
        } else {
            self.store.commit(leases, &batches)
        };
        catch_panic(commit.instrument(span)).await
    }

    /// Replies to each commit with its outcome, and schedules a flush of the commit's space. The
    /// space's own task cannot be relied on to schedule the flush, because the space may have
    /// closed in the meantime.
    fn finish(
        &self,
        group: Vec<Commit>,
        outcomes: impl Iterator<Item = Result<CommitOutcome, StoreFailure>>,
    ) {
        for (Commit { batch, reply, .. }, outcome) in group.into_iter().zip(outcomes) {
            if outcome == Ok(CommitOutcome::Committed) {
                let count = batch.batch.inserts.len() as u64;
                self.versions_committed.fetch_add(count, Ordering::Relaxed);
            }
            // Also schedule a flush after `Unavailable`, because the database may have applied the
            // commit despite that error. If the database did not, the unnecessary flush costs
            // little.
            if matches!(
                outcome,
                Ok(CommitOutcome::Committed) | Err(StoreFailure::Unavailable)
            ) {
                let bytes = backlog_bytes(&batch.batch);
                self.flush_queue.record_commit(batch.space, bytes);
            }
            let _ = reply.send(outcome);
        }
    }
}

fn read_rows<'a>(
    store: &'a Store,
    queries: &'a [(ContentId, RowQuery)],
) -> StoreFuture<'a, Vec<RowSet>> {
    Box::pin(async move {
        let queries: Vec<_> = queries
            .iter()
            .map(|(space, query)| (*space, query))
            .collect();
        store.read_many(&queries).await
    })
}

/// Converts a panic in `operation` into an error, so that the panic does not end the lane.
async fn catch_panic<T>(operation: impl Future<Output = StoreResult<T>>) -> StoreResult<T> {
    let outcome = AssertUnwindSafe(operation).catch_unwind().await;
    outcome.unwrap_or_else(|_| {
        tracing::error!("a group commit panicked");
        Err(StoreError::Unavailable("the operation panicked".to_owned()))
    })
}

/// Returns the bytes of a batch that must later be flushed to the bucket. Inserted versions that
/// are already in the bucket do not count.
fn backlog_bytes(batch: &Batch) -> u64 {
    let inserted = batch.inserts.iter();
    let inserted = inserted.filter(|row| !batch.in_bucket.contains(&row.id));
    let inserted: u64 = inserted.map(VersionRow::stored_bytes).sum();
    let filled: usize = batch.add_bodies.iter().map(|(_, body)| body.len()).sum();
    inserted + filled as u64
}

fn to_outcome(result: Result<(), BatchError>) -> Result<CommitOutcome, StoreFailure> {
    match result {
        Ok(()) => Ok(CommitOutcome::Committed),
        Err(BatchError::Busy) => Ok(CommitOutcome::Busy),
        Err(BatchError::NotHosted) => Err(StoreFailure::NotOwner),
        Err(BatchError::Conflict(reason)) => {
            tracing::error!(cause = reason, "a batch conflicts with the stored state");
            Err(StoreFailure::Conflict)
        }
    }
}
