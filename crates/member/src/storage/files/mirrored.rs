//! A space's files in mirrors (05 §16.6), and a [`FileStore`] that reads them on demand.
//!
//! ```text
//! files/<space id>/<store writer id>/<id>        an encrypted file
//! files/<space id>/<store writer id>/<id>.list   its chunk list
//! ```

use std::collections::HashSet;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId};

use super::{DiskFileStore, FileError, FileStore, chunk_span, unknown_file_error};
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::local_store::LocalStore;

const FILES: &str = "files";
const LIST_SUFFIX: &str = ".list";

/// The files of one space in one mirror. An unreadable or invalid copy counts as absent.
#[derive(Clone, Debug)]
pub(crate) struct FileMirror {
    writers: Directory,
    own: Directory,
    /// Files whose chunk list was verified, so that a later push only checks their names.
    verified: HashSet<FileId>,
}

impl FileMirror {
    pub(crate) fn new(root: &Directory, space: ContentId, writer: &str) -> FileMirror {
        let writers = root.join(FILES).join(space);
        FileMirror {
            own: writers.join(writer),
            writers,
            verified: HashSet::new(),
        }
    }

    /// Deletes every writer's files of a space.
    pub(crate) fn delete_space(root: &Directory, space: ContentId) -> Result<(), StorageError> {
        root.join(FILES).remove_tree(&space.to_string(), 1)
    }

    /// Writes the referenced files that are available in `files` and that no writer has stored.
    pub(crate) fn push(
        &mut self,
        store: &LocalStore,
        files: &mut dyn FileStore,
    ) -> Result<(), StorageError> {
        let listings = self
            .writers()
            .flat_map(|writer| writer.files().unwrap_or_default());
        let names: HashSet<String> = listings.collect();
        for id in store.referenced_files() {
            let is_listed = names.contains(&id.to_string()) && names.contains(&list_name(id));
            if is_listed && (self.verified.contains(id) || self.chunk_list(id).is_some()) {
                self.verified.insert(*id);
            } else if files.is_complete(id) {
                self.write(id, files)?;
            }
        }
        Ok(())
    }

    /// Deletes this writer's files that no whole version references.
    pub(crate) fn remove_unreferenced(&self, store: &LocalStore) -> Result<(), StorageError> {
        for name in self.own.files()? {
            let id = FileId::parse(name.strip_suffix(LIST_SUFFIX).unwrap_or(&name));
            if id.is_some_and(|id| !store.references_file(&id)) {
                self.own.remove(&name)?;
            }
        }
        self.own.remove_temp_files()
    }

    fn write(&self, id: &FileId, files: &mut dyn FileStore) -> Result<(), StorageError> {
        let name = id.to_string();
        let path = self.own.path(&name);
        let Some(list) = files.chunk_list(id).map_err(StorageError::at(&path))? else {
            return Ok(());
        };
        let chunks = (0..).take_while(|index| u64::from(*index) < list.chunk_count());
        // The source may be a damaged copy in another mirror.
        for index in chunks.clone() {
            if !files
                .has_chunk(id, index)
                .map_err(StorageError::at(&path))?
            {
                return Ok(());
            }
        }
        self.own.write_with(&name, |out| {
            for index in chunks {
                out.write_all(&files.chunk(id, index)?.ok_or_else(unknown_file_error)?)?;
            }
            Ok(())
        })?;
        self.own.write(&list_name(id), list.as_bytes())
    }

    fn writers(&self) -> impl Iterator<Item = Directory> {
        let names = self.writers.subdirectories().unwrap_or_default();
        names.into_iter().map(|name| self.writers.join(name))
    }

    /// Returns the verified chunk list of a copy that has the right size.
    fn chunk_list(&self, id: &FileId) -> Option<ChunkList> {
        self.writers().find_map(|writer| {
            let size = writer
                .open_file(&id.to_string())
                .ok()??
                .metadata()
                .ok()?
                .len();
            // The list of the largest file is as long as one chunk.
            let list = writer.read(&list_name(id), CHUNK_SIZE).ok()??;
            ChunkList::parse(id, size, &list).ok()
        })
    }

    /// Returns a chunk from the first copy in which it matches the list.
    fn chunk(&self, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
        let (offset, length) = chunk_span(list, index)?;
        self.writers().find_map(|writer| {
            let file = writer.open_file(&list.id().to_string()).ok()??;
            let mut chunk = vec![0; length];
            file.read_exact_at(&mut chunk, offset).ok()?;
            list.matches_chunk(index.into(), &chunk).then_some(chunk)
        })
    }
}

fn list_name(id: &FileId) -> String {
    format!("{id}{LIST_SUFFIX}")
}

/// A local file cache that fills missing chunks from mirrors.
#[derive(Debug)]
pub(crate) struct MirroredFileStore {
    cache: DiskFileStore,
    mirrors: Vec<FileMirror>,
    /// The chunk list of the file that was last read from a mirror.
    reading: Option<ChunkList>,
}

impl MirroredFileStore {
    pub(crate) fn new(cache: DiskFileStore, mirrors: Vec<FileMirror>) -> MirroredFileStore {
        MirroredFileStore {
            cache,
            mirrors,
            reading: None,
        }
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
        self.cache.add(chunks)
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

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        if self.cache.has_chunk(file, index)? {
            return Ok(true);
        }
        if self.reading.as_ref().is_none_or(|list| list.id() != *file) {
            let Some(list) = self.mirrored_list(file) else {
                return Ok(false);
            };
            self.cache.begin(&list)?;
            self.reading = Some(list);
        }
        let read = |list| {
            self.mirrors
                .iter()
                .find_map(|mirror| mirror.chunk(list, index))
        };
        let Some(chunk) = self.reading.as_ref().and_then(read) else {
            return Ok(false);
        };
        self.cache.put_chunk(file, index, &chunk)?;
        Ok(true)
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()> {
        self.cache.put_chunk(file, index, chunk)
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        match self.has_chunk(file, index)? {
            true => self.cache.chunk(file, index),
            false => Ok(None),
        }
    }

    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        self.cache.file_ids()
    }

    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.reading = None;
        self.cache.remove(file)
    }
}
