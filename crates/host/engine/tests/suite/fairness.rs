//! Priorities and fair queueing among the peers of one space.

use crate::support::host::Host;
use crate::support::host_and_signer;
use engine::{EngineConfig, Event, Lane, PeerId, PeerMessage, PeerRank};
use minca_record::json::Object;
use testkit::signer::{Draft, VersionSigner, key, note, space};

#[test]
fn deletes_and_access_changes_are_validated_in_their_own_lane() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let record = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&record, Some("two")));
    let delete = signer.write(&Draft::after(&edit, None));
    let removal = signer.remove(&key(2).did(), &[]);
    host.push(1, &record);
    host.receive_versions(1, std::slice::from_ref(&edit));
    host.push(1, &delete);
    host.receive_versions(1, &[removal.clone(), delete.clone()]);
    host.receive_versions(1, &[removal, record]);
    let [live, bulk, change] = [Lane::Live, Lane::Bulk, Lane::Change];
    assert_eq!(host.lanes, [live, bulk, change, change, bulk]);
}

#[test]
fn a_single_version_does_not_wait_for_another_peers_backlog() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    host.take_sent(2);
    let versions: Vec<Object> = (0..81)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    let (one, many) = versions.split_last().expect("not empty");
    for message in many.chunks(10) {
        host.receive_versions(1, message);
    }
    host.receive_versions(2, std::slice::from_ref(one));
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }
    // Includes the versions judged before peer 2's version arrived, and those in its commit.
    let stored = host.rows.versions.len();
    assert!(stored <= 30, "{stored} were committed first");
    host.settle();
    assert_eq!(host.rows.versions.len(), 81);
    assert_eq!(host.acknowledged(1).len(), 80);
}

#[test]
fn commits_are_smaller_during_live_pushes() {
    for is_live in [true, false] {
        let max = 50;
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            versions_per_live_commit: max,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..151)
            .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        let (one, many) = versions.split_last().expect("not empty");
        if is_live {
            host.push(1, one);
        }
        host.receive_versions(1, many);
        while host.step() {}
        assert_eq!(host.rows.versions.len(), 150 + usize::from(is_live));
        assert_eq!(host.largest_commit <= max, is_live);
    }
}

/// Queues versions from 50 peers, then `version` from another. Returns how many versions are stored
/// when `version` is acknowledged.
fn stored_until_ack(
    host: &mut Host,
    signer: &mut VersionSigner,
    version: Object,
    address: impl Fn(u64) -> u64,
) -> usize {
    for peer in 10..60 {
        host.join_from(address(peer), peer, key(peer).did());
        let versions: Vec<Object> = (0..8)
            .map(|n| signer.write(&Draft::first(&format!("r{peer}n{n}"), "one")))
            .collect();
        host.receive_versions(peer, &versions);
    }
    host.join(2, key(2).did());
    host.take_sent(2);
    host.receive_versions(2, &[version]);
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }
    host.rows.versions.len()
}

#[test]
#[ignore = "slow: ./test core"]
fn an_access_change_bypasses_the_fair_queue() {
    let config = || EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    };
    let (mut host, mut signer) = host_and_signer(config());
    let record = signer.write(&Draft::first("a", "one"));
    let before_record = stored_until_ack(&mut host, &mut signer, record, |peer| peer);
    let (mut host, mut signer) = host_and_signer(config());
    let removal = signer.remove(&key(2).did(), &[]);
    let before_change = stored_until_ack(&mut host, &mut signer, removal, |peer| peer);
    assert!(
        before_record > 50,
        "a record was stored after {before_record}"
    );
    assert!(before_change <= 30, "a change after {before_change}");
    host.settle();
    assert_eq!(host.rows.versions.len(), 401);
}

#[test]
#[ignore = "slow: ./test core"]
fn sockets_of_one_address_have_one_fair_share() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        versions_per_commit: 10,
        ..EngineConfig::default()
    });
    let record = signer.write(&Draft::first("a", "one"));
    let stored = stored_until_ack(&mut host, &mut signer, record, |_| 7);
    assert!(stored <= 30, "stored after {stored}");
    host.settle();
    assert_eq!(
        host.rows.versions.len(),
        401,
        "the other peers are served too"
    );
}

#[test]
fn devices_of_one_member_have_one_fair_share_across_addresses() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::with_config(
        key(900).did(),
        &space,
        EngineConfig {
            versions_per_commit: 10,
            ..EngineConfig::default()
        },
    );

    for peer in 10..60 {
        host.join(peer, key(peer).did());
        assert_eq!(host.engine.rank(PeerId(peer)), PeerRank::Reader);
        let note = note(&founder, &key(peer).did(), "/record");
        let who = PeerMessage::Who(Object::from([("note", note)]).into());
        host.event(Event::Message {
            peer: PeerId(peer),
            message: who,
            bytes: 1,
        });
        while host.step() {}
        assert_eq!(
            host.engine.rank(PeerId(peer)),
            PeerRank::Member(founder.did()),
            "identified by its note"
        );
    }

    let mut signer = VersionSigner::new(founder, &space);
    for peer in 10..60 {
        let versions: Vec<Object> = (0..8)
            .map(|n| signer.write(&Draft::first(&format!("r{peer}n{n}"), "one")))
            .collect();
        host.receive_versions(peer, &versions);
    }

    host.join(2, key(2).did());
    host.take_sent(2);
    host.receive_versions(2, &[signer.write(&Draft::first("a", "one"))]);
    while host.acknowledged(2).is_empty() {
        assert!(host.step(), "never acknowledged");
    }

    let stored = host.rows.versions.len();
    assert!(stored <= 30, "stored after {stored}");
}

#[test]
fn an_access_change_is_admitted_when_the_ingest_budget_is_full() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        ingest_bytes: 0,
        change_reserve_bytes: 10,
        ..EngineConfig::default()
    });
    let record = signer.write(&Draft::first("a", "one"));
    let others: Vec<Object> = (0..3)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    for (peer, version) in (10..).zip(&others) {
        host.join(peer, key(peer).did());
        host.receive_versions(peer, std::slice::from_ref(version));
    }
    host.push(1, &record);
    assert_eq!(host.lanes, [Lane::Bulk], "the others wait");
    host.join(2, key(2).did());
    host.receive_versions(2, &[signer.remove(&key(2).did(), &[])]);
    assert_eq!(host.lanes, [Lane::Bulk, Lane::Change]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 5);
}
