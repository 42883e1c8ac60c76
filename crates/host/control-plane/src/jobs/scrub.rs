//! Schedules the scrub of the host records, and records its progress and its result.

use std::sync::Arc;
use std::time::Duration;

use backup::{RecordMode, RecordPass, StrayScope, check_names};
use jobs::{Error, Job, Next, Queue, Runner};
use store::{Milestone, RecordScrub, StoreError, Topic};

use crate::billing::{ScrubState, SubscriptionService};

/// The host property that holds the [`ScrubState`] of the scrub in progress, as JSON.
const STATE_PROPERTY: &str = store::RECORD_SCRUB_PROGRESS;

/// How often the job checks whether the next scheduled scrub is due.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// How often the job checks whether an operator has requested a scrub.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn spawn(runner: &Runner, service: &Arc<SubscriptionService>) {
    let scrubs = Queue::default();
    scrubs.trigger(());
    let job = Job::new("record_scrub").backoff(REQUEST_POLL_INTERVAL, super::MAX_RETRY_DELAY);
    runner.spawn(
        job,
        &scrubs,
        Arc::clone(service),
        |service, ()| async move {
            Ok(if Box::pin(service.scrub_page()).await? {
                Next::Continue
            } else {
                Next::After(POLL_INTERVAL.min(service.scrub_interval))
            })
        },
    );

    runner.spawn_periodic(
        Job::new("record_scrub_request").backoff(REQUEST_POLL_INTERVAL, POLL_INTERVAL),
        REQUEST_POLL_INTERVAL,
        (Arc::clone(service), scrubs),
        |(service, scrubs)| async move {
            if service.open_scrub_request().await?.is_some() {
                scrubs.trigger(());
            }
            Ok(())
        },
    );
}

impl SubscriptionService {
    /// Checks and repairs the next page of host records, if a scrub is due or in progress. Returns
    /// whether more pages remain. The scrub continues after a record whose check fails.
    ///
    /// # Errors
    /// The database or the whole bucket is unavailable. The next call repeats the page.
    pub async fn scrub_page(&self) -> Result<bool, Error> {
        let store = &self.store;
        let mut slot = self.scrub.lock().await;
        let Some(permit) = self.control.maintenance_permit().await? else {
            return Ok(false);
        };

        // Move the scrub's progress out of its in-memory slot. If this page of records then fails
        // or is cancelled, the next call resumes from the progress that is saved in the database.
        let Some(mut state) = self.resume_scrub(slot.take()).await? else {
            return Ok(false);
        };

        let results = |pass: &RecordPass| {
            (
                pass.total(|counts| counts.repaired),
                pass.total(|counts| counts.damaged),
            )
        };
        let policy = self.policy();
        let before = results(&state.pass);
        let failed_before = state.pass.total(|counts| counts.failed);
        let backups = self.bulk_backups();
        let records = backups.records(&policy).await?;
        let has_more = Box::pin(state.pass.next_page(&records, RecordMode::Repair)).await?;
        if let Some(error) = state.pass.take_failure()
            && !self.backups().is_bucket_working().await
        {
            return Err(error.into());
        }

        // Forget the failed records. Each was logged, and the next scrub reads them again.
        state.pass.take_failed_records();
        let failed = state.pass.total(|counts| counts.failed);
        self.report_failed_checks(failed - failed_before);
        let (repaired, damaged) = results(&state.pass);
        self.report_scrub(repaired - before.0, damaged - before.1)
            .await;

        if has_more {
            let saved = serde_json::to_string(&state)?;
            store
                .set_host_property(STATE_PROPERTY, Some(&saved))
                .await?;
            *slot = Some(state);
            return Ok(true);
        }

        // Release the maintenance permit. The search for misnamed objects below changes nothing in
        // the bucket, so an operator's `bucket pause` need not wait for that search.
        drop(permit);
        let misnamed = check_names(store, &self.bulk_bucket, StrayScope::Host).await?;
        self.report_scrub(0, misnamed).await;

        if let Some(number) = state.pass.schedule() {
            store
                .set_milestone(Milestone::RecordScrubCount, number + 1)
                .await?;
        }
        let started_at = state.started_at;
        store
            .set_milestone(Milestone::RecordScrub, started_at)
            .await?;
        let result = RecordScrub {
            started_at,
            repaired,
            damaged: damaged + failed + misnamed,
        };
        store.set_record_scrub(result).await?;
        store.set_host_property(STATE_PROPERTY, None).await?;
        Ok(false)
    }

    /// Returns the state of the scrub in progress, or of a new scrub if one is due, or else `None`.
    ///
    /// `held` is the state that this process has in memory. It is preferred to the state in the
    /// database, because it still has an open listing of the bucket. It is discarded if another
    /// leader has advanced the scrub since.
    async fn resume_scrub(&self, held: Option<ScrubState>) -> Result<Option<ScrubState>, Error> {
        let store = &self.store;
        if let Some(saved) = store.host_property(STATE_PROPERTY).await? {
            let held =
                held.filter(|held| serde_json::to_string(held).is_ok_and(|json| json == saved));
            if let Some(state) = held.or_else(|| serde_json::from_str(&saved).ok()) {
                return Ok(Some(state));
            }
        }
        let now = store.database_clock().await?;
        let last = store.milestone(Milestone::RecordScrub).await?;
        if last.is_none() {
            store.set_milestone(Milestone::RecordScrub, now).await?;
        }
        // Times have a resolution of one second, and a scrub satisfies an operator's request only
        // if it starts after the request. So do not start a requested scrub in the same second as
        // the request.
        let pass = if self.open_scrub_request().await?.is_some_and(|at| at < now) {
            RecordPass::default()
        } else if last.is_some_and(|last| now.abs_diff(last) >= self.scrub_interval.as_secs()) {
            let number = store.milestone(Milestone::RecordScrubCount).await?;
            RecordPass::scheduled(number.unwrap_or(0))
        } else {
            return Ok(None);
        };
        Ok(Some(ScrubState {
            started_at: now,
            pass,
        }))
    }

    /// Returns when an operator last requested a scrub, in seconds since 1970. Returns `None` if
    /// there was no request, or if a scrub that began after the request has finished.
    async fn open_scrub_request(&self) -> Result<Option<u64>, StoreError> {
        let Some(requested_at) = self.store.milestone(Milestone::ScrubRequest).await? else {
            return Ok(None);
        };
        let last = self.store.record_scrub().await?;
        Ok(last
            .is_none_or(|last| last.started_at <= requested_at)
            .then_some(requested_at))
    }

    fn report_failed_checks(&self, failed: u64) {
        if failed == 0 {
            return;
        }
        if let Some(counter) = &self.scrub_counter {
            counter.with_label_values(&["unreadable"]).inc_by(failed);
        }
        tracing::error!(
            failed,
            "the bucket fails the requests for some administrative records; `holdfast verify` prints their keys"
        );
    }

    async fn report_scrub(&self, repaired: u64, damaged: u64) {
        if let Some(counter) = &self.scrub_counter {
            counter.with_label_values(&["repaired"]).inc_by(repaired);
            counter.with_label_values(&["damaged"]).inc_by(damaged);
        }
        if repaired > 0 {
            tracing::warn!(
                repaired,
                "repaired differences between administrative records and their backups"
            );
            self.control.notify().await;
            self.control.publish(Topic::Subscriptions).await;
        }
        if damaged > 0 {
            tracing::error!(
                damaged,
                "could not repair some administrative records; run `holdfast verify`"
            );
        }
    }
}
