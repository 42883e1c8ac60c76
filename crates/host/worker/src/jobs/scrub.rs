//! Compares each kept space with its backup, at a limited rate, and passes the differences to the
//! repair job. This job also does the work of `holdfast verify --repair`.
//!
//! Each execution of the job checks a bounded part (a *slice*) of one space. The spaces that are
//! due take turns, and the database records where each space's scrub resumes. A large space
//! therefore neither blocks the others nor starts over after a handover.
//!
//! A scrub begins with a listing of the space's objects. Most scheduled scrubs then read only what
//! has changed, and are skipped if nothing has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use backup::{
    CompletedChecks, HostBucket, InconsistencyKind, RepairSource, ScrubCursor, ScrubPosition,
    ScrubReport, ScrubThrottle, UnknownSpaceOutcome, is_full_scrub, listed_spaces,
    resolve_unknown_space, survey_space,
};
use futures::{StreamExt, TryStreamExt};
use jobs::{Error, Job, Next, Queue, Runner};
use minca_record::content_id::ContentId;
use prometheus::IntGauge;
use store::{KeptSpace, Lease, Milestone, StoreError, Topic};
use tokio::time::Duration;

use super::control::spawn_listener;
use super::pause::Pause;
use super::repair::{CheckOutcome, Repairer};
use super::scan::{ScanResult, SpaceJob, scan_interval};

/// One run of the job (a *slice*) reads about as many bytes as the scrub rate allows in this many
/// seconds, but at most [`MAX_SLICE_BYTES`].
const SLICE_SECONDS: u64 = 2;
const MAX_SLICE_BYTES: u64 = 256 << 20;

/// How often a waiting scrub checks whether the database's clock has reached the next second. Times
/// are recorded in whole seconds, and a scrub satisfies a scrub request only if it starts in a
/// later second than the request.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often a worker checks whether it must list the bucket to find spaces that the database
/// lacks. Each shard needs such a listing once per scrub interval.
const LISTING_CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
const LISTING_PAGE_SIZE: usize = 1_000;

/// The scrub job.
pub(super) struct Scrubber {
    pub(super) repairer: Arc<Repairer>,
    /// The handle for the scrub's reads. Repairs use the repairer's, whose requests do not wait.
    pub(super) bucket: HostBucket,
    pub(super) pause: Arc<Pause>,
    /// How often each space is scrubbed.
    pub(super) interval: Duration,
    pub(super) bytes_per_second: u64,
    /// The time, in Unix seconds, of the latest request to scrub all spaces that this worker has
    /// responded to by scanning its shards. It is 0 if there has been no such request.
    pub(super) seen_request: AtomicU64,
    /// The queue of the job that compares the bucket's list of spaces with the database.
    pub(super) listings: Queue,
    pub(super) oldest_scrub: IntGauge,
}

/// The current time by the database's clock, and the time of the last request to scrub everything
/// (0 if there was none), both in Unix seconds.
#[derive(Clone, Copy)]
struct ScrubTimes {
    now: u64,
    requested_at: u64,
}

impl SpaceJob for Scrubber {
    const SCAN_NAME: &'static str = "scrub_scan";

    fn settings(&self) -> Job {
        Job::new("scrub").backoff(Duration::from_secs(1), Duration::from_secs(300))
    }

    fn scan_interval(&self) -> Duration {
        scan_interval(self.interval)
    }

    fn pause(&self) -> Option<&Pause> {
        Some(&self.pause)
    }

    async fn find(&self, lease: &Lease, limit: usize) -> ScanResult {
        let mut spaces = self
            .repairer
            .store
            .spaces_to_scrub(lease.shard, limit)
            .await?;
        if !spaces.is_empty() {
            let times = self.times().await?;
            spaces.retain(|(_, scrubbed_at)| self.is_due(*scrubbed_at, times));
        }
        Ok(spaces.into_iter().map(|(space, _)| space).collect())
    }

    /// Always true, because `run` itself checks whether a scrub is due.
    async fn is_needed(&self, _: &Lease, _: ContentId, _: usize) -> Result<bool, StoreError> {
        Ok(true)
    }

    async fn run(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let next = Box::pin(self.run_slice(lease, space)).await;
        next.inspect_err(|_| self.repairer.count(CheckOutcome::Failed))
    }
}

