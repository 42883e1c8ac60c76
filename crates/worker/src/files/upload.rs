//! Uploads files to the bucket, one part at a time.
//!
//! A part is recorded in the store after it reaches the bucket, so any worker can resume an upload
//! without fetching recorded parts again. The file and its store writer are recorded before the
//! first byte is uploaded, so a crash leaves no object that garbage collection cannot find.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use backon::Retryable;
use bucket::{Bucket, BucketError, FILE_PART, FilePlace, FlushError, store_writer};
use bytes::Bytes;
use engine::{FileKept, StoreFailure};
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, NamedFile};
use store::{FileUpload, Lease, Store, StoreError};
use tokio::sync::Mutex;
use tokio::time::Duration;

use crate::database::failure_of;
use crate::files::FileCache;
use crate::shared::Shared;
use crate::system::{random_id, unix_seconds};

/// A space's multipart uploads in progress, shared by the concurrent parts of each file.
#[derive(Debug, Default)]
pub(crate) struct Uploads(HashMap<NamedFile, Arc<Mutex<Option<Upload>>>>);

/// Identifies a multipart upload.
#[derive(Clone, Debug)]
pub(crate) struct Upload {
    writer: [u8; 16],
    name: String,
}

impl Uploads {
    /// The slot for a file's upload. The first part to lock it starts the upload.
    pub(crate) fn of(&mut self, file: NamedFile) -> Arc<Mutex<Option<Upload>>> {
        // Evict other unused entries, which the store can reload. This file's entry stays, because
        // reloading it for each part would read every part's row.
        self.0
            .retain(|named, upload| *named == file || Arc::strong_count(upload) > 1);
        Arc::clone(self.0.entry(file).or_default())
    }
}

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error("the system's random number generator failed")]
    NoRandomness,
}

impl From<FlushError> for UploadError {
    fn from(error: FlushError) -> UploadError {
        match error {
            FlushError::Store(error) => UploadError::Store(error),
            FlushError::Bucket(error) => UploadError::Bucket(error),
        }
    }
}

/// One step of an upload.
enum Put {
    /// A single-part file.
    Whole(Vec<Bytes>),
    /// One part of a multipart upload.
    Part(u32, Vec<Bytes>),
    /// The completion of a multipart upload.
    Complete,
}

/// Uploads one file.
pub(crate) struct Uploader {
    pub(crate) shared: Arc<Shared>,
    pub(crate) lease: Lease,
    pub(crate) space: ContentId,
    pub(crate) file: NamedFile,
    pub(crate) list: Arc<ChunkList>,
    pub(crate) upload: Arc<Mutex<Option<Upload>>>,
}

impl Uploader {
    /// Uploads one part, or the whole file if it has only one.
    pub(crate) async fn upload_part(
        &self,
        index: u32,
        pieces: Vec<Vec<u8>>,
    ) -> Result<FileKept, StoreFailure> {
        let pieces: Vec<Bytes> = pieces.into_iter().map(Bytes::from).collect();
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        let put = match bytes == self.file.size {
            true => Put::Whole(pieces),
            false => Put::Part(index, pieces),
        };
        let kept = self.put_with_retry(&put).await;
        if kept == Ok(FileKept::Yes) {
            let kept = self.shared.metrics.file_bytes.with_label_values(&["in"]);
            kept.inc_by(bytes);
        }
        kept
    }

    pub(crate) async fn complete(&self) -> Result<FileKept, StoreFailure> {
        self.put_with_retry(&Put::Complete).await
    }

    /// Uploads with a few retries, since giving up means fetching the bytes from the peer again.
    async fn put_with_retry(&self, request: &Put) -> Result<FileKept, StoreFailure> {
        let put = || async move {
            match request {
                Put::Whole(pieces) => self.put_whole(pieces).await,
                Put::Part(index, pieces) => self.put_part(*index, pieces).await,
                Put::Complete => self.complete_multipart().await,
            }
        };
        let backoff = jobs::backoff(Duration::from_secs(1), Duration::from_secs(8));
        let put = put.retry(backoff.with_max_times(4));
        match put
            .when(|error| !matches!(error, UploadError::Store(_)))
            .await
        {
            Ok(kept) => Ok(kept),
            Err(UploadError::Store(error)) => Err(failure_of(&error)),
            Err(error) => {
                tracing::warn!(%error, "file upload to the bucket failed; it will be fetched again");
                Err(StoreFailure::Unavailable)
            }
        }
    }

    async fn put_whole(&self, pieces: &[Bytes]) -> Result<FileKept, UploadError> {
        let Some(FileUpload { writer, .. }) = self.ensure_recorded().await? else {
            return Ok(FileKept::NotWanted);
        };
        let location = self.location(writer);
        self.bucket().put_file(&location, pieces.to_vec()).await?;
        self.bucket().put_chunk_list(&location, &self.list).await?;
        let kept = self.mark_stored(writer).await?;
        // Peers that receive the referencing version will request the file next.
        if kept == FileKept::Yes && FileCache::is_cacheable(self.file.size) {
            let bytes = pieces.concat().into();
            self.shared.file_cache.put(self.space, self.file.id, bytes);
        }
        Ok(kept)
    }

    async fn put_part(&self, index: u32, pieces: &[Bytes]) -> Result<FileKept, UploadError> {
        let Some(upload) = self.ensure_multipart().await? else {
            return Ok(FileKept::NotWanted);
        };
        let Upload { writer, name } = &upload;
        let (bucket, location) = (self.bucket(), self.location(*writer));
        let put = bucket.put_file_part(&location, name, index, pieces.to_vec());
        let tag = match put.await {
            Err(BucketError::NoUpload) => return self.reset_multipart(&upload).await,
            tag => tag?,
        };
        let store = self.store();
        let recorded =
            store.note_file_part(&self.lease, &self.space, &self.file, name, index, &tag);
        if recorded.await? {
            return Ok(FileKept::Yes);
        }
        // The file is unreferenced or its upload was restarted. Reload the state from the store.
        *self.upload.lock().await = None;
        Ok(FileKept::Gone)
    }

