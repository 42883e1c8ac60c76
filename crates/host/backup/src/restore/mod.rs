//! Restores a lost or rolled-back database from the bucket (08 §15).
//!
//! [`Restore`] runs as `holdfast restore`, and at start-up if the database is older than the
//! bucket. Every step can be repeated.
//!
//! 1. `migration` converts a reference host's bucket, if that is what it finds. It can first
//!    complete the bucket from that host's database.
//! 2. `merge` puts the operators' decisions in force. It then registers the bucket's spaces and
//!    schedules them for restore. `unknown` decides about those that have a tombstone.
//! 3. `records` merges subscriptions, ledgers, reminder addresses, the audit log and wallet
//!    records.
//! 4. The host starts to serve. Each space's worker feeds the segments to the space's engine
//!    (`worker/src/space/bucket_reader`), and then calls `reconciliation` and `adoption` to record
//!    which segments and files the bucket has.
//! 5. Meanwhile, the leader's backstop compares the host records that step 3 has skipped.
//!
//! A space or a host record is deferred if the bucket fails to read one of its objects. The other
//! steps continue, and `deferred` merges such a space later.
//!
//! `rehearsal` reads the objects that a restore would read, and changes nothing.

mod adoption;
mod deferred;
mod merge;
mod migration;
mod reconciliation;
mod records;
mod rehearsal;
mod unknown;

use std::time::Duration;

use billing::document::BucketSecret;
use billing::policy::Policy;
use futures::future::BoxFuture;
use store::{AcquireOutcome, Holder, Lease, Shard, Store, StoreError, Watermark};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::{FailedObjects, HostBucket};
use crate::progress::{RestorePhase, RestoreProgress};
use crate::records::LedgerScope;
use merge::{Merge, MergeScope};
use migration::DatabaseCopy;

pub use adoption::adopt_files;
pub use deferred::merge_deferred_space;
pub use migration::{
    Comparison, CopyReport, Migration, MigrationReport, ReferenceBilling, ReferenceDatabase,
    ReferenceError,
};
pub use reconciliation::forget_missing_segments;
pub use records::{RestoredRecords, restore_records};
pub use rehearsal::RehearsalReport;
pub use unknown::{UnknownSpaceOutcome, listed_spaces, resolve_unknown_space};

/// Rows written to the database in one step.
const PAGE_SIZE: usize = 500;

/// How often a starting process checks whether another process has finished recovering the database
/// from a rollback.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

type Result<T, E = RestoreError> = std::result::Result<T, E>;

/// Why a restore stopped. Running it again is safe.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// [`Restore::read_secret`] failed.
    #[error(transparent)]
    Secret(SecretError),
    /// Another process, such as a worker or a command, holds a shard's lease.
    #[error("another process keeps renewing a shard's lease: stop it and retry")]
    ShardBusy,
    /// The reference host's database cannot be imported.
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    /// The bucket has only a part of the reference host's database.
    #[error("the copy of host.sqlite was interrupted: repeat `holdfast restore` with `--from`")]
    PartialCopy,
}

/// Why the host key cannot be read.
pub type SecretError = Box<dyn std::error::Error + Send + Sync>;

impl From<BackupError> for RestoreError {
    fn from(error: BackupError) -> RestoreError {
        match error {
            BackupError::Store(error) => error.into(),
            BackupError::Bucket(error) => error.into(),
        }
    }
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreSummary {
    /// Spaces that the bucket lists as hosted.
    pub listed: u64,
    /// Listed spaces that were scheduled for restore.
    pub scheduled: u64,
    /// Spaces whose interrupted deletion will be resumed.
    pub deleting: u64,
    /// The number of spaces that are no longer hosted because the bucket shows that the operator
    /// removed them, which the outdated database did not know. Their rows are kept.
    pub released: u64,
    /// Subscriptions that the bucket has.
    pub subscriptions: u64,
    /// Subscriptions that were missing or outdated in the database.
    pub restored_subscriptions: u64,
    /// Ledger entries that were missing from the database.
    pub ledger_entries: u64,
    /// The number of metadata backups and host records that are damaged or have a newer format.
    pub unreadable: u64,
    /// The objects whose requests fail. Their spaces and host records are deferred.
    pub failed: FailedObjects,
    /// A summary of the bucket's contents, if the protocol's reference implementation wrote the
    /// bucket. If the summary lists unreadable objects, the bucket was not converted and nothing
    /// was restored.
    pub migration: Option<MigrationReport>,
    /// What was copied from the reference host's database, if one was given.
    pub copy: Option<CopyReport>,
    /// After an import, the result of [`Restore::count_unadmitted`].
    pub unadmitted: u64,
}

/// Restores a database from its bucket. Holds the database, the bucket and the host settings that a
/// restore needs.
pub struct Restore<'a> {
    /// The database to restore.
    pub store: &'a Store,
    /// The bucket to restore from.
    pub bucket: &'a HostBucket,
    /// The lifetime of the shards' leases, which the restore holds and renews.
    pub lease_ttl: Duration,
    /// The hosting policy that applies to the restored subscriptions.
    pub policy: Policy,
    /// The ledgers that are merged before the host serves.
    pub ledgers: LedgerScope,
    /// Reads the host key and derives from it the secret that decrypts the backups. Called only if
    /// the bucket has to be converted or merged into the database.
    pub read_secret: Box<dyn Fn() -> Result<BucketSecret, SecretError> + Send + Sync + 'a>,
    /// Returns the current time, in seconds since 1970.
    pub clock: fn() -> u64,
    /// Receives the current phase and its count.
    pub progress: RestoreProgress,
}

