//! Merges the bucket's spaces and subscriptions into a database that was lost or rolled back.
//!
//! Runs as `holdfast restore`, and at start-up if the database is older than the bucket. It only
//! schedules spaces for restore; the worker reads their segments. Every step can be repeated.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bucket::{
    Bucket, BucketError, Migration, MigrationReport, SpaceMetadata, schedule_restore,
    unrecorded_segments,
};
use clock::unix_seconds;
use futures::StreamExt;
use minca_hosting::policy::Policy;
use minca_record::content_id::ContentId;
use store::{AcquireOutcome, BackedUpSpace, Holder, Lease, NewSpace, Shard, Store, StoreError};

use super::bucket::open_bucket;
use super::database::Database;
use super::host_key::read_bucket_secret;
use super::leases::{acquire_lease, ensure_no_workers};
use super::ownership::{self, OpenMode};
use crate::config::Config;
use crate::random::random;

/// Spaces written to the database in one step.
const PAGE_SIZE: usize = 500;

/// How often a process checks whether another one has finished the recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time to acquire all shards, in addition to the wait for old leases to expire.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreSummary {
    /// Spaces that the bucket lists as hosted.
    pub listed: u64,
    /// Listed spaces that were scheduled for restore.
    pub scheduled: u64,
    /// Spaces whose interrupted deletion will be resumed.
    pub deleting: u64,
    /// Spaces that the operator removed after the database's state was saved. Their rows are kept.
    pub released: u64,
    /// Subscriptions that the bucket has.
    pub subscriptions: u64,
    /// Subscriptions that were missing or outdated in the database.
    pub restored_subscriptions: u64,
    /// Ledger entries that were missing from the database.
    pub ledger_entries: u64,
    /// Space and subscription documents and ledger entries in the bucket that cannot be read.
    pub unreadable: u64,
    /// The contents of the bucket, if it was a reference host's. If any object is unreadable, the
    /// bucket was not converted and nothing was restored.
    pub migration: Option<MigrationReport>,
}

/// Schedules a restore of every space that has newer data in the bucket than in the database, or of
/// every space if `all` is set. Also merges subscriptions and ledgers. A reference host's bucket
/// is converted first.
///
/// # Errors
/// Workers are running, or the database, bucket or host key cannot be used.
pub async fn restore(config: &Config, all: bool) -> Result<RestoreSummary> {
    let database = Database::open(config).await?;
    let restored = restore_into(config, &database, all).await;
    database.close().await;
    restored
}

async fn restore_into(config: &Config, database: &Database, all: bool) -> Result<RestoreSummary> {
    ensure_no_workers(database).await?;
    let bucket = open_bucket(config).await?;
    if bucket.is_empty().await? {
        bail!("the bucket is empty, so there is nothing to restore; check the bucket settings");
    }
    ownership::claim(config, database, &bucket, OpenMode::Restore).await?;
    let migration = Box::pin(migrate(config, database, &bucket)).await?;
    let restored = match &migration {
        Some(found) if !found.unreadable.is_empty() => RestoreSummary::default(),
        _ => match recover(config, database, &bucket).await? {
            Some(restored) => restored,
            None => merge(config, database, &bucket, all).await?,
        },
    };
    Ok(RestoreSummary {
        migration,
        ..restored
    })
}

/// Converts a reference host's bucket, unless it has unreadable objects. `None` for other buckets.
async fn migrate(
    config: &Config,
    database: &Database,
    bucket: &Bucket,
) -> Result<Option<MigrationReport>> {
    if !bucket.needs_migration().await? {
        return Ok(None);
    }
    let (secret, policy) = (
        read_bucket_secret(&config.host_key_file())?,
        policy(config)?,
    );
    let migration = Migration::read(bucket, &secret).await?;
    let report = migration.report();
    if report.unreadable.is_empty() {
        let watermark = database.store().watermark().await?;
        let now = unix_seconds().min(database.store().database_clock().await?);
        migration
            .write(bucket, &secret, &policy, watermark, now)
            .await?;
    }
    Ok(Some(report))
}

fn policy(config: &Config) -> Result<Policy> {
    Ok(config.hosting()?.unwrap_or_else(Policy::paid))
}

