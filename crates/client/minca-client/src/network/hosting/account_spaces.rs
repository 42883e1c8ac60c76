//! Account spaces: internal spaces that every device of an account derives identically (03 §13.1).

use clock::UnixTime;
use minca_access::encode_invite;
use minca_record::derive::{SpaceKey, account_key, hkdf};
use minca_record::did::Did;
use minca_record::json::Value;

use crate::model::identity::Account;
use crate::model::identity::randomness::RandomnessError;
use crate::model::space::{Space, SpaceError};
use crate::replica::Replica;

/// Derives the account registry, which shares settings between the account's devices.
///
/// # Errors
/// Never fails in practice.
pub fn registry(account: &Account) -> Result<Space, SpaceError> {
    derive(account, "minca/account-registry", "", "Account registry")
}

/// Derives the account's carry space for a host. `generation` starts at 0 and grows each time the
/// account returns to that host, because a closed carry space stays closed.
///
/// # Errors
/// Never fails in practice.
pub fn carry_space(account: &Account, host: &Did, generation: u64) -> Result<Space, SpaceError> {
    let bound = format!("|{host}|{generation}");
    derive(account, "minca/carry", &bound, "Carry space")
}

/// Creates the view-only invite, including the key, that gives a host access to a carry space.
///
/// # Errors
/// [`RandomnessError`] if the random number generator fails.
pub fn create_invite(
    carry_space: &mut Replica,
    key: &SpaceKey,
    now: UnixTime,
) -> Result<String, RandomnessError> {
    let space = carry_space.space().constitution().clone();
    let signed = carry_space.sign_invitation(&space, Some(key), None, &[], &[], now)?;
    Ok(encode_invite(&signed, None))
}

/// Derives an account space from its label and context object, `bound` (03 §13.1).
///
/// # Errors
/// [`SpaceError::Constitution`] if `name` is too long.
pub fn derive(
    account: &Account,
    label: &str,
    bound: &str,
    name: &str,
) -> Result<Space, SpaceError> {
    let secret = account_key(account.seed());
    let mut constitution = Space::default_constitution(name, &account.did().to_string());
    constitution.insert("roles", Value::Array(Vec::new()));
    let key = SpaceKey::new(hkdf(&secret, &format!("{label}/key/v1{bound}")));
    let nonce = hkdf(&secret, &format!("{label}/nonce/v1{bound}"));
    Space::found_deterministic(
        constitution,
        Some(key),
        UnixTime::from_milliseconds(0),
        nonce,
    )
}
