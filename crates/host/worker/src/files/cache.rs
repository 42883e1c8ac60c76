//! A cache of small files, which many devices request soon after the files are added. For a large
//! file, only the chunk list is cached.

use std::sync::Mutex;

use backup::{FileLocation, HostBucket};
use bucket::BucketError;
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId};
use store::StoredFile;

/// The size of the largest file that is cached whole: four chunks.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The estimated memory that a cache entry uses in addition to its contents, in bytes.
const ENTRY_OVERHEAD: usize = 256;

/// Caches small files, and the chunk lists of large files, for all spaces. Entries are never
/// invalidated, so callers must first check in the store that the space still has the file.
#[derive(Debug)]
pub(crate) struct FileCache(Mutex<Cache<(ContentId, FileId), Bytes>>);

impl FileCache {
    pub(crate) fn new(bytes: usize) -> FileCache {
        FileCache(Mutex::new(Cache::new(bytes)))
    }

    pub(crate) fn is_cacheable(size: u64) -> bool {
        size <= MAX_FILE_BYTES
    }

    /// Caches a file's contents or chunk list. The caller must have verified `bytes` against the
    /// file's id.
    pub(crate) fn put(&self, space: ContentId, file: FileId, bytes: Bytes) {
        if let Ok(mut files) = self.0.lock() {
            let weight = bytes.len() + ENTRY_OVERHEAD;
            files.insert((space, file), bytes, weight);
        }
    }

    fn get(&self, space: ContentId, file: FileId) -> Option<Bytes> {
        self.0.lock().ok()?.get(&(space, file))
    }
}

/// Reads a whole file through the cache. `None` if it is missing or corrupt in the bucket.
pub(super) async fn read_cached(
    cache: &FileCache,
    bucket: &HostBucket,
    space: ContentId,
    file: &StoredFile,
) -> Result<Option<Bytes>, BucketError> {
    let id = file.file_ref.id;
    if let Some(bytes) = cache.get(space, id) {
        return Ok(Some(bytes));
    }
    let location = FileLocation {
        space,
        writer: file.writer,
        file: id,
    };
    let Some(mut stream) = bucket.read_file(&location, 0..file.file_ref.size).await? else {
        return Ok(None);
    };
    // Allocate exactly the file's size. The cache measures an entry by its length, so spare capacity in the
    // buffer would be memory that the cache does not count.
    let mut buffer = BytesMut::with_capacity(file.file_ref.size.min(MAX_FILE_BYTES) as usize);
    while let Some(bytes) = stream.try_next().await? {
        buffer.extend_from_slice(&bytes);
    }
    let bytes = buffer.freeze();
    let is_intact = ChunkList::from_file(&bytes).is_some_and(|list| list.id() == id);
    if is_intact {
        cache.put(space, id, bytes.clone());
    }
    Ok(is_intact.then_some(bytes))
}

/// Reads, through the cache, the chunk list of a file that is too large to cache whole. Returns
/// `None` if the list is missing or corrupt in the bucket.
pub(super) async fn read_list_cached(
    cache: &FileCache,
    bucket: &HostBucket,
    space: ContentId,
    file: &StoredFile,
) -> Result<Option<ChunkList>, BucketError> {
    let id = file.file_ref.id;
    let size = file.file_ref.size;
    if let Some(bytes) = cache.get(space, id) {
        return Ok(ChunkList::parse(&id, size, &bytes).ok());
    }
    let list = bucket
        .chunk_list(&FileLocation::from_stored(&space, file), size)
        .await?;
    if let Some(list) = &list {
        cache.put(space, id, Bytes::copy_from_slice(list.as_bytes()));
    }
    Ok(list)
}
