//! Sessions that the host initiates: when they start, and what the host sends afterwards.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::host::{Host, parse_message};
use crate::support::host_and_signer;
use crate::support::responder::{answer, did_after, hello};
use engine::{EngineConfig, Event, PeerMessage};
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_sync::item::Item;
use minca_sync::message::{Message, ReconcileReply, Reconciled, Versions, Want};
use minca_sync::negentropy::SortedItems;
use testkit::signer::{Draft, VersionSigner, key, version_id};

const DIFFERS: Option<[u8; 16]> = Some([7; 16]);

/// Peer 2, on a slow link.
#[derive(Default)]
struct SlowPeer {
    /// The items it holds, by collection.
    items: BTreeMap<String, Vec<Item>>,
    /// How often each version was sent after a session.
    sent: BTreeMap<ContentId, usize>,
    sessions: BTreeSet<u64>,
}

impl SlowPeer {
    fn join(host: &mut Host) -> SlowPeer {
        host.join(2, did_after(host.node, true));
        SlowPeer::default()
    }

    /// Sends a hello, then reads one message.
    fn hello_and_read(&mut self, host: &mut Host) {
        host.now += 2_000;
        host.receive_sync(2, hello(&[("app.note", DIFFERS)], false));
        while host.step() {}
        self.read_next(host);
    }

    /// Reads and handles one message. Returns false if there was none.
    fn read_next(&mut self, host: &mut Host) -> bool {
        let next = host.take_next(2);
        let has_message = next.is_some();
        match next {
            Some(PeerMessage::Sync(Message::Versions(message))) => {
                for version in message.versions.into_iter().filter_map(Value::into_object) {
                    *self.sent.entry(version_id(&version)).or_default() += 1;
                    self.store(host, &version);
                }
            }
            Some(PeerMessage::Sync(Message::PushUpdate(push))) => self.store(host, &push.version),
            Some(PeerMessage::Sync(Message::Reconcile(reconcile))) => {
                self.sessions.insert(reconcile.id.number() as u64);
                let collection = reconcile.collection.as_deref().expect("a name");
                let items = self.items.get(collection).into_iter().flatten();
                let items = items.copied().collect();
                host.receive_sync(2, answer(reconcile, &items));
            }
            _ => {}
        }
        while host.step() {}
        has_message
    }

    fn store(&mut self, host: &Host, version: &Object) {
        let row = &host.rows.versions[&version_id(version)];
        let items = self.items.entry(row.collection.clone()).or_default();
        items.push(row.item());
    }
}

fn records(signer: &mut VersionSigner, name: &str, count: usize) -> Vec<Object> {
    (0..count)
        .map(|n| signer.write(&Draft::first(&format!("{name}{n}"), "one")))
        .collect()
}

#[test]
fn a_slow_peer_is_sent_each_version_once_despite_repeated_hellos() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        offer_bytes: 10,
        ..EngineConfig::default()
    });
    host.receive_versions(1, &records(&mut signer, "r", 30));
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    for _ in 0..50 {
        peer.hello_and_read(&mut host);
    }
    assert_eq!(peer.sent.len(), 30);
    assert!(peer.sent.values().all(|times| *times == 1));
    assert!(peer.sessions.len() > 1, "a new session follows");
}

#[test]
fn an_offer_leaves_out_only_the_damaged_versions() {
    for offer_bytes in [10, EngineConfig::default().offer_bytes] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            offer_bytes,
            ..EngineConfig::default()
        });
        let versions = records(&mut signer, "r", 10);
        host.receive_versions(1, &versions);
        host.settle();
        let ids: Vec<ContentId> = versions.iter().map(version_id).collect();
        host.rows.damaged_contents.insert(ids[0]);
        // An offer does not read the metadata, so this version is still sent.
        host.rows.damaged_metadata.insert(ids[1]);
        let mut peer = SlowPeer::join(&mut host);
        peer.hello_and_read(&mut host);
        while peer.read_next(&mut host) {}
        let sent: BTreeSet<_> = peer.sent.keys().collect();
        assert_eq!(sent, ids[1..].iter().collect());
        assert!(!host.abandoned);
    }
}

#[test]
fn an_offer_reads_each_version_once_unless_an_edit_could_be_separated_from_its_record() {
    // In the second case, the host reads 4 versions, looks up all 11, and then reads all 11.
    for (ids_per_request, edits, ids_read) in [(4, 0, 10), (4, 1, 26), (20, 1, 11)] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            ids_per_request,
            ..EngineConfig::default()
        });
        let mut versions = records(&mut signer, "r", 10);
        for index in 0..edits {
            let edit = signer.write(&Draft {
                second: 1_000,
                ..Draft::after(&versions[index], Some("two"))
            });
            versions.push(edit);
        }
        host.receive_versions(1, &versions);
        host.settle();
        let mut peer = SlowPeer::join(&mut host);
        peer.hello_and_read(&mut host);
        while peer.read_next(&mut host) {}
        assert_eq!(peer.sent.len(), versions.len());
        assert_eq!(host.ids_read, ids_read);
    }
}

