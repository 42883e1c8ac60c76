//! Writes batches of ops and publishes labels.

use std::collections::HashMap;
use std::io::Read;

use clock::UnixTime;
use hub_core::{BlobId, Checkpoint, Frontier, MissingOp, Op, OpId, ReplicaId};
use minca_client::identity::randomness::random_bytes;
use minca_client::replica::{Replica, Write, WriteError};
use minca_client::storage::files::files_entry;
use minca_record::did::Did;
use minca_record::files::MAX_FILES;
use minca_record::version::Version;

use super::format::{
    COLLECTION, INLINE_LIMIT, Interner, Label, Manifest, Record, derive_replica_id, encode,
    provisional_id,
};
use super::pack::{Block, Pack, PackFile, PackWriter};
use super::{Batch, Defect, RecordId, SpaceError, Store};

/// The sizes at which a writer splits its output, in bytes. Readers do not depend on them.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) pack_size: usize,
    /// A version is limited to 1 MiB after two base64 passes.
    pub(super) record_size: usize,
}

impl Limits {
    pub(super) const DEFAULT: Limits = Limits {
        pack_size: 16 << 20,
        record_size: 512 << 10,
    };
}

/// A batch that is being written. It has no effect until it is [committed](Store::commit).
///
/// The replica must stay open meanwhile, because opening it removes the unattached packs.
pub struct BatchWriter {
    signer: Did,
    salt: [u8; 16],
    base: Frontier,
    counter_floor: u64,
    packs: PackWriter,
    blobs: HashMap<BlobId, Vec<Block>>,
}

impl BatchWriter {
    /// Returns the replica id to draft the ops with. [Sealing](Store::seal) replaces it.
    pub fn provisional_id(&self) -> ReplicaId {
        provisional_id(&self.signer.to_string(), &self.salt)
    }

    /// Returns the greatest known counter, for [`Draft::new`](hub_core::Draft::new).
    pub fn counter_floor(&self) -> u64 {
        self.counter_floor
    }

    fn seal(self, manifest: Manifest) -> Result<SealedBatch, Defect> {
        let data = encode(&manifest)?;
        Ok(SealedBatch {
            replica: derive_replica_id(self.provisional_id(), &data, &self.packs.buffer),
            writer: self,
            data,
            packs: manifest.packs,
        })
    }
}

/// A batch whose contents are final, and which is ready to be [committed](Store::commit).
pub struct SealedBatch {
    replica: ReplicaId,
    writer: BatchWriter,
    /// The encoded manifest.
    data: Vec<u8>,
    packs: Vec<PackFile>,
}

impl SealedBatch {
    /// Returns the replica id that replaces the provisional one in all op and node ids.
    pub fn replica_id(&self) -> ReplicaId {
        self.replica
    }
}

impl Store {
    /// Starts a batch of ops on `base`.
    ///
    /// # Errors
    /// [`SpaceError::UnknownBase`] or [`SpaceError::Randomness`].
    pub fn begin(&self, replica: &mut Replica, base: &Frontier) -> Result<BatchWriter, SpaceError> {
        Ok(BatchWriter {
            base: self.history.canonical(base)?,
            signer: replica.device().did(),
            salt: random_bytes(replica.randomness())?,
            counter_floor: self.history.max_counter(),
            packs: PackWriter::new(self.limits.pack_size),
            blobs: HashMap::new(),
        })
    }

    /// Adds a blob of any size, unless the store or the batch has it, and returns its id.
    ///
    /// # Errors
    /// [`SpaceError::Io`] or [`SpaceError::File`]. The batch remains usable.
    pub fn add_blob(
        &self,
        replica: &mut Replica,
        batch: &mut BatchWriter,
        content: &mut dyn Read,
    ) -> Result<BlobId, SpaceError> {
        let is_known = |id: &BlobId| self.has_blob(id) || batch.blobs.contains_key(id);
        let (id, blocks) = batch.packs.add_blob(replica, content, is_known)?;
        batch.blobs.extend(blocks.map(|blocks| (id, blocks)));
        Ok(id)
    }