/// Recovers the database if it is older than the bucket, or waits for another process to do so, and
/// then arms the rollback detector. `None` if this process had nothing to recover.
pub(crate) async fn recover(
    config: &Config,
    database: &Database,
    bucket: &Bucket,
) -> Result<Option<RestoreSummary>> {
    let (store, recovery) = (database.store(), &**database.store());
    let holder = Holder(random()?);
    let mut restored = None;
    loop {
        let status = bucket.checkpoint_status(recovery).await?;
        let watermark = status.watermark();
        if !status.needs_recovery() {
            recovery.detector().arm(watermark);
            return Ok(restored);
        }
        if !watermark.is_recovering {
            status.begin_recovery(recovery).await?;
            continue;
        }
        // The first shard's lease elects the process that recovers.
        let first = store.acquire_lease(Shard(0), holder, config.lease_ttl);
        let AcquireOutcome::Acquired(first) = first.await? else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        if recovery.watermark().await? != watermark {
            store.release_lease(&first).await?;
            continue;
        }
        tracing::info!("merging the bucket's spaces and subscriptions into the database");
        let merge = Merge::lock(config, database, bucket, first).await?;
        let steps = async {
            for lease in &merge.leases {
                recovery.invalidate_shard(lease).await?;
            }
            let restored = merge.run(Scope::Recovery).await?;
            status.repair_slots(bucket).await?;
            recovery.finish_recovery(watermark.epoch).await?;
            Ok(restored)
        };
        restored = Some(merge.with_leases(Box::pin(steps)).await?);
    }
}

/// Like [`restore`], but on an open database and regardless of checkpoints.
pub(crate) async fn merge(
    config: &Config,
    database: &Database,
    bucket: &Bucket,
    all: bool,
) -> Result<RestoreSummary> {
    let first = acquire_lease(config, database, Shard(0)).await?;
    let merge = Merge::lock(config, database, bucket, first).await?;
    let scope = if all { Scope::All } else { Scope::Differing };
    merge.with_leases(Box::pin(merge.run(scope))).await
}

/// Renews the first shard's lease, and acquires or renews the others in one batch. Returns the
/// leases now held, in shard order.
async fn acquire_all(store: &Store, first: Lease, ttl: Duration) -> Result<Vec<Lease>, StoreError> {
    store.renew_lease(&first, ttl).await?;
    let others = Vec::from_iter((1..store.shards()).map(Shard));
    let mut leases = vec![first];
    leases.extend(store.acquire_leases(first.holder, &others, ttl).await?);
    Ok(leases)
}

/// Which of the database's existing spaces are restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// Those whose segments hold versions that the database lacks.
    Differing,
    All,
    /// Like `All`, and also stops hosting spaces that the bucket no longer lists, because the
    /// bucket is known to be newer.
    Recovery,
}

/// One merge of the bucket into the database, under the leases of all shards.
struct Merge<'a> {
    config: &'a Config,
    database: &'a Database,
    store: &'a Store,
    bucket: &'a Bucket,
    /// Indexed by shard.
    leases: Vec<Lease>,
}

