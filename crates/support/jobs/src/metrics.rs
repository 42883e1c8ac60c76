//! Per-job metrics. The label is `name`, because Prometheus reserves `job` for the scrape target.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{HistogramVec, IntCounterVec, IntGaugeVec, histogram_opts};

use crate::job::Error;

/// The latest error of a job that has failing keys.
#[derive(Clone, Debug)]
pub struct JobFailure {
    /// The job's name.
    pub job: &'static str,
    /// The error of its latest failed run.
    pub error: Arc<Error>,
}

instrumentation::metrics! {
    /// The metrics of all jobs in a process.
    #[derive(Clone, Debug)]
    pub struct JobMetrics in registry {
        /// Finished background job runs. The result is ok, error, panic or timeout.
        runs: IntCounterVec = "minca_host_job_runs_total" { name, result },
        duration: HistogramVec => registry.add(HistogramVec::new(
            histogram_opts!(
                "minca_host_job_duration_seconds",
                "Duration of background job runs, including time paused or waiting for a lock.",
                vec![0.01, 0.1, 1.0, 10.0, 60.0, 600.0]
            ),
            &["name"],
        )?)?,
        /// Items of a background job, such as spaces, whose last run failed.
        failing: IntGaugeVec = "minca_host_job_failing_items" { name },
        failures: Arc<Mutex<BTreeMap<&'static str, JobFailure>>> => Arc::default(),
    }
}

impl JobMetrics {
    /// The job's runs with this result: `ok`, `error`, `panic` or `timeout`.
    pub fn runs(&self, name: &str, result: &str) -> u64 {
        self.runs.with_label_values(&[name, result]).get()
    }

    /// The number of the job's keys whose last run failed.
    pub fn failing(&self, name: &str) -> i64 {
        self.failing.with_label_values(&[name]).get()
    }

    /// The jobs that have a key whose last run failed, by name.
    pub fn failures(&self) -> Vec<JobFailure> {
        self.failures.lock().values().cloned().collect()
    }

    pub(crate) fn record_failure(&self, job: &'static str, error: Error) {
        let error = Arc::new(error);
        self.failures.lock().insert(job, JobFailure { job, error });
    }

    /// Exports zeros, so that the first failure shows as an increase.
    pub(crate) fn initialize(&self, name: &str) {
        for result in ["ok", "error", "panic", "timeout"] {
            self.runs.with_label_values(&[name, result]);
        }
        self.set_failing(name, 0);
    }

    pub(crate) fn record(&self, name: &str, result: &str, elapsed: Duration) {
        self.runs.with_label_values(&[name, result]).inc();
        let duration = self.duration.with_label_values(&[name]);
        duration.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn set_failing(&self, name: &str, keys: i64) {
        self.failing.with_label_values(&[name]).set(keys);
        if keys == 0 {
            self.failures.lock().remove(name);
        }
    }
}
