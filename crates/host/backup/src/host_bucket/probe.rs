//! A health check that sends the kinds of request that backups and file transfers need, with
//! similar keys.

use futures::future::try_join_all;
use minca_record::hex;

use super::{HostBucket, MAX_OBJECT_BYTES};
use crate::error::BucketError;
use crate::keys;

/// The size of a test object. It spans many packets, because some network faults affect only large
/// requests.
const OBJECT_BYTES: usize = 32 << 10;

/// Tests the bucket by writing, reading and deleting a segment and a file of a space that cannot
/// exist.
///
/// The probe deliberately misses faults that affect only some real spaces, because moving those
/// spaces to another worker would not help.
pub struct BucketProbe {
    bucket: HostBucket,
    /// The keys of test objects that may still exist, because a run failed or was cancelled.
    leftovers: Vec<String>,
}

impl BucketProbe {
    /// Creates a probe without sending a request.
    pub fn new(bucket: HostBucket) -> BucketProbe {
        BucketProbe {
            bucket,
            leftovers: Vec::new(),
        }
    }

    /// Writes, reads and deletes the test objects once. The future may be cancelled, because the
    /// next call deletes any objects that were left behind.
    ///
    /// # Errors
    /// A request failed, or this installation does not own the bucket.
    pub async fn run(&mut self) -> Result<(), BucketError> {
        self.delete_leftovers().await?;
        // Each run has new keys, because a versioned bucket may limit the writes to one key.
        let nonce =
            getrandom::u64().map_err(|error| BucketError::Unavailable(error.to_string().into()))?;
        let space = keys::probe_space();
        let name = hex::encode(&nonce.to_be_bytes());
        let segment = keys::segment(&space, &[0; 16], &format!("000001-{name}.seg"));
        let file = format!("{}/{}/{name}", keys::files(&space), hex::encode(&[0; 16]));
        self.leftovers = vec![segment, file];
        let objects = self.bucket.objects();
        let tests = self.leftovers.iter().map(|key| async {
            objects.put(key, vec![0; OBJECT_BYTES]).await?;
            objects.get(key, OBJECT_BYTES as u64).await
        });
        try_join_all(tests).await?;
        self.delete_leftovers().await
    }

    /// Reads the owner record, which every bucket in use has. Unlike [`BucketProbe::run`], this
    /// takes one request, and does not need the database.
    ///
    /// # Errors
    /// The request failed, or the record is missing.
    pub async fn read(&self) -> Result<(), BucketError> {
        let objects = self.bucket.objects();
        let record = objects.get(keys::OWNER_KEY, MAX_OBJECT_BYTES).await?;
        record.map(drop).ok_or(BucketError::NotFound)
    }

    async fn delete_leftovers(&mut self) -> Result<(), BucketError> {
        try_join_all(
            self.leftovers
                .iter()
                .map(|key| self.bucket.objects().delete(key)),
        )
        .await?;
        self.leftovers.clear();
        Ok(())
    }
}