impl<'a> Merge<'a> {
    async fn lock(
        config: &'a Config,
        database: &'a Database,
        bucket: &'a Bucket,
        first: Lease,
    ) -> Result<Merge<'a>> {
        let store = &**database.store();
        let deadline = Instant::now() + config.lease_ttl + LOCK_TIMEOUT;
        let leases = loop {
            let leases = acquire_all(store, first, config.lease_ttl).await?;
            if leases.len() == store.shards() as usize {
                break leases;
            }
            if Instant::now() > deadline {
                store.release_leases(&leases).await?;
                bail!("another process keeps renewing a shard's lease: stop it and retry");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        Ok(Merge {
            config,
            database,
            store,
            bucket,
            leases,
        })
    }

    /// Renews the leases while `work` runs, then releases them.
    async fn with_leases(
        &self,
        work: impl Future<Output = Result<RestoreSummary>>,
    ) -> Result<RestoreSummary> {
        let result = tokio::select! {
            result = work => result,
            error = self.renew_leases() => Err(error.into()),
        };
        // If this fails, the leases expire.
        let _ = self.store.release_leases(&self.leases).await;
        result
    }

    async fn renew_leases(&self) -> StoreError {
        let ttl = self.config.lease_ttl;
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

    async fn run(&self, scope: Scope) -> Result<RestoreSummary> {
        let mut restored = RestoreSummary::default();
        let last_written = self.bucket.latest_marker_times().await?;
        let mut by_shard: BTreeMap<Shard, Vec<BackedUpSpace>> = BTreeMap::new();
        let mut listed = HashSet::new();
        let mut documents = self.bucket.list_metadata();
        while let Some(document) = documents.next().await {
            match document {
                Ok(document) => {
                    listed.insert(document.space);
                    let spaces = by_shard.entry(self.store.shard_of(&document.space));
                    spaces
                        .or_default()
                        .push(restore_entry(document, &last_written));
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
        if scope == Scope::Recovery {
            restored.released = self.release_removed_spaces(listed).await?;
        }
        restored.deleting = self.resume_deletions().await?;
        // Merge subscriptions after spaces, so that a subscription does not create an empty space.
        let secret = read_bucket_secret(&self.config.host_key_file())?;
        let (hosting, now) = (&**self.database.store(), unix_seconds());
        let policy = policy(self.config)?;
        let merged = match control_plane::hosting::restore(
            hosting,
            self.bucket,
            &secret,
            &policy,
            now,
        )
        .await
        {
            // Return the inner error, because start-up recognizes an outage by the error type.
            Err(control_plane::hosting::RestoreError::Store(error)) => return Err(error.into()),
            Err(control_plane::hosting::RestoreError::Bucket(error)) => return Err(error.into()),
            Ok(merged) => merged,
        };
        restored.subscriptions = merged.listed;
        restored.restored_subscriptions = merged.restored;
        restored.ledger_entries = merged.ledger_entries;
        restored.unreadable += merged.unreadable;
        Ok(restored)
    }

    /// Returns the number of spaces scheduled for restore.
    async fn merge_spaces(
        &self,
        lease: &Lease,
        page: &[BackedUpSpace],
        scope: Scope,
    ) -> Result<u64> {
        let store = self.store;
        let deleting = self.database.store().update_stale_spaces(lease, page);
        for space in deleting.await? {
            // The space was hosted again after its deletion began, so the deletion must affect only
            // the old rows.
            store.quarantine(lease, &space).await?;
        }
        let mut count = store
            .schedule_restores(lease, page, scope != Scope::Differing)
            .await?;
        if scope == Scope::Differing {
            for entry in page {
                let space = &entry.space.space;
                if store
                    .open_space(space)
                    .await?
                    .is_none_or(|opened| opened.needs_restore)
                {
                    continue;
                }
                let unrecorded = unrecorded_segments(store, self.bucket, space).await?;
                if !unrecorded.newer.is_empty() {
                    schedule_restore(store, lease, space).await?;
                    count += 1;
                }
            }
        }
        Ok(count)
    }

    /// Stops hosting the operator's spaces whose documents were written and later removed. Their
    /// data is kept. Whether other spaces stay hosted depends on their passes.
    async fn release_removed_spaces(&self, mut current: HashSet<ContentId>) -> Result<u64> {
        for lease in &self.leases {
            let unwritten = self
                .store
                .pending_metadata_backups(lease.shard, usize::MAX)
                .await?;
            current.extend(unwritten.iter().map(|pending| pending.row.space));
        }
        let (mut after, mut count) = (None, 0);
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
                    count +=
                        u64::from(resume_deletion(self.store, self.lease(&space), space).await?);
                }
                // The space was hosted again after an interrupted deletion.
                Ok(_) => self.bucket.delete_purge_marker(&space).await?,
                // The space may be hosted again, so keep it.
                Err(BucketError::InvalidDocument(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(count)
    }
}

/// The constitution of a row that exists only to be deleted.
const PLACEHOLDER: &[u8] = b"{}";

/// Records an interrupted deletion in the database. False if the space is hosted.
async fn resume_deletion(store: &Store, lease: &Lease, space: ContentId) -> Result<bool> {
    let row = BackedUpSpace {
        space: NewSpace {
            space,
            constitution: PLACEHOLDER.to_vec(),
            read_key: None,
        },
        revision: 0,
        last_written_at: 0,
        by_operator: true,
    };
    store.schedule_restores(lease, &[row], false).await?;
    let opened = store.open_space(&space).await?;
    if opened.is_some_and(|opened| opened.constitution == PLACEHOLDER) {
        store.unhost_space(lease, &space).await?;
    }
    Ok(store.begin_deleting(lease, &space).await?)
}

fn restore_entry(document: SpaceMetadata, last_written: &HashMap<ContentId, u64>) -> BackedUpSpace {
    BackedUpSpace {
        last_written_at: last_written
            .get(&document.space)
            .copied()
            .unwrap_or_default(),
        revision: document.revision,
        by_operator: document.by_operator,
        space: NewSpace {
            space: document.space,
            constitution: document.constitution,
            read_key: document.read_key,
        },
    }
}
