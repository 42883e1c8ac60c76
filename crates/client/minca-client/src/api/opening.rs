//! Opens an app's account in one call.

use std::path::Path;

use super::{Member, Result};
use crate::folder::{DataFolder, FolderError};
use crate::identity::Account;
use crate::identity::randomness::SystemRandomness;

const ACCOUNT_NAME: &str = "Me";

impl Member {
    /// Opens the account in `directory`, or creates an account there if it has none. This needs no network.
    ///
    /// The data folder is `directory/data`, and this device's state is in `directory/state`. Never copy the state
    /// to another device. [`DataFolder`] supports other layouts, several accounts and recovery.
    ///
    /// A new account is encrypted with `passphrase`, which every later call then needs. If `passphrase` is `None`
    /// or empty, **anyone who can read `directory` controls the account**. This call does not change an existing
    /// account's passphrase; [`MemberFolder::set_passphrase`](crate::MemberFolder::set_passphrase) does.
    ///
    /// # Errors
    /// [`MemberError::Folder`](super::MemberError::Folder) if the passphrase is missing or wrong, another process
    /// has opened the account, the folder has several accounts, or reading or writing fails.
    pub fn open_or_create(directory: impl AsRef<Path>, passphrase: Option<&str>) -> Result<Member> {
        let directory = directory.as_ref();
        let passphrase = passphrase.filter(|passphrase| !passphrase.is_empty());
        let data = DataFolder::new(&directory.join("data"), &directory.join("state"))?;
        let folder = match data.select(None) {
            Ok(summary) => data.open(&summary, data.unlock(&summary, passphrase)?)?,
            Err(FolderError::NoAccount(_)) => {
                let account = Account::new(&mut SystemRandomness).map_err(FolderError::from)?;
                data.create(ACCOUNT_NAME, account, passphrase)?
            }
            Err(error) => return Err(error.into()),
        };
        Ok(Member::new(folder))
    }
}
