//! Helpers for in-memory replicas that sync directly, without a host.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use clock::UnixTime;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::space::draft::Draft;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::{Effect, Event};
use minca_client::error::WriteError;
use minca_client::{Account, OpenedBody, Space, Visibility, Write, access};
use minca_record::did::Did;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::version::Version;

pub(crate) const NOTES: &str = "app.note";

/// Returns the time `second` seconds after a fixed instant in 2026.
pub(crate) fn at(second: u64) -> UnixTime {
    UnixTime::from_milliseconds((1_790_424_000 + second) * 1000)
}

pub(crate) fn account(number: u8) -> Account {
    Account::from_seed([number; 16])
}

/// Returns a space founded by account 1.
pub(crate) fn found_space(visibility: Visibility) -> Space {
    let founder = account(1).did().to_string();
    let mut randomness = SeededRandomness::new(1);
    Space::found("Notes", visibility, &founder, at(0), &mut randomness).unwrap()
}

/// Returns an empty replica for a new device of an account.
pub(crate) fn device(space: &Space, account_number: u8, seed: u64) -> Replica {
    let mut randomness = SeededRandomness::new(seed);
    let device = account(account_number).new_device(&mut randomness).unwrap();
    let store = LocalStore::in_memory();
    Replica::new(space.clone(), device, store, Box::new(randomness))
}

pub(crate) fn account_did(replica: &Replica) -> Did {
    replica.device().account().did()
}

pub(crate) fn account_id(replica: &Replica) -> String {
    account_did(replica).to_string()
}

/// Writes a change that must be allowed.
pub(crate) fn apply_change(replica: &mut Replica, write: Write) -> Version {
    replica.write(write, at(10)).unwrap()
}

/// Asserts that a change is refused without writing anything, and returns the error.
pub(crate) fn expect_refused(replica: &mut Replica, write: Write) -> WriteError {
    let before = replica.store().len();
    let error = replica.write(write, at(10)).unwrap_err();
    assert_eq!(replica.store().len(), before);
    error
}

pub(crate) fn write_note(replica: &mut Replica, text: &str) -> Version {
    replica.create(NOTES, text.into(), at(20)).unwrap()
}

/// Stores a version without validating it, after `tamper` has modified its draft.
pub(crate) fn forge(
    replica: &mut Replica,
    write: Write,
    tamper: impl FnOnce(Draft) -> Draft,
) -> Version {
    let draft = tamper(replica.drafter().draft(write, at(25)).unwrap());
    let version = Version::from_json(draft.sign(replica.device().key()).into()).unwrap();
    replica.insert_own(version.clone()).unwrap();
    version
}

/// Returns a collection definition with these extra fields.
pub(crate) fn definition(name: &str, fields: Object) -> Object {
    let schema = Object::from([("type", "object")]);
    let mut definition = Object::from([
        ("name", Value::from(name)),
        ("version", Value::from(1_u32)),
        ("schema", schema.into()),
    ]);
    for (name, value) in fields.iter() {
        definition.insert(name.clone(), value.clone());
    }
    definition
}

/// Defines the collection of notes with the extra fields in this JSON object.
pub(crate) fn define_notes(replica: &mut Replica, fields: &str) {
    let defined = definition(NOTES, json(fields).into_object().unwrap());
    apply_change(replica, access::define_collection(defined));
}

pub(crate) fn json(text: &str) -> Value {
    from_slice(text.as_bytes(), MAX_MESSAGE_DEPTH).unwrap()
}

/// The simulated clock, in milliseconds.
static CLOCK_MS: AtomicU64 = AtomicU64::new(10_000);

/// Syncs two replicas to completion and returns the events of both.
pub(crate) fn sync_pair(one: &mut Replica, other: &mut Replica) -> Vec<Event> {
    let events = connect_and_sync(one, other);
    one.on_disconnected(other.device().did());
    other.on_disconnected(one.device().did());
    events
}

/// Like [`sync_pair`], but leaves the replicas connected.
pub(crate) fn connect_and_sync(one: &mut Replica, other: &mut Replica) -> Vec<Event> {
    let one_did = one.device().did();
    let other_did = other.device().did();
    let effects = [one.on_connected(other_did), other.on_connected(one_did)];
    deliver(one, other, effects)
}

/// Delivers the messages in the `effects` of two connected replicas, and all that follow from them.
pub(crate) fn deliver(
    one: &mut Replica,
    other: &mut Replica,
    effects: [Vec<Effect>; 2],
) -> Vec<Event> {
    let mut queues = [VecDeque::new(), VecDeque::new()];
    let mut events = Vec::new();
    let mut route = |to: &mut VecDeque<Vec<u8>>, effects: Vec<Effect>| {
        for effect in effects {
            match effect {
                Effect::Send { payload, .. } => to.push_back(payload),
                Effect::Event(event) => events.push(event),
            }
        }
    };

    let devices = [one.device().did(), other.device().did()];
    let [from_one, from_other] = effects;
    route(&mut queues[1], from_one);
    route(&mut queues[0], from_other);

    loop {
        let to_one = queues[0].pop_front();
        let to_other = queues[1].pop_front();
        if to_one.is_none() && to_other.is_none() {
            // Advance the clock past the wait for acknowledgements.
            let now = CLOCK_MS.fetch_add(10_000, Ordering::Relaxed);
            let effects = [one.tick(now), other.tick(now)];
            if effects.iter().all(Vec::is_empty) {
                break;
            }
            let [from_one, from_other] = effects;
            route(&mut queues[1], from_one);
            route(&mut queues[0], from_other);
        }

        if let Some(payload) = to_one {
            let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
            route(&mut queues[1], one.on_message(devices[1], payload).unwrap());
        }
        if let Some(payload) = to_other {
            let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
            route(
                &mut queues[0],
                other.on_message(devices[0], payload).unwrap(),
            );
        }
    }

    events
}

/// Returns the sorted texts of the readable notes that stand.
pub(crate) fn notes(replica: &Replica) -> Vec<String> {
    let records = replica.records(Some(NOTES)).into_iter();
    let mut texts: Vec<String> = records
        .filter_map(|record| match record.body {
            OpenedBody::Body(Value::String(text)) => Some(text.as_str().unwrap().to_owned()),
            _ => None,
        })
        .collect();
    texts.sort();
    texts
}

/// Counts the notes that stand but cannot be decrypted.
pub(crate) fn unreadable_count(replica: &Replica) -> usize {
    let records = replica.records(Some(NOTES)).into_iter();
    records
        .filter(|record| record.body == OpenedBody::Unreadable)
        .count()
}

/// Returns the founder's replica and that of a second account with the editor role.
pub(crate) fn founder_and_editor(visibility: Visibility) -> [Replica; 2] {
    let space = found_space(visibility);
    let mut founder = device(&space, 1, 11);
    let mut editor = device(&space, 2, 12);
    apply_change(&mut founder, access::assign(&account_id(&editor), "editor"));
    sync_pair(&mut founder, &mut editor);
    [founder, editor]
}
