//! A repository's log in a Minca space: batches of ops, packs of blobs, and published labels.
//!
//! Every change is a *batch* of one or more retained records, of which only the first versions are
//! read. A batch lists the batches that it depends on, and attaches every pack that its blobs are
//! in. [`Store`] decodes them into a state that does not depend on their order of arrival. A batch
//! applies without its packs, which are downloaded only when a content is needed.

mod error;
mod fetch;
mod format;
mod name;
mod pack;
mod packer;
mod receive;
mod rescue;
mod snapshot;
mod upload;
mod write;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use clock::UnixTime;
use hub_core::{BlobId, Frontier, History, Labels, OpId, ReplicaId};
use minca_client::replica::{Replica, Write};
use serde::{Deserialize, Serialize};

pub use error::{Defect, MissingInput, SpaceError, WaitingBatch, Warning};
pub use fetch::{BorrowedPack, MissingBlob};
pub use format::{RecordId, checkpoint_author};
pub use name::{folder_name, set_folder_name};
pub use pack::BlobReader;
pub use rescue::{RescuePlan, WithdrawalCause};
pub use write::{BatchWriter, SealedBatch};

use format::Label;
use pack::{BlobIndex, ChunkCache, PackFile};

/// The decoded contents of a space. Every method call on one store must be given the same [`Replica`].
pub struct Store {
    snapshot_path: PathBuf,
    is_snapshot_ignored: bool,
    /// The cost of decoding the records that the snapshot does not cover, in units of replaying one op.
    unsaved_work: u64,
    limits: write::Limits,
    /// The replica ids of the batches that local state refers to. These batches are applied even if they
    /// are withdrawn.
    retained: Vec<ReplicaId>,
    state: State,
    history: History,
    /// Decoded batches that wait for a dependency.
    pending: BTreeMap<RecordId, receive::PendingBatch>,
    /// The records of an unknown format. They are not in the snapshot, so an upgrade decodes them again.
    unknown: HashSet<RecordId>,
    head: Frontier,
    labels: Labels,
    warnings: Vec<Warning>,
    waiting: Vec<WaitingBatch>,
}

/// The part of a [`Store`] that the snapshot holds, besides the history.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The applied batches.
    batches: BTreeMap<RecordId, Batch>,
    /// The invalid batches. They are validated again after the snapshot is loaded, because another version
    /// of hub may have written the snapshot.
    excluded: BTreeMap<RecordId, Defect>,
    /// The withdrawn batches that were not applied because nothing depends on them. The value says whether
    /// the batch has ops or a label.
    skipped: BTreeMap<RecordId, bool>,
    /// The records that are not the last of their batch.
    parts: HashSet<RecordId>,
    /// The batch for each replica id, preferring an applied batch to a skipped batch. Batches with the same
    /// replica id are identical.
    by_replica: HashMap<ReplicaId, RecordId>,
    index: BlobIndex,
    /// The ids of the access changes and the number of space keys when the batches' verdicts were last
    /// checked. If either changes, the verdicts are checked again.
    access: (Vec<RecordId>, usize),
}

/// An applied batch: the ops of one recording, a published label, or a rescue.
#[derive(Serialize, Deserialize)]
pub struct Batch {
    id: RecordId,
    parts: Vec<RecordId>,
    replica: ReplicaId,
    author: String,
    unix_seconds: u64,
    deps: Vec<RecordId>,
    base: Frontier,
    last_op: Option<OpId>,
    op_count: usize,
    packs: Vec<PackFile>,
    label: Option<Label>,
    is_standing: bool,
    is_in_head: bool,
}

impl Batch {
    /// Returns the id of the last record, which identifies the batch.
    pub fn id(&self) -> RecordId {
        self.id
    }

    /// Returns all records, in order.
    pub fn records(&self) -> impl Iterator<Item = RecordId> {
        self.parts.iter().copied().chain([self.id])
    }

    /// Returns the replica id of the ops.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Returns the DID of the author's account.
    pub fn author(&self) -> &str {
        &self.author
    }

