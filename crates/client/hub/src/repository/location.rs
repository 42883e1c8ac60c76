//! Finds a working directory, reads its configuration and unlocks its account.

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{env, fs, io};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use client_cli::member::FolderArgs;
use minca_client::advanced::folder::check_mirror_is_local;
use minca_client::{Account, Client, DataFolder};
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};

use super::notices::Notices;
use super::summary::Summary;
use crate::disks::Disks;
use crate::text::path_word;
use crate::worktree::{STATE_DIRECTORY, Worktree};

const CONFIG: &str = "config";

/// The environment variable that lists, separated by colons, the working directories that hub
/// trusts whoever owns their `.hub`.
const SAFE_DIRECTORY: &str = "HUB_SAFE_DIRECTORY";

/// The flags that locate and unlock the account.
#[derive(Debug, Args)]
#[command(next_help_heading = "Account options")]
pub(crate) struct AccountArgs {
    /// The account's data folder. `init` and `clone` default to $HOLDFAST_MEMBER or
    /// $XDG_DATA_HOME/holdfast/member, and remember it.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
    /// The directory with the key that unlocks the account on this device. `init` and `clone`
    /// remember it, or else $HOLDFAST_MEMBER_STATE. The default is $XDG_STATE_HOME/holdfast.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) state: Option<PathBuf>,
    /// The account's id, name or DID, if the data folder has several.
    #[arg(long, global = true)]
    pub(crate) account: Option<String>,
    /// File with the passphrase or the recovery code. Overrides HOLDFAST_PASSPHRASE and the prompt.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// The contents of `.hub/config`, which is JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Config {
    /// The data folder.
    pub(crate) folder: PathBuf,
    /// The state directory with the key that unlocks the account, or `None` for the default
    /// directory.
    pub(crate) state: Option<PathBuf>,
    /// The account's DID.
    pub(crate) account: String,
    pub(crate) space: String,
}

/// The root of a working directory.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    worktree: Worktree,
}

impl Location {
    /// Returns the location of the working directory at `root`, which must be an absolute,
    /// canonical path. Fails if `root` has a `.hub` that this user cannot trust.
    pub(crate) fn open(root: PathBuf) -> Result<Location> {
        let location = Location {
            worktree: Worktree::new(root),
        };
        location.check_owner()?;
        location.hide_from_git();
        Ok(location)
    }

    /// Makes git ignore `.hub`, which has keys and the names of all files.
    pub(super) fn hide_from_git(&self) {
        durable_fs::hide_folder_from_git(&self.state_directory());
    }

    /// Finds the working directory that contains the current directory.
    pub(crate) fn discover() -> Result<Location> {
        Location::find()?.context("not in a hub working directory: run `hub init` or `hub clone`")
    }

    /// Like [`discover`](Location::discover), but returns `None` outside a working directory.
    pub(crate) fn find() -> Result<Option<Location>> {
        let current = env::current_dir().context("cannot find the current directory")?;
        let root = Location::root_above(&current).map(Path::to_owned);
        root.map(Location::open).transpose()
    }

    /// Returns the root of the innermost working directory at or above `path`.
    pub(crate) fn root_above(path: &Path) -> Option<&Path> {
        path.ancestors()
            .find(|path| path.join(STATE_DIRECTORY).is_dir())
    }

    /// Fails if another user owns `.hub` or can write to it, unless [`SAFE_DIRECTORY`] lists the
    /// root. Whoever writes `.hub` chooses which of the user's folders hub decrypts into this
    /// directory.
    pub(super) fn check_owner(&self) -> Result<()> {
        let directory = self.state_directory();
        let link = match fs::symlink_metadata(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            result => result.with_context(|| format!("cannot read {directory:?}"))?,
        };
        let target = fs::metadata(&directory);
        let target = target.with_context(|| format!("cannot read {directory:?}"))?;

        let user = rustix::process::geteuid().as_raw();
        let is_shared =
            |metadata: &fs::Metadata| metadata.uid() != user || metadata.mode() & 0o022 != 0;
        // Whoever can write to the root can rename one of the user's synced directories to `.hub`,
        // and so choose its files. hub creates `.hub` with the mode 700, and never with another
        // `.hub` inside.
        let may_be_renamed = self.root().metadata().is_ok_and(|root| is_shared(&root))
            && (target.mode() & 0o077 != 0 || directory.join(STATE_DIRECTORY).exists());
        let problem = if link.uid() != user || target.uid() != user {
            "belongs to another user".to_owned()
        } else if is_shared(&target) {
            let path = path_word(&directory);
            format!("is writable by other users (`chmod 700 {path}` changes that)")
        } else if may_be_renamed {
            "was not created by hub, and is in a directory that other users can write to".to_owned()
        } else {
            return Ok(());
        };

        let listed = env::var_os(SAFE_DIRECTORY).unwrap_or_default();
        let is_listed = env::split_paths(&listed)
            .filter(|path| path.is_absolute())
            .any(|path| path.canonicalize().is_ok_and(|path| path == self.root()));
        ensure!(
            is_listed,
            "{directory:?} {problem}, so hub does not trust it. If you created it, for example on a disk \
             that stores no owners, run `export {SAFE_DIRECTORY}={}` and repeat the command",
            path_word(self.root())
        );
        Ok(())
    }