    /// Completes a batch, which determines its replica id.
    ///
    /// `ops` must come from one [`Draft`](hub_core::Draft) with the batch's base and provisional id.
    ///
    /// # Errors
    /// [`SpaceError::InvalidBatch`] for other ops or none, or an error of reading or storing blobs.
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
        self.locate_blobs(replica, &mut batch, &blobs, &mut manifest)?;
        // The format cannot express other ids or dependencies.
        if manifest.decode_ops(batch.provisional_id())? != ops {
            return Err(Defect::Malformed.into());
        }
        drop(ops);
        Ok(batch.seal(manifest)?)
    }

    /// Publishes a checkpoint and returns its records, or none if it is already published.
    ///
    /// # Errors
    /// [`SpaceError::Label`] if its version is unknown, or [`SpaceError::Write`].
    pub fn publish_checkpoint(
        &mut self,
        replica: &mut Replica,
        checkpoint: &Checkpoint,
        now: UnixTime,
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
        self.write_batch(replica, batch, manifest, now)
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
        now: UnixTime,
    ) -> Result<Vec<Version>, SpaceError> {
        let batch = self.begin(replica, &Frontier::default())?;
        let mut labels = self.labels.clone();
        let record =
            labels.move_published_ref(&self.history, name, target, batch.provisional_id())?;
        // The move stays valid if its target or the moves that it supersedes are withdrawn.
        let mut deps = self.batches_of(&record.supersedes)?;
        deps.extend(self.batches_of(record.target.as_deref().unwrap_or_default())?);
        let manifest = Manifest {
            deps,
            label: Some(Label::Move(record)),
            ..Manifest::default()
        };
        self.write_batch(replica, batch, manifest, now)
    }

    /// Returns the batches of these ops or stamps.
    fn batches_of(&self, ids: &[OpId]) -> Result<Vec<RecordId>, MissingOp> {
        let batch = |id: &OpId| self.batch(id.replica).map(Batch::id).ok_or(MissingOp(*id));
        ids.iter().map(batch).collect()
    }

    /// Sets a manifest's `blobs` and `packs`, and leaves the inline pack in the writer's buffer.
    ///
    /// A known blob keeps its location, and its pack is attached again. The blob therefore stays
    /// available even if the batch that first stored it is withdrawn.
    fn locate_blobs(
        &self,
        replica: &mut Replica,
        batch: &mut BatchWriter,
        blobs: &[BlobId],
        manifest: &mut Manifest,
    ) -> Result<(), SpaceError> {
        let index = &self.state.index;
        let mut used: HashMap<PackFile, u64> = HashMap::new();
        // Blobs of different batches may overlap, which receivers reject beyond a pack's size.
        let mut can_share = |block: &Block| match index.packs[block.pack as usize] {
            Pack::Inline(_) => false,
            Pack::File(file) => {
                let used = used.entry(file).or_default();
                *used += u64::from(block.stored_length);
                *used <= file.capacity()
            }
        };
        let (mut copied, mut reader) = (Vec::new(), self.reader(replica));
        for id in blobs {
            if *id == BlobId::EMPTY {
                batch.blobs.insert(*id, Vec::new());
            } else if !batch.blobs.contains_key(id) {
                let blocks = index.blobs.get(id).ok_or(SpaceError::UnknownBlob(*id))?;
                if blocks.iter().all(&mut can_share) {
                    continue;
                }
                for block in blocks {
                    let stored = reader.read_stored(&index.packs, block)?;
                    copied.push((batch.packs).add_stored(reader.replica, &stored, block.length)?);
                }
                batch.blobs.insert(*id, std::mem::take(&mut copied));
            }
        }
        if batch.packs.buffer.len() >= INLINE_LIMIT {
            batch.packs.flush(replica)?;
        }

        let mut files = Interner::default();
        for id in blobs {
            let (mut blocks, is_new) = match batch.blobs.remove(id) {
                Some(blocks) => (blocks, true),
                None => (index.blobs[id].clone(), false),
            };
            for block in &mut blocks {
                let pack = block.pack as usize;
                let file = match index.packs.get(pack) {
                    Some(Pack::File(file)) if !is_new => Some(file),
                    _ => batch.packs.files.get(pack),
                };
                block.pack = file.map_or(u32::MAX, |file| files.intern(*file));
            }
            manifest.blobs.push((*id, blocks));
        }
        // The index of the inline pack is known only now.
        for block in manifest.blobs.iter_mut().flat_map(|(_, blocks)| blocks) {
            block.pack = block.pack.min(files.values.len() as u32);
        }
        manifest.packs = files.values;
        Ok(())
    }

    /// Seals and commits a batch without ops.
    pub(super) fn write_batch(
        &mut self,
        replica: &mut Replica,
        batch: BatchWriter,
        manifest: Manifest,
        now: UnixTime,
    ) -> Result<Vec<Version>, SpaceError> {
        self.commit(replica, batch.seal(manifest)?, now)
    }

    /// Writes a batch durably as the fewest records that fit, applies it and returns the records.
    ///
    /// # Errors
    /// [`SpaceError`]. The batch has no effect unless its last record was written.
    pub fn commit(
        &mut self,
        replica: &mut Replica,
        batch: SealedBatch,
        now: UnixTime,
    ) -> Result<Vec<Version>, SpaceError> {
        if replica.device().did() != batch.writer.signer {
            return Err(WriteError::DeviceKeyReused.into());
        }
        let (data, inline) = (batch.data, batch.writer.packs.buffer);
        let mut chunks = data.chunks(self.limits.record_size);
        let mut packs = batch.packs.chunks(MAX_FILES);
        // The last record also holds the inline pack and the ids of the others.
        let size = data.len() + inline.len();
        let parts = (size / self.limits.record_size).max(packs.len().saturating_sub(1));
        let mut versions: Vec<Version> = Vec::new();
        for number in 0..=parts {
            let is_last = number == parts;
            let ids = || versions.iter().map(|part| part.id().into()).collect();
            let record = Record {
                salt: batch.writer.salt,
                parts: is_last.then(ids),
                data: chunks.next().unwrap_or_default().to_vec(),
                inline: if is_last { inline.clone() } else { Vec::new() },
            };
            let write = to_write(&record, packs.next().unwrap_or_default())?;
            versions.push(replica.write(write, now)?);
        }
        self.refresh(replica)?;
        Ok(versions)
    }
}

pub(super) fn to_write(record: &Record, packs: &[PackFile]) -> Result<Write, Defect> {
    let files = packs.iter().map(|pack| files_entry(&pack.reference()));
    Ok(Write {
        files: files.collect(),
        retain: true,
        ..Write::new(COLLECTION, None, Some(record.to_body()?))
    })
}
