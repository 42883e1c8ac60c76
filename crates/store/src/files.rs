//! Files that versions kept whole name (05 §16.6), and how they come and go with the versions.

use std::collections::BTreeMap;

use minca_record::files::NamedFile;

use crate::StoreError;
use crate::failure::corrupt;

/// Where the putting of a file in the bucket got to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUpload {
    /// The store writer under whose prefix it is put.
    pub writer: [u8; 16],
    /// The bucket's name for the upload of its parts; `None` where it is put in one piece.
    pub upload: Option<String>,
    /// The parts that are in the bucket, by index, with what the bucket answered for each.
    pub parts: BTreeMap<u32, String>,
}

/// A file that is whole in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeptFile {
    /// Its id and its size.
    pub named: NamedFile,
    /// The store writer under whose prefix it is.
    pub writer: [u8; 16],
}

/// A file of which something is in the bucket that is to be deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DroppedFile {
    /// Its id and its size.
    pub named: NamedFile,
    /// The store writer under whose prefix it is.
    pub writer: [u8; 16],
    /// The bucket's name for an upload of its parts, to be given up first.
    pub upload: Option<String>,
}

/// What a file counts for in a space's `file_bytes`: all of it and its chunk list once it is kept, and
/// before that the `part_bytes` that are in the bucket.
pub(crate) fn counted_bytes(file: &NamedFile, stage: Stage, part_bytes: i64) -> i64 {
    match stage {
        // At most 2^31 and a list.
        Stage::Kept => i64::try_from(file.with_list()).unwrap_or(i64::MAX),
        Stage::ToFetch => part_bytes,
        Stage::OtherSize | Stage::Dropped | Stage::Deleting => 0,
    }
}

/// How far a file is in its life; the numbers are those of the column `files.stage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Versions name it. Some of it may be in the bucket.
    ToFetch = 0,
    /// Versions name it, and it is whole in the bucket.
    Kept = 1,
    /// Another size of the same id is kept, so that no file has this one.
    OtherSize = 2,
    /// No version names it, and something of it is in the bucket.
    Dropped = 3,
    /// It is being deleted from the bucket, whoever names it.
    Deleting = 4,
}

impl Stage {
    /// A stage as it was written.
    pub(crate) fn read(number: i64) -> Result<Stage, StoreError> {
        Ok(match number {
            0 => Stage::ToFetch,
            1 => Stage::Kept,
            2 => Stage::OtherSize,
            3 => Stage::Dropped,
            4 => Stage::Deleting,
            _ => return Err(corrupt("a file has an unknown stage")),
        })
    }

    /// Where a file is once all of it is in the bucket.
    pub(crate) fn once_whole(self) -> Stage {
        match self {
            Stage::ToFetch | Stage::OtherSize | Stage::Kept => Stage::Kept,
            Stage::Dropped => Stage::Dropped,
            Stage::Deleting => Stage::Deleting,
        }
    }

    /// As it is written.
    pub(crate) fn number(self) -> i16 {
        self as i16
    }
}

/// A file's row, as far as a commit needs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileRow {
    /// How many versions name it.
    pub(crate) names: i64,
    pub(crate) stage: Stage,
    /// All of it is in the bucket.
    pub(crate) is_whole: bool,
    /// Something of it may be in the bucket.
    pub(crate) is_begun: bool,
    /// Bytes of its parts that are, while it is being put there.
    pub(crate) part_bytes: i64,
}

/// A file that a commit has more or fewer versions name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TouchedFile {
    pub(crate) named: NamedFile,
    /// How many versions come to name it.
    pub(crate) added: i64,
    /// How many go that named it.
    pub(crate) removed: i64,
    /// Its row before, if it had one.
    pub(crate) row: Option<FileRow>,
    /// Whether the same id is kept with another size.
    pub(crate) is_other_size: bool,
}

/// What a commit makes of the files of a space.
#[derive(Debug, Default)]
pub(crate) struct ChangedFiles {
    /// With how many versions name each from now on, and its stage.
    pub(crate) written: Vec<(NamedFile, i64, Stage)>,
    /// Named by no version, and nothing of them is in the bucket.
    pub(crate) forgotten: Vec<NamedFile>,
    /// What it adds to the number of names in the space.
    pub(crate) names: i64,
    /// What it adds to the bytes of the files that count.
    pub(crate) bytes: i64,
}

impl ChangedFiles {
    pub(crate) fn of(touched: &[TouchedFile]) -> ChangedFiles {
        let mut changed = ChangedFiles::default();
        for file in touched {
            let before = file.row.map_or(0, |row| row.names);
            let names = before + file.added - file.removed;
            let stage = file.next_stage(names);
            changed.names += names - before;
            let counted = |stage| {
                let part_bytes = file.row.map_or(0, |row| row.part_bytes);
                counted_bytes(&file.named, stage, part_bytes)
            };
            changed.bytes += stage.map_or(0, counted);
            changed.bytes -= file.row.map_or(0, |row| counted(row.stage));
            match stage {
                Some(stage) => changed.written.push((file.named, names, stage)),
                None => changed.forgotten.push(file.named),
            }
        }
        changed
    }
}

impl TouchedFile {
    /// Where the file is once so many versions name it; `None` where it is forgotten.
    fn next_stage(&self, names: i64) -> Option<Stage> {
        let Some(row) = self.row else {
            return Some(match self.is_other_size {
                true => Stage::OtherSize,
                false => Stage::ToFetch,
            });
        };
        match row.stage {
            Stage::Deleting => Some(Stage::Deleting),
            _ if names == 0 => row.is_begun.then_some(Stage::Dropped),
            // Nothing of it was deleted yet, so it is what it was.
            Stage::Dropped if row.is_whole => Some(Stage::Kept),
            Stage::Dropped => Some(Stage::ToFetch),
            stage => Some(stage),
        }
    }
}
