//! The error of operations that use both the store and the bucket.

pub(crate) use bucket::BucketError;
use store::StoreError;

/// The failure of an operation that uses both the store and the bucket. Completed writes remain,
/// and a retry continues from there.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The store failed, or the lease has expired.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// Converts the error so that a bucket write can report a database failure. A bucket write queries
/// the database first, to check that this installation owns the bucket and to advance the
/// checkpoint.
impl From<BackupError> for BucketError {
    fn from(error: BackupError) -> BucketError {
        match error {
            BackupError::Bucket(error) => error,
            BackupError::Store(error) => BucketError::Checkpoint(error.to_string()),
        }
    }
}

impl BackupError {
    /// Whether the bucket fails the requests for one object, and answers others.
    pub fn is_failing_object(&self) -> bool {
        matches!(self, BackupError::Bucket(BucketError::ObjectFailed(_)))
    }
}
