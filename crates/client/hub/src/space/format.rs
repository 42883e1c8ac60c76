//! The format of hub's records. A *batch* is a set of changes that is stored in one or more
//! records. This module also has the checks that validate a batch without looking at other batches.
//!
//! A record's body is a base64url string: a format version, then a value in postcard. For a batch,
//! that value is a [`Record`]. The `data` of a batch's records, concatenated, is a [`Manifest`] in
//! postcard.

use std::collections::{HashMap, HashSet};
use std::fmt;

use hub_core::{
    BlobId, Checkpoint, Frontier, Kind, Op, OpId, Payload, RefMove, Rejection, ReplicaId,
};
use minca_client::advanced::replica::Replica;
use minca_client::{OpenedBody, Write};
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::version::Version;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Defect;
use super::pack::{Block, MAX_BLOCK_SIZE, MIN_BLOCK_SIZE, PackFile};

/// The collection of the records that store batches.
pub(super) const COLLECTION: &str = "hub.batch";

/// The size limit, in bytes and exclusive, of a pack that is stored inside a record. The limit is
/// small because the replica keeps every record in memory.
pub(super) const INLINE_LIMIT: usize = 2 << 10;

const FORMAT_VERSION: u8 = 1;

/// The id of the first Minca version of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RecordId([u8; 32]);

impl RecordId {
    /// Returns the Minca version id.
    pub fn version(self) -> ContentId {
        ContentId::from_digest(self.0)
    }
}

impl From<ContentId> for RecordId {
    fn from(id: ContentId) -> RecordId {
        RecordId(*id.digest())
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.version().fmt(f)
    }
}

/// Returns the placeholder that a batch uses for its own replica id in its manifest. The real id
/// cannot appear there, because it is derived from a hash of the manifest.
pub(super) fn provisional_id(signer: &str, salt: &[u8; 16]) -> ReplicaId {
    let hasher = Sha256::new_with_prefix("hub/provisional-id/1\n");
    truncate(hasher.chain_update(signer).chain_update(salt))
}

/// Derives a batch's replica id, which is part of the id of each of its operations. The id is a
/// hash of the batch's signer and contents, so a different batch cannot have the same id.
pub(super) fn derive_replica_id(
    provisional: ReplicaId,
    manifest: &[u8],
    inline: &[u8],
) -> ReplicaId {
    let hasher = Sha256::new_with_prefix("hub/replica-id/1\n").chain_update(provisional.as_bytes());
    truncate(
        hasher
            .chain_update(Sha256::digest(manifest))
            .chain_update(inline),
    )
}

/// Returns the stable id that identifies an account as the author of checkpoints. An ordinary
/// replica id would not do, because it changes with every batch.
pub fn checkpoint_author(account: &str) -> ReplicaId {
    truncate(Sha256::new_with_prefix(account))
}

fn truncate(hasher: Sha256) -> ReplicaId {
    let digest = hasher.finalize();
    ReplicaId::from_bytes(std::array::from_fn(|index| digest[index]))
}

/// One record of a batch.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) salt: [u8; 16],
    /// In a batch's last record, the ids of its earlier records in order. `None` in the earlier
    /// records.
    pub(super) parts: Option<Vec<RecordId>>,
    pub(super) data: Vec<u8>,
    /// The batch's new file contents, if they are small enough to be stored in a record instead of
    /// a separate file. Empty except in the batch's last record.
    pub(super) inline: Vec<u8>,
}

impl Record {
    /// Reads a record. Returns `None` if it is not stored or cannot be decrypted yet.
    pub(super) fn load(replica: &Replica, id: RecordId) -> Result<Option<Record>, Defect> {
        let Some(version) = replica.store().get(&id.version()) else {
            return Ok(None);
        };
        if version.collection() != COLLECTION || version.seq() != 0 {
            return Err(Defect::Malformed);
        }
        if !version.retain() {
            return Err(Defect::NotRetained);
        }
        match open_body::<Record>(replica, &version)? {
            Some(record) if record.inline.len() >= INLINE_LIMIT => Err(Defect::Malformed),
            record => Ok(record),
        }
    }
}

/// Decodes the body of one of hub's records. Returns `None` if it cannot be decrypted yet.
pub(super) fn open_body<T: DeserializeOwned>(
    replica: &Replica,
    version: &Version,
) -> Result<Option<T>, Defect> {
    let body = match replica.space().open(version) {
        OpenedBody::Body(body) => body,
        OpenedBody::Deleted => return Err(Defect::Malformed),
        OpenedBody::Stub | OpenedBody::Unreadable => return Ok(None),
    };
    let bytes = body.as_str().and_then(|text| base64url::decode(text).ok());
    match bytes.as_deref().and_then(<[u8]>::split_first) {
        Some((&FORMAT_VERSION, bytes)) => decode(bytes).map(Some),
        Some(_) => Err(Defect::UnknownFormat),
        None => Err(Defect::Malformed),
    }
}

