//! Blob storage. A blob is a list of individually compressed blocks, and a pack is a concatenation
//! of blocks, stored as a Minca file or inline in a record.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};

use hub_core::BlobId;
use minca_client::replica::Replica;
use minca_client::storage::files::{OpenError, SealedFile, content_length};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileKey, FileRef, RECORD_CONTENT_SIZE, file_refs};
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::SpaceError;
use super::format::{Record, RecordId};

/// The uncompressed size of every block but a blob's last, which may be smaller.
pub(super) const MAX_BLOCK_SIZE: usize = 1 << 20;

/// The number of decrypted chunks, of 256 KiB each, that a reader caches.
const CACHED_CHUNKS: usize = 256;

/// The fastest deflate level.
const COMPRESSION_LEVEL: u8 = 1;

/// Smaller blocks are stored raw, because they would barely shrink.
const MIN_COMPRESSED_SIZE: usize = 64;

/// The size of the sample that decides whether a large block is worth compressing.
const SAMPLE_SIZE: usize = 8 << 10;

/// A pack that is stored as a Minca file, with its decryption key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct PackFile {
    id: [u8; 32],
    /// The encrypted size.
    size: u64,
    key: [u8; 16],
    salt: [u8; 16],
}

impl PackFile {
    pub(super) fn reference(&self) -> FileRef {
        FileRef {
            id: FileId::from_bytes(self.id),
            size: self.size,
        }
    }

    /// Returns the size of the plaintext.
    pub(super) fn capacity(&self) -> u64 {
        content_length(self.size)
    }

    /// Returns whether the replica has the complete file, with the stated size.
    pub(super) fn is_local(&self, replica: &mut Replica) -> Result<bool, SpaceError> {
        let (files, id) = (replica.sync_mut().files_mut(), self.reference().id);
        Ok(files.ensure_local(&id)?
            && files
                .chunk_list(&id)?
                .is_some_and(|list| list.size() == self.size))
    }

    fn decrypt(&self, replica: &mut Replica, index: u32) -> Result<Vec<u8>, SpaceError> {
        let file = SealedFile {
            reference: self.reference(),
            key: FileKey {
                key: self.key,
                salt: self.salt,
            },
        };
        let start = u64::from(index) * RECORD_CONTENT_SIZE as u64;
        let range = start..start + RECORD_CONTENT_SIZE as u64;
        let (id, mut plaintext) = (file.reference.id, Vec::new());
        match replica.read_file(&file, &range, &mut plaintext) {
            Ok(()) => Ok(plaintext),
            Err(OpenError::Io(error)) => Err(error.into()),
            Err(OpenError::Missing(_)) => Err(self.discard_damaged(replica)?),
            // A wrong key is the author's fault, but a damaged copy is not.
            Err(OpenError::Decrypt(index)) => {
                let files = replica.sync_mut().files_mut();
                match files.chunk_list(&id)?.zip(files.chunk(&id, index)?) {
                    Some((list, chunk)) if list.matches_chunk(index.into(), &chunk) => {
                        Err(SpaceError::InvalidBlob)
                    }
                    _ => Err(self.discard_damaged(replica)?),
                }
            }
        }
    }

    /// Removes a damaged copy, so that the next fetch replaces it, and returns the error to report.
    /// A pack that this device has yet to upload is kept, because no other copy may exist.
    fn discard_damaged(&self, replica: &mut Replica) -> io::Result<SpaceError> {
        let (store, file) = (replica.store(), self.reference());
        let confirmation = ContentId::from_digest(self.id);
        let is_confirmed = store.stored_by(&confirmation).next().is_some();
        let is_own = (store.versions())
            .any(|version| store.is_own(&version.id()) && file_refs(version).contains(&file));
        if is_confirmed || !is_own {
            replica.sync_mut().files_mut().remove(&file.id)?;
        }
        Ok(SpaceError::DamagedPack(file.id))
    }
}

/// The location of a pack.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Pack {
    File(PackFile),
    Inline(RecordId),
}

/// A part of a blob. It is raw if both lengths are equal, and deflated otherwise.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Block {
    /// An index into the accompanying list of packs.
    pub(super) pack: u32,
    pub(super) offset: u32,
    pub(super) stored_length: u32,
    pub(super) length: u32,
}

/// The locations of all verified blobs.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct BlobIndex {
    pub(super) packs: Vec<Pack>,
    pub(super) blobs: HashMap<BlobId, Vec<Block>>,
}

