//! A cache of small files, which many devices request soon after the files are added. For a large
//! file, only the chunk list is cached.

use std::sync::Arc;

use backup::{FileLocation, HostBucket};
use bucket::BucketError;
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId};
use parking_lot::Mutex;

/// The size of the largest file that is cached whole: four chunks.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The estimated memory that a cache entry uses in addition to its contents, in bytes.
const ENTRY_OVERHEAD: usize = 384;

/// What the cache knows about a file. It has been verified against the file's id.
#[derive(Clone, Debug)]
pub(super) struct CachedFile {
    pub(super) list: Arc<ChunkList>,
    /// The whole file, if it is small and has been read.
    pub(super) contents: Option<Bytes>,
}

/// Caches small files, and the chunk lists of large files, for all spaces. Entries are never
/// invalidated, so callers must first check in the store that the space still has the file.
#[derive(Debug)]
pub(super) struct FileCache(Mutex<Cache<(ContentId, FileId), CachedFile>>);

impl FileCache {
    pub(super) fn new(bytes: usize) -> FileCache {
        FileCache(Mutex::new(Cache::new(bytes)))
    }

    pub(super) fn is_cacheable(size: u64) -> bool {
        size <= MAX_FILE_BYTES
    }

    pub(super) fn put(&self, space: ContentId, file: CachedFile) {
        let contents = file.contents.as_ref().map_or(0, Bytes::len);
        let weight = contents + file.list.as_bytes().len() + ENTRY_OVERHEAD;
        self.0.lock().insert((space, file.list.id()), file, weight);
    }

    pub(super) fn get(&self, location: &FileLocation) -> Option<CachedFile> {
        self.0.lock().get(&(location.space, location.file))
    }

    /// Reads a whole file of `size` bytes through the cache. `None` if it is missing or corrupt in
    /// the bucket.
    pub(super) async fn read_whole(
        &self,
        bucket: &HostBucket,
        location: &FileLocation,
        size: u64,
    ) -> Result<Option<CachedFile>, BucketError> {
        if let Some(file) = self.get(location).filter(|file| file.contents.is_some()) {
            return Ok(Some(file));
        }

        let Some(mut stream) = bucket.read_file(location, 0..size).await? else {
            return Ok(None);
        };
        // The cache measures an entry by its length, so the buffer must have no spare capacity.
        let mut buffer = BytesMut::with_capacity(size.min(MAX_FILE_BYTES) as usize);
        while let Some(bytes) = stream.try_next().await? {
            buffer.extend_from_slice(&bytes);
        }

        let list = ChunkList::from_file(&buffer).filter(|list| list.id() == location.file);
        Ok(list.map(|list| self.remember(location, list, Some(buffer.freeze()))))
    }

    /// Reads the chunk list of a file of `size` bytes through the cache. `None` if the list is
    /// missing or corrupt in the bucket.
    pub(super) async fn read_list(
        &self,
        bucket: &HostBucket,
        location: &FileLocation,
        size: u64,
    ) -> Result<Option<CachedFile>, BucketError> {
        if let Some(file) = self.get(location) {
            return Ok(Some(file));
        }
        let list = bucket.chunk_list(location, size).await?;
        Ok(list.map(|list| self.remember(location, list, None)))
    }

    fn remember(
        &self,
        location: &FileLocation,
        list: ChunkList,
        contents: Option<Bytes>,
    ) -> CachedFile {
        let list = Arc::new(list);
        let file = CachedFile { list, contents };
        self.put(location.space, file.clone());
        file
    }
}
