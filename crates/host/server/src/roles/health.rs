//! The health that a process reports to its cluster and to Prometheus.

use std::collections::BTreeSet;
use std::sync::Arc;

use instrumentation::Registry;
use prometheus::{IntGaugeVec, Opts};
use store::BucketHealth;
use tokio::sync::watch;

/// What the roles contribute to the process's report. A change is published at once.
#[derive(Clone, Default)]
pub(crate) struct Health {
    /// See [`store::ProcessReport::links`].
    pub(crate) links: Option<BTreeSet<String>>,
    /// See [`store::ProcessReport::bucket`].
    pub(crate) bucket: BucketHealth,
    /// Returns why the worker's database operations are failing.
    pub(crate) database_fault: Option<Arc<dyn Fn() -> Option<String> + Send + Sync>>,
    /// Returns [`store::ProcessReport::deletion_failure`].
    pub(crate) deletion_failure: Option<Arc<dyn Fn() -> Option<String> + Send + Sync>>,
    /// See [`store::ProcessReport::is_drain_suspended`]. The value is read for each report. `None`
    /// if the process has no worker.
    pub(crate) drain_suspension: Option<watch::Receiver<bool>>,
}

/// The results of the process's latest checks of the database and the bucket. A part has no series
/// until its first check. Clones share their values.
#[derive(Clone)]
pub(super) struct StorageGauges(IntGaugeVec);

impl StorageGauges {
    pub(super) fn new() -> prometheus::Result<StorageGauges> {
        let options = Opts::new(
            "minca_host_storage_healthy",
            "1 if this process's latest check of a part passed, and 0 if it failed or timed out. The \
             part is database or bucket. An idle process checks them too.",
        );
        IntGaugeVec::new(options, &["part"]).map(StorageGauges)
    }

    pub(super) fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        registry.add(self.0.clone()).map(drop)
    }

    pub(super) fn set_database(&self, is_healthy: bool) {
        self.set("database", is_healthy);
    }

    pub(super) fn set_bucket(&self, is_healthy: bool) {
        self.set("bucket", is_healthy);
    }

    fn set(&self, part: &str, is_healthy: bool) {
        self.0.with_label_values(&[part]).set(is_healthy.into());
    }
}
