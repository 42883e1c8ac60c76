//! The state directory: one device's private data for one account. It is never in the data folder
//! (05 §14.5).
//!
//! ```text
//! lock                              locked by the process that has the account open
//! device.key                        the signing key, sealed under the local key
//! wrap.key                          opens this device's wrap of the seed; absent with a passphrase
//! folder                            the paths of this directory and of its data folder
//! mirrors.json                      the extra mirror directories
//! journals                          one byte for each journal that was created
//! spaces/<space id>/versions.jsonl  the journal
//! spaces/<space id>/versions.rescue the displaced bodies that await a rescue
//! spaces/<space id>/spacekey%3A…    a copy of the space's sealed key ring
//! spaces/<space id>/files/          the file cache
//! spaces/<space id>/*.index         the segments read and the files verified in each mirror
//! stamps/                           the change stamps of each journal and of `journals`
//! writers/<space id>                the store writer id and the retired key; outlives the journal
//! ```

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::signing::SigningKey;
use parking_lot::Mutex;

use super::FolderError;
use super::entry::string_list;
use super::vault::WrapKey;
use crate::identity::randomness::{SystemRandomness, random_bytes};
use crate::storage::StorageError;
use crate::storage::change_stamp::ChangeStamp;
use crate::storage::directory::Directory;
use crate::storage::files::DiskFileStore;
use crate::storage::local_store::{JournalError, LocalStore};
use crate::storage::registry::{LocalKey, parse_object};
use crate::storage::writer::WriterState;
use durable_fs::{create_folder_if_missing, ignore_not_found, sync_parent, write_atomic};

const LOCK: &str = "lock";
const DEVICE_KEY: &str = "device.key";
const WRAP_KEY: &str = "wrap.key";
const FOLDER: &str = "folder";
const SPACES: &str = "spaces";
const MIRRORS: &str = "mirrors.json";
const JOURNAL: &str = "versions.jsonl";
/// Its stamp reveals a restored backup that lacks a whole space, and so has no journal to compare.
const JOURNAL_COUNT: &str = "journals";
const STAMPS: &str = "stamps";
/// The entry name that the sealed device key is bound to.
const DEVICE_KEY_ENTRY: &str = "holdfast:device-key";

/// A locked state directory.
#[derive(Debug)]
pub(super) struct DeviceState {
    path: PathBuf,
    key: LocalKey,
    journal_count_stamp: Mutex<ChangeStamp>,
    _lock: File,
}

/// The local data of one space.
pub(super) struct SpaceState {
    pub(super) store: LocalStore,
    pub(super) files: DiskFileStore,
    pub(super) writer: WriterState,
    pub(super) path: PathBuf,
}

