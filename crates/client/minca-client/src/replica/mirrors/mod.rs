//! Syncs a [`Replica`] with its data folder and with extra mirror directories (05 §14.5, §16.4).

mod cards;
mod earlier_copy;
mod eviction;
mod files;
mod import;
mod losses;
mod segments;
mod shortfall;

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hash::sha256;
use minca_record::{hex, version};

use super::Replica;
use super::succession::is_by_founder;
use crate::model::space::Space;
use crate::storage::directory::{Access, Directory};
use crate::storage::files::{DiskFileStore, FileMirror, FileStore, MirroredFileStore};
use crate::storage::local_store::LocalStore;
use crate::storage::registry::Registry;
use crate::storage::space_locks::SpaceLock;
use crate::storage::writer::WriterState;
use crate::storage::{StorageError, Warnings, probe, watchdog};
use files::FileIndex;
use segments::SegmentMirror;
pub(crate) use segments::{is_valid_copy, read_versions};

pub(crate) use cards::Cards;
pub(crate) use earlier_copy::EarlierCopy;
pub use earlier_copy::ImportReport;
pub use import::RestoreProblem;
pub(crate) use import::{Import, Problems};

/// The file that distinguishes an extra mirror from the empty mount point of an unplugged drive.
pub const MARKER: &str = ".holdfast-mirror";

/// The warning for a data folder that cannot be read or written.
const FOLDER_NOT_SYNCED: &str = "the data folder was not synced";

/// Makes `path` an extra mirror, unless it is one. A directory that already exists keeps its mode,
/// and thus limits `access`.
pub(crate) fn create(path: &Path, access: Access) -> Result<(), StorageError> {
    if has_marker(path) {
        return Ok(());
    }
    let root = path.to_owned();
    let created = watchdog::run(&path.join(MARKER), move |_| {
        if root.is_dir() {
            return Ok(());
        }
        access.apply_to_directory(&durable_fs::Directory::open_root(&root)?)
    });
    created.flatten().map_err(StorageError::at(path))?;
    unmarked(path).write_marker(MARKER, access)?;
    match access {
        Access::Owner => Ok(()),
        // Other users may be unable to create entries in the root, such as that of a drive.
        Access::AllUsers => FileMirror::create_directory(&blob_store(path)),
    }
}

/// Returns whether the extra mirror at `path` is present and [answers].
pub fn is_available(path: &Path) -> bool {
    answers(path) && has_marker(path)
}

/// This waits for a disk that is waking, which suits a directory that the user has just named.
fn has_marker(path: &Path) -> bool {
    examine(path, |path| path.join(MARKER).is_file()).unwrap_or(false)
}

/// Calls `read`, which must be brief, with the directory `path`.
///
/// # Errors
/// If that directory's file system stops answering.
pub fn examine<T: Send + 'static>(
    path: &Path,
    read: impl FnOnce(&Path) -> T + Send + 'static,
) -> io::Result<T> {
    let root = path.to_owned();
    watchdog::run(&path.join(MARKER), move |_| read(&root))
}

/// Waits for up to 30 s for the file system of a directory that the user has named. The directory
/// need not exist.
///
/// # Errors
/// [`StorageError::Io`] if the file system does not answer.
pub fn check_answers(path: &Path) -> Result<(), StorageError> {
    if probe::wakes(&path.join(MARKER)) {
        Ok(())
    } else {
        Err(StorageError::at(path)(probe::silence()))
    }
}

/// Returns whether the file system of the extra mirror at `path` answers within about 2 s. A mirror
/// that does not answer counts as unplugged, and further calls return at once until it answers.
pub fn answers(path: &Path) -> bool {
    probe::answers(&path.join(MARKER))
}

/// Waits for up to 30 s for the extra mirrors at `paths`, because a disk may be waking. Calls
/// `on_wait` for each one that does not [answer](answers) soon.
///
/// This process then always waits that long for these mirrors, so a watch must not call this.
pub fn wait_until_awake(paths: &[PathBuf], mut on_wait: impl FnMut(&Path)) {
    // Each probe starts here, so the waits overlap.
    for path in paths {
        if !answers(path) {
            on_wait(path);
        }
    }
    for path in paths {
        probe::allow_waking(&path.join(MARKER));
        answers(path);
    }
}