#[test]
fn an_offer_detects_a_row_that_was_lost_after_the_items_were_read() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let versions = records(&mut signer, "r", 10);
    host.receive_versions(1, &versions);
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    host.receive_sync(2, hello(&[("app.note", DIFFERS)], false));
    while host.step() {}
    assert_eq!(pending_reconciles(&host), ["app.note".into()]);
    host.rows.versions.remove(&version_id(&versions[4]));
    while !host.abandoned {
        assert!(peer.read_next(&mut host), "the loss was not detected");
    }
}

#[test]
fn live_pushes_do_not_starve_a_slow_peers_missing_versions() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        offer_bytes: 10,
        max_backlog_bytes: 3_000,
        ..EngineConfig::default()
    });
    let lacking = records(&mut signer, "r", 5);
    host.receive_versions(1, &lacking);
    host.settle();
    host.take_sent(1);
    let mut peer = SlowPeer::join(&mut host);
    let is_served = |peer: &SlowPeer| {
        let is_sent = |version: &Object| peer.sent.contains_key(&version_id(version));
        // A new session must follow.
        lacking.iter().all(is_sent) && peer.sessions.len() > 1
    };
    let mut rounds = 0;
    while !is_served(&peer) {
        rounds += 1;
        assert!(rounds < 200, "{} were sent", peer.sent.len());
        for version in records(&mut signer, &format!("live{rounds}n"), 2) {
            host.receive_versions(1, &[version]);
            while host.step() {}
            host.take_sent(1);
        }
        peer.hello_and_read(&mut host);
    }
}

/// The collections of the `reconcile` messages that peer 2 has not read yet.
fn pending_reconciles(host: &Host) -> Vec<Box<str>> {
    let sent = host.sent.iter().filter(|(to, _)| to.0 == 2);
    let collections = sent.filter_map(|(_, message)| match parse_message(message) {
        PeerMessage::Sync(Message::Reconcile(reconcile)) => reconcile.collection,
        _ => None,
    });
    collections.collect()
}

#[test]
fn unsent_access_changes_do_not_block_other_collections() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        offer_bytes: 10,
        ids_per_request: 1,
        ..EngineConfig::default()
    });
    let changes = [20, 21, 22].map(|n| signer.assign(&key(n).did(), "guest", true, &[]));
    host.receive_versions(1, &changes);
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    host.take_sent(2);
    let differing = [("app.note", DIFFERS), ("sys.assign", DIFFERS)];
    host.receive_sync(2, hello(&differing[1..], false));
    while peer.sessions.is_empty() {
        while host.step() {}
        peer.read_next(&mut host);
    }
    host.receive_sync(2, hello(&differing, false));
    while host.step() {}
    assert_eq!(pending_reconciles(&host), ["app.note".into()]);
    while pending_reconciles(&host) != ["sys.assign".into()] {
        assert!(
            peer.read_next(&mut host),
            "a new session starts once they are sent"
        );
    }
    while peer.read_next(&mut host) {}
    assert!(peer.sent.len() == 3 && peer.sent.values().all(|times| *times == 1));
}

#[test]
fn system_collections_are_reconciled_first() {
    let (mut host, _) = host_and_signer(EngineConfig::default());
    host.join(2, did_after(host.node, true));
    host.take_sent(2);
    let differing = [("app.note", DIFFERS), ("sys.role", DIFFERS)];
    host.receive_sync(2, hello(&differing, true));
    assert_eq!(pending_reconciles(&host), ["sys.role".into()]);
    let Some(PeerMessage::Sync(Message::Reconcile(reconcile))) = host.take_next(2) else {
        panic!("no reconcile");
    };
    let missing_item = Item {
        timestamp: 1,
        id: [1; 32],
    };
    let items = [missing_item].into_iter().collect();
    host.receive_sync(2, answer(reconcile, &items));
    assert!(
        pending_reconciles(&host).is_empty(),
        "the missing version is requested first"
    );
    let Some(PeerMessage::Sync(Message::Want(want))) = host.take_next(2) else {
        panic!("expected a want");
    };
    let id = Some(want.id);
    let versions = Vec::new();
    host.receive_sync(2, Message::Versions(Versions { id, versions }));
    assert_eq!(pending_reconciles(&host), ["app.note".into()]);
}

#[test]
fn a_malformed_answer_ends_the_session_and_is_counted() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.receive_versions(1, &records(&mut signer, "r", 1));
    host.settle();
    host.join(2, did_after(host.node, true));
    for round in 1..3 {
        host.receive_sync(2, hello(&[("app.note", DIFFERS)], false));
        while host.step() {}
        let id = host
            .take_sent(2)
            .into_iter()
            .find_map(|received| match received {
                PeerMessage::Sync(Message::Reconcile(reconcile)) => Some(reconcile.id),
                _ => None,
            });
        let answer = Reconciled {
            id: id.expect("a session"),
            reply: ReconcileReply::Message(vec![0x61, 0x00, 0x00, 0x09]),
        };
        host.receive_sync(2, Message::Reconciled(answer));
        assert_eq!(host.limit_hits("reconciled_malformed"), round);
    }
}

