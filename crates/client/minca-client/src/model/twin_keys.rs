//! *Twins* are the keys that the sync versions derive for one name or one `onePer` identity
//! (02 §4.1).

use minca_record::hex::is_hex;
use minca_record::protocol::Protocol;
use minca_record::record_key::{is_shared_key, owner_part};

/// The number of hex digits that end a derived key.
const DIGEST_DIGITS: usize = 40;

/// Returns whether `key` has the form that `onePer` or `own_key` derives. Another app's plain names
/// have no twins, because that app does not look for them.
pub(crate) fn is_derived(key: &str) -> bool {
    is_shared_key(key) || derived_name(key).is_some()
}

/// Returns `key` and its twins, oldest version first. Returns `None` unless it is a derived key at
/// which `account` may create a record in `collection`.
pub(crate) fn twin_keys(
    key: &str,
    account: &str,
    collection: &str,
) -> Option<[String; Protocol::ALL.len()]> {
    let keys = if is_shared_key(key) {
        let digest = key.rsplit([':', '.']).next()?;
        Protocol::ALL.map(|protocol| protocol.shared_key(collection, digest))
    } else {
        let name = derived_name(key)?;
        Protocol::ALL.map(|protocol| protocol.owned_key(account, collection, name))
    };
    keys.iter().any(|twin| twin == key).then_some(keys)
}

fn derived_name(key: &str) -> Option<&str> {
    let name = key.get(owner_part(key)?.len() + 1..)?;
    let (kind, digest) = name.split_once(':')?;
    (matches!(kind, "one" | "name") && is_hex(digest, DIGEST_DIGITS)).then_some(name)
}