/// Returns whether `path` is a hub drive, by its [cards].
pub(crate) fn is_shared_drive(path: &Path) -> bool {
    Cards::of_all_spaces(&unmarked(path)).is_ok_and(|spaces| spaces.iter().any(Cards::exist))
}

/// Returns the blob store of the extra mirror at `path`.
pub(crate) fn blob_store(path: &Path) -> Directory {
    Directory::with_marker(path, MARKER)
}

/// Like [`blob_store`], for a directory that may lack the marker, such as a copy of a mirror.
pub(crate) fn unmarked(path: &Path) -> Directory {
    Directory::watched(path, MARKER)
}

/// Returns whether the blob store `root` has a version of `space` that one of its founders has
/// signed. Nothing else in a mirror shows that a space exists, because anyone may be able to write
/// there.
pub(crate) fn has_founders_version(root: &Directory, space: &Space) -> bool {
    segments::any_entry(&root.join(space.id()), |entry| {
        version::check(entry, space.id())
            .is_ok_and(|verified| is_by_founder(&verified.version, space))
    })
}

/// Returns whether the extra mirror at `path` has a directory for the space `id`.
pub fn has_space(path: &Path, id: ContentId) -> bool {
    has_marker(path)
        && examine(path, move |path| path.join(id.to_string()).is_dir()).unwrap_or(false)
}

/// Returns the directories of the extra mirror at `path` that hold the space `id`: its versions,
/// then its files.
pub fn space_directories(path: &Path, id: ContentId) -> [PathBuf; 2] {
    let root = blob_store(path);
    let name = id.to_string();
    [root.path(&name), FileMirror::space_path(&root, id)]
}

/// Returns the size of the files of the space `id` that are readable on the extra mirror at `path`.
pub fn file_bytes(path: &Path, id: ContentId) -> u64 {
    FileMirror::new(&blob_store(path), id).total_bytes()
}

/// Deletes all writers' files of the space `id` from the extra mirror at `path`. The versions stay.
///
/// # Errors
/// [`StorageError`], for example if another Unix user owns some of the files.
pub fn delete_files(path: &Path, id: ContentId) -> Result<(), StorageError> {
    FileMirror::delete_space(&blob_store(path), id)
}

/// Returns whether the extra mirror at `path` does not [answer](answers), or its marker is known to
/// be missing. A mirror that this user may not read is neither absent nor available.
pub fn is_absent(path: &Path) -> bool {
    let lacks_marker = |path: &Path| matches!(path.join(MARKER).try_exists(), Ok(false));
    !answers(path) || examine(path, lacks_marker).unwrap_or(true)
}

/// What an extra mirror lacks of one space. For an absent mirror, this is what it lacked when this
/// device last read it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorStatus {
    /// The mirror's directory.
    pub path: PathBuf,
    /// Whether the mirror holds the whole account, and thus is not for other members.
    pub is_account_mirror: bool,
    /// Why the last [sync](Replica::sync_mirrors) with the mirror was incomplete.
    pub failure: Option<MirrorFailure>,
    /// The number of this device's stored versions that the mirror lacks.
    pub missing_versions: usize,
    /// The referenced files that the mirror lacks, including those that this device lacks too.
    pub missing_files: HashSet<FileId>,
}

/// Why a sync with an extra mirror was incomplete. The texts may quote untrusted names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MirrorFailure {
    /// The drive does not answer, or the marker file is missing, as on an unplugged drive.
    Absent,
    /// The mirror may have versions that this device has not stored, for this reason.
    Read(String),
    /// Writing failed for this reason.
    Write(String),
}

/// The shared locations of one space.
pub(crate) struct MirrorConfig {
    /// The data folder's blob store.
    pub(crate) folder: Directory,
    pub(crate) extra: Vec<PathBuf>,
    /// The extra mirrors that get a [sealed card](cards), because they get no registry.
    pub(crate) with_cards: Vec<PathBuf>,
    /// The device's directory for the space.
    pub(crate) local: PathBuf,
    pub(crate) writer: WriterState,
    pub(crate) registry: Registry,
    /// The prefix of the registry entry that lists the space.
    pub(crate) listed_by: &'static str,
    pub(crate) warnings: Warnings,
    /// Receives the failures of the extra mirrors.
    pub(crate) extra_warnings: Warnings,
    pub(crate) _lock: SpaceLock,
}

