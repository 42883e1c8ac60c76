//! Merges the bucket's spaces into the database, under the leases of all shards.
//!
//! The merge works in pages, and each page spans all shards. Between pages it keeps only a space's
//! id and the time of its last write.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, try_join};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use minca_record::content_id::ContentId;
use parking_lot::Mutex;
use store::{
    BackedUpSpace, ConcurrencyLimit, DeferredPart, FailedObject, Lease, Shard, SpaceRecoveryState,
    SpacesToRestore, Store, StoreError,
};

use super::records::{merge_records, restore_decisions};
use super::unknown::{resolve_unknown_space, resume_deletion};
use super::{PAGE_SIZE, POLL_INTERVAL, Restore, RestoreError, RestoreSummary, Result};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{FailedObjects, HostBucket, failed_object};
use crate::metadata::{ListedMetadata, MarkerTimes, SpaceMetadata};
use crate::progress::{RestorePhase, RestoreProgress};
use crate::records::Records;
use crate::segments::{SegmentBudget, unrecorded_segments_within};

/// The time allowed for acquiring the leases of all shards, in addition to the wait for other
/// processes' leases to expire.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);

/// Renews the first shard's lease, and acquires or renews the others in one batch. Returns the
/// leases now held, in shard order.
async fn acquire_all(store: &Store, first: Lease, ttl: Duration) -> Result<Vec<Lease>, StoreError> {
    store.renew_lease(&first, ttl).await?;
    let others: Vec<_> = (1..store.shards()).map(Shard).collect();
    let mut leases = vec![first];
    leases.extend(store.acquire_leases(first.holder, &others, ttl).await?);
    Ok(leases)
}

/// Which of the database's existing spaces are restored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeScope {
    /// Restores the spaces whose segments hold versions that the database lacks.
    Differing,
    All,
    /// Restores all spaces, and also stops hosting the spaces that the bucket no longer lists. Used
    /// when the bucket is known to be newer than the database.
    Recovery,
}

/// The source of the spaces' priorities. The spaces with the latest writes are restored first.
enum Priorities {
    /// The database has the times of the writes before the rollback. A space without a row is newer
    /// than those writes, and gets the time `now`.
    Database { now: u64 },
    /// The time of each space's newest writer marker.
    WriterMarkers(MarkerTimes),
}

impl Priorities {
    /// Returns a space's priority, or 0 to keep the priority in its row. Forgets the space, so that
    /// the map shrinks while the set of listed spaces grows.
    fn take(&mut self, space: &ContentId, has_row: bool) -> u64 {
        match self {
            Priorities::Database { .. } if has_row => 0,
            Priorities::Database { now } => *now,
            Priorities::WriterMarkers(times) => times.take(space),
        }
    }
}

/// The state that the merge of the spaces keeps between pages.
struct SpaceMerge {
    scope: MergeScope,
    priorities: Priorities,
    /// The spaces whose metadata backup has been read or deferred. A B-tree needs no second copy to
    /// grow.
    listed: BTreeSet<ContentId>,
    /// The spaces without a row whose metadata backup is older than their tombstone.
    deleted: Vec<ContentId>,
    summary: RestoreSummary,
}

/// One merge of the bucket into the database, under the leases of all shards.
pub(super) struct Merge<'a> {
    restore: &'a Restore<'a>,
    store: &'a Store,
    /// The handle for the tasks of [`Merge::run_all`]. Its operations wait in a queue without a
    /// time limit, because a wait in the connection pool would time out. The leases are renewed
    /// through `store`, on a reserved connection.
    queued: Arc<Store>,
    bucket: &'a HostBucket,
    progress: &'a RestoreProgress,
    /// The leases of all shards, indexed by shard number.
    leases: Vec<Lease>,
    /// The objects for which this merge has deferred a space.
    failed: Mutex<FailedObjects>,
}

