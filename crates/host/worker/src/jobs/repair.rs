//! Repairs the damage that a scrub or an ordinary read has found in a space, while the worker keeps
//! serving.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::{
    HostBucket, Repair, RepairOutcome, ScrubCursor, ScrubReport, ScrubThrottle, Scrubber,
};
use clock::unix_seconds;
use jobs::{Error, Job, Next, Runner};
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use prometheus::IntCounterVec;
use store::{Lease, Store};
use tokio::time::Duration;

use super::queues::Queues;
use crate::batcher::Batcher;
use crate::connection::RouterHandle;
use crate::damage::Damage;
use crate::random::random_writer_id;
use crate::scheduling::SpaceLocks;
use crate::shards::LeaseWatch;
use crate::space::DisconnectCause;

/// The most times that a space is rebuilt. Each rebuild leaves a quarantined copy of the rows, so a
/// fault that survives every rebuild would otherwise fill the database.
const MAX_QUARANTINED_COPIES: u64 = 5;

/// When a file is found missing, the repair job waits this long and checks the file again before it
/// reports the loss. During the delay, a transient fault may end or a device may send the file.
const LOST_FILE_DELAY: Duration = Duration::from_secs(20);

/// The throttle for checking suspected damage: one thread, with no rate limit.
const THROTTLE: ScrubThrottle = ScrubThrottle {
    threads: 1,
    bytes_per_second: u64::MAX,
    slice_bytes: 64 << 20,
};

/// The result of checking a space against its backup. It determines the label of the scrub metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckOutcome {
    Intact,
    /// The space was not read, because it has not changed since a scrub found it intact.
    Skipped,
    /// Damage was repaired, and a second check found nothing wrong.
    Repaired,
    /// Something is wrong that neither the database nor the bucket can correct.
    Damaged,
    /// The bucket failed to read some objects, and the others are intact.
    Unreadable,
    /// The check could not finish because of a database or bucket error, and will be repeated.
    Failed,
}

/// The repair job, which the scrub also calls directly.
pub(super) struct Repairer {
    pub(super) store: Arc<Store>,
    pub(super) bucket: HostBucket,
    pub(super) leases: LeaseWatch,
    pub(super) locks: SpaceLocks,
    pub(super) router: RouterHandle,
    pub(super) batcher: Batcher,
    pub(super) queues: Queues,
    pub(super) segment_bytes: usize,
    pub(super) results: IntCounterVec,
}

impl Repairer {
    pub(super) fn spawn(self: &Arc<Self>, runner: &Runner) {
        let initial = Duration::from_secs(1);
        let max = Duration::from_secs(300);
        let job = Job::new("repair").concurrency(4).backoff(initial, max);
        runner.spawn(job, &self.queues.damage, Arc::clone(self), Self::run);
    }

    pub(super) fn count(&self, outcome: CheckOutcome) {
        let label = match outcome {
            CheckOutcome::Intact => "ok",
            CheckOutcome::Skipped => "skipped",
            CheckOutcome::Repaired => "repaired",
            CheckOutcome::Damaged => "damaged",
            CheckOutcome::Unreadable => "unreadable",
            CheckOutcome::Failed => "error",
        };
        self.results.with_label_values(&[label]).inc();
    }

    async fn run(self: Arc<Self>, (space, damage): (ContentId, Damage)) -> Result<Next, Error> {
        // If this worker no longer owns the space, drop the report. The next owner's reads will
        // find the damage again.
        let Some(lease) = self.leases.for_space(&space) else {
            return Ok(Next::Done);
        };
        let repair = Box::pin(async {
            match damage {
                Damage::MissingRows | Damage::CorruptRows => {
                    self.check_rows(&lease, space, damage).await
                }
                Damage::File(id) => self.check_file(&lease, space, id).await,
                Damage::LostFile(id) => self.recheck_file(&lease, space, id).await,
            }
        });
        self.leases.while_valid(lease, repair).await.transpose()?;
        Ok(Next::Done)
    }

    /// Checks a report of damaged rows by running the first steps of a scrub at full speed, and
    /// repairs any damage that the check confirms.
    async fn check_rows(
        &self,
        lease: &Lease,
        space: ContentId,
        damage: Damage,
    ) -> Result<(), Error> {
        let store = &self.store;
        let Some(row) = store.kept_space(&space).await? else {
            return Ok(());
        };
        let lacks_rows = row.is_damaged || store.lacks_rows(&space).await?;
        if damage == Damage::MissingRows && !lacks_rows {
            return Ok(());
        }
        if !self.may_rebuild(&space).await? {
            self.count(CheckOutcome::Damaged);
            return Err(
                "a space is damaged again after several rebuilds; run `holdfast verify`".into(),
            );
        }
        let report = Box::pin(self.scrubber(&space).find_damaged_rows()).await?;
        // This partial check can miss damage that a full scrub would find. So if the check found
        // nothing, return only when a scrub is already in progress. Otherwise the code below starts
        // one.
        if report.inconsistencies.is_empty() && row.schedule.started_at.is_some() {
            return Ok(());
        }
        let outcome = self.repair(lease, space, &report).await?;
        if outcome == RepairOutcome::default() && !report.inconsistencies.is_empty() {
            self.count(CheckOutcome::Damaged);
            return Err(
                "no intact copy of a space's constitution can be read; run `holdfast verify`"
                    .into(),
            );
        }
        self.begin_confirming_scrub(space, &report, u64::MAX)
            .await?;
        self.replace_rows(lease, space, outcome).await
    }

