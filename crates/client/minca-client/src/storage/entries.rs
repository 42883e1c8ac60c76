//! The named values behind a registry, in a directory or in memory.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::StorageError;
use super::directory::{Directory, Stamp};

/// Clones share their values.
#[derive(Clone, Debug)]
pub(super) enum Entries {
    Directory(Directory),
    Memory(Arc<Mutex<BTreeMap<String, Vec<u8>>>>),
}

impl Entries {
    pub(super) fn names(&self) -> Result<Vec<String>, StorageError> {
        match self {
            Entries::Directory(directory) => directory.files(),
            Entries::Memory(values) => Ok(values.lock().keys().cloned().collect()),
        }
    }

    pub(super) fn contains(&self, name: &str) -> Result<bool, StorageError> {
        match self {
            Entries::Directory(directory) => Ok(directory.metadata(name)?.is_some()),
            Entries::Memory(values) => Ok(values.lock().contains_key(name)),
        }
    }

    /// Returns the stamps of those of `names` that exist. Values in memory have none.
    pub(super) fn stamps(
        &self,
        names: Vec<String>,
    ) -> Result<BTreeMap<String, Stamp>, StorageError> {
        match self {
            Entries::Directory(directory) => directory.stamps(names),
            Entries::Memory(_) => Ok(BTreeMap::new()),
        }
    }

    pub(super) fn read(
        &self,
        name: &str,
        max_file_bytes: u64,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        match self {
            Entries::Directory(directory) => directory.read(name, max_file_bytes),
            Entries::Memory(values) => Ok(values.lock().get(name).cloned()),
        }
    }

    pub(super) fn write(&self, name: &str, value: &[u8]) -> Result<(), StorageError> {
        match self {
            Entries::Directory(directory) => directory.write(name, value),
            Entries::Memory(values) => {
                values.lock().insert(name.to_owned(), value.to_vec());
                Ok(())
            }
        }
    }

    pub(super) fn remove(&self, names: impl Iterator<Item = String>) -> Result<(), StorageError> {
        match self {
            Entries::Directory(directory) => directory.remove(names),
            Entries::Memory(values) => {
                for name in names {
                    values.lock().remove(&name);
                }
                Ok(())
            }
        }
    }

    /// Returns the path by which an error names an entry.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        match self {
            Entries::Directory(directory) => directory.path(name),
            Entries::Memory(_) => PathBuf::from(name),
        }
    }
}
