//! Multipart file uploads that another process can resume.

use bytes::Bytes;
use object_store::PutPayload;
use object_store::multipart::PartId;

use super::FileLocation;
use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::keys;

impl HostBucket {
    /// Starts a multipart upload. Returns its id, which any process can use to resume or abort it.
    /// The id is empty if the provider has no upload ids.
    pub async fn begin_upload(&self, location: &FileLocation) -> Result<String, BucketError> {
        let path = self.objects().path(&keys::file(location));
        let result = self.objects().store().create_multipart(&path).await;
        result.map_err(|error| BucketError::from_request(error, &path))
    }

    /// Uploads the part at the zero-based `index`. Returns the part's ETag, which is needed to
    /// complete the upload. Every part but the last must have
    /// [`FILE_PART_BYTES`](super::FILE_PART_BYTES) bytes. The part is durable on return. If a part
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
