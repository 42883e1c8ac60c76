//! Tests of two sync state machines connected in memory.

mod collections;
mod files;
mod limits;
mod window;

use std::assert_matches;
use std::collections::VecDeque;

use super::*;
use crate::model::identity::randomness::SeededRandomness;
use crate::model::identity::{Account, Device};
use crate::model::space::{OpenedBody, Space, Visibility};
use crate::replica::{Edit, Record, Replica, Write};
use clock::UnixTime;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, from_slice};
use minca_sync::message::RequestId;
use proptest::prelude::*;

const NOTES: &str = "app.note";

fn at(second: u64) -> UnixTime {
    UnixTime::from_milliseconds((1_790_424_000 + second) * 1000)
}

fn account() -> Account {
    Account::from_seed([5; 16])
}

fn space(visibility: Visibility) -> Space {
    let founder = account().did().to_string();
    Space::found(
        "Notes",
        visibility,
        &founder,
        at(0),
        &mut SeededRandomness::new(1),
    )
    .unwrap()
}

/// Two devices of one account in one space; the first's DID sorts first.
fn two_devices(visibility: Visibility) -> [Replica; 2] {
    let space = space(visibility);
    let mut randomness = SeededRandomness::new(2);
    let mut devices: Vec<Device> = (0..2)
        .map(|_| account().new_device(&mut randomness).unwrap())
        .collect();
    devices.sort_by_key(Device::did);
    let mut number = 10;
    let mut replica = |device: Device| {
        number += 1;
        let randomness = Box::new(SeededRandomness::new(number));
        Replica::new(space.clone(), device, LocalStore::in_memory(), randomness)
    };
    let second = devices.pop().unwrap();
    [replica(devices.pop().unwrap()), replica(second)]
}

fn text(text: impl Into<String>) -> Value {
    Object::from([("text", Value::from(text.into()))]).into()
}

/// An ordered, bidirectional in-memory link between two replicas.
struct TestLink {
    inbox: [VecDeque<Vec<u8>>; 2],
    events: Vec<Event>,
    delivered: Vec<(usize, String)>,
}

impl TestLink {
    fn connect(pair: &mut [Replica; 2]) -> TestLink {
        let mut link = TestLink {
            inbox: Default::default(),
            events: Vec::new(),
            delivered: Vec::new(),
        };
        let dids = [pair[0].device().did(), pair[1].device().did()];
        for side in 0..2 {
            let effects = pair[side].on_connected(dids[1 - side]);
            link.apply_effects(side, effects);
        }
        link
    }

    fn apply_effects(&mut self, from: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Send { payload, .. } => self.inbox[1 - from].push_back(payload),
                Effect::Event(event) => self.events.push(event),
            }
        }
    }

    /// Delivers the next message to `side`, falling back to file data. Returns whether there was
    /// one.
    fn deliver(&mut self, pair: &mut [Replica; 2], side: usize) -> bool {
        if self.inbox[side].is_empty() {
            let to = pair[side].device().did();
            self.inbox[side].extend(pair[1 - side].sync_mut().next_file_message(to));
        }
        let Some(payload) = self.inbox[side].pop_front() else {
            return false;
        };
        let from = pair[1 - side].device().did();
        let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
        let kind = payload
            .as_object()
            .unwrap()
            .get("type")
            .unwrap()
            .as_str()
            .unwrap()
            .to_owned();
        self.delivered.push((side, kind));
        let effects = pair[side].on_message(from, payload).unwrap();
        self.apply_effects(side, effects);
        true
    }

    fn run(&mut self, pair: &mut [Replica; 2]) {
        loop {
            let first = self.deliver(pair, 0);
            if !self.deliver(pair, 1) && !first {
                return;
            }
        }
    }

    fn count(&self, kind: &str) -> usize {
        self.delivered
            .iter()
            .filter(|(_, delivered)| delivered == kind)
            .count()
    }
}

