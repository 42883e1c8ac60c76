//! Small files in memory, which many devices ask for one after another once somebody added them.

use std::sync::Mutex;

use bucket::{BucketError, FilePlace};
use bytes::{Bytes, BytesMut};
use engine::Remembered;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId};
use store::KeptFile;

use crate::shared::Shared;

/// A file of up to four chunks is read whole and remembered.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// What a remembered file takes beside its bytes.
const ENTRY_OVERHEAD: usize = 256;

/// Small files of all spaces, those asked for lately. Nobody gets one from here of which the
/// space's store didn't say just now that the space has it.
#[derive(Debug)]
pub(crate) struct FileCache(Mutex<Remembered<(ContentId, FileId), Bytes>>);

impl FileCache {
    /// Of at most so many bytes together.
    pub(crate) fn new(bytes: usize) -> FileCache {
        FileCache(Mutex::new(Remembered::new(bytes)))
    }

    /// Whether a file of this size is read whole.
    pub(crate) fn is_cacheable(size: u64) -> bool {
        size <= MAX_FILE_BYTES
    }

    /// Remembers a file that is whole and good.
    pub(crate) fn put(&self, space: ContentId, file: FileId, bytes: Bytes) {
        if let Ok(mut files) = self.0.lock() {
            let weight = bytes.len() + ENTRY_OVERHEAD;
            files.put((space, file), bytes, weight);
        }
    }

    fn get(&self, space: ContentId, file: FileId) -> Option<Bytes> {
        self.0.lock().ok()?.get(&(space, file))
    }
}

/// All bytes of a small file that a space has; `None` where the bucket hasn't them as they were.
///
/// # Errors
/// The bucket's.
pub(super) async fn read_cached(
    shared: &Shared,
    space: ContentId,
    file: &KeptFile,
) -> Result<Option<Bytes>, BucketError> {
    let id = file.named.id;
    if let Some(bytes) = shared.file_cache.get(space, id) {
        return Ok(Some(bytes));
    }
    let location = FilePlace {
        space,
        writer: file.writer,
        file: id,
    };
    let Some(mut stream) = shared
        .bucket
        .read_file(&location, 0..file.named.size)
        .await?
    else {
        return Ok(None);
    };
    let mut buffer = BytesMut::new();
    while let Some(bytes) = stream.try_next().await? {
        buffer.extend_from_slice(&bytes);
    }
    let bytes = buffer.freeze();
    let is_intact = ChunkList::of_file(&bytes).is_some_and(|list| list.id() == id);
    if is_intact {
        shared.file_cache.put(space, id, bytes.clone());
    }
    Ok(is_intact.then_some(bytes))
}
