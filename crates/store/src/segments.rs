//! Segments that are in the bucket, and who wrote them (05 §16.2–16.4).

use std::time::Duration;

use minca_record::content_id::ContentId;

use crate::StoreError;
use crate::codec::count;

/// The versions of a space that no segment holds yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The sequence number of the oldest.
    pub first: u64,
    /// The sequence number of the newest. Versions committed later get higher ones.
    pub last: u64,
    /// The size of the oldest's envelope and body, in bytes.
    pub first_bytes: u64,
}

impl Backlog {
    pub(crate) fn from_row((first, last, bytes): (i64, i64, i64)) -> Result<Backlog, StoreError> {
        Ok(Backlog {
            first: count(first)?,
            last: count(last)?,
            first_bytes: count(bytes)?,
        })
    }
}

/// A store writer id of this host for a space, under one term (05 §16.2, 08 §14.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreWriter {
    /// Its id, written as 32 hex characters in the bucket.
    pub id: [u8; 16],
    /// The counter of the last segment it wrote; 0 before the first.
    pub last_counter: u64,
    /// Whether `host/writers/…` names it in the bucket already.
    pub announced: bool,
}

/// A segment that is in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRow {
    /// The store writer under whose prefix it is.
    pub writer: [u8; 16],
    /// Its place among that store writer's segments, from 1.
    pub counter: u64,
    /// The file name, `<counter>-<hash>.seg`.
    pub name: String,
    /// Length of the file.
    pub bytes: u64,
    /// The versions in it.
    pub versions: Vec<ContentId>,
}

/// A segment in the bucket, by where it is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SegmentKey {
    /// The store writer under whose prefix it is.
    pub writer: [u8; 16],
    /// Its place among that store writer's segments.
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

/// For how long the bucket has lacked what it lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Behind {
    /// Since the oldest commit of which a space has something that no segment holds.
    pub to_write: Duration,
    /// Since the oldest thing that makes segments worth rewriting, as a dropped body that one
    /// still holds.
    pub to_rewrite: Duration,
    /// Since the file came to be wanted that has waited longest for a device that brings it, in
    /// whole seconds.
    pub to_fetch: Duration,
    /// How many files wait so, as far as they were counted.
    pub files_to_fetch: u64,
}

/// Segments put in the place of others (05 §16.4 "Compaction").
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replacement {
    /// They are in the bucket, and hold what is kept of the others.
    pub new: Vec<SegmentRow>,
    /// They are to be deleted, whether they were recorded or not.
    pub old: Vec<SegmentKey>,
    /// Versions that no segment holds any more, or none with the body that was dropped.
    pub dropped: Vec<ContentId>,
}