/// Returns the write of a new record with the `retain` flag, whose body holds `value`.
pub(super) fn retained_write(collection: &str, value: &impl Serialize) -> Result<Write, Defect> {
    let body = base64url::encode(&encode(&(FORMAT_VERSION, value))?);
    Ok(Write {
        retain: true,
        ..Write::new(collection, None, Some(body.into()))
    })
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Defect> {
    postcard::to_vec(value).map_err(|_| Defect::Malformed)
}

/// Decodes a value. An unknown enum variant or an appended field may come from a newer version of
/// hub, so both count as an unknown format.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Defect> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) | Err(postcard::DeserializerError::Custom(_)) => Err(Defect::UnknownFormat),
        Err(_) => Err(Defect::Malformed),
    }
}

/// The contents of a batch: file operations that were recorded together, and the locations of the
/// file contents that they write.
///
/// The id of each operation consists of a counter and the batch's replica id. The counters are
/// consecutive. The first operation depends on `base`, and each of the others depends on its
/// predecessor.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The batches that this batch depends on, each identified by its last record.
    pub(super) deps: Vec<RecordId>,
    pub(super) base: Frontier,
    pub(super) first_counter: u64,
    /// The replica ids that `ops` refer to, with the [`provisional_id`] for the batch's own.
    pub(super) replicas: Vec<ReplicaId>,
    pub(super) ops: Vec<CompactOp>,
    pub(super) packs: Vec<PackFile>,
    /// The hash and the blocks of every file content that `ops` write, or of which the batch stores
    /// a new copy. A block names its pack by an index into `packs`. The index `packs.len()` means
    /// the pack inside the batch's last record.
    pub(super) blobs: Vec<(BlobId, Vec<Block>)>,
    pub(super) label: Option<Label>,
}

/// A checkpoint or a move of a ref that is shared with the other members. A batch with a label has
/// no file operations.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Label {
    Checkpoint(Checkpoint),
    Move(RefMove),
}

impl Label {
    /// Returns the ids of the last operations in the folder state that this label names. The list
    /// is empty if the label deletes a name.
    ///
    /// The batch that stores the label must depend on these operations. The named state then stays
    /// in the history even if the operations are withdrawn later.
    pub(super) fn target(&self) -> &[OpId] {
        match self {
            Label::Checkpoint(checkpoint) => &checkpoint.frontier,
            Label::Move(record) => record.target.as_deref().unwrap_or_default(),
        }
    }
}

/// The compact id of a file, directory or operation: a counter, and an index into
/// [`Manifest::replicas`].
type CompactId = (u64, u32);

/// The stored form of a file operation. It replaces replica ids and the hash of a new content by
/// indexes into the lists of the `Manifest`.
#[derive(Serialize, Deserialize)]
pub(super) enum CompactOp {
    /// Creates a file or directory. The fields are its kind, its parent directory and its name.
    Create(Kind, CompactId, String),
    /// Moves or renames a file or directory. The fields are its id, its new parent directory and
    /// its new name.
    Move(CompactId, CompactId, String),
    Delete(CompactId),
    /// Sets a file's content. The fields are the file's id, the new content's index in
    /// [`Manifest::blobs`], and the hashes of the replaced contents.
    SetContent(CompactId, u32, Vec<BlobId>),
    Untrack(CompactId),
    SetExecutable(CompactId, bool),
    /// Resolves a conflict. The fields are the id of the affected file or directory, and the id of
    /// the operation that lost the conflict.
    Resolve(CompactId, CompactId),
    SetPrivate(CompactId, bool),
}

impl Manifest {
    /// Stores `ops` in the manifest in compact form. Returns the hashes of the file contents that
    /// they write. The caller must list these contents in `blobs` in the same order.
    pub(super) fn set_ops(&mut self, ops: &[Op]) -> Vec<BlobId> {
        let mut replicas = Interner::default();
        let mut blobs = Interner::default();
        let mut compact = |id: &OpId| (id.counter, replicas.intern(id.replica));
        let ops = ops.iter().map(|op| match &op.payload {
            Payload::Create { kind, parent, name } => {
                CompactOp::Create(*kind, compact(parent), name.clone())
            }
            Payload::Move { node, parent, name } => {
                CompactOp::Move(compact(node), compact(parent), name.clone())
            }
            Payload::Delete { node } => CompactOp::Delete(compact(node)),
            Payload::SetContent {
                node,
                blob,
                replaces,
            } => CompactOp::SetContent(compact(node), blobs.intern(*blob), replaces.clone()),
            Payload::Untrack { node } => CompactOp::Untrack(compact(node)),
            Payload::SetExecutable { node, executable } => {
                CompactOp::SetExecutable(compact(node), *executable)
            }
            Payload::SetPrivate { node, private } => CompactOp::SetPrivate(compact(node), *private),
            Payload::Resolve { node, loser } => CompactOp::Resolve(compact(node), compact(loser)),
        });

        self.ops = ops.collect();
        self.replicas = replicas.values;
        blobs.values
    }