impl BlobIndex {
    /// Returns whether the blob is indexed with exactly these blocks, which refer to `packs`.
    pub(super) fn has_location(&self, id: &BlobId, packs: &[Pack], blocks: &[Block]) -> bool {
        let resolve = |packs: &[Pack], block: &Block| {
            let pack = packs.get(block.pack as usize).copied();
            (pack, block.offset, block.stored_length, block.length)
        };
        self.blobs.get(id).is_some_and(|known| {
            let known = known.iter().map(|block| resolve(&self.packs, block));
            known.eq(blocks.iter().map(|block| resolve(packs, block)))
        })
    }

    /// Adds blobs whose blocks refer to `packs`. Known blobs keep their location.
    pub(super) fn extend(&mut self, packs: Vec<Pack>, blobs: Vec<(BlobId, Vec<Block>)>) {
        let first = self.packs.len() as u32;
        self.packs.extend(packs);
        for (id, mut blocks) in blobs {
            blocks.iter_mut().for_each(|block| block.pack += first);
            self.blobs.entry(id).or_insert(blocks);
        }
    }
}

/// Reads blobs, with a bounded cache of decrypted chunks. Reuse one reader for many blobs.
pub struct BlobReader<'a> {
    index: &'a BlobIndex,
    pub(super) replica: &'a mut Replica,
    chunks: HashMap<(Pack, u32), Vec<u8>>,
    /// The keys of `chunks`, oldest first.
    eviction_order: VecDeque<(Pack, u32)>,
}

impl<'a> BlobReader<'a> {
    pub(super) fn new(index: &'a BlobIndex, replica: &'a mut Replica) -> BlobReader<'a> {
        BlobReader {
            index,
            replica,
            chunks: HashMap::new(),
            eviction_order: VecDeque::new(),
        }
    }

    /// Writes a blob to `out`, verifies its hash and returns its size in bytes.
    ///
    /// # Errors
    /// [`SpaceError`]. The caller must discard any output.
    pub fn read(&mut self, id: &BlobId, out: &mut dyn Write) -> Result<u64, SpaceError> {
        let index = self.index;
        match index.blobs.get(id) {
            Some(blocks) => self.read_blocks(id, &index.packs, blocks, out),
            None if *id == BlobId::EMPTY => Ok(0),
            None => Err(SpaceError::UnknownBlob(*id)),
        }
    }

    pub(super) fn read_blocks(
        &mut self,
        id: &BlobId,
        packs: &[Pack],
        blocks: &[Block],
        out: &mut dyn Write,
    ) -> Result<u64, SpaceError> {
        let (mut hasher, mut size) = (Sha256::new(), 0);
        for block in blocks {
            let mut bytes = self.read_stored(packs, block)?;
            let length = block.length as usize;
            if block.stored_length != block.length {
                let inflated = decompress_to_vec_with_limit(&bytes, length).ok();
                let inflated = inflated.filter(|bytes| bytes.len() == length);
                bytes = inflated.ok_or(SpaceError::InvalidBlob)?;
            }
            hasher.update(&bytes);
            out.write_all(&bytes)?;
            size += u64::from(block.length);
        }
        if BlobId::from_bytes(hasher.finalize().into()) == *id {
            Ok(size)
        } else {
            Err(SpaceError::InvalidBlob)
        }
    }

    /// Returns a block as it is stored.
    pub(super) fn read_stored(
        &mut self,
        packs: &[Pack],
        block: &Block,
    ) -> Result<Vec<u8>, SpaceError> {
        let pack = packs.get(block.pack as usize);
        let pack = *pack.ok_or(SpaceError::InvalidBlob)?;
        let length = block.stored_length as usize;
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length {
            let position = block.offset as usize + bytes.len();
            let chunk = self.chunk(pack, (position / RECORD_CONTENT_SIZE) as u32)?;
            let rest = chunk.get(position % RECORD_CONTENT_SIZE..);
            let rest = rest.filter(|rest| !rest.is_empty());
            let rest = rest.ok_or(SpaceError::InvalidBlob)?;
            bytes.extend_from_slice(&rest[..rest.len().min(length - bytes.len())]);
        }
        Ok(bytes)
    }

    fn chunk(&mut self, pack: Pack, index: u32) -> Result<&[u8], SpaceError> {
        let key = (pack, index);
        if !self.chunks.contains_key(&key) {
            let chunk = match pack {
                Pack::File(file) => file.decrypt(self.replica, index)?,
                // An inline pack is smaller than a chunk.
                Pack::Inline(id) => {
                    let record = Record::load(self.replica, id).ok().flatten();
                    record.ok_or(SpaceError::InvalidBlob)?.inline
                }
            };
            if self.chunks.len() == CACHED_CHUNKS
                && let Some(oldest) = self.eviction_order.pop_front()
            {
                self.chunks.remove(&oldest);
            }
            self.eviction_order.push_back(key);
            self.chunks.insert(key, chunk);
        }
        Ok(&self.chunks[&key])
    }
}

