//! Stores and reads file contents (*blobs*). A blob is a list of individually compressed blocks. A
//! *pack* is a concatenation of blocks, stored as a Minca file or inline in a record.
//!
//! Each batch of changes states where its blobs are stored, and that statement may be false. Every
//! read therefore verifies the blob's hash. The index also keeps all stated locations of a blob, so
//! that a false location cannot hide a true one.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::io::{self, Write};
use std::ops::Range;

use hub_core::BlobId;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::files::{OpenError, chunks_for_range};
use minca_client::files::{SealedFile, content_length};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileKey, FileRef, RECORD_CONTENT_SIZE};
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use terminal::progress::Progress;

use super::SpaceError;
use super::format::{Record, RecordId};

/// The minimum uncompressed size, in bytes, of the blocks into which a file content is split. A
/// content's last block may be smaller.
pub(super) const MIN_BLOCK_SIZE: usize = 32 << 10;
pub(super) const MAX_BLOCK_SIZE: usize = 256 << 10;

/// The number of decrypted chunks, of 256 KiB each, that a reader caches.
const CACHED_CHUNKS: usize = 256;
/// The cache stops growing at this many chunks during the read of a content that has more blocks.
/// Such a content seldom returns to a chunk.
const CACHED_CHUNKS_OF_LARGE_BLOB: usize = 16;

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
    pub(super) fn new(file: &SealedFile) -> PackFile {
        PackFile {
            id: *file.reference.id.as_bytes(),
            size: file.reference.size,
            key: file.key.key,
            salt: file.key.salt,
        }
    }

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

    /// Returns the chunks that hold a block of this pack.
    pub(super) fn chunks_of(&self, block: &Block) -> Range<u32> {
        let start = u64::from(block.offset);
        chunks_for_range(self.size, &(start..start + u64::from(block.stored_length)))
    }

    /// Returns whether this device has the chunk `index` of this pack. A stored file counts only if
    /// its size equals `self.size`, which the pack's author stated.
    pub(super) fn has_chunk(&self, replica: &mut Replica, index: u32) -> io::Result<bool> {
        let files = replica.sync_mut().files_mut();
        let id = self.reference().id;
        Ok(files.has_chunk(&id, index)?
            && files
                .chunk_list(&id)?
                .is_some_and(|list| list.size() == self.size))
    }

    /// Returns whether a host has confirmed that it stores the pack.
    pub(super) fn is_confirmed(&self, replica: &Replica) -> bool {
        let confirmation = ContentId::from_digest(self.id);
        !replica
            .store()
            .confirmations()
            .stored_by(&confirmation)
            .is_empty()
    }

    fn decrypt(&self, replica: &mut Replica, index: u32) -> Result<Vec<u8>, SpaceError> {
        if !self.has_chunk(replica, index)? {
            return Err(SpaceError::NotDownloaded);
        }
        let file = SealedFile {
            reference: self.reference(),
            key: FileKey {
                key: self.key,
                salt: self.salt,
            },
        };
        let start = u64::from(index) * RECORD_CONTENT_SIZE as u64;
        let range = start..start + RECORD_CONTENT_SIZE as u64;
        let id = file.reference.id;
        let mut plaintext = Vec::new();
        match replica.files_mut().read_file(&file, &range, &mut plaintext) {
            Ok(()) => Ok(plaintext),
            Err(OpenError::Io(error)) => Err(error.into()),
            Err(OpenError::Missing(_)) => Err(self.discard_damaged(replica)?),
            // Decryption failed. If the chunk matches its hash, the pack's author has stated a
            // wrong key. Otherwise the local copy is damaged.
            Err(OpenError::Decrypt(index)) => {
                let files = replica.sync_mut().files_mut();
                match files.chunk_list(&id)?.zip(files.chunk(&id, index)?) {
                    Some((list, chunk)) if list.matches_chunk(index.into(), &chunk) => {
                        Err(SpaceError::InvalidBlob)
                    }
                    _ => Err(self.discard_damaged(replica)?),
                }
            }
            Err(error) => Err(std::io::Error::other(error).into()),
        }
    }

    /// Removes a damaged copy, so that the next fetch replaces it, and returns the error to report.
    /// A pack that this device has yet to upload is kept, because no other copy may exist.
    fn discard_damaged(&self, replica: &mut Replica) -> io::Result<SpaceError> {
        let store = replica.store();
        let file = self.reference();
        let referrers = store.file_references().referrers(&file.id);
        let is_own = referrers.iter().any(|(id, _)| store.is_own(id));
        let is_replaceable = store.checked(self.is_confirmed(replica) || !is_own);
        if is_replaceable.map_err(io::Error::other)?.into_inner() {
            let files = replica.sync_mut().files_mut();
            files.remove(&file.id)?;
            // A damaged copy in the data folder must count as absent too.
            files.ensure_local(&file.id)?;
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

/// A part of a blob. The block is stored uncompressed if `stored_length` equals `length`, and
/// deflated otherwise.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Block {
    /// The pack that holds this block, as an index into the `packs` list of the `Manifest`,
    /// `BlobIndex` or `Packer` that owns this value.
    pub(super) pack: u32,
    pub(super) offset: u32,
    pub(super) stored_length: u32,
    pub(super) length: u32,
    /// A short hash of the block's content, used to find candidates for deduplication. It is 0 if
    /// the file consists of only this block.
    pub(super) fingerprint: u64,
}

/// Maps the hash of each file content to the blocks and packs that store it, as stated by the
/// applied batches.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct BlobIndex {
    packs: Vec<Pack>,
    blobs: HashMap<BlobId, Vec<Block>>,
    /// For each file content that is stored more than once, the locations other than the first,
    /// oldest first. The first location is in `blobs`.
    alternatives: HashMap<BlobId, Vec<Vec<Block>>>,
}

