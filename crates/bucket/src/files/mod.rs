//! File storage (05 §16.6). Each file is one object under its store writer's prefix, next to its
//! chunk list.
//!
//! A single-part file is written with one request. Larger files use a multipart upload, whose parts
//! are durable once written, so that any process can resume it.

mod adoption;
mod gc;
mod read;
mod upload;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId, FileRef};
use minca_record::hex;
use object_store::PutPayload;
use store::StoredFile;

use crate::bucket::Bucket;
use crate::deletion_log::DeletionKind;
use crate::error::BucketError;
use crate::keys::{self, WriterId};

pub use adoption::adopt_files;
pub(crate) use adoption::{pending_file_ids, unrecorded_files, writers_with_files};
pub use engine::rows::FILE_PART_BYTES;
pub use gc::delete_dropped_files;
pub(crate) use read::{MAX_CHUNK_LIST_BYTES, SCAN_RANGE_BYTES};

/// The location of a file in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileLocation {
    /// The space that the file belongs to.
    pub space: ContentId,
    /// The store writer that uploaded it.
    pub writer: [u8; 16],
    /// The file's id.
    pub file: FileId,
}

impl FileLocation {
    /// The location of a stored file.
    pub fn from_stored(space: &ContentId, file: &StoredFile) -> FileLocation {
        FileLocation {
            space: *space,
            writer: file.writer,
            file: file.named.id,
        }
    }
}

/// A file found in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedFile {
    /// The file's location.
    pub location: FileLocation,
    /// Size in bytes, or 0 if only the chunk list exists.
    pub size: u64,
    /// Whether the chunk list exists.
    pub has_list: bool,
}

impl ListedFile {
    /// The store's representation of this file, assuming that it is complete.
    pub(crate) fn to_stored(self) -> StoredFile {
        let (id, size) = (self.location.file, self.size);
        StoredFile {
            named: FileRef { id, size },
            writer: self.location.writer,
        }
    }
}

impl Bucket {
    /// Uploads a file of at most one part ([`FILE_PART_BYTES`] bytes).
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn put_file(
        &self,
        location: &FileLocation,
        bytes: Vec<Bytes>,
    ) -> Result<(), BucketError> {
        let path = self.path(&keys::file(location));
        let payload = PutPayload::from_iter(bytes);
        let put = self.store().put_opts(&path, payload, Default::default());
        put.await
            .map(drop)
            .map_err(|error| BucketError::from_request(error, &path))
    }

    /// Writes a file's chunk list next to the file.
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn put_chunk_list(
        &self,
        location: &FileLocation,
        list: &ChunkList,
    ) -> Result<(), BucketError> {
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        self.put(&keys::chunk_list(location), bytes).await
    }

    /// Lists a space's files, sorted by store writer and id.
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn list_files(&self, space: &ContentId) -> Result<Vec<ListedFile>, BucketError> {
        let folder = keys::files(space);
        let prefix = self.path(&folder);
        let mut files: BTreeMap<(WriterId, FileId), (u64, bool)> = BTreeMap::new();
        let mut listed = self.list(&folder);
        while let Some(object) = listed.try_next().await? {
            let parts = object.location.prefix_match(&prefix);
            let Some(found) = parts.and_then(|parts| {
                let parts: Vec<_> = parts.collect();
                parse_file_key(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())
            }) else {
                continue;
            };
            let (writer, file, is_list) = found;
            let (size, has_list) = files.entry((writer, file)).or_default();
            match is_list {
                true => *has_list = true,
                false => *size = object.size,
            }
        }
        let files = files.into_iter();
        let files = files.map(|((writer, file), (size, has_list))| ListedFile {
            location: FileLocation {
                space: *space,
                writer,
                file,
            },
            size,
            has_list,
        });
        Ok(files.collect())
    }

    /// Deletes files and their chunk lists, in bulk if the provider supports it. Ignores missing
    /// objects.
    ///
    /// # Errors
    /// [`BucketError`]. Some files may already have been deleted.
    pub async fn delete_files(&self, locations: &[FileLocation]) -> Result<(), BucketError> {
        let objects = locations
            .iter()
            .flat_map(|location| [keys::file(location), keys::chunk_list(location)]);
        self.delete_all(objects, keys::FILES).await?;
        self.deletions().record(DeletionKind::File, locations.len());
        Ok(())
    }
}

/// Parses a key below a space's file prefix into `(writer, file id, is chunk list)`.
fn parse_file_key(parts: &[&str]) -> Option<(WriterId, FileId, bool)> {
    let [writer, name] = parts else {
        return None;
    };
    let id = name.strip_suffix(keys::CHUNK_LIST_SUFFIX);
    let file = FileId::parse(id.unwrap_or(name))?;
    Some((hex::decode_exact(writer)?, file, id.is_some()))
}
