//! Copies and merges file contents from a folder's old space into a batch of its new space.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::PathBuf;

use anyhow::Result;
use hub_core::BlobId;
use minca_client::advanced::replica::Replica;

use crate::merge::MAX_TEXT_BYTES;
use crate::merge::text::{self, Merged};
use crate::repository::Repository;
use crate::space::{BatchWriter, SpaceError, Store};
use crate::worktree::open_if_equal;

/// The places in which this device can have a content of the old space.
pub(super) struct OldContents<'a> {
    pub(super) repository: &'a mut Repository,
    /// A file of the working directory for each content that is checked out.
    pub(super) working_files: &'a HashMap<BlobId, PathBuf>,
}

/// A content of the old space that this device has.
pub(super) struct Content {
    id: BlobId,
    /// `None` for the empty content.
    file: Option<File>,
    size: u64,
}

impl Content {
    pub(super) fn id(&self) -> BlobId {
        self.id
    }

    /// Returns `None` if the content is too large to be merged.
    fn read_small(&mut self) -> Result<Option<Vec<u8>>> {
        if self.size > MAX_TEXT_BYTES {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        if let Some(file) = &mut self.file {
            file.by_ref().take(self.size).read_to_end(&mut bytes)?;
            file.rewind()?;
        }
        anyhow::ensure!(BlobId::of(&bytes) == self.id, FILE_CHANGED);
        Ok(Some(bytes))
    }
}

const FILE_CHANGED: &str = "a file changed while it was being read: repeat the command";

impl OldContents<'_> {
    /// Opens a content. Returns `None` if this device has no intact copy of it.
    pub(super) fn open(&mut self, id: BlobId) -> Result<Option<Content>> {
        if id == BlobId::EMPTY {
            return Ok(Some(Content {
                id,
                file: None,
                size: 0,
            }));
        }
        let path = self.working_files.get(&id);
        if let Some((file, size)) = path.and_then(|path| open_if_equal(path, &id)) {
            let file = Some(file);
            return Ok(Some(Content { id, file, size }));
        }
        let mut file = self.repository.location().temporary_file()?;
        let Repository { store, replica, .. } = self.repository;
        match store.reader(replica).read(&id, &mut file) {
            Ok(size) => {
                file.rewind()?;
                let file = Some(file);
                Ok(Some(Content { id, file, size }))
            }
            Err(error @ SpaceError::Io(_)) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }
}

/// The batch of the new space that receives the contents.
pub(super) struct NewContents<'a> {
    pub(super) store: &'a Store,
    pub(super) replica: &'a mut Replica,
    pub(super) batch: &'a mut BatchWriter,
}

impl NewContents<'_> {
    pub(super) fn add(&mut self, content: Content) -> Result<()> {
        if let Some(mut file) = content.file {
            let added = self
                .store
                .add_blob(self.replica, self.batch, &mut file, content.size)?;
            anyhow::ensure!(added == content.id, FILE_CHANGED);
        }
        Ok(())
    }

    /// Merges the edit from `base` to `ours` into the new space's content `theirs`, and adds the
    /// result. Returns `None` if a content is binary, too large or not on this device.
    pub(super) fn add_merged(
        &mut self,
        base: &mut Content,
        ours: &mut Content,
        theirs: BlobId,
    ) -> Result<Option<Merged<BlobId>>> {
        let mut their_bytes = Vec::new();
        if self.store.blob_size(&theirs) > Some(MAX_TEXT_BYTES) {
            return Ok(None);
        }
        let read = self
            .store
            .reader(self.replica)
            .read(&theirs, &mut their_bytes);
        let (Ok(_), Some(base), Some(ours)) = (read, base.read_small()?, ours.read_small()?) else {
            return Ok(None);
        };
        if !(text::is_text(&base) && text::is_text(&ours) && text::is_text(&their_bytes)) {
            return Ok(None);
        }
        // Where the edits overlap, the new space's lines stay.
        let merged = text::merge(&base, &their_bytes, &ours);
        let mut bytes = merged.content.as_slice();
        let size = bytes.len() as u64;
        let content = self
            .store
            .add_blob(self.replica, self.batch, &mut bytes, size)?;
        Ok(Some(Merged {
            content,
            has_overlap: merged.has_overlap,
        }))
    }
}
