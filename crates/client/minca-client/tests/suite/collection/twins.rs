//! Tests of the keys that two sync versions derive for one record.

use futures::FutureExt;
use minca_client::advanced::replica::Replica;
use minca_client::{
    Change, Client, Collection, Event, LossCause, Record, RestoreRisk, Version, Visibility, Write,
    to_body,
};
use minca_record::json::{Object, Value};
use minca_record::protocol::Protocol;
use minca_sync::message::SYNC_VERSION;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{NOTES, Note, SharedFolder, note, open};
use crate::support::folders::exchange;
use crate::support::replicas::{
    account_id, at, define_notes, definition, device, found_space, json, sync_pair,
};

const EARLIER: Protocol = Protocol::ALL[0];

/// Returns the earlier version's twin of a derived key.
fn earlier_key(key: &str, account: &str) -> String {
    let (prefix, name) = key.split_once('.').unwrap();
    if prefix.starts_with("one:") {
        EARLIER.shared_key(NOTES, name)
    } else {
        EARLIER.owned_key(account, NOTES, name)
    }
}

/// Writes at exactly `key`, as a device of an earlier release does.
fn write_at(notes: &Collection<Note>, key: &str, count: i64) {
    let body = to_body(&note(count)).unwrap();
    let write = Write::new(NOTES, Some(key.to_owned()), Some(body));
    notes.space().write(write).unwrap();
}

fn listed(notes: &Collection<Note>) -> Vec<(String, i64)> {
    let items = notes.query().fetch().unwrap().items.into_iter();
    items.map(|item| (item.key, item.value.count)).collect()
}

/// Returns the earlier and the latest key of one name.
fn named_keys(folder: &SharedFolder, notes: &Collection<Note>) -> (String, String) {
    let latest = notes.own_key("theme").unwrap();
    let account = folder.account.did().to_string();
    assert!(latest.starts_with(&Protocol::LATEST.owner_part(&account, NOTES)));
    (earlier_key(&latest, &account), latest)
}

/// The laptop creates the latest twin and edits it. The phone writes the earlier one more often.
fn diverge(
    folder: &SharedFolder,
    laptop: &Collection<Note>,
    phone: &Collection<Note>,
) -> (String, String) {
    let (earlier, latest) = named_keys(folder, laptop);
    for count in [1, 2] {
        laptop.put(&latest, &note(count)).unwrap();
    }
    for count in [5, 6, 7] {
        write_at(phone, &earlier, count);
    }
    (earlier, latest)
}

#[test]
fn a_key_that_was_derived_before_its_twin_arrived_reaches_that_twin() {
    let folder = SharedFolder::new();
    let [laptop, phone] = ["laptop", "phone"].map(|name| open(&folder, name));
    let (earlier, latest) = named_keys(&folder, &phone);
    write_at(&laptop, &earlier, 1);
    exchange(laptop.space(), phone.space());

    assert_eq!(phone.own_key("theme").unwrap(), earlier);
    let account = folder.account.did();
    assert_eq!(phone.key_of(&account, "theme").unwrap(), earlier);
    assert_eq!(phone.get(&latest).unwrap().unwrap().value, note(1));
    phone.upsert(&latest, |note| note.count += 1).unwrap();
    assert_eq!(listed(&phone), [(earlier.clone(), 2)]);

    // A deleted record keeps its key.
    assert!(phone.delete(&latest).unwrap());
    assert_eq!(phone.put(&latest, &note(3)).unwrap().key, earlier);
    assert_eq!(phone.space().record(&latest).unwrap(), None);
}

#[test]
fn a_stored_key_without_a_record_creates_the_latest_twin() {
    let folder = SharedFolder::new();
    let notes = open(&folder, "laptop");
    let (earlier, latest) = named_keys(&folder, &notes);
    assert_eq!(notes.put(&earlier, &note(1)).unwrap().key, latest);
    assert_eq!(notes.get(&earlier).unwrap().unwrap().value, note(1));
}

