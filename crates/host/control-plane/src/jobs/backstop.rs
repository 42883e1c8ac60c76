//! Compares the host records with their backups after a restore, while the host serves.
//!
//! To start quickly, a restore reads only the backups whose listing in the bucket differs from the
//! database. This job, the *backstop*, merges the rest (docs/decisions/0057). Until it has ended,
//! the sweep deletes nothing, and reviews give no notice.
//!
//! If the bucket fails to return a record's backup, the record is *deferred*: a second job merges
//! it later (docs/decisions/0058).

use std::sync::Arc;
use std::time::Duration;

use backup::{RecordMode, RecordPass};
use jobs::{Error, Job, Next, Queue, Runner};
use store::{BACKSTOP_PROGRESS, RecordKey, RecordKind};

use super::review;
use crate::billing::SubscriptionService;

/// The backstop logs its progress whenever it has compared this many further rows.
const ROWS_PER_REPORT: u64 = 5_000;

/// The longest delay between two attempts to merge a deferred record.
const MAX_DEFERRED_DELAY: Duration = Duration::from_secs(60);

/// Spawns the backstop and the job for deferred records. `reviews` is the review job's queue.
pub(super) fn spawn(
    runner: &Runner,
    service: &Arc<SubscriptionService>,
    reviews: Option<Queue<review::Run>>,
) {
    let pages = Queue::default();
    pages.trigger(());
    let job = Job::new("record_backstop").backoff(Duration::from_secs(1), super::MAX_RETRY_DELAY);
    let context = (Arc::clone(service), reviews);
    runner.spawn(job, &pages, context, |(service, reviews), ()| async move {
        let progress = service.store.host_property(BACKSTOP_PROGRESS).await?;
        if progress.is_some() {
            if Box::pin(service.backstop_page()).await? {
                return Ok(Next::Continue);
            }
            // Start a billing round, which ends the restore if all spaces are restored too.
            if let Some(reviews) = reviews {
                reviews.trigger(review::Run::Round);
            }
        }
        Ok(Next::After(service.review_interval))
    });
    spawn_deferred(runner, service);
}

fn spawn_deferred(runner: &Runner, service: &Arc<SubscriptionService>) {
    let records = Queue::default();
    let job = Job::new("deferred_record")
        .concurrency(16)
        .backoff(Duration::from_secs(5), MAX_DEFERRED_DELAY);
    runner.spawn(
        job,
        &records,
        Arc::clone(service),
        |service, key| async move {
            Box::pin(service.merge_deferred(&key)).await?;
            Ok(Next::Done)
        },
    );

    let scans = Queue::default();
    scans.trigger(());
    let context = (Arc::clone(service), records);
    let job = Job::new("deferred_record_scan");
    runner.spawn(job, &scans, context, |(service, records), ()| async move {
        let find = |limit| service.store.deferred_records(limit);
        Ok(records.refill(service.review_interval, find).await?)
    });
}

impl SubscriptionService {
    /// Merges the next page of host records, if a restore has left a backstop to run. Returns
    /// whether more pages remain. A record is deferred if its backup fails, or if it is a ledger
    /// entry that exists only as a damaged backup. Other damaged backups are logged and passed over.
    ///
    /// # Errors
    /// The database or the bucket failed. The next call resumes from the saved cursor.
    pub async fn backstop_page(&self) -> Result<bool, Error> {
        let store = &self.store;
        let mut slot = self.backstop.lock().await;
        let Some(saved) = store.host_property(BACKSTOP_PROGRESS).await? else {
            return Ok(false);
        };
        // Continue from the position in memory, which has an open listing, unless another process
        // has saved a different one. A restore saves an empty position, which starts over.
        let is_current =
            |held: &RecordPass| serde_json::to_string(held).is_ok_and(|json| json == saved);
        let held = slot.take().filter(is_current);
        let mut pass = held.unwrap_or_else(|| serde_json::from_str(&saved).unwrap_or_default());

        let policy = self.policy();
        let backups = self.bulk_backups();
        let records = backups.records(&policy).await?;
        let rows_before = pass.rows();
        let merged_before = pass.total(|counts| counts.repaired);
        let result = Box::pin(pass.next_page(&records, RecordMode::Restore)).await;
        let merged = pass.total(|counts| counts.repaired);
        if merged > merged_before {
            backups.announce_merge().await;
        }
        let has_more = result?;
        if let Some(error) = pass.take_failure() {
            return Err(error.into());
        }
        records.defer(&pass.take_failed_records()).await?;

        if has_more {
            if pass.rows() / ROWS_PER_REPORT > rows_before / ROWS_PER_REPORT {
                let kind = pass.kind().map(RecordKind::name);
                let rows = pass.rows();
                tracing::info!(
                    kind,
                    rows,
                    merged,
                    "comparing administrative records with their backups"
                );
            }
            let cursor = serde_json::to_string(&pass)?;
            store
                .set_host_property(BACKSTOP_PROGRESS, Some(&cursor))
                .await?;
            *slot = Some(pass);
            return Ok(true);
        }

        store.set_host_property(BACKSTOP_PROGRESS, None).await?;
        tracing::info!(
            merged,
            "compared all administrative records with their backups after the restore"
        );
        let damaged = pass.total(|counts| counts.damaged);
        if damaged > 0 {
            tracing::error!(
                damaged,
                "could not restore some administrative records; run `holdfast verify`"
            );
        }
        Ok(false)
    }

    /// Merges a host record that a restore or the backstop has deferred.
    ///
    /// # Errors
    /// The record's object still fails, or the database or the bucket failed.
    pub async fn merge_deferred(&self, key: &RecordKey) -> Result<(), Error> {
        let policy = self.policy();
        let backups = self.bulk_backups();
        backups.records(&policy).await?.merge_deferred(key).await?;
        backups.announce_merge().await;
        Ok(())
    }
}