fn receive(replica: &mut Replica, from: Did, write: impl FnOnce(&mut Vec<u8>)) -> Vec<Effect> {
    let mut payload = Vec::new();
    write(&mut payload);
    let payload = from_slice(&payload, MAX_MESSAGE_DEPTH).unwrap();
    replica.on_message(from, payload).unwrap()
}

fn sums(replica: &Replica) -> Vec<(String, [u8; 16])> {
    replica
        .store()
        .sums()
        .map(|(name, sum)| (name.to_owned(), sum.fingerprint()))
        .collect()
}

fn sync_status(pair: &[Replica; 2], side: usize) -> SyncStatus {
    pair[side].sync().status(&pair[1 - side].device().did())
}

/// Asserts that both replicas have the same data and know it.
fn assert_level(pair: &[Replica; 2]) {
    assert_eq!(sums(&pair[0]), sums(&pair[1]));
    assert_eq!(pair[0].records(None), pair[1].records(None));
    for side in 0..2 {
        assert_eq!(sync_status(pair, side), SyncStatus::Level);
        assert_eq!(pair[side].store().confirmations().unconfirmed(), []);
    }
}

/// Writes 500 records, then edits a third and deletes a tenth of them.
fn populate(writer: &mut Replica) {
    let keys: Vec<String> = (0..500)
        .map(|number| {
            let version = writer.create(NOTES, text(format!("note {number}")), at(number / 7));
            version.unwrap().key().to_owned()
        })
        .collect();
    for key in keys.iter().step_by(3) {
        writer.edit(key, text("edited"), at(100)).unwrap();
    }
    for key in keys.iter().step_by(10) {
        writer.delete(key, at(101)).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn late_joiner_receives_everything_in_either_did_order() {
    for visibility in [Visibility::Public, Visibility::Private] {
        for writer in 0..2 {
            let mut pair = two_devices(visibility);
            populate(&mut pair[writer]);
            let mut link = TestLink::connect(&mut pair);
            link.run(&mut pair);
            assert_level(&pair);
            let joiner = &pair[1 - writer];
            assert_eq!(joiner.records(Some(NOTES)).len(), 450);
            assert_eq!(joiner.store().len(), 500 + 167 + 50);
            let is_unreadable = |record: &crate::replica::Record| !matches!(&record.body, OpenedBody::Body(body) if body.as_object().is_some());
            assert!(!joiner.records(None).iter().any(is_unreadable));
            assert!(
                !link
                    .events
                    .iter()
                    .any(|event| matches!(event, Event::Refused { .. }))
            );
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn only_the_lower_did_initiates() {
    for writer in 0..2 {
        let mut pair = two_devices(Visibility::Public);
        populate(&mut pair[writer]);
        let mut link = TestLink::connect(&mut pair);
        link.run(&mut pair);
        let delivered_to = |side, kind: &str| {
            link.delivered
                .iter()
                .filter(|(s, k)| *s == side && k == kind)
                .count()
        };
        assert!(delivered_to(1, "reconcile") > 0);
        assert_eq!(delivered_to(0, "reconcile"), 0);
        assert_eq!(delivered_to(0, "reconciled"), delivered_to(1, "reconcile"));
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn concurrent_changes_converge() {
    let mut pair = two_devices(Visibility::Public);
    populate(&mut pair[0]);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let keys: Vec<String> = pair[0]
        .records(None)
        .into_iter()
        .map(|record| record.key)
        .collect();
    for (index, key) in keys.iter().enumerate().take(60) {
        let side = index % 2;
        pair[side]
            .edit(key, text("from one side"), at(200))
            .unwrap();
        if index % 5 == 0 {
            pair[1 - side].delete(key, at(201)).unwrap();
        }
    }
    pair[1]
        .create("app.other", text("a new collection"), at(202))
        .unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    assert_level(&pair);
    assert_eq!(pair[0].records(Some("app.other")).len(), 1);
}

#[test]
#[ignore = "slow: ./test core"]
fn level_peers_exchange_only_hellos() {
    let mut pair = two_devices(Visibility::Public);
    populate(&mut pair[0]);
    TestLink::connect(&mut pair).run(&mut pair);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let kinds: Vec<&str> = link
        .delivered
        .iter()
        .map(|(_, kind)| kind.as_str())
        .collect();
    assert_eq!(kinds, ["hello", "hello"]);
    assert_level(&pair);
}

/// The second hello to the initiator is the reply of 05 §6.2 step 6, which the diagram omits.
#[test]
fn exchange_follows_the_sequence_of_section_6_6() {
    let mut pair = two_devices(Visibility::Public);
    for replica in &mut pair {
        replica.create(NOTES, text("only here"), at(1)).unwrap();
    }
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let received = |side| {
        let messages = link.delivered.iter().filter(|(to, _)| *to == side);
        messages.map(|(_, kind)| kind.as_str()).collect::<Vec<_>>()
    };
    assert_eq!(
        received(1),
        ["hello", "reconcile", "versions", "want", "stored", "hello"]
    );
    assert_eq!(
        received(0),
        ["hello", "hello", "reconciled", "stored", "versions"]
    );
    assert_level(&pair);
}

#[test]
fn write_is_pushed_and_acknowledged_immediately() {
    let mut pair = two_devices(Visibility::Private);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let version = pair[0].create(NOTES, text("hello"), at(1)).unwrap();
    let effects = pair[0].push(&version);
    link.apply_effects(0, effects);
    assert_eq!(sync_status(&pair, 0), SyncStatus::Unacknowledged(1));
    link.run(&mut pair);
    assert_eq!((link.count("push-update"), link.count("stored")), (1, 1));
    assert!(
        pair[0]
            .store()
            .confirmations()
            .is_stored_by(&version.id(), &pair[1].device().did())
    );
    assert_level(&pair);
}

#[test]
fn out_of_order_edit_is_pending_until_its_first_version_arrives() {
    let mut pair = two_devices(Visibility::Public);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let first = pair[0].create(NOTES, text("one"), at(1)).unwrap();
    let second = pair[0].edit(first.key(), text("two"), at(2)).unwrap();
    let effects = pair[0].push(&second);
    link.apply_effects(0, effects);
    assert!(link.deliver(&mut pair, 1));
    assert_eq!(pair[1].sync().pending_count(), 1);
    assert!(!pair[1].store().contains(&second.id()));
    // The first version is requested immediately, and unblocks the second.
    link.run(&mut pair);
    assert_eq!((link.count("want"), pair[1].sync().pending_count()), (1, 0));
    assert_level(&pair);
}

#[test]
fn tampered_copy_is_refused_and_the_original_is_still_accepted() {
    let mut pair = two_devices(Visibility::Public);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let version = pair[0].create(NOTES, text("true"), at(1)).unwrap();
    let mut tampered = version.object().clone();
    tampered.insert("body", text("false"));
    let mut payload = Vec::new();
    write_push_update(&mut payload, &tampered.canonical());
    link.inbox[1].push_back(payload);
    link.deliver(&mut pair, 1);
    assert_matches!(link.events.last(), Some(Event::Refused { id: Some(id), .. }) if *id == version.id());
    assert!(!pair[1].store().contains(&version.id()));

    let effects = pair[0].push(&version);
    link.apply_effects(0, effects);
    link.run(&mut pair);
    assert_level(&pair);
}

#[test]
fn a_version_of_another_space_is_refused() {
    let mut pair = two_devices(Visibility::Public);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let mut other_space = two_devices(Visibility::Private);
    let version = other_space[0]
        .create(NOTES, text("elsewhere"), at(1))
        .unwrap();
    let mut payload = Vec::new();
    write_push_update(&mut payload, &version.canonical());
    link.inbox[1].push_back(payload);
    link.run(&mut pair);
    assert_eq!(link.count("stored"), 0);
    assert!(pair[1].store().is_empty());
}

#[test]
#[ignore = "slow: ./test core"]
fn unanswered_session_times_out() {
    let mut pair = two_devices(Visibility::Public);
    populate(&mut pair[1]);
    let mut link = TestLink::connect(&mut pair);
    // The initiator's first round is lost.
    while !link.inbox[1]
        .iter()
        .any(|payload| payload.windows(11).any(|w| w == b"\"reconcile\""))
    {
        assert!(link.deliver(&mut pair, 0));
    }
    link.inbox[1].clear();
    pair[0].tick(29_999);
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);
    let effects = pair[0].tick(30_000);
    assert!(
        effects
            .iter()
            .any(|e| matches!(e, Effect::Event(Event::Aborted { .. })))
    );
    // The next hello restarts the session.
    let from = pair[0].device().did();
    let effects = pair[1].send_hello(from);
    link.apply_effects(1, effects);
    link.run(&mut pair);
    assert_level(&pair);
}

#[test]
fn a_request_that_times_out_does_not_make_the_peers_level() {
    for kind in ["\"reconcile\"", "\"want\""] {
        let mut pair = two_devices(Visibility::Public);
        let note = Write::new(NOTES, None, Some(text("only on the peer")));
        pair[1].write(note, at(1)).unwrap();
        let mut link = TestLink::connect(&mut pair);
        let is_lost = |payload: &Vec<u8>| String::from_utf8_lossy(payload).contains(kind);
        while !link.inbox[1].iter().any(is_lost) {
            assert!(link.deliver(&mut pair, 0) || link.deliver(&mut pair, 1));
        }
        link.inbox[1].clear();
        pair[0].tick(30_000);
        assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress, "{kind}");

        let effects = pair[0].send_hello(pair[1].device().did());
        link.apply_effects(0, effects);
        link.run(&mut pair);
        assert_level(&pair);
    }
}

#[test]
fn a_late_not_held_does_not_make_the_peers_level() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    pair[0].create(NOTES, text("in transit"), at(1)).unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.deliver(&mut pair, 0);
    let round = from_slice(&link.inbox[1].pop_back().unwrap(), MAX_MESSAGE_DEPTH).unwrap();
    let Ok(Message::Reconcile(round)) = Message::from_json(round) else {
        panic!("expected a reconcile");
    };

    pair[0].tick(20_000);
    pair[0].sync_mut().note_busy(host);
    pair[0].tick(31_000);
    let effects = receive(&mut pair[0], host, |out| {
        minca_sync::message::write_not_held(out, round.id);
    });
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);

    link.apply_effects(0, effects);
    link.run(&mut pair);
    assert_level(&pair);
}

/// Connects two devices, and has the second request a version of the first instead of answering its
/// session. Returns the session's id and the version's id.
fn reverse_session(pair: &mut [Replica; 2]) -> (RequestId, ContentId) {
    let host = pair[1].device().did();
    let id = pair[0].create(NOTES, text("wanted"), at(1)).unwrap().id();
    let mut link = TestLink::connect(pair);
    link.deliver(pair, 0);
    let Message::Reconcile(round) = files::parse(&link.inbox[1].pop_back().unwrap()) else {
        panic!("expected a reconcile");
    };

    let effects = receive(&mut pair[0], host, |out| {
        minca_sync::message::write_want(out, 9.into(), &[id]);
    });
    assert!(!effects.is_empty());
    (round.id, id)
}

#[test]
fn a_not_held_is_inconclusive_while_a_requested_version_is_in_transit() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    let (session, _) = reverse_session(&mut pair);

    receive(&mut pair[0], host, |out| {
        minca_sync::message::write_not_held(out, session);
    });

    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);
}

/// Has the second device store a write of the first, and loses the acknowledgement.
fn lose_acknowledgement(pair: &mut [Replica; 2]) -> ContentId {
    let mut link = TestLink::connect(pair);
    link.run(pair);

    let version = pair[0].create(NOTES, text("stored"), at(1)).unwrap();
    let effects = pair[0].push(&version);
    link.apply_effects(0, effects);
    link.deliver(pair, 1);
    assert!(pair[1].store().contains(&version.id()));
    assert_eq!(pair[0].unconfirmed_writes(), [version.id()]);
    version.id()
}

#[test]
fn a_not_held_is_inconclusive_while_a_write_is_unconfirmed() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    lose_acknowledgement(&mut pair);
    pair[1].create(NOTES, text("other"), at(2)).unwrap();
    let mut link = TestLink::connect(&mut pair);
    link.deliver(&mut pair, 0);
    let Message::Reconcile(round) = files::parse(&link.inbox[1].pop_back().unwrap()) else {
        panic!("expected a reconcile");
    };

    let effects = receive(&mut pair[0], host, |out| {
        minca_sync::message::write_not_held(out, round.id);
    });
    assert_eq!(sync_status(&pair, 0), SyncStatus::InProgress);

    link.apply_effects(0, effects);
    link.run(&mut pair);
    assert_level(&pair);
}

