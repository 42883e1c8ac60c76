//! A data folder before an account is unlocked: lists, creates, unlocks and opens accounts.

use std::io;
use std::path::{Component, Path, PathBuf};

use minca_record::content_id::ContentId;

use super::accounts::{self, AccountSummary};
use super::mirror_list::{self, ListedMirror};
use super::state::DeviceState;
use super::vault::Vault;
use super::{FolderError, MemberFolder};
use crate::model::identity::Account;
use crate::storage::directory::Directory;
use crate::storage::{StorageError, Warnings};
use durable_fs::{create_folder_if_missing, hide_folder_from_git};

/// A data folder and this device's state directory. Neither needs to exist yet.
#[derive(Clone, Debug)]
pub struct DataFolder {
    pub(super) path: PathBuf,
    pub(super) root: Directory,
    state: PathBuf,
    pub(super) warnings: Warnings,
    /// See [`manage_mirrors`](DataFolder::manage_mirrors).
    pub(super) mirrored_space: Option<ContentId>,
    /// Whether the extra mirrors are limited to `mirrored_space`.
    pub(super) manages_mirrors: bool,
    /// See [`with_account_mirrors`](DataFolder::with_account_mirrors).
    pub(super) account_mirrors: Vec<PathBuf>,
    /// See [`exclude_from_rescue`](DataFolder::exclude_from_rescue).
    pub(super) unrescued_prefix: Option<&'static str>,
}

impl DataFolder {
    /// Refers to the data folder at `path`. Each account gets a subdirectory of `state`, named by
    /// its id in the folder.
    ///
    /// # Errors
    /// [`FolderError::StateInsideFolder`], or an I/O error.
    pub fn new(path: &Path, state: &Path) -> Result<DataFolder, FolderError> {
        let path = resolve(path)?;
        let state = resolve(state)?;
        if state.starts_with(&path) {
            return Err(FolderError::StateInsideFolder(state));
        }
        Ok(DataFolder {
            root: Directory::new(&path),
            path,
            state,
            warnings: Warnings::default(),
            mirrored_space: None,
            manages_mirrors: false,
            account_mirrors: Vec::new(),
            unrescued_prefix: None,
        })
    }

    /// Returns `$HOLDFAST_MEMBER`, or else `holdfast/member` in `$XDG_DATA_HOME` or
    /// `~/.local/share`. Returns `None` if the user has no home directory.
    pub fn default_path() -> Option<PathBuf> {
        let configured = std::env::var_os("HOLDFAST_MEMBER").filter(|path| !path.is_empty());
        let standard =
            || Some(base_directory("XDG_DATA_HOME", ".local/share")?.join("holdfast/member"));
        configured.map(PathBuf::from).or_else(standard)
    }

    /// Returns the platform's directory for application state, with `holdfast` appended. Returns
    /// `None` if the user has no home directory.
    pub fn default_state() -> Option<PathBuf> {
        let in_home = if cfg!(target_os = "macos") {
            "Library/Application Support"
        } else {
            ".local/state"
        };
        Some(base_directory("XDG_STATE_HOME", in_home)?.join("holdfast"))
    }

    /// Sets the handler for problems that do not fail an operation, such as a damaged space or an
    /// unplugged mirror. It gets each distinct message once. Messages may quote untrusted names.
    pub fn on_warning(mut self, handler: impl Fn(&str) + Send + 'static) -> DataFolder {
        self.warnings = Warnings::new(handler);
        self
    }

    /// Limits the extra mirrors to one space. Their failures then cause no warnings, so the caller
    /// must report the replica's [`mirror_statuses`](crate::replica::Replica::mirror_statuses).
    ///
    /// Such a mirror gets a sealed card of the space in place of the registry. With `None`, it gets
    /// nothing.
    pub fn manage_mirrors(mut self, space: Option<ContentId>) -> DataFolder {
        self.manages_mirrors = true;
        self.mirrored_space = space;
        self
    }

