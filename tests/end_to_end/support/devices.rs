//! Accounts, spaces and in-memory devices.

use clock::UnixTime;
use minca_client::advanced::connection::{Connection, ConnectionError, Options};
use minca_client::advanced::identity::Device;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::{Account, Space, SystemRandomness, Write};
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_record::version::Version;

use super::WAIT;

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

/// Writes a note without tags, skipping the checks of `Replica::write`, as another client might.
pub fn write_unchecked_note(replica: &mut Replica, text: &str) -> Version {
    let write = Write::new("app.note", None, Some(body(text)));
    let draft = replica
        .drafter()
        .draft(write, now())
        .unwrap()
        .without("tags");
    let version = Version::from_json(draft.sign(replica.device().key()).into()).unwrap();
    replica.insert_own(version.clone()).unwrap();
    version
}

/// The sorted texts of a device's records, excluding deleted ones.
pub fn texts(replica: &Replica) -> Vec<String> {
    let mut texts: Vec<String> = replica
        .records(None)
        .into_iter()
        .filter_map(|record| match record.body {
            minca_client::OpenedBody::Body(body) => {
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

/// Asserts that the host closes a device's connection with 4003, before or after the welcome, and
/// sends it no version.
pub async fn assert_not_a_reader(url: &NodeUrl, device: &mut Replica) {
    let versions = device.store().len();
    match Connection::open(url, device, Options::default()).await {
        Err(error) => assert!(error.is_admission_denied(), "{error}"),
        Ok(mut connection) => {
            let ended = connection.drive(device, WAIT, |_| false).await;
            let is_refused = matches!(
                ended,
                Err(ConnectionError::Closed {
                    code: Some(4003),
                    ..
                })
            );
            assert!(is_refused, "{ended:?}");
        }
    }
    assert_eq!(device.store().len(), versions);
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