impl<'a> Merge<'a> {
    /// Acquires the leases of all other shards for the holder of `first`, which is the lease of
    /// shard 0. Waits for other holders' leases to expire.
    pub(super) async fn lock(restore: &'a Restore<'a>, first: Lease) -> Result<Merge<'a>> {
        let Restore {
            store,
            bucket,
            lease_ttl,
            ..
        } = *restore;
        let deadline = Instant::now() + lease_ttl + LOCK_TIMEOUT;
        let leases = loop {
            let leases = acquire_all(store, first, lease_ttl).await?;
            if leases.len() == store.shards() as usize {
                break leases;
            }
            if Instant::now() > deadline {
                store.release_leases(&leases).await?;
                return Err(RestoreError::ShardBusy);
            }
            restore.progress.begin(RestorePhase::Waiting);
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let limit = ConcurrencyLimit::new(store.concurrent_operations());
        Ok(Merge {
            restore,
            store,
            queued: store.with_middleware(Arc::new(limit)),
            bucket,
            progress: &restore.progress,
            leases,
            failed: Mutex::default(),
        })
    }

    /// Renews the leases while `work` runs, then releases them.
    pub(super) async fn with_leases(
        &self,
        work: impl Future<Output = Result<RestoreSummary>>,
    ) -> Result<RestoreSummary> {
        let result = tokio::select! {
            result = work => result,
            error = self.renew_leases() => Err(error.into()),
        };
        // Ignore a failure to release the leases, because they expire anyway.
        let _ = self.store.release_leases(&self.leases).await;
        result
    }

    async fn renew_leases(&self) -> StoreError {
        let ttl = self.restore.lease_ttl;
        loop {
            tokio::time::sleep(ttl / 3).await;
            match acquire_all(self.store, self.leases[0], ttl).await {
                Ok(leases) if leases == self.leases => {}
                Ok(_) => return StoreError::Fenced,
                Err(error) => return error,
            }
        }
    }

    fn lease(&self, space: &ContentId) -> &Lease {
        &self.leases[self.store.shard_of(space).0 as usize]
    }

    /// Schedules every space for restore, and cancels all pending segment deletions. Returns
    /// whether a host has served from the database.
    ///
    /// The database stays marked as recovering until the whole merge has finished. After an
    /// interruption, the next recovery therefore starts again at the first page.
    async fn invalidate_spaces(&self) -> Result<bool> {
        self.progress.begin(RestorePhase::Invalidation);
        let mut has_served = false;
        let mut after = None;
        loop {
            let page = self.store.invalidate_spaces(&self.leases, after, PAGE_SIZE);
            let page = page.await?;
            self.progress.add(page.spaces);
            has_served |= page.has_served;
            if page.spaces < PAGE_SIZE {
                return Ok(has_served);
            }
            after = Some(page);
        }
    }

    pub(super) async fn run(&self, scope: MergeScope) -> Result<RestoreSummary> {
        let is_rolled_back = scope == MergeScope::Recovery && self.invalidate_spaces().await?;

        let secret = self.restore.secret()?;
        let policy = &self.restore.policy;
        let now = (self.restore.clock)();
        let records = Records {
            store: &self.queued,
            bucket: self.bucket,
            secret: &secret,
            policy,
            now,
        };
        Box::pin(restore_decisions(&records, self.progress)).await?;

        let priorities = if is_rolled_back {
            Priorities::Database { now }
        } else {
            Priorities::WriterMarkers(self.bucket.latest_marker_times(self.progress).await?)
        };
        let mut restored = Box::pin(self.merge_spaces(scope, priorities)).await?;

        // Merge subscriptions after spaces. If a restored subscription references a space that has
        // no row yet, the row is created from the subscription instead of from the space's metadata
        // backup.
        let merged = Box::pin(merge_records(&records, self.restore.ledgers, self.progress)).await?;
        restored.subscriptions = merged.listed;
        restored.restored_subscriptions = merged.restored;
        restored.ledger_entries = merged.ledger_entries;
        restored.unreadable += merged.unreadable;
        restored.failed = std::mem::take(&mut self.failed.lock());
        restored.failed.append(merged.failed);
        Ok(restored)
    }

