//! A Prometheus registry that can also list the metrics that have no samples yet.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::core::{Collector, MetricVec, MetricVecBuilder};
use prometheus::proto::{MetricFamily, MetricType};
use prometheus::{
    Counter, CounterVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec,
    IntGauge, IntGaugeVec, Opts, Result,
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
}

/// A type of metric. A histogram measures latencies, in seconds.
pub trait Metric: Sized {
    /// Creates and registers a metric. Only a vector can have `labels`.
    fn register(registry: &Registry, name: &str, help: &str, labels: &[Label]) -> Result<Self>;
}

macro_rules! impl_metric {
    ($options:path: $($single:ty),+; $($vector:ty),+) => {
        $(impl Metric for $single {
            fn register(
                registry: &Registry, name: &str, help: &str, labels: &[Label],
            ) -> Result<Self> {
                debug_assert!(labels.is_empty(), "{name} is not a vector");
                registry.add(Self::with_opts($options(name, help))?)
            }
        })+
        $(impl Metric for $vector {
            fn register(
                registry: &Registry, name: &str, help: &str, labels: &[Label],
            ) -> Result<Self> {
                let names: Vec<&str> = labels.iter().map(|(name, _)| *name).collect();
                registry.add(initialized(Self::new($options(name, help), &names)?, labels))
            }
        })+
    };
}

impl_metric!(Opts::new: Counter, IntCounter, IntGauge; CounterVec, IntCounterVec, IntGaugeVec);
impl_metric!(latency_options: Histogram; HistogramVec);

fn latency_options(name: &str, help: &str) -> HistogramOpts {
    HistogramOpts::new(name, help).buckets(LATENCY_BUCKETS.into())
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
