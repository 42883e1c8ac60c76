//! File transfer in the sync state machine (05 §16.6): downloads, uploads and probes.

mod download;
mod probe;
mod upload;

use std::io;

use minca_record::did::Did;
use minca_record::files::FileId;

pub(super) use download::Downloads;
pub use download::TransferError;
pub(super) use probe::Probes;
pub use upload::ServeMode;
pub(super) use upload::Uploads;

use super::SyncMachine;
use crate::storage::files::FileStore;
use crate::storage::local_store::LocalStore;

impl SyncMachine {
    /// Returns the file store.
    pub fn files(&self) -> &dyn FileStore {
        &*self.files
    }

    /// Returns the file store mutably.
    pub fn files_mut(&mut self) -> &mut dyn FileStore {
        &mut *self.files
    }

    /// Replaces the file store.
    pub fn set_file_store(&mut self, files: Box<dyn FileStore>) {
        self.files = files;
    }

    /// Removes the files that no whole version references, such as those left by a crash.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn remove_unreferenced_files(&mut self, store: &LocalStore) -> io::Result<()> {
        for file in self.files.file_ids()? {
            if !store.references_file(&file) {
                self.files.remove(&file)?;
            }
        }
        Ok(())
    }

    /// Removes the files whose last referencing body was dropped, and cancels their downloads.
    pub(crate) fn remove_freed_files(&mut self, store: &mut LocalStore) {
        for file in store.take_freed_files() {
            if store.references_file(&file) {
                continue;
            }
            // If this fails, the file is removed at the next start.
            let _ = self.files.remove(&file);
            for peer in self.peers.keys().copied().collect::<Vec<Did>>() {
                self.finish_download(peer, &file, Err(TransferError::Unreferenced));
            }
        }
    }

    /// Returns whether a file is being fetched from a peer.
    pub fn is_fetching(&self, from: &Did, file: &FileId) -> bool {
        let peer = self.peers.get(from);
        peer.is_some_and(|peer| peer.downloads.is_fetching(file))
    }
}