impl Scrubber {
    /// Starts the scrub's jobs. Scrub requests are polled every `poll_interval`, in case a
    /// notification is lost.
    pub(super) fn spawn(self, runner: &Runner, poll_interval: Duration) {
        let scrubber = Arc::new(self);
        let Repairer {
            store,
            queues,
            leases,
            ..
        } = &*scrubber.repairer;
        queues.scrub.spawn(runner, leases, Arc::clone(&scrubber));
        let listener = store.listen(Topic::Maintenance, poll_interval);
        spawn_listener(runner, listener, &queues.scrub_requests);
        let job = Job::new("scrub_request");
        let context = Arc::clone(&scrubber);
        runner.spawn(job, &queues.scrub_requests, context, Self::read_requests);
        let job = Job::new("scrub_listing");
        let context = Arc::clone(&scrubber);
        runner.spawn(job, &scrubber.listings, context, Self::scrub_listing);
        scrubber
            .listings
            .schedule((), scrubber.interval.min(LISTING_CHECK_INTERVAL));
        let interval = scrubber.scan_interval().min(Duration::from_secs(300));
        runner.spawn_periodic(Job::new("scrub_age"), interval, scrubber, Self::report_age);
    }

    async fn times(&self) -> Result<ScrubTimes, StoreError> {
        let store = &self.repairer.store;
        let requested_at = store.milestone(Milestone::ScrubRequest).await?;
        let now = store.database_clock().await?;
        // Ignore a request to scrub all spaces if its time lies in the future, which happens when
        // the clock is set back. A scrub satisfies a request only if it starts after the request's
        // time, so every space would be scrubbed repeatedly until then.
        let requested_at = requested_at.filter(|at| *at <= now).unwrap_or(0);
        Ok(ScrubTimes { now, requested_at })
    }

    fn is_due(&self, scrubbed_at: u64, times: ScrubTimes) -> bool {
        scrubbed_at <= times.requested_at
            || Duration::from_secs(times.now.saturating_sub(scrubbed_at)) >= self.interval
    }

    /// Queues this worker's spaces whose scrub was requested or is unfinished. If an operator has
    /// asked to scrub all spaces, also triggers two more jobs. One scans this worker's shards for
    /// spaces that are due, and the other lists the bucket to find spaces that the database lacks.
    async fn read_requests(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let Repairer {
            store,
            queues,
            leases,
            ..
        } = &*self.repairer;
        for space in store.spaces_in_scrub().await? {
            if leases.for_space(&space).is_some() {
                queues.scrub.spaces().trigger(space);
            }
        }

        let Some(at) = store.milestone(Milestone::ScrubRequest).await? else {
            return Ok(Next::Done);
        };
        let mut shards = leases.shards();
        if self.seen_request.swap(at, Ordering::Relaxed) != at {
            shards.iter().for_each(|shard| queues.scrub.scan(*shard));
        }

        let listed: BTreeMap<_, _> = store.listings_after(at).await?.into_iter().collect();
        shards.retain(|shard| !listed.contains_key(shard));
        if !shards.is_empty() && at <= store.database_clock().await? {
            self.listings.trigger(());
        }
        Ok(Next::Done)
    }

    /// Lists the bucket to find spaces of this worker's shards that the database lacks, and
    /// restores or deletes each of them.
    async fn scrub_listing(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let Repairer { store, leases, .. } = &*self.repairer;
        self.pause.resumed().await;
        let times = self.times().await?;
        if times.now == times.requested_at {
            return Ok(Next::After(CLOCK_POLL_INTERVAL));
        }

        // The listing covers the whole bucket, so a restart or a handover must not repeat it.
        let due_since = times.now.saturating_sub(self.interval.as_secs());
        let listed = store.listings_after(due_since.max(times.requested_at));
        let listed: BTreeMap<_, _> = listed.await?.into_iter().collect();
        let shards = leases.shards();
        let next_check = self
            .interval
            .clamp(Duration::from_secs(1), LISTING_CHECK_INTERVAL);
        if shards.iter().all(|shard| listed.contains_key(shard)) {
            return Ok(Next::After(next_check));
        }

        let mut unknown: BTreeMap<_, _> = shards.into_iter().map(|shard| (shard, 0)).collect();

        let mut pages = listed_spaces(&self.bucket).try_chunks(LISTING_PAGE_SIZE);
        loop {
            let Some(page) = self.pause.unless_paused(pages.next()).await else {
                return Ok(Next::Continue);
            };
            let Some(page) = page else { break };
            let mut page = page.map_err(|failed| failed.1)?;
            page.retain(|space| unknown.contains_key(&store.shard_of(space)));
            page.sort_unstable();
            page.dedup();
            for space in store.unknown_spaces(&page).await? {
                // The restore job retries a deferred space, and reports its failure.
                if store.deferred_space(&space).await?.is_some() {
                    *unknown.entry(store.shard_of(&space)).or_default() += 1;
                } else if let Err(error) = self.restore_or_delete(space, times).await {
                    tracing::error!(%error, "the bucket has a space that the database lacks, and it cannot be restored");
                    self.repairer.count(CheckOutcome::Damaged);
                    *unknown.entry(store.shard_of(&space)).or_default() += 1;
                }
            }
        }

        for (shard, count) in unknown {
            if leases.for_shard(shard).is_some() {
                store.record_listing(shard, times.now, count).await?;
            }
        }
        Ok(Next::After(next_check))
    }

