//! A first download sends each version once, and confirms no write that the host discarded.

use std::assert_matches;

use engine::{EngineConfig, Event, Millis, PeerId, PeerMessage, StorageGrant};
use minca_record::json::Object;
use minca_sync::message::{Message, Reconcile, ReconcileReply, Want};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, version_id};
use testkit::sync_client::{CopyKind, HEARTBEAT};

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_signer;
use crate::support::responder::did_after;

const DEVICE: u64 = 2;

/// The ids in the first frame of an answer.
const FRAME: usize = 994;

/// A client that finishes before the host's next hello.
const FAST: Millis = 10;

/// A client that receives hellos during its reconciliations and between its `want`s.
const SLOW: Millis = 250;

struct Fixture {
    host: Host,
    signer: VersionSigner,
}

impl Fixture {
    fn new(config: EngineConfig) -> Fixture {
        let (host, signer) = host_and_signer(config);
        Fixture { host, signer }
    }

    /// A host with subscriptions, on which a ceiling may apply at any moment.
    fn with_subscriptions(config: EngineConfig) -> Fixture {
        let mut fixture = Fixture::new(config.clone());
        fixture.host.options.ceiling = Some(64 << 20);
        fixture.host.restart_expecting_discards(config);
        fixture.host.join(1, fixture.signer.did);
        fixture
    }

    fn sign(&mut self, collection: &str, name: &str) -> Object {
        self.signer.write(&Draft {
            collection,
            ..Draft::first(name, "one")
        })
    }

    fn upload(&mut self, versions: &[Object]) {
        for batch in versions.chunks(200) {
            self.host.receive_versions(1, batch);
            while self.host.step() {}
            self.host.take_sent(1);
        }
    }

    fn add_records(&mut self, collection: &str, count: usize) -> Vec<Object> {
        let records: Vec<_> = (0..count)
            .map(|number| self.sign(collection, &format!("{collection}{number}")))
            .collect();
        self.upload(&records);
        records
    }

    /// Connects a new client just after a heartbeat, so that it gives up on no request for 30 s.
    fn connect(&mut self, initiates: bool, step_millis: Millis) -> Client {
        self.host.event(Event::PeerLeft {
            peer: PeerId(DEVICE),
        });
        self.host.sent.retain(|(peer, _)| *peer != PeerId(DEVICE));
        self.host.now = (self.host.now + 1).next_multiple_of(HEARTBEAT);
        let mut client = Client::connect(&mut self.host, DEVICE, initiates);
        client.step_millis = step_millis;
        client
    }

