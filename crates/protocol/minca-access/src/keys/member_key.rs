//! Member keys: the per-space public keys that key boxes are sealed to (03 §9.1).
//!
//! [`member_key`](minca_record::derive::member_key) derives the private key.

use minca_record::agreement::AgreementPublicKey;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::version::{VerifiedVersion, supersedes};

use crate::event::record_keys;

/// The collection that stores member keys.
pub const MEMBER_KEYS: &str = "sys.memberkey";

/// Builds the body that publishes a member key. Store it at [`record_keys::member_key`].
pub fn member_key_body(key: &AgreementPublicKey) -> Object {
    Object::from([("key", key.to_string())])
}

/// Returns the member key of `account`: the winner among its valid versions (02 §4.3).
///
/// `standing` contains the stored versions (current, first or retained) that stand. Versions of
/// other records or by other accounts are ignored.
pub fn current_member_key<'a>(
    account: &Did,
    standing: impl IntoIterator<Item = &'a VerifiedVersion>,
) -> Option<AgreementPublicKey> {
    let record_key = record_keys::member_key(account);
    let mut winner: Option<(&VerifiedVersion, AgreementPublicKey)> = None;
    for verified in standing {
        let version = &verified.version;
        let is_own_record = verified.root == *account
            && version.collection() == MEMBER_KEYS
            && version.key() == record_key;
        let Some(key) = is_own_record.then(|| published_key(verified)).flatten() else {
            continue;
        };
        let wins = winner.is_none_or(|(best, _)| {
            let best = &best.version;
            supersedes(version.seq(), version.id(), best.seq(), best.id())
        });
        if wins {
            winner = Some((verified, key));
        }
    }
    winner.map(|(_, key)| key)
}

/// The key that a version publishes, if it is a valid point. Other members are ignored.
fn published_key(verified: &VerifiedVersion) -> Option<AgreementPublicKey> {
    let version = &verified.version;
    if version.deleted() {
        return None;
    }
    let key = version.body()?.as_object()?.get("key")?;
    AgreementPublicKey::parse(key.as_str()?).ok()
}
