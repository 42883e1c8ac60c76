//! The state directory: one device's private data for one account. It is never in the data folder
//! (05 §14.5).
//!
//! ```text
//! .gitignore                        hides this directory from git
//! lock                              locked by the process that has the account open
//! device.key                        the signing key, sealed under the local key
//! wrap.key                          opens this device's wrap of the seed; absent with a passphrase
//! folder                            the paths of this directory and of its data folder
//! mirrors.json                      the extra mirror directories, and when each was last complete
//! addresses                         a cache of the IP address at which each host last answered
//! origin                            the inode number and birth time of `lock`, which differ in a copy
//! database/                         the versions of all spaces
//! spaces/<space id>/spacekey%3A…    a copy of the space's sealed key ring
//! spaces/<space id>/cache/          the files that are not yet in the data folder
//! writers/<space id>                the store writer id and the retired key; outlives the space
//! ```

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::UNIX_EPOCH;

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::signing::SigningKey;

use super::vault::WrapKey;
use super::{FolderError, mirror_list};
use crate::model::identity::randomness::{SystemRandomness, random_bytes};
use crate::storage::database::{Database, DatabaseFiles};
use crate::storage::directory::Directory;
use crate::storage::files::DiskFileStore;
use crate::storage::local_store::{DatabaseError, LocalStore};
use crate::storage::registry::LocalKey;
use crate::storage::salvage::salvage;
use crate::storage::writer::WriterState;
use crate::storage::{StorageError, Warnings};
use durable_fs::{
    FileLock, create_folder_if_missing, hide_folder_from_git, ignore_not_found, rename_durably,
    sync_parent, write_atomic,
};

const LOCK: &str = "lock";
const DEVICE_KEY: &str = "device.key";
const WRAP_KEY: &str = "wrap.key";
const FOLDER: &str = "folder";
const SPACES: &str = "spaces";
const DATABASE: &str = "database";
/// A damaged database, until its readable versions have been copied.
const DAMAGED_DATABASE: &str = "database.damaged";
const FILE_CACHE: &str = "cache";
const ORIGIN: &str = "origin";
/// A space's versions in a format that this release refuses to open.
const JOURNAL: &str = "versions.jsonl";
/// The entry name that the sealed device key is bound to.
const DEVICE_KEY_ENTRY: &str = "holdfast:device-key";

/// A locked state directory.
#[derive(Debug)]
pub(super) struct DeviceState {
    path: PathBuf,
    key: LocalKey,
    /// Holds the lock on the directory until the last replica is dropped.
    database: Database,
    /// The device key at the time when another program was found to have changed the open database.
    suspect_key: OnceLock<Did>,
}

/// The local data of one space.
pub(super) struct SpaceState {
    pub(super) store: LocalStore,
    pub(super) files: DiskFileStore,
    pub(super) writer: WriterState,
    pub(super) path: PathBuf,
}

impl DeviceState {
    /// Locks the directory, creating it if necessary. A copied or restored directory loses its
    /// device key.
    pub(super) fn open(
        path: PathBuf,
        key: LocalKey,
        warnings: &Warnings,
    ) -> Result<DeviceState, FolderError> {
        let open = || {
            create_folder_if_missing(&path)?;
            if fs::metadata(&path)?.permissions().mode() & 0o077 != 0 {
                fs::set_permissions(&path, Permissions::from_mode(0o700))?;
            }
            hide_folder_from_git(&path);
            FileLock::try_acquire(&path.join(LOCK))
        };
        let Some(lock) = open().map_err(StorageError::at(&path))? else {
            return Err(FolderError::InUse(path));
        };
        let has_journal = |id| space_path(&path, id).join(JOURNAL).exists();
        if space_directories(&path)?.into_iter().any(has_journal) {
            return Err(FolderError::NeedsIntermediateRelease(path));
        }
        // Any other database may lack versions that the key has signed, so the next write could
        // fork its line (02 §4.10). The key must be gone before the database gets a new stamp.
        if !DatabaseFiles::new(&path.join(DATABASE)).are_unchanged() {
            discard_device_key(&path, &key)?;
        }
        let database = open_database(&path, &key, Arc::new(lock), warnings)?;
        Ok(DeviceState {
            path,
            key,
            database,
            suspect_key: OnceLock::new(),
        })
    }

    /// Returns whether the state directory at `path` was ever [bound](DeviceState::bind) to an
    /// account.
    pub(super) fn is_bound(path: &Path) -> bool {
        path.join(FOLDER).exists()
    }

    /// Returns the spaces that have local data.
    pub(super) fn local_spaces(&self) -> Result<BTreeSet<ContentId>, StorageError> {
        let mut ids = space_directories(&self.path)?;
        ids.extend(self.database.spaces()?.into_iter().map(|(id, _)| id));
        Ok(ids)
    }