    /// Also syncs the registry, and each space that this device opens, with the account's
    /// [`mirrors`](DataFolder::mirrors) that another state directory lists. They get no cards, and
    /// keep their permissions. Call this together with [`manage_mirrors`](DataFolder::manage_mirrors).
    pub fn with_account_mirrors(mut self, paths: Vec<PathBuf>) -> DataFolder {
        self.account_mirrors = paths;
        self
    }

    /// Leaves the collections whose names start with `prefix` out of the
    /// [rescue](crate::MaintenanceEvent::Rescued). An app whose records refer to version ids needs
    /// its own rescue, because a repeated version has a new id.
    pub fn exclude_from_rescue(mut self, prefix: &'static str) -> DataFolder {
        self.unrescued_prefix = Some(prefix);
        self
    }

    /// Returns the folder's accounts, most recently used first. An account that two devices added
    /// before the folder synced appears once for each of its directories.
    ///
    /// # Errors
    /// [`FolderError::Storage`] if the folder exists but cannot be read.
    pub fn accounts(&self) -> Result<Vec<AccountSummary>, FolderError> {
        match self.path.try_exists() {
            Ok(false) => Ok(Vec::new()),
            _ => Ok(accounts::list(&self.root)?),
        }
    }

    /// Finds the account with this id, name or DID, or the only account. If it has several
    /// directories, prefers one that this device has used, and warns about the others.
    ///
    /// # Errors
    /// [`FolderError::NoAccount`], [`FolderError::AmbiguousAccount`] or [`FolderError::Storage`].
    pub fn select(&self, selector: Option<&str>) -> Result<AccountSummary, FolderError> {
        let accounts = self.accounts()?;
        if accounts.is_empty() {
            return Err(FolderError::NoAccount(self.path.clone()));
        }
        let matching = accounts.iter();
        let mut matching = matching.filter(|account| selector.is_none_or(|s| account.matches(s)));
        let selected = matching
            .clone()
            .min_by_key(|account| !self.state_of(account).exists());
        let selected =
            selected.filter(|selected| matching.all(|other| other.did() == selected.did()));
        let Some(selected) = selected else {
            return Err(FolderError::AmbiguousAccount(accounts));
        };
        for other in &accounts {
            if other.did() == selected.did() && other != selected {
                let context = "the account has another directory, which can be selected by its id";
                self.warnings.report(context, &other.id());
            }
        }
        Ok(selected.clone())
    }

    /// Lists this device's mirrors for an account. This works while another process has opened the
    /// account.
    ///
    /// # Errors
    /// [`FolderError::Storage`] if the list cannot be read.
    pub fn mirrors(&self, summary: &AccountSummary) -> Result<Vec<ListedMirror>, FolderError> {
        Ok(mirror_list::load(&self.state_of(summary))?)
    }

    /// Returns the size in bytes of the files in a mirror that this device never erases. Other
    /// devices wrote them, or they belong to spaces that the account has left.
    pub fn foreign_bytes(&self, summary: &AccountSummary, mirror: &Path) -> u64 {
        mirror_list::foreign_bytes(&self.state_of(summary), mirror)
    }

    /// Unlocks an account with this device's wrap, or else with `secret`, which is the passphrase
    /// or the recovery code. Writes nothing.
    ///
    /// # Errors
    /// [`FolderError::Locked`], [`FolderError::WrongSecret`] or [`FolderError::Storage`].
    pub fn unlock(
        &self,
        summary: &AccountSummary,
        secret: Option<&str>,
    ) -> Result<Account, FolderError> {
        let vault = Vault::read(&self.root, summary)?;
        let key = DeviceState::wrap_key(&self.state_of(summary))?;
        if let Some(account) = key.and_then(|key| vault.open_with_device_key(&key)) {
            return Ok(account);
        }
        let has_passphrase = vault.has_passphrase();
        let secret = secret.ok_or(FolderError::Locked { has_passphrase })?;
        let recovered = Account::from_recovery_code(secret).ok();
        let recovered = recovered.filter(|account| account.did() == summary.did());
        let account = recovered.or_else(|| vault.open_with_passphrase(secret));
        account.ok_or(FolderError::WrongSecret)
    }

