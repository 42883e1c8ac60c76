//! An account in the standard data folder (05 §14), which several clients can share without locks.
//!
//! ```text
//! accounts.json                                        the accounts
//! accounts/<id>/account.json                           the vault, with the encrypted seed
//! accounts/<id>/stores/registry/kv/                    the sealed list of spaces, and their keys
//! accounts/<id>/stores/spaces/<space>/<writer>/        segments
//! accounts/<id>/stores/spaces/files/<space>/<writer>/  files
//! ```
//!
//! The folder contains no plaintext secret, and its contents are not trusted. Each device keeps its
//! signing key, database and caches in a separate state directory, which can be rebuilt from the
//! folder.

mod accounts;
mod data_folder;
pub(crate) mod entry;
mod entry_cache;
mod mirror_list;
mod monitor;
mod spaces;
mod state;
mod vault;

use std::fs;
use std::path::{Path, PathBuf};

use clock::UnixTime;
use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::{account_key, hkdf};
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use parking_lot::Mutex;
use thiserror::Error;

pub use accounts::AccountSummary;
pub use data_folder::DataFolder;
pub use mirror_list::{ListedMirror, check_mirror_is_local};
pub use monitor::FolderMonitor;

use crate::model::identity::randomness::{Randomness, RandomnessError, SystemRandomness};
use crate::model::identity::{Account, Device};
use crate::model::space::Space;
use crate::replica::Replica;
use crate::replica::mirrors::{self, MirrorConfig};
use crate::storage::directory::{Access, Directory};
use crate::storage::files::FileMirror;
use crate::storage::local_store::LocalStore;
use crate::storage::registry::{LocalKey, Registry, parse_object};
use crate::storage::space_locks::SpaceLocks;
use crate::storage::{StorageError, Warnings};
use data_folder::resolve;
use entry::SpaceEntry;
use spaces::Removal;
use state::DeviceState;
use vault::Vault;

/// An error accessing a data folder.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FolderError {
    /// Reading or writing failed, or a file is damaged.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The folder has no account.
    #[error("{0}: this folder has no account")]
    NoAccount(PathBuf),
    /// The folder already has the account.
    #[error("{0}: this folder already has this account")]
    AccountExists(PathBuf),
    /// The selector does not match exactly one of these accounts.
    #[error("select one of the folder's accounts by its id, name or DID")]
    AmbiguousAccount(Vec<AccountSummary>),
    /// This device cannot unlock the account without a secret.
    #[error(
        "the account is locked: {}",
        if *has_passphrase {
            "its passphrase or recovery code is required"
        } else {
            "it has no passphrase and this device has no key for it, so its recovery code is required"
        }
    )]
    Locked {
        /// Whether a passphrase can unlock it.
        has_passphrase: bool,
    },
    /// The secret is neither the passphrase nor the recovery code.
    #[error(
        "wrong passphrase or recovery code: try again, or enter the recovery code in place of a forgotten passphrase"
    )]
    WrongSecret,
    /// The state directory would be shared with the data folder's other clients.
    #[error("{0}: the state directory must be outside the data folder")]
    StateInsideFolder(PathBuf),
    /// The folder is a copy of another one, which uses this state directory.
    #[error(
        "{state} belongs to {other}, of which this folder is a copy: use another state directory"
    )]
    StateOfOtherFolder {
        /// The account's state directory.
        state: PathBuf,
        /// The account's directory in the other data folder.
        other: PathBuf,
    },
    /// The state directory belongs to an account that the data folder lacks, as during an
    /// unfinished restore.
    #[error(
        "{state} belongs to an account that {folder} lacks: restore that folder, or move the state directory away \
         to create a new account"
    )]
    MissingDataFolder {
        /// The account's state directory.
        state: PathBuf,
        /// The data folder.
        folder: PathBuf,
    },
    /// The state directory has journals, which this release cannot convert. Nothing was changed.
    #[error(
        "{0} has the format of release 0.2.0 or earlier, which only release 0.3.0 (commit 39a04d6c) converts: run \
         that release's `holdfast member sync` once, or its `hub sync` in a hub folder, and then try again"
    )]
    NeedsIntermediateRelease(PathBuf),
    /// Another process has locked the state directory.
    #[error(
        "{0}: another process is using this state directory: stop it, or use another directory"
    )]
    InUse(PathBuf),
    /// A directory cannot be used as a mirror.
    #[error("{0}: a mirror must be outside the data folder, and its path must be valid UTF-8")]
    InvalidMirror(PathBuf),
    /// A mirror's path is a URL or an rclone remote. The error omits it, because it may contain a
    /// password.
    #[error(
        "a mirror must be a local directory, not a URL or an rclone remote: to copy a mirror to a bucket, see \
         the guide \"Keep your own copy\" (docs/own-copy.md)"
    )]
    RemoteMirror,
    /// A mirror's path is the address of an SSH server.
    #[error(
        "a mirror must be a local directory, not an SSH address: run `holdfast serve` on that server and \
         forward its port, as in \"Sync through your own server with SSH\" (docs/hub.md)"
    )]
    SshMirror,
    /// The directory is a hub drive, which must not get the account's registry and other spaces.
    #[error(
        "{0} is the mirror of a hub folder, which other members may hold: mirror the account in another directory"
    )]
    SharedMirror(PathBuf),
    /// A file is malformed.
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
    /// This process has the space open, and a second replica would overwrite the first one's
    /// writes.
    #[error("the space {0} is already open: drop its replica or its handles first")]
    SpaceInUse(ContentId),
    /// The space is already in the folder.
    #[error("this member has already joined the space {0}")]
    SpaceExists(ContentId),
    /// The client is [in memory](crate::Client::in_memory), and the call needs one on disk.
    #[error(
        "an in-memory client has no folder and no subscriptions: this call needs a client on disk"
    )]
    InMemory,
    /// Generating a key failed.
    #[error(transparent)]
    Randomness(#[from] RandomnessError),
}

