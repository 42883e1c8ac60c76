//! Tracks database outages for the log and `/ready`.
//!
//! A database can fail in part: with a full disk, it rejects commits but serves reads and lease
//! renewals. Failures are therefore tracked per kind of operation. Each failure also schedules a
//! probe, which is a test write. Probes keep the outage state current while a host that is not
//! ready gets no traffic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use store::{OperationKind, Store, StoreError};
use tokio::time::{Duration, Instant, timeout};

/// A database outage counts as over after this long without a failure. One success is not enough:
/// the connection pool discovers its dead connections one at a time, so more failures can follow a
/// success.
const RECOVERY_PERIOD: Duration = Duration::from_secs(1);
/// Failures further apart than this do not count as consecutive. The engine retries a failed commit
/// at least every 5 s, so the retries of a commit that keeps failing always count as consecutive.
const MAX_FAILURE_GAP: Duration = Duration::from_secs(15);
/// If a kind of operation has not failed again within this time, its last failure no longer
/// prevents an outage from counting as over.
const FAILURE_EXPIRY: Duration = Duration::from_secs(60);
/// The timeout of a probe, which is a test write to the database. The sum of this timeout and the
/// interval between probes must stay below [`MAX_FAILURE_GAP`], so that failed probes count as
/// consecutive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The error of an operation that the worker stopped waiting for.
fn timed_out() -> StoreError {
    StoreError::Unavailable(
        "a request timed out; check its load, its locks and the network".to_owned(),
    )
}

/// A kind of operation whose failures are tracked separately. When an operation succeeds, the
/// monitor clears the failures of that kind, and of every kind that compares as less than it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Store(OperationKind),
    Probe,
}

/// Observes the result of every store operation.
#[derive(Debug)]
pub(crate) struct StoreMonitor {
    outage: Mutex<Option<Outage>>,
    probe_due: AtomicBool,
    /// How long an operation must keep failing before the host is unready.
    grace: Duration,
}

impl StoreMonitor {
    /// Creates a monitor. `lease` is the duration of a shard's lease. It determines how long
    /// operations must keep failing before the host reports that it is not ready.
    pub(crate) fn new(lease: Duration) -> StoreMonitor {
        StoreMonitor {
            outage: Mutex::new(None),
            probe_due: AtomicBool::new(false),
            // A lease that is not renewed is paused after two thirds of its duration. Use the same
            // fraction for the time after which failures make the host unready.
            grace: lease.min(MAX_FAILURE_GAP) * 2 / 3,
        }
    }

    /// Records the result of an operation.
    pub(crate) fn record<T>(&self, kind: OperationKind, result: &Result<T, StoreError>) {
        match result {
            Ok(_) | Err(StoreError::Fenced | StoreError::NotHosted | StoreError::Deleting) => {
                self.record_success(Operation::Store(kind));
            }
            Err(error) => self.record_failure(Operation::Store(kind), error),
        }
    }

    /// Runs `operation` for at most `limit`, and records a timeout as a failure.
    pub(crate) async fn with_timeout<T>(
        &self,
        kind: OperationKind,
        limit: Duration,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        timeout(limit, operation).await.unwrap_or_else(|_| {
            self.record_failure(Operation::Store(kind), &timed_out());
            Err(timed_out())
        })
    }

    /// How often to call [`StoreMonitor::probe`].
    pub(crate) fn probe_interval(&self) -> Duration {
        self.grace / 4
    }

    /// Probes the store if anything has failed since the last probe began.
    pub(crate) async fn probe(&self, store: &Store) {
        if self.probe_due.swap(false, Ordering::Relaxed) {
            match timeout(PROBE_TIMEOUT, store.probe()).await {
                Ok(Ok(())) => self.record_success(Operation::Probe),
                Ok(Err(error)) => self.record_failure(Operation::Probe, &error),
                Err(_) => self.record_failure(Operation::Probe, &timed_out()),
            }
        }
    }

    /// The latest cause of the current outage, if there is one.
    pub(crate) fn cause(&self) -> Option<String> {
        Some(self.outage.lock().as_ref()?.logged_cause.clone())
    }

    /// Returns the cause of a failure that is still occurring, and has lasted long enough for the
    /// host to report that it is not ready. Returns `None` if there is no such failure.
    pub(crate) fn persistent_failure(&self) -> Option<String> {
        let outage = self.outage.lock();
        let streak = outage.as_ref()?.streaks.values().rfind(|streak| {
            streak.last - streak.since >= self.grace && streak.last.elapsed() < MAX_FAILURE_GAP
        })?;
        Some(streak.cause.clone())
    }

