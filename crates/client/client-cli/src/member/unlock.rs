//! Selects, creates and unlocks an account: the global flags, the prompts, and the commands `init`,
//! `passphrase` and `recovery-code`.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use console::Term;
use minca_record::json::{Object, Value};
use terminal::escape_control;
use terminal::progress;
use zeroize::Zeroizing;

use super::output::{Output, print_json};
use crate::member::program::{Advice, MEMBER};
use minca_client::copies::ListedMirror;
use minca_client::error::FolderError;
use minca_client::{Account, AccountSummary, DataFolder, MemberFolder, SystemRandomness};

const PASSPHRASE_VARIABLE: &str = "HOLDFAST_PASSPHRASE";
const DEFAULT_NAME: &str = "My data";

const RECOVERY_CODE_LABEL: &str = "Recovery code: ";
const RECOVERY_CODE_WARNING: &str = "Write the recovery code down and keep it secret. It gives \
     full control of the account, and nothing else can restore access.";
const NO_PASSPHRASE: Advice = Advice(
    "The account has no passphrase: this device unlocks it with a key in \
     its state directory, and other devices need the recovery code. Set one with `holdfast member \
     passphrase`.",
);

const NO_VAULT: Advice = Advice(
    "warning: account.json is missing, so every command needs the recovery \
     code. If no sync service or backup will bring it back, create it with `holdfast member \
     passphrase`.",
);

type Secret = Zeroizing<String>;

/// The flags that locate and unlock an account.
#[derive(Clone, Debug, Args)]
pub struct FolderArgs {
    /// The data folder. Several clients can use it at once, also through a file sync service.
    /// Defaults to $HOLDFAST_MEMBER or $XDG_DATA_HOME/holdfast/member.
    #[arg(long, global = true)]
    folder: Option<PathBuf>,
    /// Directory for this device's key and caches, outside the data folder. Defaults to
    /// $XDG_STATE_HOME/holdfast.
    #[arg(long, global = true, env = "HOLDFAST_MEMBER_STATE")]
    state: Option<PathBuf>,
    /// The account's id, name or DID, or the name of a new account. Optional if the folder has only
    /// one.
    // The id differs from those of the subcommands' positional arguments.
    #[arg(
        long = "account",
        global = true,
        id = "folder_account",
        value_name = "ACCOUNT"
    )]
    account: Option<String>,
    /// File with the passphrase or the recovery code. Overrides HOLDFAST_PASSPHRASE and the prompt.
    #[arg(long, global = true, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// `holdfast member init` and `holdfast member recovery-code`
#[derive(Clone, Debug, Args)]
pub(super) struct JsonArgs {
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// `holdfast member passphrase`
#[derive(Clone, Debug, Args)]
pub(super) struct PassphraseArgs {
    /// File with the new passphrase, instead of a prompt. An empty one removes the passphrase.
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
}

impl FolderArgs {
    /// Creates the flags for a program that has its own defaults.
    pub fn new(
        folder: Option<PathBuf>,
        state: Option<PathBuf>,
        account: Option<String>,
        passphrase_file: Option<PathBuf>,
    ) -> FolderArgs {
        FolderArgs {
            folder,
            state,
            account,
            passphrase_file,
        }
    }

    pub(super) fn has_folder(&self) -> bool {
        self.folder.is_some()
    }

    pub(super) fn or(self, defaults: FolderArgs) -> FolderArgs {
        FolderArgs {
            folder: self.folder.or(defaults.folder),
            state: self.state.or(defaults.state),
            account: self.account.or(defaults.account),
            passphrase_file: self.passphrase_file.or(defaults.passphrase_file),
        }
    }

    /// Unlocks the selected account without keeping its state directory locked, so that it can be
    /// opened with another one. Notices are written to `out`.
    ///
    /// # Errors
    /// Returns a user-facing error if there is no such account or the secret is wrong.
    pub fn unlock_account(&self, out: Output<'_>) -> Result<Account> {
        let data = self.data_folder()?;
        self.unlock(&data, &self.select(&data)?, None, out)
    }

