//! Purge markers, which record that the deletion of a space is in progress (08 §16).

use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::json::{self, Object, Value};

use super::DOCUMENT_FORMAT;
use crate::error::BucketError;
use crate::host_bucket::{HostBucket, MAX_OBJECT_BYTES};
use crate::keys::{self, WriterId};

impl HostBucket {
    /// Writes a purge marker, which records that all of the space's data from `writers` is being
    /// deleted (08 §16 step 3). `timestamp` is in Unix seconds.
    pub async fn put_purge_marker(
        &self,
        space: &ContentId,
        writers: impl Iterator<Item = &WriterId>,
        timestamp: u64,
    ) -> Result<(), BucketError> {
        let writers: Vec<Value> = writers.map(|writer| hex::encode(writer).into()).collect();
        let mut record = Object::new();
        record.insert("v", DOCUMENT_FORMAT);
        record.insert("at", timestamp);
        record.insert("why", "removed");
        record.insert("writers", writers);
        self.checkpoint().await?;
        self.put(&keys::purge_marker(space), record.canonical())
            .await
    }

    /// Whether an interrupted deletion of the space may continue. That requires a readable purge
    /// marker that lists all of the space's store writers.
    pub async fn may_resume_purge(&self, space: &ContentId) -> Result<bool, BucketError> {
        let marker = match self
            .objects()
            .get(&keys::purge_marker(space), MAX_OBJECT_BYTES)
            .await
        {
            Err(BucketError::NotFound) => return Ok(false),
            marker => marker?,
        };
        let purged = marker.and_then(|bytes| purged_writers(&bytes));
        let writers = self.marked_writers(space).await?;
        Ok(purged.is_some_and(|purged| writers.keys().all(|writer| purged.contains(writer))))
    }

    /// The spaces that have a purge marker.
    pub async fn pending_purges(&self) -> Result<Vec<ContentId>, BucketError> {
        self.spaces_with_document(keys::PURGE).try_collect().await
    }

    /// Deletes a space's purge marker.
    pub async fn delete_purge_marker(&self, space: &ContentId) -> Result<(), BucketError> {
        self.delete(&keys::purge_marker(space)).await
    }
}

/// Returns the store writers that a purge marker lists, or `None` if the marker is corrupt or has
/// an unknown format.
fn purged_writers(marker: &[u8]) -> Option<Vec<WriterId>> {
    let marker = json::from_slice(marker, json::MAX_PARSE_DEPTH)
        .ok()?
        .into_object()?;
    match (marker.get("v")?.as_u64()?, marker.get("writers")?) {
        (DOCUMENT_FORMAT, Value::Array(writers)) => writers
            .iter()
            .map(|writer| hex::decode_exact(writer.as_str()?))
            .collect(),
        _ => None,
    }
}
