//! Pushes and deletes the files of one space in one mirror (05 §16.6).
//!
//! A push visits only the queued files. Mirrors are listed only to compare them with each other, so
//! a device without a connected extra mirror does not list the data folder's files.

use std::collections::HashSet;

use minca_record::files::FileId;

use crate::storage::StorageError;
use crate::storage::directory::Stamp;
use crate::storage::files::{FileMirror, FileStore};
use crate::storage::local_store::LocalStore;
use crate::storage::local_store::verified_files::VerifiedFiles;

/// The known state of a mirror's files.
pub(super) struct FileIndex {
    pub(super) mirror: FileMirror,
    /// The files that this device has written or has read in full, with the stamp of that copy.
    pub(super) verified: VerifiedFiles,
    /// The files with a copy, as of the last scan.
    listed: HashSet<FileId>,
    /// Whether `listed` and `verified` describe the mirror.
    is_scanned: bool,
    /// The files that the cache or another mirror has, and that this mirror may lack.
    queued: HashSet<FileId>,
    /// The unreferenced files of which this writer may have a copy.
    unreferenced: HashSet<FileId>,
    /// Whether this writer's directory may have temporary files, or files that `unreferenced`
    /// lacks.
    needs_cleanup: bool,
    /// The files whose verified copy has vanished or changed, unless an intact copy was then found.
    lost: HashSet<FileId>,
}

/// Scans the mirrors that may have changed, and queues in each mirror the files that another one
/// has.
pub(super) fn compare(mut mirrors: Vec<&mut FileIndex>) {
    if mirrors.len() < 2 || mirrors.iter().all(|mirror| mirror.is_scanned) {
        return;
    }
    for mirror in mirrors.iter_mut().filter(|mirror| !mirror.is_scanned) {
        mirror.scan();
    }
    for _ in 0..mirrors.len() {
        if let [target, sources @ ..] = mirrors.as_mut_slice() {
            let available = sources.iter().flat_map(|source| &source.listed);
            let verified = target.verified.all();
            let unverified = available.filter(|id| !verified.contains_key(id));
            target.queued.extend(unverified);
        }
        mirrors.rotate_left(1);
    }
}

impl FileIndex {
    pub(super) fn new(mirror: FileMirror, verified: VerifiedFiles) -> FileIndex {
        FileIndex {
            mirror,
            verified,
            listed: HashSet::new(),
            is_scanned: false,
            queued: HashSet::new(),
            unreferenced: HashSet::new(),
            needs_cleanup: false,
            lost: HashSet::new(),
        }
    }

    pub(super) fn take_lost(&mut self) -> Vec<FileId> {
        self.lost.drain().collect()
    }

    /// Records that another program may have changed the mirror.
    pub(super) fn invalidate(&mut self) {
        self.is_scanned = false;
    }

    /// Makes the next push list this writer's directory, and delete its leftovers.
    pub(super) fn request_cleanup(&mut self) {
        self.needs_cleanup = true;
    }

    /// Makes the next push delete this writer's copies of those of `ids` that are superseded.
    pub(super) fn enqueue_deletions(&mut self, ids: &[FileId]) {
        self.unreferenced.extend(ids);
    }

    /// Makes the next push copy a file to the mirror, unless the mirror has it.
    pub(super) fn enqueue(&mut self, id: FileId) {
        self.queued.insert(id);
    }

    /// Lists the mirror, and forgets the verified copies that have changed or vanished.
    fn scan(&mut self) {
        let copies: HashSet<(FileId, Stamp)> = self.mirror.copies().into_iter().collect();
        for (id, stamp) in self.verified.all() {
            if !copies.contains(&(id, stamp)) {
                self.verified.remove(&id);
                self.lost.insert(id);
            }
        }
        self.listed = copies.into_iter().map(|(id, _)| id).collect();
        self.is_scanned = true;
        self.needs_cleanup = true;
    }

    /// Returns the referenced files of which the mirror has no known copy.
    pub(super) fn missing(&self, store: &LocalStore) -> HashSet<FileId> {
        let verified = self.verified.all();
        let referenced = store.file_references().all().into_iter();
        referenced
            .filter(|id| !verified.contains_key(id) && !self.listed.contains(id))
            .collect()
    }

