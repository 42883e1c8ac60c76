//! A folder's history, stored in a Minca space. The history consists of *batches* of file
//! operations (*ops*), *packs* that bundle file contents (*blobs*), and published checkpoints and
//! refs (*labels*).
//!
//! A batch is stored in one or more records with the `retain` flag. Only the first version of each
//! record is read. A batch lists the batches that it depends on, and attaches every pack that holds
//! its blobs. [`Store`] decodes the batches into a state that does not depend on their order of
//! arrival. A batch can be applied without its packs, which are downloaded only when a content is
//! needed.

mod error;
mod fetch;
mod forecast;
mod format;
mod ledger;
mod name;
mod pack;
mod packer;
mod receive;
mod rescue;
mod sizes;
mod snapshot;
mod times;
mod upload;
mod write;

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;

use clock::UnixTime;
use hub_core::{BlobId, Frontier, History, Labels, OpId, ReplicaId};
use minca_client::Write;
use minca_client::advanced::replica::Replica;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};

pub use error::{Defect, MissingInput, SpaceError, WaitingBatch, Warning};
pub use fetch::{BorrowedPack, Download, MissingBlob, stored_bytes};
pub use forecast::PackForecast;
pub use format::{RecordId, checkpoint_author};
pub use ledger::{Ledger, LedgerEntry, ShortId};
pub use name::{folder_name, set_folder_name};
pub use pack::BlobReader;
pub use rescue::{RescuePlan, WithdrawalCause};
pub use sizes::Sizes;

pub use write::{BatchWriter, SealedBatch};

use format::Label;
use pack::{BlobIndex, ChunkCache, PackFile};

/// The decoded contents of a space. Every method call on one store must be given the same
/// [`Replica`].
#[derive(Default)]
pub struct Store {
    snapshot_path: PathBuf,
    is_snapshot_ignored: bool,
    /// An estimate of the decoding work that saving the cache file at `snapshot_path` now would
    /// spare the next process. One unit is the cost of replaying one file operation.
    unsaved_work: u64,
    limits: write::Limits,
    /// The ids of the batches that the working directory still refers to, for example as its
    /// checked-out version. These batches are applied even if they are withdrawn.
    retained: Vec<ReplicaId>,
    state: State,
    /// The gatekeeper's digest of its inputs at the last refresh.
    verdict_inputs: Option<ContentId>,
    history: History,
    /// The batches of changes that are decoded but not applied, because they depend on a batch that
    /// is not applied yet.
    pending: BTreeMap<RecordId, receive::PendingBatch>,
    /// The records whose format this version of hub does not know. The set is not saved in the
    /// cache file, so that a newer version of hub tries to decode them again.
    unknown: HashSet<RecordId>,
    head: Frontier,
    labels: Labels,
    warnings: Vec<Warning>,
    waiting: Vec<WaitingBatch>,
}

/// The part of a [`Store`] that is saved in its cache file (the *snapshot*), together with the
/// history's operations.
#[derive(Default, Serialize, Deserialize)]
struct State {
    /// The applied batches.
    batches: BTreeMap<RecordId, Batch>,
    /// The invalid batches.
    excluded: BTreeMap<RecordId, Defect>,
    /// The withdrawn batches that were not applied because nothing depends on them. The value is
    /// `true` if the batch has file operations, a checkpoint or a move of a ref.
    skipped: BTreeMap<RecordId, bool>,
    /// A large batch of changes is split into several records. This set has the ids of all such
    /// records except each batch's last one.
    parts: HashSet<RecordId>,
    /// Maps the replica id in a batch's operations to the batch's last record. If several batches
    /// have the same replica id, their contents are identical, and an applied batch is preferred to
    /// a skipped one.
    by_replica: HashMap<ReplicaId, RecordId>,
    index: BlobIndex,
    /// The ids of the access changes followed by the gatekeeper's `withdrawal_inputs`, and the
    /// number of space keys, when the batches' verdicts were last checked.
    access: (Vec<RecordId>, usize),
}

