//! Tests the requests that backups and file transfers need, at keys that look like theirs.

use futures::future::try_join_all;
use minca_record::content_id::ContentId;
use minca_record::hex;

use super::HostBucket;
use crate::error::BucketError;
use crate::keys;

/// Many packets, because some network faults spare small requests.
const OBJECT_BYTES: usize = 32 << 10;

/// Writes, reads and deletes a segment and a file of a space that cannot exist. A fault that affects only
/// some real spaces does not fail it, because another worker would not serve those better.
pub struct BucketProbe {
    bucket: HostBucket,
    /// The keys that may still exist, because a run failed or was cancelled.
    leftovers: Vec<String>,
}

impl BucketProbe {
    /// Sends no request.
    pub fn new(bucket: HostBucket) -> BucketProbe {
        BucketProbe {
            bucket,
            leftovers: Vec::new(),
        }
    }

    /// Runs the test. Cancel-safe.
    ///
    /// # Errors
    /// A request failed, or this installation does not own the bucket.
    pub async fn run(&mut self) -> Result<(), BucketError> {
        self.bucket.ensure_owner().await?;
        self.delete_leftovers().await?;
        // Each run has new keys, because a versioned bucket may limit the writes to one key.
        let nonce =
            getrandom::u64().map_err(|error| BucketError::Unavailable(error.to_string()))?;
        let space = ContentId::of(b"probe");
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