/// A replica's mirrors.
pub(super) struct Mirrors {
    config: MirrorConfig,
    /// The data folder, followed by the extra mirrors.
    all: Vec<Mirror>,
    /// The complete files in the cache, which wait to be moved to the data folder.
    cached: HashSet<FileId>,
    newly_cached: Receiver<FileId>,
}

/// One space in one blob store.
struct Mirror {
    /// `None` for the data folder.
    extra_path: Option<PathBuf>,
    gets_card: bool,
    segments: SegmentMirror,
    files: FileIndex,
    /// Whether the last pull succeeded.
    is_pulled: bool,
    /// The store's revision at the last push, or `None` if a push is due regardless.
    pushed: Option<u64>,
    /// Why the last pull or push of an extra mirror failed.
    failure: Option<MirrorFailure>,
}

impl Mirror {
    fn open(extra_path: Option<&Path>, replica: &Replica, config: &MirrorConfig) -> Mirror {
        let (root, warnings) = match extra_path {
            Some(path) => (blob_store(path), &config.extra_warnings),
            None => (config.folder.clone(), &config.warnings),
        };
        let hash = |path: &Path| hex::encode(&sha256(path.as_os_str().as_encoded_bytes())[..8]);
        let name = extra_path.map_or_else(|| "folder".to_owned(), hash);
        let index = replica.store.mirror_index(name);
        let verified = index.verified_files();
        let space = replica.space().id();
        Mirror {
            extra_path: extra_path.map(Path::to_owned),
            gets_card: config
                .with_cards
                .iter()
                .any(|path| Some(&**path) == extra_path),
            segments: SegmentMirror::new(root.join(space), index, warnings.clone()),
            files: FileIndex::new(FileMirror::new(&root, space), verified),
            is_pulled: false,
            pushed: None,
            failure: None,
        }
    }

    /// Returns `None` for the data folder.
    fn status(&self, store: &LocalStore) -> Option<MirrorStatus> {
        let path = self.extra_path.clone()?;
        let unread = || self.segments.describe_unread().map(MirrorFailure::Read);
        Some(MirrorStatus {
            path,
            is_account_mirror: !self.gets_card,
            failure: self.failure.clone().or_else(unread),
            missing_versions: self.segments.index().missing_versions().len(),
            missing_files: self.files.missing(store),
        })
    }

    /// Saves the reason for a failed pull or push. An unplugged drive explains any error.
    fn note_failure(&mut self, failure: MirrorFailure) {
        if self.extra_path.as_deref().is_some_and(is_absent) {
            self.failure = Some(MirrorFailure::Absent);
            // The drive may return before the next pull, which must then cause a push.
            self.is_pulled = false;
        } else {
            self.failure = Some(failure);
        }
    }

    /// Returns whether the mirror may have changed since this device last used it.
    fn pull(
        &mut self,
        replica: &mut Replica,
        writer: &mut WriterState,
        pulled: &mut Vec<ContentId>,
    ) -> Result<bool, StorageError> {
        let was_pulled = std::mem::take(&mut self.is_pulled);
        if let Some(path) = self.extra_path.as_ref().filter(|path| is_absent(path)) {
            let error = if answers(path) {
                io::Error::other(format!(
                    "{MARKER} is missing: connect the drive, or add the mirror again"
                ))
            } else {
                probe::silence()
            };
            return Err(StorageError::at(path)(error));
        }
        // Listing the files is expensive, and they rarely change without a segment.
        let has_changed = self.segments.pull(replica, writer, pulled)? || !was_pulled;
        if has_changed {
            self.files.invalidate();
        }
        self.is_pulled = true;
        Ok(has_changed)
    }