#[test]
fn level_collections_are_reported_while_others_still_sync() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.receive_versions(1, &records(&mut signer, "r", 1));
    host.settle();

    host.join(2, did_after(host.node, true));
    let differing = [("app.note", DIFFERS), ("app.film", DIFFERS)];
    host.receive_sync(2, hello(&differing, false));
    while host.step() {}

    // The peer has a film that it is slow to send, and none of the host's notes.
    let film = Item {
        timestamp: 1,
        id: [7; 32],
    };
    let mut versions_sent = 0;
    for received in host.take_sent(2) {
        if let PeerMessage::Sync(Message::Reconcile(reconcile)) = received {
            let is_film = reconcile.collection.as_deref() == Some("app.film");
            let items = is_film.then_some(film).into_iter().collect();
            host.receive_sync(2, answer(reconcile, &items));
            while host.step() {}
        }
    }

    let mut hellos = |host: &mut Host| {
        let mut hellos = 0;
        for received in host.take_sent(2) {
            match received {
                PeerMessage::Sync(Message::Hello(hello)) => {
                    assert!(hello.reply && hello.sums.contains_key("app.note"));
                    hellos += 1;
                }
                PeerMessage::Sync(Message::Versions(message)) => {
                    versions_sent += message.versions.len()
                }
                _ => {}
            }
        }
        hellos
    };

    assert_eq!(hellos(&mut host), 0);
    let start = host.now;
    for seconds in [5, 10] {
        let wake = host.engine.next_wake().expect("a timer is set");
        assert_eq!(wake, start + seconds * 1_000);
        host.now = wake;
        host.event(Event::Tick);
        assert_eq!(hellos(&mut host), 1);
    }
    assert_eq!(versions_sent, 1);
}

/// Returns a host that lacks 1,000 versions of peer 2, and its first `want`s for 600 of them.
fn host_with_wants_in_flight() -> (Host, Vec<Want>) {
    let (mut host, _) = host_and_signer(EngineConfig {
        ids_in_flight: 600,
        ..EngineConfig::default()
    });
    host.join(2, did_after(host.node, true));
    host.receive_sync(2, hello(&[("app.note", DIFFERS)], false));
    let items: SortedItems = (0..1_000_u64)
        .map(|timestamp| Item {
            timestamp,
            id: sha256(&timestamp.to_be_bytes()),
        })
        .collect();
    let mut wants = Vec::new();
    loop {
        while host.step() {}
        let Some(received) = host.take_next(2) else {
            break;
        };
        match received {
            PeerMessage::Sync(Message::Reconcile(reconcile)) => {
                host.receive_sync(2, answer(reconcile, &items));
            }
            PeerMessage::Sync(Message::Want(want)) => wants.push(want),
            _ => {}
        }
    }
    (host, wants)
}

#[test]
fn no_further_wants_are_sent_while_a_slow_answer_may_be_arriving() {
    let (mut host, _) = host_with_wants_in_flight();
    let mut wants_within = |seconds| {
        for _ in 0..seconds {
            host.now += 1_000;
            host.event(Event::Tick);
            while host.step() {}
        }
        let sent = host.take_sent(2).into_iter();
        sent.filter(|message| matches!(message, PeerMessage::Sync(Message::Want(_))))
            .count()
    };

    assert_eq!(wants_within(290), 0);
    assert_eq!(wants_within(20), 2, "the peer may never answer");
}

#[test]
fn wants_fill_the_in_flight_limit_without_exceeding_it() {
    let (mut host, wants) = host_with_wants_in_flight();
    assert_eq!(wants.len(), 3);
    let empty_response = Versions {
        id: Some(wants[0].id),
        versions: Vec::new(),
    };
    host.receive_sync(2, Message::Versions(empty_response));
    let next = host.take_sent(2).into_iter().filter(
        |received| matches!(received, PeerMessage::Sync(Message::Want(want)) if want.ids.len() == 200),
    );
    assert_eq!(next.count(), 1);
}

#[test]
fn a_small_collection_does_not_wait_for_a_large_one() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        ids_per_request: 10,
        offer_bytes: 10,
        ..EngineConfig::default()
    });
    host.receive_versions(1, &records(&mut signer, "r", 100));
    // Its name sorts after `app.note`.
    let setting = signer.write(&Draft {
        collection: "app.setting",
        ..Draft::first("theme", "dark")
    });
    host.push(1, &setting);
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    host.receive_sync(2, hello(&[], false));
    while host.step() {}
    while !peer.sent.contains_key(&version_id(&setting)) {
        assert!(peer.read_next(&mut host));
    }
    assert!(peer.sent.len() <= 11, "{} came first", peer.sent.len() - 1);
    while peer.read_next(&mut host) {}
    assert_eq!(peer.sent.len(), 101);
}
