//! Errors from opening a host's storage, classified as temporary or permanent.

use backup::{BackupError, OWNER_KEY, RestoreError};
use bucket::{BucketError, ProbeError};
use store::StoreError;

use super::bucket::OpenBucketError;
use super::database::DatabaseError;
use super::host_key::HostKeyError;

/// Why the database, the bucket or the host key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The database cannot be opened.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// A database operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket cannot be opened.
    #[error("bucket: {0}")]
    OpenBucket(#[from] OpenBucketError),
    /// The bucket failed.
    #[error("bucket: {0}")]
    Bucket(#[from] BucketError),
    /// The bucket lacks a required operation.
    #[error("bucket check failed: {0}")]
    Probe(#[from] ProbeError),
    /// The host key is missing or invalid.
    #[error(transparent)]
    HostKey(#[from] HostKeyError),
    /// The check for a database rollback failed, or the recovery from one.
    #[error("the database could not be reconciled with the bucket: {0:#}{remedy}", remedy = recovery_remedy(.0))]
    Recovery(anyhow::Error),
    /// The database and the bucket do not belong together.
    #[error(transparent)]
    Ownership(#[from] OwnershipError),
    /// The system random number generator failed.
    #[error("the system random number generator failed: {0}")]
    Randomness(#[from] getrandom::Error),
}

/// Why a database and a bucket must not be used together.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    /// The bucket's owner record names another database.
    #[error(
        "the bucket belongs to a {owner} database other than the configured {configured} one: check \
         `store.url`, `data` and the bucket settings. To replace that database on purpose, see \
         \"Changing the database\" in docs/operations/restore.md"
    )]
    OtherDatabase {
        /// Kind of store that the bucket names.
        owner: String,
        /// Kind of store that the settings select.
        configured: &'static str,
    },
    /// The database is empty and the bucket is not.
    #[error(
        "the database is empty, but the bucket has a host's data: check `store.url`, `data` and the bucket \
         settings. Only if the previous database is permanently lost, run `holdfast restore`"
    )]
    EmptyDatabase,
    /// The bucket is empty and the database is not.
    #[error(
        "the bucket is empty, but the database is already used with a bucket: check \
         `bucket.url` or `bucket.folder`, and that its volume is mounted. Only if the previous bucket is \
         permanently lost, run `holdfast verify --repair`"
    )]
    EmptyBucket,
    /// The bucket is a reference host's, and has not been converted completely.
    #[error(
        "the bucket has a reference host's data, which is not imported yet: stop that host and run \
         `holdfast restore`, as described in docs/operations/migration.md"
    )]
    NeedsMigration,
    /// A table is empty that other tables show to have had rows.
    #[error(
        "the database is incomplete: the table `{0}` is empty, although other rows depend on it. Load \
         the dump again with `--single-transaction`, or run `holdfast restore` on an empty database"
    )]
    IncompleteDatabase(&'static str),
    /// The processes that are running use another bucket.
    #[error(
        "the running processes of this host use another bucket: check the bucket settings, or see \"Move to \
         another bucket\" in docs/operations/bucket.md"
    )]
    OtherBucket,
    /// The owner record cannot be parsed.
    #[error(
        "`{OWNER_KEY}` in the bucket is damaged: check that this is the right bucket, then delete that object"
    )]
    DamagedRecord,
}

impl From<BackupError> for StorageError {
    fn from(error: BackupError) -> StorageError {
        match error {
            BackupError::Store(error) => error.into(),
            BackupError::Bucket(error) => error.into(),
        }
    }
}

impl StorageError {
    /// Whether a retry may succeed with the same settings.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            StorageError::Store(error) => is_store_outage(error),
            StorageError::Bucket(error) => is_bucket_outage(error),
            // The probe tells an outage from a misconfiguration.
            StorageError::Probe(error) => error.is_transient,
            StorageError::Recovery(error) => match error.downcast_ref() {
                Some(RestoreError::Store(error)) => is_store_outage(error),
                Some(RestoreError::Bucket(error)) => is_bucket_outage(error),
                _ => false,
            },
            _ => false,
        }
    }

    /// Whether this is an outage of the database. Any other outage is the bucket's.
    pub(crate) fn is_database_outage(&self) -> bool {
        let is_from_database = match self {
            StorageError::Store(_) | StorageError::Bucket(BucketError::Checkpoint(_)) => true,
            StorageError::Recovery(error) => matches!(
                error.downcast_ref(),
                Some(RestoreError::Store(_) | RestoreError::Bucket(BucketError::Checkpoint(_)))
            ),
            _ => false,
        };
        is_from_database && self.is_outage()
    }
}

/// Says how to find a failing object, because the log may not contain its key.
fn recovery_remedy(error: &anyhow::Error) -> &'static str {
    match error.downcast_ref() {
        Some(RestoreError::Bucket(BucketError::ObjectFailed(_))) => {
            ". The object holds an operator's decision. `holdfast restore --dry-run` prints its key; \
             see \"An object cannot be read\" in docs/operations/restore.md"
        }
        _ => "",
    }
}

pub(crate) fn is_store_outage(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Unavailable(_) | StoreError::Aborted(_) | StoreError::Fenced
    )
}

fn is_bucket_outage(error: &BucketError) -> bool {
    matches!(
        error,
        BucketError::Unavailable(_) | BucketError::ObjectFailed(_)
    )
}
