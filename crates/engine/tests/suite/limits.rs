//! The limits of 04 §7 and 08 §17.2 that an engine keeps, just inside and just outside.

use crate::support::host::Host;
use crate::support::host_and_pen;
use engine::{EngineConfig, Event, PeerId, PeerMessage};
use minca_record::json::{Object, Value};
use minca_sync::message::{Message, Reconcile, RequestId};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::pen::{Draft, key, note};

fn who(host: &mut Host, payload: Object) {
    host.event(Event::Message {
        peer: PeerId(1),
        message: PeerMessage::Who(payload.into()),
        bytes: 1,
    });
    while host.step() {}
}

#[test]
fn four_notes_a_minute_are_looked_at_and_a_fifth_is_dropped() {
    let (mut host, _) = host_and_pen(EngineConfig::default());
    for _ in 0..4 {
        who(&mut host, Object::new());
    }
    assert_eq!(
        (host.limited("invalid_who"), host.limited("who_rate")),
        (4, 0)
    );
    let good = || {
        let note = note(&key(2), &key(1).did(), "/record");
        Object::from([("note", note)])
    };
    who(&mut host, good());
    assert_eq!(
        (host.limited("invalid_who"), host.limited("who_rate")),
        (4, 1)
    );
    host.now += 15_000;
    who(&mut host, good());
    assert_eq!(
        (host.limited("invalid_who"), host.limited("who_rate")),
        (4, 1)
    );
}

/// Has the peer begin a session, or go on with it, and says whether that is answered.
fn reconcile(host: &mut Host, id: u32) -> bool {
    let message = initiate(&SortedItems::new()).expect("a message");
    host.hear_sync(
        1,
        Message::Reconcile(Reconcile {
            id: RequestId::from(id),
            collection: Some("app.note".into()),
            message: Some(message),
            depth: Depth::Full,
        }),
    );
    answers(host) > 0
}

fn answers(host: &mut Host) -> usize {
    let is_answer = |it: &&PeerMessage| {
        matches!(
            it,
            PeerMessage::Sync(Message::Reconciled(_) | Message::FileDone(_))
        )
    };
    while host.step() {}
    host.take_sent(1).iter().filter(is_answer).count()
}

/// Lets time go by until the host has more to do, and says whether something was answered.
fn is_answered_late(host: &mut Host) -> bool {
    host.now = host.engine.next_wake().expect("a time");
    host.event(Event::Tick);
    answers(host) > 0
}

#[test]
fn sessions_over_the_rate_are_answered_late() {
    let (mut host, _) = host_and_pen(EngineConfig {
        sessions_per_minute: 5,
        ..EngineConfig::default()
    });
    assert!((0..5).all(|id| reconcile(&mut host, id)));
    assert!(!reconcile(&mut host, 5));
    assert_eq!(host.limited("request_rate"), 1);
    assert!(is_answered_late(&mut host));
}

#[test]
fn rounds_of_a_session_beyond_those_it_may_have_count_as_sessions() {
    let (mut host, _) = host_and_pen(EngineConfig {
        sessions_per_minute: 1,
        rounds_per_session: 10,
        ..EngineConfig::default()
    });
    assert!((0..10).all(|_| reconcile(&mut host, 1)));
    assert!(!reconcile(&mut host, 1));
    assert!(is_answered_late(&mut host));
}

#[test]
fn so_many_refusals_are_remembered_and_the_oldest_is_forgotten() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        refusals: 2,
        ..EngineConfig::default()
    });
    let before = host.engine.memory().bytes;
    let mut refuse = |host: &mut Host, name: &str| {
        let mut version = pen.write(&Draft::first(name, "one"));
        version.insert("sig", Value::from("none"));
        host.hear_versions(1, &[version]);
        host.settle();
        host.engine.memory().bytes - before
    };
    let one = refuse(&mut host, "a");
    assert!(one > 0);
    assert_eq!(refuse(&mut host, "b"), 2 * one);
    assert_eq!(refuse(&mut host, "c"), 2 * one);
    assert_eq!(host.limited("refusals"), 1);
}

#[test]
fn live_messages_are_dropped_and_the_socket_stays() {
    let (mut host, mut pen) = host_and_pen(EngineConfig::default());
    for _ in 0..200 {
        host.event(Event::Message {
            peer: PeerId(1),
            message: PeerMessage::Live,
            bytes: 10,
        });
    }
    assert_eq!((host.limited("live"), host.handled), (200, 2_000));
    assert!(host.closed.is_empty() && host.take_sent(1).is_empty());
    host.hear_versions(1, &[pen.write(&Draft::first("a", "one"))]);
    host.settle();
    assert_eq!(host.acknowledged(1).len(), 1);
}
