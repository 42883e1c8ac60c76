//! Accounts, spaces and in-memory devices.

use clock::UnixTime;
use member::identity::randomness::SystemRandomness;
use member::identity::{Account, Device};
use member::replica::Replica;
use member::space::Space;
use member::storage::local_store::LocalStore;
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};

/// Creates an account and a space founded by it.
pub fn new_account_with_space(visibility: Visibility) -> (Account, Space) {
    let account = Account::new(&mut SystemRandomness).unwrap();
    let space = new_space_for(&account, visibility);
    (account, space)
}

/// Creates another space founded by `account`.
pub fn new_space_for(account: &Account, visibility: Visibility) -> Space {
    let founder = account.did().to_string();
    let founded = Space::found(
        "Test",
        visibility,
        &founder,
        UnixTime::now(),
        &mut SystemRandomness,
    );
    founded.unwrap()
}

/// Creates an empty in-memory replica.
pub fn replica(space: &Space, device: Device) -> Replica {
    Replica::new(
        space.clone(),
        device,
        LocalStore::in_memory(),
        Box::new(SystemRandomness),
    )
}

/// A record body with a single `text` field.
pub fn body(text: &str) -> Value {
    Object::from([("text", text)]).into()
}

/// The sorted texts of a device's records, excluding deleted ones.
pub fn texts(replica: &Replica) -> Vec<String> {
    let mut texts: Vec<String> = replica
        .records(None)
        .into_iter()
        .filter_map(|record| match record.body {
            member::space::OpenedBody::Body(body) => {
                Some(body.as_object()?.get("text")?.as_str()?.to_owned())
            }
            _ => None,
        })
        .collect();
    texts.sort();
    texts
}

pub fn now() -> UnixTime {
    UnixTime::now()
}

/// Creates a new device of `account` with an empty replica.
pub fn new_device(account: &Account, space: &Space) -> Replica {
    replica(space, account.new_device(&mut SystemRandomness).unwrap())
}

/// The side that starts reconciliation, which is the one whose DID sorts first (05 §6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Initiator {
    Device,
    Host,
}

impl Initiator {
    pub const BOTH: [Initiator; 2] = [Initiator::Device, Initiator::Host];

    pub fn other(self) -> Initiator {
        match self {
            Initiator::Device => Initiator::Host,
            Initiator::Host => Initiator::Device,
        }
    }
}
