//! The handles from which a worker's components and jobs are built at start-up, grouped by subject.

use std::sync::Arc;

use backup::HostBucket;
use store::{Holder, RetentionClock, Store};

use super::pause::Pause;
use super::queues::Queues;
use crate::accounts::Accounts;
use crate::batcher::Batcher;
use crate::config::WorkerConfig;
use crate::connection::RouterHandle;
use crate::database::StoreMonitor;
use crate::files::{UploadBudget, Uploader};
use crate::history::HistoryLoader;
use crate::hosting::{HostingContext, PassApplier, UserRecorder};
use crate::last_connections::LastConnections;
use crate::metrics::WorkerMetrics;
use crate::parked::ParkedSockets;
use crate::scheduling::{CpuPool, SpaceLocks};
use crate::shards::LeaseWatch;
use crate::space::OpenSpaces;

/// The handles that several subjects use.
pub(crate) struct CommonHandles {
    pub(crate) worker: Holder,
    pub(crate) config: WorkerConfig,
    pub(crate) metrics: WorkerMetrics,
    pub(crate) store: Arc<Store>,
    pub(crate) monitor: Arc<StoreMonitor>,
    pub(crate) bucket: HostBucket,
    pub(crate) leases: LeaseWatch,
    pub(crate) queues: Queues,
    pub(crate) pause: Arc<Pause>,
    pub(crate) retention: Arc<RetentionClock>,
    pub(crate) batcher: Batcher,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) pool: Arc<CpuPool>,
    pub(crate) histories: Arc<HistoryLoader>,
    /// All jobs share these locks, because deleting a space's objects must not overlap with writing
    /// them.
    pub(crate) locks: SpaceLocks,
}

/// The handles of a host that offers subscriptions.
pub(crate) struct HostingHandles {
    pub(crate) context: Arc<HostingContext>,
    pub(crate) passes: Arc<PassApplier>,
    pub(crate) users: Arc<UserRecorder>,
}

/// The handles of the components that serve peers.
pub(crate) struct SyncHandles {
    pub(crate) router: RouterHandle,
    pub(crate) open_spaces: OpenSpaces,
    pub(crate) parked: Arc<ParkedSockets>,
    pub(crate) connections: Arc<LastConnections>,
    pub(crate) uploader: Arc<Uploader>,
    pub(crate) upload_budget: Arc<UploadBudget>,
}
