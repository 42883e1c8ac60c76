//! A process's part in its cluster: it reports its health and settings, and follows the policy
//! that results from everyone's.

use std::sync::Arc;

use billing::policy::Policy;
use billing::shared_policy::SharedPolicy;
use clock::unix_seconds;
use instrumentation::gauge_value;
use prometheus::IntGauge;
use store::{Holder, ProcessReport, Store, StoreError, Topic};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::bucket_access::{BucketAccess, BucketMonitor};
use super::health::{Health, StorageGauges};
use super::metrics::Metrics;
use crate::config::Config;
use crate::shared_settings::SharedSettings;
use crate::telemetry::host_name;

/// Bounds the requests of a stopping process, whose report would otherwise expire.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Membership {
    store: Arc<Store>,
    id: Holder,
    policy: Option<SharedPolicy>,
    health: watch::Sender<Health>,
    task: AbortOnDropHandle<()>,
}

impl Membership {
    /// Publishes the first report, and starts the task that repeats it and monitors the bucket.
    pub(super) async fn join(
        config: &Config,
        id: Holder,
        store: Arc<Store>,
        access: &BucketAccess,
        metrics: &Metrics,
    ) -> Result<Membership, StoreError> {
        let (health, changes) = watch::channel(Health::default());
        let ttl = config.lease_ttl;
        let monitor =
            BucketMonitor::start(Arc::clone(&store), access, metrics, ttl, health.clone());
        let monitor = Box::pin(monitor).await;

        let own = SharedSettings::new(config);
        let policy = own.policy_with(std::iter::empty()).map(SharedPolicy::from);
        let mut reporter = Reporter {
            store: Arc::clone(&store),
            id,
            ttl: config.lease_ttl,
            health: changes,
            own_text: serde_json::to_string(&own).unwrap_or_default(),
            own,
            others: Vec::new(),
            policy: policy.clone(),
            applied: None,
            last: (ProcessReport::default(), Instant::now()),
            could_write: true,
            interrupted_until: Instant::now(),
            differing: metrics.host.differing_settings.clone(),
            gauges: metrics.storage.clone(),
        };

        store.remove_process(id).await?;
        reporter.report().await?;
        let task = tokio::spawn(async move {
            tokio::join!(reporter.run(), monitor.run());
        });
        Ok(Membership {
            store,
            id,
            policy,
            health,
            task: AbortOnDropHandle::new(task),
        })
    }

    /// The policy in force. `None` if hosting is off.
    pub(super) fn policy(&self) -> Option<SharedPolicy> {
        self.policy.clone()
    }

    pub(super) fn health(&self) -> watch::Sender<Health> {
        self.health.clone()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.task.is_finished()
    }

    /// Removes the report.
    pub(super) async fn leave(self) {
        self.task.abort();
        let _ = self.task.await;
        if let Ok(Err(error)) = timeout(LEAVE_TIMEOUT, self.store.remove_process(self.id)).await {
            tracing::debug!(%error, "the report is left to expire");
        }
    }
}

struct Reporter {
    store: Arc<Store>,
    id: Holder,
    ttl: Duration,
    health: watch::Receiver<Health>,
    own: SharedSettings,
    own_text: String,
    /// The other settings that count, and when each was last seen.
    others: Vec<(SharedSettings, Instant)>,
    policy: Option<SharedPolicy>,
    /// The policy from which the one in force was derived.
    applied: Option<Policy>,
    /// The last report, and when it was published.
    last: (ProcessReport, Instant),
    /// Whether the last [`Store::check_writable`] succeeded.
    could_write: bool,
    /// Until then, the report shows that earlier ones were late.
    interrupted_until: Instant,
    differing: IntGauge,
    gauges: StorageGauges,
}

impl Reporter {
    async fn run(mut self) {
        loop {
            // The sender outlives this task.
            let _ = timeout(self.ttl / 3, self.health.changed()).await;
            let reported = timeout(self.ttl, self.report()).await;
            let timed_out = |_| Err(StoreError::Unavailable("the report timed out".to_owned()));
            if let Err(error) = reported.unwrap_or_else(timed_out) {
                self.gauges.set_database(false);
                tracing::debug!(%error, "cannot publish this process's report");
            }
        }
    }