    /// Writes files before the versions that reference them, and deletes them afterwards.
    fn push(
        &mut self,
        writer: &str,
        store: &LocalStore,
        files: &mut dyn FileStore,
        cached: &mut HashSet<FileId>,
    ) -> Result<(), StorageError> {
        // A file that does not fit must not hold back the versions.
        let moved = match self.extra_path {
            None => self.files.move_from_cache(writer, store, files, cached),
            Some(_) => Ok(()),
        };
        let copied = self.files.push(writer, store, files);

        self.segments.push(writer, store)?;
        if self.extra_path.is_some() {
            let is_empty = store.checked(store.is_empty())?.into_inner();
            shortfall::save_emptiness(&self.segments.directory_of(writer), is_empty)?;
        }

        // An unread version may reference a file again.
        if !self.segments.has_unsettled(writer) {
            // The data folder has this device's only copy of a kept file.
            let is_kept = |file: &FileId| self.extra_path.is_none() && store.keeps_file(file);
            let settled = self.files.remove_superseded(writer, store, is_kept)?;
            // An extra mirror that misses a deletion catches up when it is next listed.
            if self.extra_path.is_none() {
                for file in &settled {
                    store.file_references().mark_deleted(file);
                }
            }
        }
        moved.and(copied)
    }
}

impl Mirrors {
    fn sync(&mut self, replica: &mut Replica) -> Result<Vec<ContentId>, StorageError> {
        let pulled = self.exchange(replica);
        replica.store.save_caches();
        replica.store.erase_dropped_bodies();
        Ok(replica.store.checked(pulled?)?.into_inner())
    }

    fn exchange(&mut self, replica: &mut Replica) -> Result<Vec<ContentId>, StorageError> {
        let pulled = self.pull(replica);
        if let Some(key) = replica.key_to_retire {
            self.config.writer.retire(key)?;
            replica.key_to_retire = None;
            // The own files are now those under the new store writer id.
            self.all
                .iter_mut()
                .for_each(|mirror| mirror.files.invalidate());
        }
        let pulled = pulled?;
        if replica.trim_replaced() {
            self.all.iter_mut().for_each(|mirror| mirror.pushed = None);
        }
        let connected = self.all.iter_mut().filter(|mirror| mirror.is_pulled);
        files::compare(connected.map(|mirror| &mut mirror.files).collect());
        // Keys come first, so that no version is published without its key.
        let merged = self.config.registry.merge_keys(replica.space());
        self.push(replica).and(merged).map(|()| pulled)
    }

    fn pull(&mut self, replica: &mut Replica) -> Result<Vec<ContentId>, StorageError> {
        let space = replica.space().id();
        let registry = &self.config.registry;
        if !registry.contains(self.config.listed_by, space)? {
            return Err(StorageError::SpaceRemoved(space));
        }

        // Publishing a version that is not durable could fork this device's line.
        replica.store.commit()?;

        // A damaged entry is reported by `merge_keys`.
        let mut keys = registry.keys(space).unwrap_or_default();
        keys.retain(|key| replica.space().space_keys().all(|known| known != key));
        if !keys.is_empty() {
            replica.key_writer().add_keys(keys);
            // The cards lack these keys.
            self.all.iter_mut().for_each(|mirror| mirror.pushed = None);
        }

        let mut pulled = Vec::new();
        let mut any_changed = false;
        for mirror in &mut self.all {
            match mirror.pull(replica, &mut self.config.writer, &mut pulled) {
                Ok(has_changed) => any_changed |= has_changed,
                Err(error @ StorageError::Database(_)) => return Err(error),
                Err(error) if mirror.extra_path.is_none() => return Err(error),
                Err(error) => {
                    let warnings = &self.config.extra_warnings;
                    warnings.report("a mirror was skipped", &error);
                    mirror.note_failure(MirrorFailure::Read(error.to_string()));
                }
            }
        }

        for file in self.newly_cached.try_iter() {
            self.cached.insert(file);
            for extra in self.all.iter_mut().skip(1) {
                extra.files.enqueue(file);
            }
            any_changed = true;
        }

        if any_changed {
            self.all.iter_mut().for_each(|mirror| mirror.pushed = None);
        }
        Ok(pulled)
    }