    pub(crate) fn worktree(&self) -> &Worktree {
        &self.worktree
    }

    pub(crate) fn root(&self) -> &Path {
        self.worktree.root()
    }

    pub(crate) fn state_directory(&self) -> PathBuf {
        self.root().join(STATE_DIRECTORY)
    }

    pub(crate) fn disks(&self, config: &Config) -> Disks {
        Disks::new(self.state_directory(), config.folder.clone())
    }

    /// Returns the path of a file in `.hub`.
    pub(crate) fn state_path(&self, name: &str) -> PathBuf {
        self.state_directory().join(name)
    }

    /// Opens an empty file in `.hub` that has no name. The caller must hold the working directory's
    /// lock.
    pub(crate) fn temporary_file(&self) -> Result<fs::File> {
        let path = self.state_path("unnamed");
        let mut options = fs::File::options();
        options.read(true).write(true).create(true).truncate(true);
        let file = options
            .open(&path)
            .with_context(|| format!("cannot create {path:?}"))?;
        fs::remove_file(&path)?;
        Ok(file)
    }

    /// Fails if the data folder or the state directory of `config` is inside this working
    /// directory.
    fn check_account_is_outside(&self, config: &Config) -> Result<()> {
        let state = config.state.clone().or_else(DataFolder::default_state);
        for path in state.iter().chain([&config.folder]) {
            let existing = path.ancestors().find_map(|path| path.canonicalize().ok());
            ensure!(
                !existing.is_some_and(|path| path.starts_with(self.root())),
                "the account's keys in {path:?} would be synced with the working directory: use \
                 another directory, or set --folder and --state"
            );
        }
        Ok(())
    }

    /// Fails if a mirror at `path` would be inside any working directory, or inside `new_root`,
    /// which will become one.
    pub(crate) fn check_outside(path: &Path, new_root: Option<&Path>) -> Result<()> {
        let path = std::path::absolute(path)?;
        let existing = path.ancestors().find_map(|path| path.canonicalize().ok());
        let existing = existing.unwrap_or_default();
        let new_root = new_root.filter(|root| existing.starts_with(root));
        if let Some(root) = new_root.or(Location::root_above(&existing)) {
            bail!(
                "the mirror {path:?} would be synced with the working directory {root:?}: use a directory outside it"
            );
        }
        Ok(())
    }

    /// Fails unless `path` can become a mirror of this working directory. The parent of `path` must
    /// exist, because a missing parent usually means that the drive is not mounted.
    pub(crate) fn check_new_mirror(&self, path: &Path) -> Result<()> {
        check_mirror_is_local(path)?;
        let path = std::path::absolute(path)?;
        let existing = path.ancestors().take(2).find(|path| path.exists());
        ensure!(
            existing.is_some_and(Path::is_dir),
            "the mirror {path:?} is not a directory: connect its drive, or create the directory"
        );
        Location::check_outside(&path, Some(self.root()))
    }

    /// Converts a path argument to a path relative to the root. The root itself becomes the empty
    /// string.
    pub(crate) fn relative(&self, argument: &Path) -> Result<String> {
        let path = normalize(argument)?;
        let path = path.strip_prefix(self.root());
        let path = path.map_err(|_| anyhow!("{argument:?} is outside the working directory"))?;
        let text = path.to_str().map(str::to_owned);
        text.with_context(|| format!("{argument:?} is not valid UTF-8"))
    }

    /// Returns the id of the working directory's space: from the configuration or, if that file is
    /// unreadable, from the cached summary.
    pub(crate) fn known_space(&self) -> Option<String> {
        let config = self.read_config().ok().flatten();
        let summarized = || Some(Summary::load(&self.state_directory())?.space);
        config.map(|config| config.space).or_else(summarized)
    }