    async fn report(&mut self) -> Result<(), StoreError> {
        self.read_settings().await?;
        self.apply_policy().await?;

        let health = self.health.borrow_and_update().clone();
        let database_fault = health.database_fault.and_then(|fault| fault());
        let database_fault = database_fault.or(self.write_fault().await);
        let is_database_healthy = database_fault.is_none();
        let is_drain_suspended = health
            .drain_suspension
            .is_some_and(|is_suspended| *is_suspended.borrow());
        let report = ProcessReport {
            name: host_name(),
            links: health.links,
            fault: database_fault
                .or_else(|| self.hosting_fault())
                .or_else(|| self.interruption()),
            bucket: health.bucket,
            differing_settings: self
                .own
                .differences(self.others.iter().map(|(settings, _)| settings)),
            is_drain_suspended,
            deletion_failure: health.deletion_failure.and_then(|failure| failure()),
        };

        let store = &self.store;
        store
            .report_process(self.id, &report, &self.own_text, self.ttl)
            .await?;
        if report != self.last.0 {
            store.notify(Topic::Cluster).await?;
        }

        if report.differing_settings != self.last.0.differing_settings {
            match report
                .differing_settings
                .iter()
                .cloned()
                .collect::<Vec<_>>()
                .join(", ")
            {
                settings if settings.is_empty() => {
                    tracing::info!("all processes agree on the settings")
                }
                settings => tracing::warn!(
                    settings,
                    "settings differ between the processes; the most generous values apply, and \
                     nothing is swept, until they agree"
                ),
            }
        }

        self.differing
            .set(gauge_value(report.differing_settings.len()));
        self.gauges.set_database(is_database_healthy);
        self.last = (report, Instant::now());
        Ok(())
    }

    /// An idle or unhealthy worker attempts no commits, so their results cannot show that it is
    /// fit.
    async fn write_fault(&mut self) -> Option<String> {
        let fault = self.store.check_writable().await.err();
        if let Some(error) = fault.as_ref().filter(|_| self.could_write) {
            tracing::warn!(%error, "this process cannot write to the database");
        }
        self.could_write = fault.is_none();
        fault.map(|error| error.to_string())
    }

    /// A process cannot report while it is cut off from the database, so it reports that
    /// afterwards. Only repeated interruptions add up to a lower rank.
    fn interruption(&mut self) -> Option<String> {
        if self.last.1.elapsed() > self.ttl * 2 / 3 {
            self.interrupted_until = Instant::now() + self.ttl / 3;
        }
        (Instant::now() < self.interrupted_until)
            .then(|| "its access to the database was just interrupted".to_owned())
    }

    /// A process that started without hosting has none of its services, so it cannot follow the
    /// others.
    fn hosting_fault(&self) -> Option<String> {
        let is_needed = self
            .others
            .iter()
            .any(|(settings, _)| settings.has_hosting());
        (is_needed && !self.own.has_hosting())
            .then(|| "hosting.enabled is off here, but on in other processes".to_owned())
    }

    /// Settings count until they have been absent for a lease period, not counting outages. A
    /// process that restarts, or is slow to reconnect, therefore changes nothing.
    async fn read_settings(&mut self) -> Result<(), StoreError> {
        let mut running = SharedSettings::of_running(&self.store).await?;
        running.retain(|settings| *settings != self.own);
        let now = Instant::now();
        let was_interrupted = self.last.1.elapsed() > self.ttl / 2;
        self.others.retain_mut(|(settings, seen_at)| {
            if was_interrupted {
                *seen_at = now;
            }
            now - *seen_at < self.ttl && !running.contains(settings)
        });
        self.others
            .extend(running.into_iter().map(|settings| (settings, now)));
        Ok(())
    }

    async fn apply_policy(&mut self) -> Result<(), StoreError> {
        if let Some(shared) = &self.policy {
            self.store.refresh_policy(shared).await?;
        }

        let others = self.others.iter().map(|(settings, _)| settings);
        let mut wanted = self.own.policy_with(others.clone());
        // A free tier also brings limits, so it starts only when all processes have it.
        if let Some(policy) = wanted.as_mut().filter(|policy| policy.free_tier.is_some())
            && others
                .chain([&self.own])
                .any(SharedSettings::lacks_free_tier)
            && !self.store.has_free_tier().await?
        {
            policy.free_tier = None;
        }
        let changed = wanted.clone().filter(|_| wanted != self.applied);
        if let Some((shared, mut policy)) = self.policy.as_ref().zip(changed) {
            let store = &self.store;
            // A clock that was set back must not shorten the grace period.
            let now = store::check_clock(store, unix_seconds()).await?.latest();
            policy.charges_since = store.record_billing_mode(policy.is_free, now).await?;
            policy.free_tier_ended_at = store
                .record_free_tier(policy.free_tier.is_some(), now)
                .await?;
            shared.set(policy);
            self.applied = wanted;
        }
        Ok(())
    }
}
