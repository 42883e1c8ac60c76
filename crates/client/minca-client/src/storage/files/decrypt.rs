//! Decrypts a file, or a byte range of it, from its stored chunks (05 §16.6).

use std::io::{self, Write};
use std::ops::Range;

use minca_record::files::{CHUNK_SIZE, RECORD_CONTENT_SIZE, chunk_count, open_record};
use thiserror::Error;

use super::{FileStore, SealedFile};

/// An error reading a file.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A chunk is not stored locally.
    #[error("chunk {0} of the file is missing")]
    Missing(u32),
    /// A chunk failed to decrypt, because the file key in the version's body is wrong or the local
    /// copy is corrupt.
    #[error("chunk {0} of the file cannot be decrypted with the record's key")]
    Decrypt(u32),
    /// Reading or writing failed.
    #[error("file I/O failed: {0}")]
    Io(#[from] io::Error),
}

/// Returns the plaintext length of a file whose encrypted size is `size`.
pub fn content_length(size: u64) -> u64 {
    let overhead = CHUNK_SIZE - RECORD_CONTENT_SIZE as u64;
    size.saturating_sub(chunk_count(size).unwrap_or_default() * overhead)
}

/// Returns the indices of the chunks that cover a plaintext range. An empty file still has one
/// chunk.
pub fn chunks_for_range(size: u64, content: &Range<u64>) -> Range<u32> {
    let record = RECORD_CONTENT_SIZE as u64;
    let count = chunk_count(size).unwrap_or_default();
    let end = content.end.div_ceil(record).clamp(1, count.max(1));
    let from = (content.start / record).min(end - 1);
    // A file has at most 8,192 chunks, so the casts are lossless.
    from as u32..end as u32
}

/// Decrypts a plaintext range into `out`, one chunk at a time.
///
/// # Errors
/// [`OpenError`]. Part of the range may already have been written.
pub(crate) fn open_range(
    files: &mut dyn FileStore,
    file: &SealedFile,
    content: &Range<u64>,
    out: &mut dyn Write,
) -> Result<(), OpenError> {
    let count = chunk_count(file.reference.size).unwrap_or_default();
    for index in chunks_for_range(file.reference.size, content) {
        let chunk = files.chunk(&file.reference.id, index)?;
        let chunk = chunk.ok_or(OpenError::Missing(index))?;
        let is_last = u64::from(index) + 1 == count;
        let record = open_record(&file.key, index.into(), is_last, &chunk)
            .map_err(|_| OpenError::Decrypt(index))?;
        let chunk_start = u64::from(index) * RECORD_CONTENT_SIZE as u64;
        let to_chunk_offset =
            |offset: u64| (offset.saturating_sub(chunk_start) as usize).min(record.len());
        let part = record.get(to_chunk_offset(content.start)..to_chunk_offset(content.end));
        out.write_all(part.unwrap_or_default())?;
    }
    Ok(())
}