    /// Pushes to the mirrors, unless nothing has changed. Returns the data folder's error.
    fn push(&mut self, replica: &mut Replica) -> Result<(), StorageError> {
        let writer = self.config.writer.ensure_id()?;
        let revision = replica.store.revision();
        let is_superseded = self.all.len() > 1 && replica.has_named_successor();
        let deletions = replica.store.file_references().pending_deletions();

        let mut result = Ok(());
        for mirror in &mut self.all {
            if mirror.is_pulled {
                mirror.files.enqueue_deletions(&deletions);
            }
            if !mirror.is_pulled || mirror.pushed == Some(revision) {
                continue;
            }

            if mirror.gets_card
                && let Some(path) = &mirror.extra_path
            {
                let space = replica.space();
                let cards = Cards::new(&blob_store(path), space.id());
                // A read-only drive can still be read.
                if let Err(error) = cards.save(&writer, replica.device().account(), space) {
                    let context = "the recovery code may not restore this space from a mirror";
                    self.config.warnings.report(context, &error);
                }
            }

            // Another drive may have taken the place of the account's mirror.
            let foreign_drive = mirror.extra_path.as_deref().filter(|path| {
                !mirror.gets_card && !has_space(path, replica.space().id()) && is_shared_drive(path)
            });
            let pushed = if let Some(path) = foreign_drive {
                let cause = "this is the mirror of a hub folder, which other members may hold: connect the account's mirror";
                Err(StorageError::at(path)(io::Error::other(cause)))
            } else if is_superseded && mirror.extra_path.is_some() {
                // The successor needs the drive's room.
                mirror.segments.push(&writer, &replica.store)
            } else {
                mirror.push(
                    &writer,
                    &replica.store,
                    replica.sync.files_mut(),
                    &mut self.cached,
                )
            };

            match pushed {
                Ok(()) => mirror.failure = None,
                Err(error) if mirror.extra_path.is_none() => {
                    result = Err(error);
                    continue;
                }
                // A full drive is retried after the next change, not at every sync.
                Err(error) => {
                    let warnings = &self.config.extra_warnings;
                    warnings.report("a mirror is incomplete", &error);
                    mirror.note_failure(MirrorFailure::Write(error.to_string()));
                }
            }
            mirror.pushed = Some(revision);
        }
        result
    }
}

impl Replica {
    /// Pulls from the data folder and the extra mirrors, then pushes to them, and exchanges space
    /// keys with the folder's registry. Returns the ids of the versions that the pull added.
    ///
    /// Does nothing for a replica without a folder. A failing extra mirror only causes a warning.
    /// If nothing has changed, this only lists the segments and reads the key ring.
    /// Dropping the replica also syncs it, but cannot return an error.
    ///
    /// # Errors
    /// [`StorageError`]. Versions that were not pushed stay in the database for the next call.
    pub fn sync_mirrors(&mut self) -> Result<Vec<ContentId>, StorageError> {
        let Some(mut mirrors) = self.mirrors.take() else {
            return Ok(Vec::new());
        };
        let revision = self.store.revision();
        let result = mirrors.sync(self);
        self.mirrors = Some(mirrors);
        self.has_unannounced |= self.store.revision() != revision;
        result
    }

    fn extra_mirrors(&self) -> impl Iterator<Item = &Mirror> {
        self.mirrors.iter().flat_map(|mirrors| &mirrors.all).skip(1)
    }

    fn extra_mirrors_mut(&mut self) -> impl Iterator<Item = &mut Mirror> {
        let all = self.mirrors.iter_mut().flat_map(|mirrors| &mut mirrors.all);
        all.skip(1)
    }

    /// Returns whether the space's files are copied to an extra mirror.
    pub(crate) fn mirrors_files(&self) -> bool {
        self.extra_mirrors().next().is_some() && !self.has_named_successor()
    }

    /// Returns whether the last sync could read any extra mirror.
    pub(crate) fn has_readable_mirror(&self) -> bool {
        self.extra_mirrors()
            .any(|mirror| mirror.is_pulled && mirror.segments.describe_unread().is_none())
    }