/// An unlocked account in a data folder. It holds the lock on this device's state directory.
#[derive(Debug)]
pub struct MemberFolder {
    account: Account,
    device_key: Mutex<SigningKey>,
    locks: SpaceLocks,
    registry: Registry,
    entries: entry_cache::EntryCache,
    /// `None` for an account in memory.
    disk: Option<DiskLocation>,
    /// See [`extend_mirrors`](MemberFolder::extend_mirrors).
    second_mirrored_space: Mutex<Option<ContentId>>,
}

/// An account's place in the data folder, and its state directory.
#[derive(Debug)]
struct DiskLocation {
    data: DataFolder,
    summary: AccountSummary,
    state: DeviceState,
    /// Held while the list of mirrors is read, changed and saved.
    mirror_list_lock: Mutex<()>,
}

impl MemberFolder {
    /// Opens the only account in the folder at `path`. `secret` is its passphrase or recovery code,
    /// and is not needed on a device with a wrap. [`DataFolder`] offers the individual steps.
    ///
    /// # Errors
    /// [`FolderError::NoAccount`] if the folder has no account yet, [`FolderError::InUse`] if
    /// another process has opened it, or another error of [`DataFolder::select`],
    /// [`DataFolder::unlock`] or [`DataFolder::open`].
    pub fn open(
        path: &Path,
        state: &Path,
        secret: Option<&str>,
    ) -> Result<MemberFolder, FolderError> {
        let data = DataFolder::new(path, state)?;
        let summary = data.select(None)?;
        data.open(&summary, data.unlock(&summary, secret)?)
    }

    fn new(
        data: &DataFolder,
        summary: &AccountSummary,
        account: Account,
    ) -> Result<MemberFolder, FolderError> {
        let key = LocalKey::new(&account);
        let state = DeviceState::open(data.state_of(summary), key.clone(), &data.warnings)?;
        let device_key = match state.device_key()? {
            Some(key) => key,
            None => new_device_key(&account, &state, &mut SystemRandomness)?,
        };
        let entries = summary.stores(&data.root).join("registry").join("kv");
        Ok(MemberFolder {
            account,
            device_key: Mutex::new(device_key),
            locks: SpaceLocks::default(),
            entries: entry_cache::EntryCache::new(),
            registry: Registry::new(entries, state.spaces(), key),
            disk: Some(DiskLocation {
                data: data.clone(),
                summary: summary.clone(),
                state,
                mirror_list_lock: Mutex::default(),
            }),
            second_mirrored_space: Mutex::default(),
        })
    }

