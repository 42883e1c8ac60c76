//! What a scrub reads about a space, and the progress of requested scrubs.

use std::collections::VecDeque;

use minca_sync::shallow::Sums;
use serde::{Deserialize, Serialize};

/// The host property in which the scrub of the host records saves its progress.
pub const RECORD_SCRUB_PROGRESS: &str = "record_scrub_progress";

/// The row of a hosted, suspended or retained space. Values that may be damaged are not decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptSpace {
    /// Canonical JSON of the constitution. Empty if its row is missing.
    pub constitution: Vec<u8>,
    /// The DID of the read key.
    pub read_key: Option<String>,
    /// See [`HostedSpace::revision`](crate::HostedSpace::revision).
    pub revision: u64,
    /// The revision at which the metadata backup was last written or deleted.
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
    /// The number of references from the space's versions to files.
    pub file_refs: u64,
    /// The names of the segments that the last restore could not store completely. `None` if the
    /// number of versions has changed since, so that another restore may get further.
    pub unrestorable_segments: Option<Vec<String>>,
    /// The state of the space's scrubs.
    pub schedule: ScrubSchedule,
}

/// The state of a space's scrubs. Times are in seconds since 1970, by the database's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubSchedule {
    /// When the last finished scrub began.
    pub scrubbed_at: u64,
    /// When the unfinished scrub began, or when a requested one may begin.
    pub started_at: Option<u64>,
    /// Where the unfinished scrub resumes.
    pub cursor: Option<String>,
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

/// A position in the quarantined copies of a space. The default is the start.
#[derive(Debug, Default)]
pub struct QuarantineCursor {
    /// The number of the copy's row in `spaces`.
    pub(crate) copy: i64,
    /// The number of the last version that was compared. `None` at the end of the copy.
    pub(crate) after: Option<i64>,
    /// The numbers and sizes of the versions to return next.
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
    /// The id and result (JSON) of each space that was not intact. Empty while spaces are pending.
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
    /// Whether the scrub's final check still found damage. If so, the space's next scrub is not skipped.
    pub is_damaged: bool,
    /// Whether the space's quarantined copies may have data that the space lacks. If not, the copies are
    /// deleted.
    pub needs_copies: bool,
}