    /// Makes the next [sync](Replica::sync_mirrors) push to every mirror.
    pub(super) fn request_push(&mut self) {
        for mirror in self.mirrors.iter_mut().flat_map(|mirrors| &mut mirrors.all) {
            mirror.pushed = None;
        }
    }

    /// Makes the next [sync](Replica::sync_mirrors) list each extra mirror's files, and repeat
    /// failed writes.
    pub(crate) fn rescan_mirrors(&mut self) {
        for mirror in self.extra_mirrors_mut() {
            mirror.is_pulled = false;
        }
    }

    /// Returns whether the extra mirror at `path` needs a card of this account, and has no intact
    /// one.
    pub(crate) fn lacks_card(&self, path: &Path) -> bool {
        let cards = Cards::new(&blob_store(path), self.space().id());
        self.extra_mirrors()
            .any(|mirror| mirror.gets_card && mirror.extra_path.as_deref() == Some(path))
            && cards.open(self.device().account()).is_none()
    }

    /// Returns the status of each extra mirror, without accessing it.
    pub fn mirror_statuses(&self) -> Vec<MirrorStatus> {
        let status = |mirror: &Mirror| mirror.status(&self.store);
        self.extra_mirrors().filter_map(status).collect()
    }

    /// Makes the next [sync](Replica::sync_mirrors) read all of each connected extra mirror again.
    /// That sync then replaces damaged copies even if their size and change time are unchanged.
    pub fn recheck_mirrors(&mut self) {
        for mirror in self.extra_mirrors_mut().filter(|mirror| mirror.is_pulled) {
            mirror.segments.forget_all();
            mirror.files.verified.clear();
            mirror.is_pulled = false;
        }
    }

    /// Attaches the mirrors, with `cache` as the local store for their files, and syncs them. A
    /// data folder that cannot be synced only causes a warning.
    pub(crate) fn open_mirrors(
        &mut self,
        config: MirrorConfig,
        cache: DiskFileStore,
    ) -> Result<(), StorageError> {
        let extra = config.extra.iter().map(|path| Some(path.as_path()));
        let paths = [None].into_iter().chain(extra);
        let mut all: Vec<Mirror> = paths
            .map(|path| Mirror::open(path, self, &config))
            .collect();

        // A crash during the move of a cached file may have left a temporary file.
        let cached = cache.file_ids().map_err(StorageError::at(&config.local))?;
        if cached.iter().any(|file| cache.is_complete(file)) {
            all.iter_mut()
                .for_each(|mirror| mirror.files.request_cleanup());
        }

        let folder = FileMirror::new(&config.folder, self.space().id());
        let extra = all.iter().skip(1).map(|mirror| mirror.files.mirror.clone());
        #[expect(clippy::disallowed_methods, reason = "bounded by the number of files")]
        let (completed, newly_cached) = channel();
        let files = MirroredFileStore::new(cache, folder, extra.collect(), completed);
        self.sync
            .set_file_store(Box::new(files.map_err(StorageError::at(&config.local))?));

        let mut mirrors = Box::new(Mirrors {
            config,
            all,
            cached: HashSet::new(),
            newly_cached,
        });
        match mirrors.sync(self) {
            Ok(_) => {}
            Err(error @ StorageError::Database(_)) => return Err(error),
            Err(error) => mirrors.config.warnings.report(FOLDER_NOT_SYNCED, &error),
        }
        self.mirrors = Some(mirrors);
        Ok(())
    }

    /// Ends all use of the disk, so that the space can be opened again. Later writes fail.
    pub(crate) fn close(&mut self) {
        if !std::thread::panicking() {
            self.close_mirrors();
        }
        self.store.close();
        self.mirrors = None;
    }

    /// Syncs the mirrors a last time and detaches them.
    fn close_mirrors(&mut self) {
        let Some(mut mirrors) = self.mirrors.take() else {
            return;
        };
        match mirrors.sync(self) {
            Ok(_) => {}
            Err(StorageError::SpaceRemoved(_)) => return,
            Err(error) => mirrors.config.warnings.report(FOLDER_NOT_SYNCED, &error),
        }
        // The next start can then read a page at once.
        self.update_record_index();
        self.store.save_caches();
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.close();
    }
}
