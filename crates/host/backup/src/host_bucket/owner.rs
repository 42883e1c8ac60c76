//! The owner record, which identifies the host and the database that a bucket belongs to.

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use store::Store;

use super::installation::Installation;
use super::small_objects::{decode_with_checksum, encode_with_checksum};
use super::{HostBucket, ReadOutcome};
use crate::error::{BackupError, BucketError};
use crate::keys::OWNER_KEY;

/// A database is taken to belong to a bucket only if the database's checkpoint counter is ahead of
/// the bucket's by at most this number. A small lead is normal. The database's first checkpoint is
/// never written to the bucket, and each failed or unfinished checkpoint write increments only the
/// database's counter.
const MAX_MISSING_CHECKPOINTS: u64 = 16;

/// The contents of the owner record, the bucket object that says which host and database the bucket
/// belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerRecord {
    /// The kind of database, such as `SQLite`.
    pub store: String,
    /// The database's random id.
    pub database: String,
    /// The host's DID.
    pub host: String,
    /// Distinguishes the owning database from its copies, which have the same `database` id.
    pub installation: Installation,
}

impl HostBucket {
    /// Reads the owner record, which says which installation owns the bucket. Takes several seconds
    /// if the record is damaged, because the read is retried.
    pub async fn get_owner(&self) -> Result<ReadOutcome<OwnerRecord>, BucketError> {
        self.get_confirmed(OWNER_KEY, decode_with_checksum).await
    }

    /// Replaces the owner record.
    pub async fn put_owner(&self, record: &OwnerRecord) -> Result<(), BucketError> {
        self.put(OWNER_KEY, encode_with_checksum(record)).await
    }

    /// Whether this appears to be the current bucket of `store`: the checkpoints agree, and the
    /// database knows the first space that the bucket lists. Used when the owner record is damaged.
    pub async fn matches_database(&self, store: &Store) -> Result<bool, BackupError> {
        if let Some(space) = self.hosted_space_ids().try_next().await?
            && store.references(&space).await?.is_none()
        {
            return Ok(false);
        }
        let status = self.checkpoint_status(store).await?;
        Ok(!status.needs_recovery() && status.missing_checkpoints() <= MAX_MISSING_CHECKPOINTS)
    }
}
