//! Garbage collection: deletes spaces, files and collections that are no longer referenced.

use std::sync::Arc;
use std::time::Duration;

use bucket::{DeletionKind, delete_dropped_files, delete_space};
use clock::unix_seconds;
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use store::{Lease, RetentionClock, Shard, StoreError};

use super::metadata::RepairGuard;
use super::scan::{ScanResult, SpaceJob};
use super::scan_interval;
use crate::hosting::{expire_orphans, prune, spaces_to_prune};
use crate::shared::Shared;

/// Orphaned spaces marked for deletion per run.
const EXPIRE_BATCH: usize = 64;

/// How soon a deletion that a guard blocked is considered again.
const BLOCKED_INTERVAL: Duration = Duration::from_secs(60);

/// How often abandoned uploads are removed.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(3_600);

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let (queues, interval) = (&shared.queues, scan_interval(shared.config.compact_after));
    let job = |name| Job::new(name).backoff(Duration::from_secs(5), interval);
    let (queue, spaces) = (&queues.delete_space, job("delete_space").concurrency(2));
    queue.spawn::<SpaceDeletion>(runner, shared, spaces, "delete_space_scan", interval);
    let (queue, files) = (&queues.delete_files, job("delete_files").concurrency(2));
    queue.spawn::<FileDeletion>(runner, shared, files, "delete_files_scan", interval);
    queues
        .prune
        .spawn::<Pruner>(runner, shared, job("prune"), "prune_scan", interval);
    runner.spawn(job("expire"), &queues.expire, Arc::clone(shared), expire);
    runner.spawn_periodic(
        Job::new("clock"),
        RetentionClock::TICK,
        Arc::clone(shared),
        tick,
    );
    runner.spawn(
        Job::new("expire_uploads"),
        &queues.expire_uploads,
        Arc::clone(shared),
        expire_uploads,
    );
}

/// Advances the retention clock.
async fn tick(shared: Arc<Shared>) -> Result<(), Error> {
    let lag = shared.retention.read().await?.lag();
    shared.metrics.clock_lag.set(lag.try_into()?);
    Ok(())
}

/// Covers the whole bucket, so only the leader runs it.
async fn expire_uploads(shared: Arc<Shared>, (): ()) -> Result<Next, Error> {
    let _permit = shared.pause.permit().await?;
    if shared.lease_of(Shard::LEADER).is_none() {
        return Ok(Next::Done);
    }
    let now = shared.retention.read().await?.trusted();
    shared.bucket.expire_uploads(now).await?;
    Ok(Next::After(UPLOAD_INTERVAL))
}

/// Files dropped by this time, in seconds since 1970, may be deleted. They stay as long as the bodies
/// that named them stay in the bucket.
async fn file_cutoff(shared: &Shared) -> Result<u64, StoreError> {
    let now = shared.retention.read().await?.trusted();
    Ok(now.saturating_sub(shared.config.compact_after.as_secs()))
}

/// Whether a restore blocks deletion (08 §15), in which case the shard is scanned again soon. A
/// restored version may reference a file that looks unreferenced now.
async fn defer_for_restore(shared: &Shared, shard: Shard) -> Result<bool, StoreError> {
    let is_restoring = !shared.store.spaces_to_restore(shard, 1).await?.is_empty();
    if is_restoring {
        shared
            .queues
            .delete_space
            .scan_after(shard, BLOCKED_INTERVAL);
        shared
            .queues
            .delete_files
            .scan_after(shard, BLOCKED_INTERVAL);
    }
    Ok(is_restoring)
}

/// Marks orphaned spaces for deletion once their retention period is over.
async fn expire(shared: Arc<Shared>, shard: Shard) -> Result<Next, Error> {
    let _permit = shared.pause.permit().await?;
    let (Some(hosting), Some(lease)) = (&shared.hosting, shared.lease_of(shard)) else {
        return Ok(Next::Done);
    };
    let interval = scan_interval(shared.config.compact_after);
    let Some(marked) = expire_orphans(hosting, &lease, EXPIRE_BATCH).await? else {
        return Ok(Next::After(interval.min(BLOCKED_INTERVAL)));
    };
    if marked == 0 {
        return Ok(Next::After(interval));
    }
    shared.queues.delete_space.scan(shard);
    Ok(Next::Continue)
}

/// Deletes a space that is marked for deletion from the bucket and the database.
struct SpaceDeletion;

impl SpaceJob for SpaceDeletion {
    const IS_PAUSABLE: bool = true;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        match defer_for_restore(shared, lease.shard).await? {
            true => Ok(Vec::new()),
            false => shared.store.spaces_to_delete(lease.shard, limit).await,
        }
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let _lock = shared.space_locks.lock(space).await;
        let Some(_permit) = shared.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        let (store, bucket) = (&*shared.store, &shared.bucket);
        let _repair = RepairGuard::new(shared, lease, space);
        let deletion = delete_space(store, bucket, lease, &space, unix_seconds());
        // A large space takes too long for a pause to wait, and deletion can resume anywhere.
        let Some(result) = shared.pause.unless_paused(deletion).await else {
            return Ok(Next::Continue);
        };
        result?;
        Ok(Next::Done)
    }
}

/// Deletes one batch of a space's unreferenced files.
struct FileDeletion;

impl SpaceJob for FileDeletion {
    const IS_PAUSABLE: bool = true;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        match defer_for_restore(shared, lease.shard).await? {
            true => Ok(Vec::new()),
            false => {
                shared
                    .store
                    .spaces_with_dropped_files(lease.shard, file_cutoff(shared).await?, limit)
                    .await
            }
        }
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let _lock = shared.space_locks.lock(space).await;
        let Some(_permit) = shared.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        let cutoff = file_cutoff(shared).await?;
        let has_more =
            delete_dropped_files(&*shared.store, &shared.bucket, lease, &space, cutoff).await?;
        Ok(if has_more { Next::Continue } else { Next::Done })
    }
}

/// Removes one batch of application records from a space that is hosted only for `sys.*`.
struct Pruner;

impl SpaceJob for Pruner {
    const IS_PAUSABLE: bool = true;

    async fn find(shared: &Shared, lease: &Lease, limit: usize) -> ScanResult {
        match &shared.hosting {
            Some(hosting) => spaces_to_prune(hosting, lease, limit).await,
            None => Ok(Vec::new()),
        }
    }

    async fn run(shared: &Arc<Shared>, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let _lock = shared.space_locks.lock(space).await;
        let Some(_permit) = shared.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        match &shared.hosting {
            Some(hosting) if !prune(hosting, lease, &space).await? => Ok(Next::Continue),
            _ => {
                shared
                    .metrics
                    .deletions
                    .record(DeletionKind::PrunedSpace, 1);
                Ok(Next::Done)
            }
        }
    }
}
