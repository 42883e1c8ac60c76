//! Reports how far the bucket lags behind the database, and logs when the lag stays above its bound.

use std::sync::Arc;

use jobs::{Error, Job, Runner};
use parking_lot::Mutex;
use prometheus::IntGauge;
use store::Behind;
use tokio::time::{Duration, Instant};

use super::scan_interval;
use crate::config::WorkerConfig;
use crate::shared::Shared;

const MAX_INTERVAL: Duration = Duration::from_secs(15);

/// Caps the cost of counting missing files.
const MAX_FILES: usize = 10_000;

/// Allowance for a due flush to complete.
const FLUSH_MARGIN: Duration = Duration::from_secs(60);

/// How far the bucket may be behind while all is well. What an earlier process left waits twice:
/// for that process, and for this one to look for it. A dropped body has to be gone within a day
/// (08 §14.4), which is twice what it waits for by default.
fn bounds(config: &WorkerConfig) -> Behind {
    Behind {
        to_write: config
            .flush_after
            .saturating_mul(2)
            .saturating_add(FLUSH_MARGIN),
        to_rewrite: config.compact_after.saturating_mul(2),
        ..Behind::default()
    }
}

pub(super) fn spawn(runner: &Runner, shared: &Arc<Shared>) {
    let bounds = bounds(&shared.config);
    // A host that was away for long begins over its bounds, and has as long to catch up.
    let grace = bounds.to_write;
    let metrics = &shared.metrics;
    let lag = |label, bound| {
        let seconds = metrics.bucket_lag_bound.with_label_values(&[label]);
        seconds.set(whole_seconds(bound));
        Lag::new(bound, grace, metrics.bucket_lag.with_label_values(&[label]))
    };
    let lags = [
        lag("write", bounds.to_write),
        lag("rewrite", bounds.to_rewrite),
    ];
    let context = (Arc::clone(shared), Arc::new(Mutex::new(lags)));
    let interval = scan_interval(shared.config.flush_after).min(MAX_INTERVAL);
    let job = Job::new("lag").backoff(interval, interval);
    runner.spawn_periodic(job, interval, context, report);
}

async fn report((shared, lags): (Arc<Shared>, Arc<Mutex<[Lag; 2]>>)) -> Result<(), Error> {
    let result = shared.store.behind(&shared.shards(), MAX_FILES).await;
    let (found, metrics) = (result.as_ref().ok(), &shared.metrics);
    let [to_write, to_rewrite] = &mut *lags.lock();
    if let Some(behind) = found {
        let files = i64::try_from(behind.files_to_fetch).unwrap_or(i64::MAX);
        metrics.files_waiting.set(files);
        let oldest = &metrics.oldest_waiting_file;
        oldest.set(whole_seconds(behind.to_fetch));
    }
    let now = Instant::now();
    match to_write.observe(now, found.map(|behind| behind.to_write)) {
        Some(Alert::Late(behind)) => tracing::error!(
            seconds = behind.as_secs(),
            "the bucket lacks what was stored long ago: without the database it would be lost"
        ),
        Some(Alert::CaughtUp) => tracing::info!("the bucket has what was stored long ago"),
        None => {}
    }
    match to_rewrite.observe(now, found.map(|behind| behind.to_rewrite)) {
        Some(Alert::Late(behind)) => tracing::error!(
            seconds = behind.as_secs(),
            "segments that were to be rewritten long ago are not: the bucket may hold bodies that were deleted"
        ),
        Some(Alert::CaughtUp) => tracing::info!("segments are rewritten in time again"),
        None => {}
    }
    result?;
    Ok(())
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

/// A change to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alert {
    /// It has been over its bound for long.
    Late(Duration),
    CaughtUp,
}

/// How far the bucket is behind with one thing.
#[derive(Debug)]
struct Lag {
    bound: Duration,
    grace: Duration,
    seconds: IntGauge,
    /// The last reading and its time.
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

    /// Notes how far behind it is; `None` where the store doesn't say: then nothing is taken to
    /// have been written since it did.
    fn observe(&mut self, now: Instant, found: Option<Duration>) -> Option<Alert> {
        let behind = found.unwrap_or_else(|| match self.last {
            Some((at, behind)) if !behind.is_zero() => behind + (now - at),
            _ => Duration::ZERO,
        });
        self.last = Some((now, behind));
        self.seconds.set(whole_seconds(behind));
        if behind <= self.bound {
            self.over_since = None;
            return std::mem::take(&mut self.is_alerting).then_some(Alert::CaughtUp);
        }
        let since = *self.over_since.get_or_insert(now);
        if self.is_alerting || now - since < self.grace {
            return None;
        }
        self.is_alerting = true;
        Some(Alert::Late(behind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// One that may be 100 seconds behind, and more for 20.
    fn lag() -> Lag {
        let gauge = IntGauge::new("behind", "behind").unwrap();
        Lag::new(seconds(100), seconds(20), gauge)
    }

    #[test]
    fn the_log_says_once_that_it_is_late_for_long_and_once_that_it_caught_up() {
        let start = Instant::now();
        let mut lag = lag();
        let mut observe = |at, behind| lag.observe(start + seconds(at), Some(seconds(behind)));
        assert_eq!(observe(0, 100), None);
        assert_eq!(observe(1, 101), None);
        assert_eq!(observe(20, 120), None);
        assert_eq!(observe(21, 121), Some(Alert::Late(seconds(121))));
        assert_eq!(observe(500, 600), None);
        assert_eq!(observe(501, 100), Some(Alert::CaughtUp));
        assert_eq!(observe(502, 0), None);
        // Each time is a time of its own.
        assert_eq!(observe(600, 101), None);
        assert_eq!(observe(619, 120), None);
        assert_eq!(observe(620, 121), Some(Alert::Late(seconds(121))));
    }

    #[test]
    fn one_that_is_over_its_bound_for_a_moment_is_not_late() {
        let start = Instant::now();
        let mut lag = lag();
        for moment in 0..10 {
            let at = start + seconds(moment * 40);
            assert_eq!(lag.observe(at, Some(seconds(1_000))), None);
            assert_eq!(lag.observe(at + seconds(19), Some(seconds(1))), None);
        }
    }

    #[test]
    fn it_grows_while_the_store_does_not_answer() {
        let start = Instant::now();
        let mut lag = lag();
        assert_eq!(lag.observe(start, None), None);
        assert_eq!(lag.seconds.get(), 0);
        lag.observe(start, Some(seconds(90)));
        lag.observe(start + seconds(30), None);
        assert_eq!(lag.seconds.get(), 120);
        let late = lag.observe(start + seconds(50), None);
        assert_eq!(late, Some(Alert::Late(seconds(140))));
        // Nothing waited when it was last seen.
        lag.observe(start + seconds(60), Some(Duration::ZERO));
        lag.observe(start + seconds(600), None);
        assert_eq!(lag.seconds.get(), 0);
    }

    #[test]
    fn the_bounds_follow_the_settings() {
        let bounds = bounds(&WorkerConfig::default());
        assert_eq!(bounds.to_write, seconds(660));
        assert_eq!(bounds.to_rewrite, seconds(86_400));
    }
}
