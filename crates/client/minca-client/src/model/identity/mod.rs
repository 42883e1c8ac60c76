//! Accounts, their devices, and the notes that let a device sign for its account (01 §2, §7.7).

pub(crate) mod randomness;
mod recovery_code;

use std::fmt;

use clock::UnixTime;
use minca_record::base64url;
use minca_record::derive::identity_key;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::note::sign_note;
use minca_record::signing::SigningKey;

use randomness::{Randomness, RandomnessError, random_bytes};
pub use recovery_code::RecoveryCodeError;

/// A note's `nbf` is backdated by this much, because verifiers allow no clock skew (01 §7.6).
const NOTE_BACKDATE_SECS: u64 = 300;
const NOTE_TTL_SECS: u64 = 3600;
/// The age at which a device renews its note.
const NOTE_RENEWAL_SECS: u64 = NOTE_TTL_SECS / 4 * 3;

/// An account: a 16-byte seed and the root key derived from it. The seed gives full control of the
/// account.
#[derive(Clone)]
pub struct Account {
    seed: [u8; 16],
    root: SigningKey,
}

impl Account {
    /// Derives the account from its seed.
    pub fn from_seed(seed: [u8; 16]) -> Account {
        Account {
            seed,
            root: identity_key(&seed),
        }
    }

    /// Generates a new account.
    ///
    /// # Errors
    /// [`RandomnessError`] if the random number generator fails.
    pub fn new(randomness: &mut dyn Randomness) -> Result<Account, RandomnessError> {
        Ok(Account::from_seed(random_bytes(randomness)?))
    }

    /// Returns the secret seed.
    pub fn seed(&self) -> &[u8; 16] {
        &self.seed
    }

    /// Returns the account's DID, which is that of its root key.
    pub fn did(&self) -> Did {
        self.root.did()
    }

    /// Returns the root key, which normally signs only notes.
    pub fn root_key(&self) -> &SigningKey {
        &self.root
    }

    /// Creates a device with a new key and no note yet.
    ///
    /// # Errors
    /// [`RandomnessError`] if the random number generator fails.
    pub fn new_device(&self, randomness: &mut dyn Randomness) -> Result<Device, RandomnessError> {
        let key = identity_key(&random_bytes::<32>(randomness)?);
        Ok(Device::with_key(self.clone(), key))
    }

    /// Signs a note that delegates to the key `to` (01 §7.7). `overrides` replace or add payload
    /// fields.
    pub fn note(
        &self,
        to: Did,
        nonce: [u8; 12],
        now: UnixTime,
        overrides: impl IntoIterator<Item = (&'static str, Value)>,
    ) -> Value {
        let account = self.did().to_string();
        let mut payload = Object::from([
            ("iss", Value::from(account.as_str())),
            ("aud", Value::from(to.to_string())),
            ("sub", Value::from(account)),
            ("cmd", Value::from("/")),
            ("pol", Value::Array(Vec::new())),
            ("nonce", Value::from(base64url::encode(&nonce))),
            (
                "nbf",
                Value::from(now.seconds().saturating_sub(NOTE_BACKDATE_SECS)),
            ),
            ("exp", Value::from(now.seconds() + NOTE_TTL_SECS)),
        ]);
        for (name, value) in overrides {
            payload.insert(name, value);
        }
        sign_note(payload, &self.root)
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Account(..)")
    }
}

/// A session key that signs for an account under a note.
///
/// Like a user's own device, it has the account's seed and renews its note itself.
#[derive(Clone, Debug)]
pub struct Device {
    account: Account,
    key: SigningKey,
    note: Option<(Value, UnixTime)>,
}

impl Device {
    /// Creates a device with this session key. The account's root key signs without a note.
    pub fn with_key(account: Account, key: SigningKey) -> Device {
        Device {
            account,
            key,
            note: None,
        }
    }

    /// Returns the account that the device signs for.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Returns the session key's DID. It identifies the device on the wire and is the `author` of
    /// its versions.
    pub fn did(&self) -> Did {
        self.key.did()
    }

    /// Returns the session key.
    pub fn key(&self) -> &SigningKey {
        &self.key
    }

    /// Returns the device's note, renewing it after three quarters of its lifetime. Returns `None`
    /// for the root key, which needs no note.
    ///
    /// # Errors
    /// [`RandomnessError`] if the random number generator fails.
    pub fn note(
        &mut self,
        now: UnixTime,
        randomness: &mut dyn Randomness,
    ) -> Result<Option<Value>, RandomnessError> {
        if self.did() == self.account.did() {
            return Ok(None);
        }
        if let Some((note, issued_at)) = &self.note {
            let age = now.seconds().checked_sub(issued_at.seconds());
            if age.is_some_and(|age| age < NOTE_RENEWAL_SECS) {
                return Ok(Some(note.clone()));
            }
        }
        let note = self
            .account
            .note(self.did(), random_bytes(randomness)?, now, []);
        self.note = Some((note.clone(), now));
        Ok(Some(note))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::identity::randomness::SeededRandomness;
    use minca_record::note::Note;

    const NOW: u64 = 1_767_225_600;

    fn at(seconds: u64) -> UnixTime {
        UnixTime::from_milliseconds(seconds * 1000)
    }

    #[test]
    fn account_did_matches_the_founder_in_part_03() {
        let seed = std::array::from_fn(|index| index as u8 + 1);
        let did = "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd";
        assert_eq!(Account::from_seed(seed).did().to_string(), did);
    }

    #[test]
    fn device_note_verifies_within_its_validity_period() {
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let mut device = account.new_device(&mut randomness).unwrap();
        let note = device.note(at(NOW), &mut randomness).unwrap().unwrap();
        let checked = Note::check(&note, &device.did()).unwrap();
        assert_eq!(checked.root(), account.did());
        for (second, is_valid) in [(NOW - 301, false), (NOW - 300, true), (NOW + 3600, false)] {
            assert_eq!(checked.is_valid_at(second), is_valid);
        }
    }

    #[test]
    fn note_is_renewed_when_old_or_when_the_clock_goes_back() {
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let mut device = account.new_device(&mut randomness).unwrap();
        let mut note = |second| device.note(at(second), &mut randomness).unwrap().unwrap();
        let first = note(NOW);
        assert_eq!(note(NOW + 2699), first);
        let second = note(NOW + 2700);
        assert_ne!(second, first);
        assert_ne!(note(NOW), second);
    }

    #[test]
    fn the_root_key_signs_without_a_note() {
        let mut randomness = SeededRandomness::new(1);
        let account = Account::new(&mut randomness).unwrap();
        let mut device = Device::with_key(account.clone(), account.root_key().clone());
        assert_eq!(device.note(at(NOW), &mut randomness).unwrap(), None);
    }
}
