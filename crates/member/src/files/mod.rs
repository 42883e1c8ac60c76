//! Files a device holds: sealed as they are stored, with their chunk lists (05 §16.6).

mod folder;
mod memory;
mod opening;
mod sealed;
mod sealing;

#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::io;

use minca_record::files::{CHUNK, ChunkList, FileId, MAX_FILE_SIZE, chunk_len};
use minca_record::hash::sha256;
use thiserror::Error;

pub use folder::FolderFiles;
pub use memory::MemoryFiles;
pub use opening::{OpenError, chunks_of, content_length, open_range};
pub use sealed::{SealedFile, entry};
pub use sealing::seal_into;

use crate::randomness::RandomnessError;

/// Why a file can't be added.
#[derive(Debug, Error)]
pub enum FileError {
    /// It is longer than a file may be.
    #[error("the encrypted file exceeds {MAX_FILE_SIZE} bytes")]
    TooLarge,
    /// It couldn't be read, or not be put where files are.
    #[error("file I/O failed: {0}")]
    Io(#[from] io::Error),
    /// There were no random bytes.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// Where a device has the files of one space. Files may be there in part; a chunk is there whole
/// or not at all.
pub trait FileStore: Debug + Send {
    /// Adds a file by its chunks as stored, in order: all but the last have [`CHUNK`] bytes.
    ///
    /// # Errors
    /// [`FileError::TooLarge`], [`FileError::Io`]; the file isn't there then.
    fn add(
        &mut self,
        chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> Result<ChunkList, FileError>;

    /// Gets ready for chunks of a file. Those that are there stay.
    ///
    /// # Errors
    /// The list couldn't be kept.
    fn begin(&mut self, list: &ChunkList) -> io::Result<()>;

    /// The chunk list of a file that was added or begun.
    ///
    /// # Errors
    /// It couldn't be read.
    fn list(&self, file: &FileId) -> io::Result<Option<ChunkList>>;

    /// Whether all chunks of a file are there.
    fn is_whole(&self, file: &FileId) -> bool;

    /// Whether a chunk is there. After a restart it is read to find out, the first time.
    ///
    /// # Errors
    /// It couldn't be read.
    fn has(&mut self, file: &FileId, index: u32) -> io::Result<bool>;

    /// Puts a chunk of a file that was begun, checked to be the file's.
    ///
    /// # Errors
    /// It couldn't be put there, or the file wasn't begun.
    fn put(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()>;

    /// A chunk, if it is there.
    ///
    /// # Errors
    /// It couldn't be read.
    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>>;

    /// The files of which anything is there.
    ///
    /// # Errors
    /// They couldn't be listed.
    fn files(&self) -> io::Result<Vec<FileId>>;

    /// Removes what is there of a file.
    ///
    /// # Errors
    /// It couldn't be removed.
    fn remove(&mut self, file: &FileId) -> io::Result<()>;
}

/// Takes the chunks of a file as they come, and gives its chunk list at the end.
#[derive(Debug, Default)]
struct Listing {
    size: u64,
    digests: Vec<u8>,
}

impl Listing {
    fn take(&mut self, chunk: &[u8]) -> Result<(), FileError> {
        self.size += chunk.len() as u64;
        if self.size > MAX_FILE_SIZE {
            return Err(FileError::TooLarge);
        }
        self.digests.extend(sha256(chunk));
        Ok(())
    }

    fn end(self) -> Result<ChunkList, FileError> {
        // None where the chunks weren't cut as a file's are.
        let cut = "every chunk except the last must be 256 KiB";
        ChunkList::of_digests(self.size, self.digests)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, cut).into())
    }
}

/// Where a chunk begins in its file, and how many bytes it has; `None` where there is none.
fn place_of(list: &ChunkList, index: u32) -> Option<(u64, usize)> {
    let length = chunk_len(list.size(), u64::from(index))?;
    Some((u64::from(index) * CHUNK, usize::try_from(length).ok()?))
}

/// The error where a chunk comes for a file that wasn't begun.
fn not_begun() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        "the file is no longer stored on this device",
    )
}
