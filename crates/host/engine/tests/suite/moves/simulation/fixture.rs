//! The keys, notes and versions of a space. Seeds share them, because signing and verifying would
//! otherwise take most of the time.

use std::cell::RefCell;
use std::collections::HashMap;

use bytes::Bytes;
use engine::{Millis, ValidatedVersion, Validator};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::note::{Note, sign_note};
use minca_record::signing::SigningKey;
use minca_sync::envelope::write_who;
use testkit::signer::{Draft, VersionSigner, key, note, private_space, space, version_id};

/// The number of accounts. Each has one device, with the same index.
pub const DEVICES: usize = 4;
/// The account that makes all access changes.
pub const FOUNDER: usize = 0;
/// The collection that every device holds.
pub const SHARED_COLLECTION: &str = "app.note";
/// The collection that only the founder writes to, because a public space's guests may not.
pub const OTHER_COLLECTION: &str = "app.task";
/// The device that keeps editing one record, so that the shallow set differs from the full set.
const EDITOR: usize = 1;
const RECORDS_PER_DEVICE: usize = 8;

/// A device renews its note this often, and each note is valid for two periods. A note therefore
/// outlasts any delay of its `who`, but not a long-lived socket.
const NOTE_PERIOD_SECONDS: u64 = 180;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Remove(usize),
    NewKey(Did),
}

/// The side that starts reconciliations. It follows from the order of the DIDs (05 §6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Initiator {
    Device,
    Host,
}

pub struct Account {
    key: SigningKey,
    pub did: Did,
    /// The records that the account's device writes, in order.
    pub records: Vec<Object>,
    initiating_session: Did,
    responding_session: Did,
}

impl Account {
    pub fn session(&self, initiator: Initiator) -> Did {
        match initiator {
            Initiator::Device => self.initiating_session,
            Initiator::Host => self.responding_session,
        }
    }
}

pub struct Fixture {
    pub host: Did,
    pub space: Constitution,
    pub accounts: Vec<Account>,
    /// The founder's access changes, in order. Each has seen the previous one.
    pub changes: Vec<(Change, Object)>,
    /// `who` messages, by session key and note period.
    whos: RefCell<HashMap<(Did, u64), Bytes>>,
    notes: RefCell<HashMap<Vec<u8>, Note>>,
    validated: RefCell<HashMap<Vec<u8>, ValidatedVersion>>,
}

impl Fixture {
    /// One public space, and three private ones with different sequences of access changes.
    pub fn all() -> Vec<Fixture> {
        use Change::{NewKey, Remove};
        let accounts: Vec<_> = (1..=DEVICES as u64).map(key).collect();
        let founders = [&accounts[FOUNDER]];
        let guests: Vec<_> = accounts.iter().skip(1).collect();
        let [first, second, third] = [50, 51, 52].map(|number| key(number).did());
        let private = private_space(&founders, &guests, &first);
        let histories = [
            vec![Remove(3), NewKey(second), Remove(2), NewKey(third)],
            vec![NewKey(second), Remove(3), NewKey(third)],
            vec![Remove(3), Remove(2), NewKey(second)],
        ];
        let mut fixtures: Vec<_> = histories
            .iter()
            .map(|changes| Fixture::new(private.clone(), &accounts, changes))
            .collect();
        fixtures.push(Fixture::new(space(&founders, &guests), &accounts, &[]));
        fixtures
    }

