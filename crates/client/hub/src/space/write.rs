//! Writes batches of file operations to the space, and publishes checkpoints and refs.

use std::collections::HashMap;
use std::io::Read;

use clock::UnixTime;
use hub_core::{BlobId, Checkpoint, Frontier, MissingOp, NodeId, Op, OpId, ReplicaId};
use minca_client::Write;
use minca_client::advanced::identity::randomness::random_bytes;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::files_entry;
use minca_client::error::WriteError;
use minca_record::did::Did;
use minca_record::files::MAX_FILES;
use minca_record::version::Version;
use terminal::progress::Progress;

use super::format::{
    COLLECTION, Label, Manifest, Record, derive_replica_id, encode, provisional_id, retained_write,
};
use super::pack::{ChunkCache, PackFile};
use super::packer::Packer;
use super::times::{OpTime, assign_to_ops};
use super::{Batch, Defect, RecordId, SpaceError, Store};
use crate::file_time::FileTime;

/// The sizes at which a writer splits its output, in bytes. Readers do not depend on them.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) pack_size: usize,
    /// The maximum number of bytes of a batch's encoded manifest that one record holds. The value
    /// must leave room for two rounds of base64 encoding within the 1 MiB limit of a Minca version.
    pub(super) record_size: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            pack_size: 16 << 20,
            record_size: 512 << 10,
        }
    }
}

/// A batch that is being written. It has no effect until it is [committed](Store::commit).
///
/// The replica must stay open until the commit, because reopening the replica removes the packs
/// that no record refers to.
pub struct BatchWriter {
    signer: Did,
    salt: [u8; 16],
    base: Frontier,
    counter_floor: u64,
    pub(super) packer: Packer,
    cache: ChunkCache,
    times: HashMap<NodeId, FileTime>,
}

impl BatchWriter {
    /// Returns the placeholder replica id to use in the ids of the batch's operations.
    /// [Sealing](Store::seal) replaces it with the final id.
    pub fn provisional_id(&self) -> ReplicaId {
        provisional_id(&self.signer.to_string(), &self.salt)
    }

    /// Returns the greatest Lamport counter that the history had when the batch began. Pass it to
    /// [`Draft::new`](hub_core::Draft::new).
    pub fn counter_floor(&self) -> u64 {
        self.counter_floor
    }

    /// Sets the maximum number of bytes that the batch's new file contents may take on disk.
    /// [`Store::add_blob`] refuses a large content that would exceed this limit.
    pub fn set_space_limit(&mut self, bytes: u64) {
        self.packer.max_stored_bytes = bytes;
    }

    /// Adds the modification times of files that the batch creates or edits. The times of other
    /// files are ignored.
    pub fn set_times(&mut self, times: impl IntoIterator<Item = (NodeId, FileTime)>) {
        self.times.extend(times);
    }
}

/// A batch whose contents are final, and which is ready to be [committed](Store::commit).
pub struct SealedBatch {
    replica: ReplicaId,
    signer: Did,
    salt: [u8; 16],
    /// The encoded manifest.
    data: Vec<u8>,
    inline: Vec<u8>,
    packs: Vec<PackFile>,
    times: Vec<OpTime>,
}

impl SealedBatch {
    /// Returns the id that identifies this batch within the ids of its operations and of the files
    /// that they create. Until the batch was sealed, those ids contained a placeholder instead.
    pub fn replica_id(&self) -> ReplicaId {
        self.replica
    }
}

impl Store {
    /// Starts a batch of file operations that build on the folder version `base`.
    ///
    /// # Errors
    /// [`SpaceError::UnknownBase`] or [`SpaceError::Randomness`].
    pub fn begin(&self, replica: &mut Replica, base: &Frontier) -> Result<BatchWriter, SpaceError> {
        Ok(BatchWriter {
            base: self.history.canonical(base)?,
            signer: replica.device().did(),
            salt: random_bytes(replica.randomness())?,
            counter_floor: self.history.max_counter(),
            packer: Packer::new(replica, self.limits.pack_size),
            cache: ChunkCache::default(),
            times: HashMap::new(),
        })
    }

