//! The spaces and host records that a restore has deferred, because the bucket failed to read one
//! of their objects.

use serde::Serialize;

/// An object whose requests keep failing while the bucket answers others. Its key can identify a
/// tenant: do not log it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct FailedObject {
    /// The object's key or the listed prefix, including the bucket's prefix.
    pub key: String,
    /// The provider's answer, without identifiers.
    pub cause: String,
}

/// The part of a deferred space that the bucket failed to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeferredPart {
    /// The metadata backup, or a marker that decides whether the space exists. The space's row may
    /// be outdated, so the space is not opened, and its backup is neither written nor deleted.
    Metadata,
    /// A segment, a file or one of their listings.
    Contents,
}

/// A space whose restore waits for an object, without delaying the end of the host's restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeferredSpace {
    /// What has yet to be read.
    pub part: DeferredPart,
    /// The object that failed last.
    pub object: FailedObject,
}
