//! The identities used in random histories: eight accounts with three keys each, invite keys and
//! read keys. All are valid curve points.

use std::sync::LazyLock;

use minca_record::did::Did;
use minca_record::signing::SigningKey;

const ACCOUNTS: usize = 8;
const DEVICES: usize = 3;
const INVITES: usize = 3;
const READ_KEYS: usize = 6;

static KEYS: LazyLock<Vec<Did>> = LazyLock::new(|| {
    let count = ACCOUNTS * DEVICES + INVITES + READ_KEYS;
    let key = |number: usize| SigningKey::from_uniform(&[number as u8 + 1; 48]).did();
    (0..count).map(key).collect()
});

/// The accounts. An account's DID is also its first signing key.
pub fn accounts() -> &'static [Did] {
    &KEYS[..ACCOUNTS]
}

pub fn signing_keys(account: &Did) -> Vec<Did> {
    let Some(index) = accounts().iter().position(|other| other == account) else {
        return vec![*account];
    };
    (0..DEVICES)
        .map(|device| KEYS[device * ACCOUNTS + index])
        .collect()
}

pub fn invite_keys() -> &'static [Did] {
    let from = ACCOUNTS * DEVICES;
    &KEYS[from..from + INVITES]
}

pub fn read_keys() -> &'static [Did] {
    &KEYS[ACCOUNTS * DEVICES + INVITES..]
}
