//! A quick probe of the basic operations that the host needs from a bucket.

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use object_store::path::Path;

use super::put_parts;
use crate::client::Bucket;
use crate::error::{describe, is_transient};

/// A step of the probe. Steps run in declaration order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeStep {
    /// Writes an object.
    Put,
    /// Reads the object.
    Get,
    /// Reads a range of the object.
    Range,
    /// Finds the object in a listing.
    List,
    /// Overwrites the object with a multipart upload.
    Multipart,
    /// Deletes the object and confirms that it is gone.
    Delete,
}

impl std::fmt::Display for ProbeStep {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Range => "ranged get",
            Self::List => "list",
            Self::Multipart => "multipart upload",
            Self::Delete => "delete",
        })
    }
}

/// A failed probe.
#[derive(Debug, thiserror::Error)]
#[error("the bucket probe failed at {step}: {reason}")]
pub struct ProbeError {
    /// The first step that failed.
    pub step: ProbeStep,
    /// The cause, with a remedy if one is known.
    pub reason: String,
    /// Whether the cause looks like an outage rather than a misconfiguration.
    pub is_transient: bool,
}

const CONTENT: &[u8] = b"Holdfast bucket probe";
const MULTIPART_CONTENT: &[u8] = b"Holdfast multipart upload probe";
const RANGE: std::ops::Range<u64> = 9..14;

impl Bucket {
    /// Runs every [`ProbeStep`] on a scratch object, to detect a misconfigured or unsuitable bucket
    /// before anything depends on it.
    pub async fn probe(&self) -> Result<(), ProbeError> {
        let mut nonce = [0; 8];
        getrandom::fill(&mut nonce).map_err(|error| ProbeStep::Put.error(error))?;
        let store = self.store();
        let path = self.path(&super::probe_key(&nonce));
        ProbeStep::Put.check(store.put(&path, CONTENT.into()).await)?;

        // Delete the object even if a step fails.
        let result = self.probe_object(&path).await;
        let deleted = store.delete(&path).await;
        result?;
        ProbeStep::Delete.check(deleted)?;
        match store.head(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => {
                ProbeStep::Delete.check(result)?;
                Err(ProbeStep::Delete.error("the object still exists"))
            }
        }
    }

    /// Runs the steps between the first write and the deletion.
    async fn probe_object(&self, path: &Path) -> Result<(), ProbeError> {
        let store = self.store();
        self.probe_content(ProbeStep::Get, path, CONTENT).await?;

        let part = ProbeStep::Range.check(store.get_range(path, RANGE).await)?;
        if CONTENT.get(RANGE.start as usize..RANGE.end as usize) != Some(&*part) {
            return Err(ProbeStep::Range.error("the response does not match the requested range"));
        }

        let listed = store.list(Some(&self.path(super::PROBE_PREFIX)));
        let listed: Vec<_> = ProbeStep::List.check(listed.try_collect().await)?;
        if !listed.iter().any(|object| object.location == *path) {
            return Err(ProbeStep::List.error("the object is not in the listing"));
        }

        let step = ProbeStep::Multipart;
        step.check(put_parts(store, path, [Bytes::from_static(MULTIPART_CONTENT)]).await)?;
        self.probe_content(step, path, MULTIPART_CONTENT).await
    }

    async fn probe_content(
        &self,
        step: ProbeStep,
        path: &Path,
        expected: &[u8],
    ) -> Result<(), ProbeError> {
        let response = step.check(self.store().get(path).await)?;
        if step.check(response.bytes().await)? != expected {
            return Err(step.error("the content read differs from the content written"));
        }
        Ok(())
    }
}

impl ProbeStep {
    /// Attributes a failed request to this step.
    fn check<T>(self, result: object_store::Result<T>) -> Result<T, ProbeError> {
        result.map_err(|error| ProbeError {
            step: self,
            reason: describe(&error, &Path::default()),
            is_transient: is_transient(&error),
        })
    }

    fn error(self, reason: impl ToString) -> ProbeError {
        ProbeError {
            step: self,
            reason: reason.to_string(),
            is_transient: false,
        }
    }
}
