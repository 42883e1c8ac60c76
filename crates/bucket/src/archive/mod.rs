//! Spaces in a tar: the layout of a bucket (05 §16.2, 08 §14.1), so that unpacked it is one, and
//! beside each space's segments its constitution as it is handed around.
//!
//! ```text
//! <space>/space.json                      the constitution with its id
//! <space>/<store writer>/000001-….seg     all versions, in the order they were written
//! files/<space>/<store writer>/<id>.list, then <id>: each file that versions name
//! host/carried/<space>.json, host/writers/<space>/<store writer>.json
//! export.json                             last: what there is, or it was cut short
//! ```

mod files;
mod read;
mod write;

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hex;
use minca_record::segment::SegmentName;
use store::StoreError;

use crate::error::BucketError;
use crate::keys::{self, WriterId};

pub use files::ArchivedFiles;
pub use read::{Archive, ArchivedSpace, Taken};
pub use write::{ArchiveWriter, Archived};

/// The last file's format.
const END_FORMAT: u64 = 1;

/// Why spaces could not be written into an archive, or taken out of it. None names any.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The file can't be read or written, or is no tar.
    #[error("archive I/O failed: {0}")]
    Io(#[from] std::io::Error),
    /// Something in it isn't as in an archive of spaces.
    #[error("invalid archive entry {place}: expected {expected}")]
    Entry {
        /// Its place in the archive, from 1.
        place: u64,
        /// What was expected there.
        expected: &'static str,
    },
    /// The end is missing, or part of what it lists.
    #[error("the archive is incomplete: {0}; copy or export it again")]
    NotWhole(&'static str),
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// What an entry of an archive is, by its path. No path is used for anything else.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    /// What is in the archive.
    End,
    /// A space's constitution.
    Space(ContentId),
    /// One of its segments.
    Segment(ContentId, SegmentName),
    /// The chunk list of a file of its, which comes next.
    ChunkList(ContentId, FileId),
    /// A file of its.
    File(ContentId, FileId),
    /// A record of the host that wrote it, which is nobody else's.
    OfItsHost,
}

impl Place {
    fn of(path: &[u8]) -> Option<Place> {
        let path = std::str::from_utf8(path).ok()?;
        // As where a bucket's folder was packed again.
        let path = path.strip_prefix("./").unwrap_or(path);
        let parts: Vec<&str> = path.split('/').collect();
        match parts[..] {
            [keys::EXPORT] => Some(Place::End),
            [keys::HOST, _, ..] => Some(Place::OfItsHost),
            [space, keys::SPACE] => Some(Place::Space(ContentId::parse(space).ok()?)),
            [keys::FILES, space, writer, name] => {
                let _: WriterId = hex::decode_exact(writer)?;
                let space = ContentId::parse(space).ok()?;
                match name.strip_suffix(keys::LIST) {
                    Some(id) => Some(Place::ChunkList(space, FileId::parse(id)?)),
                    None => Some(Place::File(space, FileId::parse(name)?)),
                }
            }
            [space, writer, name] => {
                let _: WriterId = hex::decode_exact(writer)?;
                let space = ContentId::parse(space).ok()?;
                Some(Place::Segment(space, SegmentName::parse(name)?))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_in_a_bucket_has_a_place() {
        let space = ContentId::of(b"a space");
        let writer = "ab".repeat(16);
        let name = SegmentName::of(1, b"bytes");
        let segment = format!("{space}/{writer}/{name}");
        assert_eq!(Place::of(b"export.json"), Some(Place::End));
        let of_space = format!("./{space}/space.json");
        assert_eq!(Place::of(of_space.as_bytes()), Some(Place::Space(space)));
        let expected = Some(Place::Segment(space, name.clone()));
        assert_eq!(Place::of(segment.as_bytes()), expected);
        assert_eq!(Place::of(b"host/carried/some.json"), Some(Place::OfItsHost));
        let id = "cd".repeat(32);
        let file = format!("files/{space}/{writer}/{id}");
        let read = FileId::parse(&id).unwrap();
        let expected = Some(Place::File(space, read));
        assert_eq!(Place::of(file.as_bytes()), expected);
        let expected = Some(Place::ChunkList(space, read));
        assert_eq!(Place::of(format!("{file}.list").as_bytes()), expected);
        for odd in [
            "",
            "/",
            "host",
            "space.json",
            "/export.json",
            "../export.json",
            &format!("/{segment}"),
            &format!("../{segment}"),
            &format!("{space}/../{name}"),
            &format!("{space}/{writer}/../{name}"),
            &format!("{space}/{writer}/{name}/"),
            &format!("{space}/{writer}/{name}.tmp"),
            &format!("{space}/{}/{name}", "AB".repeat(16)),
            &format!("other/{writer}/{name}"),
            &format!("files/{space}/{writer}/{name}"),
            &format!("files/{space}/{writer}/../{id}"),
        ] {
            assert_eq!(Place::of(odd.as_bytes()), None, "{odd}");
        }
        assert_eq!(Place::of(b"\xff/space.json"), None);
    }
}
