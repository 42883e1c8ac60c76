//! Multipart file uploads that another process can resume.

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use minca_record::files::{CHUNK_SIZE, ChunkList};
use object_store::PutPayload;
use object_store::multipart::PartId;

use super::{FILE_PART_BYTES, FileLocation};
use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::keys;

impl HostBucket {
    /// Uploads a whole file from its `chunks`, one part at a time, and then its chunk list. Returns
    /// `false`, and stores nothing, if a chunk does not match the list.
    pub(crate) async fn put_checked_file<E: From<BucketError>>(
        &self,
        location: &FileLocation,
        list: &ChunkList,
        mut chunks: impl Stream<Item = Result<Vec<u8>, E>> + Unpin,
    ) -> Result<bool, E> {
        if list.size() <= FILE_PART_BYTES {
            let Some(part) = read_part(&mut chunks, list, 0).await? else {
                return Ok(false);
            };
            self.put_file(location, part).await?;
        } else {
            let upload = self.begin_upload(location).await?;
            match self.put_parts(location, &upload, list, &mut chunks).await {
                Ok(true) => {}
                failure => {
                    // Ignore a failure to abort the upload. It probably has the same cause as the
                    // upload's own failure, which is the one to report.
                    let _ = self.abort_upload(location, &upload).await;
                    return failure;
                }
            }
        }

        self.put_chunk_list(location, list).await?;
        Ok(true)
    }

    async fn put_parts<E: From<BucketError>>(
        &self,
        location: &FileLocation,
        upload: &str,
        list: &ChunkList,
        chunks: &mut (impl Stream<Item = Result<Vec<u8>, E>> + Unpin),
    ) -> Result<bool, E> {
        let mut tags = Vec::new();
        for index in 0..list.size().div_ceil(FILE_PART_BYTES) {
            let Some(part) = read_part(chunks, list, index).await? else {
                return Ok(false);
            };
            let index = u32::try_from(index).map_err(|_| BucketError::UploadNotFound)?;
            tags.push(self.upload_part(location, upload, index, part).await?);
        }

        self.complete_upload(location, upload, tags).await?;
        Ok(true)
    }

    /// Starts a multipart upload. Returns its id, which any process can use to resume or abort it.
    /// The id is empty if the provider has no upload ids.
    pub async fn begin_upload(&self, location: &FileLocation) -> Result<String, BucketError> {
        let path = self.objects().path(&keys::file(location));
        let result = self.objects().store().create_multipart(&path).await;
        result.map_err(|error| BucketError::from_request(error, &path))
    }

    /// Uploads the part at the zero-based `index`. Returns the part's ETag, which is needed to
    /// complete the upload. Every part but the last must have
    /// [`FILE_PART_BYTES`] bytes. The part is durable on return. If a part
    /// is uploaded again, only its latest ETag is valid.
    ///
    /// # Errors
    /// [`BucketError::UploadNotFound`] if the upload must be restarted, or another [`BucketError`].
    pub async fn upload_part(
        &self,
        location: &FileLocation,
        upload_id: &str,
        index: u32,
        bytes: Vec<Bytes>,
    ) -> Result<String, BucketError> {
        let path = self.objects().path(&keys::file(location));
        let upload_id = upload_id.to_owned();
        let bytes: PutPayload = bytes.into_iter().collect();
        let put = self
            .objects()
            .store()
            .put_part(&path, &upload_id, index as usize, bytes);
        match put.await {
            Ok(part) => Ok(part.content_id),
            Err(error) => Err(BucketError::from_upload(error, &path)),
        }
    }

    /// Assembles the file from its uploaded parts. `parts` has the ETags that `upload_part`
    /// returned, in order. Safe to retry after a failure, whether or not the failed call took
    /// effect.
    ///
    /// # Errors
    /// [`BucketError::UploadNotFound`] if the upload must be restarted, or another [`BucketError`].
    pub async fn complete_upload(
        &self,
        location: &FileLocation,
        upload_id: &str,
        parts: Vec<String>,
    ) -> Result<(), BucketError> {
        let path = self.objects().path(&keys::file(location));
        let upload_id = upload_id.to_owned();
        let parts = parts.into_iter().map(|content_id| PartId { content_id });
        let completed =
            self.objects()
                .store()
                .complete_multipart(&path, &upload_id, parts.collect());
        let Err(error) = completed.await else {
            return Ok(());
        };
        // The request may have failed only because an earlier attempt already completed the upload.
        // Providers report that case in different ways, so check whether the file's object exists.
        // Verify the object's content too, because an older, damaged object may have the same key.
        // The verification reads the whole file, but is rarely needed.
        match self.is_file_intact(location).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(BucketError::from_upload(error, &path)),
            Err(error) => Err(error),
        }
    }

    /// Aborts an upload and discards its parts. Succeeds if the upload no longer exists.
    pub async fn abort_upload(
        &self,
        location: &FileLocation,
        upload_id: &str,
    ) -> Result<(), BucketError> {
        let path = self.objects().path(&keys::file(location));
        let result = self
            .objects()
            .store()
            .abort_multipart(&path, &upload_id.to_owned())
            .await;
        match result.map_err(|error| BucketError::from_upload(error, &path)) {
            Err(BucketError::UploadNotFound) => Ok(()),
            result => result,
        }
    }
}

/// Reads the next chunks, which form the part at `index`. Returns `None` if one does not match
/// `list`.
async fn read_part<E>(
    chunks: &mut (impl Stream<Item = Result<Vec<u8>, E>> + Unpin),
    list: &ChunkList,
    index: u64,
) -> Result<Option<Vec<Bytes>>, E> {
    let chunks_per_part = FILE_PART_BYTES / CHUNK_SIZE;
    let first = index * chunks_per_part;
    let mut part = Vec::new();
    for number in first..list.chunk_count().min(first + chunks_per_part) {
        match chunks.try_next().await? {
            Some(chunk) if list.matches_chunk(number, &chunk) => part.push(Bytes::from(chunk)),
            _ => return Ok(None),
        }
    }
    Ok(Some(part))
}
