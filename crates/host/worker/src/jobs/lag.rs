//! Reports how far the bucket lags behind the database, and logs an error when the lag stays above
//! the highest value that is considered healthy.

use std::sync::Arc;

use instrumentation::gauge_value;
use jobs::{Error, Job, Runner};
use parking_lot::Mutex;
use prometheus::IntGauge;
use store::{BackupLag, Store};
use tokio::time::{Duration, Instant};

use super::scan::scan_interval;
use crate::config::WorkerConfig;
use crate::metrics::WorkerMetrics;
use crate::shards::LeaseWatch;

const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// The metric of files that the host has yet to fetch counts at most this many files, which caps
/// the cost of its query.
const MAX_FILES: usize = 10_000;

/// Returns the highest flush lag and compaction lag that are considered healthy. The bound on the
/// compaction lag is twice `compact_after`, which is one day with the default settings. That
/// matches the requirement that a dropped version body be gone from the bucket within one day
/// (08 §14.4).
fn bounds(config: &WorkerConfig) -> BackupLag {
    BackupLag {
        flush: config.max_flush_lag(),
        compaction: config.compact_after.saturating_mul(2),
        ..BackupLag::default()
    }
}

struct LagReporter {
    store: Arc<Store>,
    leases: LeaseWatch,
    /// The flush lag and the compaction lag.
    lags: Mutex<[Lag; 2]>,
    pending_files: IntGauge,
    oldest_pending_file: IntGauge,
}

pub(super) fn spawn(
    runner: &Runner,
    store: Arc<Store>,
    leases: LeaseWatch,
    config: &WorkerConfig,
    metrics: &WorkerMetrics,
) {
    let bounds = bounds(config);
    // After long downtime, the lags are above their bounds from the start. Delay the alerts, so
    // that the jobs have time to catch up.
    let grace = bounds.flush;
    let lag = |label, bound| {
        let seconds = metrics.backup_lag_threshold.with_label_values(&[label]);
        seconds.set(whole_seconds(bound));
        Lag::new(bound, grace, metrics.backup_lag.with_label_values(&[label]))
    };
    let reporter = LagReporter {
        store,
        leases,
        lags: Mutex::new([
            lag("flush", bounds.flush),
            lag("compaction", bounds.compaction),
        ]),
        pending_files: metrics.pending_files.clone(),
        oldest_pending_file: metrics.oldest_pending_file.clone(),
    };
    let interval = scan_interval(config.flush_after).min(MAX_INTERVAL);
    let job = Job::new("lag").backoff(interval, interval);
    runner.spawn_periodic(job, interval, Arc::new(reporter), report);
}

async fn report(reporter: Arc<LagReporter>) -> Result<(), Error> {
    let shards = reporter.leases.shards();
    let result = reporter.store.backup_lag(&shards, MAX_FILES).await;
    let reading = result.as_ref().ok();
    let [flush, compaction] = &mut *reporter.lags.lock();
    if let Some(lag) = reading {
        reporter.pending_files.set(gauge_value(lag.files_to_fetch));
        reporter
            .oldest_pending_file
            .set(whole_seconds(lag.file_fetch));
    }
    let now = Instant::now();
    match flush.observe(now, reading.map(|lag| lag.flush)) {
        Some(Alert::Overdue(lag)) => tracing::error!(
            lag_seconds = lag.as_secs(),
            "backups are overdue: some commits exist only in the database; check the bucket"
        ),
        Some(Alert::CaughtUp) => tracing::info!("backups have caught up"),
        None => {}
    }
    match compaction.observe(now, reading.map(|lag| lag.compaction)) {
        Some(Alert::Overdue(lag)) => tracing::error!(
            lag_seconds = lag.as_secs(),
            "compaction is overdue: the bucket may still contain deleted bodies"
        ),
        Some(Alert::CaughtUp) => tracing::info!("compaction has caught up"),
        None => {}
    }
    result?;
    Ok(())
}

fn whole_seconds(duration: Duration) -> i64 {
    gauge_value(duration.as_secs())
}

/// An event to log when a backup lag becomes overdue or returns within its bound. Each such change
/// is logged once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alert {
    /// The lag has stayed above its bound for the time set in `Lag::grace`. The value is the
    /// current lag.
    Overdue(Duration),
    CaughtUp,
}

