//! The health that a process reports to its cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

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
    /// See [`store::ProcessReport::is_drain_suspended`]. The value is read for each report. `None` if the
    /// process has no worker.
    pub(crate) drain_suspension: Option<watch::Receiver<bool>>,
}
