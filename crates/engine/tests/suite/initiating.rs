//! Sessions in which the host initiates: when it begins them, and what it sends after.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::host::{Host, read};
use crate::support::host_and_pen;
use crate::support::responder::{answer, did_after, hello};
use engine::{EngineConfig, Event, PeerMessage};
use minca_record::content_id::ContentId;
use minca_record::hash::sha256;
use minca_record::json::{Object, Value};
use minca_sync::item::Item;
use minca_sync::message::{Message, Reconciled, Says, Versions};
use minca_sync::negentropy::SortedItems;
use testkit::pen::{Draft, Pen, id_of, key};

const DIFFERS: Option<[u8; 16]> = Some([7; 16]);

/// Peer 2 on a slow line.
#[derive(Default)]
struct SlowPeer {
    /// What it has, by collection.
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

    /// Says hello, and takes one message more.
    fn take_one(&mut self, host: &mut Host) {
        host.now += 2_000;
        host.hear_sync(2, hello(&[("app.note", DIFFERS)], false));
        while host.step() {}
        self.take_next(host);
    }

    /// Takes a message and answers it. False where there is none.
    fn take_next(&mut self, host: &mut Host) -> bool {
        let next = host.take_next(2);
        let is_any = next.is_some();
        match next {
            Some(PeerMessage::Sync(Message::Versions(message))) => {
                for version in message.versions.into_iter().filter_map(Value::into_object) {
                    *self.sent.entry(id_of(&version)).or_default() += 1;
                    self.keep(host, &version);
                }
            }
            Some(PeerMessage::Sync(Message::PushUpdate(push))) => self.keep(host, &push.version),
            Some(PeerMessage::Sync(Message::Reconcile(reconcile))) => {
                self.sessions.insert(reconcile.id.number() as u64);
                let collection = reconcile.collection.as_deref().expect("a name");
                let items = self.items.get(collection).into_iter().flatten();
                let items = items.copied().collect();
                host.hear_sync(2, answer(reconcile, &items));
            }
            _ => {}
        }
        while host.step() {}
        is_any
    }

    fn keep(&mut self, host: &Host, version: &Object) {
        let row = &host.rows.versions[&id_of(version)];
        let items = self.items.entry(row.collection.clone()).or_default();
        items.push(row.item());
    }
}

fn records(pen: &mut Pen, name: &str, count: usize) -> Vec<Object> {
    (0..count)
        .map(|n| pen.write(&Draft::first(&format!("{name}{n}"), "one")))
        .collect()
}

#[test]
fn a_slow_peer_is_sent_each_version_once_however_often_it_says_hello() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        offer_bytes: 10,
        ..EngineConfig::default()
    });
    host.hear_versions(1, &records(&mut pen, "r", 30));
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    for _ in 0..50 {
        peer.take_one(&mut host);
    }
    assert_eq!(peer.sent.len(), 30);
    assert!(peer.sent.values().all(|times| *times == 1));
    assert!(peer.sessions.len() > 1, "and is compared with again after");
}

#[test]
fn what_a_peer_lacks_goes_out_though_more_is_pushed_than_it_takes() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        offer_bytes: 10,
        unsent_bytes: 3_000,
        ..EngineConfig::default()
    });
    let lacking = records(&mut pen, "r", 5);
    host.hear_versions(1, &lacking);
    host.settle();
    host.take_sent(1);
    let mut peer = SlowPeer::join(&mut host);
    let is_served = |peer: &SlowPeer| {
        let is_sent = |version: &Object| peer.sent.contains_key(&id_of(version));
        // It is compared with again after.
        lacking.iter().all(is_sent) && peer.sessions.len() > 1
    };
    let mut rounds = 0;
    while !is_served(&peer) {
        rounds += 1;
        assert!(rounds < 200, "{} were sent", peer.sent.len());
        for version in records(&mut pen, &format!("live{rounds}n"), 2) {
            host.hear_versions(1, &[version]);
            while host.step() {}
            host.take_sent(1);
        }
        peer.take_one(&mut host);
    }
}

/// The collections that peer 2 was asked to compare and whose `reconcile` it hasn't taken.
fn compared(host: &Host) -> Vec<Box<str>> {
    let said = host.sent.iter().filter(|(to, _)| to.0 == 2);
    let compared = said.filter_map(|(_, message)| match read(message) {
        PeerMessage::Sync(Message::Reconcile(reconcile)) => reconcile.collection,
        _ => None,
    });
    compared.collect()
}

#[test]
fn changes_that_are_still_to_be_sent_hold_up_no_other_collection() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        offer_bytes: 10,
        ids_per_request: 1,
        ..EngineConfig::default()
    });
    let changes = [20, 21, 22].map(|n| pen.assign(&key(n).did(), "guest", true, &[]));
    host.hear_versions(1, &changes);
    host.settle();
    let mut peer = SlowPeer::join(&mut host);
    host.take_sent(2);
    let differing = [("app.note", DIFFERS), ("sys.assign", DIFFERS)];
    host.hear_sync(2, hello(&differing[1..], false));
    while peer.sessions.is_empty() {
        while host.step() {}
        peer.take_next(&mut host);
    }
    host.hear_sync(2, hello(&differing, false));
    while host.step() {}
    assert_eq!(compared(&host), ["app.note".into()]);
    while compared(&host) != ["sys.assign".into()] {
        assert!(
            peer.take_next(&mut host),
            "compared again once they are sent"
        );
    }
    while peer.take_next(&mut host) {}
    assert!(peer.sent.len() == 3 && peer.sent.values().all(|times| *times == 1));
}