    /// Adds a content of any size, and returns its id. `size` is its expected size in bytes. Blocks
    /// that this device already has are not stored again.
    ///
    /// # Errors
    /// [`SpaceError::Io`] or [`SpaceError::File`]. The batch remains usable.
    pub fn add_blob(
        &self,
        replica: &mut Replica,
        batch: &mut BatchWriter,
        content: &mut dyn Read,
        size: u64,
    ) -> Result<BlobId, SpaceError> {
        let mut reader = self.reader(replica);
        std::mem::swap(&mut reader.cache, &mut batch.cache);
        let mut content = Progress::within_file(size).counting(content);
        let added = batch.packer.add(&mut reader, &mut content, size);
        batch.cache = reader.cache;
        added
    }

    /// Completes a batch, which determines its replica id.
    ///
    /// `ops` must come from one [`Draft`](hub_core::Draft) with the batch's base and provisional
    /// id. Each file content that the operations write must have been added with `add_blob`, or
    /// must already be on this device.
    ///
    /// # Errors
    /// [`SpaceError::InvalidBatch`] if `ops` is empty or does not come from such a draft, or an
    /// error of reading or storing file contents.
    pub fn seal(
        &self,
        replica: &mut Replica,
        mut batch: BatchWriter,
        ops: Vec<Op>,
    ) -> Result<SealedBatch, SpaceError> {
        let first = ops.first().ok_or(Defect::Malformed)?;
        let mut manifest = Manifest {
            deps: self.batches_of(&batch.base)?,
            base: batch.base.clone(),
            first_counter: first.id.counter,
            ..Manifest::default()
        };
        let blobs = manifest.set_ops(&ops);
        // Check that decoding yields the same operations again. The format can express only
        // operations that have consecutive counters and the batch's own replica id.
        manifest.blobs = blobs.iter().map(|id| (*id, Vec::new())).collect::<Vec<_>>();
        if manifest.decode_ops(batch.provisional_id())? != ops {
            return Err(Defect::Malformed.into());
        }
        let times = assign_to_ops(std::mem::take(&mut batch.times), &ops);
        drop(ops);
        let sealed = self.seal_manifest(replica, batch, manifest)?;
        Ok(SealedBatch { times, ..sealed })
    }

    /// Completes a batch. Stores the file contents that `manifest.blobs` lists, fills in their
    /// locations, and encodes the manifest.
    fn seal_manifest(
        &self,
        replica: &mut Replica,
        mut batch: BatchWriter,
        mut manifest: Manifest,
    ) -> Result<SealedBatch, SpaceError> {
        let blobs: Vec<_> = manifest.blobs.drain(..).map(|(id, _)| id).collect();
        let provisional = batch.provisional_id();
        let mut reader = self.reader(replica);
        for id in &blobs {
            batch.packer.add_known(&mut reader, id)?;
        }
        let inline = batch.packer.finish(replica, &blobs, &mut manifest)?;
        let data = encode(&manifest)?;
        Ok(SealedBatch {
            replica: derive_replica_id(provisional, &data, &inline),
            signer: batch.signer,
            salt: batch.salt,
            data,
            inline,
            packs: manifest.packs,
            times: Vec::new(),
        })
    }

    /// Publishes a checkpoint and returns its records, or none if it is already published.
    ///
    /// # Errors
    /// [`SpaceError::Label`] if its version is unknown, or [`SpaceError::Write`].
    pub fn publish_checkpoint(
        &mut self,
        replica: &mut Replica,
        checkpoint: &Checkpoint,
    ) -> Result<Vec<Version>, SpaceError> {
        let mut labels = self.labels.clone();
        if !labels.publish_checkpoint(&self.history, checkpoint)? {
            return Ok(Vec::new());
        }
        let manifest = Manifest {
            deps: self.batches_of(&checkpoint.frontier)?,
            label: Some(Label::Checkpoint(checkpoint.clone())),
            ..Manifest::default()
        };
        let batch = self.begin(replica, &Frontier::default())?;
        self.write_batch(replica, batch, manifest)
    }