impl BlobIndex {
    /// Returns the pack of an indexed block.
    pub(super) fn pack(&self, block: &Block) -> Pack {
        self.packs[block.pack as usize]
    }

    /// Returns the pack file that holds a block of this index, or `None` if the block is stored
    /// inline in a record.
    pub(super) fn file(&self, block: &Block) -> Option<PackFile> {
        match self.pack(block) {
            Pack::File(file) => Some(file),
            Pack::Inline(_) => None,
        }
    }

    /// Returns the stored copies of the file content `id`, newest first. Each copy is a list of
    /// blocks.
    pub(super) fn locations(&self, id: &BlobId) -> impl Iterator<Item = &[Block]> + use<'_> {
        let alternatives = self.alternatives.get(id).into_iter().flatten().rev();
        alternatives.chain(self.blobs.get(id)).map(Vec::as_slice)
    }

    /// Returns the blocks of every stored copy of every file content. A block that several copies
    /// share is returned once for each of them.
    pub(super) fn blocks(&self) -> impl Iterator<Item = &Block> {
        let alternatives = self.alternatives.values().flatten();
        self.blobs.values().chain(alternatives).flatten()
    }

    /// Returns the ids of the file contents that have a stored copy.
    pub(super) fn ids(&self) -> impl Iterator<Item = &BlobId> {
        self.blobs.keys()
    }

    /// Adds blobs whose blocks refer to `packs`.
    pub(super) fn extend(&mut self, packs: Vec<Pack>, blobs: Vec<(BlobId, Vec<Block>)>) {
        let first = self.packs.len() as u32;
        self.packs.extend(packs);
        for (id, mut blocks) in blobs {
            blocks.iter_mut().for_each(|block| block.pack += first);
            let place = |block: &Block| {
                (
                    self.pack(block),
                    block.offset,
                    block.stored_length,
                    block.length,
                )
            };
            let is_same = |known: &[Block]| known.iter().map(place).eq(blocks.iter().map(place));
            if self.locations(&id).any(is_same) {
                continue;
            }
            match self.blobs.entry(id) {
                Entry::Vacant(first) => _ = first.insert(blocks),
                Entry::Occupied(_) => self.alternatives.entry(id).or_default().push(blocks),
            }
        }
    }
}

/// The most recently decrypted chunks.
#[derive(Default)]
pub(super) struct ChunkCache {
    chunks: HashMap<(Pack, u32), Vec<u8>>,
    /// The keys of `chunks`, oldest first.
    eviction_order: VecDeque<(Pack, u32)>,
}

