//! The [`Bucket`] handle and its basic object operations. Changes are guarded by a lease and a
//! checkpoint, and deletions are logged.
//!
//! The other modules add methods for their own kind of object.

mod checkpoint;
mod deletion_log;
mod lease;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use store::Store;

use crate::backend::remote::{OpenError, RemoteBucket};
use crate::backend::{BucketMetrics, FolderStore, InstrumentedBackend, ObjectBackend};
use crate::error::BucketError;
use crate::keys;
use checkpoint::Checkpointer;

pub use checkpoint::CheckpointStatus;
pub use deletion_log::{DeletionKind, DeletionLog};
pub use lease::{BucketLease, KnownServers};

/// Larger objects are never read into memory.
pub(crate) const MAX_OBJECT_BYTES: u64 = 256 * 1024 * 1024;

/// Total reads of an object before corruption is attributed to storage instead of transit.
pub(crate) const READ_ATTEMPTS: usize = 3;

/// The result of [`Bucket::get_parsed`].
pub(crate) enum ReadOutcome<T> {
    Valid(T),
    Missing,
    /// The object was oversized or failed to parse on every attempt.
    Corrupt,
}

/// A blob store as specified in 05 §16, under an optional key prefix.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectBackend>,
    prefix: Path,
    checkpointer: Option<Arc<Checkpointer>>,
    lease: Option<Arc<BucketLease>>,
    deletions: DeletionLog,
    folder: Option<Arc<FolderStore>>,
}

impl Bucket {
    /// Creates a bucket whose keys start with `prefix` and a `/`. An empty prefix uses the root.
    pub fn new(store: Arc<dyn ObjectBackend>, prefix: &str) -> Result<Self, BucketError> {
        let prefix = Path::parse(prefix).map_err(|_| BucketError::InvalidPrefix)?;
        Ok(Self {
            store,
            prefix,
            checkpointer: None,
            lease: None,
            deletions: DeletionLog::default(),
            folder: None,
        })
    }

    /// Writes a checkpoint before every deletion and every write of a segment, space or
    /// subscription, so that these operations fail after a database rollback.
    ///
    /// The rollback detector of `store` must be armed. Set `is_shared` if other processes write to
    /// the same database.
    #[must_use]
    pub fn with_checkpoints(mut self, store: Arc<Store>, is_shared: bool) -> Self {
        self.checkpointer = Some(Arc::new(Checkpointer::new(store, is_shared)));
        self
    }

    /// Makes every write and deletion fail while another installation holds `lease`.
    #[must_use]
    pub fn with_lease(mut self, lease: Arc<BucketLease>) -> Self {
        self.lease = Some(lease);
        self
    }