    /// Lists the selected account's mirrors, even while a watch has locked the state directory.
    /// Each has the bytes of its files that this device never erases.
    pub(super) fn mirrors(&self) -> Result<Vec<(ListedMirror, u64)>> {
        let data = self.data_folder()?;
        let account = self.select(&data)?;
        let with_bytes = |mirror: ListedMirror| {
            let bytes = data.foreign_bytes(&account, &mirror.path);
            (mirror, bytes)
        };
        Ok(data
            .mirrors(&account)?
            .into_iter()
            .map(with_bytes)
            .collect())
    }

    /// Unlocks and opens the selected account.
    pub fn open(&self) -> Result<MemberFolder> {
        let data = self.data_folder()?;
        self.open_account(&data, &self.select(&data)?, None)
    }

    /// Opens `account`, or the selected account for `None`. Creates the account if the folder is
    /// empty, or adds `account` if `--account` is an unused name, and then prints a notice, to
    /// standard error for `json`.
    ///
    /// # Errors
    /// Returns a user-facing error if the account cannot be unlocked or created.
    pub fn open_or_create(
        &self,
        account: Option<Account>,
        json: bool,
        out: Output<'_>,
    ) -> Result<MemberFolder> {
        let mut stderr = progress::stderr();
        let out: Output<'_> = if json { &mut stderr } else { out };
        let data = self.data_folder()?;
        let accounts = data.accounts()?;
        let did = account.as_ref().map(Account::did);
        if let Some(did) = did.filter(|did| accounts.iter().any(|known| known.did() == *did)) {
            return self.open_account(&data, &data.select(Some(&did.to_string()))?, account);
        }
        match (self.selects_any(&accounts), account) {
            (_, None) if !accounts.is_empty() => {
                self.open_account(&data, &self.select(&data)?, None)
            }
            (true, _) => bail!(
                "{} belongs to a different account: use another --folder, or add this account with \
                 --account NAME",
                self.folder()?.display()
            ),
            (false, account) => {
                let is_new = account.is_none();
                let (folder, has_passphrase) = self.create(&data, account)?;
                if is_new {
                    print_recovery_code(&folder, out)?;
                }
                if !has_passphrase {
                    writeln!(out, "{NO_PASSPHRASE}")?;
                }
                Ok(folder)
            }
        }
    }

    /// Reads a recovery code from `--passphrase-file` or the environment, unless they hold a
    /// passphrase. Otherwise asks on the terminal, or reads a line of piped standard input.
    pub(super) fn read_recovery_code(&self) -> Result<Account> {
        let configured = self.configured_secret()?;
        if let Some(account) = configured.and_then(|secret| parse_printed_code(&secret)) {
            return Ok(account);
        }
        let mut code = Secret::default();
        if io::stdin().is_terminal() {
            code = prompt("Recovery code")?.context("there is no terminal to prompt on")?;
        } else {
            progress::suspend(|| io::stdin().read_line(&mut code))
                .context("reading standard input")?;
        }
        Account::from_recovery_code(&code).map_err(|error| {
            anyhow!("{error}, on standard input, or with its dashes in {PASSPHRASE_VARIABLE} or --passphrase-file")
        })
    }

    fn folder(&self) -> Result<PathBuf> {
        let folder = self.folder.clone().or_else(DataFolder::default_path);
        folder.context("cannot find the home directory: set --folder")
    }

    pub(super) fn state(&self) -> Result<PathBuf> {
        let state = self.state.clone().or_else(DataFolder::default_state);
        state.context("cannot find the home directory: set --state")
    }

    fn data_folder(&self) -> Result<DataFolder> {
        let state = self.state()?;
        match DataFolder::new(&self.folder()?, &state) {
            Err(error @ FolderError::StateInsideFolder(_)) => {
                bail!("{error}: change --state or --folder")
            }
            data => Ok(data?.on_warning(|message| notify(&format!("warning: {message}")))),
        }
    }

    fn selects_any(&self, accounts: &[AccountSummary]) -> bool {
        let selector = self.account.as_deref();
        accounts
            .iter()
            .any(|account| selector.is_none_or(|selector| account.matches(selector)))
    }

