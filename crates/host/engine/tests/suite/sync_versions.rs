//! The host stores the records of every sync version, and seldom repeats those that an app refuses.

use minca_record::json::Object;
use minca_record::protocol::Protocol;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::sync_client::{CopyKind, HEARTBEAT};

use crate::support::client::Client;
use crate::support::host::Host;

const RECORDS: usize = 20;
const MINUTE: u64 = 60_000;
/// Simulated time for the messages that follow a hello.
const EXCHANGE: u64 = 5_000;

struct Fixture {
    host: Host,
    /// One for each version.
    signers: [VersionSigner; Protocol::ALL.len()],
    written: Vec<(Protocol, Object)>,
}

impl Fixture {
    /// A host with the records of every version in one collection, and an app that has synced.
    fn new(protocol: Protocol, initiates: bool, kind: CopyKind) -> (Fixture, Client) {
        let founders = Protocol::ALL.map(|protocol| key(protocol.number));
        let space = space(&founders.each_ref(), &[]);
        let mut host = Host::new(key(900).did(), &space);
        host.join(1, founders[0].did());
        let signers = Protocol::ALL.map(|protocol| {
            let mut signer = VersionSigner::new(key(protocol.number), &space);
            signer.protocol = protocol;
            signer
        });
        let mut fixture = Fixture {
            host,
            signers,
            written: Vec::new(),
        };
        for protocol in Protocol::ALL.repeat(RECORDS) {
            fixture.write(protocol);
        }
        let mut app = Client::connect(&mut fixture.host, 2, initiates);
        app.protocol = protocol;
        app.step_millis = 250;
        app.set_copy(kind, &["app.note"]);
        app.run(&mut fixture.host, 10_000);
        (fixture, app)
    }

    fn write(&mut self, protocol: Protocol) {
        let mut signers = self.signers.iter_mut();
        let signer = signers.find(|signer| signer.protocol == protocol).unwrap();
        let name = format!("note{}", self.written.len());
        let version = signer.write(&Draft {
            second: self.written.len() as u64,
            ..Draft::first(&name, "one")
        });
        self.upload(&version);
        self.written.push((protocol, version));
    }

    fn upload(&mut self, version: &Object) {
        self.host.push(1, version);
        while self.host.step() {}
        self.host.take_sent(1);
    }

    fn assert_has_its_records(&self, app: &Client) {
        for (protocol, version) in &self.written {
            assert_eq!(app.has(version), *protocol == app.protocol);
        }
    }
}

#[test]
fn refused_records_are_repeated_ever_less_often_and_delay_no_other() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let protocol = Protocol::ALL[seed as usize % 2];
        let kind = CopyKind::ALL[seed as usize % 3];
        let (mut fixture, mut app) = Fixture::new(protocol, seed < 6, kind);
        fixture.assert_has_its_records(&app);

        // Each minute has two heartbeats, and a write adds a hello.
        app.run(&mut fixture.host, 8 * MINUTE);
        let before = app.counters().versions_received;
        let mut writes = 0;
        for _ in 0..24 {
            if random.random_bool(0.3) {
                fixture.write(Protocol::ALL[random.random_range(0..Protocol::ALL.len())]);
                writes += 1;
            }
            app.run(&mut fixture.host, HEARTBEAT);
            fixture.assert_has_its_records(&app);
        }
        assert_eq!(fixture.host.rows.versions.len(), fixture.written.len());
        let received = app.counters().versions_received - before;
        let one_repeat = RECORDS + writes;
        assert!(
            received <= one_repeat + 3 * writes,
            "seed {seed}: {received}"
        );
    }
}

#[test]
fn a_record_that_an_app_failed_to_store_arrives_with_its_next_heartbeat() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let protocol = Protocol::ALL[seed as usize % 2];
        let kind = CopyKind::ALL[seed as usize % 3];
        let (mut fixture, mut app) = Fixture::new(protocol, seed < 6, kind);
        for _ in 0..3 {
            app.run(&mut fixture.host, random.random_range(0..2 * MINUTE));
            app.has_storage_fault = true;
            for _ in 0..random.random_range(1..5) {
                fixture.write(Protocol::ALL[random.random_range(0..Protocol::ALL.len())]);
                app.run(&mut fixture.host, random.random_range(0..MINUTE));
            }
            app.has_storage_fault = false;
            app.run(&mut fixture.host, HEARTBEAT + EXCHANGE);
            fixture.assert_has_its_records(&app);
        }
    }
}

#[test]
fn the_edits_of_a_refused_record_are_delayed_with_it() {
    let (mut fixture, mut app) = Fixture::new(Protocol::LATEST, false, CopyKind::Full);
    // Another account edits it, so the edits do not show the key's sync version.
    let (_, mut version) = fixture.written[0].clone();
    for second in 100..103 {
        version = fixture.signers[1].write(&Draft {
            second,
            ..Draft::after(&version, Some("edited"))
        });
        fixture.upload(&version);
    }
    app.run(&mut fixture.host, 10 * MINUTE);
    let before = app.counters().versions_received;
    app.run(&mut fixture.host, 2 * MINUTE);
    assert_eq!(app.counters().versions_received, before);
}

#[test]
fn an_access_change_ends_the_delay() {
    let (mut fixture, mut app) = Fixture::new(Protocol::LATEST, false, CopyKind::Full);
    app.run(&mut fixture.host, 10 * MINUTE);
    let before = app.counters().versions_received;
    app.run(&mut fixture.host, MINUTE);
    assert_eq!(app.counters().versions_received, before);

    let change = fixture.signers[0].assign(&key(5).did(), "guest", true, &[]);
    fixture.upload(&change);
    app.run(&mut fixture.host, HEARTBEAT);
    assert!(app.counters().versions_received > before + RECORDS);
}