    /// Asserts that the client reaches `total` versions without a timeout, and receives none twice.
    #[track_caller]
    fn assert_downloads_once(&mut self, client: &mut Client, total: usize, case: &str) {
        let missing = total - client.version_count();
        client.run(&mut self.host, HEARTBEAT - 1_000);
        assert_eq!(client.version_count(), total, "{case}");
        assert_eq!(client.counters().versions_received, missing, "{case}");
        assert!(client.is_synced(), "{case}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn an_empty_device_requests_each_version_of_a_large_collection_once() {
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.add_records("app.note", FRAME + 106);
    for step_millis in [FAST, SLOW] {
        let case = format!("{step_millis} ms per message");
        let mut client = fixture.connect(true, step_millis);
        fixture.assert_downloads_once(&mut client, FRAME + 106, &case);
        assert_eq!(client.counters().versions_unrequested, 0, "{case}");
    }
}

#[test]
#[ignore = "slow"]
fn every_kind_of_copy_receives_each_version_once() {
    let mut fixture = Fixture::new(EngineConfig::default());
    fixture.add_records("app.full-frame", FRAME);
    fixture.add_records("app.two-frames", FRAME + 1);
    fixture.add_records("app.many-frames", 3 * FRAME + 18);
    let mut edited = fixture.add_records("app.edited", 20);
    for _ in 0..2 {
        for record in &mut edited {
            *record = fixture.signer.write(&Draft::after(record, Some("edited")));
        }
        fixture.upload(&edited);
    }

    let all = fixture.host.rows.versions.len();
    assert_eq!(all, 5 * FRAME + 79);

    let copies = [
        (CopyKind::Full, all),
        (CopyKind::Shallow, all - 20),
        (CopyKind::Partial, FRAME + 61),
    ];
    for has_subscriptions in [false, true] {
        if has_subscriptions {
            fixture
                .host
                .restart_expecting_discards(EngineConfig::default());
        }
        for (kind, total) in copies {
            for (initiates, step_millis) in
                [(true, FAST), (true, SLOW), (false, FAST), (false, SLOW)]
            {
                let case = format!(
                    "subscriptions: {has_subscriptions}, {kind:?}, \
                     device initiates: {initiates}, {step_millis} ms per message"
                );
                let mut client = fixture.connect(initiates, step_millis);
                client.set_copy(kind, &["app.two-frames", "app.edited"]);
                fixture.assert_downloads_once(&mut client, total, &case);
                if initiates && !has_subscriptions {
                    assert_eq!(client.counters().versions_unrequested, 0, "{case}");
                }
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_device_with_some_versions_receives_each_of_the_others_once() {
    let mut fixture = Fixture::with_subscriptions(EngineConfig::default());
    let notes = fixture.add_records("app.note", 2 * FRAME + 100);
    let total = notes.len() + fixture.add_records("app.untouched", FRAME + 100).len();
    // A few versions, and what an interrupted download leaves.
    for known in [3, FRAME + 50] {
        for (initiates, step_millis) in [(true, FAST), (true, SLOW), (false, FAST), (false, SLOW)] {
            let case = format!("{known} known, device initiates: {initiates}, {step_millis} ms");
            let mut client = fixture.connect(initiates, step_millis);
            for version in notes.iter().rev().take(known) {
                client.store(version);
            }
            fixture.assert_downloads_once(&mut client, total, &case);
        }
    }
}

/// What a new device's download takes on a distant link without a limit on its rate.
#[derive(Debug)]
struct Cost {
    round_trips: usize,
    messages: usize,
    store_reads: usize,
}

fn cost_of_download(fixture: &mut Fixture) -> Cost {
    let mut client = fixture.connect(true, FAST);
    let host = &mut fixture.host;
    let reads = host.reads;
    let mut round_trips = 0;
    while !client.is_synced() || client.version_count() < host.rows.versions.len() {
        round_trips += 1;
        assert!(round_trips < 200);
        client.round_trip(host, 100);
    }

    let counters = client.counters();
    assert_eq!(counters.duplicates, 0);
    Cost {
        round_trips,
        messages: counters.messages_received,
        store_reads: host.reads - reads,
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_first_download_that_the_host_leads_takes_no_more_round_trips() {
    for (collections, records) in [(1, 3), (5, 100), (1, 3_000), (200, 2)] {
        let mut fixture = Fixture::new(EngineConfig::default());
        for number in 0..collections {
            fixture.add_records(&format!("app.c{number}x"), records);
        }
        let requested = cost_of_download(&mut fixture);
        fixture
            .host
            .restart_expecting_discards(EngineConfig::default());
        let led = cost_of_download(&mut fixture);

        let case = format!("{collections} × {records}: {led:?} against {requested:?}");
        assert!(led.round_trips <= requested.round_trips, "{case}");
        assert!(2 * led.messages <= 3 * requested.messages, "{case}");
        assert!(2 * led.store_reads <= 3 * requested.store_reads, "{case}");
    }
}

#[test]
fn versions_that_need_several_answers_per_want_are_sent_once() {
    let mut fixture = Fixture::new(EngineConfig {
        response_bytes: 8 << 10,
        ..EngineConfig::default()
    });
    fixture.add_records("app.note", 250);
    let mut client = fixture.connect(true, SLOW);
    fixture.assert_downloads_once(&mut client, 250, "partial answers");
    assert_eq!(client.counters().versions_unrequested, 0);
}

#[test]
#[ignore = "slow: ./test core"]
fn a_write_during_a_first_download_is_confirmed_only_if_it_was_stored() {
    let mut fixture = Fixture::with_subscriptions(EngineConfig::default());
    let notes = fixture.add_records("app.note", FRAME + 106);
    // The write follows the first round, the last round, or the first `want`s.
    for steps in [2, 3, 5] {
        for kind in [CopyKind::Full, CopyKind::Partial] {
            for room in [StorageGrant::CHANGES, StorageGrant::All] {
                let case = format!("after {steps} steps, {kind:?}, {room:?}");
                fixture.host.room = room.clone();
                let write = fixture.sign("app.note", &format!("w{}", fixture.host.now));
                let mut client = fixture.connect(true, FAST);
                client.set_copy(kind, &["app.note"]);
                client.run(&mut fixture.host, steps * FAST);
                client.write(&write);
                client.run(&mut fixture.host, 2 * HEARTBEAT);
                let is_stored = fixture.host.rows.versions.contains_key(&version_id(&write));
                assert_eq!(is_stored, room == StorageGrant::All, "{case}");
                assert_eq!(client.pending().is_empty(), is_stored, "{case}");
                assert!(notes.iter().all(|note| client.has(note)), "{case}");
            }
        }
    }
}

#[test]
fn a_postponed_reconciliation_starts_when_the_device_stops_requesting_versions() {
    let mut fixture = Fixture::new(EngineConfig::default());
    let notes = fixture.add_records("app.note", 3);
    let host = &mut fixture.host;
    host.join(DEVICE, did_after(host.node, false));
    let reconcile = |id: u32| {
        Message::Reconcile(Reconcile {
            id: id.into(),
            collection: Some("app.note".into()),
            message: initiate(&SortedItems::new()).ok(),
            depth: Depth::Full,
        })
    };
    let want = Message::Want(Want {
        id: 2.into(),
        ids: vec![version_id(&notes[0])],
    });
    for message in [reconcile(1), want, reconcile(3)] {
        host.receive_sync(DEVICE, message);
        while host.step() {}
    }
    let mut answered = Vec::new();
    for message in host.take_sent(DEVICE) {
        match message {
            PeerMessage::Sync(Message::Reconciled(answer)) => {
                assert_matches!(answer.reply, ReconcileReply::Message(_));
                answered.push(answer.id);
            }
            PeerMessage::Sync(Message::Reconcile(_)) => panic!("the repeat was not postponed"),
            _ => {}
        }
    }
    assert_eq!(answered, [1.into()]);

    let deadline = host.now + HEARTBEAT / 2;
    while let Some(wake) = host.engine.next_wake().filter(|at| *at < deadline) {
        host.now = host.now.max(wake);
        host.event(Event::Tick);
        while host.step() {}
    }
    let is_reversed =
        |message: &PeerMessage| matches!(message, PeerMessage::Sync(Message::Reconcile(_)));
    assert!(host.take_sent(DEVICE).iter().any(is_reversed));
}

/// With 1,000 collections, an earlier release of our client reconciles although the host is the
/// initiator.
#[test]
fn a_reconciliation_does_not_wait_for_versions_that_the_host_has_offered() {
    let mut fixture = Fixture::new(EngineConfig::default());
    let notes = fixture.add_records("app.note", 1);
    let others = fixture.add_records("app.other", 1);
    let mut client = fixture.connect(false, FAST);
    let host = &mut fixture.host;
    client.run(host, 1_000);
    assert!(client.has(&notes[0]));

    // The first request crossed the offer, so the device never asks for the listed version.
    let reconcile = |id: u32| {
        Message::Reconcile(Reconcile {
            id: id.into(),
            collection: Some("app.note".into()),
            message: initiate(&SortedItems::new()).ok(),
            depth: Depth::Full,
        })
    };
    let want = Message::Want(Want {
        id: 102.into(),
        ids: vec![version_id(&others[0])],
    });
    for message in [reconcile(101), want, reconcile(103)] {
        host.receive_sync(DEVICE, message);
        while host.step() {}
    }

    let is_handled = |message: &PeerMessage| match message {
        PeerMessage::Sync(Message::Reconcile(_)) => true,
        PeerMessage::Sync(Message::Reconciled(answer)) => answer.id == 103.into(),
        _ => false,
    };
    assert!(host.take_sent(DEVICE).iter().any(is_handled));
}
