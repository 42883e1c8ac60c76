//! Boundary tests for the limits that the engine enforces (04 §7, 08 §17.2).

use crate::support::host::Host;
use crate::support::host_and_signer;
use engine::{EngineConfig, Event, PeerId, PeerMessage};
use minca_record::json::{Object, Value};
use minca_sync::message::{Message, Reconcile, RequestId};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, key, note};

fn send_who(host: &mut Host, payload: Object) {
    host.event(Event::Message {
        peer: PeerId(1),
        message: PeerMessage::Who(payload.into()),
        bytes: 1,
    });
    while host.step() {}
}

#[test]
fn four_notes_a_minute_are_checked_and_a_fifth_is_dropped() {
    let (mut host, _) = host_and_signer(EngineConfig::default());
    for _ in 0..4 {
        send_who(&mut host, Object::new());
    }
    assert_eq!(
        (host.limit_hits("invalid_who"), host.limit_hits("who_rate")),
        (4, 0)
    );
    let good = || {
        let note = note(&key(2), &key(1).did(), "/record");
        Object::from([("note", note)])
    };
    send_who(&mut host, good());
    assert_eq!(
        (host.limit_hits("invalid_who"), host.limit_hits("who_rate")),
        (4, 1)
    );
    host.now += 15_000;
    send_who(&mut host, good());
    assert_eq!(
        (host.limit_hits("invalid_who"), host.limit_hits("who_rate")),
        (4, 1)
    );
}

/// Starts or continues a session from peer 1. Returns whether it was answered.
fn reconcile(host: &mut Host, id: u32) -> bool {
    let message = initiate(&SortedItems::new()).expect("a message");
    host.receive_sync(
        1,
        Message::Reconcile(Reconcile {
            id: RequestId::from(id),
            collection: Some("app.note".into()),
            message: Some(message),
            depth: Depth::Full,
        }),
    );
    count_responses(host) > 0
}

fn count_responses(host: &mut Host) -> usize {
    let is_answer = |message: &&PeerMessage| {
        matches!(
            message,
            PeerMessage::Sync(Message::Reconciled(_) | Message::FileDone(_))
        )
    };
    while host.step() {}
    host.take_sent(1).iter().filter(is_answer).count()
}

/// Advances to the next timer. Returns whether a request was answered.
fn is_answered_late(host: &mut Host) -> bool {
    host.now = host.engine.next_wake().expect("a timer is set");
    host.event(Event::Tick);
    count_responses(host) > 0
}

#[test]
fn sessions_over_the_rate_are_answered_late() {
    let (mut host, _) = host_and_signer(EngineConfig {
        sessions_per_minute: 5,
        ..EngineConfig::default()
    });
    assert!((0..5).all(|id| reconcile(&mut host, id)));
    assert!(!reconcile(&mut host, 5));
    assert_eq!(host.limit_hits("request_rate"), 1);
    assert!(is_answered_late(&mut host));
}

#[test]
fn rounds_over_the_session_limit_count_as_new_sessions() {
    let (mut host, _) = host_and_signer(EngineConfig {
        sessions_per_minute: 1,
        rounds_per_session: 10,
        ..EngineConfig::default()
    });
    assert!((0..10).all(|_| reconcile(&mut host, 1)));
    assert!(!reconcile(&mut host, 1));
    assert!(is_answered_late(&mut host));
}

#[test]
fn the_refusal_cache_is_bounded() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        refusal_cache_size: 2,
        ..EngineConfig::default()
    });
    let before = host.engine.memory().bytes;
    let mut refuse = |host: &mut Host, name: &str| {
        let mut version = signer.write(&Draft::first(name, "one"));
        version.insert("sig", Value::from("none"));
        host.receive_versions(1, &[version]);
        host.settle();
        // The connection remembers its unstored versions too.
        host.event(Event::PeerLeft {
            peer: engine::PeerId(1),
        });
        host.join(1, signer.did);
        host.engine.memory().bytes - before
    };
    let entry_bytes = refuse(&mut host, "a");
    assert!(entry_bytes > 0);
    assert_eq!(refuse(&mut host, "b"), 2 * entry_bytes);
    assert_eq!(refuse(&mut host, "c"), 2 * entry_bytes);
    assert_eq!(host.limit_hits("refusals"), 1);
}

#[test]
fn live_messages_are_dropped_and_the_socket_stays() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    for _ in 0..200 {
        host.event(Event::Message {
            peer: PeerId(1),
            message: PeerMessage::Live,
            bytes: 10,
        });
    }
    assert_eq!((host.limit_hits("live"), host.handled_bytes), (0, 2_000));
    assert!(host.closed.is_empty() && host.take_sent(1).is_empty());
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    host.settle();
    assert_eq!(host.acknowledged(1).len(), 1);
}
