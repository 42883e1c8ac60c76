//! The app never counts a write as kept that has reached the host and is not stored, and its
//! downloads finish beside such a write.

use engine::{EngineConfig, Millis, StorageGrant};
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space, text, version_id};
use testkit::sync_client::{CopyKind, HEARTBEAT};

use crate::support::client::Client;
use crate::support::host::Host;

const WRITER: u64 = 1;
const DEVICE: u64 = 2;
const COLLECTIONS: [&str; 5] = ["app.a", "app.b", "app.c", "app.d", "app.e"];

/// What becomes of the device's write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Stored,
    Discarded,
    Invalid,
    Waiting,
}

struct Fixture {
    host: Host,
    records: Vec<Object>,
    device: VersionSigner,
}

impl Fixture {
    /// A host with `count` records in each of `collections`.
    fn new(collections: &[&str], count: usize, has_subscriptions: bool) -> Fixture {
        let space = space(&[&key(WRITER), &key(DEVICE)], &[]);
        let mut host = Host::new(key(900).did(), &space);
        if has_subscriptions {
            host.restart_expecting_discards(EngineConfig::default());
        }

        let mut writer = VersionSigner::new(key(WRITER), &space);
        host.join(WRITER, writer.did);
        let mut records = Vec::new();
        for collection in collections {
            for number in 0..count {
                records.push(writer.write(&Draft {
                    collection,
                    ..Draft::first(&format!("{collection}{number}"), "one")
                }));
            }
        }
        for batch in records.chunks(200) {
            host.receive_versions(WRITER, batch);
            while host.step() {}
        }

        Fixture {
            host,
            records,
            device: VersionSigner::new(key(DEVICE), &space),
        }
    }

    fn sign(&mut self, collection: &str, fate: Fate) -> Object {
        let draft = Draft {
            collection,
            ..Draft::first(collection, "own")
        };
        match fate {
            Fate::Stored => self.device.write(&draft),
            Fate::Discarded => {
                self.host.room = StorageGrant::CHANGES;
                self.device.write(&draft)
            }
            Fate::Invalid => {
                let mut version = self.device.write(&draft);
                version.insert("signature", text(&self.records[0], "signature"));
                version
            }
            Fate::Waiting => self
                .device
                .write_with_seen(&draft, &[ContentId::of(b"missing")]),
        }
    }

    /// Asserts that the client has all records, that exactly the unstored `writes` are pending, and
    /// that nothing but heartbeats is exchanged.
    #[track_caller]
    fn assert_settles(&mut self, client: &mut Client, writes: &[Object], case: &str) {
        client.step_millis = 50;
        client.run(&mut self.host, 4 * HEARTBEAT);
        assert!(
            self.records.iter().all(|record| client.has(record)),
            "{case}"
        );
        for id in writes.iter().map(version_id) {
            let is_stored = self.host.rows.versions.contains_key(&id);
            assert_eq!(client.pending().contains(&id), !is_stored, "{case}");
        }

        let before = client.counters().messages_received;
        client.run(&mut self.host, HEARTBEAT);
        let messages = client.counters().messages_received - before;
        assert!(
            messages <= 2 + 6 * writes.len(),
            "{messages} messages, {case}"
        );
    }
}

#[test]
fn a_slow_write_during_a_first_download_stays_pending_if_it_is_discarded() {
    for kind in CopyKind::ALL {
        for steps in 2..8 {
            let mut fixture = Fixture::new(&COLLECTIONS[..1], 3, true);
            let mut client = Client::connect(&mut fixture.host, DEVICE, true);
            client.set_copy(kind, &COLLECTIONS);
            client.push_millis = 2_000;
            client.run(&mut fixture.host, steps * client.step_millis);

            let write = fixture.sign(COLLECTIONS[0], Fate::Discarded);
            client.write(&write);
            fixture.assert_settles(&mut client, &[write], &format!("{kind:?}, {steps} steps"));
            assert_eq!(client.pending().len(), 1);
        }
    }
}

fn check_seed(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let fates = [Fate::Stored, Fate::Discarded, Fate::Invalid, Fate::Waiting];
    let fate = *fates.choose(&mut rng).unwrap();
    let kind = *CopyKind::ALL.choose(&mut rng).unwrap();
    let has_subscriptions = fate == Fate::Discarded || rng.random_bool(0.3);
    let initiates = rng.random_bool(0.8);
    let collections = &COLLECTIONS[..rng.random_range(1..=COLLECTIONS.len())];
    let known = rng.random_range(0..2);
    let delay: Millis = 10 * rng.random_range(1..12);
    let case = format!("seed {seed}: {fate:?}, {kind:?}, subscriptions: {has_subscriptions}");

    let mut fixture = Fixture::new(collections, 3, has_subscriptions);
    let mut client = Client::connect(&mut fixture.host, DEVICE, initiates);
    client.set_copy(kind, collections);
    for records in fixture.records.chunks(3) {
        records[..known]
            .iter()
            .for_each(|record| client.store(record));
    }
    client.run(&mut fixture.host, delay);

    // No host can stop an answer that it has already sent from confirming a write.
    client.receive_all(&mut fixture.host);
    let writes: Vec<_> = collections
        .iter()
        .map(|name| fixture.sign(name, fate))
        .collect();
    writes.iter().for_each(|write| client.write(write));
    client.send_all(&mut fixture.host);

    fixture.assert_settles(&mut client, &writes, &case);
    assert_eq!(client.pending().is_empty(), fate == Fate::Stored, "{case}");
}

#[test]
fn a_write_at_any_moment_of_a_download_is_confirmed_only_if_it_is_stored() {
    (0..24).for_each(check_seed);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_write_is_confirmed_only_if_it_is_stored_for_many_seeds() {
    (24..400).for_each(check_seed);
}

#[test]
#[ignore = "slow: ./test core"]
fn an_unstored_write_withholds_only_the_last_id_of_its_own_collection() {
    for fate in [Fate::Stored, Fate::Invalid, Fate::Waiting] {
        let mut fixture = Fixture::new(&COLLECTIONS[..2], 900, false);
        let mut client = Client::connect(&mut fixture.host, DEVICE, true);
        client.run(&mut fixture.host, 30);
        let write = fixture.sign(COLLECTIONS[0], fate);
        client.write(&write);
        client.run(&mut fixture.host, 400);

        assert!(
            fixture.records.iter().all(|record| client.has(record)),
            "{fate:?}"
        );
        let counters = client.counters();
        let withheld = usize::from(fate != Fate::Stored);
        assert_eq!(
            (counters.answers_received, counters.duplicates),
            (10 - withheld, 0)
        );
        assert_eq!(client.pending().len(), withheld);
    }
}

#[test]
fn a_withheld_id_is_released_when_the_dependency_arrives_from_another_peer() {
    let mut fixture = Fixture::new(&COLLECTIONS[..1], 1, false);
    let mut client = Client::connect(&mut fixture.host, DEVICE, true);
    client.run(&mut fixture.host, 1_000);

    let first = fixture.sign(COLLECTIONS[0], Fate::Stored);
    client.write(&fixture.device.write(&Draft::after(&first, Some("two"))));
    client.want(COLLECTIONS[0], &[version_id(&fixture.records[0])]);
    let answers = client.counters().answers_received;
    client.run(&mut fixture.host, 1_000);
    assert_eq!(
        (client.pending().len(), client.counters().answers_received),
        (1, answers)
    );

    fixture.host.push(WRITER, &first);
    client.run(&mut fixture.host, 1_000);
    assert_eq!(
        (client.pending().len(), client.counters().answers_received),
        (0, answers + 1)
    );
}
