//! Merges the bucket's spaces into the database, under the leases of all shards.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use futures::StreamExt;
use minca_record::content_id::ContentId;
use store::{BackedUpSpace, Lease, Shard, SpacesToRestore, Store, StoreError};

use super::records::restore_decisions;
use super::unknown::resolve_unknown_space;
use super::{
    PAGE_SIZE, POLL_INTERVAL, Restore, RestoreError, RestoreSummary, Result, restore_records,
};
use crate::error::BucketError;
use crate::host_bucket::HostBucket;

use crate::records::Records;
use crate::segments::unrecorded_segments;

/// The time allowed for acquiring the leases of all shards, in addition to the wait for other processes'
/// leases to expire.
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
    /// Restores all spaces, and also stops hosting the spaces that the bucket no longer lists. Used when
    /// the bucket is known to be newer than the database.
    Recovery,
}

/// One merge of the bucket into the database, under the leases of all shards.
pub(super) struct Merge<'a> {
    restore: &'a Restore<'a>,
    store: &'a Store,
    bucket: &'a HostBucket,
    /// The leases of all shards, indexed by shard number.
    leases: Vec<Lease>,
}

impl<'a> Merge<'a> {
    /// Acquires the leases of all other shards for the holder of `first`, which is the lease of shard 0.
    /// Waits for other holders' leases to expire.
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
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        Ok(Merge {
            restore,
            store,
            bucket,
            leases,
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

    /// Schedules every space for restore, and cancels all pending segment deletions.
    pub(super) async fn invalidate_shards(&self) -> Result<()> {
        for lease in &self.leases {
            self.store.invalidate_shard(lease).await?;
        }
        Ok(())
    }

    pub(super) async fn run(&self, scope: MergeScope) -> Result<RestoreSummary> {
        let mut restored = RestoreSummary::default();
        let secret = self.restore.secret()?;
        let policy = &self.restore.policy;
        let now = (self.restore.clock)();
        let records = Records {
            store: self.store,
            bucket: self.bucket,
            secret: &secret,
            policy,
            now,
        };
        Box::pin(restore_decisions(&records)).await?;
        let last_written = self.bucket.latest_marker_times().await?;
        let mut by_shard: BTreeMap<Shard, Vec<BackedUpSpace>> = BTreeMap::new();
        let mut listed = HashSet::new();
        let mut documents = self.bucket.list_metadata();
        while let Some(document) = documents.next().await {
            match document {
                Ok(document) => {
                    listed.insert(document.space);
                    let shard = self.store.shard_of(&document.space);
                    let written_at = last_written.get(&document.space).copied().unwrap_or(0);
                    let entry = document.into_backed_up_space(written_at);
                    by_shard.entry(shard).or_default().push(entry);
                }
                Err(BucketError::InvalidDocument(_)) => restored.unreadable += 1,
                Err(error) => return Err(error.into()),
            }
        }
        restored.listed = listed.len() as u64;
        for (shard, spaces) in by_shard {
            let lease = &self.leases[shard.0 as usize];
            for page in spaces.chunks(PAGE_SIZE) {
                restored.scheduled += self.merge_spaces(lease, page, scope).await?;
            }
        }
        if scope == MergeScope::Recovery {
            restored.released = self.release_removed_spaces(listed).await?;
        }
        restored.deleting = self.resume_deletions().await?;
        // Merge subscriptions after spaces. If a restored subscription references a space that has no row
        // yet, the row is created from the subscription instead of from the space's metadata backup.
        let merged = restore_records(self.store, self.bucket, &secret, policy, now).await?;
        restored.subscriptions = merged.listed;
        restored.restored_subscriptions = merged.restored;
        restored.ledger_entries = merged.ledger_entries;
        restored.unreadable += merged.unreadable;
        Ok(restored)
    }

    /// Merges one page of a shard's spaces into the database. Returns the number of spaces that were
    /// scheduled for restore.
    async fn merge_spaces(
        &self,
        lease: &Lease,
        page: &[BackedUpSpace],
        scope: MergeScope,
    ) -> Result<u64> {
        let store = self.store;
        let mut page = page.to_vec();
        let ids: Vec<_> = page.iter().map(|entry| entry.space.space).collect();
        let tombstones = store.tombstones(&ids).await?;
        let is_deleted = |entry: &mut BackedUpSpace| {
            tombstones
                .get(&entry.space.space)
                .is_some_and(|at| entry.revision < *at)
        };
        let deleted: Vec<_> = page
            .extract_if(.., is_deleted)
            .map(|entry| entry.space.space)
            .collect();
        // The metadata backups of the spaces in `deleted` are older than those spaces' tombstones. If such
        // a space has a row, it may be hosted again, so ignore its backup. If it has no row, decide whether
        // to restore it or to delete it again.
        for space in store.unknown_spaces(&deleted).await? {
            resolve_unknown_space(store, self.bucket, lease, space).await?;
        }
        let page = &page[..];
        let deleting = store.update_stale_spaces(lease, page);
        for space in deleting.await? {
            // The database says that the space is being deleted, but the bucket shows that it was hosted
            // again afterwards. Quarantine the old rows, so that the deletion removes only those and the
            // space can be restored.
            store.quarantine(lease, &space).await?;
        }
        let selection = if scope == MergeScope::Differing {
            SpacesToRestore::Unknown
        } else {
            SpacesToRestore::UnknownAndKept
        };
        let mut count = store.schedule_restores(lease, page, selection).await?;
        if scope == MergeScope::Differing {
            for entry in page {
                let space = &entry.space.space;
                if store
                    .kept_space(space)
                    .await?
                    .is_none_or(|row| row.needs_restore)
                {
                    continue;
                }
                let unrecorded = unrecorded_segments(store, self.bucket, space).await?;
                if !unrecorded.newer.is_empty() {
                    store.schedule_restore(lease, space).await?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Stops hosting each space that the operator references in the database, but whose metadata backup has
    /// since been deleted from the bucket. Returns the number of such spaces. Their data is kept. Spaces
    /// that only subscriptions reference are not affected, because their passes decide whether they stay
    /// hosted.
    async fn release_removed_spaces(&self, mut current: HashSet<ContentId>) -> Result<u64> {
        for lease in &self.leases {
            let unwritten = self
                .store
                .pending_metadata_backups(lease.shard, usize::MAX)
                .await?;
            current.extend(unwritten.iter().map(|pending| pending.row.space));
        }
        let mut after = None;
        let mut count = 0;
        loop {
            let page = self.store.hosted_spaces(after, PAGE_SIZE).await?;
            for row in &page {
                if current.contains(&row.space) {
                    continue;
                }
                let lease = self.lease(&row.space);
                // Listings can be stale, so fetch the document directly.
                match self.bucket.get_metadata(&row.space).await {
                    Err(BucketError::NotFound) if row.by_operator => {
                        count += u64::from(self.store.unhost_space(lease, &row.space).await?);
                    }
                    Err(BucketError::NotFound) => {
                        self.store
                            .mark_metadata_backed_up(lease, &row.space, 0)
                            .await?
                    }
                    Ok(_) | Err(BucketError::InvalidDocument(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            after = page.last().map(|row| row.space);
            if page.len() < PAGE_SIZE {
                return Ok(count);
            }
        }
    }

    async fn resume_deletions(&self) -> Result<u64> {
        let mut count = 0;
        for space in self.bucket.pending_purges().await? {
            match self.bucket.get_metadata(&space).await {
                Err(BucketError::NotFound) if !self.bucket.may_resume_purge(&space).await? => {
                    tracing::warn!(
                        "keeping a space whose marker in host/purge/ is unreadable or outdated"
                    );
                }
                Err(BucketError::NotFound) => {
                    let lease = self.lease(&space);
                    self.store.insert_deleted_space(lease, &space).await?;
                    count += u64::from(self.store.begin_deleting(lease, &space).await?);
                }
                // The space was hosted again after an interrupted deletion.
                Ok(_) => self.bucket.delete_purge_marker(&space).await?,
                // The space has a metadata backup, although an unreadable one. It may be hosted again, so
                // do not resume its deletion.
                Err(BucketError::InvalidDocument(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(count)
    }
}
