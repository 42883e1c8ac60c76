//! Tar archives for exporting and importing spaces. An archive follows the bucket layout (05 §16.2,
//! 08 §14.1), so it is a valid bucket once unpacked. It also has each space's constitution, in its
//! shareable form, next to the segments.
//!
//! ```text
//! <space>/space.json                      the constitution with its id
//! <space>/<store writer>/000001-….seg     all versions, in the order they were written
//! files/<space>/<store writer>/<id>.list, then <id>: each referenced file
//! host/carried/<space>.json, host/writers/<space>/<store writer>.json
//! export.json                             the manifest; written last to detect truncation
//! ```

mod files;
mod gaps;
mod read;
mod write;

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hex;
use minca_record::segment::SegmentName;
use store::{ExportError, StoreError};

use crate::error::BucketError;
use crate::keys::{self, WriterId};

pub use files::FileExportStats;
pub use gaps::{AccountScanner, ExportGaps};
pub use read::{ArchiveReader, ArchivedSpace, ImportStats};
pub use write::{ArchiveWriter, ExportStats};

/// Format version of `export.json`. Every earlier one is read too. It rises with the format of the
/// segments, because a release that cannot read them would import nothing and report success.
const MANIFEST_FORMAT: u64 = 2;

/// An export or import failure. Messages never identify a space.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file cannot be read or written, or is not a tar archive.
    #[error("archive I/O failed: {0}")]
    Io(#[from] std::io::Error),
    /// An entry does not follow the archive format.
    #[error("invalid archive entry {index}: expected {expected}")]
    InvalidEntry {
        /// The entry's one-based position in the archive.
        index: u64,
        /// A description of the expected entry.
        expected: &'static str,
    },
    /// The manifest, or something that it lists, is missing.
    #[error("the archive is incomplete: {0}; copy or export it again")]
    Incomplete(&'static str),
    /// The manifest has this format, which only a later release reads.
    #[error("the archive has format {0}, which needs a newer release; upgrade Holdfast")]
    NewerFormat(u64),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A space cannot be read completely.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// The parsed path of an archive entry. An entry's raw path is untrusted, so an import never uses
/// it as a file name or bucket key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryPath {
    /// The list of the archive's contents.
    Manifest,
    Constitution(ContentId),
    Segment(ContentId, SegmentName),
    /// The chunk list of the file in the next entry.
    ChunkList(ContentId, FileId),
    File(ContentId, FileId),
    /// A document private to the exporting host. Imports ignore it.
    HostDocument,
}

impl EntryPath {
    pub fn parse(path: &[u8]) -> Option<EntryPath> {
        let path = std::str::from_utf8(path).ok()?;
        // Accept a leading `./`, which `tar` adds when someone repacks a bucket folder.
        let path = path.strip_prefix("./").unwrap_or(path);
        let parts: Vec<&str> = path.split('/').collect();
        match parts[..] {
            [keys::ARCHIVE_MANIFEST] => Some(EntryPath::Manifest),
            [keys::HOST, _, ..] => Some(EntryPath::HostDocument),
            [space, keys::ARCHIVE_CONSTITUTION] => {
                Some(EntryPath::Constitution(ContentId::parse(space).ok()?))
            }
            [keys::FILES, space, writer, name] => {
                let _: WriterId = hex::decode_exact(writer)?;
                let space = ContentId::parse(space).ok()?;
                match name.strip_suffix(keys::CHUNK_LIST_SUFFIX) {
                    Some(id) => Some(EntryPath::ChunkList(space, FileId::parse(id)?)),
                    None => Some(EntryPath::File(space, FileId::parse(name)?)),
                }
            }
            [space, writer, name] => {
                let _: WriterId = hex::decode_exact(writer)?;
                let space = ContentId::parse(space).ok()?;
                Some(EntryPath::Segment(space, SegmentName::parse(name)?))
            }
            _ => None,
        }
    }
}