    /// Creates, fast-forwards or (without a target) deletes a published ref. Returns the records.
    ///
    /// # Errors
    /// [`SpaceError::Label`] if the move is not allowed (hub §3.8), or [`SpaceError::Write`].
    pub fn publish_ref(
        &mut self,
        replica: &mut Replica,
        name: &str,
        target: Option<&Frontier>,
    ) -> Result<Vec<Version>, SpaceError> {
        let batch = self.begin(replica, &Frontier::default())?;
        let mut labels = self.labels.clone();
        let record =
            labels.move_published_ref(&self.history, name, target, batch.provisional_id())?;
        // Make the batch depend on the ref's new target and on the earlier moves of the ref that it
        // supersedes. A dependency stays in the history even if it is withdrawn, so this move stays
        // valid after a withdrawal of the target or of an earlier move.
        let mut deps = self.batches_of(&record.supersedes)?;
        deps.extend(self.batches_of(record.target.as_deref().unwrap_or_default())?);
        let manifest = Manifest {
            deps,
            label: Some(Label::Move(record)),
            ..Manifest::default()
        };
        self.write_batch(replica, batch, manifest)
    }

    /// Returns, for each id, the last record of the batch that contains it. An id refers to a file
    /// operation or to a move of a published ref.
    fn batches_of(&self, ids: &[OpId]) -> Result<Vec<RecordId>, MissingOp> {
        let batch = |id: &OpId| self.batch(id.replica).map(Batch::id).ok_or(MissingOp(*id));
        ids.iter().map(batch).collect()
    }

    /// Completes and commits a batch that has no file operations, and returns its records.
    pub(super) fn write_batch(
        &mut self,
        replica: &mut Replica,
        batch: BatchWriter,
        manifest: Manifest,
    ) -> Result<Vec<Version>, SpaceError> {
        let batch = self.seal_manifest(replica, batch, manifest)?;
        self.commit(replica, batch, UnixTime::now())
    }

    /// Writes a batch durably as the fewest records that fit, applies it and returns the records.
    /// They start with the records of the batch's modification times, if it has any.
    ///
    /// # Errors
    /// [`SpaceError`]. The batch has no effect unless its last record was written.
    pub fn commit(
        &mut self,
        replica: &mut Replica,
        batch: SealedBatch,
        now: UnixTime,
    ) -> Result<Vec<Version>, SpaceError> {
        if replica.device().did() != batch.signer {
            return Err(WriteError::DeviceKeyReused.into());
        }
        // Write the times first. A crash then leaves at most an unused record, and never a batch
        // without its times.
        let mut records = self.write_times(replica, batch.replica, &batch.times, now)?;
        let data = batch.data;
        let inline = batch.inline;
        let mut chunks = data.chunks(self.limits.record_size);
        let mut packs = batch.packs.chunks(MAX_FILES);
        // Compute how many records precede the batch's last record. The last record also holds the
        // small file contents in `inline`, so their size is counted too.
        let size = data.len() + inline.len();
        let parts = (size / self.limits.record_size).max(packs.len().saturating_sub(1));
        let mut versions: Vec<Version> = Vec::new();
        for number in 0..=parts {
            let is_last = number == parts;
            let ids = || versions.iter().map(|part| part.id().into()).collect();
            let record = Record {
                salt: batch.salt,
                parts: is_last.then(ids),
                data: chunks.next().unwrap_or_default().to_vec(),
                inline: if is_last { inline.clone() } else { Vec::new() },
            };
            let write = to_write(&record, packs.next().unwrap_or_default())?;
            versions.push(replica.write(write, now)?);
        }
        self.refresh(replica)?;
        records.extend(versions);
        Ok(records)
    }
}

pub(super) fn to_write(record: &Record, packs: &[PackFile]) -> Result<Write, Defect> {
    let files = packs.iter().map(|pack| files_entry(&pack.reference()));
    Ok(Write {
        files: files.collect(),
        ..retained_write(COLLECTION, record)?
    })
}
