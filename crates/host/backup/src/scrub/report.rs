//! The result of a scrub, and the inconsistencies that it can contain.

use minca_record::content_id::ContentId;
use store::{FailedObject, SegmentKey, StoredFile};

use super::ScrubPosition;
use crate::keys::WriterId;

/// The result of one slice of a scrub, that is, of the checks that one call of `Scrubber::slice`
/// made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// Stored versions checked.
    pub versions: u64,
    /// Recorded segments read.
    pub segments: u64,
    /// The number of segments that the database does not record, but whose versions it all has.
    /// Compaction deletes them.
    pub redundant_segments: u64,
    /// Stored files read.
    pub files: u64,
    /// The total size of the files that were read, in bytes.
    pub file_bytes: u64,
    /// Complete files that the host wrote but no version references, for example because the
    /// version was deleted just before the database was lost. See [`crate::Repair::drop_orphans`].
    pub orphaned_files: Vec<StoredFile>,
    /// The problems found.
    pub inconsistencies: Vec<Inconsistency>,
    /// Whether the space was skipped because it is waiting to be restored.
    pub is_restore_pending: bool,
    /// The position at which the scrub continues. `None` if this pass over the space is complete.
    pub next: Option<ScrubPosition>,
}

impl ScrubReport {
    /// Whether rows are missing or corrupt, so that the space must be rebuilt.
    pub fn needs_rebuild(&self) -> bool {
        self.kinds().any(InconsistencyKind::is_row_damage)
    }

    /// Adds the counts and findings of the following step to this report, and takes over that
    /// step's next position.
    pub(super) fn append(&mut self, mut step: ScrubReport) {
        self.versions += step.versions;
        self.segments += step.segments;
        self.redundant_segments += step.redundant_segments;
        self.files += step.files;
        self.file_bytes += step.file_bytes;
        self.orphaned_files.append(&mut step.orphaned_files);
        self.inconsistencies.append(&mut step.inconsistencies);
        self.next = step.next;
    }

    pub(super) fn kinds(&self) -> impl Iterator<Item = &InconsistencyKind> {
        self.inconsistencies.iter().map(|found| &found.kind)
    }

    /// Records an inconsistency.
    pub fn add(&mut self, kind: InconsistencyKind, repair_source: RepairSource) {
        self.inconsistencies.push(Inconsistency {
            kind,
            repair_source,
        });
    }

    /// Drops the inconsistencies that `predicate` selects.
    pub fn remove(&mut self, predicate: impl Fn(&InconsistencyKind) -> bool) {
        self.inconsistencies.retain(|found| !predicate(&found.kind));
    }
}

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
    /// The stored constitution is invalid or belongs to another space, or the stored read key is
    /// damaged.
    Constitution,
    /// A stored version no longer passes validation (02 §9 steps 1–6). `reason` is the protocol's
    /// refusal reason, `no-json` or `checksum`.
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
    /// The version supersedes the one that the database records as its record's current version.
    Head { version: ContentId },
    /// The database lists the version in a segment, but does not have the version itself.
    NotInStore { version: ContentId },
    /// No segment has an identical copy of the version, and it is not waiting for a flush.
    NotInBucket { version: ContentId },
    /// The count and sum of a collection, or of one of its runs, do not match its versions.
    Sum { collection: String },
    /// The space's counters do not match its rows, or rows cannot be decoded.
    Totals,
    /// The space's metadata backup is missing, outdated or invalid.
    MissingMetadata,
    /// A store writer that has objects lacks its marker.
    MissingMarker { writer: WriterId },
    /// A store writer's objects are, or may be, older than the space's tombstone.
    DeletedWriter { writer: WriterId },
    /// The bucket has the space, but the database had no row for it.
    MissingSpace,
    /// The rows that were quarantined before a rebuild contain an intact version that the space now
    /// lacks.
    Quarantined,
    /// The space has fewer versions than it had before a rebuild, according to its quarantined
    /// copy.
    LostVersions,
    /// A segment is missing from the bucket, is corrupt, or differs from its row.
    Segment {
        segment: SegmentKey,
        fault: SegmentFault,
    },
    /// One of the host's own segments is unrecorded and holds versions that the store lacks.
    SegmentNotInStore { segment: SegmentKey },
    /// A stored or lost file is missing or corrupt in the bucket.
    File { file: StoredFile, fault: FileFault },
    /// A file that the store still plans to fetch is already in the bucket.
    FileNotInStore { file: StoredFile },
    /// The requests for an object fail, so it was not checked. This is not damage, and no repair
    /// replaces the object.
    FailedRead { object: FailedObject },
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairSource {
    /// The store has the data that the bucket lacks.
    Store,
    /// The bucket has the data that the store lacks, so the space must be restored.
    Bucket,
    /// Neither the database nor the bucket has the data. Only a device with a copy can supply it.
    Devices,
    /// There is no known repair.
    Unrepairable,
}

impl InconsistencyKind {
    /// The identifier of [`InconsistencyKind::FailedRead`].
    pub(super) const FAILED_READ: &str = "failed-read";

    pub(super) fn is_failed_read(&self) -> bool {
        matches!(self, Self::FailedRead { .. })
    }

    /// Whether this inconsistency means that the space may have lost versions, or the rows that
    /// show which versions it has.
    pub(super) fn may_have_lost_versions(&self) -> bool {
        self.is_row_damage() || matches!(self, Self::Quarantined | Self::LostVersions)
    }

    /// Whether this inconsistency means that database rows are missing or damaged, which only a
    /// rebuild repairs.
    pub(super) fn is_row_damage(&self) -> bool {
        matches!(
            self,
            Self::Corrupt { .. }
                | Self::Row { .. }
                | Self::Head { .. }
                | Self::NotInStore { .. }
                | Self::Sum { .. }
                | Self::Totals
        )
    }

    /// A stable identifier for machine-readable output.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Constitution => "constitution",
            Self::Corrupt { .. } => "damaged",
            Self::Row { .. } => "row",
            Self::Refused { .. } => "refused",
            Self::Head { .. } => "head",
            Self::NotInStore { .. } => "not-in-store",
            Self::NotInBucket { .. } => "not-in-bucket",
            Self::Sum { .. } => "sum",
            Self::Totals => "totals",
            Self::MissingMetadata => "missing-metadata",
            Self::MissingMarker { .. } => "missing-marker",
            Self::DeletedWriter { .. } => "deleted-writer",
            Self::MissingSpace => "missing-space",
            Self::Quarantined => "quarantined",
            Self::LostVersions => "lost-versions",
            Self::Segment { .. } => "segment",
            Self::SegmentNotInStore { .. } => "segment-not-in-store",
            Self::File { .. } => "file",
            Self::FileNotInStore { .. } => "file-not-in-store",
            Self::FailedRead { .. } => Self::FAILED_READ,
        }
    }

    /// The affected version, if any.
    pub fn version(&self) -> Option<ContentId> {
        match self {
            Self::Corrupt { version, .. }
            | Self::Row { version }
            | Self::Refused { version, .. }
            | Self::Head { version }
            | Self::NotInStore { version }
            | Self::NotInBucket { version } => Some(*version),
            _ => None,
        }
    }
}

impl SegmentFault {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Corrupt => "damaged",
            Self::Length => "length",
            Self::Versions => "versions",
        }
    }
}

impl FileFault {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Corrupt => "damaged",
            Self::ChunkList => "chunk-list",
        }
    }
}

impl RepairSource {
    /// A stable identifier for machine-readable output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Bucket => "bucket",
            Self::Devices => "devices",
            Self::Unrepairable => "none",
        }
    }
}
