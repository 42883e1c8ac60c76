//! One open space's contribution to the worker's metrics.

use std::sync::Arc;

use engine::{Metric, Stall};
use prometheus::IntGauge;

use crate::metrics::WorkerMetrics;

/// Counts a space as open, and possibly as stalled, until dropped.
pub(super) struct SpaceMetrics {
    metrics: Arc<WorkerMetrics>,
    stall: Option<Stall>,
}

impl SpaceMetrics {
    pub(super) fn new(metrics: Arc<WorkerMetrics>) -> SpaceMetrics {
        metrics.open_spaces.inc();
        SpaceMetrics {
            metrics,
            stall: None,
        }
    }

    pub(super) fn count(&self, metric: Metric) {
        self.metrics.count(metric);
    }

    pub(super) fn count_restore(&self) {
        self.metrics.restored.inc();
    }

    pub(super) fn set_stall(&mut self, stall: Option<Stall>) {
        if stall == self.stall {
            return;
        }
        if let Some(previous) = std::mem::replace(&mut self.stall, stall) {
            self.stall_gauge(previous).dec();
        }
        if let Some(stall) = stall {
            self.stall_gauge(stall).inc();
        }
    }

    fn stall_gauge(&self, stall: Stall) -> IntGauge {
        self.metrics
            .stalled_spaces
            .with_label_values(&[match stall {
                Stall::Missing => "missing",
                Stall::Refused => "refused",
            }])
    }
}

impl Drop for SpaceMetrics {
    fn drop(&mut self) {
        self.set_stall(None);
        self.metrics.open_spaces.dec();
    }
}
