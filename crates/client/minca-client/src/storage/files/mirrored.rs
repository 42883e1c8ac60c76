//! A space's files in mirrors (05 §16.6), and a [`FileStore`] that reads them on demand.
//!
//! ```text
//! files/<space id>/<store writer id>/<id>        an encrypted file
//! files/<space id>/<store writer id>/<id>.list   its chunk list
//! ```

use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::Sender;

use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId};

use super::{DiskFileStore, FileError, FileStore, chunk_span, unknown_file_error};
use crate::storage::StorageError;
use crate::storage::directory::{Directory, Stamp};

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

    /// Returns the directory with all files of `space` in the blob store `root`.
    pub(crate) fn space_path(root: &Directory, space: ContentId) -> std::path::PathBuf {
        root.join(FILES).path(&space.to_string())
    }

    /// Returns the copies that have a chunk list, without verifying them.
    pub(crate) fn copies(&self) -> Vec<(FileId, Stamp)> {
        let copies = |writer: Directory| stamp_copies(&writer, writer.files().unwrap_or_default());
        self.writers().flat_map(copies).collect()
    }

    /// Reads the copies of a file, and returns the stamp of the first that is intact.
    pub(crate) fn verify(&self, id: &FileId) -> Option<Stamp> {
        self.writers().find_map(|writer| {
            let stamp = stamp_copy(&writer, id)?;
            let list = read_list(&writer, id)?;
            let is_intact = indexes(&list).all(|index| read_chunk(&writer, &list, index).is_some());
            is_intact.then_some(stamp)
        })
    }

    /// Writes a copy from the chunks that `source` returns. Returns `None`, and writes nothing, if
    /// a chunk is missing or does not match the list.
    pub(crate) fn write(
        &self,
        writer: &str,
        list: &ChunkList,
        mut source: impl FnMut(u32) -> Option<Vec<u8>>,
    ) -> Result<Option<Stamp>, StorageError> {
        let own = self.writers.join(writer);
        let id = list.id();
        let mut is_source_intact = true;
        let written = own.write_with(&id.to_string(), |out| {
            indexes(list).try_for_each(|index| {
                let chunk = source(index).filter(|chunk| list.matches_chunk(index.into(), chunk));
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

    /// Removes a writer's temporary files, and returns the ids of its other files and chunk lists.
    pub(crate) fn clean_and_list(&self, writer: &str) -> Result<Vec<FileId>, StorageError> {
        let own = self.writers.join(writer);
        own.remove_temp_files()?;
        let id = |name: &String| FileId::parse(name.strip_suffix(LIST_SUFFIX).unwrap_or(name));
        Ok(own.files()?.iter().filter_map(id).collect())
    }

    /// Deletes a writer's copies of these files.
    pub(crate) fn remove(&self, writer: &str, ids: &[FileId]) -> Result<(), StorageError> {
        self.writers.join(writer).remove(ids.iter().flat_map(names))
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

fn indexes(list: &ChunkList) -> impl Iterator<Item = u32> {
    (0..).take_while(|index| u64::from(*index) < list.chunk_count())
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
    let file = writer.open_file(&id.to_string()).ok()??;
    // The list of the largest file is as long as one chunk.
    let list = writer.read(&list_name(id), CHUNK_SIZE).ok()??;
    ChunkList::parse(id, file.metadata().ok()?.len(), &list).ok()
}

fn read_chunk(writer: &Directory, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
    let (offset, length) = chunk_span(list, index)?;
    let file = writer.open_file(&list.id().to_string()).ok()??;
    let mut chunk = vec![0; length];
    file.read_exact_at(&mut chunk, offset).ok()?;
    list.matches_chunk(index.into(), &chunk).then_some(chunk)
}

/// A local file cache that reads missing and damaged chunks from mirrors.
#[derive(Debug)]
pub(crate) struct MirroredFileStore {
    cache: DiskFileStore,
    mirrors: Vec<FileMirror>,
    /// The chunk list of the file that was last read. The cache has this list too.
    reading: Option<ChunkList>,
    completed: Sender<FileId>,
}

impl MirroredFileStore {
    /// Sends the id of each file that is or becomes complete in the cache to `completed`.
    pub(crate) fn new(
        cache: DiskFileStore,
        mirrors: Vec<FileMirror>,
        completed: Sender<FileId>,
    ) -> io::Result<MirroredFileStore> {
        let store = MirroredFileStore {
            cache,
            mirrors,
            reading: None,
            completed,
        };
        for file in store.cache.file_ids()? {
            store.report_if_complete(&file);
        }
        Ok(store)
    }

    fn report_if_complete(&self, file: &FileId) {
        if self.cache.is_complete(file) {
            // The receiver is gone once the mirrors are closed.
            let _ = self.completed.send(*file);
        }
    }

    fn mirrored_chunk(&self, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
        self.mirrors
            .iter()
            .find_map(|mirror| mirror.chunk(list, index))
    }

    fn mirrored_list(&self, file: &FileId) -> Option<ChunkList> {
        self.mirrors
            .iter()
            .find_map(|mirror| mirror.chunk_list(file))
    }
}

impl FileStore for MirroredFileStore {
    fn add(
        &mut self,
        chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> Result<ChunkList, FileError> {
        let list = self.cache.add(chunks)?;
        self.report_if_complete(&list.id());
        Ok(list)
    }

    fn begin(&mut self, list: &ChunkList) -> io::Result<()> {
        self.cache.begin(list)
    }

    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>> {
        Ok(self
            .cache
            .chunk_list(file)?
            .or_else(|| self.mirrored_list(file)))
    }

    fn is_complete(&self, file: &FileId) -> bool {
        self.cache.is_complete(file) || self.mirrored_list(file).is_some()
    }

    fn ensure_local(&mut self, file: &FileId) -> io::Result<bool> {
        if !self.cache.is_complete(file)
            && let Some(list) = self.mirrored_list(file)
        {
            for index in indexes(&list) {
                if !self.has_chunk(file, index)? {
                    break;
                }
            }
        }
        Ok(self.cache.is_complete(file))
    }

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        let was_complete = self.cache.is_complete(file);
        if self.cache.has_chunk(file, index)? {
            // Verifying the chunks of an interrupted download can complete it.
            if !was_complete {
                self.report_if_complete(file);
            }
            return Ok(true);
        }
        if self.reading.as_ref().is_none_or(|list| list.id() != *file) {
            let Some(list) = self.mirrored_list(file) else {
                return Ok(false);
            };
            self.cache.begin(&list)?;
            self.reading = Some(list);
        }
        let read = |list| self.mirrored_chunk(list, index);
        let Some(chunk) = self.reading.as_ref().and_then(read) else {
            return Ok(false);
        };
        self.put_chunk(file, index, &chunk)?;
        Ok(true)
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()> {
        self.cache.put_chunk(file, index, chunk)?;
        self.report_if_complete(file);
        Ok(())
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        if !self.has_chunk(file, index)? {
            return Ok(None);
        }
        if self.reading.as_ref().is_none_or(|list| list.id() != *file) {
            self.reading = self.cache.chunk_list(file)?;
        }
        let cached = self.cache.chunk(file, index)?;
        Ok(self.reading.as_ref().and_then(|list| {
            let intact = cached.filter(|chunk| list.matches_chunk(index.into(), chunk));
            intact.or_else(|| self.mirrored_chunk(list, index))
        }))
    }

    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        self.cache.file_ids()
    }

    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.reading = None;
        self.cache.remove(file)
    }
}