    /// Checks a file that a peer could not download, and looks for an intact copy in the bucket.
    async fn check_file(&self, lease: &Lease, space: ContentId, id: FileId) -> Result<(), Error> {
        let (report, cost) = self.scrubber(&space).scrub_file(id).await?;
        let is_changed = self.repair(lease, space, &report).await?.is_attempted;
        if self.store.stored_file(&space, &id).await?.is_some() {
            if is_changed {
                self.recheck_file(lease, space, id).await?;
            }
            return Ok(());
        }
        self.queues.file_lookups.charge(space, cost);
        if is_changed {
            self.queues
                .damage
                .schedule((space, Damage::LostFile(id)), LOST_FILE_DELAY);
        } else if report.inconsistencies.is_empty() {
            // An intact copy of the file may exist under one of the host's own store writers whose
            // writer marker is lost. Without its marker, that store writer looks like another
            // client's. So run the job that copies files from other clients' store writers, which
            // can find such a copy.
            self.queues.copy_files.spaces().run_now(space).await;
        }
        Ok(())
    }

    /// Checks a file again after an attempt to repair it. The scrub metric counts the file as
    /// repaired if it is now intact, and as damaged otherwise.
    async fn recheck_file(&self, lease: &Lease, space: ContentId, id: FileId) -> Result<(), Error> {
        let (mut report, _) = self.scrubber(&space).scrub_file(id).await?;
        if self.repair(lease, space, &report).await?.is_attempted {
            (report, _) = self.scrubber(&space).scrub_file(id).await?;
        }
        if report.inconsistencies.is_empty() {
            self.count(CheckOutcome::Repaired);
        } else {
            tracing::error!(
                "a file is missing or damaged in the bucket, and no device has sent it yet"
            );
            self.count(CheckOutcome::Damaged);
        }
        Ok(())
    }

    /// Begins a scrub that checks whether the inconsistencies in `report` were repaired. If the
    /// recorded time of the space's last scrub is later than `due_since` (Unix seconds), it is
    /// lowered to `due_since`; see [`Store::begin_scrub`].
    pub(super) async fn begin_confirming_scrub(
        &self,
        space: ContentId,
        report: &ScrubReport,
        due_since: u64,
    ) -> Result<(), Error> {
        let cursor = serde_json::to_string(&ScrubCursor::after_repair(report))?;
        let started_at = self.store.database_clock().await? + 1;
        self.store
            .begin_scrub(&space, started_at, Some(&cursor), due_since)
            .await?;
        self.queues.scrub.spaces().trigger(space);
        Ok(())
    }

    /// Repairs those inconsistencies in `report` that can be fixed without a restore. The result
    /// says whether the space also needs a rebuild or a restore, so pass it to
    /// [`Repairer::replace_rows`].
    pub(super) async fn repair(
        &self,
        lease: &Lease,
        space: ContentId,
        report: &ScrubReport,
    ) -> Result<RepairOutcome, Error> {
        if report.inconsistencies.is_empty() && report.redundant_segments == 0 {
            return Ok(RepairOutcome::default());
        }
        let lock = self.locks.lock(space).await;
        let mut outcome = Box::pin(self.repair_of(lease, &space)?.apply(report)).await?;
        drop(lock);
        outcome.needs_rebuild = outcome.needs_rebuild && self.may_rebuild(&space).await?;
        if outcome != RepairOutcome::default() {
            let kinds: BTreeSet<_> = report
                .inconsistencies
                .iter()
                .map(|found| found.kind.as_str())
                .collect();
            let findings = kinds.into_iter().collect::<Vec<_>>().join(", ");
            tracing::warn!(findings, "a space differs from its backup; repairing it");
            self.router.rescan_files(space).await;
            self.queues.metadata.spaces().trigger(space);
        }
        Ok(outcome)
    }

    /// Closes the space and starts its rebuild or its restore, if `outcome` asks for one.
    pub(super) async fn replace_rows(
        &self,
        lease: &Lease,
        space: ContentId,
        outcome: RepairOutcome,
    ) -> Result<(), Error> {
        let store = &self.store;
        let cause = DisconnectCause::RestoreNeeded;
        if outcome.needs_rebuild {
            // Close the space and wait for its commits first. A commit that is based on the old
            // rows must not be applied to the rebuilt rows.
            store.set_damaged(lease, &space).await?;
            self.router.disconnect(space, cause).await;
            let _lock = self.locks.lock(space).await;
            let settled = self.batcher.settle_space(lease.shard, space).await;
            settled.map_err(|_| "the commits of a damaged space did not finish")?;
            // Check again that the space is still kept and marked as damaged. While this task
            // waited, another job may have rebuilt the space or begun to delete it.
            if store
                .kept_space(&space)
                .await?
                .is_some_and(|row| row.is_damaged)
            {
                store.quarantine(lease, &space).await?;
                tracing::error!(
                    "rows of a space are missing or damaged in the database; rebuilding it"
                );
            }
        } else if outcome.needs_restore {
            store.schedule_restore(lease, &space).await?;
            self.router.disconnect(space, cause).await;
        } else {
            return Ok(());
        }
        self.queues.restore.scan(lease.shard);
        Ok(())
    }

    pub(super) fn repair_of<'a>(
        &'a self,
        lease: &'a Lease,
        space: &'a ContentId,
    ) -> Result<Repair<'a>, Error> {
        Ok(Repair {
            store: &self.store,
            bucket: &self.bucket,
            lease,
            space,
            new_writer_id: random_writer_id()?,
            now: unix_seconds(),
            segment_bytes: self.segment_bytes,
        })
    }

    async fn may_rebuild(&self, space: &ContentId) -> Result<bool, Error> {
        Ok(self.store.quarantined_copies(space).await? < MAX_QUARANTINED_COPIES)
    }

    fn scrubber<'a>(&'a self, space: &'a ContentId) -> Scrubber<'a> {
        Scrubber::new(&self.store, &self.bucket, space, THROTTLE)
    }
}
