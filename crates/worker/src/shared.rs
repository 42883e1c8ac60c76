//! The state shared by all tasks of a worker.

use std::sync::Arc;
use std::time::Duration;

use bucket::Bucket;
use engine::Millis;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{Lease, RetentionClock, Shard, Store};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::config::WorkerConfig;
use crate::connection::RouterCommand;
use crate::database::Committer;
use crate::files::{FileCache, UploadBudget};
use crate::hosting::{HostingContext, OpenSpaces};
use crate::jobs::{Pause, Queues, SpaceLocks};
use crate::memory::SpaceMemory;
use crate::metrics::WorkerMetrics;
use crate::scheduling::{AddressLimiter, CpuPool, FairSemaphore};
use crate::shards::{Leases, ShardGuard};
use crate::verify::NoteVerifier;

/// Each mutable field does its own synchronization.
pub(crate) struct Shared {
    pub(crate) config: WorkerConfig,
    /// This worker's id in the registry and in its leases.
    pub(crate) id: store::Holder,
    /// The host's DID.
    pub(crate) node: Did,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) bucket: Bucket,
    pub(crate) retention: Arc<RetentionClock>,
    pub(crate) committer: Committer,
    pub(crate) pool: Arc<CpuPool>,
    pub(crate) notes: NoteVerifier,
    pub(crate) bulk_reads: FairSemaphore,
    pub(crate) address_limiter: AddressLimiter,
    pub(crate) leases: watch::Receiver<Leases>,
    pub(crate) queues: Queues,
    pub(crate) space_locks: SpaceLocks,
    pub(crate) pause: Pause,
    pub(crate) memory: Arc<SpaceMemory>,
    pub(crate) upload_budget: UploadBudget,
    pub(crate) file_cache: FileCache,
    pub(crate) metrics: WorkerMetrics,
    pub(crate) router: mpsc::Sender<RouterCommand>,
    pub(crate) open_spaces: OpenSpaces,
    /// `None` if the host does not offer subscriptions.
    pub(crate) hosting: Option<Arc<HostingContext>>,
    /// The epoch of the engines' clock.
    pub(crate) started: Instant,
}

impl Shared {
    /// The lease of the space's shard, if it is valid.
    pub(crate) fn lease_for(&self, space: &ContentId) -> Option<Lease> {
        self.lease_of(self.store.shard_of(space))
    }

    /// A guard on the space's shard, if this worker admits peers to it now.
    pub(crate) fn guard_for(&self, space: &ContentId) -> Option<ShardGuard> {
        self.leases.borrow().guard(self.store.shard_of(space))
    }

    /// The shard's lease, if this worker can write under it now.
    pub(crate) fn lease_of(&self, shard: Shard) -> Option<Lease> {
        self.leases.borrow().lease_of(shard)
    }

    /// The shards this worker can write now.
    pub(crate) fn shards(&self) -> Vec<Shard> {
        self.leases.borrow().shards().collect()
    }

    /// The engines' clock.
    pub(crate) fn now(&self) -> Millis {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(Millis::MAX)
    }

    /// Converts a time on the engines' clock.
    pub(crate) fn to_instant(&self, millis: Millis) -> Instant {
        self.started + Duration::from_millis(millis)
    }
}