    /// Opens an unlocked account, and locks its state directory.
    ///
    /// # Errors
    /// [`FolderError::WrongSecret`] if `account` is not the one in `summary`,
    /// [`FolderError::InUse`], [`FolderError::StateOfOtherFolder`] or [`FolderError::Storage`].
    pub fn open(
        &self,
        summary: &AccountSummary,
        account: Account,
    ) -> Result<MemberFolder, FolderError> {
        if account.did() != summary.did() {
            return Err(FolderError::WrongSecret);
        }
        let folder = MemberFolder::new(self, summary, account)?;
        folder.disk()?.state.bind(&summary.path(&self.root))?;
        // A read-only folder can still be read.
        if let Err(error) = self.complete_layout(summary) {
            self.warnings
                .report("the data folder was not repaired", &error);
        }
        if let Err(error) = folder.collect_removed_spaces() {
            self.warnings
                .report("a removed space was not deleted", &error);
        }
        Ok(folder)
    }

    /// Adds an account, creating the folder if necessary. See [`MemberFolder::set_passphrase`] for
    /// the meaning of `passphrase`.
    ///
    /// # Errors
    /// [`FolderError::AccountExists`] or [`FolderError::Storage`].
    pub fn create(
        &self,
        name: &str,
        account: Account,
        passphrase: Option<&str>,
    ) -> Result<MemberFolder, FolderError> {
        if self
            .accounts()?
            .iter()
            .any(|other| other.did() == account.did())
        {
            return Err(FolderError::AccountExists(self.path.clone()));
        }
        create_folder_if_missing(&self.path).map_err(StorageError::at(&self.path))?;
        let summary = AccountSummary::new(name, account.did())?;
        let folder = MemberFolder::new(self, &summary, account)?;
        // The account exists once its vault does.
        folder.set_passphrase(passphrase)?;
        folder.disk()?.state.bind(&summary.path(&self.root))?;
        self.complete_layout(&summary)?;
        Ok(folder)
    }

    /// Fails if the state directory belongs to any account. Call this if the folder has none.
    pub(crate) fn check_state_is_unused(&self) -> Result<(), FolderError> {
        if !self.state.exists() {
            return Ok(());
        }
        for name in Directory::new(&self.state).subdirectories()? {
            let state = self.state.join(name);
            // A crash during the creation of an account leaves a directory that is not bound.
            if DeviceState::is_bound(&state) {
                let folder = self.path.clone();
                return Err(FolderError::MissingDataFolder { state, folder });
            }
        }
        Ok(())
    }

    pub(super) fn state_of(&self, summary: &AccountSummary) -> PathBuf {
        self.state.join(summary.id())
    }

    fn complete_layout(&self, summary: &AccountSummary) -> Result<(), StorageError> {
        let registry = summary.stores(&self.root).join("registry");
        registry.join("kv").create()?;
        registry.join("versions").create()?;
        // The folder itself may also have the user's own files.
        hide_folder_from_git(&summary.path(&self.root));
        accounts::add_missing_rows(&self.root)
    }
}

/// Makes a path absolute and resolves the symbolic links in the part that exists.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, StorageError> {
    let resolve = || -> io::Result<PathBuf> {
        let mut resolved = PathBuf::new();
        for component in std::path::absolute(path)?.components() {
            match component {
                Component::ParentDir => _ = resolved.pop(),
                other => resolved.push(other),
            }
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
        Ok(resolved)
    };
    resolve().map_err(StorageError::at(path))
}

/// Returns the absolute path in an XDG variable, or else a directory in the home directory.
fn base_directory(variable: &str, in_home: &str) -> Option<PathBuf> {
    let configured = std::env::var_os(variable).map(PathBuf::from);
    let configured = configured.filter(|path| path.is_absolute());
    configured.or_else(|| Some(std::env::home_dir()?.join(in_home)))
}