    /// Creates a new device of `account` that keeps its list of spaces in memory.
    pub(crate) fn in_memory(account: Account) -> Result<MemberFolder, FolderError> {
        let device = account.new_device(&mut SystemRandomness)?;
        Ok(MemberFolder {
            device_key: Mutex::new(device.key().clone()),
            locks: SpaceLocks::default(),
            entries: entry_cache::EntryCache::new(),
            registry: Registry::in_memory(LocalKey::new(&account)),
            account,
            disk: None,
            second_mirrored_space: Mutex::default(),
        })
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.disk.is_none()
    }

    fn disk(&self) -> Result<&DiskLocation, FolderError> {
        self.disk.as_ref().ok_or(FolderError::InMemory)
    }

    /// Creates a space's replica for an account in memory. The caller must keep it until the space
    /// is removed.
    pub(crate) fn empty_replica(&self, entry: &SpaceEntry) -> Result<Replica, FolderError> {
        let space = self.space(entry.space.id())?.space;
        Ok(self.new_replica(space, LocalStore::in_memory()))
    }

    fn new_replica(&self, space: Space, store: LocalStore) -> Replica {
        Replica::new(space, self.device(), store, Box::new(SystemRandomness))
    }

    /// Returns the account.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Returns the device.
    pub fn device(&self) -> Device {
        Device::with_key(self.account.clone(), self.device_key.lock().clone())
    }

    /// Returns the DID of this account's device key in another state directory, which may be in
    /// use. Returns `None` if that directory has no such key.
    ///
    /// # Errors
    /// [`FolderError::Storage`] if the key cannot be read or is damaged.
    pub fn device_in(&self, state: &Path) -> Result<Option<Did>, FolderError> {
        let path = state.join(self.disk()?.summary.id());
        let key = DeviceState::device_key_at(&path, &LocalKey::new(&self.account))?;
        Ok(key.map(|key| Device::with_key(self.account.clone(), key).did()))
    }

    /// Returns this device's state directory for the account.
    ///
    /// # Errors
    /// [`FolderError::InMemory`].
    pub fn state_path(&self) -> Result<&Path, FolderError> {
        Ok(self.disk()?.state.path())
    }

    /// Replaces the device key, which all spaces share.
    ///
    /// # Errors
    /// [`FolderError::Storage`]. The key is then unchanged.
    pub fn rotate_device_key(&self, randomness: &mut dyn Randomness) -> Result<(), FolderError> {
        let mut key = self.device_key.lock();
        *key = match &self.disk {
            Some(disk) => new_device_key(&self.account, &disk.state, randomness)?,
            None => self.account.new_device(randomness)?.key().clone(),
        };
        Ok(())
    }

    /// Sets or replaces the passphrase, which every Holdfast client of the folder then needs.
    ///
    /// `None` removes the passphrase. This device then unlocks the account with a key in its state
    /// directory, and a new device needs the recovery code.
    ///
    /// # Errors
    /// [`FolderError`] if the folder or the state directory cannot be written.
    pub fn set_passphrase(&self, passphrase: Option<&str>) -> Result<(), FolderError> {
        let disk = self.disk()?;
        let mut vault = Vault::read(&disk.data.root, &disk.summary)?;
        match passphrase {
            Some(passphrase) => vault.set_passphrase(&self.account, passphrase)?,
            None => vault.set_device_key(&self.account, &disk.state.ensure_wrap_key()?)?,
        }
        vault.write()?;
        if passphrase.is_some() {
            disk.state.remove_wrap_key()?;
        }
        Ok(())
    }

    /// Lets this device unlock an account that has no passphrase. Returns `false` and changes
    /// nothing if the vault has one, or is missing: a new vault would replace one that is only
    /// late.
    ///
    /// # Errors
    /// [`FolderError`] if the vault or the state directory cannot be read or written.
    pub fn add_device_wrap(&self) -> Result<bool, FolderError> {
        let disk = self.disk()?;
        let mut vault = Vault::read(&disk.data.root, &disk.summary)?;
        if !vault.exists() || vault.has_passphrase() {
            return Ok(false);
        }
        vault.set_device_key(&self.account, &disk.state.ensure_wrap_key()?)?;
        vault.write()?;
        Ok(true)
    }