impl DeviceState {
    /// Locks the directory, creating it if necessary. A copied or restored directory loses its device key.
    pub(super) fn open(path: PathBuf, key: LocalKey) -> Result<DeviceState, FolderError> {
        let open = || {
            create_folder_if_missing(&path)?;
            if fs::metadata(&path)?.permissions().mode() & 0o077 != 0 {
                fs::set_permissions(&path, Permissions::from_mode(0o700))?;
            }
            OpenOptions::new()
                .append(true)
                .create(true)
                .open(path.join(LOCK))
        };
        let lock = open().map_err(StorageError::at(&path))?;
        let state = match lock.try_lock() {
            Ok(()) => Ok(DeviceState {
                journal_count_stamp: Mutex::new(ChangeStamp::load(
                    path.join(STAMPS).join(JOURNAL_COUNT),
                )),
                path,
                key,
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => Err(FolderError::InUse(path)),
            Err(TryLockError::Error(error)) => Err(StorageError::at(&path)(error).into()),
        }?;
        state.discard_key_unless_stamps_match()?;
        Ok(state)
    }

    /// Deletes the device key unless every journal is the file that this device last wrote. Any other journal
    /// may lack versions that the key has signed, so the next write could fork its line (02 §4.10).
    fn discard_key_unless_stamps_match(&self) -> Result<(), StorageError> {
        let names = self.spaces().subdirectories()?;
        let ids = names.iter().filter_map(|name| ContentId::parse(name).ok());
        let changed: Vec<ContentId> = ids.filter(|id| self.is_journal_changed(*id)).collect();
        let mut count_stamp = self.journal_count_stamp.lock();
        let is_count_changed = self.is_journal_count_changed(&count_stamp);
        if changed.is_empty() && !is_count_changed {
            return Ok(());
        }
        if let Some(key) = self.device_key()? {
            // A copy needs its own store writer ids. After an upgrade or a crash the device keeps
            // them, because only a segment's writer compacts it.
            if is_count_changed && count_stamp.exists() {
                for id in &changed {
                    self.writer(*id, key.did())?.retire(key.did())?;
                }
            }
            let path = self.path.join(DEVICE_KEY);
            let removed = fs::remove_file(&path).and_then(|()| sync_parent(&path));
            removed.map_err(StorageError::at(&path))?;
        }
        // The next key has signed nothing, so every journal is complete for it.
        let mut save_stamps = || {
            create_folder_if_missing(&self.path.join(STAMPS))?;
            for id in &changed {
                let metadata = fs::metadata(self.space_path(*id).join(JOURNAL))?;
                self.journal_stamp(*id).save(&metadata)?;
            }
            count_stamp.save(&self.open_journal_count()?.metadata()?)
        };
        save_stamps().map_err(StorageError::at(&self.path))
    }

    /// Returns whether a space has a journal that does not match its stamp.
    fn is_journal_changed(&self, id: ContentId) -> bool {
        let metadata = fs::metadata(self.space_path(id).join(JOURNAL));
        metadata.is_ok_and(|metadata| !self.journal_stamp(id).matches(&metadata))
    }

    fn is_journal_count_changed(&self, stamp: &ChangeStamp) -> bool {
        let metadata = fs::metadata(self.path.join(JOURNAL_COUNT));
        !metadata.is_ok_and(|metadata| stamp.matches(&metadata))
    }

    fn journal_stamp(&self, id: ContentId) -> ChangeStamp {
        ChangeStamp::load(self.path.join(STAMPS).join(id.to_string()))
    }

    fn open_journal_count(&self) -> io::Result<File> {
        let path = self.path.join(JOURNAL_COUNT);
        OpenOptions::new().append(true).create(true).open(path)
    }

    fn increment_journal_count(&self) -> io::Result<()> {
        let mut stamp = self.journal_count_stamp.lock();
        // The next start must still see a change by another program.
        if self.is_journal_count_changed(&stamp) {
            return Ok(());
        }
        let mut file = self.open_journal_count()?;
        file.write_all(b"\n")?;
        file.sync_all()?;
        stamp.save(&file.metadata()?)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Ties the directory to the account directory `account` of one data folder. The folder may
    /// move, but a copy of it must not share the journals and the wrap key with the original.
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
        let remedy = "delete it and add the mirrors again";
        let list = read_parsed(&self.path.join(MIRRORS), remedy, parse_object)?;
        let paths = string_list(list.unwrap_or_default().get("mirrors"));
        Ok(paths.into_iter().map(PathBuf::from).collect())
    }

    /// Saves the mirror directories, whose paths must be valid UTF-8.
    pub(super) fn set_mirrors(&self, paths: &[PathBuf]) -> Result<(), StorageError> {
        let paths = Value::array(paths.iter().filter_map(|path| path.to_str()));
        let list = Object::from([("mirrors", paths)]);
        write(&self.path.join(MIRRORS), &list.canonical())
    }

    /// Opens the local data of a space, creating it if necessary.
    pub(super) fn open_space(
        &self,
        id: ContentId,
        device: Did,
    ) -> Result<SpaceState, StorageError> {
        let path = self.space_path(id);
        let mut writer = self.writer(id, device)?;
        create_folder_if_missing(&path).map_err(StorageError::at(&path))?;
        let journal = path.join(JOURNAL);
        // The next free positions in the device's lines are lost with the journal (02 §4.10).
        if writer.has_id() && !journal.exists() {
            writer.release(Some(device))?;
        }
        if !journal.exists() {
            self.increment_journal_count()
                .map_err(StorageError::at(&self.path))?;
        } else if self.is_journal_changed(id) {
            // The journal was replaced while the account was open.
            writer.retire(device)?;
        }
        let stamp = Some(self.journal_stamp(id));
        let store = LocalStore::open_with_stamp(&journal, stamp).map_err(|error| match error {
            JournalError::InvalidLine { path, .. } => StorageError::Damaged {
                path,
                remedy: "delete it, and its versions will be read from the data folder and the hosts. \
                         The next sync gives this device a new key",
            },
            other => other.into(),
        })?;
        writer.ensure_id()?;
        let files = DiskFileStore::open(path.join("files")).map_err(StorageError::at(&path))?;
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
        let path = self.space_path(id);
        let author = device.to_string();
        let has_written = |store: LocalStore| {
            let mut versions = store.versions();
            versions.any(|version| version.author().as_str() == Some(&author))
        };
        let journal = path.join(JOURNAL);
        let mut writer = self.writer(id, device)?;
        let is_retired = if journal.exists() {
            self.is_journal_changed(id)
                || LocalStore::open_with_stamp(&journal, Some(self.journal_stamp(id)))
                    .map_or(true, has_written)
        } else {
            writer.has_id()
        };
        writer.release(is_retired.then_some(device))?;
        let removed = ignore_not_found(fs::remove_dir_all(&path));
        removed.map(drop).map_err(StorageError::at(&path))
    }

    /// Returns whether a space's journal may have changed after `time`.
    pub(super) fn has_changed_after(&self, id: ContentId, time: UnixTime) -> bool {
        let time = UNIX_EPOCH + Duration::from_millis(time.milliseconds().saturating_add(1));
        let metadata = fs::metadata(self.space_path(id).join(JOURNAL));
        let modified = ignore_not_found(metadata.and_then(|metadata| metadata.modified()));
        modified.map_or(true, |modified| modified >= Some(time))
    }

    fn writer(&self, id: ContentId, device: Did) -> Result<WriterState, StorageError> {
        WriterState::load(self.path.join("writers").join(id.to_string()), device)
    }

    fn space_path(&self, id: ContentId) -> PathBuf {
        self.path.join(SPACES).join(id.to_string())
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, StorageError> {
    ignore_not_found(fs::read(path)).map_err(StorageError::at(path))
}

fn read_parsed<T>(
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

fn write(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    write_atomic(path, bytes, 0o600).map_err(StorageError::at(path))
}
