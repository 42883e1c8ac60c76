//! A member's data directory, which contains its account and spaces.
//!
//! ```text
//! account.json                      the account's seed and the device's key
//! lock                              locked by the process that has the folder open
//! spaces/<space id>/card.json       the constitution, keys, node URLs and invite data
//! spaces/<space id>/versions.jsonl  the journal of stored versions
//! spaces/<space id>/files/          encrypted files, see `DiskFileStore`
//! ```
//!
//! Keys are stored unencrypted, so **anyone who can read the folder controls the account and can
//! read its spaces.** The folder and the files with secrets are created with owner-only
//! permissions.

pub mod entry;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::signing::SigningKey;
use thiserror::Error;

use crate::identity::randomness::{Randomness, RandomnessError, SystemRandomness};
use crate::identity::{Account, Device};
use crate::replica::Replica;
use crate::space::SpaceError;
use crate::storage::files::DiskFileStore;
use crate::storage::fs::{ignore_not_found, write_atomic};
use crate::storage::local_store::{JournalError, LocalStore};
use entry::SpaceEntry;

const ACCOUNT: &str = "account.json";
const LOCK: &str = "lock";
const SPACES: &str = "spaces";
const CARD: &str = "card.json";
const VERSIONS: &str = "versions.jsonl";
const FILES: &str = "files";