    /// Merges all spaces, and returns a summary without the host records.
    async fn merge_spaces(
        &self,
        scope: MergeScope,
        priorities: Priorities,
    ) -> Result<RestoreSummary> {
        let mut state = SpaceMerge {
            scope,
            priorities,
            listed: BTreeSet::new(),
            deleted: Vec::new(),
            summary: RestoreSummary::default(),
        };
        self.merge_listed_spaces(&mut state).await?;
        if scope != MergeScope::All {
            self.compare_rows(&mut state).await?;
        }

        self.progress.begin(RestorePhase::Deletions);
        for page in state.deleted.chunks(PAGE_SIZE) {
            let tasks = page.iter().map(|space| self.resolve_deleted_space(*space));
            self.run_all(tasks.collect()).await?;
            self.progress.add(page.len());
        }
        for page in self.bucket.pending_purges().await?.chunks(PAGE_SIZE) {
            let tasks = page.iter().map(|space| self.resume_deletion(*space));
            state.summary.deleting += count_true(&self.run_all(tasks.collect()).await?);
            self.progress.add(page.len());
        }

        Ok(RestoreSummary {
            listed: state.listed.len() as u64,
            ..state.summary
        })
    }

    /// Runs tasks that read the bucket concurrently, and returns their results in no order. The
    /// tasks must use the handle `queued`.
    fn run_all<'b, T: Send + 'b>(
        &self,
        tasks: Vec<BoxFuture<'b, Result<T>>>,
    ) -> BoxFuture<'b, Result<Vec<T>>> {
        let results = stream::iter(tasks).buffer_unordered(self.bucket.concurrent_reads());
        Box::pin(results.try_collect())
    }

    /// Runs a check of one space that reads the bucket. If one of the space's objects fails, defers
    /// the space and returns `None`.
    async fn check_or_defer<T, F: Future<Output = Result<T, BackupError>>>(
        &self,
        space: ContentId,
        part: DeferredPart,
        check: impl Fn() -> F,
    ) -> Result<Option<T>> {
        match self.bucket.read_objects(check).await {
            Err(BackupError::Bucket(BucketError::ObjectFailed(failure))) => {
                self.defer(space, part, failed_object(&failure)).await?;
                Ok(None)
            }
            checked => Ok(Some(checked?)),
        }
    }

    async fn defer(
        &self,
        space: ContentId,
        part: DeferredPart,
        object: FailedObject,
    ) -> Result<()> {
        let lease = self.lease(&space);
        self.queued
            .defer_space(lease, &space, part, &object)
            .await?;
        self.failed.lock().add(object);
        Ok(())
    }

    /// Reads every metadata backup. Each page is merged while the next page is read.
    async fn merge_listed_spaces(&self, state: &mut SpaceMerge) -> Result<()> {
        self.progress.begin(RestorePhase::Spaces);
        let mut documents = self.bucket.list_metadata().fuse().boxed();
        let mut page = self.read_page(&mut documents).await?;
        while !page.is_empty() {
            let next = self.read_page(&mut documents);
            // The merge is polled first, so that the reads do not keep its transaction idle.
            ((), page) = try_join(self.merge_listed_page(state, page), next).await?;
        }
        Ok(())
    }

    /// Returns the next page of documents, which is empty at the end of the listing.
    async fn read_page(
        &self,
        documents: &mut BoxStream<'_, Result<ListedMetadata, BucketError>>,
    ) -> Result<Vec<ListedMetadata>> {
        let mut page = Vec::new();
        while page.len() < PAGE_SIZE
            && let Some(document) = documents.try_next().await?
        {
            page.push(document);
            self.progress.add(1);
        }
        Ok(page)
    }

    async fn merge_listed_page(
        &self,
        state: &mut SpaceMerge,
        page: Vec<ListedMetadata>,
    ) -> Result<()> {
        let mut documents = Vec::new();
        for listed in page {
            match listed {
                ListedMetadata::Valid(document) => documents.push(document),
                ListedMetadata::Invalid => state.summary.unreadable += 1,
                ListedMetadata::Failed(space, object) => {
                    state.listed.insert(space);
                    self.defer(space, DeferredPart::Metadata, object).await?;
                }
            }
        }
        self.merge_page(state, documents).await
    }

    /// Merges a page of metadata backups into the database. Makes no request to the bucket.
    async fn merge_page(&self, state: &mut SpaceMerge, mut page: Vec<SpaceMetadata>) -> Result<()> {
        let store = self.store;
        // A listing may repeat a key, and one statement cannot write a row twice.
        page.retain(|document| state.listed.insert(document.space));
        if page.is_empty() {
            return Ok(());
        }
        let ids: Vec<_> = page.iter().map(|document| document.space).collect();
        let unknown: HashSet<_> = store.unknown_spaces(&ids).await?.into_iter().collect();
        let tombstones = store.tombstones(&ids).await?;

        let mut backups: Vec<BackedUpSpace> = Vec::new();
        for document in page {
            let space = document.space;
            let has_row = !unknown.contains(&space);
            let priority = state.priorities.take(&space, has_row);
            // If the backup is older than the space's tombstone and the space has a row, the space
            // may be hosted again, so its backup is ignored.
            let tombstone = tombstones.get(&space);
            if tombstone.is_none_or(|at| document.revision >= *at) {
                backups.push(document.into_backed_up_space(priority));
            } else if !has_row {
                state.deleted.push(space);
            }
        }
        if backups.is_empty() {
            return Ok(());
        }

        if unknown.len() < ids.len() {
            for space in store.update_stale_spaces(&self.leases, &backups).await? {
                // The database says that the space is being deleted, but the bucket shows that it
                // was hosted again afterwards. Quarantine the old rows, so that the deletion
                // removes only those and the space can be restored.
                store.quarantine(self.lease(&space), &space).await?;
            }
        }
        let selection = if state.scope == MergeScope::Differing {
            SpacesToRestore::Unknown
        } else {
            SpacesToRestore::UnknownAndKept
        };
        let scheduled = store.schedule_restores_in_shards(&self.leases, &backups, selection);
        state.summary.scheduled += scheduled.await?;
        Ok(())
    }

    /// Pages through the database's spaces, and checks those that the listing has not settled.
    async fn compare_rows(&self, state: &mut SpaceMerge) -> Result<()> {
        self.progress.begin(RestorePhase::Comparison);
        let mut after = None;
        loop {
            let rows = self.store.space_recovery_states(after, PAGE_SIZE).await?;
            if state.scope == MergeScope::Recovery {
                self.release_removed_spaces(state, &rows).await?;
            } else {
                self.schedule_differing_spaces(state, &rows).await?;
            }
            self.progress.add(rows.len());
            if rows.len() < PAGE_SIZE {
                return Ok(());
            }
            after = rows.last().map(|row| row.space);
        }
    }

    /// Schedules each listed space among `rows` whose segments have versions that the database
    /// lacks.
    async fn schedule_differing_spaces(
        &self,
        state: &mut SpaceMerge,
        rows: &[SpaceRecoveryState],
    ) -> Result<()> {
        let budget = SegmentBudget::for_reads();
        let tasks = rows
            .iter()
            .filter(|row| row.is_kept && !row.needs_restore && state.listed.contains(&row.space))
            .map(|row| self.schedule_if_differing(row.space, &budget))
            .collect();
        state.summary.scheduled += count_true(&self.run_all(tasks).await?);
        Ok(())
    }

    fn schedule_if_differing<'b>(
        &'b self,
        space: ContentId,
        budget: &'b SegmentBudget,
    ) -> BoxFuture<'b, Result<bool>> {
        Box::pin(async move {
            let store = &self.queued;
            let list = || unrecorded_segments_within(store, self.bucket, &space, budget);
            let unrecorded = self
                .check_or_defer(space, DeferredPart::Contents, list)
                .await?;
            let differs = unrecorded.is_none_or(|unrecorded| !unrecorded.newer.is_empty());
            if differs {
                store.schedule_restore(self.lease(&space), &space).await?;
            }
            Ok(differs)
        })
    }

    /// Stops hosting each space among `rows` that the operator references in the database, but
    /// whose metadata backup has since been deleted from the bucket. The space's data is kept.
    /// Spaces that only subscriptions reference are not affected, because their passes decide
    /// whether they stay hosted.
    async fn release_removed_spaces(
        &self,
        state: &mut SpaceMerge,
        rows: &[SpaceRecoveryState],
    ) -> Result<()> {
        let tasks = rows
            .iter()
            .filter(|row| row.is_hosted && !row.has_pending_backup)
            .filter(|row| !state.listed.contains(&row.space))
            .map(|row| self.check_unlisted_space(*row))
            .collect();
        let mut found = Vec::new();
        for outcome in self.run_all(tasks).await? {
            match outcome {
                UnlistedSpace::Found(document) => found.push(*document),
                UnlistedSpace::Released => state.summary.released += 1,
                UnlistedSpace::Kept => {}
            }
        }
        self.merge_page(state, found).await
    }

    fn check_unlisted_space(
        &self,
        row: SpaceRecoveryState,
    ) -> BoxFuture<'_, Result<UnlistedSpace>> {
        let store = &self.queued;
        let lease = self.lease(&row.space);
        let check = move || async move {
            // Listings can be stale, so fetch the document directly.
            match self.bucket.get_metadata(&row.space).await {
                Ok(document) => return Ok(UnlistedSpace::Found(Box::new(document))),
                Err(BucketError::NotFound) if row.by_operator => {
                    if store.unhost_space(lease, &row.space).await? {
                        return Ok(UnlistedSpace::Released);
                    }
                }
                Err(BucketError::NotFound) => {
                    store.mark_metadata_backed_up(lease, &row.space, 0).await?;
                }
                Err(BucketError::InvalidDocument(_)) => {}
                Err(error) => return Err(error.into()),
            }
            Ok(UnlistedSpace::Kept)
        };

        let checked = self.check_or_defer(row.space, DeferredPart::Metadata, check);
        Box::pin(checked.map_ok(|found| found.unwrap_or(UnlistedSpace::Kept)))
    }

    /// Restores a space that has a tombstone and no row, or deletes it again.
    fn resolve_deleted_space(&self, space: ContentId) -> BoxFuture<'_, Result<()>> {
        let lease = self.lease(&space);
        let resolve = move || resolve_unknown_space(&self.queued, self.bucket, lease, space);
        Box::pin(
            self.check_or_defer(space, DeferredPart::Metadata, resolve)
                .map_ok(drop),
        )
    }

    /// Handles a space that has a purge marker. Returns whether its deletion will be resumed.
    fn resume_deletion(&self, space: ContentId) -> BoxFuture<'_, Result<bool>> {
        let lease = self.lease(&space);
        let resume = move || async move {
            match self.bucket.get_metadata(&space).await {
                Err(BucketError::NotFound) => {
                    if resume_deletion(&self.queued, self.bucket, lease, space).await? {
                        return Ok(true);
                    }
                    tracing::warn!(
                        "keeping a space whose marker in host/purge/ is unreadable or outdated"
                    );
                }
                // The space was hosted again after an interrupted deletion.
                Ok(_) => self.bucket.delete_purge_marker(&space).await?,
                // The space has a metadata backup, although an unreadable one. It may be hosted
                // again, so do not resume its deletion.
                Err(BucketError::InvalidDocument(_)) => {}
                Err(error) => return Err(error.into()),
            }
            Ok(false)
        };

        let resumed = self.check_or_defer(space, DeferredPart::Metadata, resume);
        Box::pin(resumed.map_ok(|is_resumed| is_resumed == Some(true)))
    }
}

/// The result of checking a hosted space that the bucket did not list.
enum UnlistedSpace {
    /// The listing was stale, and this is the space's metadata backup.
    Found(Box<SpaceMetadata>),
    /// The operator's reference was removed.
    Released,
    Kept,
}

fn count_true(results: &[bool]) -> u64 {
    results.iter().copied().map(u64::from).sum()
}