    /// Returns the time according to the author's clock, in whole seconds.
    pub fn time(&self) -> UnixTime {
        UnixTime::from_milliseconds(self.unix_seconds.saturating_mul(1000))
    }

    /// Returns the version on which the ops were authored.
    pub fn base(&self) -> &Frontier {
        &self.base
    }

    /// Returns the version that ends with the last op.
    pub fn frontier(&self) -> Frontier {
        self.last_op.into_iter().collect()
    }

    /// Returns the number of ops.
    pub fn op_count(&self) -> usize {
        self.op_count
    }

    /// Returns `false` if a removal, revocation or fork proof has withdrawn the batch (03 §5).
    pub fn is_standing(&self) -> bool {
        self.is_standing
    }

    /// Returns whether the batch stands, or a standing batch depends on it.
    pub fn is_in_head(&self) -> bool {
        self.is_in_head
    }

    /// Returns `false` for a batch that only attaches packs or depends on other batches.
    fn has_content(&self) -> bool {
        self.op_count > 0 || self.label.is_some()
    }
}

/// Checks that this device may write a batch, without writing anything.
///
/// # Errors
/// [`SpaceError::ReadOnly`] or [`SpaceError::Write`].
pub fn check_writable(replica: &mut Replica) -> Result<(), SpaceError> {
    let write = Write::new(format::COLLECTION, None, Some("".into()));
    Ok(replica.prepare(write, UnixTime::now()).map(drop)?)
}

/// The effect of a [`refresh`](Store::refresh) on head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeadChanges {
    /// Head is a different version.
    pub head_changed: bool,
    /// Head has lost ops, for a reason that the [warnings](Store::warnings) give.
    pub head_shrank: bool,
}

impl Store {
    /// Returns the ops of all applied batches, which may include [withdrawn ones](Store::open).
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the version that consists of the standing batches and their dependencies.
    pub fn head(&self) -> &Frontier {
        &self.head
    }

    /// Returns the published labels. The private part is empty.
    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Returns the applied batches that have ops, newest first: each batch precedes the batches that it
    /// depends on.
    pub fn batches(&self) -> impl Iterator<Item = &Batch> {
        let batches = self.state.batches.values();
        let mut batches: Vec<_> = batches.filter(|batch| batch.op_count > 0).collect();
        batches.sort_by_key(|batch| Reverse(batch.last_op));
        batches.dedup_by_key(|batch| batch.last_op);
        batches.into_iter()
    }

    /// Returns the batch with this replica id, if it is complete and applied.
    pub fn batch(&self, replica: ReplicaId) -> Option<&Batch> {
        self.state.batches.get(self.state.by_replica.get(&replica)?)
    }

    /// Returns the current warnings. Warnings about ref moves are in the [labels](Store::labels) instead.
    pub fn warnings(&self) -> Vec<Warning> {
        let snapshot = self.is_snapshot_ignored.then_some(Warning::SnapshotIgnored);
        snapshot.into_iter().chain(self.warnings.clone()).collect()
    }

    /// Returns the batches that belong in head, but cannot be applied yet. A batch that is needed only by
    /// authors who have lost access is reported in the [warnings](Store::warnings) instead.
    pub fn waiting(&self) -> Vec<WaitingBatch> {
        self.waiting.clone()
    }

    /// Returns the size in bytes that a batch states for a blob, or `None` if no batch has the blob.
    pub fn blob_size(&self, id: &BlobId) -> Option<u64> {
        let blocks = self.state.index.locations(id).next();
        let size = blocks.map(|blocks| blocks.iter().map(|block| u64::from(block.length)).sum());
        size.or((*id == BlobId::EMPTY).then_some(0))
    }

    /// Returns a reader of blobs.
    pub fn reader<'a>(&'a self, replica: &'a mut Replica) -> BlobReader<'a> {
        BlobReader {
            index: &self.state.index,
            replica,
            cache: ChunkCache::default(),
        }
    }
}
