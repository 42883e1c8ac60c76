//! File operations of a [`Replica`]: adding, fetching, serving and reading files (05 §16.6).

use std::io::{self, Read};
use std::ops::Range;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileId, FileRef, file_refs};

use super::Replica;
use crate::model::space::OpenedBody;
use crate::replica::protocol::{Effect, Event, TransferError};
use crate::storage::files::{
    FileError, OpenError, SealedFile, chunks_for_range, open_range, seal_into,
};
use crate::storage::local_store::DatabaseError;

impl Replica {
    /// Borrows the replica as [`Files`].
    pub fn files(&self) -> Files<'_> {
        Files { replica: self }
    }

    /// Borrows the replica as [`FileTransfers`].
    pub fn files_mut(&mut self) -> FileTransfers<'_> {
        FileTransfers { replica: self }
    }
}

/// Lists the files that a replica's versions reference.
#[derive(Clone, Copy, Debug)]
pub struct Files<'a> {
    replica: &'a Replica,
}

impl Files<'_> {
    /// Returns the files that a version references and has keys for. A stub has none.
    pub fn attached_files(self, version: &ContentId) -> Vec<SealedFile> {
        let Some(version) = self.replica.store.get(version) else {
            return Vec::new();
        };
        match self.replica.space().open(&version) {
            OpenedBody::Body(body) => SealedFile::find_in_body(&body, &file_refs(&version)),
            _ => Vec::new(),
        }
    }

    /// Returns the files of standing versions that this device has and `peer` has not confirmed.
    pub fn unconfirmed_files(self, peer: &Did) -> Vec<FileRef> {
        self.standing_among(self.replica.store.confirmations().files_not_at(peer), true)
    }

    /// Returns the files of standing versions that this device has.
    pub fn complete_files(self) -> Vec<FileRef> {
        self.standing_among(self.replica.store.file_references().all(), true)
    }

    /// Returns the files of standing versions that this device lacks.
    pub fn absent_files(self) -> Vec<FileRef> {
        self.standing_among(self.replica.store.file_references().all(), false)
    }

    /// Returns those of `files` to ask `peer` about before this device is in sync. That includes a
    /// file which this device added and then lost before any peer had it.
    pub(crate) fn awaited_among(self, mut files: Vec<FileId>, peer: &Did) -> Vec<FileRef> {
        let store = &self.replica.store;
        files.retain(|file| {
            let peers = store.confirmations().stored_by(&confirmation_id(file));
            let is_unsent = || {
                peers.is_empty()
                    && store
                        .file_references()
                        .origin(file)
                        .is_some_and(|id| store.is_own(&id))
            };
            !peers.contains(peer) && (self.replica.sync.files().is_complete(file) || is_unsent())
        });
        self.standing_references(files)
    }

    /// Returns those of `files` that a standing version references, and that this device has or
    /// else lacks.
    pub(crate) fn standing_among(self, mut files: Vec<FileId>, is_complete: bool) -> Vec<FileRef> {
        files.retain(|file| self.replica.sync.files().is_complete(file) == is_complete);
        self.standing_references(files)
    }

    /// Returns those of `files` that a standing version references.
    pub(crate) fn standing_references(self, mut files: Vec<FileId>) -> Vec<FileRef> {
        let store = &self.replica.store;
        files.sort_unstable();
        files.dedup();
        let stands = |id: &ContentId| {
            store
                .get(id)
                .is_some_and(|version| self.replica.stands(&version))
        };
        let standing_reference = |file| {
            let mut referrers = store.file_references().referrers(file).into_iter();
            referrers
                .find(|(id, _)| stands(id))
                .map(|(_, reference)| reference)
        };
        files.iter().filter_map(standing_reference).collect()
    }
}

/// Adds, reads and transfers a replica's files.
#[derive(Debug)]
pub struct FileTransfers<'a> {
    replica: &'a mut Replica,
}

