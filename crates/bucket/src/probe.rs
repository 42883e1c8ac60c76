//! Trying a bucket out: what an operator runs before trusting it.

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectStoreExt, PutPayload};

use crate::bucket::Bucket;
use crate::error::describe;
use crate::keys;
use crate::multipart::put_parts;

/// What was tried, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeStep {
    /// Putting an object.
    Put,
    /// Getting it back.
    Get,
    /// Getting a part of it.
    Range,
    /// Finding it in a listing.
    List,
    /// Putting it once more, as an upload in parts.
    Multipart,
    /// Deleting it, after which it is gone.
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

/// What the bucket can't do, and what it said.
#[derive(Debug, thiserror::Error)]
#[error("the bucket probe failed at {step}: {reason}")]
pub struct ProbeError {
    /// The first thing that failed.
    pub step: ProbeStep,
    /// The cause, with a remedy if one is known.
    pub reason: String,
    /// Whether the cause looks like an outage rather than a misconfiguration.
    pub is_transient: bool,
}

const CONTENT: &[u8] = b"Holdfast tries this bucket out.";
const IN_PARTS: &[u8] = b"Holdfast tries this bucket out, in parts.";
const PART: std::ops::Range<u64> = 9..14;

impl Bucket {
    /// Puts, gets, reads a range of, lists, puts in parts and deletes an object of its
    /// own, so that what a bucket can't do shows before anything depends on it.
    pub async fn probe(&self) -> Result<(), ProbeError> {
        let mut nonce = [0; 8];
        getrandom::fill(&mut nonce).map_err(|error| failed(ProbeStep::Put, error))?;
        let path = self.path(&keys::probe(&nonce));
        let store = self.store();

        let payload = PutPayload::from_static(CONTENT);
        store
            .put(&path, payload)
            .await
            .map_err(|error| refused(ProbeStep::Put, error))?;

        // Deleted whatever comes of the rest.
        let mut tried = self.probe_reads(&path).await;
        if tried.is_ok() {
            tried = self.probe_parts(&path).await;
        }
        let deleted = store
            .delete(&path)
            .await
            .map_err(|error| refused(ProbeStep::Delete, error));
        tried?;
        deleted?;
        match store.head(&path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(refused(ProbeStep::Delete, error)),
            Ok(_) => Err(failed(ProbeStep::Delete, "the object still exists")),
        }
    }

    async fn probe_reads(&self, path: &Path) -> Result<(), ProbeError> {
        let store = self.store();
        let found = store
            .get(path)
            .await
            .map_err(|error| refused(ProbeStep::Get, error))?;
        let bytes = found
            .bytes()
            .await
            .map_err(|error| refused(ProbeStep::Get, error))?;
        if bytes != CONTENT {
            return Err(failed(
                ProbeStep::Get,
                "the content read differs from the content written",
            ));
        }

        let part = store.get_range(path, PART).await;
        let part = part.map_err(|error| refused(ProbeStep::Range, error))?;
        if CONTENT.get(PART.start as usize..PART.end as usize) != Some(&*part) {
            return Err(failed(
                ProbeStep::Range,
                "the response does not match the requested range",
            ));
        }

        let listed = store
            .list(Some(&self.path(keys::PROBE)))
            .try_collect::<Vec<_>>()
            .await;
        let listed = listed.map_err(|error| refused(ProbeStep::List, error))?;
        if !listed.iter().any(|object| object.location == *path) {
            return Err(failed(ProbeStep::List, "the object is not in the listing"));
        }
        Ok(())
    }

    async fn probe_parts(&self, path: &Path) -> Result<(), ProbeError> {
        let step = ProbeStep::Multipart;
        let store = self.store();
        let part = Bytes::from_static(IN_PARTS);
        put_parts(store, path, [part])
            .await
            .map_err(|error| refused(step, error))?;
        let read = async { store.get(path).await?.bytes().await };
        let bytes = read.await.map_err(|error| refused(step, error))?;
        if bytes != IN_PARTS {
            return Err(failed(
                step,
                "the content read differs from the content written",
            ));
        }
        Ok(())
    }
}

fn refused(step: ProbeStep, error: object_store::Error) -> ProbeError {
    ProbeError {
        step,
        reason: describe(&error, &Path::default()),
        is_transient: crate::diagnosis::is_transient(&error),
    }
}

fn failed(step: ProbeStep, reason: impl ToString) -> ProbeError {
    ProbeError {
        step,
        reason: reason.to_string(),
        is_transient: false,
    }
}
