//! Syncs a [`Replica`] with its data folder and with extra mirror directories (05 §14.5, §16.4).

mod segments;

use std::path::PathBuf;

use minca_record::content_id::ContentId;

use super::Replica;
use crate::storage::directory::Directory;
use crate::storage::files::{DiskFileStore, FileMirror, MirroredFileStore};
use crate::storage::registry::Registry;
use crate::storage::{StorageError, Warnings};
use segments::SegmentMirror;

/// The shared locations of one space.
pub(crate) struct MirrorConfig {
    /// The data folder's blob store.
    pub(crate) folder: Directory,
    pub(crate) extra: Vec<PathBuf>,
    /// This device's store writer id (05 §16.2).
    pub(crate) writer: String,
    pub(crate) registry: Registry,
    /// The prefix of the registry entry that lists the space.
    pub(crate) listed_by: &'static str,
    pub(crate) warnings: Warnings,
}

/// A replica's mirrors.
pub(super) struct Mirrors {
    config: MirrorConfig,
    folder: Mirror,
    extra: Vec<Mirror>,
}

/// One space in one blob store.
struct Mirror {
    segments: SegmentMirror,
    files: FileMirror,
}

impl Mirror {
    fn new(root: &Directory, space: ContentId, config: &MirrorConfig) -> Mirror {
        let (writer, warnings) = (config.writer.clone(), config.warnings.clone());
        Mirror {
            files: FileMirror::new(root, space, &writer),
            segments: SegmentMirror::new(root.join(space), writer, warnings),
        }
    }

    /// Writes files before the versions that reference them, and deletes them afterwards.
    fn push(&mut self, replica: &mut Replica) -> Result<(), StorageError> {
        // A file that does not fit must not hold back the versions.
        let files = self.files.push(&replica.store, replica.sync.files_mut());
        self.segments.push(&replica.store)?;
        self.files.remove_unreferenced(&replica.store)?;
        files
    }
}

impl Mirrors {
    fn sync(&mut self, replica: &mut Replica) -> Result<Vec<ContentId>, StorageError> {
        let (space, registry) = (replica.space().id(), &self.config.registry);
        if !registry.contains(self.config.listed_by, space)? {
            return Err(StorageError::SpaceRemoved(space));
        }
        // After a failed write, memory has versions that the journal lacks. Publishing one could
        // fork this device's line.
        replica.store.commit()?;
        let mut has_new_keys = false;
        // A damaged entry is reported by `merge_keys`, after the versions are safe.
        for key in registry.keys(space).unwrap_or_default() {
            has_new_keys |= replica.sync.gatekeeper_mut().space_mut().add_key(key);
        }
        if has_new_keys {
            replica.learn_keys();
        }
        let mut pulled = Vec::new();
        self.folder.segments.pull(replica, &mut pulled)?;
        let mut available = Vec::new();
        let warn = |error| self.config.warnings.report("a mirror was skipped", &error);
        for mirror in &mut self.extra {
            match mirror.segments.pull(replica, &mut pulled) {
                Ok(()) => available.push(mirror),
                Err(error @ StorageError::Journal(_)) => return Err(error),
                Err(error) => warn(error),
            }
        }
        let pushed = self.folder.push(replica);
        for mirror in available {
            mirror.push(replica).unwrap_or_else(warn);
        }
        pushed?;
        registry.merge_keys(replica.space())?;
        Ok(pulled)
    }
}

impl Replica {
    /// Pulls from the data folder and the extra mirrors, then pushes to them, and exchanges space
    /// keys with the folder's registry. Returns the ids of the versions that the pull added.
    ///
    /// Does nothing for a replica without a folder. A failing extra mirror only causes a warning.
    /// Dropping the replica also syncs it, but cannot return an error.
    ///
    /// # Errors
    /// [`StorageError`]. Versions that were not pushed stay in the journal for the next call.
    pub fn sync_mirrors(&mut self) -> Result<Vec<ContentId>, StorageError> {
        let Some(mut mirrors) = self.mirrors.take() else {
            return Ok(Vec::new());
        };
        let result = mirrors.sync(self);
        self.mirrors = Some(mirrors);
        result
    }

    /// Attaches the mirrors, with `cache` as the local store for their files.
    pub(crate) fn attach_mirrors(&mut self, config: MirrorConfig, cache: DiskFileStore) {
        let mirror = |root: &Directory| Mirror::new(root, self.space().id(), &config);
        let folder = mirror(&config.folder);
        let extra = config.extra.iter();
        let extra: Vec<Mirror> = extra.map(|path| mirror(&Directory::new(path))).collect();
        let files = [&folder].into_iter().chain(&extra);
        let files = files.map(|mirror| mirror.files.clone()).collect();
        let files = MirroredFileStore::new(cache, files);
        self.sync.set_file_store(Box::new(files));
        self.mirrors = Some(Box::new(Mirrors {
            config,
            folder,
            extra,
        }));
    }

    /// Syncs the mirrors a last time and detaches them.
    pub(super) fn close_mirrors(&mut self) {
        let Some(mut mirrors) = self.mirrors.take() else {
            return;
        };
        match mirrors.sync(self) {
            Ok(_) | Err(StorageError::SpaceRemoved(_)) => {}
            Err(error) => mirrors.config.warnings.report(FOLDER_NOT_SYNCED, &error),
        }
    }
}

/// The warning for a data folder that cannot be read or written.
pub(crate) const FOLDER_NOT_SYNCED: &str = "the data folder was not synced";

impl Drop for Replica {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.close_mirrors();
        }
    }
}
