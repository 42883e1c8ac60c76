//! Pushes and deletes the files of one space in one mirror (05 §16.6).

use std::collections::{BTreeMap, HashSet};

use minca_record::files::FileId;

use crate::storage::StorageError;
use crate::storage::directory::Stamp;
use crate::storage::files::{FileMirror, FileStore};
use crate::storage::local_store::LocalStore;

/// The places from which a push can take a file.
pub(super) struct FileSources<'a> {
    pub(super) cache: &'a mut dyn FileStore,
    /// The files that are complete in `cache`.
    pub(super) cached: &'a HashSet<FileId>,
    pub(super) other_mirrors: Vec<&'a FileIndex>,
}

/// The known state of a mirror's files.
pub(super) struct FileIndex {
    pub(super) mirror: FileMirror,
    /// The files that this device has written or has read in full, with the stamp of that copy.
    pub(super) verified: BTreeMap<FileId, Stamp>,
    /// The files with a copy, as of the last scan.
    listed: HashSet<FileId>,
    /// This writer's files, or `None` if they must be listed.
    own: Option<HashSet<FileId>>,
}

impl FileIndex {
    pub(super) fn new(mirror: FileMirror, verified: BTreeMap<FileId, Stamp>) -> FileIndex {
        FileIndex {
            mirror,
            verified,
            listed: HashSet::new(),
            own: None,
        }
    }

    /// Lists the mirror, and forgets the verified copies that have changed or vanished.
    pub(super) fn scan(&mut self) {
        let copies: HashSet<(FileId, Stamp)> = self.mirror.copies().into_iter().collect();
        self.verified
            .retain(|id, stamp| copies.contains(&(*id, *stamp)));
        self.listed = copies.into_iter().map(|(id, _)| id).collect();
        self.own = None;
    }

    /// Returns the referenced files of which the mirror has no known copy.
    pub(super) fn missing(&self, store: &LocalStore) -> HashSet<FileId> {
        let referenced = store.file_references().all().into_iter();
        referenced
            .filter(|id| !self.verified.contains_key(id) && !self.listed.contains(id))
            .collect()
    }

    /// Writes the referenced files that a source has and that have no intact copy in the mirror.
    /// Tries every file, and returns the first error.
    pub(super) fn push(
        &mut self,
        writer: &str,
        store: &LocalStore,
        sources: &mut FileSources,
    ) -> Result<(), StorageError> {
        let mut result = Ok(());
        for id in &store.file_references().all() {
            if !self.verified.contains_key(id) {
                result = result.and(self.push_file(writer, id, sources));
            }
        }
        result
    }

    fn push_file(
        &mut self,
        writer: &str,
        id: &FileId,
        sources: &mut FileSources,
    ) -> Result<(), StorageError> {
        let others = sources.other_mirrors.iter();
        let others = others.filter(|other| other.listed.contains(id));
        let others = others.map(|other| &other.mirror);
        let is_cached = sources.cached.contains(id);
        // Without a source, a damaged copy could not be replaced, so it is not worth reading.
        if !is_cached && others.clone().next().is_none() {
            return Ok(());
        }
        let mut stamp = self.mirror.verify(id);
        if stamp.is_none()
            && let Ok(Some(list)) = sources.cache.chunk_list(id)
        {
            if let Some(own) = &mut self.own {
                own.insert(*id);
            }
            // Reading an uncached file through the cache would store it there.
            stamp = self.mirror.write(writer, &list, |index| {
                let cached = is_cached.then(|| sources.cache.chunk(id, index).ok()?);
                let mirrored = || others.clone().find_map(|other| other.chunk(&list, index));
                cached.flatten().or_else(mirrored)
            })?;
        }
        self.verified.extend(stamp.map(|stamp| (*id, stamp)));
        Ok(())
    }

    /// Deletes this writer's files that only superseded versions list. A file that no version lists
    /// is kept, because its version may be in a segment that has not arrived.
    pub(super) fn remove_superseded(
        &mut self,
        writer: &str,
        store: &LocalStore,
    ) -> Result<(), StorageError> {
        let own = match &mut self.own {
            Some(own) => own,
            unknown => unknown.insert(
                self.mirror
                    .clean_and_list(writer)?
                    .into_iter()
                    .collect::<HashSet<_>>(),
            ),
        };
        let is_superseded = |id: &FileId| {
            !store.references_file(id) && store.file_references().is_listed_by_superseded(id)
        };
        let ids: Vec<FileId> = own.iter().copied().filter(is_superseded).collect();
        if ids.is_empty() {
            return Ok(());
        }
        for id in &ids {
            self.verified.remove(id);
        }
        self.mirror.remove(writer, &ids)?;
        for id in &ids {
            own.remove(id);
        }
        Ok(())
    }
}