#[test]
fn a_hello_that_lacks_only_a_later_write_confirms_the_earlier_ones() {
    let mut pair = two_devices(Visibility::Public);
    lose_acknowledgement(&mut pair);
    let mut link = TestLink::connect(&mut pair);
    let later = pair[0].create(NOTES, text("later"), at(2)).unwrap();
    pair[0].push(&later);

    link.deliver(&mut pair, 0);

    assert_eq!(pair[0].unconfirmed_writes(), [later.id()]);
}

#[test]
fn the_acknowledgement_of_a_requested_version_is_a_gain() {
    let mut pair = two_devices(Visibility::Public);
    let host = pair[1].device().did();
    let (_, id) = reverse_session(&mut pair);
    let acknowledge = |device: &mut Replica| {
        receive(device, host, |out| {
            minca_sync::message::write_stored(out, &[id]);
        });
        GainHistory::default().add(std::mem::take(device.sync_mut().gains_mut()))
    };
    assert!(acknowledge(&mut pair[0]));

    // The version is confirmed now, so only its transmission on a new connection can count.
    assert!(!acknowledge(&mut pair[0]));
    pair[0].on_connected(host);
    receive(&mut pair[0], host, |out| {
        minca_sync::message::write_want(out, 10.into(), &[id]);
    });
    assert!(acknowledge(&mut pair[0]));
}