    /// Boxed, because a renewal writes to the bucket too.
    fn ensure_lease(&self) -> BoxFuture<'_, Result<(), BucketError>> {
        match &self.lease {
            Some(lease) => Box::pin(lease.ensure()),
            None => Box::pin(async { Ok(()) }),
        }
    }

    /// Writes a checkpoint, if enabled. Call it after reading the rows that a change is based on.
    ///
    /// # Errors
    /// The store or the bucket failed, or the database was rolled back.
    pub async fn checkpoint(&self) -> Result<(), BucketError> {
        self.ensure_lease().await?;
        match &self.checkpointer {
            Some(checkpointer) => Box::pin(checkpointer.advance(self)).await,
            None => Ok(()),
        }
    }

    /// Creates a bucket that occupies a whole folder.
    pub fn in_folder(folder: Arc<FolderStore>) -> Result<Self, BucketError> {
        let mut bucket = Self::new(Arc::clone(&folder) as Arc<dyn ObjectBackend>, "")?;
        bucket.folder = Some(folder);
        Ok(bucket)
    }

    /// Records this handle's requests in `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: BucketMetrics) -> Self {
        let inner = self.store;
        let store = Arc::new(InstrumentedBackend { inner, metrics });
        Self { store, ..self }
    }

    /// Records this handle's deletions in `deletions`.
    #[must_use]
    pub fn with_deletion_log(self, deletions: DeletionLog) -> Self {
        Self { deletions, ..self }
    }

    /// Where deletions are recorded.
    pub fn deletions(&self) -> &DeletionLog {
        &self.deletions
    }

    /// Removes a folder bucket's uploads that have been idle for a week at `now` (Unix seconds).
    /// Cloud providers do this with a lifecycle rule.
    pub async fn expire_uploads(&self, now: u64) -> Result<(), BucketError> {
        if let Some(folder) = &self.folder {
            let expired = folder.expire_uploads(now).await;
            let count = expired.map_err(|error| BucketError::from_request(error, &self.prefix))?;
            self.deletions.record(DeletionKind::Upload, count);
        }
        Ok(())
    }

    pub(crate) fn store(&self) -> &dyn ObjectBackend {
        &*self.store
    }

    /// Converts a key to an object path, preserving percent signs (08 §14.1). Only characters that
    /// are illegal in paths are escaped, and the host's keys contain none.
    pub(crate) fn path(&self, key: &str) -> Path {
        key.split('/')
            .map(|part| PathPart::parse(part).unwrap_or_else(|_| PathPart::from(part)))
            .fold(self.prefix.clone(), Path::join)
    }

    pub(crate) async fn put(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), BucketError> {
        self.ensure_lease().await?;
        let path = self.path(key);
        let payload = PutPayload::from_bytes(bytes.into());
        let put = self.store.put(&path, payload).await;
        if let (Err(_), Some(lease)) = (&put, &self.lease) {
            lease.record_failed_write();
        }
        put.map(drop).map_err(|error| match error {
            // On a write, `NotFound` means that the bucket itself is missing.
            object_store::Error::NotFound { .. } => {
                BucketError::Unavailable(crate::error::describe(&error, &path))
            }
            error => BucketError::from_request(error, &path),
        })
    }

    /// Reads an object. Returns `None` if it exceeds `max_bytes`.
    pub(crate) async fn get(
        &self,
        key: &str,
        max_bytes: u64,
    ) -> Result<Option<Bytes>, BucketError> {
        let path = self.path(key);
        let convert = |error| BucketError::from_request(error, &path);
        let found = self.store.get(&path).await.map_err(convert)?;
        if found.meta.size > max_bytes {
            return Ok(None);
        }
        found.bytes().await.map(Some).map_err(convert)
    }

    /// Reads and parses an object, retrying in case it was corrupted in transit.
    pub(crate) async fn get_parsed<T>(
        &self,
        key: &str,
        max_bytes: u64,
        parse: impl Fn(Bytes) -> Option<T>,
    ) -> Result<ReadOutcome<T>, BucketError> {
        for _ in 0..READ_ATTEMPTS {
            let bytes = match self.get(key, max_bytes).await {
                Err(BucketError::NotFound) => return Ok(ReadOutcome::Missing),
                bytes => bytes?,
            };
            if let Some(parsed) = bytes.and_then(&parse) {
                return Ok(ReadOutcome::Valid(parsed));
            }
        }
        Ok(ReadOutcome::Corrupt)
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let path = self.path(key);
        if !key.starts_with(keys::PROBE) {
            self.checkpoint().await?;
        }
        let deleted = self.store.delete(&path).await;
        match deleted.map_err(|error| BucketError::from_request(error, &path)) {
            Err(BucketError::NotFound) => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes objects below `folder`, in bulk if the provider supports it. Ignores missing
    /// objects.
    pub(crate) async fn delete_all(
        &self,
        keys: impl Iterator<Item = String>,
        folder: &str,
    ) -> Result<(), BucketError> {
        let paths: Vec<_> = keys.map(|key| Ok(self.path(&key))).collect();
        if !paths.is_empty() {
            self.checkpoint().await?;
        }
        let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = deleted.next().await {
            match result.map_err(|error| BucketError::from_request(error, &self.path(folder))) {
                Ok(_) | Err(BucketError::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Lists the objects below `folder` that `parse` recognizes by their key relative to `folder`.
    /// Other programs leave objects in buckets, so `parse` must match the whole key.
    pub(crate) fn list_parsed<T: Send + 'static>(
        &self,
        folder: &str,
        parse: fn(&str, &ObjectMeta) -> Option<T>,
    ) -> BoxStream<'static, Result<T, BucketError>> {
        let prefix = format!("{}/", self.path(folder));
        let parsed = self.list(folder).try_filter_map(move |object| {
            let key = object.location.as_ref().strip_prefix(&prefix);
            futures::future::ok(key.and_then(|key| parse(key, &object)))
        });
        parsed.boxed()
    }

    /// Lists the keys of all objects.
    pub(crate) fn list_keys(&self) -> BoxStream<'_, Result<String, BucketError>> {
        let keys = self.store.list(Some(&self.prefix)).map_ok(|object| {
            let parts = object.location.parts().skip(self.prefix.parts_count());
            Path::from_iter(parts).to_string()
        });
        keys.map_err(|error| BucketError::from_request(error, &self.prefix))
            .boxed()
    }

    pub(crate) fn list(&self, key: &str) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        let path = self.path(key);
        let listed = self.store.list(Some(&path));
        listed
            .map_err(move |error| BucketError::from_request(error, &path))
            .boxed()
    }
}

impl RemoteBucket {
    /// Builds the client without sending a request.
    pub fn open(&self) -> Result<Bucket, OpenError> {
        Ok(Bucket::new(self.open_store()?, &self.prefix)?)
    }
}
