//! The lifecycle of a row in `files`, and how a commit advances it.

use minca_record::files::FileRef;

use crate::error::{StoreResult, corrupt};

/// Returns the bytes that a file adds to its space's `file_bytes`. A stored file counts with its
/// size and its chunk list. A file that is still being fetched counts with `part_bytes`, the size
/// of the parts uploaded so far. A file in any other stage counts as 0.
pub(crate) fn counted_bytes(file: &FileRef, stage: Stage, part_bytes: i64) -> i64 {
    match stage {
        // The conversion cannot fail: a file has at most 2^31 bytes, and its chunk list is much
        // smaller.
        Stage::Stored => i64::try_from(file.size_with_list()).unwrap_or(i64::MAX),
        Stage::ToFetch => part_bytes,
        Stage::WrongSize | Stage::Dropped | Stage::Deleting => 0,
    }
}

/// A file's lifecycle stage. The discriminants are the values of `files.stage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// A version references the file, and the file must be fetched: its upload is incomplete, or
    /// the stored file was lost.
    ToFetch = 0,
    /// Referenced, and complete in the bucket.
    Stored = 1,
    /// A file with the same id but a different size is stored, so the size in this row is wrong.
    WrongSize = 2,
    /// No version references the file, but the bucket may still have its objects.
    Dropped = 3,
    /// The file's objects are being deleted from the bucket. The deletion continues even if a
    /// version references the file again.
    Deleting = 4,
}

impl Stage {
    pub(crate) fn decode(number: i64) -> StoreResult<Stage> {
        Ok(match number {
            0 => Stage::ToFetch,
            1 => Stage::Stored,
            2 => Stage::WrongSize,
            3 => Stage::Dropped,
            4 => Stage::Deleting,
            _ => return Err(corrupt("a file has an unknown stage")),
        })
    }

    /// Returns the stage that a file in this stage enters when its upload completes.
    pub(crate) fn after_upload(self) -> Stage {
        match self {
            Stage::ToFetch | Stage::WrongSize | Stage::Stored => Stage::Stored,
            Stage::Dropped => Stage::Dropped,
            Stage::Deleting => Stage::Deleting,
        }
    }

    /// Returns the value of `files.stage` for this stage.
    pub(crate) fn number(self) -> i16 {
        self as i16
    }
}

/// The columns of `files` that a commit needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileRow {
    /// The number of versions that reference the file.
    pub(crate) ref_count: i64,
    pub(crate) stage: Stage,
    /// Whether the file's upload is complete.
    pub(crate) is_complete: bool,
    /// Whether an upload has begun, so that the bucket may contain objects of the file.
    pub(crate) is_upload_started: bool,
    /// Bytes of the uploaded parts of an incomplete upload.
    pub(crate) part_bytes: i64,
}

/// A file whose reference count a commit changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TouchedFile {
    pub(crate) file_ref: FileRef,
    /// The number of new references.
    pub(crate) added: i64,
    /// The number of removed references.
    pub(crate) removed: i64,
    /// The row before the commit, if there is one.
    pub(crate) row: Option<FileRow>,
    /// Whether a file with the same id but a different size is stored.
    pub(crate) is_wrong_size: bool,
}

/// The changes that a commit makes to a space's files.
#[derive(Debug, Default)]
pub(crate) struct ChangedFiles {
    /// Rows to write, with their new reference counts and stages.
    pub(crate) written: Vec<(FileRef, i64, Stage)>,
    /// The files whose rows are deleted, because no version references them and the bucket has none
    /// of their objects.
    pub(crate) deleted: Vec<FileRef>,
    /// The change in the space's number of file references.
    pub(crate) refs: i64,
    /// The change in the space's `file_bytes`.
    pub(crate) bytes: i64,
}

impl ChangedFiles {
    pub(crate) fn compute(touched: &[TouchedFile]) -> ChangedFiles {
        let mut changed = ChangedFiles::default();
        for file in touched {
            let before = file.row.map_or(0, |row| row.ref_count);
            let ref_count = before + file.added - file.removed;
            let stage = file.next_stage(ref_count);
            changed.refs += ref_count - before;
            let counted = |stage| {
                let part_bytes = file.row.map_or(0, |row| row.part_bytes);
                counted_bytes(&file.file_ref, stage, part_bytes)
            };
            changed.bytes += stage.map_or(0, counted);
            changed.bytes -= file.row.map_or(0, |row| counted(row.stage));
            match stage {
                Some(stage) => changed.written.push((file.file_ref, ref_count, stage)),
                None => changed.deleted.push(file.file_ref),
            }
        }
        changed
    }
}

impl TouchedFile {
    /// Returns the stage that the file enters when its reference count becomes `ref_count`, or
    /// `None` if its row must be deleted.
    fn next_stage(&self, ref_count: i64) -> Option<Stage> {
        let Some(row) = self.row else {
            return Some(if self.is_wrong_size {
                Stage::WrongSize
            } else {
                Stage::ToFetch
            });
        };
        match row.stage {
            Stage::Deleting => Some(Stage::Deleting),
            _ if ref_count == 0 => row.is_upload_started.then_some(Stage::Dropped),
            // A dropped file is referenced again. Its deletion has not started, so a complete file
            // is still intact in the bucket. The exception is a file that is marked complete but
            // also has parts of an unfinished upload. Those parts show that the file was lost and
            // was being replaced, so it must be fetched again.
            Stage::Dropped if row.is_complete && row.part_bytes == 0 => Some(Stage::Stored),
            Stage::Dropped => Some(Stage::ToFetch),
            stage => Some(stage),
        }
    }
}