/// A set of changes that has been applied to the folder's history. It holds the file operations of
/// one recording, or a published checkpoint or ref, or only references that keep other batches or
/// their contents available.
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

    /// Returns the ids of all records that store this batch, in the order in which they were
    /// written.
    pub fn records(&self) -> impl Iterator<Item = RecordId> {
        self.parts.iter().copied().chain([self.id])
    }

    /// Returns the batch's replica id, which is part of the id of each of its file operations.
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Returns the DID of the author's account.
    pub fn author(&self) -> &str {
        &self.author
    }

    /// Returns whether the device of `replica` wrote the batch, or its current key signed it.
    pub fn is_from_device(&self, replica: &Replica) -> bool {
        let version = replica.store().get(&self.id.version());
        let signer = version
            .as_ref()
            .and_then(|version| version.author().as_str());
        replica.store().is_own(&self.id.version())
            || signer == Some(replica.device().did().to_string().as_str())
    }

    /// Returns when the batch was written, according to the author's clock and in whole seconds.
    pub fn time(&self) -> UnixTime {
        UnixTime::from_milliseconds(self.unix_seconds.saturating_mul(1000))
    }

    /// Returns the folder version on which the author made this batch's changes.
    pub fn base(&self) -> &Frontier {
        &self.base
    }

    /// Returns the folder version that results from this batch's last operation. It is empty if the
    /// batch has no operations.
    pub fn frontier(&self) -> Frontier {
        self.last_op.into_iter().collect()
    }

    /// Returns the number of file operations in the batch.
    pub fn op_count(&self) -> usize {
        self.op_count
    }

    /// Returns `false` if a removal, revocation or fork proof has withdrawn the batch (03 §5).
    pub fn is_standing(&self) -> bool {
        self.is_standing
    }

    /// Returns whether the folder's latest version (*head*) includes the batch. It does if the
    /// batch stands, or if a standing batch depends on it.
    pub fn is_in_head(&self) -> bool {
        self.is_in_head
    }

    /// Returns whether the batch has file operations, a checkpoint or a move of a ref. Other
    /// batches exist only to keep earlier batches or file contents available.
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
    Ok(replica
        .drafter()
        .prepare(write, UnixTime::now())
        .map(drop)?)
}

impl Store {
    /// Returns the file operations of all applied batches, which may include
    /// [withdrawn ones](Store::open).
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Returns the folder's latest version, which consists of the standing batches and their
    /// dependencies.
    pub fn head(&self) -> &Frontier {
        &self.head
    }

    /// Returns the checkpoints and refs that members have published. The result has no private
    /// checkpoints or refs.
    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Returns the applied batches of changes that have file operations, newest first: each batch
    /// precedes the batches that it depends on.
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

    /// Returns the current warnings. Warnings about ref moves are in the [labels](Store::labels)
    /// instead.
    pub fn warnings(&self) -> Vec<Warning> {
        let snapshot = self.is_snapshot_ignored.then_some(Warning::SnapshotIgnored);
        snapshot.into_iter().chain(self.warnings.clone()).collect()
    }

    /// Returns the batches of changes that belong in the folder's latest version but cannot be
    /// applied yet. If only authors who have lost access wrote or depend on a batch, it is reported
    /// in the [warnings](Store::warnings) instead.
    pub fn waiting(&self) -> Vec<WaitingBatch> {
        self.waiting.clone()
    }

    /// Returns the size in bytes of the file content with the hash `id`, as its author stated it.
    /// Returns `None` if no applied batch has the content.
    pub fn blob_size(&self, id: &BlobId) -> Option<u64> {
        let blocks = self.state.index.locations(id).next();
        let size = blocks.map(|blocks| blocks.iter().map(|block| u64::from(block.length)).sum());
        size.or((*id == BlobId::EMPTY).then_some(0))
    }

    /// Returns a reader of the file contents that this device has.
    pub fn reader<'a>(&'a self, replica: &'a mut Replica) -> BlobReader<'a> {
        BlobReader {
            index: &self.state.index,
            replica,
            cache: ChunkCache::default(),
        }
    }
}
