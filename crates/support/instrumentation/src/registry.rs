//! A Prometheus registry that can also list the metrics that have no samples yet.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::{Collector, MetricVec, MetricVecBuilder};
use prometheus::proto::{MetricFamily, MetricType};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Result,
};

/// Bucket bounds of latency histograms, in seconds.
const LATENCY_BUCKETS: [f64; 14] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
];

/// A label's name and known values. Every combination of known values is exported from the start,
/// because `increase()` misses the first increment of a new series.
pub type Label<'a> = (&'a str, &'a [&'a str]);

/// A registered metric, for the generated reference.
#[derive(Clone, Debug)]
pub struct Description {
    /// The full name.
    pub name: String,
    /// The help text.
    pub help: String,
    /// Counter, gauge or histogram.
    pub kind: MetricType,
    /// The label names.
    pub labels: Vec<String>,
}

/// The metrics of one process. Clones share them. Registering a name twice is an error.
#[derive(Clone, Default)]
pub struct Registry {
    inner: prometheus::Registry,
    descriptions: Arc<Mutex<Vec<Description>>>,
}

impl Registry {
    /// An empty registry.
    pub fn new() -> Registry {
        Registry::default()
    }

    /// The current samples.
    pub fn gather(&self) -> Vec<MetricFamily> {
        self.inner.gather()
    }

    /// All metrics, in the order of registration.
    pub fn descriptions(&self) -> Vec<Description> {
        self.descriptions.lock().clone()
    }

    /// Registers a single metric, and returns a handle to it.
    pub fn add<C: Collector + Clone + 'static>(&self, metric: C) -> Result<C> {
        self.inner.register(Box::new(metric.clone()))?;
        let families = metric.desc().into_iter().zip(metric.collect());
        let descriptions = families.map(|(desc, family)| Description {
            name: desc.fq_name.clone(),
            help: desc.help.clone(),
            kind: family.get_field_type(),
            labels: desc.variable_labels.clone(),
        });
        self.descriptions.lock().extend(descriptions);
        Ok(metric)
    }

    /// Registers the standard `process_*` metrics, which exist only on Linux.
    pub fn add_process_metrics(&self) -> Result<()> {
        #[cfg(target_os = "linux")]
        self.inner.register(Box::new(
            prometheus::process_collector::ProcessCollector::for_self(),
        ))?;
        Ok(())
    }

    /// Registers a counter.
    pub fn counter(&self, name: &str, help: &str) -> Result<IntCounter> {
        self.add(IntCounter::new(name, help)?)
    }

    /// Registers a counter with labels.
    pub fn counters(&self, name: &str, help: &str, labels: &[Label]) -> Result<IntCounterVec> {
        let counters = IntCounterVec::new(Opts::new(name, help), &names(labels))?;
        self.add(initialized(counters, labels))
    }

    /// Registers a gauge.
    pub fn gauge(&self, name: &str, help: &str) -> Result<IntGauge> {
        self.add(IntGauge::new(name, help)?)
    }

    /// Registers a gauge with labels.
    pub fn gauges(&self, name: &str, help: &str, labels: &[Label]) -> Result<IntGaugeVec> {
        let gauges = IntGaugeVec::new(Opts::new(name, help), &names(labels))?;
        self.add(initialized(gauges, labels))
    }

    /// Registers a latency histogram, in seconds.
    pub fn latency(&self, name: &str, help: &str) -> Result<Histogram> {
        let options = HistogramOpts::new(name, help).buckets(LATENCY_BUCKETS.into());
        self.add(Histogram::with_opts(options)?)
    }

    /// Registers a latency histogram with labels, in seconds.
    pub fn latencies(&self, name: &str, help: &str, labels: &[Label]) -> Result<HistogramVec> {
        let options = HistogramOpts::new(name, help).buckets(LATENCY_BUCKETS.into());
        let histograms = HistogramVec::new(options, &names(labels))?;
        self.add(initialized(histograms, labels))
    }
}

fn names<'a>(labels: &[Label<'a>]) -> Vec<&'a str> {
    labels.iter().map(|(name, _)| *name).collect()
}

fn initialized<B: MetricVecBuilder>(metric: MetricVec<B>, labels: &[Label]) -> MetricVec<B> {
    let mut combinations: Vec<Vec<&str>> = vec![Vec::new()];
    for (_, values) in labels {
        combinations = combinations
            .iter()
            .flat_map(|prefix| values.iter().map(|value| [&prefix[..], &[*value]].concat()))
            .collect();
    }
    for values in combinations {
        metric.with_label_values(&values);
    }
    metric
}
