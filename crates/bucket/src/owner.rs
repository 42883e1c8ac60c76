//! The object that names the host and database a bucket belongs to.

use bytes::Bytes;

use crate::bucket::Bucket;
use crate::error::BucketError;

/// Key of the owner record.
pub const OWNER_KEY: &str = "host/owner.json";

const MAX_OWNER_BYTES: u64 = 4_096;

impl Bucket {
    /// The owner record, if there is one. An oversized record is returned as empty.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn get_owner(&self) -> Result<Option<Bytes>, BucketError> {
        match self.get(OWNER_KEY, MAX_OWNER_BYTES).await {
            Err(BucketError::NotFound) => Ok(None),
            found => Ok(Some(found?.unwrap_or_default())),
        }
    }

    /// Replaces the owner record.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn put_owner(&self, record: String) -> Result<(), BucketError> {
        self.put(OWNER_KEY, record).await
    }
}
