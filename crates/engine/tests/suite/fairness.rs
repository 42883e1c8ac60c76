//! Who goes before whom, where several peers want something of one space.

use crate::support::host::Host;
use crate::support::host_and_pen;
use engine::{EngineConfig, Event, Lane, PeerId, PeerMessage};
use minca_record::json::Object;
use testkit::pen::{Draft, Pen, key, note, space};

#[test]
fn deletes_and_access_changes_are_checked_in_a_lane_of_their_own() {
    let (mut host, mut pen) = host_and_pen(EngineConfig::default());
    let record = pen.write(&Draft::first("a", "one"));
    let edit = pen.write(&Draft::after(&record, Some("two")));
    let delete = pen.write(&Draft::after(&edit, None));
    let removal = pen.remove(&key(2).did(), &[]);
    host.push(1, &record);
    host.hear_versions(1, std::slice::from_ref(&edit));
    host.push(1, &delete);
    host.hear_versions(1, &[removal.clone(), delete.clone()]);
    host.hear_versions(1, &[removal, record]);
    let [live, bulk, change] = [Lane::Live, Lane::Bulk, Lane::Change];
    assert_eq!(host.lanes, [live, bulk, change, change, bulk]);
}

#[test]
fn one_version_does_not_wait_for_all_that_another_peer_sent_before() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    host.take_sent(2);
    let versions: Vec<Object> = (0..81)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    let (one, many) = versions.split_last().expect("some");
    for message in many.chunks(10) {
        host.hear_versions(1, message);
    }
    host.hear_versions(2, std::slice::from_ref(one));
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }
    // What was judged before it came, and what landed with it.
    let first = host.rows.versions.len();
    assert!(first <= 30, "{first} went first");
    host.settle();
    assert_eq!(host.rows.versions.len(), 81);
    assert_eq!(host.acknowledged(1).len(), 80);
}

#[test]
fn commits_are_short_while_versions_are_pushed_live_and_long_without() {
    for is_live in [true, false] {
        let most = 50;
        let (mut host, mut pen) = host_and_pen(EngineConfig {
            versions_beside_live: most,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..151)
            .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        let (one, many) = versions.split_last().expect("some");
        if is_live {
            host.push(1, one);
        }
        host.hear_versions(1, many);
        while host.step() {}
        assert_eq!(host.rows.versions.len(), 150 + usize::from(is_live));
        assert_eq!(host.largest_commit <= most, is_live);
    }
}

/// Versions by many peers in line to be judged, and one of another that comes after them.
fn crowd(host: &mut Host, pen: &mut Pen, one: Object, address: impl Fn(u64) -> u64) -> usize {
    for peer in 10..60 {
        host.join_from(address(peer), peer, key(peer).did());
        let versions: Vec<Object> = (0..8)
            .map(|n| pen.write(&Draft::first(&format!("r{peer}n{n}"), "one")))
            .collect();
        host.hear_versions(peer, &versions);
    }
    host.join(2, key(2).did());
    host.take_sent(2);
    host.hear_versions(2, &[one]);
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }
    host.rows.versions.len()
}

#[test]
fn an_access_change_does_not_wait_for_a_turn_of_everybody_who_writes() {
    let config = || EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    };
    let (mut host, mut pen) = host_and_pen(config());
    let record = pen.write(&Draft::first("a", "one"));
    let others = crowd(&mut host, &mut pen, record, |peer| peer);
    let (mut host, mut pen) = host_and_pen(config());
    let removal = pen.remove(&key(2).did(), &[]);
    let before_it = crowd(&mut host, &mut pen, removal, |peer| peer);
    assert!(others > 50, "a record had its turn after {others}");
    assert!(before_it <= 30, "a change after {before_it}");
    host.settle();
    assert_eq!(host.rows.versions.len(), 401);
}

#[test]
fn many_sockets_of_one_address_have_one_turn() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    });
    let record = pen.write(&Draft::first("a", "one"));
    let before_it = crowd(&mut host, &mut pen, record, |_| 7);
    assert!(before_it <= 30, "had its turn after {before_it}");
    host.settle();
    assert_eq!(host.rows.versions.len(), 401, "and they have theirs");
}

#[test]
fn all_devices_of_a_member_have_one_turn_wherever_they_are() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::with(
        key(900).did(),
        &space,
        EngineConfig {
            versions_per_commit: 10,
            ..EngineConfig::default()
        },
    );
    for peer in 10..60 {
        host.join(peer, key(peer).did());
        assert!(!host.engine.is_named(PeerId(peer)));
        let note = note(&founder, &key(peer).did(), "/record");
        let who = PeerMessage::Who(Object::from([("note", note)]).into());
        host.event(Event::Message {
            peer: PeerId(peer),
            message: who,
            bytes: 1,
        });
        while host.step() {}
        assert!(host.engine.is_named(PeerId(peer)), "by its note");
    }
    let mut pen = Pen::new(founder, &space);
    for peer in 10..60 {
        let versions: Vec<Object> = (0..8)
            .map(|n| pen.write(&Draft::first(&format!("r{peer}n{n}"), "one")))
            .collect();
        host.hear_versions(peer, &versions);
    }
    host.join(2, key(2).did());
    host.take_sent(2);
    host.hear_versions(2, &[pen.write(&Draft::first("a", "one"))]);
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }
    let before_it = host.rows.versions.len();
    assert!(before_it <= 30, "had its turn after {before_it}");
}

#[test]
fn a_change_is_taken_in_though_there_is_no_room_for_more() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        intake_bytes: 0,
        changes_bytes: 10,
        ..EngineConfig::default()
    });
    let record = pen.write(&Draft::first("a", "one"));
    let others: Vec<Object> = (0..3)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    for (peer, version) in (10..).zip(&others) {
        host.join(peer, key(peer).did());
        host.hear_versions(peer, std::slice::from_ref(version));
    }
    host.push(1, &record);
    assert_eq!(host.lanes, [Lane::Bulk], "the others wait");
    host.join(2, key(2).did());
    host.hear_versions(2, &[pen.remove(&key(2).did(), &[])]);
    assert_eq!(host.lanes, [Lane::Bulk, Lane::Change]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 5);
}
