//! What the tasks of one worker have in common.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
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

/// Shared by all tasks of a worker; none of it is written to but through itself.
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
    /// The leases of the moment.
    pub(crate) leases: watch::Receiver<Leases>,
    pub(crate) queues: Queues,
    pub(crate) space_locks: SpaceLocks,
    /// Whether the bucket is left as it is.
    pub(crate) pause: Pause,
    /// What open spaces take.
    pub(crate) memory: Arc<SpaceMemory>,
    /// Room for parts of files.
    pub(crate) upload_budget: UploadBudget,
    pub(crate) file_cache: FileCache,
    pub(crate) metrics: WorkerMetrics,
    /// The number of connections, which the router reports.
    pub(crate) connections: AtomicU64,
    /// Commands for the router.
    pub(crate) router: mpsc::Sender<RouterCommand>,
    /// How the spaces open here are held.
    pub(crate) open_spaces: OpenSpaces,
    /// What is done for subscriptions, if the host has any.
    pub(crate) hosting: Option<Arc<HostingContext>>,
    /// Where engines' clocks begin.
    pub(crate) started: Instant,
}

impl Shared {
    /// What a space is written under now; `None` where its shard isn't held here.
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

    /// When the engines' clock shows `millis`.
    pub(crate) fn instant_of(&self, millis: Millis) -> Instant {
        self.started + Duration::from_millis(millis)
    }
}
