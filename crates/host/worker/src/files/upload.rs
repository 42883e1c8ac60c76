//! Uploads files to the bucket, one part at a time.
//!
//! A part is recorded in the store after it reaches the bucket, so any worker can resume an upload
//! without fetching recorded parts again. The file and its store writer are recorded before the
//! first byte is uploaded, so a crash leaves no object that garbage collection cannot find.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use backon::Retryable;
use backup::{BackupError, FILE_PART_BYTES, FileLocation, HostBucket, store_writer};
use bucket::BucketError;
use bytes::Bytes;
use clock::unix_seconds;
use engine::{StoreFailure, UploadOutcome};
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileRef};
use prometheus::IntCounter;
use store::{FileUpload, Lease, Store, StoreError};
use tokio::sync::Mutex;
use tokio::time::Duration;

use super::cache::{CachedFile, FileCache};
use super::storage::FileStorage;
use crate::database::to_store_failure;
use crate::flush_queue::FlushQueue;
use crate::metrics::WorkerMetrics;
use crate::random::random_writer_id;
use crate::scheduling::{Permit, Submitter};

/// Stores the files of all spaces in the bucket.
pub(crate) struct Uploader {
    storage: Arc<FileStorage>,
    flush_queue: Arc<FlushQueue>,
    bytes_stored: IntCounter,
}

impl Uploader {
    pub(crate) fn new(
        storage: Arc<FileStorage>,
        flush_queue: Arc<FlushQueue>,
        metrics: &WorkerMetrics,
    ) -> Uploader {
        Uploader {
            storage,
            flush_queue,
            bytes_stored: metrics.file_bytes.with_label_values(&["in"]),
        }
    }

    /// Returns the handle through which a space that was opened under `lease` uploads its files.
    pub(crate) fn for_space(self: &Arc<Self>, space: ContentId, lease: Lease) -> SpaceUploads {
        SpaceUploads {
            uploader: Arc::clone(self),
            space,
            lease,
            multiparts: Multiparts::default(),
            writer_lock: Arc::default(),
        }
    }
}

/// The uploads of one open space.
pub(crate) struct SpaceUploads {
    uploader: Arc<Uploader>,
    space: ContentId,
    lease: Lease,
    multiparts: Multiparts,
    /// Held while the store writer is looked up, so that concurrent files announce a new one once.
    writer_lock: Arc<Mutex<()>>,
}

impl SpaceUploads {
    /// A handle for uploading `file`. Concurrent handles of a file share its multipart upload.
    pub(crate) fn file(&mut self, file: FileRef, list: Arc<ChunkList>) -> Upload {
        Upload {
            uploader: Arc::clone(&self.uploader),
            space: self.space,
            lease: self.lease,
            file,
            list,
            multipart: self.multiparts.slot(file),
            writer_lock: Arc::clone(&self.writer_lock),
        }
    }

    /// Reads the chunk list that an interrupted upload of `file` left in the bucket. Resolves to
    /// `None` if there is no such upload or the list cannot be read.
    pub(crate) fn chunk_list(
        &self,
        file: FileRef,
    ) -> impl Future<Output = Option<ChunkList>> + use<> {
        let uploader = Arc::clone(&self.uploader);
        let space = self.space;
        async move {
            let upload = uploader
                .storage
                .store()
                .file_upload(&space, &file)
                .await
                .ok()??;
            let location = FileLocation {
                space,
                writer: upload.writer,
                file: file.id,
            };
            uploader
                .storage
                .bucket()
                .chunk_list(&location, file.size)
                .await
                .ok()?
        }
    }
}

/// Identifies a multipart upload.
#[derive(Clone, Debug)]
struct Multipart {
    writer: [u8; 16],
    name: String,
}

/// A space's multipart uploads in progress.
#[derive(Debug, Default)]
struct Multiparts(HashMap<FileRef, Arc<Mutex<Option<Multipart>>>>);

