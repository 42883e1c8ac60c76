//! A [`FileStore`] backed by a directory.
//!
//! ```text
//! <id>        a complete encrypted file
//! <id>.part   an incomplete file, with each chunk at its final offset
//! <id>.list   the size (8 bytes, big-endian) and the chunk list; the id is the hash of these
//! <id>.bad    an empty marker: the incomplete file is the repair of a damaged copy in a mirror
//! new.<n>     a file that is being added
//! ```
//!
//! The set of chunks in a `.part` file is not recorded. Each chunk is verified against the chunk
//! list instead, which also detects chunks torn by a power failure.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use minca_record::files::{ChunkList, FileId};

use super::{ChunkListBuilder, FileAdder, FileError, FileStore, chunk_span, unknown_file_error};
use crate::storage::work_done::STORED_BYTES;
use durable_fs::{ignore_not_found, rename_durably};

const NEW: &str = "new";
const PART: &str = "part";
const DAMAGED: &str = "bad";
const LIST: &str = "list";

/// Stores files in a directory. The caller must ensure that no other process uses it.
#[derive(Debug)]
pub struct DiskFileStore {
    folder: PathBuf,
    /// State of the files accessed so far.
    cache: HashMap<FileId, FileState>,
}

/// Cached state of one file. The chunk sets are used only while the file is incomplete.
#[derive(Debug)]
struct FileState {
    list: ChunkList,
    present: BTreeSet<u32>,
    missing: BTreeSet<u32>,
}

impl DiskFileStore {
    /// Opens the store. The directory is created when the first file is written.
    ///
    /// # Errors
    /// The directory exists but cannot be read.
    pub fn open(folder: PathBuf) -> io::Result<DiskFileStore> {
        for path in list_paths(&folder)? {
            if path.file_stem().is_some_and(|stem| stem == NEW) {
                remove_if_exists(&path)?;
            }
        }
        Ok(DiskFileStore::at(folder))
    }

    fn at(folder: PathBuf) -> DiskFileStore {
        let cache = HashMap::new();
        DiskFileStore { folder, cache }
    }

    /// Writes a file at the temporary path `new`, and then moves it into place.
    fn add(
        &self,
        new: &Path,
        chunks: &mut dyn Iterator<Item = io::Result<Vec<u8>>>,
    ) -> Result<ChunkList, FileError> {
        fs::create_dir_all(&self.folder)?;
        let mut file = File::create(new)?;
        let mut builder = ChunkListBuilder::default();
        for chunk in chunks {
            let chunk = chunk?;
            builder.push(&chunk)?;
            file.write_all(&chunk)?;
        }
        let list = builder.finish()?;
        durable_fs::sync_file(&file)?;
        self.write_list(&list)?;
        rename_durably(new, &self.complete_path(&list.id()))?;
        Ok(list)
    }

    /// Makes a file that was begun count as [damaged](FileStore::is_damaged) until it is complete
    /// or removed.
    pub(super) fn mark_damaged(&self, file: &FileId) -> io::Result<()> {
        File::create(self.path_with_extension(file, DAMAGED)).map(drop)
    }

    pub(super) fn complete_path(&self, file: &FileId) -> PathBuf {
        self.folder.join(file.to_string())
    }

    fn path_with_extension(&self, file: &FileId, extension: &str) -> PathBuf {
        self.folder.join(format!("{file}.{extension}"))
    }

    /// Writes a chunk list. A torn write is harmless: it fails the hash check and is treated as
    /// absent.
    fn write_list(&self, list: &ChunkList) -> io::Result<()> {
        let mut file = File::create(self.path_with_extension(&list.id(), LIST))?;
        file.write_all(&list.size().to_be_bytes())?;
        file.write_all(list.as_bytes())?;
        durable_fs::sync_file(&file)
    }

    fn load_state(&mut self, file: &FileId) -> io::Result<Option<&mut FileState>> {
        if !self.cache.contains_key(file) {
            let Some(list) = self.chunk_list(file)? else {
                return Ok(None);
            };
            let state = FileState {
                list,
                present: BTreeSet::new(),
                missing: BTreeSet::new(),
            };
            self.cache.insert(*file, state);
        }
        Ok(self.cache.get_mut(file))
    }

    /// Marks a chunk as present, and finalizes the file if that completes it.
    fn mark_present(&mut self, file: &FileId, index: u32) -> io::Result<()> {
        let Some(state) = self.cache.get_mut(file) else {
            return Ok(());
        };
        state.missing.remove(&index);
        state.present.insert(index);
        if (state.present.len() as u64) < state.list.chunk_count() {
            return Ok(());
        }
        let part = self.path_with_extension(file, PART);
        durable_fs::sync_file(OpenOptions::new().write(true).open(&part)?)?;
        self.cache.remove(file);
        rename_durably(&part, &self.complete_path(file))
    }
}

