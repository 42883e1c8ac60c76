//! A space's files in mirrors (05 §16.6).
//!
//! ```text
//! files/<space id>/<store writer id>/<id>        an encrypted file
//! files/<space id>/<store writer id>/<id>.list   its chunk list
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId};

use super::{FileStore, chunk_indexes, chunk_span, unknown_file_error};
use crate::storage::StorageError;
use crate::storage::directory::{Directory, Stamp};
use crate::storage::local_store::Checked;

const FILES: &str = "files";
const LIST_SUFFIX: &str = ".list";

/// The files of one space in one mirror. An unreadable or invalid copy counts as absent.
#[derive(Clone, Debug)]
pub(crate) struct FileMirror {
    writers: Directory,
}

impl FileMirror {
    pub(crate) fn new(root: &Directory, space: ContentId) -> FileMirror {
        FileMirror {
            writers: root.join(FILES).join(space),
        }
    }

    /// Creates the directory for the files of all spaces.
    pub(crate) fn create_directory(root: &Directory) -> Result<(), StorageError> {
        root.join(FILES).create()
    }

    /// Deletes every writer's files of a space.
    pub(crate) fn delete_space(root: &Directory, space: ContentId) -> Result<(), StorageError> {
        root.join(FILES).remove_tree(&space.to_string(), 1)
    }

    /// Deletes one writer's files of a space, and the space's directory if no other writer has one
    /// there.
    pub(crate) fn delete_writer(
        root: &Directory,
        space: ContentId,
        writer: &str,
    ) -> Result<(), StorageError> {
        root.join(FILES).join(space).remove_tree(writer, 0)?;
        root.join(FILES).remove_tree(&space.to_string(), 0)
    }

    /// Returns the directory with all files of `space` in the blob store `root`.
    pub(crate) fn space_path(root: &Directory, space: ContentId) -> std::path::PathBuf {
        root.join(FILES).path(&space.to_string())
    }