#[test]
fn a_late_answer_to_a_want_is_accepted() {
    let mut pair = two_devices(Visibility::Public);
    let version = pair[1].create(NOTES, text("late"), at(1)).unwrap();
    let mut link = TestLink::connect(&mut pair);
    while link.count("want") == 0 {
        assert!(link.deliver(&mut pair, 1) || link.deliver(&mut pair, 0));
    }

    pair[0].tick(30_000);
    while link.deliver(&mut pair, 0) {}
    assert!(pair[0].store().contains(&version.id()));
}

#[test]
fn partial_replica_syncs_its_collections_and_system_collections() {
    let [full, _] = two_devices(Visibility::Public);
    let device = account()
        .new_device(&mut SeededRandomness::new(77))
        .unwrap();
    let holds = Holds::Only([Box::from("app.held")].into());
    let randomness = Box::new(SeededRandomness::new(78));
    let space = full.space().clone();
    let partial = Replica::with_holds(space, device, LocalStore::in_memory(), randomness, holds);
    let mut pair = [full, partial];
    for collection in ["app.held", "app.other", "sys.profile"] {
        pair[0].create(collection, text(collection), at(1)).unwrap();
    }
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let synced: Vec<String> = sums(&pair[1]).into_iter().map(|(name, _)| name).collect();
    assert_eq!(synced, ["app.held", "sys.profile"]);
    // Writes to other collections are not pushed to it.
    let version = pair[0].create("app.other", text("more"), at(2)).unwrap();
    assert_eq!(pair[0].push(&version), []);
}

