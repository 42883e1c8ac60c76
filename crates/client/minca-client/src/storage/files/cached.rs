//! A [`FileStore`] that reads files from mirrors, and caches those that the data folder still
//! lacks.
//!
//! New and downloaded files enter the cache, and the next push moves them to the data folder.
//! Reading writes to the cache only to repair a damaged copy.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::Sender;

use minca_record::files::{ChunkList, FileId};

use super::{DiskFileStore, FileAdder, FileMirror, FileStore, chunk_indexes, chunk_span};
use crate::storage::work_done::READ_BYTES;

/// The files of one space in the cache, the data folder and the extra mirrors.
#[derive(Debug)]
pub(crate) struct MirroredFileStore {
    cache: DiskFileStore,
    folder: FileMirror,
    extra: Vec<FileMirror>,
    /// The chunk list of the file that was last read.
    reading: Option<ChunkList>,
    /// The files that were already complete in the cache, and may have been damaged there.
    inherited: HashSet<FileId>,
    completed: Sender<FileId>,
}

impl MirroredFileStore {
    /// Sends the id of each file that is or becomes complete in the cache to `completed`.
    pub(crate) fn new(
        cache: DiskFileStore,
        folder: FileMirror,
        extra: Vec<FileMirror>,
        completed: Sender<FileId>,
    ) -> io::Result<MirroredFileStore> {
        let mut store = MirroredFileStore {
            cache,
            folder,
            extra,
            reading: None,
            inherited: HashSet::new(),
            completed,
        };
        for file in store.cache.file_ids()? {
            if store.cache.is_complete(&file) {
                store.inherited.insert(file);
            }
            if store.is_damaged(&file) {
                // The read error may have been temporary. A full disk must not keep the space
                // closed.
                let _ = store.ensure_local(&file);
            }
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

    fn mirrors(&self) -> impl Iterator<Item = &FileMirror> {
        [&self.folder].into_iter().chain(&self.extra)
    }

    fn mirrored_list(&self, file: &FileId) -> Option<ChunkList> {
        self.mirrors().find_map(|mirror| mirror.chunk_list(file))
    }

    /// Calls `read` with a file's chunk list. Returns `None` if the list is unknown.
    fn with_list<T>(
        &mut self,
        file: &FileId,
        read: impl FnOnce(&mut Self, &ChunkList) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let list = match self.reading.take() {
            Some(list) if list.id() == *file => Some(list),
            _ => self.chunk_list(file)?,
        };
        let result = list.as_ref().map(|list| read(self, list));
        self.reading = list;
        result.transpose()
    }

    fn has_cached_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        let was_complete = self.cache.is_complete(file);
        let has_chunk = self.cache.has_chunk(file, index)?;
        // Verifying the chunks of an interrupted download can complete it.
        if !was_complete {
            self.report_if_complete(file);
        }
        Ok(has_chunk)
    }

    /// Returns a verified chunk from a mirror. Starts a repair if that reveals damage.
    fn read_mirrored(&mut self, list: &ChunkList, index: u32) -> Option<Vec<u8>> {
        chunk_span(list, index)?;
        if let Some(chunk) = self.folder.chunk(list, index) {
            return Some(chunk);
        }
        let file = list.id();
        let chunk = self
            .extra
            .iter()
            .find_map(|mirror| mirror.chunk(list, index));
        let damaged_copy = match chunk {
            Some(_) => self.folder.chunk_list(&file),
            None => self.mirrored_list(&file),
        };
        if damaged_copy.is_some() && !self.is_damaged(&file) && !self.cache.is_complete(&file) {
            // A full disk must not fail the read.
            let _ = self.salvage(list);
        }
        chunk
    }

    /// Copies the mirrors' intact chunks to the cache. The file counts as absent until the cache
    /// has the rest.
    fn salvage(&mut self, list: &ChunkList) -> io::Result<()> {
        let file = list.id();
        self.cache.begin(list)?;
        self.cache.mark_damaged(&file)?;
        for index in chunk_indexes(list) {
            if self.cache.has_chunk(&file, index)? {
                continue;
            }
            let chunk = self.mirrors().find_map(|mirror| mirror.chunk(list, index));
            if let Some(chunk) = chunk {
                self.cache.put_chunk(&file, index, &chunk)?;
            }
        }
        self.report_if_complete(&file);
        Ok(())
    }
}

impl FileStore for MirroredFileStore {
    fn adder(&self) -> FileAdder {
        let add = self.cache.adder();
        let completed = self.completed.clone();
        // The receiver is gone once the mirrors are closed.
        Box::new(move |chunks| add(chunks).inspect(|list| _ = completed.send(list.id())))
    }

    fn begin(&mut self, list: &ChunkList) -> io::Result<()> {
        self.cache.begin(list)
    }

    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>> {
        let cached = self.cache.chunk_list(file)?;
        Ok(cached.or_else(|| self.mirrored_list(file)))
    }

    fn is_complete(&self, file: &FileId) -> bool {
        self.cache.is_complete(file)
            || (!self.is_damaged(file) && self.mirrored_list(file).is_some())
    }

    fn is_damaged(&self, file: &FileId) -> bool {
        self.cache.is_damaged(file)
    }

    fn ensure_local(&mut self, file: &FileId) -> io::Result<bool> {
        if self.cache.is_complete(file) {
            return Ok(true);
        }
        if self.folder.verify(file).is_some() {
            if self.is_damaged(file) {
                self.cache.remove(file)?;
            }
            return Ok(true);
        }
        if let Some(list) = self.mirrored_list(file) {
            self.salvage(&list)?;
        }
        Ok(self.cache.is_complete(file))
    }

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        if self.has_cached_chunk(file, index)? {
            return Ok(true);
        }
        let is_damaged = self.is_damaged(file);
        let found = self.with_list(file, |store, list| {
            if !is_damaged && store.folder.has_unmodified_copy(list) {
                return Ok(chunk_span(list, index).is_some());
            }
            let Some(chunk) = store.read_mirrored(list, index) else {
                return Ok(false);
            };
            // The download will skip this chunk, and the repair needs all chunks in the cache.
            if is_damaged {
                store.put_chunk(file, index, &chunk)?;
            }
            Ok(true)
        })?;
        Ok(found == Some(true))
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()> {
        match self.cache.put_chunk(file, index, chunk) {
            // Another download has completed the file, and a push has moved it.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_complete(file) => {}
            result => result?,
        }
        self.report_if_complete(file);
        Ok(())
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        let chunk = self.with_list(file, |store, list| store.verified_chunk(list, index))?;
        Ok(chunk.flatten())
    }

    fn verified_chunk(&mut self, list: &ChunkList, index: u32) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = None;
        if self.has_cached_chunk(&list.id(), index)? {
            chunk = self.cache.verified_chunk(list, index)?;
        }
        let chunk = chunk.or_else(|| self.read_mirrored(list, index));
        Ok(chunk.inspect(|chunk| READ_BYTES.add(chunk.len())))
    }

    fn fresh_path(&self, file: &FileId) -> Option<PathBuf> {
        let is_fresh = self.cache.is_complete(file) && !self.inherited.contains(file);
        is_fresh.then(|| self.cache.complete_path(file))
    }

    /// Returns only the cached files.
    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        self.cache.file_ids()
    }

    /// Removes only the cached copy.
    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.reading = None;
        self.cache.remove(file)
    }
}
