//! Reads files and chunk lists from the bucket, and verifies file content.

use std::ops::Range;

use bucket::Failure;
use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use minca_record::files::{CHUNK_SIZE, ChunkList, MAX_FILE_SIZE};
use minca_record::hash::sha256;
use object_store::{GetOptions, GetRange};

use super::FileLocation;
use crate::error::BucketError;
use crate::host_bucket::{HostBucket, READ_ATTEMPTS, ReadOutcome};
use crate::keys;

/// The size in bytes of the chunk list of the largest possible file.
pub(crate) const MAX_CHUNK_LIST_BYTES: u64 = MAX_FILE_SIZE / CHUNK_SIZE * 32;

/// The number of bytes that one request reads during a scan of a whole file. A larger value needs
/// fewer requests, but makes it more expensive to reread a range that arrived corrupt.
pub(crate) const SCAN_RANGE_BYTES: u64 = 64 * CHUNK_SIZE;

impl HostBucket {
    /// Reads a file's chunk list. Returns `None` if it is missing, or does not match the file's id
    /// and `size` after retries.
    pub async fn chunk_list(
        &self,
        location: &FileLocation,
        size: u64,
    ) -> Result<Option<ChunkList>, BucketError> {
        let key = keys::chunk_list(location);
        let parse = |bytes: Bytes| ChunkList::parse(&location.file, size, &bytes).ok();
        match self
            .objects()
            .get_parsed(&key, MAX_CHUNK_LIST_BYTES, parse)
            .await?
        {
            ReadOutcome::Valid(list) => Ok(Some(list)),
            ReadOutcome::Missing | ReadOutcome::Corrupt => Ok(None),
        }
    }

    /// Streams a non-empty range of a file with a single request. The caller must verify the
    /// chunks. Returns `None` if the object is missing or too short.
    ///
    /// # Errors
    /// [`BucketError`], either immediately or from the stream.
    pub async fn read_file(
        &self,
        location: &FileLocation,
        range: Range<u64>,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, BucketError>>>, BucketError> {
        let path = self.objects().path(&keys::file(location));
        let options = GetOptions {
            range: Some(GetRange::Bounded(range.clone())),
            ..GetOptions::default()
        };
        let error = match self.objects().store().get_opts(&path, options).await {
            Ok(found) if found.range == range => {
                let bytes = found.into_stream();
                let bytes = bytes.map_err(move |error| BucketError::from_request(error, &path));
                return Ok(Some(bytes.boxed()));
            }
            Ok(_) => {
                let cause = "the response does not match the requested range";
                BucketError::Unavailable(Failure::new(path.to_string(), cause.to_owned()))
            }
            Err(error) => BucketError::from_request(error, &path),
        };
        // The request may have failed because the object is shorter than the range. Providers
        // report that case in different ways, so check the object's size.
        match self.file_size(location).await {
            Ok(size) if size.is_none_or(|size| size < range.end) => Ok(None),
            _ => Err(error),
        }
    }

    /// The size of a file's object in bytes; `None` if it does not exist.
    pub(crate) async fn file_size(
        &self,
        location: &FileLocation,
    ) -> Result<Option<u64>, BucketError> {
        let found = self.objects().head(&keys::file(location)).await?;
        Ok(found.map(|meta| meta.size))
    }

    /// Recomputes a file's chunk list from its content. Returns `None` if the content is
    /// incomplete, or does not match the file id after retries.
    pub(crate) async fn compute_chunk_list(
        &self,
        location: &FileLocation,
        size: u64,
    ) -> Result<Option<ChunkList>, BucketError> {
        for _ in 0..READ_ATTEMPTS {
            let Some(digests) = self.chunk_digests(location, 0..size).await? else {
                return Ok(None);
            };
            if let Ok(list) = ChunkList::parse(&location.file, size, &digests) {
                return Ok(Some(list));
            }
        }
        Ok(None)
    }

    /// Whether the object contains the complete, correct file.
    pub(super) async fn is_file_intact(
        &self,
        location: &FileLocation,
    ) -> Result<bool, BucketError> {
        match self.file_size(location).await? {
            Some(size) => Ok(self.compute_chunk_list(location, size).await?.is_some()),
            None => Ok(false),
        }
    }

    /// The concatenated hashes of the chunks in `range`, which is in bytes and must start at a
    /// chunk boundary. Returns `None` if the object is missing or too short. Buffers one chunk at a
    /// time.
    pub(crate) async fn chunk_digests(
        &self,
        location: &FileLocation,
        range: Range<u64>,
    ) -> Result<Option<Vec<u8>>, BucketError> {
        let mut digests = Vec::new();
        let visit = |chunk: &[u8]| digests.extend(sha256(chunk));
        let is_found = self.for_each_chunk(location, range, visit).await?;
        Ok(is_found.then_some(digests))
    }

    /// Reads the chunks in `range`, which is in bytes and must consist of whole chunks. Returns
    /// `None` if the object is missing or too short, or a chunk does not match `list`.
    pub async fn verified_chunks(
        &self,
        location: &FileLocation,
        list: &ChunkList,
        range: Range<u64>,
    ) -> Result<Option<Vec<Vec<u8>>>, BucketError> {
        let first = range.start / CHUNK_SIZE;
        let end = range.end.div_ceil(CHUNK_SIZE);
        let mut chunks = Vec::new();
        let mut index = first;
        let visit = |chunk: &[u8]| {
            if list.matches_chunk(index, chunk) {
                chunks.push(chunk.to_vec());
            }
            index += 1;
        };
        self.for_each_chunk(location, range, visit).await?;
        Ok((first + chunks.len() as u64 == end).then_some(chunks))
    }

    /// Calls `visit` with each chunk in the byte `range` of a file. Returns false if the object is
    /// missing or too short.
    async fn for_each_chunk(
        &self,
        location: &FileLocation,
        range: Range<u64>,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<bool, BucketError> {
        let Some(mut bytes) = self.read_file(location, range).await? else {
            return Ok(false);
        };
        let mut chunk = BytesMut::new();
        while let Some(piece) = bytes.try_next().await? {
            chunk.extend_from_slice(&piece);
            while chunk.len() as u64 >= CHUNK_SIZE {
                visit(&chunk.split_to(CHUNK_SIZE as usize));
            }
        }
        if !chunk.is_empty() {
            visit(&chunk);
        }
        Ok(true)
    }
}
