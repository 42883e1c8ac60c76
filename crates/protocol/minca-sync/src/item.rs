//! Items, the `(timestamp, id)` pairs that set reconciliation compares (05 §2).

use minca_record::{content_id::ContentId, time::item_timestamp};

/// The sync identity of a stored version (05 §2). Items are ordered by `timestamp`, then by the
/// bytes of `id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Item {
    /// The version's `createdAt` in Unix seconds, or 0 if that is invalid or not positive. Used
    /// only for ordering.
    pub timestamp: u64,
    /// The digest inside the version's content id.
    pub id: [u8; 32],
}

impl Item {
    /// Creates the item for a version with this `createdAt` and id.
    pub fn from_version(created_at: &str, id: &ContentId) -> Self {
        Self {
            timestamp: item_timestamp(created_at),
            id: *id.digest(),
        }
    }
}