    fn new(space: Constitution, keys: &[SigningKey], changes: &[Change]) -> Fixture {
        // The host's DID sorts between the two session keys of each device.
        let count = 2 * DEVICES as u64 + 1;
        let mut dids: Vec<_> = (0..count).map(|number| key(900 + number).did()).collect();
        dids.sort_unstable();
        let accounts: Vec<_> = keys
            .iter()
            .enumerate()
            .map(|(index, key)| Account {
                key: key.clone(),
                did: key.did(),
                records: sign_records(index, VersionSigner::new(key.clone(), &space)),
                initiating_session: dids[index],
                responding_session: dids[DEVICES + 1 + index],
            })
            .collect();
        let mut founder = VersionSigner::new(keys[FOUNDER].clone(), &space);
        let mut seen = Vec::new();
        let sign = |change: &Change| {
            let version = match change {
                Change::Remove(device) => founder.remove(&accounts[*device].did, &seen),
                Change::NewKey(read_key) => founder.change_key(read_key, &seen),
            };
            seen = vec![version_id(&version)];
            (*change, version)
        };
        Fixture {
            host: dids[DEVICES],
            changes: changes.iter().map(sign).collect(),
            space,
            accounts,
            whos: RefCell::default(),
            notes: RefCell::default(),
            validated: RefCell::default(),
        }
    }

    /// The id of the change that removes a device's account, if there is one.
    pub fn removal(&self, device: usize) -> Option<ContentId> {
        let mut changes = self.changes.iter();
        let (_, version) = changes.find(|(change, _)| *change == Change::Remove(device))?;
        Some(version_id(version))
    }

    /// The read key of the latest key change that satisfies `is_known`, or else the first key.
    pub fn latest_key(&self, is_known: impl Fn(&Object) -> bool) -> Option<Did> {
        let changed = self
            .changes
            .iter()
            .rev()
            .find_map(|(change, version)| match change {
                Change::NewKey(read_key) if is_known(version) => Some(*read_key),
                _ => None,
            });
        changed.or(self.space.read_key().copied())
    }

    /// The number of access changes up to the one that introduces a read key. Zero for the first
    /// key.
    pub fn key_position(&self, read_key: Option<Did>) -> usize {
        let mut changes = self.changes.iter();
        let position =
            changes.position(|(change, _)| Some(*change) == read_key.map(Change::NewKey));
        position.map_or(0, |index| index + 1)
    }

    pub fn versions(&self) -> impl Iterator<Item = &Object> {
        let records = self.accounts.iter().flat_map(|account| &account.records);
        records.chain(self.changes.iter().map(|(_, version)| version))
    }

    /// A `who` with the note that a device has at `now`.
    pub fn who(&self, device: usize, session: Did, now: Millis) -> Bytes {
        let period = now / 1_000 / NOTE_PERIOD_SECONDS;
        let sign = || {
            let account = &self.accounts[device].key;
            let unlimited = note(account, &session, "/");
            let payload = unlimited.as_object().unwrap().get("payload").unwrap();
            let mut payload = payload.as_object().unwrap().clone();
            payload.insert("exp", (period + 2) * NOTE_PERIOD_SECONDS);
            write_who(&session, Some(&sign_note(payload, account))).into()
        };
        let mut whos = self.whos.borrow_mut();
        whos.entry((session, period)).or_insert_with(sign).clone()
    }

    /// The note in a `who`, unless it has expired.
    pub fn check_who(&self, payload: &Value, session: &Did, now: Millis) -> Option<Box<Note>> {
        let note = payload.as_object()?.get("note")?;
        let mut notes = self.notes.borrow_mut();
        let note = notes
            .entry(note.canonical())
            .or_insert_with(|| Note::check(note, session).unwrap());
        note.is_valid_at(now / 1_000)
            .then(|| Box::new(note.clone()))
    }

    pub fn validate(&self, version: Value) -> ValidatedVersion {
        let mut validated = self.validated.borrow_mut();
        let entry = validated.entry(version.canonical());
        let validate = || Validator::default().validate(version, self.space.id());
        entry.or_insert_with(|| validate().unwrap()).clone()
    }
}

fn sign_records(device: usize, mut signer: VersionSigner) -> Vec<Object> {
    let mut versions = Vec::new();
    for number in 0..RECORDS_PER_DEVICE {
        let collection = if device == FOUNDER && number % 2 == 1 {
            OTHER_COLLECTION
        } else {
            SHARED_COLLECTION
        };
        let version = signer.write(&Draft {
            collection,
            prev: versions.last().filter(|_| device == EDITOR),
            ..Draft::first(&format!("r{number}"), "x")
        });
        versions.push(version);
    }
    versions
}
