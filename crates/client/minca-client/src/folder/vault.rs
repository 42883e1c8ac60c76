//! An account's vault: copies of its seed, each encrypted under a passphrase or under a key that
//! one device keeps (01 §11).

use std::io;
use std::num::NonZeroU32;

use aws_lc_rs::pbkdf2;
use clock::UnixTime;
use minca_record::derive::hkdf;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::{base64url, envelope};
use unicode_normalization::UnicodeNormalization;
use zeroize::Zeroizing;

use super::accounts::{AccountSummary, MAX_FILE_BYTES, VAULT};
use crate::model::identity::Account;
use crate::model::identity::randomness::{RandomnessError, SystemRandomness, random_bytes};
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::registry::parse_object;

const WRAP_LABEL: &str = "minca/vault-wrap/v1";
const PASSPHRASE: &str = "passphrase";
const DEVICE: &str = "device";
/// The label of the account's main passphrase. Other clients may add more under other labels.
const PASSPHRASE_LABEL: &str = "Passphrase";
/// A vault has one device wrap per `rpId`, so each device appends the id of its key.
const RP_ID_PREFIX: &str = "holdfast-";
const MIN_ITERATIONS: u32 = 600_000;
const MAX_ITERATIONS: u32 = 10_000_000;
/// Bounds the work that planted wraps can cause.
const MAX_PASSPHRASE_WRAPS: usize = 8;

/// The AES-256 key of a wrap.
pub(super) type WrapKey = Zeroizing<[u8; 32]>;

/// A vault. Unknown fields and wraps survive a rewrite.
pub(super) struct Vault {
    directory: Directory,
    did: Did,
    /// All fields except `wraps`.
    object: Object,
    wraps: Vec<Value>,
    exists: bool,
}

impl Vault {
    /// Reads an account's vault. A missing file yields a vault without wraps.
    pub(super) fn read(root: &Directory, account: &AccountSummary) -> Result<Vault, StorageError> {
        let directory = account.directory(root);
        let bytes = directory.read(VAULT, MAX_FILE_BYTES)?;
        let exists = bytes.is_some();
        let mut object = match bytes {
            Some(bytes) => parse_object(&bytes).unwrap_or_default(),
            None => Object::from([
                ("version", Value::from(1_u32)),
                ("label", account.name().into()),
                ("did", account.did().to_string().into()),
                ("createdAt", UnixTime::now().to_string().into()),
                ("wraps", Value::Array(Vec::new())),
            ]),
        };
        let is_supported = object.get("version").and_then(Value::as_u64) == Some(1)
            && object.str_member("did") == Some(&account.did().to_string());
        match object.remove("wraps") {
            Some(Value::Array(wraps)) if is_supported => Ok(Vault {
                directory,
                did: account.did(),
                object,
                wraps,
                exists,
            }),
            _ => Err(StorageError::Damaged {
                path: directory.path(VAULT),
                remedy: "restore it from a backup, or delete it, unlock with the recovery code and \
                         set the passphrase again",
            }),
        }
    }

    pub(super) fn write(mut self) -> Result<(), StorageError> {
        self.object.insert("wraps", self.wraps);
        self.directory.write(VAULT, &self.object.canonical())
    }

    /// Returns whether the vault was read from a file.
    pub(super) fn exists(&self) -> bool {
        self.exists
    }

    pub(super) fn has_passphrase(&self) -> bool {
        self.wraps_of(PASSPHRASE).next().is_some()
    }

    pub(super) fn open_with_device_key(&self, key: &WrapKey) -> Option<Account> {
        self.wraps_of(DEVICE).find_map(|wrap| self.open(wrap, key))
    }

    pub(super) fn open_with_passphrase(&self, passphrase: &str) -> Option<Account> {
        let mut wraps = self.wraps_of(PASSPHRASE).take(MAX_PASSPHRASE_WRAPS);
        wraps.find_map(|wrap| self.open(wrap, &passphrase_key(passphrase, wrap)?))
    }

    /// Replaces the main passphrase. Also removes the device wraps of all Holdfast clients, which
    /// would bypass it.
    pub(super) fn set_passphrase(
        &mut self,
        account: &Account,
        passphrase: &str,
    ) -> Result<(), StorageError> {
        let mut wrap = new_wrap(PASSPHRASE, PASSPHRASE_LABEL)?;
        let salt = random_bytes::<16>(&mut SystemRandomness)?;
        wrap.insert("salt", base64url::encode(&salt));
        wrap.insert("iterations", MIN_ITERATIONS);
        let key = stretch(passphrase, &salt, MIN_ITERATIONS);
        self.replace_wraps(|rp_id| rp_id.starts_with(RP_ID_PREFIX), wrap, &key, account)
    }

