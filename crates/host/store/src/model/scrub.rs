//! What a scrub reads about a space, and the progress of requested scrubs.

use std::collections::VecDeque;

use minca_sync::shallow::Sums;
use serde::{Deserialize, Serialize};

/// The name of the row in `host_properties` in which the scrub of the host records saves its
/// progress.
pub const RECORD_SCRUB_PROGRESS: &str = "record_scrub_progress";

/// The database row of a hosted, suspended or retained space, as a scrub reads it. The constitution
/// and the read key are left undecoded, because they may be damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptSpace {
    /// Canonical JSON of the constitution. Empty if the database has no constitution for the space.
    pub constitution: Vec<u8>,
    /// The DID of the read key.
    pub read_key: Option<String>,
    /// See [`HostedSpace::revision`](crate::HostedSpace::revision).
    pub revision: u64,
    /// The space's `revision` at the time when its metadata backup was last written or deleted.
    pub backup_revision: u64,
    /// Whether the operator references the space.
    pub by_operator: bool,
    /// Whether the space must have a metadata backup.
    pub is_referenced: bool,
    /// Whether a restore is pending, in which case the stored data is incomplete.
    pub needs_restore: bool,
    /// Whether a rebuild has closed the space and has not finished.
    pub is_damaged: bool,
    /// The size of the space's versions and files, in bytes.
    pub bytes: u64,
    /// The size of the space's versions alone, in bytes.
    pub record_bytes: u64,
    /// The number of references from the space's versions to files.
    pub file_refs: u64,
    /// The names of the segments that contain a version which the last restore could not store.
    /// `None` if the space's number of versions has changed since that restore. The list is then
    /// out of date, because another restore may be able to store more of those versions.
    pub unrestorable_segments: Option<Vec<String>>,
    /// The state of the space's scrubs.
    pub schedule: ScrubSchedule,
}

/// The state of a space's scrubs. Times are in seconds since 1970, by the database's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubSchedule {
    /// When the last finished scrub began.
    pub scrubbed_at: u64,
    /// When the scrub in progress began. If a scrub was requested and has not begun, the earliest
    /// time at which it may begin. `None` if no scrub is in progress or requested.
    pub started_at: Option<u64>,
    /// The saved position from which the space's unfinished scrub resumes, or `None` if no position
    /// is saved.
    pub cursor: Option<String>,
    /// The number of scheduled scrubs in a row that have found the space intact. `None` if the next
    /// scrub, or the one in progress, must read everything.
    pub intact_scrubs: Option<u64>,
}

/// What the latest scrub of a space saw in the bucket's listing. The scrub encodes both fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceListing {
    /// The fingerprints of the space's objects.
    pub fingerprints: Vec<u8>,
    /// The objects that the scrub before it had seen with the same fingerprints.
    pub unchanged: Vec<u8>,
}

/// A collection and its recorded sums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionRow {
    /// The collection's number within its space.
    pub number: i64,
    /// The collection's name.
    pub name: String,
    /// The count and sum of the ids of the collection's versions.
    pub sums: Sums,
}

/// A position in the versions of a space's quarantined copies, which are the rows that the space
/// had before a rebuild. The default value is the position before the first version.
#[derive(Debug, Default)]
pub struct QuarantineCursor {
    /// The number of the `spaces` row of the quarantined copy that is being read.
    pub(crate) copy: i64,
    /// The number of the last quarantined version that was compared with the rebuilt space. `None`
    /// if the comparison must continue with the next quarantined copy.
    pub(crate) after: Option<i64>,
    /// The quarantined versions that the rebuilt space lacks and that have yet to be returned. Each
    /// entry has a version's number and its size in bytes.
    pub(crate) pending: VecDeque<(i64, u64)>,
}

/// The progress of the scrubs that one request has started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubStatus {
    /// The number of spaces that the request covers.
    pub spaces: u64,
    /// The number of spaces whose scrub has not finished.
    pub pending_spaces: u64,
    /// The number of shards that have yet to search the bucket for spaces that the database lacks.
    pub pending_shards: u64,
    /// The number of spaces that only the bucket has, and that could not be restored.
    pub unknown_spaces: u64,
    /// Whether the scrub of the host records has yet to finish.
    pub are_records_pending: bool,
    /// The number of host records that were repaired.
    pub repaired_records: u64,
    /// The number of host records that could not be repaired.
    pub damaged_records: u64,
    /// An opaque number that changes whenever an unfinished scrub or restore advances.
    pub activity: u64,
    /// The id and the scrub result (JSON) of each space in which the scrub found a problem. The
    /// list stays empty until the scrubs of all requested spaces have finished.
    pub results: Vec<(String, String)>,
}

impl ScrubStatus {
    /// Whether everything that the request covers was scrubbed.
    pub fn is_finished(&self) -> bool {
        self.pending_spaces == 0 && self.pending_shards == 0 && !self.are_records_pending
    }
}

/// How a scrub ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubEnd {
    /// The scrub's findings, as JSON. `None` if the space was intact.
    pub result: Option<String>,
    /// Whether the scrub's final check still found damage. If so, the space's next scrub reads
    /// everything.
    pub is_damaged: bool,
    /// Whether the space's quarantined copies (its rows from before a rebuild) may have data that
    /// the space lacks. If this is false, the copies are deleted.
    pub needs_copies: bool,
}
