//! The [`HostBucket`] handle, which wraps the bucket client with the host's safeguards: ownership
//! checks, rollback checkpoints and a log of deletions.
//!
//! The crate's other modules add methods to the handle for the objects that they manage, such as
//! segments and files.

mod checkpoint;
mod deletion_log;
mod failed_objects;
mod guard;
mod installation;
mod owner;
mod probe;
mod small_objects;

use std::sync::Arc;

use bucket::{BucketError, ObjectBackend, WriteGuard};
use bytes::Bytes;
use store::Store;

use checkpoint::Checkpointer;

pub(crate) use bucket::{READ_ATTEMPTS, ReadOutcome};
pub use checkpoint::{CheckpointStatus, DatabaseSharing};
pub use deletion_log::{DeletionKind, DeletionLog};
pub use failed_objects::{FailedObjects, ReadAttempts, failed_object};
pub use guard::{AddressReader, BucketGuard, LastRun};
pub use installation::{FolderIdentity, Installation, StorageLocation};
pub use owner::OwnerRecord;
pub use probe::BucketProbe;
pub(crate) use small_objects::decode_with_checksum;

/// The size limit of an object that is read into memory.
pub(crate) const MAX_OBJECT_BYTES: u64 = 256 * 1024 * 1024;

/// The number of small objects that a restore reads at once, if the process has the descriptors.
const MAX_CONCURRENT_READS: usize = 128;

/// A bucket with the host's layout (08 §14.1).
#[derive(Clone, Debug)]
pub struct HostBucket {
    objects: bucket::Bucket,
    checkpointer: Option<Arc<Checkpointer>>,
    guard: Option<Arc<BucketGuard>>,
    deletions: DeletionLog,
    concurrent_reads: usize,
}

impl From<bucket::Bucket> for HostBucket {
    fn from(objects: bucket::Bucket) -> Self {
        Self {
            objects,
            checkpointer: None,
            guard: None,
            deletions: DeletionLog::default(),
            concurrent_reads: MAX_CONCURRENT_READS,
        }
    }
}

impl HostBucket {
    /// Creates a bucket whose keys start with `prefix` and a `/`. An empty prefix uses the root.
    pub fn new(store: Arc<dyn ObjectBackend>, prefix: &str) -> Result<Self, BucketError> {
        bucket::Bucket::new(store, prefix).map(Self::from)
    }

    /// Returns the underlying bucket client, for reads and probes. Writes and deletions through
    /// that client pass the ownership check, but write no checkpoint.
    pub fn objects(&self) -> &bucket::Bucket {
        &self.objects
    }

    /// Returns a handle whose requests wait while the provider limits their rate. See
    /// [`bucket::Bucket::for_bulk_jobs`].
    #[must_use]
    pub fn for_bulk_jobs(&self) -> Self {
        Self {
            objects: self.objects.for_bulk_jobs(),
            ..self.clone()
        }
    }

    /// Makes this handle write a checkpoint before it deletes anything, and before it writes a
    /// segment, a metadata backup or a host record. These operations then fail after a database
    /// rollback.
    ///
    /// The rollback detector of `store` must be armed.
    #[must_use]
    pub fn with_checkpoints(mut self, store: Arc<Store>, sharing: DatabaseSharing) -> Self {
        self.checkpointer = Some(Arc::new(Checkpointer::new(store, sharing)));
        self
    }

    /// Makes every write and deletion fail while another installation owns the bucket.
    #[must_use]
    pub fn with_guard(mut self, guard: Arc<BucketGuard>) -> Self {
        self.objects = self.objects.with_guard(Arc::<BucketGuard>::clone(&guard));
        self.guard = Some(guard);
        self
    }

    /// Writes a checkpoint, if this handle has checkpoints enabled. Call it before changing the
    /// bucket, and after reading the database rows on which that change is based.
    ///
    /// # Errors
    /// The store or the bucket failed, or the database was rolled back.
    pub async fn checkpoint(&self) -> Result<(), BucketError> {
        // Check ownership before the database's counter advances. Otherwise a refused copy of the
        // database could catch up with the bucket's checkpoint, and would no longer appear
        // outdated.
        if let Some(guard) = &self.guard {
            guard.permit_write().await?;
        }
        match &self.checkpointer {
            Some(checkpointer) => Box::pin(checkpointer.advance(self)).await,
            None => Ok(()),
        }
    }

    /// Limits the concurrent reads of a restore to `descriptors`, the number of file descriptors
    /// that the process reserves for the bucket.
    #[must_use]
    pub fn with_descriptors(mut self, descriptors: u64) -> Self {
        self.concurrent_reads = descriptors.clamp(1, MAX_CONCURRENT_READS as u64) as usize;
        self
    }

    /// Returns the number of small objects that a restore may read at once.
    pub(crate) fn concurrent_reads(&self) -> usize {
        self.concurrent_reads
    }

    /// Records this handle's requests in `metrics`.
    #[must_use]
    pub fn with_metrics(mut self, metrics: bucket::BucketMetrics) -> Self {
        self.objects = self.objects.with_metrics(metrics);
        self
    }

    /// Records this handle's deletions in `deletions`.
    #[must_use]
    pub fn with_deletion_log(self, deletions: DeletionLog) -> Self {
        Self { deletions, ..self }
    }

    /// Returns the log in which this handle records its deletions.
    pub fn deletions(&self) -> &DeletionLog {
        &self.deletions
    }

    /// If the bucket is a local folder, removes the unfinished uploads that have been idle for a
    /// week at `now` (Unix seconds).
    pub async fn expire_uploads(&self, now: u64) -> Result<(), BucketError> {
        let count = self.objects.expire_uploads(now).await?;
        self.deletions.record(DeletionKind::Upload, count);
        Ok(())
    }

    pub(crate) async fn put(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), BucketError> {
        self.objects.put(key, bytes).await
    }

    /// Writes an object whose late arrival is harmless. `docs/design/store.md` gives the reason
    /// for each kind of key.
    pub(crate) async fn put_hedged(
        &self,
        key: &str,
        bytes: impl Into<Bytes>,
    ) -> Result<(), BucketError> {
        self.objects.put_hedged(key, bytes).await
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        self.checkpoint().await?;
        self.objects.delete(key).await
    }

    /// Deletes objects below `folder`. Ignores missing objects.
    pub(crate) async fn delete_all(
        &self,
        keys: impl Iterator<Item = String>,
        folder: &str,
    ) -> Result<(), BucketError> {
        let keys: Vec<_> = keys.collect();
        if !keys.is_empty() {
            self.checkpoint().await?;
        }
        self.objects.delete_all(keys.into_iter(), folder).await
    }
}