    fn record_failure(&self, operation: Operation, error: &StoreError) {
        self.probe_due.store(true, Ordering::Relaxed);
        // Corrupt data and aborted transactions may concern a single space. The probe checks
        // whether they affect all spaces.
        let is_isolated = operation != Operation::Probe
            && matches!(error, StoreError::Corrupt(_) | StoreError::Aborted(_));
        if is_isolated && matches!(error, StoreError::Corrupt(_)) {
            tracing::error!(%error, "a database operation failed");
            return;
        }

        let now = Instant::now();
        let cause = error.to_string();
        let mut outage = self.outage.lock();
        let outage = outage.get_or_insert_with(|| {
            tracing::error!(%error, "database operations are failing; retrying");
            Outage {
                started_at: now,
                logged_cause: cause.clone(),
                recent_causes: BTreeMap::new(),
                streaks: BTreeMap::new(),
                healthy_since: None,
            }
        });

        outage
            .recent_causes
            .retain(|_, seen| now - *seen < MAX_FAILURE_GAP);
        if outage.recent_causes.insert(cause.clone(), now).is_none() && outage.logged_cause != cause
        {
            tracing::error!(%error, "the database outage has a new cause");
            outage.logged_cause.clone_from(&cause);
        }

        let since = match outage.streaks.get(&operation) {
            Some(streak) if !is_isolated && now - streak.last < MAX_FAILURE_GAP => streak.since,
            _ => now,
        };
        outage.streaks.insert(
            operation,
            FailureStreak {
                since,
                last: now,
                cause,
            },
        );
        outage.healthy_since = None;
    }

    fn record_success(&self, operation: Operation) {
        let mut guard = self.outage.lock();
        let Some(outage) = &mut *guard else { return };
        // Ignore a successful probe (a test write) unless probes have been failing too. Otherwise
        // the fault is one that the probe does not detect, so the probe's success does not show
        // that the outage has ended.
        if operation == Operation::Probe && !outage.streaks.contains_key(&operation) {
            return;
        }
        outage.streaks.retain(|failing, streak| {
            *failing > operation && streak.last.elapsed() < FAILURE_EXPIRY
        });
        if outage.streaks.is_empty() {
            let since = *outage.healthy_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= RECOVERY_PERIOD {
                let seconds = (since - outage.started_at).as_secs_f64();
                tracing::info!(outage_seconds = seconds, "the database has recovered");
                *guard = None;
            }
        }
    }
}

#[derive(Debug)]
struct Outage {
    started_at: Instant,
    /// The cause that was logged last.
    logged_cause: String,
    /// When each cause was last seen, so that alternating causes are logged once each.
    recent_causes: BTreeMap<String, Instant>,
    streaks: BTreeMap<Operation, FailureStreak>,
    healthy_since: Option<Instant>,
}

/// Consecutive failures of one kind of operation.
#[derive(Debug)]
struct FailureStreak {
    since: Instant,
    last: Instant,
    cause: String,
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const COMMIT: Operation = Operation::Store(OperationKind::Commit);

    fn monitor() -> StoreMonitor {
        StoreMonitor::new(Duration::from_secs(15))
    }

    /// Fails `operation` once a second while lease renewals succeed.
    async fn fail_for(
        monitor: &StoreMonitor,
        seconds: u32,
        operation: Operation,
        error: StoreError,
    ) {
        for _ in 0..seconds {
            advance(Duration::from_secs(1)).await;
            monitor.record_failure(operation, &error);
            monitor.record(OperationKind::Lease, &Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failing_commits_are_persistent_after_the_grace_period_until_one_succeeds() {
        let monitor = monitor();
        fail_for(&monitor, 9, COMMIT, timed_out()).await;
        assert_eq!(monitor.persistent_failure(), None);
        monitor.record_success(Operation::Probe);
        fail_for(&monitor, 2, COMMIT, timed_out()).await;
        assert_eq!(monitor.persistent_failure(), Some(timed_out().to_string()));
        monitor.record_success(COMMIT);
        assert_eq!(monitor.persistent_failure(), None);
        assert!(monitor.cause().is_some());
        advance(RECOVERY_PERIOD).await;
        monitor.record(OperationKind::Read, &Ok(()));
        assert_eq!(monitor.cause(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_that_is_not_retried_expires() {
        let monitor = monitor();
        fail_for(&monitor, 11, COMMIT, timed_out()).await;
        advance(MAX_FAILURE_GAP).await;
        assert_eq!(monitor.persistent_failure(), None);
        for wait in [FAILURE_EXPIRY, RECOVERY_PERIOD] {
            advance(wait).await;
            monitor.record(OperationKind::Lease, &Ok(()));
        }
        assert_eq!(monitor.cause(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn errors_of_one_space_are_persistent_only_if_the_probe_has_them_too() {
        for kind in [StoreError::Aborted, StoreError::Corrupt] {
            let monitor = monitor();
            fail_for(&monitor, 60, COMMIT, kind(String::new())).await;
            assert_eq!(monitor.persistent_failure(), None);
            fail_for(&monitor, 11, Operation::Probe, kind(String::new())).await;
            monitor.record_success(COMMIT);
            assert!(monitor.persistent_failure().is_some());
            monitor.record_success(Operation::Probe);
            assert_eq!(monitor.persistent_failure(), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn alternating_causes_are_logged_once_each() {
        let monitor = monitor();
        for (cause, logged) in [("a", "a"), ("b", "b"), ("a", "b"), ("c", "c")] {
            fail_for(
                &monitor,
                1,
                COMMIT,
                StoreError::Unavailable(cause.to_owned()),
            )
            .await;
            assert!(monitor.cause().unwrap().ends_with(logged));
        }
    }
}
