//! Rate, errors and latency of calls to a dependency.

use std::time::Instant;

use prometheus::{HistogramVec, IntCounterVec};
use tracing::{Instrument, Span};

use crate::{Metric, Registry, record_result};

/// A counter by `operation` and `result`, and a latency histogram by `operation`.
#[derive(Clone, Debug)]
pub struct OperationMetrics {
    total: IntCounterVec,
    duration: HistogramVec,
}

impl OperationMetrics {
    /// Registers the counter and the histogram, each given by its name and help text.
    pub fn register(
        registry: &Registry,
        total: (&str, &str),
        duration: (&str, &str),
        operations: &[&str],
    ) -> prometheus::Result<OperationMetrics> {
        let operation = ("operation", operations);
        let result = ("result", &["ok", "error", "cancelled"][..]);
        Ok(OperationMetrics {
            total: Metric::register(registry, total.0, total.1, &[operation, result])?,
            duration: Metric::register(registry, duration.0, duration.1, &[operation])?,
        })
    }

    /// Runs `future` in `span`, and records its result and duration.
    pub async fn observe<T>(
        &self,
        operation: &'static str,
        span: Span,
        future: impl Future<Output = T>,
        is_ok: impl FnOnce(&T) -> bool,
    ) -> T {
        let timer = self.start(operation, span.clone());
        let output = future.instrument(span).await;
        timer.finish(is_ok(&output));
        output
    }

    /// Starts timing an operation that is not a single future.
    pub fn start(&self, operation: &'static str, span: Span) -> OperationTimer {
        OperationTimer {
            metrics: self.clone(),
            operation,
            span,
            started: Instant::now(),
            result: "cancelled",
        }
    }

    /// Counts a failure that has no duration of its own.
    pub fn count_error(&self, operation: &str) {
        self.total.with_label_values(&[operation, "error"]).inc();
    }

    /// The number of operations with this result: `ok`, `error` or `cancelled`.
    pub fn count(&self, operation: &str, result: &str) -> u64 {
        self.total.with_label_values(&[operation, result]).get()
    }
}

/// An operation in progress. Dropping it counts as `cancelled`, so that a hanging dependency is
/// visible in the metrics even if every caller times out.
#[derive(Debug)]
pub struct OperationTimer {
    metrics: OperationMetrics,
    operation: &'static str,
    span: Span,
    started: Instant,
    result: &'static str,
}

impl OperationTimer {
    /// Records the operation as `ok` or `error`.
    pub fn finish(mut self, is_ok: bool) {
        self.result = if is_ok { "ok" } else { "error" };
    }
}

impl Drop for OperationTimer {
    fn drop(&mut self) {
        let OperationMetrics { total, duration } = &self.metrics;
        let duration = duration.with_label_values(&[self.operation]);
        duration.observe(self.started.elapsed().as_secs_f64());
        total
            .with_label_values(&[self.operation, self.result])
            .inc();
        record_result(&self.span, self.result, self.result == "error");
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn results_start_at_zero_and_a_dropped_operation_is_cancelled() {
        let registry = Registry::new();
        let total = ("a_total", "A");
        let duration = ("a_seconds", "A");
        let metrics = OperationMetrics::register(&registry, total, duration, &["get", "put"]);
        let metrics = metrics.unwrap();
        let series = registry.gather().into_iter();
        assert!(series.map(|family| family.get_metric().len()).eq([2, 6]));

        for is_ok in [true, true, false] {
            let call = metrics.observe("get", Span::none(), async { is_ok }, |is_ok| *is_ok);
            assert_eq!(call.now_or_never(), Some(is_ok));
        }
        let hanging = metrics.observe("get", Span::none(), std::future::pending(), |()| true);
        assert_eq!(hanging.now_or_never(), None);
        let counts = ["ok", "error", "cancelled"].map(|result| metrics.count("get", result));
        assert_eq!(counts, [2, 1, 1]);
        let timed = metrics.duration.with_label_values(&["get"]);
        assert_eq!(timed.get_sample_count(), 4);
    }
}
