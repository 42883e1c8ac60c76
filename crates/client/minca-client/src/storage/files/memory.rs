//! An in-memory [`FileStore`], for tests and temporary devices.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use minca_record::files::{ChunkList, FileId};
use parking_lot::Mutex;

use super::{ChunkListBuilder, FileAdder, FileStore, unknown_file_error};

/// Stores files in memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryFileStore {
    files: Arc<Mutex<HashMap<FileId, StoredFile>>>,
}

/// A chunk list, and the stored chunks by their indexes.
type StoredFile = (ChunkList, BTreeMap<u32, Vec<u8>>);

impl FileStore for MemoryFileStore {
    fn adder(&self) -> FileAdder {
        let files = Arc::clone(&self.files);
        Box::new(move |chunks| {
            let mut builder = ChunkListBuilder::default();
            let mut stored = BTreeMap::new();
            for (index, chunk) in (0..).zip(chunks) {
                let chunk = chunk?;
                builder.push(&chunk)?;
                stored.insert(index, chunk);
            }
            let list = builder.finish()?;
            files.lock().insert(list.id(), (list.clone(), stored));
            Ok(list)
        })
    }

    fn begin(&mut self, list: &ChunkList) -> io::Result<()> {
        let empty = || (list.clone(), BTreeMap::new());
        self.files.lock().entry(list.id()).or_insert_with(empty);
        Ok(())
    }

    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>> {
        Ok(self.files.lock().get(file).map(|(list, _)| list.clone()))
    }

    fn is_complete(&self, file: &FileId) -> bool {
        let files = self.files.lock();
        let stored = files.get(file);
        stored.is_some_and(|(list, chunks)| chunks.len() as u64 == list.chunk_count())
    }

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        let files = self.files.lock();
        let stored = files.get(file);
        Ok(stored.is_some_and(|(_, chunks)| chunks.contains_key(&index)))
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()> {
        let mut files = self.files.lock();
        let (_, chunks) = files.get_mut(file).ok_or_else(unknown_file_error)?;
        chunks.insert(index, chunk.to_vec());
        Ok(())
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        let files = self.files.lock();
        let stored = files.get(file);
        Ok(stored.and_then(|(_, chunks)| chunks.get(&index).cloned()))
    }

    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        Ok(self.files.lock().keys().copied().collect())
    }

    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.files.lock().remove(file);
        Ok(())
    }
}
