//! Profiles: the name and contact key that an account publishes in a space (03 §11).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clock::UnixTime;
use minca_record::agreement::AgreementPublicKey;
use minca_record::derive::contact_key;
use minca_record::did::Did;
use minca_record::hash::hex40;
use minca_record::json::{Object, Value};
use minca_record::version::Version;

use super::{Replica, Write, WriteError};
use crate::replica::protocol::gatekeeper::author_account;

const PROFILES: &str = "sys.profile";

/// An account's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The display name. It is untrusted and not unique.
    pub name: String,
    /// The public half of the account's contact key (01 §10.1), if the profile has a valid one.
    pub contact_key: Option<AgreementPublicKey>,
}

impl Replica {
    /// Returns the profile of each account that has a readable one, including former members.
    pub fn profiles(&self) -> BTreeMap<Did, Profile> {
        let versions = self.store.versions_in(PROFILES);
        let accounts: BTreeSet<Did> = versions
            .filter_map(|version| author_account(&version))
            .collect();
        let profile = |account: Did| Some((account, self.profile(&account)?));
        accounts.into_iter().filter_map(profile).collect()
    }

    /// Returns one account's profile, if it has a readable one.
    pub fn profile(&self, account: &Did) -> Option<Profile> {
        let version = self.profile_version(account)?;
        let body = self.space().open(&version);
        let body = body.as_object()?;
        let name = body.str_member("name")?.to_owned();
        let contact_key = body.str_member("contactKey");
        let contact_key = contact_key.and_then(|key| AgreementPublicKey::parse(key).ok());
        Some(Profile { name, contact_key })
    }

    /// Publishes this account's name and contact key. Other members of the profile, such as
    /// `avatar`, and its files are kept.
    ///
    /// # Errors
    /// [`WriteError`] if a version is not permitted or cannot be stored.
    pub fn set_profile(&mut self, name: &str, now: UnixTime) -> Result<Version, WriteError> {
        let account = self.device.account();
        let previous = self.profile_version(&account.did());
        let previous = previous.as_deref();
        let body = previous.and_then(|version| self.space().open(version).as_object().cloned());
        let mut body: Object = body.unwrap_or_default();
        body.insert("name", name);
        body.insert(
            "contactKey",
            contact_key(account.seed()).public().to_string(),
        );
        let files = previous.and_then(|version| version.member("files"));
        let write = Write {
            files: files.and_then(Value::as_array).unwrap_or_default().to_vec(),
            ..Write::new(
                PROFILES,
                Some(record_key(&account.did())),
                Some(body.into()),
            )
        };
        self.write(write, now)
    }

    /// Returns the account's latest version of its profile that stands. Any member can write at
    /// that record key, so versions by other accounts are skipped.
    fn profile_version(&self, account: &Did) -> Option<Arc<Version>> {
        self.latest_version(PROFILES, &record_key(account), |version| {
            author_account(version) == Some(*account) && self.stands(version)
        })
    }
}

fn record_key(account: &Did) -> String {
    format!("profile:{}", hex40(&account.to_string()))
}
