//! Synthetic files that are generated on demand and use no disk space.

use std::collections::HashMap;
use std::collections::HashSet;
use std::io;

use member::storage::files::{FileError, FileStore};
use minca_record::files::{CHUNK_SIZE, ChunkList, FileId, FileRef, chunk_len};
use minca_record::hash::sha256;

/// A file with patterned content that is unique to its number.
#[derive(Debug)]
pub(crate) struct SyntheticFile {
    number: u64,
    list: ChunkList,
}

impl SyntheticFile {
    pub(crate) fn new(number: u64, size: u64) -> SyntheticFile {
        let count = size.div_ceil(CHUNK_SIZE);
        let digests = (0..count).flat_map(|index| sha256(&chunk(number, size, index).unwrap()));
        let list = ChunkList::from_digests(size, digests.collect()).unwrap();
        SyntheticFile { number, list }
    }

    pub(crate) fn reference(&self) -> FileRef {
        FileRef {
            id: self.list.id(),
            size: self.list.size(),
        }
    }
}

fn chunk(number: u64, size: u64, index: u64) -> Option<Vec<u8>> {
    let mut bytes = vec![7; usize::try_from(chunk_len(size, index)?).ok()?];
    let stamp = [number.to_be_bytes(), index.to_be_bytes()].concat();
    bytes.get_mut(..16)?.copy_from_slice(&stamp);
    Some(bytes)
}

/// A device's file store with at most one synthetic file. For fetched files, it records which
/// chunks arrived and discards their content.
#[derive(Debug, Default)]
pub(crate) struct SyntheticFileStore {
    synthetic: Option<SyntheticFile>,
    fetched: HashMap<FileId, (ChunkList, HashSet<u32>)>,
}

impl SyntheticFileStore {
    pub(crate) fn with(synthetic: SyntheticFile) -> SyntheticFileStore {
        SyntheticFileStore {
            synthetic: Some(synthetic),
            fetched: HashMap::new(),
        }
    }

    fn find_synthetic(&self, file: &FileId) -> Option<&SyntheticFile> {
        self.synthetic
            .as_ref()
            .filter(|synthetic| synthetic.list.id() == *file)
    }
}

impl FileStore for SyntheticFileStore {
    fn add(
        &mut self,
        _chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> Result<ChunkList, FileError> {
        Err(io::Error::from(io::ErrorKind::Unsupported).into())
    }

    fn begin(&mut self, list: &ChunkList) -> io::Result<()> {
        let entry = self.fetched.entry(list.id());
        entry.or_insert_with(|| (list.clone(), HashSet::new()));
        Ok(())
    }

    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>> {
        let fetched = self.fetched.get(file).map(|(list, _)| list);
        Ok(self
            .find_synthetic(file)
            .map(|synthetic| &synthetic.list)
            .or(fetched)
            .cloned())
    }

    fn is_complete(&self, file: &FileId) -> bool {
        let is_complete = |(list, received): &(ChunkList, HashSet<u32>)| {
            received.len() as u64 == list.chunk_count()
        };
        self.find_synthetic(file).is_some() || self.fetched.get(file).is_some_and(is_complete)
    }

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        let fetched = self.fetched.get(file);
        Ok(self.find_synthetic(file).is_some()
            || fetched.is_some_and(|(_, received)| received.contains(&index)))
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, _chunk: &[u8]) -> io::Result<()> {
        let fetched = self.fetched.get_mut(file);
        let (_, received) = fetched.ok_or(io::ErrorKind::NotFound)?;
        received.insert(index);
        Ok(())
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        let synthetic = self.find_synthetic(file);
        Ok(synthetic
            .and_then(|synthetic| chunk(synthetic.number, synthetic.list.size(), index.into())))
    }

    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        let synthetic = self.synthetic.iter().map(|synthetic| synthetic.list.id());
        Ok(synthetic.chain(self.fetched.keys().copied()).collect())
    }

    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.fetched.remove(file);
        Ok(())
    }
}
