//! A quick probe of the basic operations that the host needs from a bucket.

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};

use crate::bucket::Bucket;
use crate::error::describe;
use crate::keys;
use crate::multipart::put_parts;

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

const CONTENT: &[u8] = b"Holdfast tries this bucket out.";
const MULTIPART_CONTENT: &[u8] = b"Holdfast tries this bucket out, in parts.";
const RANGE: std::ops::Range<u64> = 9..14;

impl Bucket {
    /// Runs every [`ProbeStep`] on a scratch object, to detect a misconfigured or unsuitable bucket
    /// before anything depends on it.
    pub async fn probe(&self) -> Result<(), ProbeError> {
        let mut nonce = [0; 8];
        getrandom::fill(&mut nonce).map_err(|error| probe_error(ProbeStep::Put, error))?;
        let path = self.path(&keys::probe(&nonce));
        let store = self.store();

        let payload = PutPayload::from_static(CONTENT);
        store
            .put(&path, payload)
            .await
            .map_err(|error| request_error(ProbeStep::Put, error))?;

        // Delete the object even if a step fails.
        let mut result = self.probe_reads(&path).await;
        if result.is_ok() {
            result = self.probe_multipart(&path).await;
        }
        let deleted = store
            .delete(&path)
            .await
            .map_err(|error| request_error(ProbeStep::Delete, error));
        result?;
        deleted?;
        match store.head(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(request_error(ProbeStep::Delete, error)),
            Ok(_) => Err(probe_error(ProbeStep::Delete, "the object still exists")),
        }
    }

    async fn probe_reads(&self, path: &Path) -> Result<(), ProbeError> {
        let store = self.store();
        let found = store
            .get(path)
            .await
            .map_err(|error| request_error(ProbeStep::Get, error))?;
        let bytes = found
            .bytes()
            .await
            .map_err(|error| request_error(ProbeStep::Get, error))?;
        if bytes != CONTENT {
            return Err(probe_error(
                ProbeStep::Get,
                "the content read differs from the content written",
            ));
        }

        let part = store.get_range(path, RANGE).await;
        let part = part.map_err(|error| request_error(ProbeStep::Range, error))?;
        if CONTENT.get(RANGE.start as usize..RANGE.end as usize) != Some(&*part) {
            return Err(probe_error(
                ProbeStep::Range,
                "the response does not match the requested range",
            ));
        }

        let listed = store
            .list(Some(&self.path(keys::PROBE)))
            .try_collect::<Vec<_>>()
            .await;
        let listed = listed.map_err(|error| request_error(ProbeStep::List, error))?;
        if !listed.iter().any(|object| object.location == *path) {
            return Err(probe_error(
                ProbeStep::List,
                "the object is not in the listing",
            ));
        }
        Ok(())
    }

    async fn probe_multipart(&self, path: &Path) -> Result<(), ProbeError> {
        let step = ProbeStep::Multipart;
        let store = self.store();
        let part = Bytes::from_static(MULTIPART_CONTENT);
        put_parts(store, path, [part])
            .await
            .map_err(|error| request_error(step, error))?;
        let read = async { store.get(path).await?.bytes().await };
        let bytes = read.await.map_err(|error| request_error(step, error))?;
        if bytes != MULTIPART_CONTENT {
            return Err(probe_error(
                step,
                "the content read differs from the content written",
            ));
        }
        Ok(())
    }
}

fn request_error(step: ProbeStep, error: object_store::Error) -> ProbeError {
    ProbeError {
        step,
        reason: describe(&error, &Path::default()),
        is_transient: crate::diagnosis::is_transient(&error),
    }
}

fn probe_error(step: ProbeStep, reason: impl ToString) -> ProbeError {
    ProbeError {
        step,
        reason: reason.to_string(),
        is_transient: false,
    }
}
