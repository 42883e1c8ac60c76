//! Merges the bucket's host records into a database that was lost or rolled back (08 §15, step 1).

use billing::document::BucketSecret;
use billing::policy::Policy;
use store::{BACKSTOP_PROGRESS, Milestone, RecordKind, Store};

use crate::error::BackupError;
use crate::host_bucket::{FailedObjects, HostBucket};
use crate::name_check::doubt_names;
use crate::progress::RestoreProgress;
use crate::records::{LedgerScope, RecordRecovery, Records};

/// The outcome of [`restore_records`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredRecords {
    /// Subscriptions found in the bucket.
    pub listed: u64,
    /// Subscriptions that were missing or outdated in the database.
    pub restored: u64,
    /// Ledger entries that were missing from the database.
    pub ledger_entries: u64,
    /// Records that are unreadable, and subscriptions whose carry space or pass is invalid.
    pub unreadable: u64,
    /// The objects whose requests fail. Their records are deferred.
    pub failed: FailedObjects,
}

/// Restores and applies the operators' decisions. Call this before merging the spaces, so that no
/// suspended space is served and no erased space is restored.
pub(super) async fn restore_decisions(
    records: &Records<'_>,
    progress: &RestoreProgress,
) -> Result<(), BackupError> {
    // Resetting the reviews also records in the database that a restore is running. That must
    // happen before the decisions are restored. Otherwise, restoring an account's suspension would
    // pause the account's carry space.
    records.store.reset_reviews().await?;
    // End all operator sessions, because a rollback revives the sessions that had been ended.
    records.store.end_sessions(None).await?;
    let recovery = RecordRecovery::new(records, LedgerScope::All, progress);
    recovery.run(&[RecordKind::Decision]).await.map(drop)
}

/// Merges the host records as `holdfast restore` does: inserts the records that the database lacks,
/// merges those that may differ from their backups, and schedules the backstop. Idempotent, and
/// does not change the bucket. `now` is in seconds since 1970.
///
/// # Errors
/// The store or the bucket failed. A repeat skips the records that were restored.
pub async fn restore_records(
    store: &Store,
    bucket: &HostBucket,
    secret: &BucketSecret,
    policy: &Policy,
    now: u64,
) -> Result<RestoredRecords, BackupError> {
    let records = Records {
        store,
        bucket,
        secret,
        policy,
        now,
    };
    let progress = RestoreProgress::default();
    Box::pin(merge_records(&records, LedgerScope::All, &progress)).await
}

/// Like [`restore_records`], but merges only the ledgers in `ledgers`. The store of `records` must
/// be limited by a [`store::ConcurrencyLimit`], because the merge runs more tasks than the pool has
/// connections.
pub(super) async fn merge_records(
    records: &Records<'_>,
    ledgers: LedgerScope,
    progress: &RestoreProgress,
) -> Result<RestoredRecords, BackupError> {
    let Records {
        store,
        bucket,
        secret,
        policy,
        now,
    } = *records;
    doubt_names(store).await?;
    // The empty cursor restarts a backstop that was in progress, or that the rollback has revived.
    store.set_host_property(BACKSTOP_PROGRESS, Some("")).await?;
    if policy.free_tier.is_some() {
        // Record that the free tier is on. If the host is next started without the free tier, the
        // restored accounts then get a grace period.
        store.record_free_tier(true, now).await?;
    }
    store.reset_reviews().await?;
    if let Some(heartbeat) = bucket.heartbeat(secret).await?
        && store.milestone(Milestone::Heartbeat).await? < Some(heartbeat)
    {
        // Restore the time at which the host last ran. The time since then is an outage. Until the
        // host has recorded that outage, balances are computed as of the restored time. With a
        // rolled-back time, a new ledger entry would sort before the entries that the backstop has
        // yet to merge.
        store.set_milestone(Milestone::Heartbeat, heartbeat).await?;
    }

    let recovery = RecordRecovery::new(records, ledgers, progress);
    let pass = recovery.run(&RecordKind::ALL).await?;
    let mut failed = pass.failed_objects().clone();
    let unreadable = Box::pin(records.import_reference_recipients(&mut failed)).await?;
    let subscriptions = pass.counts(RecordKind::Subscription);
    Ok(RestoredRecords {
        listed: subscriptions.backed_up,
        restored: subscriptions.repaired,
        ledger_entries: pass.counts(RecordKind::LedgerEntry).repaired,
        unreadable: unreadable + pass.total(|counts| counts.damaged),
        failed,
    })
}