    /// Handles a space that is in the bucket but not in the database: restores the space, or
    /// deletes its objects if it had been deleted.
    async fn restore_or_delete(&self, space: ContentId, times: ScrubTimes) -> Result<(), Error> {
        let Repairer {
            store,
            leases,
            queues,
            ..
        } = &*self.repairer;
        let Some(lease) = leases.for_space(&space) else {
            return Ok(());
        };
        match resolve_unknown_space(store, &self.bucket, &lease, space).await? {
            UnknownSpaceOutcome::Unchanged => {}
            UnknownSpaceOutcome::Unreadable => {
                return Err("its metadata or a writer marker is unreadable".into());
            }
            UnknownSpaceOutcome::Deleting => {
                tracing::warn!("the bucket has objects of a deleted space; deleting them again");
                queues.delete_space.scan(lease.shard);
            }
            UnknownSpaceOutcome::Restoring => {
                tracing::warn!("the bucket has a space that the database lacks; restoring it");
                let mut report = ScrubReport::default();
                report.add(InconsistencyKind::MissingSpace, RepairSource::Bucket);
                // A request to scrub all spaces may still be waiting for the bucket's listing for
                // this shard. In that case, mark this space as due since that request, so that the
                // request also waits for this space's scrub.
                let is_open = store
                    .listings_after(times.requested_at)
                    .await?
                    .iter()
                    .all(|(shard, _)| *shard != lease.shard);
                let due_since = Some(times.requested_at).filter(|at| is_open && *at > 0);
                self.repairer
                    .begin_confirming_scrub(space, &report, due_since.unwrap_or(u64::MAX))
                    .await?;
                queues.restore.scan(lease.shard);
            }
        }
        Ok(())
    }

    async fn report_age(self: Arc<Self>) -> Result<(), Error> {
        let store = &self.repairer.store;
        let now = store.database_clock().await?;
        let mut oldest = 0;
        for shard in self.repairer.leases.shards() {
            for (_, scrubbed_at) in store.spaces_to_scrub(shard, 1).await? {
                oldest = oldest.max(now.saturating_sub(scrubbed_at));
            }
        }
        self.oldest_scrub.set(oldest.try_into()?);
        Ok(())
    }

    /// Runs one slice of the space's scrub: begins a scrub if one is due, or continues the scrub in
    /// progress.
    async fn run_slice(&self, lease: &Lease, space: ContentId) -> Result<Next, Error> {
        let store = &self.repairer.store;
        // Skip a space that needs a restore. The restore triggers this job when it has finished.
        let Some(row) = store
            .kept_space(&space)
            .await?
            .filter(|row| !row.needs_restore)
        else {
            return Ok(Next::Done);
        };

        let times = self.times().await?;
        let schedule = &row.schedule;
        let cursor = schedule.cursor.as_deref().map(serde_json::from_str);
        let mut cursor: ScrubCursor = cursor.and_then(Result::ok).unwrap_or_default();
        match schedule.started_at {
            None if !self.is_due(schedule.scrubbed_at, times) => Ok(Next::Done),
            Some(started_at) if started_at == times.now + 1 => Ok(Next::After(CLOCK_POLL_INTERVAL)),
            Some(started_at) if started_at > times.requested_at && schedule.cursor.is_some() => {
                // A restore or a request may have required a full scrub since this one began.
                if cursor.is_incremental() && schedule.intact_scrubs.is_none() {
                    cursor.restart(CompletedChecks::default());
                }
                Box::pin(self.continue_scrub(lease, space, started_at, cursor)).await
            }
            _ if times.now == times.requested_at => Ok(Next::After(CLOCK_POLL_INTERVAL)),
            _ => Box::pin(self.begin_scrub(lease, &space, &row, times, cursor)).await,
        }
    }