impl FileTransfers<'_> {
    /// Encrypts and stores a file, which the caller should then reference from a version.
    ///
    /// # Errors
    /// [`FileError`] if `content` cannot be read, or the file cannot be stored.
    pub fn add_file(&mut self, content: &mut dyn Read) -> Result<SealedFile, FileError> {
        seal_into(
            self.replica.sync.files().adder(),
            content,
            &mut *self.replica.randomness,
        )
    }

    /// Decrypts a byte range of a file into `out`. The chunks must be stored locally.
    ///
    /// # Errors
    /// [`OpenError`] if a chunk is missing or cannot be decrypted, or if I/O fails.
    pub fn read_file(
        &mut self,
        file: &SealedFile,
        content: &Range<u64>,
        out: &mut dyn io::Write,
    ) -> Result<(), OpenError> {
        open_range(self.replica.sync.files_mut(), file, content, out)
    }

    /// Removes the files that are neither referenced nor kept, such as those left by a crash.
    ///
    /// # Errors
    /// Any error of listing or deleting the files.
    pub fn remove_unreferenced_files(&mut self) -> io::Result<()> {
        let files = self.replica.sync.files().file_ids()?;
        files
            .iter()
            .try_for_each(|file| self.remove_if_unreferenced(file))
    }

    pub(crate) fn remove_if_unreferenced(&mut self, file: &FileId) -> io::Result<()> {
        if self.replica.store.references_file(file) || self.replica.store.keeps_file(file) {
            return Ok(());
        }
        self.replica.sync.files_mut().remove(file)
    }

    /// Starts fetching a file's missing chunks from a peer, limited to `chunks` if given. The fetch
    /// fails unless a whole version references the file.
    pub fn fetch_file(
        &mut self,
        from: Did,
        reference: FileRef,
        chunks: Option<Range<u32>>,
    ) -> Vec<Effect> {
        if !self.replica.store.references_file(&reference.id) {
            let file = reference.id;
            let error = TransferError::Unreferenced;
            return vec![Effect::Event(Event::FileFetchFailed { from, file, error })];
        }
        self.replica.sync.fetch_file(from, reference, chunks)
    }

    /// Returns whether this device's copy of a file that `peer` has not confirmed is unreadable.
    pub(crate) fn has_damaged_upload(&mut self, peer: &Did) -> bool {
        // A file that is known to be damaged counts as absent, so `unconfirmed_files` omits it.
        let files = self.replica.sync.files();
        let confirmations = self.replica.store.confirmations();
        let mut cached = files.file_ids().unwrap_or_default().into_iter();
        if cached.any(|file| {
            files.is_damaged(&file) && !confirmations.is_stored_by(&confirmation_id(&file), peer)
        }) {
            return true;
        }
        let unconfirmed = self.replica.files().unconfirmed_files(peer);
        unconfirmed.iter().any(|file| !self.is_intact(file))
    }

    /// Reads all of this device's files, so that each damaged one counts as absent from now on.
    pub fn detect_damaged_files(&mut self) {
        for file in self.replica.files().complete_files() {
            self.is_intact(&file);
        }
    }

    fn is_intact(&mut self, file: &FileRef) -> bool {
        let files = self.replica.sync.files_mut();
        let mut chunks = chunks_for_range(file.size, &(0..file.size));
        chunks.all(|index| matches!(files.chunk(&file.id, index), Ok(Some(_))))
    }

    /// Records that `peer` has stored these files.
    pub(crate) fn confirm_files(
        &mut self,
        files: &[FileRef],
        peer: Did,
    ) -> Result<(), DatabaseError> {
        let ids: Vec<ContentId> = files.iter().map(|file| confirmation_id(&file.id)).collect();
        if self.replica.store.confirmations().confirm(&ids, peer)? {
            self.replica.sync.gains_mut().note_new_data();
        }
        Ok(())
    }
}

/// Files and versions are both identified by SHA-256 digests, so they share the confirmations.
fn confirmation_id(file: &FileId) -> ContentId {
    ContentId::from_digest(*file.as_bytes())
}