    pub(crate) fn config(&self) -> Result<Config> {
        if let Some(config) = self.read_config()? {
            return Ok(config);
        }
        let root = path_word(self.root());
        let remedy = match self.known_space() {
            Some(space) => format!(
                "rewrite it with `hub clone {space} {root}`, and add --folder if the account is \
                 not in the default data folder"
            ),
            None => "repeat the interrupted `hub init` or `hub clone`".to_owned(),
        };
        bail!(
            "{:?} is missing or damaged: {remedy}",
            self.state_path(CONFIG)
        )
    }

    /// Reads `.hub/config`. Returns `None` if the file is missing or damaged.
    fn read_config(&self) -> Result<Option<Config>> {
        let path = self.state_path(CONFIG);
        let config = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice::<Config>(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error).context(format!("cannot read {path:?}")),
        };
        Ok(config.filter(|config| ContentId::parse(&config.space).is_ok()))
    }
}

/// What [`Login::for_new_directory`] does if the data folder has no account.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfNoAccount {
    Create,
    Fail,
}

/// A working directory together with its unlocked account. A `Login` does not hold the directory's
/// lock.
#[derive(Clone)]
pub(crate) struct Login {
    pub(super) location: Location,
    pub(super) notices: Notices,
    config: Config,
    account: Account,
}

impl Login {
    /// Unlocks the account of an existing working directory. Flags override its configuration.
    pub(crate) fn new(location: Location, args: &AccountArgs, notices: &Notices) -> Result<Login> {
        let mut config = location.config()?;
        if let Some(folder) = &args.folder {
            config.folder = normalize(folder)?;
        }
        let state = args.state.as_deref().map(normalize).transpose()?;
        config.state = state.or(config.state);
        ensure!(
            config.folder.is_dir(),
            "the data folder {:?} is missing: if it has moved, pass its new path with --folder",
            config.folder
        );
        location.check_account_is_outside(&config)?;
        let selector = Some(config.account.clone());
        let flags = folder_args(&location, &config, selector, args, notices);
        let account = unlock(&flags, notices)?;
        Ok(Login {
            location,
            notices: notices.clone(),
            config,
            account,
        })
    }

    /// Creates a login from an account that is already unlocked. Returns `None` if the working
    /// directory belongs to a different account.
    pub(crate) fn with_account(
        location: Location,
        account: Account,
        notices: &Notices,
    ) -> Result<Option<Login>> {
        let config = location.config()?;
        let is_own = config.account == account.did().to_string();
        Ok(is_own.then(|| Login {
            location,
            notices: notices.clone(),
            config,
            account,
        }))
    }

    /// Unlocks an account for a new working directory. If the data folder has no account and
    /// `if_no_account` allows it, creates an account and also returns its recovery code.
    pub(crate) fn for_new_directory(
        location: Location,
        args: &AccountArgs,
        if_no_account: IfNoAccount,
        notices: &Notices,
    ) -> Result<(Login, Option<String>)> {
        // If the directory already has a configuration, as when a clone is repeated, keep its
        // account.
        let old = location.read_config()?;
        let folder = args.folder.clone().or_else(|| Some(old.clone()?.folder));
        let folder = folder.or_else(DataFolder::default_path);
        let account = args.account.clone().or_else(|| Some(old.clone()?.account));
        let state = args.state.clone().or_else(|| old.clone()?.state);
        let state = state.or_else(state_from_environment);

        let mut config = Config {
            folder: normalize(&folder.context("cannot find the home directory: set --folder")?)?,
            state: state.as_deref().map(normalize).transpose()?,
            account: String::new(),
            space: String::new(),
        };
        location.check_account_is_outside(&config)?;
        let data = DataFolder::new(&config.folder, &location.state_path("state"))?;

        if let Some(old) = &old {
            let selected = data.select(account.as_deref());
            ensure!(
                selected.is_ok_and(|selected| selected.did().to_string() == old.account),
                "{:?} is the working directory of another account, {} in {:?}: clone into a new \
                 directory, or select that account with --folder and --account. If its data \
                 folder is lost, `hub member recover HOST_URL` restores it",
                location.root(),
                old.account,
                old.folder
            );
        }

        let flags = folder_args(&location, &config, account, args, notices);
        let is_new = if_no_account == IfNoAccount::Create && data.accounts()?.is_empty();
        let account = if is_new {
            with_notices(notices, |out| flags.open_or_create(None, false, out))?
                .account()
                .clone()
        } else {
            unlock(&flags, notices)?
        };

        config.account = account.did().to_string();
        let recovery_code = is_new.then(|| account.recovery_code());
        let login = Login {
            location,
            notices: notices.clone(),
            config,
            account,
        };
        Ok((login, recovery_code))
    }