    /// Lists the space's objects and begins its scrub, unless the scrub can be skipped. `cursor`
    /// has the findings of any scrub that the new one replaces.
    async fn begin_scrub(
        &self,
        lease: &Lease,
        space: &ContentId,
        row: &KeptSpace,
        times: ScrubTimes,
        mut cursor: ScrubCursor,
    ) -> Result<Next, Error> {
        let store = &self.repairer.store;
        let schedule = &row.schedule;
        let is_requested = schedule.started_at.is_some()
            || (schedule.scrubbed_at <= times.requested_at && times.requested_at > 0);
        let is_full = is_requested
            || schedule
                .intact_scrubs
                .is_none_or(|count| is_full_scrub(space.digest(), count));

        let survey = survey_space(store, &self.bucket, space, row, is_full);
        let Some(Ok(survey)) = self.pause.unless_paused(survey).await else {
            // The survey failed, or an operator's `bucket pause` cancelled it. A full scrub shows
            // whether one object or the whole bucket is failing.
            cursor.restart(CompletedChecks::default());
            let cursor = serde_json::to_string(&cursor)?;
            store
                .begin_scrub(space, times.now, Some(&cursor), u64::MAX)
                .await?;
            return Ok(Next::Continue);
        };

        let digest = survey.digest();
        if !is_full && store.skip_scrub(lease, space, digest, times.now).await? {
            self.repairer.count(CheckOutcome::Skipped);
            return Ok(Next::Done);
        }

        let listing = survey.listing(&store.space_listing(space).await?);
        cursor.restart(survey.checked());
        let cursor = serde_json::to_string(&cursor)?;
        store
            .begin_listed_scrub(lease, space, times.now, &cursor, digest, &listing)
            .await?;
        Ok(Next::Continue)
    }

    /// Checks the next part of the space from `cursor`, and repairs the inconsistencies found
    /// there. Then saves the new cursor, or the scrub's result if the scrub has finished.
    async fn continue_scrub(
        &self,
        lease: &Lease,
        space: ContentId,
        started_at: u64,
        mut cursor: ScrubCursor,
    ) -> Result<Next, Error> {
        let repairer = &*self.repairer;
        let Repairer { store, queues, .. } = repairer;
        if cursor.position() == ScrubPosition::Metadata
            && store.pending_metadata_backup(&space).await?.is_some()
        {
            // The space's metadata backup is waiting to be rewritten. Rewrite it now, so that the
            // scrub does not mistake the outdated backup for damage. If the write fails, the scrub
            // reports the outdated backup.
            queues.metadata.spaces().run_now(space).await;
        }

        let throttle = ScrubThrottle {
            threads: 1,
            bytes_per_second: self.bytes_per_second,
            slice_bytes: self
                .bytes_per_second
                .saturating_mul(SLICE_SECONDS)
                .min(MAX_SLICE_BYTES),
        };
        let scrubber = backup::Scrubber::new(store, &self.bucket, &space, throttle);
        let slice = scrubber
            .after_survey(cursor.checked())
            .slice(cursor.position());
        let Some(report) = self.pause.unless_paused(slice).await else {
            return Ok(Next::Continue);
        };
        let Some(report) = report?.filter(|report| !report.is_restore_pending) else {
            return Ok(Next::Done);
        };

        let Some(permit) = self.pause.try_permit().await? else {
            return Ok(Next::Continue);
        };
        let mut outcome = repairer.repair(lease, space, &report).await?;
        drop(permit);
        if cursor.is_last_pass() {
            outcome.needs_rebuild = false;
            outcome.needs_restore = false;
        }

        if cursor.advance(&report, outcome) {
            let cursor = serde_json::to_string(&cursor)?;
            store
                .save_scrub_cursor(lease, &space, started_at, &cursor)
                .await?;
            repairer.replace_rows(lease, space, outcome).await?;
            return Ok(Next::Continue);
        }

        if cursor.is_clean() {
            repairer
                .repair_of(lease, &space)?
                .drop_orphans(&report.orphaned_files)
                .await?;
        }
        let has_damage = cursor.has_damage();
        let end = cursor.finish();
        if !store.finish_scrub(lease, &space, started_at, &end).await? {
            return Ok(Next::Continue);
        }

        if end.is_damaged && !has_damage {
            tracing::error!(
                "the bucket fails to read some objects of a space, so they were not checked; \
                 `holdfast verify` prints their keys and the cause"
            );
            repairer.count(CheckOutcome::Unreadable);
        } else if end.is_damaged {
            tracing::error!(
                "a space has damage that neither the database nor the bucket can repair; devices resend \
                 what they have. Run `holdfast verify` for details"
            );
            repairer.count(CheckOutcome::Damaged);
        } else if end.result.is_some() {
            tracing::warn!("a space was repaired, and a second check found nothing");
            repairer.count(CheckOutcome::Repaired);
            queues.delete_space.scan(lease.shard);
        } else {
            repairer.count(CheckOutcome::Intact);
        }

        // A request to scrub all spaces may have arrived while this last part of the space was
        // being checked. This scrub began too early to satisfy such a request, so scrub the space
        // again.
        let is_superseded = started_at <= self.times().await?.requested_at;
        Ok(if is_superseded {
            Next::Continue
        } else {
            Next::Done
        })
    }
}