/// Appends blocks to packs. A block's `pack` is an index into `files`, or their count for `buffer`.
pub(super) struct PackWriter {
    pack_size: usize,
    pub(super) files: Vec<PackFile>,
    pub(super) buffer: Vec<u8>,
}

impl PackWriter {
    pub(super) fn new(pack_size: usize) -> PackWriter {
        PackWriter {
            pack_size,
            files: Vec::new(),
            buffer: Vec::new(),
        }
    }

    /// Appends a blob. Returns no blocks if `is_known` accepts its id.
    pub(super) fn add_blob(
        &mut self,
        replica: &mut Replica,
        content: &mut dyn Read,
        is_known: impl Fn(&BlobId) -> bool,
    ) -> Result<(BlobId, Option<Vec<Block>>), SpaceError> {
        let (files_before, length_before) = (self.files.len(), self.buffer.len());
        let (mut hasher, mut blocks) = (Sha256::new(), Vec::new());
        let mut bytes = Vec::with_capacity(SAMPLE_SIZE);
        loop {
            bytes.clear();
            let mut limited = (&mut *content).take(MAX_BLOCK_SIZE as u64);
            limited.read_to_end(&mut bytes)?;
            hasher.update(&bytes);
            if bytes.len() < MAX_BLOCK_SIZE {
                break;
            }
            blocks.push(self.add_block(replica, &bytes)?);
        }
        let id = BlobId::from_bytes(hasher.finalize().into());
        if is_known(&id) {
            // Files that are already written stay unused, and the replica removes them later.
            let is_same_pack = self.files.len() == files_before;
            self.buffer
                .truncate(if is_same_pack { length_before } else { 0 });
            return Ok((id, None));
        }
        if !bytes.is_empty() {
            blocks.push(self.add_block(replica, &bytes)?);
        }
        Ok((id, Some(blocks)))
    }

    fn add_block(&mut self, replica: &mut Replica, bytes: &[u8]) -> Result<Block, SpaceError> {
        let compressed = compress(bytes);
        let stored = compressed.as_deref().unwrap_or(bytes);
        self.add_stored(replica, stored, bytes.len() as u32)
    }

    /// Appends a block that is already in its stored form.
    pub(super) fn add_stored(
        &mut self,
        replica: &mut Replica,
        stored: &[u8],
        length: u32,
    ) -> Result<Block, SpaceError> {
        if !self.buffer.is_empty() && self.buffer.len() + stored.len() > self.pack_size {
            self.flush(replica)?;
        }
        let block = Block {
            pack: self.files.len() as u32,
            offset: self.buffer.len() as u32,
            stored_length: stored.len() as u32,
            length,
        };
        self.buffer.extend_from_slice(stored);
        Ok(block)
    }

    /// Stores the buffer as a file.
    pub(super) fn flush(&mut self, replica: &mut Replica) -> Result<(), SpaceError> {
        let file = replica.add_file(&mut self.buffer.as_slice())?;
        self.files.push(PackFile {
            id: *file.reference.id.as_bytes(),
            size: file.reference.size,
            key: file.key.key,
            salt: file.key.salt,
        });
        self.buffer.clear();
        Ok(())
    }
}

/// Deflates `bytes`, unless that would save less than 1/32 of them.
fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    if bytes.len() < MIN_COMPRESSED_SIZE {
        return None;
    }
    if bytes.len() > 8 * SAMPLE_SIZE {
        compress(&bytes[bytes.len() / 2..][..SAMPLE_SIZE])?;
    }
    let compressed = compress_to_vec(bytes, COMPRESSION_LEVEL);
    (compressed.len() < bytes.len() - bytes.len() / 32).then_some(compressed)
}
