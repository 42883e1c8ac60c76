//! Extracts the file references of a version (02 §12).

use super::chunks::{DIGEST_LEN, FileId, MAX_FILE_SIZE, chunk_count};
use crate::json::Value;
use crate::version::Version;

/// Maximum number of file references honored per version (02 §10).
pub const MAX_FILES: usize = 16;

/// A version's reference to a file. Two versions may give the same id with different sizes, but at
/// most one size can be correct (05 §16.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileRef {
    /// The file's id.
    pub id: FileId,
    /// The stored size in bytes, from 1 to 2^31.
    pub size: u64,
}

impl FileRef {
    /// The storage used by the file and its chunk list, in bytes.
    pub fn size_with_list(&self) -> u64 {
        let list = chunk_count(self.size).unwrap_or_default() * DIGEST_LEN as u64;
        self.size.saturating_add(list)
    }

    /// Parses one entry of `files`. Members other than `hash` and `size` are ignored.
    fn from_json(entry: &Value) -> Option<FileRef> {
        let entry = entry.as_object()?;
        let id = FileId::parse(entry.str_member("hash")?)?;
        let size = entry.get("size")?.as_u64()?;
        (1..=MAX_FILE_SIZE)
            .contains(&size)
            .then_some(FileRef { id, size })
    }
}

/// The files that a version references: the first 16 well-formed entries of `files` with distinct
/// ids. A delete references none (02 §12). A malformed `files` member never causes the version to
/// be refused.
pub fn file_refs(version: &Version) -> Vec<FileRef> {
    let files = version.member("files").filter(|_| !version.deleted());

    let mut refs: Vec<FileRef> = Vec::new();
    let entries = files.and_then(Value::as_array).unwrap_or_default();
    for file in entries.iter().filter_map(FileRef::from_json) {
        if refs.len() == MAX_FILES {
            break;
        }
        if refs.iter().all(|other| other.id != file.id) {
            refs.push(file);
        }
    }
    refs
}
