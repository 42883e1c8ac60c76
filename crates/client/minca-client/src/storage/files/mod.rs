//! Local storage of encrypted files and their chunk lists (05 §16.6).

mod cached;
mod decrypt;
mod disk;
mod encrypt;
mod memory;
mod mirrored;
mod sealed_file;

#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, MAX_FILE_SIZE, chunk_len};
use minca_record::hash::sha256;
use thiserror::Error;

pub(crate) use cached::MirroredFileStore;
pub(crate) use decrypt::open_range;
pub use decrypt::{OpenError, chunks_for_range, content_length};
pub use disk::DiskFileStore;
pub(crate) use encrypt::seal_into;
pub(crate) use memory::MemoryFileStore;
pub(crate) use mirrored::FileMirror;
pub use sealed_file::{SealedFile, files_entry};

use crate::model::identity::randomness::RandomnessError;

/// An error adding a file.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FileError {
    /// The file exceeds the maximum size.
    #[error("the encrypted file exceeds {MAX_FILE_SIZE} bytes")]
    TooLarge,
    /// Reading the input or writing to the store failed.
    #[error("file I/O failed: {0}")]
    Io(#[from] io::Error),
    /// Generating the file key failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// Adds a file from its encrypted chunks, in order. All but the last must be [`CHUNK_SIZE`] bytes
/// long. After an error, the file is not added.
pub type FileAdder =
    Box<dyn FnOnce(&mut dyn Iterator<Item = io::Result<Vec<u8>>>) -> Result<ChunkList, FileError>>;

/// Storage for the files of one space. A file may be incomplete, but each chunk is either complete
/// or absent.
pub trait FileStore: Debug + Send {
    /// Returns a function that adds one file. It does not borrow the store, because its source may
    /// be slow.
    fn adder(&self) -> FileAdder;

    /// Prepares to receive a file's chunks. Chunks that are already stored are kept.
    ///
    /// # Errors
    /// The store cannot be written.
    fn begin(&mut self, list: &ChunkList) -> io::Result<()>;

    /// Returns the chunk list of a file that was added or begun.
    ///
    /// # Errors
    /// The store cannot be read.
    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>>;

    /// Returns whether every chunk of a file is stored.
    fn is_complete(&self, file: &FileId) -> bool;

    /// Returns whether a file is incomplete because a read found its copy damaged.
    fn is_damaged(&self, _file: &FileId) -> bool {
        false
    }

    /// Like [`is_complete`](FileStore::is_complete), but first verifies the data folder's copy. If
    /// that copy is damaged or missing, this takes the intact chunks from the mirrors.
    ///
    /// # Errors
    /// The store cannot be read or written.
    fn ensure_local(&mut self, file: &FileId) -> io::Result<bool> {
        Ok(self.is_complete(file))
    }

    /// Returns whether a chunk is stored. A chunk of a complete file may be verified only when it
    /// is read.
    ///
    /// # Errors
    /// The store cannot be read.
    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool>;

    /// Stores a chunk, which the caller must have verified against the chunk list.
    ///
    /// # Errors
    /// Fails on an I/O error, or if [`begin`](FileStore::begin) was not called for the file.
    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()>;

    /// Returns a chunk if it is stored.
    ///
    /// # Errors
    /// The store cannot be read.
    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>>;

    /// Returns a chunk if it is stored and matches `list`.
    ///
    /// # Errors
    /// The store cannot be read.
    fn verified_chunk(&mut self, list: &ChunkList, index: u32) -> io::Result<Option<Vec<u8>>> {
        let chunk = self.chunk(&list.id(), index)?;
        Ok(chunk.filter(|chunk| list.matches_chunk(index.into(), chunk)))
    }

    /// Returns the path of a complete, durable file whose chunks were all hashed since the store
    /// was opened. The store never changes that file, so the caller can link it instead of copying.
    fn fresh_path(&self, _file: &FileId) -> Option<PathBuf> {
        None
    }

    /// Returns the ids of all complete and incomplete files.
    ///
    /// # Errors
    /// The store cannot be read.
    fn file_ids(&self) -> io::Result<Vec<FileId>>;

    /// Removes a complete or incomplete file.
    ///
    /// # Errors
    /// The store cannot be written.
    fn remove(&mut self, file: &FileId) -> io::Result<()>;
}

/// Builds a file's chunk list by hashing its chunks in order.
#[derive(Debug, Default)]
struct ChunkListBuilder {
    size: u64,
    digests: Vec<u8>,
}

impl ChunkListBuilder {
    fn push(&mut self, chunk: &[u8]) -> Result<(), FileError> {
        self.size += chunk.len() as u64;
        if self.size > MAX_FILE_SIZE {
            return Err(FileError::TooLarge);
        }
        self.digests.extend(sha256(chunk));
        Ok(())
    }

    fn finish(self) -> Result<ChunkList, FileError> {
        let message = "every chunk except the last must be 256 KiB";
        ChunkList::from_digests(self.size, self.digests)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, message).into())
    }
}

pub(crate) fn chunk_indexes(list: &ChunkList) -> impl Iterator<Item = u32> {
    (0..).take_while(|index| u64::from(*index) < list.chunk_count())
}

/// Returns a chunk's `(offset, length)` in its file, or `None` if the index is out of range.
fn chunk_span(list: &ChunkList, index: u32) -> Option<(u64, usize)> {
    let length = chunk_len(list.size(), u64::from(index))?;
    Some((u64::from(index) * CHUNK_SIZE, usize::try_from(length).ok()?))
}

/// The error for a chunk whose file was never begun or has been removed.
fn unknown_file_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        "the file is no longer stored on this device",
    )
}