    pub(super) fn address_cache(&self) -> PathBuf {
        self.path.join("addresses")
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Ties the directory to the account directory `account` of one data folder. The folder may
    /// move, but a copy of it must not share the database and the wrap key with the original.
    pub(super) fn bind(&self, account: &Path) -> Result<(), FolderError> {
        // The record is void in a copy of this directory, hence its own path as a prefix.
        let prefix = [self.path.as_os_str().as_bytes(), b"\0"].concat();
        let path = self.path.join(FOLDER);
        let record = read(&path)?.unwrap_or_default();
        let bound = record.strip_prefix(prefix.as_slice());
        match bound.map(|bound| Path::new(OsStr::from_bytes(bound))) {
            Some(bound) if bound == account => Ok(()),
            // A moved folder may have left a link behind.
            Some(bound) if bound.canonicalize().is_ok_and(|bound| bound != account) => {
                Err(FolderError::StateOfOtherFolder {
                    state: self.path.clone(),
                    other: bound.to_owned(),
                })
            }
            _ => Ok(write(
                &path,
                &[&prefix, account.as_os_str().as_bytes()].concat(),
            )?),
        }
    }

    /// Returns the parent of the spaces' directories.
    pub(super) fn spaces(&self) -> Directory {
        Directory::new(&self.path).join(SPACES)
    }

    pub(super) fn device_key(&self) -> Result<Option<SigningKey>, StorageError> {
        DeviceState::device_key_at(&self.path, &self.key)
    }

    /// Reads the device key from the state directory at `path`, without locking it.
    pub(super) fn device_key_at(
        path: &Path,
        key: &LocalKey,
    ) -> Result<Option<SigningKey>, StorageError> {
        let remedy = "delete it, and this device will generate a new key";
        read_parsed(&path.join(DEVICE_KEY), remedy, |sealed| {
            let scalar = key.open(DEVICE_KEY_ENTRY, sealed)?;
            SigningKey::from_scalar(scalar.as_slice().try_into().ok()?).ok()
        })
    }

    pub(super) fn set_device_key(&self, key: &SigningKey) -> Result<(), StorageError> {
        let path = self.path.join(DEVICE_KEY);
        let sealed = self.key.seal(DEVICE_KEY_ENTRY, &key.scalar());
        write(&path, &sealed.map_err(StorageError::at(&path))?)
    }

    /// Reads the key of this device's wrap from the state directory at `path`, without locking it.
    /// A damaged key counts as absent.
    pub(super) fn wrap_key(path: &Path) -> Result<Option<WrapKey>, StorageError> {
        let bytes = read(&path.join(WRAP_KEY))?;
        Ok(bytes
            .and_then(|bytes| bytes.try_into().ok())
            .map(WrapKey::new))
    }

    pub(super) fn ensure_wrap_key(&self) -> Result<WrapKey, StorageError> {
        if let Some(key) = DeviceState::wrap_key(&self.path)? {
            return Ok(key);
        }
        let key = WrapKey::new(random_bytes(&mut SystemRandomness)?);
        write(&self.path.join(WRAP_KEY), &*key)?;
        Ok(key)
    }

    pub(super) fn remove_wrap_key(&self) -> Result<(), StorageError> {
        let path = self.path.join(WRAP_KEY);
        let removed = ignore_not_found(fs::remove_file(&path));
        removed.map(drop).map_err(StorageError::at(&path))
    }

    pub(super) fn mirrors(&self) -> Result<Vec<PathBuf>, StorageError> {
        let mirrors = mirror_list::load(&self.path)?.into_iter();
        Ok(mirrors.map(|mirror| mirror.path).collect())
    }

    /// Opens the local data of a space, creating it if necessary.
    pub(super) fn open_space(
        &self,
        id: ContentId,
        device: Did,
    ) -> Result<SpaceState, StorageError> {
        let path = space_path(&self.path, id);
        let mut writer = writer(&self.path, id, device)?;
        create_folder_if_missing(&path).map_err(StorageError::at(&path))?;
        if self.is_suspect(device) {
            writer.retire(device)?;
        }
        let store = LocalStore::open_space(&self.database, id)?;
        writer.ensure_id()?;
        let files = DiskFileStore::open(path.join(FILE_CACHE)).map_err(StorageError::at(&path))?;
        Ok(SpaceState {
            store,
            files,
            writer,
            path,
        })
    }

    /// Deletes the local data of a space. If `device` has written there, the key is retired for
    /// that space, because the next free positions in its lines are lost (02 §4.10).
    pub(super) fn remove_space(&self, id: ContentId, device: Did) -> Result<(), StorageError> {
        let path = space_path(&self.path, id);
        let mut writer = writer(&self.path, id, device)?;
        if self.changed_at(id)?.is_some() {
            let store = LocalStore::open_space(&self.database, id)?;
            let mut signers = store.lines().signers().into_iter();
            let has_written = signers.any(|signer| signer.key == device.to_string());
            writer.release(store.checked(has_written)?.into_inner().then_some(device))?;
            store.delete()?;
        } else {
            writer.release(None)?;
        }
        let removed = ignore_not_found(fs::remove_dir_all(&path));
        removed.map(drop).map_err(StorageError::at(&path))
    }

    /// Returns this device's store writer id in a space, if it has one.
    pub(super) fn writer_id(
        &self,
        id: ContentId,
        device: Did,
    ) -> Result<Option<String>, StorageError> {
        Ok(writer(&self.path, id, device)?.into_id())
    }

    /// Returns whether a space may have changed after `time`.
    pub(super) fn has_changed_after(&self, id: ContentId, time: UnixTime) -> bool {
        self.changed_at(id)
            .map_or(true, |changed_at| changed_at > Some(time))
    }

    fn changed_at(&self, id: ContentId) -> Result<Option<UnixTime>, DatabaseError> {
        let mut spaces = self.database.spaces()?.into_iter();
        Ok(spaces.find(|(other, _)| *other == id).map(|(_, time)| time))
    }

    /// Returns whether the database was replaced while it was open, and may lack versions by
    /// `device`.
    fn is_suspect(&self, device: Did) -> bool {
        self.database.was_replaced() && *self.suspect_key.get_or_init(|| device) == device
    }
}

/// Deletes the device key in the state directory `state`.
fn discard_device_key(state: &Path, key: &LocalKey) -> Result<(), StorageError> {
    let origin = state.join(ORIGIN);
    let lock = fs::metadata(state.join(LOCK)).map_err(StorageError::at(state))?;
    let born = lock
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let identity = format!("{} {}\n", lock.ino(), born.unwrap_or_default().as_nanos()).into_bytes();
    let saved_identity = read(&origin)?;
    if let Some(key) = DeviceState::device_key_at(state, key)? {
        // A copy needs its own store writer ids. After an upgrade, a crash or a `chmod` the device
        // keeps them, because only a segment's writer compacts it.
        if saved_identity
            .as_ref()
            .is_some_and(|saved| *saved != identity)
        {
            for id in space_directories(state)? {
                writer(state, id, key.did())?.retire(key.did())?;
            }
        }
        let path = state.join(DEVICE_KEY);
        let removed = fs::remove_file(&path).and_then(|()| sync_parent(&path));
        removed.map_err(StorageError::at(&path))?;
    }
    if saved_identity.as_ref() != Some(&identity) {
        write(&origin, &identity)?;
    }
    Ok(())
}

/// Opens the database. A damaged one is set aside, and its readable versions are copied to a new
/// one.
fn open_database(
    state: &Path,
    key: &LocalKey,
    lock: Arc<FileLock>,
    warnings: &Warnings,
) -> Result<Database, StorageError> {
    let directory = state.join(DATABASE);
    let damaged = state.join(DAMAGED_DATABASE);
    let open = || Database::open(DatabaseFiles::new(&directory), Some(Arc::clone(&lock)));
    let database = match open() {
        Err(DatabaseError::Damaged(_)) => {
            discard_device_key(state, key)?;
            // A database that was still being rebuilt has nothing of its own.
            let set_aside = if damaged.exists() {
                fs::remove_dir_all(&directory)
            } else {
                rename_durably(&directory, &damaged)
            };
            set_aside.map_err(StorageError::at(&directory))?;
            open()?
        }
        opened => opened?,
    };
    if damaged.exists() {
        salvage(&damaged, &database)?;
        let kept = state.join(format!(
            "{DAMAGED_DATABASE}-{}",
            UnixTime::now().milliseconds()
        ));
        rename_durably(&damaged, &kept).map_err(StorageError::at(&damaged))?;
        tracing::warn!("rebuilt a damaged database");
        let context = "this device's database was damaged and has been rebuilt. Sync, check your latest changes, \
                       and then delete the damaged copy";
        warnings.report(context, &kept.display());
    }
    Ok(database)
}

fn space_directories(state: &Path) -> Result<BTreeSet<ContentId>, StorageError> {
    let names = Directory::new(state).join(SPACES).subdirectories()?;
    Ok(names
        .iter()
        .filter_map(|name| ContentId::parse(name).ok())
        .collect())
}

fn writer(state: &Path, id: ContentId, device: Did) -> Result<WriterState, StorageError> {
    WriterState::load(writer_path(state, id), device)
}

/// Reads the device's store writer id in a space, without locking the state directory.
pub(super) fn writer_id_at(state: &Path, id: ContentId) -> Option<String> {
    WriterState::read_id(&writer_path(state, id))
}

fn writer_path(state: &Path, id: ContentId) -> PathBuf {
    state.join("writers").join(id.to_string())
}

fn space_path(state: &Path, id: ContentId) -> PathBuf {
    state.join(SPACES).join(id.to_string())
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    ignore_not_found(fs::read(path)).map_err(StorageError::at(path))
}

pub(super) fn read_parsed<T>(
    path: &Path,
    remedy: &'static str,
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, StorageError> {
    let damaged = || StorageError::Damaged {
        path: path.to_owned(),
        remedy,
    };
    let parsed = read(path)?.map(|bytes| parse(&bytes).ok_or_else(damaged));
    parsed.transpose()
}

pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    write_atomic(path, bytes, 0o600).map_err(StorageError::at(path))
}