/// An error accessing a member's folder.
#[derive(Debug, Error)]
pub enum FolderError {
    /// Reading or writing failed.
    #[error("{path}: {error}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The underlying error.
        error: io::Error,
    },
    /// The folder has no account.
    #[error("{0}: this folder has no account")]
    NoAccount(PathBuf),
    /// The folder already has an account.
    #[error("{0}: this folder already has an account")]
    AccountExists(PathBuf),
    /// Another process has the folder open.
    #[error("{0}: another process has this folder open")]
    InUse(PathBuf),
    /// A file in the folder is malformed.
    #[error("{path}: expected {expected}")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// A description of the expected content.
        expected: &'static str,
    },
    /// The space is not in the folder.
    #[error("this member has not joined the space {0}")]
    NoSpace(ContentId),
    /// The space is already in the folder.
    #[error("this member has already joined the space {0}")]
    SpaceExists(ContentId),
    /// A space's card is invalid.
    #[error(transparent)]
    Space(#[from] SpaceError),
    /// A space's journal cannot be read or written.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Generating a key failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// An open member folder, locked against other processes.
#[derive(Debug)]
pub struct MemberFolder {
    path: PathBuf,
    account: Account,
    device_key: SigningKey,
    _lock: File,
}

impl MemberFolder {
    /// Creates a folder for `account` with a new device key.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn init(
        path: &Path,
        account: Account,
        randomness: &mut dyn Randomness,
    ) -> Result<MemberFolder, FolderError> {
        create_private_dir(path).map_err(|error| io_error(path, error))?;
        let lock = lock(path)?;
        let file = path.join(ACCOUNT);
        if fs::exists(&file).map_err(|error| io_error(&file, error))? {
            return Err(FolderError::AccountExists(path.to_owned()));
        }
        let device_key = account.new_device(randomness)?.key().clone();
        let folder = MemberFolder {
            path: path.to_owned(),
            account,
            device_key,
            _lock: lock,
        };
        folder.save_account()?;
        Ok(folder)
    }

    /// Opens a folder.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn open(path: &Path) -> Result<MemberFolder, FolderError> {
        let file = path.join(ACCOUNT);
        if !fs::exists(&file).map_err(|error| io_error(&file, error))? {
            return Err(FolderError::NoAccount(path.to_owned()));
        }
        let lock = lock(path)?;
        let expected = "an account: JSON with a seed and a deviceKey";
        let malformed = || FolderError::Malformed {
            path: file.clone(),
            expected,
        };
        let object = read_object(&file, expected)?;
        let text = |name| object.get(name).and_then(Value::as_str);
        let seed = text("seed").and_then(|seed| base64url::decode_exact(seed).ok());
        let scalar = text("deviceKey").and_then(|key| base64url::decode_exact(key).ok());
        let device_key = SigningKey::from_scalar(&scalar.ok_or_else(malformed)?);
        Ok(MemberFolder {
            path: path.to_owned(),
            account: Account::from_seed(seed.ok_or_else(malformed)?),
            device_key: device_key.map_err(|_| malformed())?,
            _lock: lock,
        })
    }

    /// Returns the account.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Returns the device.
    pub fn device(&self) -> Device {
        Device::with_key(self.account.clone(), self.device_key.clone())
    }

    /// Replaces the device key, which all spaces share.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn rotate_device_key(
        &mut self,
        randomness: &mut dyn Randomness,
    ) -> Result<(), FolderError> {
        self.device_key = self.account.new_device(randomness)?.key().clone();
        self.save_account()
    }

    /// Adds a space.
    ///
    /// # Errors
    /// [`FolderError::SpaceExists`] or [`FolderError::Io`].
    pub fn add_space(&self, entry: &SpaceEntry) -> Result<(), FolderError> {
        let id = entry.space.id();
        let folder = self.space_folder(id);
        if fs::exists(folder.join(CARD)).map_err(|error| io_error(&folder, error))? {
            return Err(FolderError::SpaceExists(id));
        }
        fs::create_dir_all(&folder).map_err(|error| io_error(&folder, error))?;
        self.save_space(entry)
    }

    /// Overwrites a space's card.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn save_space(&self, entry: &SpaceEntry) -> Result<(), FolderError> {
        let card = self.space_folder(entry.space.id()).join(CARD);
        write_secret(&card, &entry.to_card())
    }

    /// Returns all spaces, sorted by id.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn spaces(&self) -> Result<Vec<SpaceEntry>, FolderError> {
        let folder = self.path.join(SPACES);
        let mut ids = Vec::new();
        let entries = ignore_not_found(fs::read_dir(&folder));
        let entries = entries.map_err(|error| io_error(&folder, error))?;
        for entry in entries.into_iter().flatten() {
            let name = entry.map_err(|error| io_error(&folder, error))?.file_name();
            ids.extend(name.to_str().and_then(|name| ContentId::parse(name).ok()));
        }
        ids.sort_unstable();
        let mut spaces = Vec::with_capacity(ids.len());
        for id in ids {
            match self.space(id) {
                // Left over from an interrupted add or removal.
                Err(FolderError::NoSpace(_)) => {}
                space => spaces.push(space?),
            }
        }
        Ok(spaces)
    }

    /// Loads one space's entry.
    ///
    /// # Errors
    /// [`FolderError::NoSpace`] if the space is not in the folder.
    pub fn space(&self, id: ContentId) -> Result<SpaceEntry, FolderError> {
        let file = self.space_folder(id).join(CARD);
        if !fs::exists(&file).map_err(|error| io_error(&file, error))? {
            return Err(FolderError::NoSpace(id));
        }
        let card = read_object(&file, "a space card as JSON")?;
        Ok(SpaceEntry::from_card(&card)?)
    }

    /// Deletes a space and all of its local data.
    ///
    /// # Errors
    /// [`FolderError::Io`].
    pub fn remove_space(&self, id: ContentId) -> Result<(), FolderError> {
        let folder = self.space_folder(id);
        // Remove the card first: a directory without one is ignored.
        let removed = fs::remove_file(folder.join(CARD)).and_then(|()| fs::remove_dir_all(&folder));
        ignore_not_found(removed).map_err(|error| io_error(&folder, error))?;
        Ok(())
    }

    /// Opens the local replica of a space.
    ///
    /// # Errors
    /// [`FolderError`].
    pub fn replica(&self, entry: &SpaceEntry) -> Result<Replica, FolderError> {
        let folder = self.space_folder(entry.space.id());
        let store = LocalStore::open(&folder.join(VERSIONS))?;
        let randomness = Box::new(SystemRandomness);
        let mut replica = Replica::new(entry.space.clone(), self.device(), store, randomness);
        let path = folder.join(FILES);
        let files = DiskFileStore::open(path.clone()).map_err(|error| io_error(&path, error))?;
        replica.sync_mut().set_file_store(Box::new(files));
        replica
            .remove_unreferenced_files()
            .map_err(|error| io_error(&path, error))?;
        Ok(replica)
    }

    fn space_folder(&self, id: ContentId) -> PathBuf {
        self.path.join(SPACES).join(id.to_string())
    }

    fn save_account(&self) -> Result<(), FolderError> {
        let account = Object::from([
            ("seed", base64url::encode(self.account.seed())),
            ("deviceKey", base64url::encode(&self.device_key.scalar())),
        ]);
        write_secret(&self.path.join(ACCOUNT), &account)
    }
}

