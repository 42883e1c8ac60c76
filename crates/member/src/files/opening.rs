//! Reading a file, or a range of it, from its chunks (05 §16.6).

use std::io::{self, Write};
use std::ops::Range;

use minca_record::files::{CHUNK, RECORD_CONTENT, chunk_count, open_record};
use thiserror::Error;

use super::{FileStore, SealedFile};

/// Why a file can't be read.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A chunk isn't there.
    #[error("chunk {0} of the file is missing")]
    Missing(u32),
    /// A chunk doesn't open: the body has another key, or the chunk was damaged on this disk.
    #[error("chunk {0} of the file cannot be decrypted with the record's key")]
    NotOpened(u32),
    /// Reading or writing failed.
    #[error("file I/O failed: {0}")]
    Io(#[from] io::Error),
}

/// How many bytes a file has once opened, by its size as stored.
pub fn content_length(size: u64) -> u64 {
    let overhead = CHUNK - RECORD_CONTENT as u64;
    size.saturating_sub(chunk_count(size).unwrap_or_default() * overhead)
}

/// The chunks that have a range of a file's content; the one of an empty file has its nothing.
pub fn chunks_of(size: u64, content: &Range<u64>) -> Range<u32> {
    let record = RECORD_CONTENT as u64;
    let count = chunk_count(size).unwrap_or_default();
    let end = content.end.div_ceil(record).clamp(1, count.max(1));
    let from = (content.start / record).min(end - 1);
    // A file has at most 8,192.
    from as u32..end as u32
}

/// Writes a range of a file's content to `out`, a chunk at a time.
///
/// # Errors
/// [`OpenError`]; what was written before stays written.
pub fn open_range(
    files: &mut dyn FileStore,
    file: &SealedFile,
    content: &Range<u64>,
    out: &mut dyn Write,
) -> Result<(), OpenError> {
    let count = chunk_count(file.named.size).unwrap_or_default();
    for index in chunks_of(file.named.size, content) {
        let chunk = files.chunk(&file.named.id, index)?;
        let chunk = chunk.ok_or(OpenError::Missing(index))?;
        let is_last = u64::from(index) + 1 == count;
        let record = open_record(&file.key, index.into(), is_last, &chunk)
            .map_err(|_| OpenError::NotOpened(index))?;
        let begins = u64::from(index) * RECORD_CONTENT as u64;
        let within = |at: u64| (at.saturating_sub(begins) as usize).min(record.len());
        let part = record.get(within(content.start)..within(content.end));
        out.write_all(part.unwrap_or_default())?;
    }
    Ok(())
}