    /// Adds up the sizes of all writers' readable files.
    pub(crate) fn total_bytes(&self) -> u64 {
        let sizes = self
            .writers()
            .filter_map(|writer| writer.total_bytes().ok());
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the copies that have a chunk list, without verifying them.
    pub(crate) fn copies(&self) -> Vec<(FileId, Stamp)> {
        let copies = |writer: Directory| stamp_copies(&writer, writer.files().unwrap_or_default());
        self.writers().flat_map(copies).collect()
    }

    /// Reads the copies of a file, and returns the stamp of the first that is intact.
    pub(crate) fn verify(&self, id: &FileId) -> Option<Stamp> {
        self.writers().find_map(|writer| verify_copy(&writer, id))
    }

    /// Reads one writer's copy. If it is intact, makes it durable and returns its stamp.
    pub(crate) fn verify_and_sync(
        &self,
        writer: &str,
        id: &FileId,
    ) -> Result<Option<Stamp>, StorageError> {
        let own = self.writers.join(writer);
        let stamp = verify_copy(&own, id);
        if stamp.is_some() {
            own.sync(names(id))?;
        }
        Ok(stamp)
    }

    /// Returns whether a copy has the right size and is no newer than its chunk list, which is
    /// written last. This reads no content, so the copy may still be damaged.
    pub(crate) fn has_unmodified_copy(&self, list: &ChunkList) -> bool {
        self.writers().any(|writer| {
            let metadata = |name: String| writer.metadata(&name).ok()?;
            let [Some(copy), Some(list_file)] = names(&list.id()).map(metadata) else {
                return false;
            };
            copy.len() == list.size()
                && (copy.ctime(), copy.ctime_nsec()) <= (list_file.ctime(), list_file.ctime_nsec())
        })
    }

    /// Durably writes a copy from the chunks in `source`. Returns `None`, and writes
    /// nothing, if a chunk is missing or does not match the list.
    pub(crate) fn write(
        &self,
        writer: &str,
        list: &ChunkList,
        source: &mut dyn FileStore,
    ) -> Result<Option<Stamp>, StorageError> {
        let own = self.writers.join(writer);
        let id = list.id();
        let mut is_source_intact = true;
        let written = own.write_with(&id.to_string(), |out| {
            chunk_indexes(list).try_for_each(|index| {
                let chunk = source.verified_chunk(list, index).ok().flatten();
                is_source_intact = chunk.is_some();
                out.write_all(&chunk.ok_or_else(unknown_file_error)?)
            })
        });
        if !is_source_intact {
            return Ok(None);
        }
        written.and_then(|()| own.write(&list_name(&id), list.as_bytes()))?;
        Ok(stamp_copy(&own, &id))
    }

    /// Durably makes the intact file at `source` a writer's copy, without copying its content.
    /// Fails if it is on another file system, or the writer has a copy.
    pub(crate) fn link(
        &self,
        writer: &str,
        list: &ChunkList,
        source: &Path,
    ) -> Result<Option<Stamp>, StorageError> {
        let own = self.writers.join(writer);
        let id = list.id();
        own.link(&id.to_string(), source)?;
        own.write(&list_name(&id), list.as_bytes())?;
        Ok(stamp_copy(&own, &id))
    }

    /// Makes a writer's intact copy count as [unmodified](FileMirror::has_unmodified_copy), and
    /// returns its stamp. Removing another link to the copy alters its change time.
    pub(crate) fn restamp(&self, writer: &str, id: &FileId) -> Option<Stamp> {
        let own = self.writers.join(writer);
        // After a failure, the copy is read more often than necessary.
        let _ = own.touch(&list_name(id));
        stamp_copy(&own, id)
    }

    /// Removes a writer's temporary files, and returns the ids of its other files and chunk lists.
    pub(crate) fn clean_and_list(&self, writer: &str) -> Result<Vec<FileId>, StorageError> {
        let own = self.writers.join(writer);
        own.remove_temp_files()?;
        let id = |name: &String| FileId::parse(name.strip_suffix(LIST_SUFFIX).unwrap_or(name));
        Ok(own.files()?.iter().filter_map(id).collect())
    }

    /// Deletes a writer's copies of these files.
    pub(crate) fn remove(&self, writer: &str, ids: Checked<&[FileId]>) -> Result<(), StorageError> {
        self.writers
            .join(writer)
            .remove(ids.into_inner().iter().flat_map(names))
    }

    fn writers(&self) -> impl Iterator<Item = Directory> {
        let names = self.writers.subdirectories().unwrap_or_default();
        names.into_iter().map(|name| self.writers.join(name))
    }

    /// Returns the verified chunk list of a copy that has the right size.
    pub(crate) fn chunk_list(&self, id: &FileId) -> Option<ChunkList> {
        self.writers().find_map(|writer| read_list(&writer, id))
    }

    /// Returns a chunk from the first copy in which it matches the list.
    pub(crate) fn chunk(&self, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
        self.writers()
            .find_map(|writer| read_chunk(&writer, list, index))
    }
}

fn list_name(id: &FileId) -> String {
    format!("{id}{LIST_SUFFIX}")
}

fn names(id: &FileId) -> [String; 2] {
    [id.to_string(), list_name(id)]
}

/// Reads a writer's copy, and returns its stamp if it is intact.
fn verify_copy(writer: &Directory, id: &FileId) -> Option<Stamp> {
    let stamp = stamp_copy(writer, id)?;
    let list = read_list(writer, id)?;
    let is_intact = chunk_indexes(&list).all(|index| read_chunk(writer, &list, index).is_some());
    is_intact.then_some(stamp)
}

/// Returns a combined stamp for each pair of a file and its chunk list among `names`.
fn stamp_copies(writer: &Directory, names: Vec<String>) -> Vec<(FileId, Stamp)> {
    let stamps = writer.stamps(names).unwrap_or_default();
    let copies = stamps.iter().filter_map(|(name, list_stamp)| {
        let name = name.strip_suffix(LIST_SUFFIX)?;
        Some((
            FileId::parse(name)?,
            stamps.get(name)? ^ list_stamp.rotate_left(32),
        ))
    });
    copies.collect()
}

fn stamp_copy(writer: &Directory, id: &FileId) -> Option<Stamp> {
    Some(stamp_copies(writer, names(id).into()).pop()?.1)
}

fn read_list(writer: &Directory, id: &FileId) -> Option<ChunkList> {
    let copy = writer.metadata(&id.to_string()).ok()??;
    // The list of the largest file is as long as one chunk.
    let list = writer.read(&list_name(id), CHUNK_SIZE).ok()??;
    ChunkList::parse(id, copy.len(), &list).ok()
}

fn read_chunk(writer: &Directory, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
    let (offset, length) = chunk_span(list, index)?;
    let chunk = writer
        .read_at(&list.id().to_string(), offset, length)
        .ok()??;
    list.matches_chunk(index.into(), &chunk).then_some(chunk)
}