    async fn complete_multipart(&self) -> Result<FileKept, UploadError> {
        let recorded = self.store().file_upload(&self.space, &self.file).await?;
        let Some(FileUpload {
            writer,
            upload,
            parts,
        }) = recorded
        else {
            return Ok(FileKept::NotWanted);
        };
        // Providers assemble whichever parts they are given, even if some are missing.
        let count = self.file.size.div_ceil(FILE_PART);
        let Some(name) = upload.filter(|_| parts.len() as u64 == count) else {
            return Ok(FileKept::Gone);
        };
        let (bucket, location) = (self.bucket(), self.location(writer));
        let tags = parts.into_values().collect();
        match bucket.complete_file(&location, &name, tags).await {
            Err(BucketError::NoUpload) => self.reset_multipart(&Upload { writer, name }).await,
            completed => {
                completed?;
                *self.upload.lock().await = None;
                self.mark_stored(writer).await
            }
        }
    }

    /// Discards the recorded parts of an upload that no longer exists in the bucket.
    async fn reset_multipart(&self, expired: &Upload) -> Result<FileKept, UploadError> {
        let mut upload = self.upload.lock().await;
        *upload = None;
        let store = self.store();
        let recorded = store.file_upload(&self.space, &self.file).await?;
        // A concurrent part may already have started a new upload.
        if recorded.is_some_and(|recorded| recorded.upload.as_ref() == Some(&expired.name)) {
            let begun =
                store.begin_file(&self.lease, &self.space, &self.file, expired.writer, None);
            begun.await?;
        }
        Ok(FileKept::Gone)
    }

    async fn mark_stored(&self, writer: [u8; 16]) -> Result<FileKept, UploadError> {
        let kept = self
            .store()
            .keep_file(&self.lease, &self.space, &self.file, writer);
        Ok(outcome(kept.await?))
    }

    /// Resumes or starts the multipart upload. `None` if the file is no longer referenced.
    async fn ensure_multipart(&self) -> Result<Option<Upload>, UploadError> {
        let mut upload = self.upload.lock().await;
        if let Some(upload) = &*upload {
            return Ok(Some(upload.clone()));
        }
        let Some(recorded) = self.ensure_recorded().await? else {
            return Ok(None);
        };
        let writer = recorded.writer;
        if let Some(name) = recorded.upload {
            *upload = Some(Upload { writer, name });
            return Ok(upload.clone());
        }
        let location = self.location(writer);
        // Written first, because resuming after a restart needs it to verify the remaining parts.
        self.bucket().put_chunk_list(&location, &self.list).await?;
        let name = self.bucket().begin_file(&location).await?;
        let store = self.store();
        let begun = store.begin_file(&self.lease, &self.space, &self.file, writer, Some(&name));
        if !begun.await? {
            self.bucket().give_up_file(&location, &name).await?;
            return Ok(None);
        }
        *upload = Some(Upload { writer, name });
        Ok(upload.clone())
    }

    /// Records the file's location before any upload. The location is kept across owners. `None` if
    /// the file is no longer referenced.
    async fn ensure_recorded(&self) -> Result<Option<FileUpload>, UploadError> {
        let store = self.store();
        if let Some(recorded) = store.file_upload(&self.space, &self.file).await? {
            return Ok(Some(recorded));
        }
        let writer = self.writer().await?;
        // Without the version that names it, the file would look orphaned after a database rollback.
        self.shared.queues.flush.expedite(self.space);
        let recorded = store.begin_file(&self.lease, &self.space, &self.file, writer, None);
        Ok(recorded.await?.then(|| FileUpload {
            writer,
            upload: None,
            parts: BTreeMap::new(),
        }))
    }

    async fn writer(&self) -> Result<[u8; 16], UploadError> {
        let fresh = random_id().map_err(|_| UploadError::NoRandomness)?;
        let (store, bucket) = (self.store(), self.bucket());
        let now = unix_seconds();
        Ok(store_writer(store, bucket, &self.lease, &self.space, fresh, now).await?)
    }

    fn location(&self, writer: [u8; 16]) -> FilePlace {
        FilePlace {
            space: self.space,
            writer,
            file: self.file.id,
        }
    }

    fn store(&self) -> &dyn Store {
        &*self.shared.store
    }

    fn bucket(&self) -> &Bucket {
        &self.shared.bucket
    }
}

fn outcome(is_wanted: bool) -> FileKept {
    match is_wanted {
        true => FileKept::Yes,
        false => FileKept::NotWanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::files::FileId;

    #[tokio::test]
    async fn an_unused_upload_stays_cached_until_another_file_starts() {
        let [file, other] = [1, 2].map(|number| NamedFile {
            id: FileId::from_bytes([number; 32]),
            size: 20 << 20,
        });
        let mut uploads = Uploads::default();
        *uploads.of(file).lock().await = Some(Upload {
            writer: [1; 16],
            name: "begun".to_owned(),
        });
        assert!(uploads.of(file).lock().await.is_some());
        let in_flight = uploads.of(file);
        assert!(uploads.of(other).lock().await.is_none());
        assert!(uploads.of(file).lock().await.is_some());
        drop(in_flight);
        uploads.of(other);
        assert!(uploads.of(file).lock().await.is_none());
    }
}
