//! The inconsistencies that a scrub can find.

use minca_record::content_id::ContentId;
use store::{SegmentKey, StoredFile};

/// A problem found by a scrub, and how to repair it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inconsistency {
    /// The problem and its location.
    pub kind: InconsistencyKind,
    /// The source of the correct data.
    pub repair_source: RepairSource,
}

/// The kinds of [`Inconsistency`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum InconsistencyKind {
    /// The stored constitution is invalid or belongs to another space.
    Constitution,
    /// A stored version no longer passes validation (02 §9 steps 1–6). `reason` is the protocol's
    /// refusal reason, or `no-json`.
    Corrupt {
        version: ContentId,
        reason: &'static str,
    },
    /// A version's row does not match its content.
    Row { version: ContentId },
    /// The space's replayed access history refuses a stored version (02 §9.4).
    Refused {
        version: ContentId,
        reason: &'static str,
    },
    /// This version supersedes the one that the store has as its record's head.
    Head { version: ContentId },
    /// The version is recorded for a segment but missing from the store.
    NotInStore { version: ContentId },
    /// No segment has an identical copy of the version, and it is not waiting for a flush.
    NotInBucket { version: ContentId },
    /// The count and sum of a collection, or of one of its runs, do not match its versions.
    Sum { collection: String },
    /// The space's byte or version total is wrong.
    Totals,
    /// The space's metadata backup is missing or invalid, so a restore would miss the space.
    MissingMetadata,
    /// A recorded segment is missing from the bucket or differs from its row.
    Segment {
        writer: [u8; 16],
        name: String,
        fault: SegmentFault,
    },
    /// One of the host's own segments is unrecorded and holds versions that the store lacks.
    SegmentNotInStore { segment: SegmentKey },
    /// A stored file is missing or corrupt in the bucket.
    File { file: StoredFile, fault: FileFault },
    /// A file that the store still plans to fetch is already in the bucket.
    FileNotInStore { file: StoredFile },
}

/// A problem with a file in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileFault {
    /// The file is missing or truncated.
    Missing,
    /// The content does not match the file id.
    Corrupt,
    /// The file is intact, but its chunk list is missing or invalid.
    ChunkList,
}

/// A problem with a segment in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SegmentFault {
    /// The object does not exist.
    Missing,
    /// The content does not match the hash in the name.
    Corrupt,
    /// The length differs from the recorded length.
    Length,
    /// The segment lacks versions that are recorded for it.
    Versions,
}

/// The source of the data that can repair an inconsistency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RepairSource {
    /// The store has the data that the bucket lacks.
    Store,
    /// The bucket has the data that the store lacks, so the space must be restored.
    Bucket,
    /// Neither has the data. Only a device with a copy can supply it.
    Devices,
    /// There is no known repair.
    Unrepairable,
}

impl InconsistencyKind {
    pub(super) fn hides_versions(&self) -> bool {
        matches!(
            self,
            InconsistencyKind::Corrupt { .. }
                | InconsistencyKind::NotInStore { .. }
                | InconsistencyKind::Segment { .. }
                | InconsistencyKind::SegmentNotInStore { .. }
        )
    }

    pub(super) fn is_about_file(&self) -> bool {
        matches!(
            self,
            InconsistencyKind::File { .. } | InconsistencyKind::FileNotInStore { .. }
        )
    }

    /// A stable identifier for machine-readable output.
    pub fn as_str(&self) -> &'static str {
        match self {
            InconsistencyKind::Constitution => "constitution",
            InconsistencyKind::Corrupt { .. } => "damaged",
            InconsistencyKind::Row { .. } => "row",
            InconsistencyKind::Refused { .. } => "refused",
            InconsistencyKind::Head { .. } => "head",
            InconsistencyKind::NotInStore { .. } => "not-in-store",
            InconsistencyKind::NotInBucket { .. } => "not-in-bucket",
            InconsistencyKind::Sum { .. } => "sum",
            InconsistencyKind::Totals => "totals",
            InconsistencyKind::MissingMetadata => "not-listed",
            InconsistencyKind::Segment { .. } => "segment",
            InconsistencyKind::SegmentNotInStore { .. } => "segment-not-in-store",
            InconsistencyKind::File { .. } => "file",
            InconsistencyKind::FileNotInStore { .. } => "file-not-in-store",
        }
    }

    /// The affected version, if any.
    pub fn version(&self) -> Option<ContentId> {
        match self {
            InconsistencyKind::Corrupt { version, .. }
            | InconsistencyKind::Row { version }
            | InconsistencyKind::Refused { version, .. }
            | InconsistencyKind::Head { version }
            | InconsistencyKind::NotInStore { version }
            | InconsistencyKind::NotInBucket { version } => Some(*version),
            InconsistencyKind::Constitution
            | InconsistencyKind::Sum { .. }
            | InconsistencyKind::Totals
            | InconsistencyKind::MissingMetadata
            | InconsistencyKind::Segment { .. }
            | InconsistencyKind::SegmentNotInStore { .. }
            | InconsistencyKind::File { .. }
            | InconsistencyKind::FileNotInStore { .. } => None,
        }
    }
}

impl SegmentFault {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            SegmentFault::Missing => "missing",
            SegmentFault::Corrupt => "damaged",
            SegmentFault::Length => "length",
            SegmentFault::Versions => "versions",
        }
    }
}

impl FileFault {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            FileFault::Missing => "missing",
            FileFault::Corrupt => "damaged",
            FileFault::ChunkList => "list",
        }
    }
}

impl RepairSource {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            RepairSource::Store => "store",
            RepairSource::Bucket => "bucket",
            RepairSource::Devices => "devices",
            RepairSource::Unrepairable => "nothing",
        }
    }
}
