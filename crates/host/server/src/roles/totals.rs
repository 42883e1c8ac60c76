//! The leader's jobs that export host-wide gauges, so that a scrape never queries the database.
//!
//! The totals read every space and subscription, so a large host refreshes them seldom. The gauges
//! that alerts use have jobs of their own, whose cost does not grow with the host.

use std::sync::Arc;
use std::time::{Duration, Instant};

use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;
use clock::unix_seconds;
use instrumentation::gauge_value;
use jobs::{Error, Job, JobMetrics, Next, Queue, Runner};
use prometheus::IntGaugeVec;
use store::{Doubt, LeaderLease, Store};
use tokio::sync::watch;

const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// The interval grows with the query's duration, so the job uses at most 1 % of one connection.
const INTERVAL_PER_QUERY_TIME: u32 = 100;
const NO_LABELS: &[&str] = &[];

instrumentation::metrics! {
    /// Host-wide gauges. All are vectors, even those without labels, because only a vector's series
    /// can be removed.
    #[derive(Clone)]
    pub(super) struct TotalsMetrics in registry {
        /// Subscriptions by state: active, grace or lapsed. Leader only, if hosting is on.
        subscriptions: IntGaugeVec = "minca_host_subscriptions" { state },
        /// Account subscriptions by plan: free or paid. Leader only, with a free tier.
        plans: IntGaugeVec = "minca_host_accounts" { plan },
        /// Accounts with a notice for exceeding the free quota. Leader only, with a free tier.
        quota_notices: IntGaugeVec = "minca_host_quota_notices",
        /// Subscriptions whose usage review is due but not done, up to a million. Leader only, if
        /// hosting is on.
        due_reviews: IntGaugeVec = "minca_host_reviews_overdue",
        /// Ledger entries that are not in the bucket yet, up to a million. Leader only, if hosting
        /// is on.
        ledger_backlog: IntGaugeVec = "minca_host_ledger_entries_awaiting_backup",
        /// Spaces in the database, including those that await deletion. Leader only.
        spaces: IntGaugeVec = "minca_host_stored_spaces",
        /// Spaces that await a restore from the bucket. Leader only.
        spaces_to_restore: IntGaugeVec = "minca_host_spaces_to_restore",
        /// 1 until the background work of a recovery has ended: the restore of the spaces, and the
        /// comparison of the administrative records with the bucket. Leader only, if hosting is on.
        restoring: IntGaugeVec = "minca_host_restoring",
        /// Hosted spaces in which members' versions have waited over a minute for a missing or
        /// refused version. Leader only.
        stalled_spaces: IntGaugeVec = "minca_host_stalled_spaces" { dependency },
        /// Logical size of all spaces by kind: records or files. Leader only.
        bytes: IntGaugeVec = "minca_host_stored_bytes" { kind },
        /// Shared spaces over their limit by state: notice or stopped. Leader only, with a free
        /// tier.
        shared_spaces: IntGaugeVec = "minca_host_shared_spaces_over_limit" { state },
        /// Longest time for which the deletion of a space has made no progress. Leader only.
        deletion_stall: IntGaugeVec = "minca_host_deletion_stall_seconds",
        /// Age of the oldest Postgres transaction with a snapshot, among those whose start the
        /// host's role may see. Leader only.
        snapshot_seconds: IntGaugeVec = "minca_host_database_snapshot_age_seconds",
        /// Transactions since the oldest snapshot of a Postgres session, standby or replication
        /// slot. Leader only.
        snapshot_transactions: IntGaugeVec = "minca_host_database_snapshot_age_transactions",
        /// Transactions since the oldest id that Postgres has not frozen. Leader only.
        transaction_id_age: IntGaugeVec = "minca_host_database_transaction_id_age",
    }
    then Self::clear;
}

impl TotalsMetrics {
    fn clear(&self) {
        for gauges in [
            &self.subscriptions,
            &self.plans,
            &self.quota_notices,
            &self.due_reviews,
            &self.ledger_backlog,
            &self.spaces,
            &self.spaces_to_restore,
            &self.restoring,
            &self.stalled_spaces,
            &self.bytes,
            &self.shared_spaces,
            &self.deletion_stall,
            &self.snapshot_seconds,
            &self.snapshot_transactions,
            &self.transaction_id_age,
        ] {
            gauges.reset();
        }
    }
}

#[derive(Clone)]
pub(super) struct TotalsJob {
    pub(super) store: Arc<Store>,
    /// `None` if hosting is off.
    pub(super) policy: Option<SharedPolicy>,
    pub(super) metrics: TotalsMetrics,
}

