//! Key changes, and the earlier space keys that each one seals under the new key (03 §9.3).
//!
//! Only members use this module. A host has no space keys and judges key changes without opening
//! them.

use minca_record::base64url;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::envelope::{self, EARLIER_KEYS, SealError};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};

/// The maximum number of entries read from `earlier`. Later entries are ignored.
pub const MAX_EARLIER_KEYS: usize = 1_000;

/// Why a key change's `earlier` is malformed. A reader learns no keys from such a change, but the
/// change still counts in the access history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EarlierKeysError {
    /// `earlier` was not sealed under the new key, or has different associated data.
    #[error("`earlier` must be an envelope under the new key, bound to the space and its key id")]
    DecryptionFailed,
    /// The plaintext is not a JSON array.
    #[error("`earlier` must contain a JSON list of keys")]
    NotAList,
    /// The list does not include the space's first key.
    #[error("`earlier` must contain the space's first key")]
    FirstKeyMissing,
}

/// The fields of a key change that are needed to open `earlier`.
#[derive(Clone, Copy, Debug)]
pub struct KeyChange<'a> {
    /// The space.
    pub space: ContentId,
    /// The change's `keyId`.
    pub key_id: &'a str,
    /// The change's `earlier`.
    pub earlier: &'a str,
}

impl KeyChange<'_> {
    /// Decrypts `earlier` with the new key and returns its keys in order.
    ///
    /// `first_key_id` is the constitution's `encryptionKeyId`. Malformed entries are skipped, and
    /// so are the keys that fail `filter`. A reader may use only keys whose id and read key the
    /// history lists.
    ///
    /// # Errors
    /// [`EarlierKeysError`] if decryption or parsing fails, or the first key is missing.
    pub fn open(
        &self,
        key: &SpaceKey,
        first_key_id: &str,
        filter: impl Fn(&SpaceKey) -> bool,
    ) -> Result<Vec<SpaceKey>, EarlierKeysError> {
        let bound = bound(self.space, self.key_id);
        let sealed =
            base64url::decode(self.earlier).map_err(|_| EarlierKeysError::DecryptionFailed)?;
        let plaintext = envelope::open(&key.seal_key(), EARLIER_KEYS, &bound, &sealed)
            .map_err(|_| EarlierKeysError::DecryptionFailed)?;
        let list = json::from_slice(&plaintext, MAX_MESSAGE_DEPTH)
            .map_err(|_| EarlierKeysError::NotAList)?;
        let entries = list.as_array().ok_or(EarlierKeysError::NotAList)?;
        let keys: Vec<SpaceKey> = entries
            .iter()
            .take(MAX_EARLIER_KEYS)
            .filter_map(|entry| SpaceKey::parse(entry.as_str()?))
            .collect();
        if keys.iter().any(|key| key.key_id() == first_key_id) {
            Ok(keys.into_iter().filter(filter).collect())
        } else {
            Err(EarlierKeysError::FirstKeyMissing)
        }
    }
}

/// Why a key change could not be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeKeyError {
    /// The writer lacks the space's first key, which every reader needs.
    #[error("changing the key requires the space's first key")]
    FirstKeyMissing,
    /// `earlier` is too long to seal.
    #[error(transparent)]
    Seal(#[from] SealError),
}

/// Builds the body of a key change to `new` (03 §9.3, steps 2 and 3). Store it at
/// [`record_keys::SPACE_KEY`](crate::record_keys::SPACE_KEY), and distribute `new` with
/// [`seal_box`](crate::seal_box).
///
/// `known_keys` is every key that the writer has. The first key, `first_key_id`, is listed first
/// because readers stop after [`MAX_EARLIER_KEYS`] entries. `nonce` must be random.
///
/// # Errors
/// [`ChangeKeyError`] if the first key is missing or the list is too long to seal.
pub fn change_key<'a>(
    space: ContentId,
    new: &SpaceKey,
    known_keys: impl IntoIterator<Item = &'a SpaceKey>,
    first_key_id: &str,
    nonce: [u8; 12],
) -> Result<Object, ChangeKeyError> {
    let known_keys = known_keys.into_iter();
    let (first, others): (Vec<_>, Vec<_>) =
        known_keys.partition(|key| key.key_id() == first_key_id);
    if first.is_empty() {
        return Err(ChangeKeyError::FirstKeyMissing);
    }
    let keys = first.iter().chain(&others);
    let keys = Value::array(keys.map(|key| base64url::encode(key.bytes()))).canonical();
    let key_id = new.key_id();
    let bound = bound(space, &key_id);

    let earlier = envelope::seal(&new.seal_key(), EARLIER_KEYS, &bound, &keys, nonce)?;
    Ok(Object::from([
        ("keyId", key_id),
        ("readKey", new.read_key().did().to_string()),
        ("earlier", base64url::encode(&earlier)),
    ]))
}

/// The bound (associated data) that `earlier` is sealed with.
fn bound(space: ContentId, key_id: &str) -> Object {
    Object::from([("space", space.to_string()), ("keyId", key_id.to_owned())])
}