/// Reads a file that contains a JSON object.
///
/// # Errors
/// [`FolderError::Io`], or [`FolderError::Malformed`] with the description `expected`.
pub fn read_object(path: &Path, expected: &'static str) -> Result<Object, FolderError> {
    let bytes = fs::read(path).map_err(|error| io_error(path, error))?;
    from_slice(&bytes, MAX_MESSAGE_DEPTH)
        .ok()
        .and_then(Value::into_object)
        .ok_or_else(|| FolderError::Malformed {
            path: path.to_owned(),
            expected,
        })
}

/// Atomically writes a file that only its owner can read.
///
/// # Errors
/// [`FolderError::Io`].
pub fn write_secret(path: &Path, object: &Object) -> Result<(), FolderError> {
    let mut bytes = object.canonical();
    bytes.push(b'\n');
    write_atomic(path, &bytes, 0o600).map_err(|error| io_error(path, error))
}

/// Creates a directory and its parents with owner-only permissions. An existing directory is left
/// unchanged.
fn create_private_dir(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

fn lock(path: &Path) -> Result<File, FolderError> {
    let file = path.join(LOCK);
    let options = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file);
    let lock = options.map_err(|error| io_error(&file, error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(FolderError::InUse(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(&file, error)),
    }
}

fn io_error(path: &Path, error: io::Error) -> FolderError {
    FolderError::Io {
        path: path.to_owned(),
        error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::randomness::SeededRandomness;
    use crate::space::{Space, Visibility};
    use clock::UnixTime;

    fn now() -> UnixTime {
        UnixTime::from_milliseconds(1_790_424_000_000)
    }

    #[test]
    fn reopened_folder_keeps_account_key_spaces_and_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("member");
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let did = account.did().to_string();
        let created = MemberFolder::init(&path, account, &mut randomness).unwrap();
        let space =
            Space::found("Notes", Visibility::Private, &did, now(), &mut randomness).unwrap();
        let nodes = vec!["ws://localhost:1/peer".to_owned()];
        created
            .add_space(&SpaceEntry::new(space.clone(), nodes.clone()))
            .unwrap();
        let entry = created.space(space.id()).unwrap();
        let mut replica = created.replica(&entry).unwrap();
        let first = replica
            .create("app.note", Value::from("one"), now())
            .unwrap();
        let device = created.device().did();
        drop((replica, created));

        let reopened = MemberFolder::open(&path).unwrap();
        assert_eq!(
            (
                reopened.account().did().to_string(),
                reopened.device().did()
            ),
            (did, device)
        );
        let spaces = reopened.spaces().unwrap();
        assert_eq!(spaces.len(), 1);
        assert_eq!(
            (spaces[0].space.id(), &spaces[0].nodes),
            (space.id(), &nodes)
        );
        let mut replica = reopened.replica(&spaces[0]).unwrap();
        assert!(!replica.needs_key_rotation());
        assert_eq!(replica.records(None).len(), 1);
        let second = replica
            .create("app.note", Value::from("two"), now())
            .unwrap();
        assert_eq!((second.log().n, second.log().prev), (1, Some(first.id())));
    }

    #[test]
    fn folder_is_locked_and_cannot_be_initialized_twice() {
        let folder = tempfile::tempdir().unwrap();
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let missing = MemberFolder::open(folder.path());
        assert!(matches!(missing, Err(FolderError::NoAccount(_))));
        let created = MemberFolder::init(folder.path(), account.clone(), &mut randomness).unwrap();
        assert!(matches!(
            MemberFolder::open(folder.path()),
            Err(FolderError::InUse(_))
        ));
        drop(created);
        let again = MemberFolder::init(folder.path(), account, &mut randomness);
        assert!(matches!(again, Err(FolderError::AccountExists(_))));
    }

    #[cfg(unix)]
    #[test]
    fn secret_files_have_owner_only_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let did = account.did().to_string();
        let path = folder.path().join("member");
        let created = MemberFolder::init(&path, account, &mut randomness).unwrap();
        let space =
            Space::found("Notes", Visibility::Private, &did, now(), &mut randomness).unwrap();
        created
            .add_space(&SpaceEntry::new(space.clone(), Vec::new()))
            .unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o700);
        for file in [
            path.join(ACCOUNT),
            created.space_folder(space.id()).join(CARD),
        ] {
            assert_eq!(mode(&file), 0o600, "{}", file.display());
        }
    }
}
