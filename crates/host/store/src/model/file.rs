//! Files that whole versions reference (05 §16.6).

use std::collections::BTreeMap;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;

/// The progress of a file's upload to the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileUpload {
    /// The store writer whose prefix contains the file.
    pub writer: [u8; 16],
    /// The bucket's multipart upload id, or `None` for a single PUT.
    pub upload: Option<String>,
    /// The parts uploaded so far. Maps each part's index to the identifier (ETag) that the bucket
    /// returned for that part.
    pub parts: BTreeMap<u32, String>,
}

/// A file that is completely stored in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoredFile {
    /// The file's id and size.
    pub file_ref: FileRef,
    /// The store writer whose prefix contains the file.
    pub writer: [u8; 16],
}

/// A file whose objects must be deleted from the bucket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DroppedFile {
    /// The file's id and size.
    pub file_ref: FileRef,
    /// The store writer whose prefix contains the file.
    pub writer: [u8; 16],
    /// The id of a multipart upload that must be aborted first.
    pub upload: Option<String>,
}

/// A space with files to fetch, and its position in the list of such spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchingSpace {
    /// The space's id.
    pub space: ContentId,
    /// The space's sort key in the list of spaces with files to fetch. The first element is the
    /// time since which the host has wanted the space's oldest missing file. The second is the
    /// space's number in the database.
    pub(crate) position: (i64, i64),
}

/// A file whose upload was completed, and that a version references.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptFile {
    /// The file and its store writer.
    pub file: StoredFile,
    /// Whether the file has failed a check since its upload. A lost file is not served, and is
    /// fetched from devices again.
    pub is_lost: bool,
}