impl TotalsJob {
    /// Exports the gauges while `leadership` holds a lease, and removes them when it ends.
    pub(super) async fn run(
        self,
        mut leadership: watch::Receiver<Option<LeaderLease>>,
        job_metrics: JobMetrics,
    ) {
        while leadership.wait_for(Option::is_some).await.is_ok() {
            let runner = Runner::new(job_metrics.clone());
            let queue = Queue::default();
            queue.trigger(());
            let job = Job::new("totals").backoff(MIN_INTERVAL / 4, MIN_INTERVAL * 10);
            runner.spawn(job, &queue, self.clone(), |job, ()| job.refresh());
            let job = |name| Job::new(name).backoff(MIN_INTERVAL / 4, MIN_INTERVAL);
            runner.spawn_periodic(
                job("backlog"),
                MIN_INTERVAL,
                self.clone(),
                Self::refresh_backlog,
            );
            runner.spawn_periodic(
                job("transaction_ages"),
                MIN_INTERVAL,
                self.clone(),
                Self::refresh_ages,
            );

            let is_running = leadership.wait_for(Option::is_none).await.is_ok();
            runner.stop().await;
            self.metrics.clear();
            if !is_running {
                return;
            }
        }
    }

    async fn refresh(self) -> Result<Next, Error> {
        let started = Instant::now();
        let policy = self
            .policy
            .as_ref()
            .map_or_else(|| Policy::paid().into(), SharedPolicy::get);
        let totals = self.store.totals(&policy, unix_seconds()).await?;

        let metrics = &self.metrics;
        if self.policy.is_some() {
            set(&metrics.subscriptions, &["active"], totals.active);
            set(&metrics.subscriptions, &["grace"], totals.grace);
            set(&metrics.subscriptions, &["lapsed"], totals.lapsed);
        }

        if policy.free_tier.is_some() {
            set(&metrics.plans, &["free"], totals.free_plan);
            set(&metrics.plans, &["paid"], totals.paid_plan);
            set(&metrics.quota_notices, NO_LABELS, totals.quota_notices);
            set(
                &metrics.shared_spaces,
                &["notice"],
                totals.over_shared_space_limit,
            );
            set(
                &metrics.shared_spaces,
                &["stopped"],
                totals.stopped_shared_spaces,
            );
        }

        set(&metrics.bytes, &["records"], totals.record_bytes);
        set(&metrics.bytes, &["files"], totals.file_bytes);
        set(&metrics.spaces, NO_LABELS, totals.spaces);

        let interval = started.elapsed() * INTERVAL_PER_QUERY_TIME;
        Ok(Next::After(interval.max(MIN_INTERVAL)))
    }

    async fn refresh_backlog(self) -> Result<(), Error> {
        let backlog = self.store.backlog(unix_seconds()).await?;
        let phases = self.store.restore_phases().await?;
        let is_restoring = phases.contains(&Doubt::Restoring);
        let stall = self.store.longest_deletion_stall().await?;

        let metrics = &self.metrics;
        if self.policy.is_some() {
            set(&metrics.due_reviews, NO_LABELS, backlog.due_reviews);
            set(&metrics.ledger_backlog, NO_LABELS, backlog.ledger_entries);
            set(&metrics.restoring, NO_LABELS, is_restoring.into());
        }

        let refused = backlog.spaces_behind_refusal;
        let missing = backlog.stalled_spaces - refused;
        set(&metrics.stalled_spaces, &["missing"], missing);
        set(&metrics.stalled_spaces, &["refused"], refused);
        set(
            &metrics.spaces_to_restore,
            NO_LABELS,
            backlog.spaces_to_restore,
        );
        set(
            &metrics.deletion_stall,
            NO_LABELS,
            stall.unwrap_or_default().as_secs(),
        );
        Ok(())
    }

    async fn refresh_ages(self) -> Result<(), Error> {
        let Some(ages) = self.store.transaction_ages().await? else {
            return Ok(());
        };
        let snapshot = ages.oldest_snapshot.as_ref();
        let duration = snapshot.and_then(|snapshot| snapshot.duration);
        let transactions = snapshot.map_or(0, |snapshot| snapshot.transactions);

        let metrics = &self.metrics;
        set(
            &metrics.snapshot_seconds,
            NO_LABELS,
            duration.unwrap_or_default().as_secs(),
        );
        set(&metrics.snapshot_transactions, NO_LABELS, transactions);
        set(&metrics.transaction_id_age, NO_LABELS, ages.oldest_id);
        Ok(())
    }
}

fn set(gauges: &IntGaugeVec, labels: &[&str], value: u64) {
    gauges.with_label_values(labels).set(gauge_value(value));
}
