//! File ids, chunk sizes and chunk lists (05 §16.6).

use crate::crypto::hash::{sha256, sha256_of_parts};
use crate::encoding::hex;

/// Size of a chunk, in bytes (256 KiB). Each chunk is one RFC 8188 record.
pub const CHUNK_SIZE: u64 = 262_144;

/// Maximum stored size of a file, in bytes.
pub const MAX_FILE_SIZE: u64 = 1 << 31;

/// Maximum number of chunks in a file.
pub const MAX_FILE_CHUNKS: u64 = MAX_FILE_SIZE / CHUNK_SIZE;

pub(super) const DIGEST_LEN: usize = 32;

/// A file's id: the SHA-256 of its size and its chunk list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId([u8; DIGEST_LEN]);

impl FileId {
    /// Parses 64 lowercase hex characters.
    pub fn parse(text: &str) -> Option<FileId> {
        hex::decode_exact::<DIGEST_LEN>(text).map(FileId)
    }

    /// Wraps a raw digest.
    pub fn from_bytes(bytes: [u8; DIGEST_LEN]) -> FileId {
        FileId(bytes)
    }

    /// The raw digest.
    pub fn as_bytes(&self) -> &[u8; DIGEST_LEN] {
        &self.0
    }

    fn compute(size: u64, list: &[u8]) -> FileId {
        FileId(sha256_of_parts(&[&size.to_be_bytes(), list]))
    }

    /// Whether this id belongs to a single-chunk file with the given size and SHA-256. Such a file
    /// can be verified without its chunk list.
    pub fn matches_single_chunk(&self, size: u64, digest: &[u8; DIGEST_LEN]) -> bool {
        chunk_count(size) == Some(1) && FileId::compute(size, digest) == *self
    }
}

impl std::fmt::Display for FileId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl std::fmt::Debug for FileId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "FileId({self})")
    }
}

/// The number of chunks in a file of `size` bytes, or `None` if the size is out of range.
pub fn chunk_count(size: u64) -> Option<u64> {
    (1..=MAX_FILE_SIZE)
        .contains(&size)
        .then(|| size.div_ceil(CHUNK_SIZE))
}

/// The length in bytes of chunk `index` in a file of `size` bytes, or `None` if there is no such
/// chunk.
pub fn chunk_len(size: u64, index: u64) -> Option<u64> {
    let count = chunk_count(size)?;
    if index >= count {
        return None;
    }
    Some(if index == count - 1 {
        size - index * CHUNK_SIZE
    } else {
        CHUNK_SIZE
    })
}

/// The chunk list of a file: the SHA-256 of each chunk, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkList {
    /// Cached, because it is needed for every incoming chunk.
    id: FileId,
    size: u64,
    digests: Vec<u8>,
}

impl ChunkList {
    /// Computes the chunk list of a file's stored bytes. Returns `None` if the file is empty or too
    /// large.
    pub fn from_file(stored: &[u8]) -> Option<ChunkList> {
        let size = u64::try_from(stored.len()).ok()?;
        let digests = stored
            .chunks(CHUNK_SIZE as usize)
            .flat_map(sha256)
            .collect();
        ChunkList::from_digests(size, digests)
    }

    /// Builds a chunk list from concatenated SHA-256 digests. Returns `None` if `size` is out of
    /// range or does not match the number of digests.
    pub fn from_digests(size: u64, digests: Vec<u8>) -> Option<ChunkList> {
        let has_length = digests.len() as u64 == chunk_count(size)? * DIGEST_LEN as u64;
        has_length.then(|| ChunkList {
            id: FileId::compute(size, &digests),
            size,
            digests,
        })
    }

    /// Parses a chunk list and verifies that it belongs to the file `id` of `size` bytes.
    ///
    /// # Errors
    /// Returns [`ChunkListError`]. The error does not show which peer is at fault, so the caller
    /// should try another source.
    pub fn parse(id: &FileId, size: u64, list: &[u8]) -> Result<ChunkList, ChunkListError> {
        let count = chunk_count(size).ok_or(ChunkListError::Size(size))?;
        if list.len() as u64 != count * DIGEST_LEN as u64 {
            return Err(ChunkListError::Length {
                chunks: count,
                bytes: list.len(),
            });
        }
        if FileId::compute(size, list) != *id {
            return Err(ChunkListError::IdMismatch);
        }
        Ok(ChunkList {
            id: *id,
            size,
            digests: list.to_vec(),
        })
    }

    /// The file's id.
    pub fn id(&self) -> FileId {
        self.id
    }

    /// The file's stored size, in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The concatenated digests, 32 bytes per chunk.
    pub fn as_bytes(&self) -> &[u8] {
        &self.digests
    }

    /// The number of chunks.
    pub fn chunk_count(&self) -> u64 {
        self.size.div_ceil(CHUNK_SIZE)
    }

    /// Whether `chunk` has the expected length and hash for `index`.
    pub fn matches_chunk(&self, index: u64, chunk: &[u8]) -> bool {
        self.matches_digest(index, chunk.len() as u64, &sha256(chunk))
    }

    /// Whether the chunk at `index` has this length and this SHA-256.
    pub fn matches_digest(&self, index: u64, length: u64, digest: &[u8; DIGEST_LEN]) -> bool {
        let listed = usize::try_from(index)
            .ok()
            .and_then(|i| self.digests.chunks(DIGEST_LEN).nth(i));
        chunk_len(self.size, index) == Some(length) && listed == Some(digest)
    }
}

/// Why a chunk list is invalid for a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChunkListError {
    /// The file size is out of range.
    #[error("expected a file size of 1 to {MAX_FILE_SIZE} bytes, got {0}")]
    Size(u64),
    /// The list does not have exactly one digest per chunk.
    #[error("expected 32 bytes for each of {chunks} chunks, got {bytes} bytes in total")]
    Length {
        /// The expected number of chunks.
        chunks: u64,
        /// The length of the list received.
        bytes: usize,
    },
    /// The list does not hash to the file id.
    #[error("the chunk list does not match the file id")]
    IdMismatch,
}