#[test]
fn device_restored_from_a_backup_must_rotate_its_key() {
    let mut pair = two_devices(Visibility::Public);
    let mut link = TestLink::connect(&mut pair);
    link.run(&mut pair);
    let version = pair[0]
        .create(NOTES, text("before the restore"), at(1))
        .unwrap();
    let effects = pair[0].push(&version);
    link.apply_effects(0, effects);
    link.run(&mut pair);

    // Restore the device with the same key and its earlier, empty store.
    let space = pair[0].space().clone();
    let device = pair[0].device().clone();
    let randomness = Box::new(SeededRandomness::new(90));
    pair[0] = Replica::new(space, device, LocalStore::in_memory(), randomness);
    TestLink::connect(&mut pair).run(&mut pair);
    assert!(pair[0].needs_key_rotation());
    // The condition is still detected after a restart.
    let space = pair[0].space().clone();
    let device = pair[0].device().clone();
    let mut store = LocalStore::in_memory();
    for version in pair[0].store().current_versions() {
        store.stage((*version).clone(), false);
    }
    let randomness = Box::new(SeededRandomness::new(91));
    pair[0] = Replica::new(space, device, store, randomness);
    assert!(pair[0].needs_key_rotation());
    assert!(pair[0].create(NOTES, text("would fork"), at(2)).is_err());
    let old = pair[0].device().did();
    pair[0].rotate_device_key().unwrap();
    let version = pair[0]
        .create(NOTES, text("under a fresh key"), at(2))
        .unwrap();
    assert_ne!(version.author().as_str(), Some(old.to_string().as_str()));
    assert_eq!(version.log().n, 0);
}