    /// Adds a space.
    ///
    /// # Errors
    /// [`FolderError::SpaceExists`] or [`FolderError::Storage`].
    pub fn add_space(&self, entry: &SpaceEntry) -> Result<(), FolderError> {
        if self.is_listed(entry)? {
            return Err(FolderError::SpaceExists(entry.space.id()));
        }
        Ok(spaces::save(&self.registry, entry)?)
    }

    /// Applies `change` to a space's current entry and saves it. Unlike saving an entry that was
    /// loaded earlier, this keeps the changes that other clients have made since.
    ///
    /// # Errors
    /// [`FolderError::NoSpace`] or [`FolderError::Storage`].
    pub fn update_space(
        &self,
        id: ContentId,
        change: impl FnOnce(&mut SpaceEntry),
    ) -> Result<(), FolderError> {
        let mut entry = self.space(id)?;
        change(&mut entry);
        self.save_space(&entry)
    }

    /// Overwrites a space's settings, and adds its keys to those in the folder. The entry must be
    /// freshly loaded; otherwise use [`update_space`](MemberFolder::update_space).
    ///
    /// # Errors
    /// [`FolderError::NoSpace`] if another client has removed the space, or
    /// [`FolderError::Storage`].
    pub fn save_space(&self, entry: &SpaceEntry) -> Result<(), FolderError> {
        if !self.is_listed(entry)? {
            return Err(FolderError::NoSpace(entry.space.id()));
        }
        Ok(spaces::save(&self.registry, entry)?)
    }

    /// Returns all spaces that are not retired, sorted by id. A damaged space is left out with a
    /// warning.
    ///
    /// # Errors
    /// [`FolderError::Storage`] if the registry cannot be listed.
    pub fn spaces(&self) -> Result<Vec<SpaceEntry>, FolderError> {
        // Other clients list the account's contacts space, but hide it from the user (03 §13.1).
        let contacts = hkdf::<12>(&account_key(self.account.seed()), "minca/contacts/nonce/v1");
        let contacts = base64url::encode(&contacts);
        let is_shown = |entry: &SpaceEntry| {
            entry.space.constitution().object().str_member("nonce") != Some(&contacts)
        };
        let on_skipped = |error| self.warn("a space was skipped", &error);
        let mut entries = self.entries.list(&self.registry, on_skipped)?;
        entries.retain(is_shown);
        Ok(entries)
    }

    /// Loads one space's entry.
    ///
    /// # Errors
    /// [`FolderError::NoSpace`] if the space is not in the folder, or [`FolderError::Storage`].
    pub fn space(&self, id: ContentId) -> Result<SpaceEntry, FolderError> {
        self.entries
            .load(&self.registry, id)?
            .ok_or(FolderError::NoSpace(id))
    }

    /// Returns `false` only if the space is known not to be in the folder.
    pub(crate) fn has_space(&self, id: ContentId) -> bool {
        spaces::may_be_listed(&self.registry, id)
    }

    /// Deletes a space from the folder, for all of its clients, and from this device. Extra mirrors
    /// keep their copies. The call is cheap if nothing is left.
    ///
    /// When they next open the folder, this device completes an interrupted removal, and the others
    /// delete their local data.
    ///
    /// # Errors
    /// [`FolderError::SpaceInUse`] or [`FolderError::Storage`].
    pub fn remove_space(&self, id: ContentId) -> Result<(), FolderError> {
        if self.is_in_memory() {
            spaces::remove(&self.registry, id)?;
            // If the account joins again, its empty replica must not continue this key's lines.
            return self.rotate_device_key(&mut SystemRandomness);
        }
        let _lock = self.locks.lock(id).ok_or(FolderError::SpaceInUse(id))?;
        let device = self.device().did();
        if spaces::may_be_listed(&self.registry, id) {
            // The local directory is deleted last, so it marks the removal as unfinished.
            self.disk()?.state.spaces().join(id).create()?;
            let time = UnixTime::now();
            Removal { device, time }.save(&self.registry, id)?;
        }
        spaces::remove(&self.registry, id)?;
        self.blob_store()?.remove_tree(&id.to_string(), 1)?;
        FileMirror::delete_space(&self.blob_store()?, id)?;
        Ok(self.disk()?.state.remove_space(id, device)?)
    }