#[test]
fn nothing_else_is_compared_until_the_systems_collections_are_level() {
    let (mut host, _) = host_and_pen(EngineConfig::default());
    host.join(2, did_after(host.node, true));
    host.take_sent(2);
    let differing = [("app.note", DIFFERS), ("sys.role", DIFFERS)];
    host.hear_sync(2, hello(&differing, true));
    assert_eq!(compared(&host), ["sys.role".into()]);
    let Some(PeerMessage::Sync(Message::Reconcile(reconcile))) = host.take_next(2) else {
        panic!("no reconcile");
    };
    let lacking_here = Item {
        timestamp: 1,
        id: [1; 32],
    };
    let items = [lacking_here].into_iter().collect();
    host.hear_sync(2, answer(reconcile, &items));
    assert!(compared(&host).is_empty(), "it is asked for first");
    let Some(PeerMessage::Sync(Message::Want(want))) = host.take_next(2) else {
        panic!("not asked for");
    };
    let id = Some(want.id);
    let versions = Vec::new();
    host.hear_sync(2, Message::Versions(Versions { id, versions }));
    assert_eq!(compared(&host), ["app.note".into()]);
}

#[test]
fn a_session_whose_answer_cannot_be_read_is_over_and_counted() {
    let (mut host, mut pen) = host_and_pen(EngineConfig::default());
    host.hear_versions(1, &records(&mut pen, "r", 1));
    host.settle();
    host.join(2, did_after(host.node, true));
    for round in 1..3 {
        host.hear_sync(2, hello(&[("app.note", DIFFERS)], false));
        while host.step() {}
        let id = host.take_sent(2).into_iter().find_map(|said| match said {
            PeerMessage::Sync(Message::Reconcile(reconcile)) => Some(reconcile.id),
            _ => None,
        });
        let answer = Reconciled {
            id: id.expect("a session"),
            says: Says::Message(vec![0x61, 0x00, 0x00, 0x09]),
        };
        host.hear_sync(2, Message::Reconciled(answer));
        assert_eq!(host.limited("reconciled_malformed"), round);
    }
}

#[test]
fn a_peer_hears_what_is_level_while_other_collections_come_across() {
    let (mut host, mut pen) = host_and_pen(EngineConfig::default());
    host.hear_versions(1, &records(&mut pen, "r", 1));
    host.settle();
    host.join(2, did_after(host.node, true));
    let differing = [("app.note", DIFFERS), ("app.film", DIFFERS)];
    host.hear_sync(2, hello(&differing, false));
    while host.step() {}
    // It has a film that it is slow to send, and no note.
    let film = Item {
        timestamp: 1,
        id: [7; 32],
    };
    let mut lacking = 0;
    for said in host.take_sent(2) {
        if let PeerMessage::Sync(Message::Reconcile(reconcile)) = said {
            let is_film = reconcile.collection.as_deref() == Some("app.film");
            let items = is_film.then_some(film).into_iter().collect();
            host.hear_sync(2, answer(reconcile, &items));
            while host.step() {}
        }
    }
    let mut hellos = |host: &mut Host| {
        let mut hellos = 0;
        for said in host.take_sent(2) {
            match said {
                PeerMessage::Sync(Message::Hello(hello)) => {
                    assert!(hello.reply && hello.sums.contains_key("app.note"));
                    hellos += 1;
                }
                PeerMessage::Sync(Message::Versions(message)) => lacking += message.versions.len(),
                _ => {}
            }
        }
        hellos
    };
    assert_eq!(hellos(&mut host), 0);
    let began = host.now;
    for seconds in [5, 10] {
        let wake = host.engine.next_wake().expect("a time");
        assert_eq!(wake, began + seconds * 1_000);
        host.now = wake;
        host.event(Event::Tick);
        assert_eq!(hellos(&mut host), 1);
    }
    assert_eq!(lacking, 1);
}

#[test]
fn as_many_wants_are_unanswered_at_once_as_may_be_and_no_more() {
    let (mut host, _) = host_and_pen(EngineConfig {
        ids_in_flight: 600,
        ..EngineConfig::default()
    });
    host.join(2, did_after(host.node, true));
    host.hear_sync(2, hello(&[("app.note", DIFFERS)], false));
    let items: SortedItems = (0..1_000_u64)
        .map(|timestamp| Item {
            timestamp,
            id: sha256(&timestamp.to_be_bytes()),
        })
        .collect();
    let mut wants = Vec::new();
    loop {
        while host.step() {}
        let Some(said) = host.take_next(2) else {
            break;
        };
        match said {
            PeerMessage::Sync(Message::Reconcile(reconcile)) => {
                host.hear_sync(2, answer(reconcile, &items));
            }
            PeerMessage::Sync(Message::Want(want)) => wants.push(want),
            _ => {}
        }
    }
    assert_eq!(wants.len(), 3);
    let nothing = Versions {
        id: Some(wants[0].id),
        versions: Vec::new(),
    };
    host.hear_sync(2, Message::Versions(nothing));
    let next = host.take_sent(2).into_iter().filter(
        |said| matches!(said, PeerMessage::Sync(Message::Want(want)) if want.ids.len() == 200),
    );
    assert_eq!(next.count(), 1);
}