#[test]
fn definitions_access_records_and_history_are_written_with_retain() {
    let [mut writer, _] = two_devices(Visibility::Private);
    let definition = Object::from([
        ("name", Value::from("app.kept")),
        ("version", Value::from(1u32)),
        ("schema", Object::new().into()),
        ("history", Value::from("all")),
    ]);
    let write = |collection: &str, key: &str, body: Value| Write {
        collection: collection.to_owned(),
        key: Some(key.to_owned()),
        body: Some(body),
        ..Write::default()
    };
    let before = writer.create("app.kept", text("not yet"), at(1)).unwrap();
    assert!(!before.retain());
    let defined = writer.write(
        write("sys.collection", "collection:app.kept", definition.into()),
        at(2),
    );
    assert!(defined.unwrap().retain());
    assert!(
        writer
            .create("app.kept", text("kept"), at(3))
            .unwrap()
            .retain()
    );
    assert!(writer.delete(before.key(), at(4)).unwrap().retain());
}

#[test]
fn failed_disk_write_stops_writing_ingesting_and_serving() {
    let [full, _] = two_devices(Visibility::Public);
    let mut store = LocalStore::in_memory();
    store.close();
    let device = account()
        .new_device(&mut SeededRandomness::new(77))
        .unwrap();
    let space = full.space().clone();
    let peer = full.device().did();
    let randomness = Box::new(SeededRandomness::new(78));
    let mut broken = Replica::new(space, device, store, randomness);
    broken.on_connected(peer);
    assert!(broken.create(NOTES, text("lost"), at(1)).is_err());
    assert_eq!(broken.records(None), []);
    let id = ContentId::of(b"any version");
    let want = format!(r#"{{"v":9,"type":"want","id":1,"ids":["{id}"]}}"#);
    let want = from_slice(want.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
    assert!(broken.on_message(peer, want).is_err());
}

#[test]
fn seen_lists_the_heads_and_is_omitted_when_empty() {
    let [mut writer, _] = two_devices(Visibility::Public);
    let head = ContentId::of(b"head");
    let mut seen = |seen| {
        let write = Write {
            collection: NOTES.to_owned(),
            body: Some(text("x")),
            seen,
            ..Write::default()
        };
        let seen = writer.drafter().draft(write, at(1)).unwrap();
        let version = seen.sign(account().root_key());
        let version = Version::from_json(version.into()).unwrap();
        (version.seen().to_vec(), version.member("seen").is_some())
    };
    assert_eq!(seen(Some(vec![head])), (vec![head], true));
    assert_eq!(seen(Some(vec![])), (vec![], false));
    let space = space(Visibility::Public).id();
    assert_eq!(seen(None), (vec![space], true));
}

/// One step of a randomized two-device scenario.
#[derive(Clone, Debug)]
enum Step {
    Create(usize),
    Edit(usize, prop::sample::Index),
    Delete(usize, prop::sample::Index),
    Deliver(usize, u8),
    Reconnect,
    Hello(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let side = || 0usize..2;
    let step = prop_oneof![
        3 => side().prop_map(Step::Create),
        3 => (side(), any::<prop::sample::Index>()).prop_map(|(s, i)| Step::Edit(s, i)),
        2 => (side(), any::<prop::sample::Index>()).prop_map(|(s, i)| Step::Delete(s, i)),
        6 => (side(), 1u8..12).prop_map(|(s, n)| Step::Deliver(s, n)),
        1 => Just(Step::Reconnect),
        1 => side().prop_map(Step::Hello),
    ];
    proptest::collection::vec(step, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    #[ignore = "slow: ./test core"]
    fn replicas_converge_after_any_writes_and_message_loss(steps in steps()) {
        let mut pair = two_devices(Visibility::Private);
        let mut link = TestLink::connect(&mut pair);
        let mut second = 0;

        for step in steps {
            second += 1;
            let mut written = None;
            match step {
                Step::Create(side) => {
                    written = Some((side, pair[side].create(NOTES, text("new"), at(second)).unwrap()));
                }
                Step::Edit(side, index) | Step::Delete(side, index) => {
                    let records = pair[side].records(None);
                    if records.is_empty() {
                        continue;
                    }
                    let Record { key, body, .. } = index.get(&records);
                    let version = match step {
                        // A stub can arrive before its successor, and hides the links that an edit
                        // keeps.
                        Step::Edit(..) if *body == OpenedBody::Stub => {
                            pair[side].edit(key, Edit::new().body(text("edited")).links([]), at(second))
                        }
                        Step::Edit(..) => pair[side].edit(key, text("edited"), at(second)),
                        _ => pair[side].delete(key, at(second)),
                    };
                    written = Some((side, version.unwrap()));
                }
                Step::Deliver(side, count) => {
                    for _ in 0..count {
                        link.deliver(&mut pair, side);
                    }
                }
                Step::Reconnect => link = TestLink::connect(&mut pair),
                Step::Hello(side) => {
                    let peer = pair[1 - side].device().did();
                    let effects = pair[side].send_hello(peer);
                    link.apply_effects(side, effects);
                }
            }

            if let Some((side, version)) = written {
                let effects = pair[side].push(&version);
                link.apply_effects(side, effects);
            }
        }

        link.run(&mut pair);
        let mut link = TestLink::connect(&mut pair);
        link.run(&mut pair);

        assert_level(&pair);
        let was_refused = |event: &Event| matches!(event, Event::Refused { .. });
        prop_assert!(!link.events.iter().any(was_refused));
    }
}

#[test]
fn device_cannot_create_a_record_at_an_unowned_key() {
    let [mut writer, _] = two_devices(Visibility::Public);
    let written = writer.write_if_changed("app.note", "unowned", Some(text("a")), at(1));
    assert_matches!(written, Err(crate::replica::WriteError::Key(_)));
}
