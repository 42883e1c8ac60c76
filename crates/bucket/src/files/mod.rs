//! Files (05 §16.6): each an object under the prefix of the store writer that put it, its chunk
//! list beside it.
//!
//! A file of one part is put in one piece; of a larger one each part is in the bucket for good
//! once it was put, whoever goes on.

mod dropping;
mod finding;
mod reading;
mod upload;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId, NamedFile};
use minca_record::hex;
use object_store::PutPayload;
use store::KeptFile;

use crate::bucket::Bucket;
use crate::deletion_log::DeletionKind;
use crate::error::BucketError;
use crate::keys::{self, WriterId};

pub use dropping::delete_dropped_files;
pub use engine::rows::FILE_PART;
pub use finding::adopt_files;
pub(crate) use finding::{ids_to_fetch, not_noted, writers_with_files};
pub(crate) use reading::{MOST_LIST_BYTES, STRETCH};

/// Where a file is in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilePlace {
    /// The space it is of.
    pub space: ContentId,
    /// The store writer that put it.
    pub writer: [u8; 16],
    /// Its id.
    pub file: FileId,
}

impl FilePlace {
    /// Where a file is that the store knows to be whole.
    pub fn of(space: &ContentId, file: &KeptFile) -> FilePlace {
        FilePlace {
            space: *space,
            writer: file.writer,
            file: file.named.id,
        }
    }
}

/// What a listing has of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedFile {
    /// Where it is.
    pub place: FilePlace,
    /// How many bytes there are of it; 0 where only its chunk list is there.
    pub size: u64,
    /// Whether its chunk list is there.
    pub has_list: bool,
}

impl ListedFile {
    /// The file as it is if it is whole.
    pub(crate) fn as_kept(&self) -> KeptFile {
        let (id, size) = (self.place.file, self.size);
        KeptFile {
            named: NamedFile { id, size },
            writer: self.place.writer,
        }
    }
}

impl Bucket {
    /// Puts a file of at most one part ([`FILE_PART`]).
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn put_file(&self, place: &FilePlace, bytes: Vec<Bytes>) -> Result<(), BucketError> {
        let path = self.path(&keys::file(place));
        let payload = PutPayload::from_iter(bytes);
        let put = self.store().put_opts(&path, payload, Default::default());
        put.await
            .map(drop)
            .map_err(|error| BucketError::of(error, &path))
    }

    /// Puts a file's chunk list beside it.
    ///
    /// # Errors
    /// [`BucketError`].
    pub async fn put_chunk_list(
        &self,
        place: &FilePlace,
        list: &ChunkList,
    ) -> Result<(), BucketError> {
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        self.put(&keys::chunk_list(place), bytes).await
    }

    /// All files of a space, by store writer and id.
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
                read_key(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())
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
            place: FilePlace {
                space: *space,
                writer,
                file,
            },
            size,
            has_list,
        });
        Ok(files.collect())
    }

    /// Deletes files with their chunk lists, many in one request where the vendor can. What
    /// isn't there is no error.
    ///
    /// # Errors
    /// [`BucketError`]. Some may be deleted then.
    pub async fn delete_files(&self, places: &[FilePlace]) -> Result<(), BucketError> {
        let objects = places
            .iter()
            .flat_map(|place| [keys::file(place), keys::chunk_list(place)]);
        self.delete_all(objects, keys::FILES).await?;
        self.deletions().record(DeletionKind::File, places.len());
        Ok(())
    }
}

/// Whose file an object below a space's files is, and whether it is the chunk list of one.
fn read_key(parts: &[&str]) -> Option<(WriterId, FileId, bool)> {
    let [writer, name] = parts else {
        return None;
    };
    let id = name.strip_suffix(keys::LIST);
    let file = FileId::parse(id.unwrap_or(name))?;
    Some((hex::decode_exact(writer)?, file, id.is_some()))
}
