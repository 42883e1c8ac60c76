//! The state of the bucket: metadata backups, segments and their store writers (05 §16.2–16.4).

use std::time::Duration;

use minca_record::content_id::ContentId;

use super::{HostedSpace, NewSpace};

/// A space that has a metadata backup in the bucket and must be restored from there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackedUpSpace {
    /// The space, with the read key to use until its access history is restored.
    pub space: NewSpace,
    /// The revision of the metadata backup.
    pub revision: u64,
    /// The time of the last write according to the bucket, in seconds since 1970.
    pub last_written_at: u64,
    /// Whether the operator references the space.
    pub by_operator: bool,
}

/// Which spaces [`Store::schedule_restores`](crate::Store::schedule_restores) schedules for
/// restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpacesToRestore {
    /// Only the spaces that have no row in the database.
    Unknown,
    /// The spaces that have no row in the database, and also those that are already hosted,
    /// retained or suspended.
    UnknownAndKept,
}

/// A space whose metadata backup may be out of date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingMetadata {
    /// The space's current row.
    pub row: HostedSpace,
    /// Whether the space has any reference. A suspended space's references count too. If it has
    /// none, its metadata backup must be deleted.
    pub is_referenced: bool,
}

/// The range of a space's versions that are committed but not yet flushed to the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushBacklog {
    /// The sequence number of the oldest unflushed version.
    pub first: u64,
    /// The sequence number of the newest unflushed version. Versions committed later get higher
    /// ones.
    pub last: u64,
    /// The size of the oldest unflushed version, in bytes.
    pub first_bytes: u64,
    /// Whether the space's metadata backup is out of date too, as after a change of its read key.
    pub is_metadata_pending: bool,
}

/// This host's store writer for one space (05 §16.2, 08 §14.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreWriter {
    /// The id, which appears in the bucket as 32 hex digits.
    pub id: [u8; 16],
    /// The counter of the store writer's last segment, or 0 before its first segment.
    pub last_counter: u64,
    /// Whether the bucket has the store writer's marker in `host/writers/…`.
    pub announced: bool,
}

/// A segment in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRow {
    /// The store writer whose prefix contains the segment.
    pub writer: [u8; 16],
    /// The position among that store writer's segments, starting at 1.
    pub counter: u64,
    /// The file name, `<counter>-<hash>.seg`.
    pub name: String,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// The ids of the versions in the segment.
    pub versions: Vec<ContentId>,
}

/// The location of a segment in the bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SegmentKey {
    /// The store writer whose prefix contains the segment.
    pub writer: [u8; 16],
    /// The position among that store writer's segments.
    pub counter: u64,
    /// The file name.
    pub name: String,
}

impl From<&SegmentRow> for SegmentKey {
    fn from(row: &SegmentRow) -> SegmentKey {
        SegmentKey {
            writer: row.writer,
            counter: row.counter,
            name: row.name.clone(),
        }
    }
}

/// The age of the oldest changes that the bucket does not reflect yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupLag {
    /// The age of the oldest unflushed commit.
    pub flush: Duration,
    /// The age of the oldest change that needs compaction, such as a dropped body.
    pub compaction: Duration,
    /// The longest time that a file has been waiting for a device to upload it, in whole seconds.
    pub file_fetch: Duration,
    /// The number of files that wait for a device to upload them. Counting stops at the limit that
    /// the caller of the query gave.
    pub files_to_fetch: u64,
}

/// The result of a compaction (05 §16.4 "Compaction").
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentReplacement {
    /// The segments that the compaction uploaded. They contain everything that is kept from the
    /// segments that they replace.
    pub new: Vec<SegmentRow>,
    /// The replaced segments, which must be deleted from the bucket. Some may have no row in the
    /// database.
    pub old: Vec<SegmentKey>,
    /// The ids of the versions whose removal this compaction completes in the bucket. Each version
    /// was either stripped or reduced to a stub, and no segment contains the removed data any more.
    pub dropped: Vec<ContentId>,
}