/// Tracks how far one kind of bucket operation, flush or compaction, lags behind the database.
#[derive(Debug)]
struct Lag {
    bound: Duration,
    grace: Duration,
    seconds: IntGauge,
    /// When the lag was last observed, and its value at that time.
    last: Option<(Instant, Duration)>,
    over_since: Option<Instant>,
    is_alerting: bool,
}

impl Lag {
    fn new(bound: Duration, grace: Duration, seconds: IntGauge) -> Lag {
        Lag {
            bound,
            grace,
            seconds,
            last: None,
            over_since: None,
            is_alerting: false,
        }
    }

    /// Records a reading of the lag, and returns an alert if one must be logged. A `reading` of
    /// `None` means that the query failed, in which case the job is assumed to have made no
    /// progress.
    fn observe(&mut self, now: Instant, reading: Option<Duration>) -> Option<Alert> {
        let lag = reading.unwrap_or_else(|| match self.last {
            Some((at, lag)) if !lag.is_zero() => lag + (now - at),
            _ => Duration::ZERO,
        });
        self.last = Some((now, lag));
        self.seconds.set(whole_seconds(lag));
        if lag <= self.bound {
            self.over_since = None;
            return std::mem::take(&mut self.is_alerting).then_some(Alert::CaughtUp);
        }
        let since = *self.over_since.get_or_insert(now);
        if self.is_alerting || now - since < self.grace {
            return None;
        }
        self.is_alerting = true;
        Some(Alert::Overdue(lag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns a tracker that alerts once the lag has stayed above 100 seconds for 20 seconds.
    fn lag() -> Lag {
        let gauge = IntGauge::new("lag", "lag").unwrap();
        Lag::new(seconds(100), seconds(20), gauge)
    }

    #[test]
    fn sustained_lag_and_recovery_each_alert_once() {
        let start = Instant::now();
        let mut lag = lag();
        let mut observe = |at, value| lag.observe(start + seconds(at), Some(seconds(value)));
        assert_eq!(observe(0, 100), None);
        assert_eq!(observe(1, 101), None);
        assert_eq!(observe(20, 120), None);
        assert_eq!(observe(21, 121), Some(Alert::Overdue(seconds(121))));
        assert_eq!(observe(500, 600), None);
        assert_eq!(observe(501, 100), Some(Alert::CaughtUp));
        assert_eq!(observe(502, 0), None);
        // The lag exceeds the bound a second time, and the alert is again delayed by 20 seconds.
        assert_eq!(observe(600, 101), None);
        assert_eq!(observe(619, 120), None);
        assert_eq!(observe(620, 121), Some(Alert::Overdue(seconds(121))));
    }

    #[test]
    fn a_brief_spike_does_not_alert() {
        let start = Instant::now();
        let mut lag = lag();
        for round in 0..10 {
            let at = start + seconds(round * 40);
            assert_eq!(lag.observe(at, Some(seconds(1_000))), None);
            assert_eq!(lag.observe(at + seconds(19), Some(seconds(1))), None);
        }
    }

    #[test]
    fn lag_grows_while_the_store_is_unavailable() {
        let start = Instant::now();
        let mut lag = lag();
        assert_eq!(lag.observe(start, None), None);
        assert_eq!(lag.seconds.get(), 0);
        lag.observe(start, Some(seconds(90)));
        lag.observe(start + seconds(30), None);
        assert_eq!(lag.seconds.get(), 120);
        let alert = lag.observe(start + seconds(50), None);
        assert_eq!(alert, Some(Alert::Overdue(seconds(140))));
        // If the last reading was zero, a failed query does not increase the reported lag.
        lag.observe(start + seconds(60), Some(Duration::ZERO));
        lag.observe(start + seconds(600), None);
        assert_eq!(lag.seconds.get(), 0);
    }

    #[test]
    fn the_bounds_follow_the_settings() {
        let bounds = bounds(&WorkerConfig::default());
        assert_eq!(bounds.flush, seconds(660));
        assert_eq!(bounds.compaction, seconds(86_400));
    }
}
