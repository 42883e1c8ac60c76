//! File storage (05 §16.6). Each file is one object under its store writer's prefix, next to its
//! chunk list.
//!
//! A single-part file is written with one request. Larger files use a multipart upload, whose parts
//! are durable once written, so that any process can resume it.

mod batch;
mod gc;
mod read;
mod unrecorded;
mod upload;

use std::collections::BTreeMap;

use bucket::remote::HedgedPut;
use bytes::Bytes;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::{ChunkList, FileId, FileRef};
use minca_record::hex;
use object_store::PutPayload;
use store::StoredFile;

use crate::error::BucketError;
use crate::host_bucket::{DeletionKind, HostBucket};
use crate::keys::{self, FileLocation, WriterId};

pub(crate) use batch::{BATCH_FILES, read_batch};
pub use gc::delete_dropped_files;
pub(crate) use gc::delete_recorded_files;
pub(crate) use read::{MAX_CHUNK_LIST_BYTES, SCAN_RANGE_BYTES};
pub use rows::FILE_PART_BYTES;
pub(crate) use unrecorded::{pending_copies, writers_with_files};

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
    /// Converts the listing entry to a [`StoredFile`], assuming that the file is complete.
    pub(crate) fn to_stored(self) -> StoredFile {
        let id = self.location.file;
        let size = self.size;
        StoredFile {
            file_ref: FileRef { id, size },
            writer: self.location.writer,
        }
    }
}

impl HostBucket {
    /// Uploads a file of at most one part ([`FILE_PART_BYTES`] bytes).
    pub async fn put_file(
        &self,
        location: &FileLocation,
        bytes: Vec<Bytes>,
    ) -> Result<(), BucketError> {
        let path = self.objects().path(&keys::file(location));
        let payload: PutPayload = bytes.into_iter().collect();
        let put = self
            .objects()
            .store()
            .put_opts(&path, payload, HedgedPut.into());
        put.await
            .map(drop)
            .map_err(|error| BucketError::from_request(error, &path))
    }

    /// Writes a file's chunk list next to the file.
    pub async fn put_chunk_list(
        &self,
        location: &FileLocation,
        list: &ChunkList,
    ) -> Result<(), BucketError> {
        let bytes = Bytes::copy_from_slice(list.as_bytes());
        self.put_hedged(&keys::chunk_list(location), bytes).await
    }

    /// Lists a space's files, sorted by store writer and id.
    pub async fn list_files(&self, space: &ContentId) -> Result<Vec<ListedFile>, BucketError> {
        let mut objects = self
            .objects()
            .list_parsed(&keys::files(space), |key, object| {
                let (writer, name) = key.split_once('/')?;
                let list_id = name.strip_suffix(keys::CHUNK_LIST_SUFFIX);
                let file = FileId::parse(list_id.unwrap_or(name))?;
                let content_size = list_id.is_none().then_some(object.size);
                Some((hex::decode_exact(writer)?, file, content_size))
            });
        let mut files: BTreeMap<(WriterId, FileId), (u64, bool)> = BTreeMap::new();
        while let Some((writer, file, content_size)) = objects.try_next().await? {
            let (size, has_list) = files.entry((writer, file)).or_default();
            match content_size {
                Some(content_size) => *size = content_size,
                None => *has_list = true,
            }
        }
        let files = files
            .into_iter()
            .map(|((writer, file), (size, has_list))| ListedFile {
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