    pub(crate) fn location(&self) -> &Location {
        &self.location
    }

    pub(crate) fn notices(&self) -> &Notices {
        &self.notices
    }

    pub(crate) fn disks(&self) -> Disks {
        self.location.disks(&self.config)
    }

    pub(crate) fn account(&self) -> &str {
        &self.config.account
    }

    pub(crate) fn space(&self) -> Result<ContentId> {
        Ok(ContentId::parse(&self.config.space)?)
    }

    pub(super) fn set_space(&mut self, space: ContentId) {
        self.config.space = space.to_string();
    }

    /// Returns the directories of the account's mirrors, which another state directory lists.
    pub(crate) fn account_mirrors(&self) -> Result<Vec<PathBuf>> {
        self.account_mirror_reader()?()
    }

    /// Returns a cheaper [`account_mirrors`](Self::account_mirrors), for repeated calls.
    pub(crate) fn account_mirror_reader(
        &self,
    ) -> Result<impl Fn() -> Result<Vec<PathBuf>> + use<>> {
        let mut account = None;
        if let Some(state) = self.config.state.clone().or_else(DataFolder::default_state) {
            let data = DataFolder::new(&self.config.folder, &state)?;
            account = Some((data.select(Some(&self.config.account))?, data));
        }
        Ok(move || {
            let Some((summary, data)) = &account else {
                return Ok(Vec::new());
            };
            let mirrors = data.mirrors(summary)?;
            Ok(mirrors.into_iter().map(|mirror| mirror.path).collect())
        })
    }

    /// Opens the account with this working directory's own device key. The caller must hold the
    /// working directory's lock.
    pub(super) fn client(&self) -> Result<Client> {
        let notices = self.notices.clone();
        let data = DataFolder::new(&self.config.folder, &self.location.state_path("state"))?
            // `recover_withdrawn` rescues these records.
            .exclude_from_rescue("hub.")
            .on_warning(move |message| notices.warn(notices.add_disk_advice(message.to_string())))
            // The space is unknown while `hub init` or `hub clone` creates the working directory.
            .manage_mirrors(self.space().ok())
            .with_account_mirrors(self.account_mirrors()?);
        let summary = data.select(Some(&self.config.account))?;
        Ok(Client::new(data.open(&summary, self.account.clone())?))
    }

    /// Writes `.hub/config` if the configuration has changed. The caller must hold the working
    /// directory's lock.
    pub(super) fn save_config(&self) -> Result<()> {
        if self.location.read_config()?.as_ref() != Some(&self.config) {
            let text = serde_json::to_string_pretty(&self.config)? + "\n";
            crate::fs::write_atomic(&self.location.state_path(CONFIG), text.as_bytes())?;
        }
        Ok(())
    }
}

/// Returns the state directory that `HOLDFAST_MEMBER_STATE` names.
pub(crate) fn state_from_environment() -> Option<PathBuf> {
    env::var_os("HOLDFAST_MEMBER_STATE")
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

/// Builds the flags that select and unlock the account. Also tells the listener where the account
/// is.
fn folder_args(
    location: &Location,
    config: &Config,
    account: Option<String>,
    args: &AccountArgs,
    notices: &Notices,
) -> FolderArgs {
    let flag = |name, path: &PathBuf| format!("--{name} {} ", path_word(path));
    let state = config.state.as_ref().map(|state| flag("state", state));
    let member_flags = flag("folder", &config.folder) + &state.unwrap_or_default();
    notices.locate(location.disks(config), member_flags);
    let folder = config.folder.clone();
    let state = config.state.clone();
    FolderArgs::new(Some(folder), state, account, args.passphrase_file.clone())
}

fn unlock(flags: &FolderArgs, notices: &Notices) -> Result<Account> {
    with_notices(notices, |out| flags.unlock_account(out))
}

/// Runs `call` with an output buffer, and then passes the buffer on as a notice.
fn with_notices<T>(notices: &Notices, call: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let mut output = Vec::new();
    let result = call(&mut output);
    notices.notify(&String::from_utf8_lossy(&output));
    result
}

/// Makes a path absolute and removes `..`, without following symlinks.
fn normalize(path: &Path) -> Result<PathBuf> {
    let absolute = std::path::absolute(path).with_context(|| format!("invalid path {path:?}"))?;
    let mut normalized = PathBuf::new();
    for component in absolute.components() {
        match component {
            Component::ParentDir => _ = normalized.pop(),
            other => normalized.push(other),
        }
    }
    Ok(normalized)
}