    /// Extends mirrors that are [limited to one space](DataFolder::manage_mirrors) to the space
    /// `id`, which is its successor or predecessor. Each call replaces the previous one.
    pub fn extend_mirrors(&self, id: ContentId) {
        *self.second_mirrored_space.lock() = Some(id);
    }

    /// Hides a space from [`spaces`](MemberFolder::spaces). It can still be opened by its id.
    pub(crate) fn retire_space(&self, id: ContentId) -> Result<(), FolderError> {
        Ok(self.registry.put(spaces::RETIRED, id, b"1")?)
    }

    pub(crate) fn is_retired(&self, id: ContentId) -> Result<bool, FolderError> {
        Ok(self.registry.contains(spaces::RETIRED, id)?)
    }

    /// Deletes a space's records and this device's files from the folder and from this device.
    /// Unlike [`remove_space`](MemberFolder::remove_space), this keeps the space's keys and the
    /// other writers' files, so the folder's other clients keep their own copies and can still read
    /// them. Returns the directory of those files, which exists only if there are any.
    ///
    /// # Errors
    /// [`FolderError::SpaceInUse`] or [`FolderError::Storage`].
    pub fn discard_contents(&self, id: ContentId) -> Result<PathBuf, FolderError> {
        let _lock = self.locks.lock(id).ok_or(FolderError::SpaceInUse(id))?;
        let device = self.device().did();
        let blob_store = self.blob_store()?;
        let state = &self.disk()?.state;
        blob_store.remove_tree(&id.to_string(), 1)?;
        if let Some(writer) = state.writer_id(id, device)? {
            FileMirror::delete_writer(&blob_store, id, &writer)?;
        }
        state.remove_space(id, device)?;
        Ok(FileMirror::space_path(&blob_store, id))
    }

    /// Deletes the leftovers of the spaces whose removal is recorded in the folder.
    fn collect_removed_spaces(&self) -> Result<(), FolderError> {
        let disk = self.disk()?;
        let device = self.device().did();
        for id in disk.state.local_spaces()? {
            let Some(removal) = Removal::load(&self.registry, id) else {
                continue;
            };
            // The record may be left over, or replayed, from before the account joined again.
            if spaces::may_be_listed(&self.registry, id)
                || disk.state.has_changed_after(id, removal.time)
            {
                continue;
            }
            if removal.device == device {
                self.remove_space(id)?
            } else {
                // The folder's files may belong to a new membership whose listing is late.
                disk.state.remove_space(id, device)?
            }
        }
        Ok(())
    }

    /// Opens the local replica of a space, and [syncs](Replica::sync_mirrors) it with the folder
    /// and the extra mirrors. A folder that cannot be written only causes a warning.
    ///
    /// # Errors
    /// [`FolderError::NoSpace`] or [`FolderError::Storage`].
    pub fn replica(&self, entry: &SpaceEntry) -> Result<Replica, FolderError> {
        let disk = self.disk()?;
        let id = entry.space.id();
        if !self.is_listed(entry)? {
            return Err(FolderError::NoSpace(id));
        }
        let lock = self.locks.lock(id).ok_or(FolderError::SpaceInUse(id))?;
        let local = disk.state.open_space(id, self.device().did())?;
        let mut replica = self.new_replica(entry.space.clone(), local.store);
        replica.unrescued_prefix = disk.data.unrescued_prefix;
        if local.writer.is_retired(replica.device().did()) {
            replica.require_key_rotation();
        }
        let (mut extra, extra_warnings) = match disk.data.mirrored_space {
            None if disk.data.manages_mirrors => (Vec::new(), Warnings::default()),
            None => (disk.state.mirrors()?, disk.data.warnings.clone()),
            Some(space) if space == id || *self.second_mirrored_space.lock() == Some(id) => {
                (disk.state.mirrors()?, Warnings::default())
            }
            Some(_) => (Vec::new(), Warnings::default()),
        };
        let mut with_cards = extra.clone();
        with_cards.retain(|_| disk.data.manages_mirrors);
        let of_account = disk.data.account_mirrors.iter();
        extra.extend(
            of_account
                .filter(|path| !with_cards.contains(path))
                .cloned(),
        );
        let config = MirrorConfig {
            folder: self.blob_store()?,
            extra,
            with_cards,
            extra_warnings,
            _lock: lock,
            local: local.path,
            writer: local.writer,
            registry: self.registry.clone(),
            listed_by: spaces::listed_by(entry),
            warnings: disk.data.warnings.clone(),
        };
        replica.open_mirrors(config, local.files)?;
        let removed = replica.files_mut().remove_unreferenced_files();
        removed.map_err(StorageError::at(disk.state.path()))?;
        Ok(replica)
    }