#[test]
fn one_per_writes_edit_an_earlier_record() {
    for part in ["@author", "count"] {
        let folder = SharedFolder::new();
        let [laptop, phone] = ["laptop", "phone"].map(|name| open(&folder, name));
        let rules = json(&format!(r#"{{"rules":{{"onePer":["{part}"]}}}}"#));
        let defined = definition(NOTES, rules.into_object().unwrap());
        laptop.space().define_collection(defined).unwrap();
        exchange(laptop.space(), phone.space());

        // The phone only supplies the key. Its record never reaches the laptop.
        let latest = phone.create(&note(1)).unwrap().key;
        let earlier = earlier_key(&latest, &folder.account.did().to_string());
        write_at(&laptop, &earlier, 1);
        assert_eq!(laptop.create(&note(1)).unwrap().key, earlier);
        let body = to_body(&note(1)).unwrap();
        let edit = laptop.space().create(NOTES, body).unwrap();
        assert_eq!((edit.key(), edit.seq()), (earlier.as_str(), 1));
    }
}

#[test]
fn the_loser_leaves_the_collection_and_is_a_lost_edit_of_its_writer() {
    let folder = SharedFolder::new();
    let laptop = open(&folder, "laptop");
    let client = Client::new(folder.open("phone"));
    let phone = client.space(laptop.space().id()).unwrap().collection(NOTES);
    let (earlier, latest) = diverge(&folder, &laptop, &phone);
    assert_eq!(listed(&phone), [(earlier.clone(), 7)]);
    let mut events = client.events();
    let mut changes = phone.changes();
    changes.next().now_or_never().unwrap();
    exchange(laptop.space(), phone.space());

    let mut unread = std::iter::from_fn(|| events.next().now_or_never()?);
    assert!(unread.any(|event| matches!(event, Event::EditsLost { .. })));
    let unread = std::iter::from_fn(|| changes.next().now_or_never()?);
    let changes: Vec<Change<Note>> = unread.map(Result::unwrap).collect();
    let winner = phone.get(&earlier).unwrap().unwrap();
    assert_eq!(changes.len(), 2);
    assert!(changes.contains(&Change::Deleted(earlier.clone())));
    assert!(changes.contains(&Change::Written(winner)));
    for notes in [&laptop, &phone] {
        assert_eq!(listed(notes), [(latest.clone(), 2)]);
        assert!(notes.space().record(&earlier).unwrap().is_some());
    }

    assert!(laptop.lost_edits().unwrap().is_empty());
    let [lost] = phone.lost_edits().unwrap().try_into().unwrap();
    assert_eq!(lost.cause(), LossCause::Conflict);
    assert_eq!(lost.risk(), Some(RestoreRisk::NewerWork));
    lost.restore().unwrap();
    assert_eq!(listed(&phone), [(latest.clone(), 7)]);
    assert_eq!(phone.space().replaced_edits().unwrap().len(), 1);
    phone.update(&earlier, |note| note.count += 1).unwrap();
    assert_eq!(listed(&phone), [(latest, 8)]);
    assert!(phone.lost_edits().unwrap().is_empty());
}

#[test]
fn a_delete_erases_the_loser_unless_it_is_an_undecided_lost_edit() {
    let folder = SharedFolder::new();
    let [laptop, phone] = ["laptop", "phone"].map(|name| open(&folder, name));
    let (earlier, latest) = diverge(&folder, &laptop, &phone);
    exchange(laptop.space(), phone.space());

    assert!(phone.delete(&latest).unwrap());
    assert!(listed(&phone).is_empty());
    let [lost] = phone.lost_edits().unwrap().try_into().unwrap();
    assert_eq!(lost.item().unwrap().unwrap().value, note(7));
    lost.dismiss().unwrap();

    phone.put(&earlier, &note(3)).unwrap();
    assert!(phone.delete(&earlier).unwrap());
    assert_eq!(phone.space().record(&earlier).unwrap(), None);
    assert!(phone.lost_edits().unwrap().is_empty());
}

/// Gives `replica` one version, as a live push from `sender`.
fn receive(replica: &mut Replica, sender: &Replica, version: &Version) {
    let message = Object::from([
        ("v", Value::from(SYNC_VERSION)),
        ("type", "push-update".into()),
        ("version", version.object().clone().into()),
    ]);
    let sender = sender.device().did();
    replica.on_message(sender, message.into()).unwrap();
}

#[test]
fn twins_converge_in_any_order_of_arrival() {
    for seed in 0..24 {
        let mut random = StdRng::seed_from_u64(seed);
        let visibility = [Visibility::Public, Visibility::Private][random.random_range(0..2)];
        let part = ["@author", "topic"][random.random_range(0..2)];
        let space = found_space(visibility);
        let [mut founder, mut old, mut new] = [1, 2, 3].map(|seed| device(&space, 1, seed));
        let rules = format!(r#"{{"rules":{{"onePer":["{part}"]}}}}"#);
        define_notes(&mut founder, &rules);
        sync_pair(&mut founder, &mut old);
        sync_pair(&mut founder, &mut new);

        let body = |step: u64| json(&format!(r#"{{"topic":"a","step":{step}}}"#));
        let first = new.create(NOTES, body(0), at(20)).unwrap();
        let keys = [
            earlier_key(first.key(), &account_id(&old)),
            first.key().to_owned(),
        ];
        let write = Write::new(NOTES, Some(keys[0].clone()), Some(body(seed + 100)));
        let mut versions = vec![first, old.write(write, at(20)).unwrap()];
        for step in 1..random.random_range(1..7) {
            let side = random.random_range(0..2);
            let body = random.random_bool(0.7).then(|| body(step));
            let write = Write::new(NOTES, Some(keys[side].clone()), body);
            let writer = if side == 0 { &mut old } else { &mut new };
            versions.push(writer.write(write, at(20 + step)).unwrap());
        }

        let by_rank = |version: &&Version| (std::cmp::Reverse(version.seq()), version.id());
        let latest_twin = versions.iter().filter(|version| version.key() == keys[1]);
        let winner = latest_twin.min_by_key(by_rank).unwrap().clone();
        let expected = Vec::from_iter((!winner.deleted()).then(|| winner.id()));
        let shown = |replica: &Replica| -> Vec<_> {
            let records: Vec<Record> = replica.records(Some(NOTES));
            records.iter().map(|record| record.id).collect()
        };

        let mut reader = device(&space, 1, 4);
        sync_pair(&mut founder, &mut reader);
        for replica in [&mut reader, &mut old, &mut new] {
            versions.shuffle(&mut random);
            replica.on_connected(founder.device().did());
            for version in &versions {
                receive(replica, &founder, version);
                if random.random_bool(0.5) {
                    assert!(shown(replica).len() <= 1, "seed {seed}");
                }
            }
            assert_eq!(shown(replica), expected, "seed {seed}");
        }

        let next = reader.create(NOTES, body(99), at(40)).unwrap();
        assert_eq!(next.prev(), Some(winner.id()), "seed {seed}");
        assert_eq!(shown(&reader), [next.id()], "seed {seed}");
    }
}
