//! Reading files, and what vouches for them.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use minca_record::files::{CHUNK, ChunkList, MAX_FILE_SIZE};
use minca_record::hash::sha256;
use object_store::{GetOptions, GetRange, ObjectStoreExt};

use super::FilePlace;
use crate::bucket::{Bucket, READS};
use crate::error::BucketError;
use crate::keys;

/// Bytes of the longest chunk list.
pub(crate) const MOST_LIST_BYTES: u64 = MAX_FILE_SIZE / CHUNK * 32;

/// Bytes of a file read by one request by whoever goes through all of it: few requests, and little
/// to read again where something comes damaged.
pub(crate) const STRETCH: u64 = 64 * CHUNK;

impl Bucket {
    /// The chunk list beside a file, if it is the list of the file with that id and size. `None`
    /// where it is missing, or another's however often it is read.
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn chunk_list(
        &self,
        place: &FilePlace,
        size: u64,
    ) -> Result<Option<ChunkList>, BucketError> {
        let key = keys::chunk_list(place);
        for _ in 0..READS {
            let bytes = match self.get(&key, MOST_LIST_BYTES).await {
                Ok(bytes) => bytes,
                Err(BucketError::NotFound) => return Ok(None),
                Err(error) => return Err(error),
            };
            let list = bytes.and_then(|bytes| ChunkList::read(&place.file, size, &bytes).ok());
            if list.is_some() {
                return Ok(list);
            }
        }
        Ok(None)
    }

    /// Bytes of a file, by one request however many they are, as they come: whoever reads checks
    /// each chunk. `None` where the bucket hasn't all of them. `range` is not empty.
    ///
    /// # Errors
    /// [`BucketError`], at once or in between.
    pub async fn read_file(
        &self,
        place: &FilePlace,
        range: Range<u64>,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, BucketError>>>, BucketError> {
        let path = self.path(&keys::file(place));
        let options = GetOptions {
            range: Some(GetRange::Bounded(range.clone())),
            ..GetOptions::default()
        };
        let error = match self.store().get_opts(&path, options).await {
            Ok(found) if found.range == range => {
                let bytes = found.into_stream();
                let bytes = bytes.map_err(move |error| BucketError::of(error, &path));
                return Ok(Some(bytes.boxed()));
            }
            Ok(_) => {
                BucketError::Unavailable("the response does not match the requested range".into())
            }
            Err(error) => BucketError::of(error, &path),
        };
        // Each vendor refuses in words of its own what is beyond an object's end.
        match self.file_size(place).await {
            Ok(size) if size.is_none_or(|size| size < range.end) => Ok(None),
            _ => Err(error),
        }
    }

    /// How many bytes the object of a file has; `None` if there is none.
    pub(crate) async fn file_size(&self, place: &FilePlace) -> Result<Option<u64>, BucketError> {
        let path = self.path(&keys::file(place));
        let found = self.store().head(&path).await;
        match found.map_err(|error| BucketError::of(error, &path)) {
            Ok(meta) => Ok(Some(meta.size)),
            Err(BucketError::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The chunk list of a file by its bytes in the bucket; `None` where they aren't the file's,
    /// however often they are read.
    pub(crate) async fn made_list(
        &self,
        place: &FilePlace,
        size: u64,
    ) -> Result<Option<ChunkList>, BucketError> {
        for _ in 0..READS {
            let Some(digests) = self.digests(place, 0..size).await? else {
                return Ok(None);
            };
            if let Ok(list) = ChunkList::read(&place.file, size, &digests) {
                return Ok(Some(list));
            }
        }
        Ok(None)
    }

    /// Whether the object of a file is all of that file.
    pub(super) async fn is_whole(&self, place: &FilePlace) -> Result<bool, BucketError> {
        match self.file_size(place).await? {
            Some(size) => Ok(self.made_list(place, size).await?.is_some()),
            None => Ok(false),
        }
    }

    /// The hashes of chunks of a file as they are in the bucket, one after the other; `None`
    /// where the bucket hasn't all of them. `range` is in bytes, and begins where a chunk does.
    /// One chunk is in memory at a time.
    pub(crate) async fn digests(
        &self,
        place: &FilePlace,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, BucketError> {
        let Some(mut bytes) = self.read_file(place, range).await? else {
            return Ok(None);
        };
        let mut digests = Vec::new();
        let mut chunk = BytesMut::new();
        while let Some(piece) = bytes.try_next().await? {
            chunk.extend_from_slice(&piece);
            while chunk.len() as u64 >= CHUNK {
                digests.extend(sha256(&chunk.split_to(CHUNK as usize)));
            }
        }
        if !chunk.is_empty() {
            digests.extend(sha256(&chunk));
        }
        Ok(Some(digests))
    }
}