    /// Moves the referenced files among `cached` from the cache to this writer's directory. Another
    /// writer's copy is not enough, because that writer may delete it. Tries every file, and
    /// returns the first error.
    pub(super) fn move_from_cache(
        &mut self,
        writer: &str,
        store: &LocalStore,
        files: &mut dyn FileStore,
        cached: &mut HashSet<FileId>,
    ) -> Result<(), StorageError> {
        drain_referenced(cached, store, |id| {
            let stamp = match self.mirror.verify_and_sync(writer, id)? {
                None => self.link_or_write(writer, id, files)?,
                stamp => stamp,
            };
            if stamp.is_some() {
                // If this fails, the file is removed when the space is next opened.
                let _ = files.remove(id);
                if let Some(stamp) = self.mirror.restamp(writer, id) {
                    self.record_copy(*id, stamp);
                }
            }
            Ok(())
        })
    }

    /// Writes the queued files that are referenced and have no intact copy in the mirror. Tries
    /// every file, and returns the first error.
    pub(super) fn push(
        &mut self,
        writer: &str,
        store: &LocalStore,
        files: &mut dyn FileStore,
    ) -> Result<(), StorageError> {
        let mut queued = std::mem::take(&mut self.queued);
        queued.retain(|id| !self.verified.contains(id));
        let result = drain_referenced(&mut queued, store, |id| {
            let stamp = match self.mirror.verify(id) {
                None => self.write(writer, id, files)?,
                stamp => {
                    self.lost.remove(id);
                    stamp
                }
            };
            if let Some(stamp) = stamp {
                self.record_copy(*id, stamp);
            }
            Ok(())
        });
        self.queued = queued;
        result
    }

    /// Like [`write`](FileIndex::write), but copies no content if a hard link is possible.
    fn link_or_write(
        &self,
        writer: &str,
        id: &FileId,
        files: &mut dyn FileStore,
    ) -> Result<Option<Stamp>, StorageError> {
        if let Some(path) = files.fresh_path(id)
            && let Ok(Some(list)) = files.chunk_list(id)
            && let Ok(stamp) = self.mirror.link(writer, &list, &path)
        {
            return Ok(stamp);
        }
        self.write(writer, id, files)
    }

    /// Returns `None` if `files` has no intact copy.
    fn write(
        &self,
        writer: &str,
        id: &FileId,
        files: &mut dyn FileStore,
    ) -> Result<Option<Stamp>, StorageError> {
        let Ok(Some(list)) = files.chunk_list(id) else {
            return Ok(None);
        };
        self.mirror.write(writer, &list, files)
    }

    fn record_copy(&mut self, id: FileId, stamp: Stamp) {
        self.verified.insert(&id, stamp);
        if self.is_scanned {
            self.listed.insert(id);
        }
    }

    /// Deletes this writer's files that only superseded versions list. A file that no version lists
    /// is kept, because its version may be in a segment that has not arrived.
    /// Returns the superseded files, including those that stay because of `is_kept`.
    pub(super) fn remove_superseded(
        &mut self,
        writer: &str,
        store: &LocalStore,
        is_kept: impl Fn(&FileId) -> bool,
    ) -> Result<Vec<FileId>, StorageError> {
        let references = store.file_references();
        if self.needs_cleanup {
            self.unreferenced
                .extend(self.mirror.clean_and_list(writer)?);
            self.needs_cleanup = false;
        }
        // A file that stays returns to the queue through the store's pending deletions.
        self.unreferenced
            .retain(|id| !store.references_file(id) && references.is_listed_by_superseded(id));
        let mut ids: Vec<FileId> = self.unreferenced.iter().copied().collect();
        ids.retain(|id| !is_kept(id));
        if !ids.is_empty() {
            self.remove(writer, store, &ids)?;
        }
        Ok(self.unreferenced.drain().collect())
    }

    /// Deletes this writer's copies of `ids`, which then do not count as lost.
    pub(super) fn remove(
        &mut self,
        writer: &str,
        store: &LocalStore,
        ids: &[FileId],
    ) -> Result<(), StorageError> {
        for id in ids {
            self.verified.remove(id);
            self.listed.remove(id);
        }
        self.mirror.remove(writer, store.checked(ids)?)
    }
}

/// Calls `copy` for each referenced file in `queue`, and returns the first error. A file stays in
/// the queue if its copy fails, or if no version references it yet.
fn drain_referenced(
    queue: &mut HashSet<FileId>,
    store: &LocalStore,
    mut copy: impl FnMut(&FileId) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut first_error = None;
    queue.retain(|id| {
        if !store.references_file(id) {
            return true;
        }
        let Err(error) = copy(id) else {
            return false;
        };
        first_error.get_or_insert(error);
        true
    });
    first_error.map_or(Ok(()), Err)
}
