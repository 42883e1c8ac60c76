//! Prints the keys of the objects that the bucket fails to read. Only commands do, because a key
//! can identify a tenant.

use backup::{ArchiveError, BackupError, FailedObjects, RestoreError};
use bucket::BucketError;
use store::FailedObject;
use terminal::escape_control;

pub(super) const REMEDY: &str = "See \"An object cannot be read\" in docs/operations/restore.md.";

/// Returns one line for each listed object, and one for the others.
pub(super) fn describe_failed(failed: &FailedObjects) -> Vec<String> {
    let mut lines: Vec<_> = failed.listed.iter().map(describe_object).collect();
    let unlisted = failed.count - failed.listed.len() as u64;
    if unlisted > 0 {
        lines.push(format!("The bucket fails to read {unlisted} more."));
    }
    lines
}

/// Describes the first `objects` for which the restores of tenants wait.
pub(super) fn describe_deferred(objects: &[FailedObject]) -> String {
    let objects: Vec<_> = objects.iter().map(describe_object).collect();
    format!(
        "the restore of some tenants is deferred, and a running host keeps trying. {}. {REMEDY}",
        objects.join(". ")
    )
}

fn describe_object(object: &FailedObject) -> String {
    format!(
        "Cannot read {}: {}",
        escape_control(&object.key),
        object.cause
    )
}

/// Returns the key of the request to the bucket whose failure ended a command.
pub(crate) fn failed_key(error: &anyhow::Error) -> Option<&str> {
    let from_bucket = match (
        error.downcast_ref(),
        error.downcast_ref(),
        error.downcast_ref(),
    ) {
        (Some(RestoreError::Bucket(error)), _, _)
        | (_, Some(BackupError::Bucket(error)), _)
        | (_, _, Some(ArchiveError::Bucket(error))) => error,
        _ => error.downcast_ref::<BucketError>()?,
    };
    from_bucket.failure()?.key().filter(|key| !key.is_empty())
}
