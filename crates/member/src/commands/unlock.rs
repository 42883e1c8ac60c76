//! Opens or creates the folder that a command works on.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use minca_record::base64url;

use super::output::Output;
use crate::folder::{FolderError, MemberFolder};
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;

/// The flags that select a folder.
#[derive(Clone, Debug, Args)]
pub(super) struct FolderArgs {
    /// Folder with the member's keys and data. Keep it private.
    #[arg(
        long,
        global = true,
        default_value = "holdfast-member",
        env = "HOLDFAST_MEMBER"
    )]
    pub(super) folder: PathBuf,
}

impl FolderArgs {
    pub(super) fn open(&self) -> Result<MemberFolder> {
        match MemberFolder::open(&self.folder) {
            Err(error @ FolderError::NoAccount(_)) => bail!(
                "{error}: create one with `holdfast member init`, or join a space with `holdfast \
                 member join`"
            ),
            other => Ok(other?),
        }
    }

    /// Opens the folder. If it has no account yet, initializes it with `account` or a new one.
    pub(super) fn open_or_create(
        &self,
        account: Option<Account>,
        _json: bool,
        _out: Output<'_>,
    ) -> Result<MemberFolder> {
        match MemberFolder::open(&self.folder) {
            Err(FolderError::NoAccount(_)) => {
                let account = account.map_or_else(|| Account::new(&mut SystemRandomness), Ok)?;
                Ok(MemberFolder::init(
                    &self.folder,
                    account,
                    &mut SystemRandomness,
                )?)
            }
            folder => {
                let folder = folder?;
                ensure!(
                    account.is_none_or(|other| other.did() == folder.account().did()),
                    "{} belongs to a different account: use another --folder",
                    self.folder.display()
                );
                Ok(folder)
            }
        }
    }

    /// Reads an account's seed from standard input.
    pub(super) fn read_recovery_code(&self) -> Result<Account> {
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        let seed = base64url::decode_exact(line.trim()).context("invalid recovery code")?;
        Ok(Account::from_seed(seed))
    }
}