    /// Starts to monitor the account's data and the extra mirrors for other clients' writes.
    /// [`Client::start_syncing`](crate::Client::start_syncing) does this itself.
    ///
    /// # Errors
    /// [`FolderError::Storage`] if the list of mirrors cannot be read.
    pub fn monitor(&self) -> Result<FolderMonitor, FolderError> {
        let account = self
            .disk
            .as_ref()
            .map(|disk| disk.summary.path(&disk.data.root));
        Ok(FolderMonitor::new(account.as_deref(), &self.mirrors()?))
    }

    /// Returns this device's extra mirror directories.
    ///
    /// # Errors
    /// [`FolderError`] if the list cannot be read.
    pub fn mirrors(&self) -> Result<Vec<PathBuf>, FolderError> {
        match &self.disk {
            Some(disk) => Ok(disk.state.mirrors()?),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the file with the hosts' last working IP addresses, unless the account is in memory.
    pub(crate) fn address_cache(&self) -> Option<PathBuf> {
        self.disk.as_ref().map(|disk| disk.state.address_cache())
    }

    /// Returns whether this device has a mirror of the whole account, which includes the registry.
    pub(crate) fn has_account_mirror(&self) -> Result<bool, FolderError> {
        let mut data = self.disk.iter().map(|disk| &disk.data);
        Ok(
            data.any(|data| !data.account_mirrors.is_empty())
                || !self.account_mirrors()?.is_empty(),
        )
    }

    /// Reports a problem to the [warning handler](DataFolder::on_warning).
    pub(crate) fn warn(&self, context: &str, error: &dyn std::fmt::Display) {
        if let Some(disk) = &self.disk {
            disk.data.warnings.report(context, error);
        }
    }

    /// Returns whether `path` is one of this device's extra mirrors, whether or not it is
    /// connected.
    ///
    /// # Errors
    /// [`FolderError`] if the list cannot be read.
    pub fn has_mirror(&self, path: &Path) -> Result<bool, FolderError> {
        Ok(self.mirrors()?.contains(&mirror_list::listed_path(path)?))
    }

    /// Adds a mirror for the replicas that this device opens from now on, and creates its directory
    /// with a marker file. The mirror is skipped while that file is missing. Each sync then
    /// downloads every file, or reports
    /// [`Notice::MirrorIncomplete`](crate::Notice::MirrorIncomplete).
    ///
    /// # Errors
    /// [`FolderError::InvalidMirror`], [`FolderError::RemoteMirror`], [`FolderError::SshMirror`] or
    /// [`FolderError::Storage`].
    pub fn add_mirror(&self, path: &Path) -> Result<(), FolderError> {
        self.add_mirror_with_access(path, Access::Owner)
    }

    /// Like [`add_mirror`](Self::add_mirror), but every Unix user who can enter a new mirror can
    /// read it and add to it. This suits a drive that moves between machines, where user ids
    /// differ. An existing mirror keeps its permissions.
    ///
    /// # Errors
    /// [`FolderError::InvalidMirror`], [`FolderError::RemoteMirror`], [`FolderError::SshMirror`] or
    /// [`FolderError::Storage`].
    pub fn add_shared_mirror(&self, path: &Path) -> Result<(), FolderError> {
        self.add_mirror_with_access(path, Access::AllUsers)
    }

    fn add_mirror_with_access(&self, path: &Path, access: Access) -> Result<(), FolderError> {
        let disk = self.disk()?;
        check_mirror_is_local(path)?;
        let path = resolve(path)?;
        if path.starts_with(&disk.data.path) || path.to_str().is_none() {
            return Err(FolderError::InvalidMirror(path));
        }
        if !disk.data.manages_mirrors && mirrors::is_shared_drive(&path) {
            return Err(FolderError::SharedMirror(path));
        }
        mirrors::create(&path, access)?;
        self.edit_mirrors(
            |mirrors| match mirrors.iter_mut().find(|mirror| mirror.path == path) {
                // The path may now lead to another drive.
                Some(mirror) => *mirror = ListedMirror::new(path),
                None => mirrors.push(ListedMirror::new(path)),
            },
        )
    }

    /// Stops using a mirror, without deleting its contents. Returns whether it was in use.
    ///
    /// # Errors
    /// [`FolderError`] if the list cannot be read or written.
    pub fn remove_mirror(&self, path: &Path) -> Result<bool, FolderError> {
        let path = mirror_list::listed_path(path)?;
        let was_used = self.mirrors()?.contains(&path);
        self.edit_mirrors(|mirrors| mirrors.retain(|mirror| mirror.path != path))?;
        Ok(was_used)
    }

    /// Returns when a sync last left the mirror at `path` with every version and file of every
    /// space.
    ///
    /// # Errors
    /// [`FolderError`] if the list cannot be read.
    pub fn mirror_complete_at(&self, path: &Path) -> Result<Option<UnixTime>, FolderError> {
        let path = mirror_list::listed_path(path)?;
        let mirrors = mirror_list::load(self.state_path()?)?;
        let mirror = mirrors.iter().find(|mirror| mirror.path == path);
        Ok(mirror.and_then(|mirror| mirror.complete_at))
    }

    /// Returns the mirrors that the client keeps complete, which excludes
    /// [managed](DataFolder::manage_mirrors) ones.
    pub(crate) fn account_mirrors(&self) -> Result<Vec<PathBuf>, FolderError> {
        match &self.disk {
            Some(disk) if !disk.data.manages_mirrors => self.mirrors(),
            _ => Ok(Vec::new()),
        }
    }

    /// Changes the list's entry for the mirror at `path`, if it has one.
    pub(crate) fn edit_mirror(
        &self,
        path: &Path,
        edit: impl FnOnce(&mut ListedMirror),
    ) -> Result<(), FolderError> {
        self.edit_mirrors(|mirrors| {
            if let Some(mirror) = mirrors.iter_mut().find(|mirror| mirror.path == path) {
                edit(mirror);
            }
        })
    }

    fn edit_mirrors(&self, edit: impl FnOnce(&mut Vec<ListedMirror>)) -> Result<(), FolderError> {
        let disk = self.disk()?;
        let _lock = disk.mirror_list_lock.lock();
        let mut mirrors = mirror_list::load(disk.state.path())?;
        edit(&mut mirrors);
        Ok(mirror_list::save(disk.state.path(), &mirrors)?)
    }

    fn is_listed(&self, entry: &SpaceEntry) -> Result<bool, StorageError> {
        self.registry
            .contains(spaces::listed_by(entry), entry.space.id())
    }

    pub(crate) fn blob_store(&self) -> Result<Directory, FolderError> {
        let disk = self.disk()?;
        Ok(disk.summary.stores(&disk.data.root).join("spaces"))
    }
}

fn new_device_key(
    account: &Account,
    state: &DeviceState,
    randomness: &mut dyn Randomness,
) -> Result<SigningKey, StorageError> {
    let key = account.new_device(randomness)?.key().clone();
    state.set_device_key(&key)?;
    Ok(key)
}

/// Reads a file that contains a JSON object.
///
/// # Errors
/// [`FolderError::Storage`], or [`FolderError::Malformed`] with the description `expected`.
pub fn read_object(path: &Path, expected: &'static str) -> Result<Object, FolderError> {
    let bytes = fs::read(path).map_err(StorageError::at(path))?;
    parse_object(&bytes).ok_or_else(|| FolderError::Malformed {
        path: path.to_owned(),
        expected,
    })
}

/// Atomically writes a file that only its owner can read.
///
/// # Errors
/// [`FolderError`] if the file cannot be written.
pub fn write_secret(path: &Path, object: &Object) -> Result<(), FolderError> {
    let mut bytes = object.canonical();
    bytes.push(b'\n');
    Ok(state::write(path, &bytes)?)
}