    /// Replaces the main passphrase, if any, with a wrap under this device's key.
    pub(super) fn set_device_key(
        &mut self,
        account: &Account,
        key: &WrapKey,
    ) -> Result<(), StorageError> {
        let key_id = base64url::encode(&hkdf::<12>(&**key, "holdfast/wrap-key-id/v1"));
        let own_rp_id = format!("{RP_ID_PREFIX}{key_id}");
        let mut wrap = new_wrap(DEVICE, "Holdfast")?;
        wrap.insert("rpId", own_rp_id.as_str());
        wrap.insert("deviceKeyId", key_id);
        self.replace_wraps(|rp_id| rp_id == own_rp_id, wrap, key, account)
    }

    /// Removes the main passphrase and the device wraps with a matching `rpId`, and adds `wrap`.
    fn replace_wraps(
        &mut self,
        is_replaced: impl Fn(&str) -> bool,
        mut wrap: Object,
        key: &WrapKey,
        account: &Account,
    ) -> Result<(), StorageError> {
        self.wraps.retain(|old| {
            let field = |name| old.as_object().and_then(|old| old.str_member(name));
            match field("kind") {
                Some(PASSPHRASE) => field("label") != Some(PASSPHRASE_LABEL),
                Some(DEVICE) => !field("rpId").is_some_and(&is_replaced),
                _ => true,
            }
        });
        let nonce = random_bytes(&mut SystemRandomness)?;
        let sealed = envelope::seal(key, WRAP_LABEL, &self.bound(&wrap), account.seed(), nonce);
        let path = self.directory.path(VAULT);
        let sealed = sealed
            .map_err(io::Error::other)
            .map_err(StorageError::at(&path))?;
        wrap.insert("sealed", base64url::encode(&sealed));
        self.wraps.push(wrap.into());
        Ok(())
    }

    fn wraps_of(&self, kind: &'static str) -> impl Iterator<Item = &Object> {
        let wraps = self.wraps.iter().filter_map(Value::as_object);
        wraps.filter(move |wrap| wrap.str_member("kind") == Some(kind))
    }

    /// Returns `None` unless the wrap contains the seed of this vault's account (01 §11.3).
    fn open(&self, wrap: &Object, key: &WrapKey) -> Option<Account> {
        let sealed = base64url::decode(wrap.str_member("sealed")?).ok()?;
        let seed = envelope::open(key, WRAP_LABEL, &self.bound(wrap), &sealed).ok()?;
        let account = Account::from_seed(Zeroizing::new(seed).as_slice().try_into().ok()?);
        (account.did() == self.did).then_some(account)
    }

    fn bound(&self, wrap: &Object) -> Object {
        let names: &[&str] = match wrap.str_member("kind") {
            Some(PASSPHRASE) => &["id", "kind", "salt", "iterations"],
            _ => &["id", "kind"],
        };
        let fields = names
            .iter()
            .filter_map(|name| Some((*name, wrap.get(name)?.clone())));
        fields
            .chain([("did", self.did.to_string().into())])
            .collect()
    }
}

fn new_wrap(kind: &str, label: &str) -> Result<Object, RandomnessError> {
    Ok(Object::from([
        ("kind", kind.to_owned()),
        (
            "id",
            base64url::encode(&random_bytes::<8>(&mut SystemRandomness)?),
        ),
        ("label", label.to_owned()),
        ("addedAt", UnixTime::now().to_string()),
    ]))
}

/// Derives a wrap's key. Returns `None` if its parameters are invalid.
fn passphrase_key(passphrase: &str, wrap: &Object) -> Option<WrapKey> {
    let salt = base64url::decode(wrap.str_member("salt")?).ok()?;
    let iterations = u32::try_from(wrap.get("iterations")?.as_u64()?).ok()?;
    let is_allowed = (MIN_ITERATIONS..=MAX_ITERATIONS).contains(&iterations);
    is_allowed.then(|| stretch(passphrase, &salt, iterations))
}

fn stretch(passphrase: &str, salt: &[u8], iterations: u32) -> WrapKey {
    let normalized = Zeroizing::new(passphrase.nfkc().collect::<String>());
    let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MAX);
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    let mut key = WrapKey::default();
    pbkdf2::derive(
        algorithm,
        iterations,
        salt,
        normalized.as_bytes(),
        &mut *key,
    );
    key
}
