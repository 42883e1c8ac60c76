//! The heartbeat, which records when the host was last running, so that the length of an outage is
//! known afterwards (08 §18).

use billing::document::BucketSecret;
use bytes::Bytes;
use futures::TryStreamExt;

use crate::error::BucketError;
use crate::host_bucket::{HostBucket, ReadOutcome};
use crate::keys::HEARTBEATS;

/// Size limit of a heartbeat. A larger object is not read.
const MAX_DOCUMENT_BYTES: u64 = 1_024;

impl HostBucket {
    /// Returns the time of the latest heartbeat that is not damaged, in seconds since 1970.
    pub async fn heartbeat(&self, secret: &BucketSecret) -> Result<Option<u64>, BucketError> {
        for at in self.heartbeat_times().await?.into_iter().rev() {
            let key = format!("{HEARTBEATS}/{at}");
            let parse = |sealed: Bytes| secret.decrypt(&key, &sealed);
            let read = || self.objects().get_parsed(&key, MAX_DOCUMENT_BYTES, parse);
            match self.read_object(read).await {
                Ok(ReadOutcome::Missing | ReadOutcome::Corrupt) => {}
                // The content only authenticates the name. An older time would credit all
                // subscribers for an outage that did not happen.
                Ok(ReadOutcome::Valid(_)) | Err(BucketError::ObjectFailed(_)) => {
                    return Ok(Some(at));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Returns the times in the names of the heartbeat objects, in ascending order.
    async fn heartbeat_times(&self) -> Result<Vec<u64>, BucketError> {
        let times = self
            .objects()
            .list_parsed(HEARTBEATS, |name, _| name.parse::<u64>().ok());
        let mut times: Vec<u64> = times.try_collect().await?;
        times.sort_unstable();
        Ok(times)
    }

    /// Records that the host is running at `now`, in seconds since 1970, and deletes the other
    /// heartbeats. `nonce` must be random and never reused.
    pub async fn put_heartbeat(
        &self,
        now: u64,
        secret: &BucketSecret,
        nonce: [u8; 12],
    ) -> Result<(), BucketError> {
        // Each heartbeat has a new key, because a versioned bucket may limit the writes to one key.
        let key = format!("{HEARTBEATS}/{now}");
        let sealed = secret.encrypt(&key, &[], nonce);
        let sealed =
            sealed.map_err(|_| BucketError::InvalidDocument("the heartbeat is too large"))?;
        self.put_hedged(&key, sealed).await?;
        for at in self
            .heartbeat_times()
            .await?
            .into_iter()
            .filter(|at| *at != now)
        {
            // Delete without writing a checkpoint first. This deletion is not based on any database
            // row, so a rollback cannot make it wrong.
            self.objects().delete(&format!("{HEARTBEATS}/{at}")).await?;
        }
        Ok(())
    }
}