impl Multiparts {
    /// Returns the shared slot for a file's multipart upload. The first part that locks the slot
    /// starts the upload.
    fn slot(&mut self, file: FileRef) -> Arc<Mutex<Option<Multipart>>> {
        // Evict the entries of other files that no part is using, because they can be reloaded from
        // the store. Keep this file's entry even if it is unused. Otherwise each part of the file
        // could cause a reload, and each reload reads the rows of all the parts uploaded so far.
        self.0
            .retain(|other, slot| *other == file || Arc::strong_count(slot) > 1);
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

impl From<BackupError> for UploadError {
    fn from(error: BackupError) -> UploadError {
        match error {
            BackupError::Store(error) => UploadError::Store(error),
            BackupError::Bucket(error) => UploadError::Bucket(error),
        }
    }
}

/// One step of an upload.
enum UploadStep {
    /// A single-part file.
    Whole(Vec<Bytes>),
    /// One part of a multipart upload.
    Part(u32, Vec<Bytes>),
    /// The completion of a multipart upload.
    Complete,
}

/// Uploads one file.
pub(crate) struct Upload {
    uploader: Arc<Uploader>,
    space: ContentId,
    lease: Lease,
    file: FileRef,
    list: Arc<ChunkList>,
    multipart: Arc<Mutex<Option<Multipart>>>,
    writer_lock: Arc<Mutex<()>>,
}

impl Upload {
    /// Uploads one part, or the whole file if it has only one.
    pub(crate) async fn upload_part(
        &self,
        index: u32,
        pieces: Vec<Vec<u8>>,
    ) -> Result<UploadOutcome, StoreFailure> {
        let pieces: Vec<Bytes> = pieces.into_iter().map(Bytes::from).collect();
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        let put = if bytes == self.file.size {
            UploadStep::Whole(pieces)
        } else {
            UploadStep::Part(index, pieces)
        };
        let outcome = self.put_with_retry(&put).await;
        if outcome == Ok(UploadOutcome::Stored) {
            self.uploader.bytes_stored.inc_by(bytes);
        }
        outcome
    }

    pub(crate) async fn complete(&self) -> Result<UploadOutcome, StoreFailure> {
        self.put_with_retry(&UploadStep::Complete).await
    }

    /// Runs one upload step, and retries it a few times after a bucket error. Giving up is costly,
    /// because the bytes must then be fetched from the peer again.
    async fn put_with_retry(&self, request: &UploadStep) -> Result<UploadOutcome, StoreFailure> {
        let put = || async move {
            match request {
                UploadStep::Whole(pieces) => self.put_whole(pieces).await,
                UploadStep::Part(index, pieces) => self.put_part(*index, pieces).await,
                UploadStep::Complete => self.complete_multipart().await,
            }
        };
        let backoff = jobs::backoff(Duration::from_secs(1), Duration::from_secs(8));
        let put = put.retry(backoff.with_max_times(4));
        match put
            .when(|error| !matches!(error, UploadError::Store(_)))
            .await
        {
            Ok(outcome) => Ok(outcome),
            Err(UploadError::Store(error)) => Err(to_store_failure(error)),
            Err(error) => {
                tracing::warn!(%error, "file upload to the bucket failed; it will be fetched again");
                Err(StoreFailure::Unavailable)
            }
        }
    }

    async fn put_whole(&self, pieces: &[Bytes]) -> Result<UploadOutcome, UploadError> {
        let Some(FileUpload { writer, .. }) = self.ensure_recorded().await? else {
            return Ok(UploadOutcome::NotWanted);
        };
        let location = self.location(writer);
        self.bucket().put_file(&location, pieces.to_vec()).await?;
        self.bucket().put_chunk_list(&location, &self.list).await?;
        let outcome = self.mark_stored(writer).await?;
        // Cache the file, because the peers that receive the version that names it will request it
        // next.
        if outcome == UploadOutcome::Stored && FileCache::is_cacheable(self.file.size) {
            let file = CachedFile {
                list: Arc::clone(&self.list),
                contents: Some(pieces.concat().into()),
            };
            self.uploader.storage.cache().put(self.space, file);
        }
        Ok(outcome)
    }

    async fn put_part(&self, index: u32, pieces: &[Bytes]) -> Result<UploadOutcome, UploadError> {
        let Some(upload) = self.ensure_multipart().await? else {
            return Ok(UploadOutcome::NotWanted);
        };
        let Multipart { writer, name } = &upload;
        let bucket = self.bucket();
        let location = self.location(*writer);
        let put = bucket.upload_part(&location, name, index, pieces.to_vec());
        let tag = match put.await {
            Err(BucketError::UploadNotFound) => return self.reset_multipart(&upload).await,
            tag => tag?,
        };
        let store = self.store();
        let recorded =
            store.record_file_part(&self.lease, &self.space, &self.file, name, index, &tag);
        if recorded.await? {
            return Ok(UploadOutcome::Stored);
        }
        // The store did not record the part: either no version references the file any more, or the
        // upload was restarted. Clear the cached upload, so that it is read from the store again.
        *self.multipart.lock().await = None;
        Ok(UploadOutcome::Expired)
    }

    async fn complete_multipart(&self) -> Result<UploadOutcome, UploadError> {
        let recorded = self.store().file_upload(&self.space, &self.file).await?;
        let Some(FileUpload {
            writer,
            upload,
            parts,
        }) = recorded
        else {
            return Ok(UploadOutcome::NotWanted);
        };
        // Check the number of parts here: object stores complete an upload with whichever parts
        // they are given, even if some are missing.
        let count = self.file.size.div_ceil(FILE_PART_BYTES);
        let Some(name) = upload.filter(|_| parts.len() as u64 == count) else {
            return Ok(UploadOutcome::Expired);
        };
        let bucket = self.bucket();
        let location = self.location(writer);
        let tags = parts.into_values().collect();
        match bucket.complete_upload(&location, &name, tags).await {
            Err(BucketError::UploadNotFound) => {
                self.reset_multipart(&Multipart { writer, name }).await
            }
            completed => {
                completed?;
                *self.multipart.lock().await = None;
                self.mark_stored(writer).await
            }
        }
    }

    /// Handles a multipart upload that no longer exists in the bucket, by deleting the store's
    /// record of the parts that were uploaded.
    async fn reset_multipart(&self, expired: &Multipart) -> Result<UploadOutcome, UploadError> {
        let mut upload = self.multipart.lock().await;
        *upload = None;
        let store = self.store();
        let recorded = store.file_upload(&self.space, &self.file).await?;
        // A concurrent part may already have started a new upload.
        if recorded.is_some_and(|recorded| recorded.upload.as_ref() == Some(&expired.name)) {
            let reset =
                store.begin_file_upload(&self.lease, &self.space, &self.file, expired.writer, None);
            reset.await?;
        }
        Ok(UploadOutcome::Expired)
    }

    async fn mark_stored(&self, writer: [u8; 16]) -> Result<UploadOutcome, UploadError> {
        let _turn = self.store_turn().await;
        let is_wanted =
            self.store()
                .finish_file_upload(&self.lease, &self.space, &self.file, writer);
        Ok(if is_wanted.await? {
            UploadOutcome::Stored
        } else {
            UploadOutcome::NotWanted
        })
    }

    /// Resumes or starts the file's multipart upload. Returns `None` if no version references the
    /// file any more.
    async fn ensure_multipart(&self) -> Result<Option<Multipart>, UploadError> {
        let mut upload = self.multipart.lock().await;
        if let Some(upload) = &*upload {
            return Ok(Some(upload.clone()));
        }
        let Some(recorded) = self.ensure_recorded().await? else {
            return Ok(None);
        };
        let writer = recorded.writer;
        if let Some(name) = recorded.upload {
            *upload = Some(Multipart { writer, name });
            return Ok(upload.clone());
        }
        let location = self.location(writer);
        // Write the chunk list first. An upload that resumes after a restart needs the list to
        // verify the remaining parts.
        self.bucket().put_chunk_list(&location, &self.list).await?;
        let name = self.bucket().begin_upload(&location).await?;
        let store = self.store();
        let is_recorded =
            store.begin_file_upload(&self.lease, &self.space, &self.file, writer, Some(&name));
        if !is_recorded.await? {
            self.bucket().abort_upload(&location, &name).await?;
            return Ok(None);
        }
        *upload = Some(Multipart { writer, name });
        Ok(upload.clone())
    }

    /// Records in the store where the file will be in the bucket, unless that is already recorded.
    /// This step comes before any bytes are uploaded. The location stays the same if the shard
    /// changes owner. Returns `None` if no version references the file any more.
    async fn ensure_recorded(&self) -> Result<Option<FileUpload>, UploadError> {
        let store = self.store();
        let turn = self.store_turn().await;
        if let Some(recorded) = store.file_upload(&self.space, &self.file).await? {
            return Ok(Some(recorded));
        }
        // A new store writer waits for the bucket.
        drop(turn);

        let writer = self.writer().await?;
        // Have the version that references the file flushed to the bucket without the usual delay.
        // If the version were only in the database, a database rollback could lose it, and the
        // uploaded file would then look unused.
        self.uploader.flush_queue.expedite(self.space);

        let _turn = self.store_turn().await;
        let recorded = store.begin_file_upload(&self.lease, &self.space, &self.file, writer, None);
        Ok(recorded.await?.then(|| FileUpload {
            writer,
            upload: None,
            parts: BTreeMap::new(),
        }))
    }

    async fn writer(&self) -> Result<[u8; 16], UploadError> {
        let _looking_up = self.writer_lock.lock().await;
        let new_id = random_writer_id().map_err(|_| UploadError::NoRandomness)?;
        let store = self.store();
        let bucket = self.bucket();
        let now = unix_seconds();
        Ok(store_writer(store, bucket, &self.lease, &self.space, new_id, now).await?)
    }

    async fn store_turn(&self) -> Permit {
        let from = Submitter::host(self.space);
        self.uploader.storage.store_turn(from).await
    }

    fn location(&self, writer: [u8; 16]) -> FileLocation {
        FileLocation {
            space: self.space,
            writer,
            file: self.file.id,
        }
    }

    fn store(&self) -> &Store {
        self.uploader.storage.store()
    }

    fn bucket(&self) -> &HostBucket {
        self.uploader.storage.bucket()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::files::FileId;

    #[tokio::test]
    async fn an_unused_upload_stays_cached_until_another_file_starts() {
        let [file, other] = [1, 2].map(|number| FileRef {
            id: FileId::from_bytes([number; 32]),
            size: 20 << 20,
        });
        let mut uploads = Multiparts::default();
        *uploads.slot(file).lock().await = Some(Multipart {
            writer: [1; 16],
            name: "upload".to_owned(),
        });
        assert!(uploads.slot(file).lock().await.is_some());
        let in_flight = uploads.slot(file);
        assert!(uploads.slot(other).lock().await.is_none());
        assert!(uploads.slot(file).lock().await.is_some());
        drop(in_flight);
        uploads.slot(other);
        assert!(uploads.slot(file).lock().await.is_none());
    }
}