impl FileStore for DiskFileStore {
    fn adder(&self) -> FileAdder {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let new = self.folder.join(format!("{NEW}.{number}"));
        let store = DiskFileStore::at(self.folder.clone());
        // The next opening removes what this cannot.
        Box::new(move |chunks| {
            store
                .add(&new, chunks)
                .inspect_err(|_| _ = remove_if_exists(&new))
        })
    }

    fn begin(&mut self, list: &ChunkList) -> io::Result<()> {
        if self.chunk_list(&list.id())?.is_some() {
            return Ok(());
        }
        fs::create_dir_all(&self.folder)?;
        self.write_list(list)
    }

    fn chunk_list(&self, file: &FileId) -> io::Result<Option<ChunkList>> {
        let Some(bytes) = ignore_not_found(fs::read(self.path_with_extension(file, LIST)))? else {
            return Ok(None);
        };
        let size = bytes.first_chunk().map(|size| u64::from_be_bytes(*size));
        let list = bytes.get(8..).unwrap_or_default();
        Ok(size.and_then(|size| ChunkList::parse(file, size, list).ok()))
    }

    fn is_complete(&self, file: &FileId) -> bool {
        self.complete_path(file).exists()
    }

    fn is_damaged(&self, file: &FileId) -> bool {
        self.path_with_extension(file, DAMAGED).exists() && !self.is_complete(file)
    }

    fn has_chunk(&mut self, file: &FileId, index: u32) -> io::Result<bool> {
        let is_complete = self.is_complete(file);
        let part = self.path_with_extension(file, PART);
        let Some(state) = self.load_state(file)? else {
            return Ok(false);
        };
        let Some(span) = chunk_span(&state.list, index) else {
            return Ok(false);
        };
        if is_complete || state.present.contains(&index) {
            return Ok(true);
        }
        if state.missing.contains(&index) {
            return Ok(false);
        }
        let chunk = read_at(&part, span)?;
        if !chunk.is_some_and(|chunk| state.list.matches_chunk(index.into(), &chunk)) {
            state.missing.insert(index);
            return Ok(false);
        }
        self.mark_present(file, index)?;
        Ok(true)
    }

    fn put_chunk(&mut self, file: &FileId, index: u32, chunk: &[u8]) -> io::Result<()> {
        if self.is_complete(file) {
            return Ok(());
        }
        let part = self.path_with_extension(file, PART);
        let state = self.load_state(file)?.ok_or_else(unknown_file_error)?;
        let (offset, _) = chunk_span(&state.list, index).ok_or_else(unknown_file_error)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let mut writer = options.open(part)?;
        writer.seek(SeekFrom::Start(offset))?;
        writer.write_all(chunk)?;
        STORED_BYTES.add(chunk.len());
        self.mark_present(file, index)
    }

    fn chunk(&mut self, file: &FileId, index: u32) -> io::Result<Option<Vec<u8>>> {
        if !self.has_chunk(file, index)? {
            return Ok(None);
        }
        let Some(span) = self
            .load_state(file)?
            .and_then(|state| chunk_span(&state.list, index))
        else {
            return Ok(None);
        };
        match read_at(&self.complete_path(file), span)? {
            None => read_at(&self.path_with_extension(file, PART), span),
            chunk => Ok(chunk),
        }
    }

    fn file_ids(&self) -> io::Result<Vec<FileId>> {
        let id = |path: &PathBuf| FileId::parse(path.file_stem()?.to_str()?);
        let files: BTreeSet<FileId> = list_paths(&self.folder)?.iter().filter_map(id).collect();
        Ok(files.into_iter().collect())
    }

    fn remove(&mut self, file: &FileId) -> io::Result<()> {
        self.cache.remove(file);
        remove_if_exists(&self.path_with_extension(file, DAMAGED))?;
        remove_if_exists(&self.complete_path(file))?;
        remove_if_exists(&self.path_with_extension(file, PART))?;
        // Remove the list last, since the other files cannot be read without it.
        remove_if_exists(&self.path_with_extension(file, LIST))
    }
}

/// Returns the paths in a directory, which need not exist.
fn list_paths(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = ignore_not_found(fs::read_dir(folder))?
        .into_iter()
        .flatten();
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Reads `length` bytes at `offset`. Returns `None` if the file is missing or too short.
fn read_at(path: &Path, (offset, length): (u64, usize)) -> io::Result<Option<Vec<u8>>> {
    let Some(mut file) = ignore_not_found(File::open(path))? else {
        return Ok(None);
    };
    file.seek(SeekFrom::Start(offset))?;
    let mut bytes = Vec::with_capacity(length);
    file.take(length as u64).read_to_end(&mut bytes)?;
    Ok((bytes.len() == length).then_some(bytes))
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(path)).map(|_| ())
}