    fn select(&self, data: &DataFolder) -> Result<AccountSummary> {
        match data.select(self.account.as_deref()) {
            Err(error @ FolderError::NoAccount(_)) => bail!(
                "{error}: create one with `holdfast member init`, or join a space with `holdfast \
                 member join`. If your data folder has moved, pass its new path with --folder instead"
            ),
            Err(FolderError::AmbiguousAccount(accounts)) => {
                let mut message = "select one of the folder's accounts with --account:".to_owned();
                for account in accounts {
                    message += &format!(
                        "\n  {}  {:?}  {}",
                        account.id(),
                        account.name(),
                        account.did()
                    );
                }
                Err(anyhow!(message))
            }
            selected => Ok(selected?),
        }
    }

    fn open_account(
        &self,
        data: &DataFolder,
        summary: &AccountSummary,
        known: Option<Account>,
    ) -> Result<MemberFolder> {
        let account = self.unlock(data, summary, known, &mut progress::stderr())?;
        Ok(data.open(summary, account)?)
    }

    /// Unlocks an account, asking for a secret unless this device has a wrap or `known` is given.
    fn unlock(
        &self,
        data: &DataFolder,
        summary: &AccountSummary,
        known: Option<Account>,
        out: Output<'_>,
    ) -> Result<Account> {
        let has_passphrase = match data.unlock(summary, None) {
            Err(FolderError::Locked { has_passphrase }) => has_passphrase,
            unlocked => return Ok(unlocked?),
        };
        let account = match known {
            Some(account) => account,
            None => data.unlock(summary, Some(&self.secret(has_passphrase)?))?,
        };
        // Otherwise every command would ask for the recovery code.
        if !has_passphrase {
            let notice = if data.open(summary, account.clone())?.add_device_wrap()? {
                NO_PASSPHRASE
            } else {
                NO_VAULT
            };
            // A closed standard error must not fail the command.
            let _ = writeln!(out, "{notice}");
        }
        Ok(account)
    }

    /// Returns the passphrase or recovery code of a locked account.
    fn secret(&self, has_passphrase: bool) -> Result<Secret> {
        let secret = match (self.configured_secret()?, has_passphrase) {
            (Some(secret), _) => Some(secret),
            (None, true) => prompt("Passphrase or recovery code")?,
            (None, false) => prompt("Recovery code")?,
        };
        secret.filter(|secret| !secret.is_empty()).ok_or_else(|| {
            let error = FolderError::Locked { has_passphrase };
            anyhow!(
                "{error}. Enter it on a terminal, or use {PASSPHRASE_VARIABLE} or --passphrase-file"
            )
        })
    }

    /// Returns the secret from `--passphrase-file` or the environment.
    fn configured_secret(&self) -> Result<Option<Secret>> {
        if let Some(path) = &self.passphrase_file {
            return read_secret(path).map(Some);
        }
        let value = std::env::var_os(PASSPHRASE_VARIABLE).map(|value| value.into_string());
        let value = value
            .transpose()
            .map_err(|_| anyhow!("{PASSPHRASE_VARIABLE} must be valid UTF-8"))?;
        Ok(value.map(Secret::new))
    }

