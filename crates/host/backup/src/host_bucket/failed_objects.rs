//! Tells a failure of one object from a failure of the bucket (docs/decisions/0058).
//!
//! A job stops if the bucket fails, and continues without an object that fails alone. Neither
//! failure says anything about an object's content.

use bucket::Failure;
use serde::Serialize;
use store::FailedObject;

use super::{HostBucket, READ_ATTEMPTS};
use crate::error::{BackupError, BucketError};
use crate::keys::OWNER_KEY;

/// The failed attempts of one operation that reads the bucket.
pub struct ReadAttempts<'a> {
    bucket: &'a HostBucket,
    /// The key that failed in each attempt.
    failed_keys: Vec<Option<String>>,
}

impl<'a> ReadAttempts<'a> {
    /// Starts with no failed attempt.
    pub fn new(bucket: &'a HostBucket) -> Self {
        ReadAttempts {
            bucket,
            failed_keys: Vec::new(),
        }
    }

    /// Records that an attempt ended with `error`. Succeeds if the caller should try again.
    ///
    /// # Errors
    /// [`BucketError::ObjectFailed`] if one object has failed twice, and the bucket answered
    /// another request after each failure. Otherwise `error`, or the failure of that other request.
    pub async fn retry_after(&mut self, error: BucketError) -> Result<(), BucketError> {
        let (BucketError::Unavailable(failure) | BucketError::Denied(failure)) = &error else {
            return Err(error);
        };
        match self.bucket.objects().get(OWNER_KEY, 0).await {
            Ok(_) | Err(BucketError::NotFound) => {}
            Err(outage) => return Err(outage),
        }

        let key = failure.key().map(str::to_owned);
        if key.is_some() && self.failed_keys.contains(&key) {
            return Err(BucketError::ObjectFailed(failure.clone()));
        }
        self.failed_keys.push(key);
        if self.failed_keys.len() < READ_ATTEMPTS {
            Ok(())
        } else {
            Err(error)
        }
    }
}

impl HostBucket {
    /// Calls `read` until it succeeds, or until [`ReadAttempts::retry_after`] fails.
    pub(crate) async fn read_object<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<T, BucketError> {
        let mut attempts = ReadAttempts::new(self);
        loop {
            match read().await {
                Ok(found) => return Ok(found),
                Err(error) => Box::pin(attempts.retry_after(error)).await?,
            }
        }
    }

    /// Like [`HostBucket::read_object`], for an idempotent operation that also uses the store.
    pub(crate) async fn read_objects<T, F: Future<Output = Result<T, BackupError>>>(
        &self,
        operation: impl Fn() -> F,
    ) -> Result<T, BackupError> {
        let read = || async {
            match operation().await {
                Err(BackupError::Bucket(error)) => Err(error),
                result => Ok(result),
            }
        };
        self.read_object(read).await?
    }
}

/// Converts the content of a [`BucketError::ObjectFailed`].
pub fn failed_object(failure: &Failure) -> FailedObject {
    FailedObject {
        key: failure.key().unwrap_or_default().to_owned(),
        cause: failure.to_string(),
    }
}

/// The objects that a command could not read. Its size is bounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FailedObjects {
    /// The number of objects, including those that are not listed.
    pub count: u64,
    /// The first [`FailedObjects::MAX_LISTED`] objects.
    pub listed: Vec<FailedObject>,
}

impl FailedObjects {
    /// The most objects that are listed.
    pub const MAX_LISTED: usize = 100;

    /// Counts `object`, unless it is listed already.
    pub fn add(&mut self, object: FailedObject) {
        if self.listed.iter().any(|listed| listed.key == object.key) {
            return;
        }
        self.count += 1;
        if self.listed.len() < Self::MAX_LISTED {
            self.listed.push(object);
        }
    }

    /// Adds all objects that `other` has counted.
    pub fn append(&mut self, other: FailedObjects) {
        self.count += other.count - other.listed.len() as u64;
        other.listed.into_iter().for_each(|object| self.add(object));
    }
}