impl ChunkCache {
    fn shrink_to(&mut self, count: usize) {
        let excess = self.eviction_order.len().saturating_sub(count);
        for oldest in self.eviction_order.drain(..excess) {
            self.chunks.remove(&oldest);
        }
    }
}

/// Reads blobs, with a bounded cache of decrypted chunks. Reuse one reader for many blobs.
pub struct BlobReader<'a> {
    pub(super) index: &'a BlobIndex,
    pub(super) replica: &'a mut Replica,
    pub(super) cache: ChunkCache,
}

impl<'a> BlobReader<'a> {
    /// Returns the replica that this reader has borrowed.
    pub fn replica(&self) -> &Replica {
        self.replica
    }

    /// Writes a blob to `out`, verifies its hash and returns its size in bytes.
    ///
    /// # Errors
    /// [`SpaceError::NotDownloaded`] or another [`SpaceError`]. The caller must discard any output.
    pub fn read(&mut self, id: &BlobId, out: &mut dyn Write) -> Result<u64, SpaceError> {
        let index = self.index;
        let mut locations = index.locations(id);
        let blocks = match (locations.next(), locations.next()) {
            _ if *id == BlobId::EMPTY => return Ok(0),
            (Some(only), None) => only,
            _ => self.intact_location(id)?,
        };
        self.read_blocks(id, blocks, out)
    }

    /// Returns the blocks of the newest copy of the file content `id` that this device can read and
    /// that matches the hash.
    pub(super) fn intact_location(&mut self, id: &BlobId) -> Result<&'a [Block], SpaceError> {
        let mut failure = SpaceError::UnknownBlob(*id);
        for blocks in self.index.locations(id) {
            match self.read_blocks(id, blocks, &mut io::sink()) {
                Ok(_) => return Ok(blocks),
                // If an earlier copy failed with `NotDownloaded`, keep that error, because
                // downloading that copy may still yield the content.
                Err(_) if matches!(failure, SpaceError::NotDownloaded) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn read_blocks(
        &mut self,
        id: &BlobId,
        blocks: &[Block],
        out: &mut dyn Write,
    ) -> Result<u64, SpaceError> {
        let mut hasher = Sha256::new();
        let size = blocks.iter().map(|block| u64::from(block.length)).sum();
        let progress = Progress::within_file(size);
        let max_cached = if blocks.len() > CACHED_CHUNKS_OF_LARGE_BLOB {
            CACHED_CHUNKS_OF_LARGE_BLOB.max(self.cache.chunks.len())
        } else {
            CACHED_CHUNKS
        };
        for block in blocks {
            let bytes = self.read_block(block)?;
            self.cache.shrink_to(max_cached);
            hasher.update(&bytes);
            out.write_all(&bytes)?;
            progress.advance(block.length.into());
        }
        if BlobId::from_bytes(hasher.finalize().into()) == *id {
            Ok(size)
        } else {
            Err(SpaceError::InvalidBlob)
        }
    }

    /// Returns the content of an indexed block.
    pub(super) fn read_block(&mut self, block: &Block) -> Result<Vec<u8>, SpaceError> {
        let stored = self.read_stored(block)?;
        let length = block.length as usize;
        if block.stored_length == block.length {
            return Ok(stored);
        }
        let inflated = decompress_to_vec_with_limit(&stored, length).ok();
        let inflated = inflated.filter(|bytes| bytes.len() == length);
        inflated.ok_or(SpaceError::InvalidBlob)
    }

    /// Returns a block's bytes after decryption, without decompressing them.
    fn read_stored(&mut self, block: &Block) -> Result<Vec<u8>, SpaceError> {
        let pack = self.index.pack(block);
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
        let cache = &mut self.cache;
        if !cache.chunks.contains_key(&key) {
            let chunk = match pack {
                Pack::File(file) => file.decrypt(self.replica, index)?,
                // A pack that is inline in a record is smaller than a chunk, so return all of it as
                // one chunk.
                Pack::Inline(id) => {
                    let record = Record::load(self.replica, id).ok().flatten();
                    record.ok_or(SpaceError::InvalidBlob)?.inline
                }
            };
            cache.shrink_to(CACHED_CHUNKS - 1);
            cache.eviction_order.push_back(key);
            cache.chunks.insert(key, chunk);
        }
        Ok(&cache.chunks[&key])
    }
}
