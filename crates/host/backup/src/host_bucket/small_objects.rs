//! Reads the small objects on which host-wide decisions depend: the checkpoints and the owner
//! record. Checksums detect a faulty read, and retries keep a faulty read from being mistaken for a
//! damaged object.

use bytes::{Buf, Bytes};
use minca_record::content_id::ContentId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Duration, Instant, sleep};

use super::{HostBucket, ReadOutcome};
use crate::error::BucketError;

/// How long an object must stay unreadable to count as damaged.
pub(super) const CONFIRMATION_TIME: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(250);

pub(crate) const MAX_SMALL_OBJECT_BYTES: u64 = 4_096;

impl HostBucket {
    /// Reads and parses a small object. Reports [`ReadOutcome::Corrupt`] only after the reads of
    /// several seconds have failed to parse.
    pub(crate) async fn get_confirmed<T>(
        &self,
        key: &str,
        parse: fn(Bytes) -> Option<T>,
    ) -> Result<ReadOutcome<T>, BucketError> {
        let deadline = Instant::now() + CONFIRMATION_TIME;
        loop {
            match self
                .objects()
                .get_parsed(key, MAX_SMALL_OBJECT_BYTES, parse)
                .await?
            {
                ReadOutcome::Corrupt if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                outcome => return Ok(outcome),
            }
        }
    }
}

/// Encodes a struct as a JSON object with the additional member `checksum`.
pub(crate) fn encode_with_checksum(record: &impl Serialize) -> String {
    let mut object = json!(record);
    object["checksum"] = checksum(&object).into();
    object.to_string()
}

/// Decodes the result of [`encode_with_checksum`]. Returns `None` if the JSON is invalid or the
/// checksum does not match.
pub(crate) fn decode_with_checksum<T: DeserializeOwned>(bytes: Bytes) -> Option<T> {
    let mut object: serde_json::Value = serde_json::from_reader(bytes.reader()).ok()?;
    let found = object.as_object_mut()?.remove("checksum")?;
    (found == checksum(&object)).then(|| serde_json::from_value(object).ok())?
}

fn checksum(object: &serde_json::Value) -> String {
    ContentId::of(object.to_string().as_bytes()).to_string()
}