    /// Adds `account`, or a new one. Also returns whether it has a passphrase.
    fn create(&self, data: &DataFolder, account: Option<Account>) -> Result<(MemberFolder, bool)> {
        let passphrase = match self.configured_secret()? {
            None => prompt_new_passphrase()?,
            configured => configured,
        };
        let account = account.map_or_else(|| Account::new(&mut SystemRandomness), Ok)?;
        // The recovery code of `recover` must not become the passphrase.
        let is_code = |text| parse_printed_code(text).is_some_and(|a| a.did() == account.did());
        let passphrase = passphrase.as_deref().and_then(|text| non_empty(text));
        let passphrase = passphrase.filter(|text| !is_code(text));
        let name = self.account.as_deref().unwrap_or(DEFAULT_NAME);
        Ok((
            data.create(name, account, passphrase)?,
            passphrase.is_some(),
        ))
    }
}

pub(super) fn init(flags: &FolderArgs, args: &JsonArgs, out: Output<'_>) -> Result<()> {
    let data = flags.data_folder()?;
    let path = flags.folder()?;
    let path = path.display();
    if flags.selects_any(&data.accounts()?) {
        bail!("{path}: this folder already has an account; add another with --account NEW_NAME");
    }
    let (folder, has_passphrase) = flags.create(&data, None)?;
    let account = folder.account().did();
    let device = folder.device().did();
    if args.json {
        let mut summary = recovery_code_json(&folder);
        summary.insert("device", device.to_string());
        summary.insert("hasPassphrase", has_passphrase);
        return print_json(out, &summary);
    }
    writeln!(out, "Created an account in {path}")?;
    writeln!(out, "  account  {account}")?;
    writeln!(out, "  device   {device}")?;
    writeln!(out, "  state    {}", folder.state_path()?.display())?;
    print_recovery_code(&folder, out)?;
    if !has_passphrase {
        writeln!(out, "{NO_PASSPHRASE}")?;
    }
    Ok(writeln!(out, "Next: `{MEMBER} found <name>`")?)
}

pub(super) fn recovery_code(folder: &MemberFolder, args: &JsonArgs, out: Output<'_>) -> Result<()> {
    if args.json {
        print_json(out, &recovery_code_json(folder))
    } else {
        print_recovery_code(folder, out)
    }
}

pub(super) fn set_passphrase(
    folder: &MemberFolder,
    args: &PassphraseArgs,
    out: Output<'_>,
) -> Result<()> {
    let passphrase = match &args.new_passphrase_file {
        Some(path) => read_secret(path)?,
        None => prompt_new_passphrase()?
            .context("there is no terminal to prompt on: use --new-passphrase-file")?,
    };
    folder.set_passphrase(non_empty(&passphrase))?;
    if passphrase.is_empty() {
        writeln!(out, "{NO_PASSPHRASE}")?
    } else {
        writeln!(
            out,
            "Set the passphrase. Every device that uses this folder now needs it."
        )?
    }
    Ok(())
}

fn print_recovery_code(folder: &MemberFolder, out: Output<'_>) -> Result<()> {
    writeln!(
        out,
        "{RECOVERY_CODE_LABEL}{}",
        folder.account().recovery_code()
    )?;
    Ok(writeln!(out, "{RECOVERY_CODE_WARNING}")?)
}

fn recovery_code_json(folder: &MemberFolder) -> Object {
    Object::from([
        ("account", Value::from(folder.account().did().to_string())),
        ("recoveryCode", folder.account().recovery_code().into()),
        ("warning", RECOVERY_CODE_WARNING.into()),
    ])
}

/// Asks for a new passphrase twice. Returns `None` without a terminal.
fn prompt_new_passphrase() -> Result<Option<Secret>> {
    let passphrase = prompt("New passphrase (empty for none)")?;
    let needs_confirmation = passphrase.as_ref().is_some_and(|text| !text.is_empty());
    if needs_confirmation && prompt("Repeat the passphrase")? != passphrase {
        bail!("the passphrases do not match; nothing was changed");
    }
    Ok(passphrase)
}

/// Reads a line from the terminal without echo. Returns `None` without a terminal.
fn prompt(label: &str) -> Result<Option<Secret>> {
    let terminal = Term::stderr();
    if !terminal.is_term() {
        return Ok(None);
    }
    let line = progress::suspend(|| {
        terminal.write_str(&format!("{label}: "))?;
        terminal.read_secure_line()
    });
    let line = line.context("reading from the terminal")?;
    Ok(Some(Secret::new(line)))
}

/// Reads the first line of a file, which may be the saved output of `recovery-code`.
fn read_secret(path: &Path) -> Result<Secret> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let text = Secret::new(text);
    let line = text.lines().next().unwrap_or_default();
    let code = line.strip_prefix(RECOVERY_CODE_LABEL);
    let code = code.filter(|code| parse_printed_code(code).is_some());
    Ok(Secret::new(code.unwrap_or(line).to_owned()))
}

/// Requires the printed form, because any passphrase of 26 letters also parses as a recovery code.
fn parse_printed_code(secret: &str) -> Option<Account> {
    let account = Account::from_recovery_code(secret).ok();
    account.filter(|account| account.recovery_code().eq_ignore_ascii_case(secret.trim()))
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Prints to standard error, which keeps JSON output parseable.
fn notify(message: &str) {
    // A closed standard error must not fail the command.
    let _ = writeln!(progress::stderr(), "{}", escape_control(message));
}