impl Restore<'_> {
    /// Completes the bucket from a reference host's `database`, in preparation for
    /// [`Restore::migrate`]. A bucket that is already converted only gets the files that it lacks,
    /// and [`CopyReport::comparison`] has the rest. Changes nothing if the database is invalid, or older than the bucket.
    pub fn copy<'a>(
        &'a self,
        database: &'a ReferenceDatabase,
    ) -> BoxFuture<'a, Result<CopyReport>> {
        Box::pin(async move {
            self.progress.begin(RestorePhase::Copy);
            let copy = DatabaseCopy {
                database,
                store: self.store,
                bucket: self.bucket,
                secret: &self.secret()?,
                now: (self.clock)(),
            };
            copy.run().await
        })
    }

    /// Converts a bucket of the protocol's reference implementation to Holdfast's layout, and
    /// returns a report of its contents. If the report lists unreadable objects, nothing was
    /// converted. Returns `None` if the bucket needs no conversion.
    pub fn migrate(&self) -> BoxFuture<'_, Result<Option<MigrationReport>>> {
        Box::pin(async move {
            if !self.bucket.needs_migration().await? {
                return Ok(None);
            }
            if self.bucket.has_partial_copy().await? {
                return Err(RestoreError::PartialCopy);
            }

            self.progress.begin(RestorePhase::Conversion);
            let secret = self.secret()?;
            let mut migration = Migration::read(self.bucket, &secret).await?;
            migration.count_missing_files(self.bucket).await?;
            let report = migration.report();
            if report.unreadable.is_empty() {
                let watermark = self.store.watermark().await?;
                let now = (self.clock)().min(self.store.database_clock().await?);
                migration
                    .write(self.bucket, &secret, &self.policy, watermark, now)
                    .await?;
            }
            Ok(Some(report))
        })
    }

    /// Recovers the database if it is older than the bucket, or waits for another process to do so.
    /// Then arms the rollback detector. Returns `None` if this process recovered nothing.
    ///
    /// `holder` must be unique to this call.
    pub fn recover(&self, holder: Holder) -> BoxFuture<'_, Result<Option<RestoreSummary>>> {
        Box::pin(async move {
            let Restore { store, bucket, .. } = *self;
            let mut restored = None;
            loop {
                let status = bucket.checkpoint_status(store).await?;
                let watermark = status.watermark();
                // Skip the recovery only if there is no sign of a rollback, and no damaged
                // checkpoint object could hide one. A starting host must assume the worst of such
                // an object, because the checkpoints are its only evidence of a rollback that
                // happened while it was stopped.
                if !status.needs_recovery() && !status.may_hide_rollback() {
                    status.repair_slots(bucket).await?;
                    store.detector().arm(watermark);
                    return Ok(restored);
                }

                if !watermark.is_recovering {
                    status.begin_recovery(store).await?;
                    continue;
                }

                let Some(first) = self.wait_for_turn(holder, watermark).await? else {
                    continue;
                };
                if store.watermark().await? != watermark {
                    store.release_lease(&first).await?;
                    continue;
                }

                tracing::info!("merging the bucket's spaces and subscriptions into the database");
                let merge = Merge::lock(self, first).await?;
                let steps = async {
                    let restored = merge.run(MergeScope::Recovery).await?;
                    status.repair_slots(bucket).await?;
                    store.finish_recovery(watermark.epoch).await?;
                    Ok(restored)
                };
                restored = Some(merge.with_leases(Box::pin(steps)).await?);
            }
        })
    }

    /// Acquires the lease of shard 0, whose holder is the only process that may run the recovery.
    /// Returns `None` once the database's watermark is no longer `watermark`.
    ///
    /// Only the database is polled, because the recovery needs all requests that the bucket allows.
    async fn wait_for_turn(&self, holder: Holder, watermark: Watermark) -> Result<Option<Lease>> {
        loop {
            let first = self.store.acquire_lease(Shard(0), holder, self.lease_ttl);
            if let AcquireOutcome::Acquired(first) = first.await? {
                return Ok(Some(first));
            }

            self.progress.begin(RestorePhase::Waiting);
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.store.watermark().await? != watermark {
                return Ok(None);
            }
        }
    }

    /// Schedules a restore of every space that has newer data in the bucket than in the database,
    /// or of every space if `all` is set, whatever the checkpoints say. Also merges the host
    /// records. `first` is the lease of shard 0, which this call releases.
    pub fn merge(&self, first: Lease, all: bool) -> BoxFuture<'_, Result<RestoreSummary>> {
        Box::pin(async move {
            let merge = Merge::lock(self, first).await?;
            let scope = if all {
                MergeScope::All
            } else {
                MergeScope::Differing
            };
            merge.with_leases(Box::pin(merge.run(scope))).await
        })
    }

    /// Counts the subscriptions that a private host takes offline, because their accounts are
    /// neither listed nor admitted. The reference host's `--allow` is not in its data.
    pub async fn count_unadmitted(&self) -> Result<u64> {
        let Some(listed) = &self.policy.allowlist else {
            return Ok(0);
        };
        let mut count = 0;
        let mut after = None;
        loop {
            let page = self.store.subscriptions(after.as_ref(), PAGE_SIZE).await?;
            let Some(last) = page.last() else {
                return Ok(count);
            };
            after = Some(last.id);
            count += page
                .iter()
                .filter(|subscription| !subscription.lifecycle.is_admitted)
                .filter_map(|subscription| subscription.carry.as_ref())
                .filter(|carry| !listed.contains(&carry.account))
                .count() as u64;
        }
    }

    fn secret(&self) -> Result<BucketSecret> {
        (self.read_secret)().map_err(RestoreError::Secret)
    }
}
