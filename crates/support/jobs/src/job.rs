//! A job's settings and the result of a run.

use std::time::Duration;

use backon::ExponentialBuilder;

/// Why a run failed. Its `Display` text is logged, so it must not identify a tenant.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// When a key runs again after a successful run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// When it is next triggered.
    Done,
    /// After this delay, or earlier if triggered.
    After(Duration),
    /// The run was one slice of a longer task, which continues after the keys already due.
    Continue,
}

/// Unlimited retries with a delay that doubles from `initial` to `max`, plus up to 100% jitter.
pub fn backoff(initial: Duration, max: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new()
        .with_min_delay(initial)
        .with_max_delay(max)
        .with_jitter()
        .without_max_times()
}

/// A job's name and limits.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    pub(crate) name: &'static str,
    pub(crate) concurrency: usize,
    pub(crate) backoff: ExponentialBuilder,
    pub(crate) timeout: Duration,
}

impl Job {
    /// One run at a time, no timeout, and a backoff of 1 to 15 s. `name` labels logs and metrics.
    pub fn new(name: &'static str) -> Job {
        Job {
            name,
            concurrency: 1,
            backoff: backoff(Duration::from_secs(1), Duration::from_secs(15)),
            timeout: Duration::MAX,
        }
    }

    /// Runs up to `max_keys` keys concurrently. Retries get at most half of these slots, rounded
    /// up.
    pub fn concurrency(mut self, max_keys: usize) -> Job {
        self.concurrency = max_keys.max(1);
        self
    }

    /// Sets the retry delays; see [`backoff`].
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Job {
        self.backoff = backoff(initial, max);
        self
    }

    /// Cancels and retries a run that takes longer than `timeout`.
    pub fn timeout(mut self, timeout: Duration) -> Job {
        self.timeout = timeout;
        self
    }
}
