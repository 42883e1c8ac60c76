//! Deletes this device's copies of files that versions still reference, to free their room.

use std::collections::HashSet;

use minca_record::files::FileId;

use super::Replica;
use crate::storage::StorageError;

impl Replica {
    /// Returns the files of which this device stores a whole or partial copy. The copies of the data
    /// folder's other clients and of the extra mirrors do not count.
    ///
    /// # Errors
    /// [`StorageError`] if the files cannot be listed.
    pub fn own_file_copies(&mut self) -> Result<HashSet<FileId>, StorageError> {
        let Some(mirrors) = &mut self.mirrors else {
            return Ok(HashSet::new());
        };
        let writer = mirrors.config.writer.ensure_id()?;
        let mut files = mirrors.all[0].files.mirror.clean_and_list(&writer)?;
        let cached = self.sync.files().file_ids();
        files.extend(cached.map_err(StorageError::at(&mirrors.config.local))?);
        Ok(files.into_iter().collect())
    }

    /// Deletes [this device's copies](Replica::own_file_copies) of `files`. The caller must know
    /// that a host has each file. After a crash, a copy is either intact or absent.
    ///
    /// # Errors
    /// [`StorageError`]. Some copies may be deleted.
    pub fn evict_files(&mut self, files: &[FileId]) -> Result<(), StorageError> {
        let Some(mirrors) = &mut self.mirrors else {
            return Ok(());
        };
        for file in files {
            mirrors.cached.remove(file);
            let removed = self.sync.files_mut().remove(file);
            removed.map_err(StorageError::at(&mirrors.config.local))?;
        }

        let writer = mirrors.config.writer.ensure_id()?;
        mirrors.all[0].files.remove(&writer, &self.store, files)
    }
}