    /// Replaces the placeholder `provisional` with the batch's real id `replica` throughout the
    /// manifest.
    pub(super) fn resolve(&mut self, provisional: ReplicaId, replica: ReplicaId) {
        let stamp = match &mut self.label {
            Some(Label::Move(record)) => Some(&mut record.stamp.replica),
            _ => None,
        };
        let ids = self.replicas.iter_mut().chain(stamp);
        ids.filter(|id| **id == provisional)
            .for_each(|id| *id = replica);
    }

    /// Decodes the batch's file operations, and checks that their Lamport counters are valid.
    /// `replica` is the batch's replica id.
    pub(super) fn decode_ops(&self, replica: ReplicaId) -> Result<Vec<Op>, Defect> {
        if self.ops.is_empty() {
            let is_valid = self.base.is_empty();
            return is_valid.then(Vec::new).ok_or(Defect::Malformed);
        }

        let expand = |&(counter, index): &CompactId| match self.replicas.get(index as usize) {
            Some(&replica) => Ok(OpId { counter, replica }),
            None => Err(Defect::Malformed),
        };

        let mut ops = Vec::with_capacity(self.ops.len());
        let mut deps = self.base.clone();
        for (offset, op) in self.ops.iter().enumerate() {
            let payload = match op {
                CompactOp::Create(kind, parent, name) => Payload::Create {
                    kind: *kind,
                    parent: expand(parent)?,
                    name: name.clone(),
                },
                CompactOp::Move(node, parent, name) => Payload::Move {
                    node: expand(node)?,
                    parent: expand(parent)?,
                    name: name.clone(),
                },
                CompactOp::Delete(node) => Payload::Delete {
                    node: expand(node)?,
                },
                CompactOp::SetContent(node, blob, replaces) => Payload::SetContent {
                    node: expand(node)?,
                    blob: self.blobs.get(*blob as usize).ok_or(Defect::Malformed)?.0,
                    replaces: replaces.clone(),
                },
                CompactOp::Untrack(node) => Payload::Untrack {
                    node: expand(node)?,
                },
                CompactOp::SetExecutable(node, executable) => Payload::SetExecutable {
                    node: expand(node)?,
                    executable: *executable,
                },
                CompactOp::SetPrivate(node, private) => Payload::SetPrivate {
                    node: expand(node)?,
                    private: *private,
                },
                CompactOp::Resolve(node, loser) => Payload::Resolve {
                    node: expand(node)?,
                    loser: expand(loser)?,
                },
            };

            let counter = self.first_counter.checked_add(offset as u64);
            let counter = counter.ok_or(Defect::CounterTooHigh)?;
            let id = OpId { counter, replica };
            let deps = std::mem::replace(&mut deps, id.into());
            let op = Op { id, deps, payload };
            op.check().map_err(|rejection| match rejection {
                Rejection::CounterGap => Defect::CounterTooHigh,
                _ => Defect::LamportViolation,
            })?;
            ops.push(op);
        }

        Ok(ops)
    }

    /// Checks that each block (piece of a file content) has a valid size, and lies within its pack
    /// (bundle of blocks). `inline_length` is the size in bytes of the pack inside the batch's last
    /// record.
    pub(super) fn check_blocks(&self, inline_length: usize) -> Result<(), Defect> {
        // Require a minimum size for all but a blob's last block. Otherwise a hostile member could
        // list many tiny blocks that lie in different chunks. A reader would have to decrypt a
        // whole 256 KiB chunk for each tiny block.
        let mut leading = self
            .blobs
            .iter()
            .flat_map(|(_, blocks)| blocks.iter().rev().skip(1));
        if leading.any(|block| (block.length as usize) < MIN_BLOCK_SIZE) {
            return Err(Defect::InvalidBlob);
        }

        let capacities = self.packs.iter().map(PackFile::capacity);
        let capacities: Vec<u64> = capacities.chain([inline_length as u64]).collect();
        for block in self.blobs.iter().flat_map(|(_, blocks)| blocks) {
            let pack = block.pack as usize;
            let stored = u64::from(block.stored_length);
            let capacity = *capacities.get(pack).ok_or(Defect::InvalidBlob)?;
            if !(1..=block.length).contains(&block.stored_length)
                || block.length as usize > MAX_BLOCK_SIZE
                || u64::from(block.offset) + stored > capacity
            {
                return Err(Defect::InvalidBlob);
            }
        }

        let distinct: HashSet<&PackFile> = self.packs.iter().collect();
        if distinct.len() == self.packs.len() {
            Ok(())
        } else {
            Err(Defect::InvalidBlob)
        }
    }
}

/// Numbers distinct values in the order of their first use.
pub(super) struct Interner<T> {
    pub(super) values: Vec<T>,
    indexes: HashMap<T, u32>,
}

impl<T> Default for Interner<T> {
    fn default() -> Interner<T> {
        Interner {
            values: Vec::new(),
            indexes: HashMap::new(),
        }
    }
}

impl<T: Copy + Eq + std::hash::Hash> Interner<T> {
    pub(super) fn intern(&mut self, value: T) -> u32 {
        *self.indexes.entry(value).or_insert_with(|| {
            self.values.push(value);
            self.values.len() as u32 - 1
        })
    }
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<Record>("Record");
    assert_unchanged::<Manifest>("Manifest");
}
