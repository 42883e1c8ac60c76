//! One open space's contribution to the gauge of stalled spaces.

use engine::Stall;
use prometheus::{IntGauge, IntGaugeVec};

use crate::metrics::WorkerMetrics;

/// Counts a space as stalled until the stall ends or this is dropped.
pub(super) struct StallGauge {
    gauges: IntGaugeVec,
    current: Option<Stall>,
}

impl StallGauge {
    pub(super) fn new(metrics: &WorkerMetrics) -> StallGauge {
        StallGauge {
            gauges: metrics.stalled_spaces.clone(),
            current: None,
        }
    }

    pub(super) fn set(&mut self, stall: Option<Stall>) {
        if stall == self.current {
            return;
        }
        if let Some(previous) = std::mem::replace(&mut self.current, stall) {
            self.gauge(previous).dec();
        }
        if let Some(stall) = stall {
            self.gauge(stall).inc();
        }
    }

    fn gauge(&self, stall: Stall) -> IntGauge {
        self.gauges.with_label_values(&[match stall {
            Stall::Missing => "missing",
            Stall::Refused => "refused",
        }])
    }
}

impl Drop for StallGauge {
    fn drop(&mut self) {
        self.set(None);
    }
}
