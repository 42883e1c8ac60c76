//! The metrics registry, and helpers for metrics and spans.
//!
//! No label or span field may contain a space id, a DID or a client address (08 §21).

mod declaration;
mod operation;
mod registry;
mod symptoms;

use prometheus::IntGauge;

pub use operation::{OperationMetrics, OperationTimer};
pub use registry::{Description, Label, Metric, Registry};
pub use symptoms::{Evidence, Symptom, Symptoms};
#[doc(hidden)]
pub use tracing;

/// The target of the spans that are exported. They have the `TRACE` level, so logs omit them.
pub const SPAN_TARGET: &str = "otlp";

/// Creates an exported span under `parent`: a `&Span`, or `None` to start a trace.
#[macro_export]
macro_rules! span {
    ($parent:expr, $name:literal $(, $($fields:tt)+)?) => {
        $crate::tracing::trace_span!(
            target: $crate::SPAN_TARGET,
            parent: $parent,
            $name,
            result = $crate::tracing::field::Empty,
            otel.status_code = $crate::tracing::field::Empty
            $(, $($fields)+)?
        )
    };
}

/// Creates an exported span under the current one. Outside a trace it is disabled, so that polling
/// does not produce a trace per query.
#[macro_export]
macro_rules! child_span {
    ($($arguments:tt)+) => {
        match $crate::tracing::Span::current() {
            parent if parent.is_none() => parent,
            parent => $crate::span!(&parent, $($arguments)+),
        }
    };
}

/// Sets the `result` field of a [`span!`], and marks the span as failed if `is_error`.
pub fn record_result(span: &tracing::Span, result: &str, is_error: bool) {
    span.record("result", result);
    if is_error {
        span.record("otel.status_code", "error");
    }
}

/// Converts a size or count for a gauge, saturating.
pub fn gauge_value(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

/// A response extension that sets the `route` label of `minca_host_http_requests_total`.
#[derive(Clone, Copy, Debug)]
pub struct RouteLabel(pub &'static str);

/// Adds one to a gauge until dropped.
#[derive(Debug)]
pub struct GaugeGuard(IntGauge);

impl GaugeGuard {
    /// Increments `gauge`.
    pub fn new(gauge: IntGauge) -> GaugeGuard {
        gauge.inc();
        GaugeGuard(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
