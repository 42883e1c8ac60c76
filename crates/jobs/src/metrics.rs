//! Per-job metrics. The label is `name`, because Prometheus reserves `job` for the scrape target.

use std::time::{Duration, UNIX_EPOCH};

use prometheus::{
    GaugeVec, HistogramVec, IntCounterVec, IntGaugeVec, Registry, register_gauge_vec_with_registry,
    register_histogram_vec_with_registry, register_int_counter_vec_with_registry,
    register_int_gauge_vec_with_registry,
};

/// The metrics of all jobs in a process.
#[derive(Clone, Debug)]
pub struct JobMetrics {
    runs: IntCounterVec,
    duration: HistogramVec,
    last_success: GaugeVec,
    failing: IntGaugeVec,
}

impl JobMetrics {
    /// Creates the metrics in `registry`.
    ///
    /// # Errors
    /// If they are already registered there.
    pub fn register(registry: &Registry) -> prometheus::Result<JobMetrics> {
        Ok(JobMetrics {
            runs: register_int_counter_vec_with_registry!(
                "minca_host_job_runs_total",
                "Finished runs of a background job",
                &["name", "outcome"],
                registry
            )?,
            duration: register_histogram_vec_with_registry!(
                "minca_host_job_duration_seconds",
                "Duration of a background job's runs",
                &["name"],
                vec![0.01, 0.1, 1.0, 10.0, 60.0, 600.0],
                registry
            )?,
            last_success: register_gauge_vec_with_registry!(
                "minca_host_job_last_success_timestamp_seconds",
                "Unix time of a background job's last successful run",
                &["name"],
                registry
            )?,
            failing: register_int_gauge_vec_with_registry!(
                "minca_host_job_failing",
                "Items of a background job whose last run failed",
                &["name"],
                registry
            )?,
        })
    }

    /// The job's runs with this outcome: `ok`, `error`, `panic` or `timeout`.
    pub fn runs(&self, name: &str, outcome: &str) -> u64 {
        self.runs.with_label_values(&[name, outcome]).get()
    }

    /// The number of the job's keys whose last run failed.
    pub fn failing(&self, name: &str) -> i64 {
        self.failing.with_label_values(&[name]).get()
    }

    /// Exports zeros, so that the first failure shows as an increase.
    pub(crate) fn initialize(&self, name: &str) {
        for outcome in ["ok", "error", "panic", "timeout"] {
            self.runs.with_label_values(&[name, outcome]);
        }
        self.set_failing(name, 0);
    }

    pub(crate) fn record(&self, name: &str, outcome: &str, elapsed: Duration) {
        self.runs.with_label_values(&[name, outcome]).inc();
        let duration = self.duration.with_label_values(&[name]);
        duration.observe(elapsed.as_secs_f64());
        if outcome == "ok" {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
            self.last_success.with_label_values(&[name]).set(now);
        }
    }

    pub(crate) fn set_failing(&self, name: &str, keys: i64) {
        self.failing.with_label_values(&[name]).set(keys);
    }
}
