//! Versions that arrive before their dependencies: durability, limits and stalls.

use engine::{EngineConfig, Event, PeerId, PeerMessage};
use minca_record::json::Object;
use minca_sync::message::{Message, Want};
use testkit::shapes::Shape;
use testkit::signer::{Draft, VersionSigner, key, private_space, space, to_stub, version_id};

use crate::support::host::Host;
use crate::support::host_and_signer;

fn limited_to(waiting_bytes: usize) -> EngineConfig {
    EngineConfig {
        waiting_bytes,
        ..EngineConfig::default()
    }
}

/// The first versions of `count` records, and an edit of each.
fn edited(signer: &mut VersionSigner, count: usize) -> (Vec<Object>, Vec<Object>) {
    (0..count)
        .map(|n| {
            let first = signer.write(&Draft::first(&format!("r{n}"), "one"));
            let edit = signer.write(&Draft::after(&first, Some("two")));
            (first, edit)
        })
        .unzip()
}

fn send(host: &mut Host, versions: &[Object]) {
    host.receive_versions(1, versions);
    host.settle();
}

fn restart(host: &mut Host) {
    host.restart(host.node, EngineConfig::default());
    host.join(1, key(1).did());
    host.settle();
}

#[test]
#[ignore = "slow: ./test core"]
fn a_history_sent_newest_first_is_kept_after_its_sender_disconnects() {
    let (_, versions) = Shape {
        chain: 2_400,
        ..Shape::default()
    }
    .generate();
    let (mut host, _) = host_and_signer(EngineConfig::default());
    for message in versions.rchunks(200) {
        host.receive_versions(1, message);
    }
    host.event(Event::PeerLeft { peer: PeerId(1) });
    host.settle();
    assert_eq!(host.rows.versions.len(), 2_400);
    assert!(host.engine.is_idle() && host.rows.waiting.is_empty());
    assert!(host.commits < 30, "{} commits", host.commits);
}

#[test]
fn waiting_versions_survive_a_crash_at_any_step() {
    let (_, mut versions) = Shape {
        chain: 6,
        writers: 2,
        ..Shape::default()
    }
    .generate();
    let first = [versions.remove(0)];
    for steps in 0.. {
        let (mut host, _) = host_and_signer(EngineConfig {
            versions_per_commit: 4,
            ..EngineConfig::default()
        });
        send(&mut host, &versions);
        assert!(host.acknowledged(1).is_empty());
        host.receive_versions(1, &first);
        let was_interrupted = (0..steps).all(|_| host.step());
        restart(&mut host);
        if host.rows.versions.is_empty() {
            send(&mut host, &first);
        }
        assert_eq!(host.rows.versions.len(), 1 + versions.len(), "step {steps}");
        assert!(host.rows.waiting.is_empty(), "step {steps}");
        if !was_interrupted {
            break;
        }
    }
}

#[test]
fn a_stub_never_displaces_a_waiting_body() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let (firsts, edits) = edited(&mut signer, 1);
    let stub = to_stub(&edits[0]);
    for copy in [&stub, &edits[0], &stub] {
        send(&mut host, std::slice::from_ref(copy));
    }
    send(&mut host, &[firsts[0].clone(), stub]);
    assert!(host.rows.versions[&version_id(&edits[0])].is_whole());
}

#[test]
fn neither_strangers_nor_a_larger_account_evict_a_members_versions() {
    let space = space(&[&key(1), &key(2)], &[]);
    let mut host = Host::with_config(key(900).did(), &space, limited_to(80_000));
    host.join(1, key(11).did());
    for stranger in 50..90 {
        send(
            &mut host,
            &[VersionSigner::new(key(stranger), &space).remove(&key(20).did(), &[])],
        );
    }
    assert!((1..=10_000).contains(&host.engine.waiting_usage().1));

    let (firsts, edits) = edited(&mut VersionSigner::new(key(1), &space), 10);
    let (_, flood) = edited(&mut VersionSigner::new(key(2), &space), 200);
    for versions in [&flood[..100], &edits, &flood[100..]] {
        send(&mut host, versions);
    }
    let (count, bytes) = host.engine.waiting_usage();
    assert!(bytes <= 80_000);
    assert_eq!(host.rows.waiting.len(), count);
    assert_eq!(host.limit_hits("waiting"), 250 - count);

    host.event(Event::ReleaseMemory);
    assert!(
        host.engine.waiting_usage().0 < count,
        "strangers pin no memory"
    );
    send(&mut host, &firsts);
    assert_eq!(host.rows.versions.len(), 20);
}

#[test]
fn memory_pressure_spares_a_new_member_of_a_private_space() {
    let space = private_space(&[&key(1)], &[], &key(7).did());
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, key(1).did());
    let assignment = VersionSigner::new(key(1), &space).assign(&key(2).did(), "guest", true, &[]);
    let record = VersionSigner::new(key(2), &space)
        .write_with_seen(&Draft::first("a", "one"), &[version_id(&assignment)]);
    send(&mut host, &[record]);
    host.event(Event::ReleaseMemory);
    send(&mut host, &[assignment]);
    assert_eq!(host.rows.versions.len(), 2);
}

#[test]
fn records_are_evicted_before_access_changes() {
    let (mut host, mut signer) = host_and_signer(limited_to(10_000));
    let first = signer.assign(&key(20).did(), "guest", true, &[]);
    let second = signer.assign(&key(21).did(), "guest", true, &[version_id(&first)]);
    send(&mut host, std::slice::from_ref(&second));
    send(&mut host, &edited(&mut signer, 10).1);
    send(&mut host, &[first]);
    assert!(host.limit_hits("waiting") > 0);
    assert!(host.rows.versions.contains_key(&version_id(&second)));
}

#[test]
fn a_stall_is_reported_with_its_cause_until_the_dependency_is_stored() {
    let refusals = |host: &Host| {
        host.rows
            .waiting
            .values()
            .map(|(row, _)| row.refused.is_some())
            .collect::<Vec<_>>()
    };
    for is_refused_first in [true, false] {
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        let change = signer.assign(&key(20).did(), "guest", true, &[]);
        let record = signer.write_with_seen(&Draft::first("a", "one"), &[version_id(&change)]);
        let mut damaged = change.clone();
        damaged.insert("body", "other");
        if is_refused_first {
            send(&mut host, &[damaged, record]);
        } else {
            send(&mut host, &[record]);
            assert_eq!(refusals(&host), [false]);
            assert!(host.take_sent(1).iter().any(|message| {
                matches!(message, PeerMessage::Sync(Message::Want(want)) if want.ids == [version_id(&change)])
            }));
            send(&mut host, &[damaged]);
        }
        restart(&mut host);
        assert_eq!(refusals(&host), [true]);
        send(&mut host, &[change]);
        assert_eq!((refusals(&host), host.rows.versions.len()), (vec![], 2));
    }
}

#[test]
fn a_want_is_answered_with_a_prefix_of_one_mebibyte() {
    let (_, versions) = Shape {
        records: 8,
        body_bytes: 300_000,
        ..Shape::default()
    }
    .generate();
    let (mut host, _) = host_and_signer(EngineConfig::default());
    send(&mut host, &versions);
    host.take_sent(1);
    let ids: Vec<_> = versions.iter().map(version_id).collect();
    host.receive_sync(
        1,
        Message::Want(Want {
            id: 1u32.into(),
            ids: ids.clone(),
        }),
    );
    host.settle();
    let mut answered = Vec::new();
    let mut requests = Vec::new();
    while let Some(PeerMessage::Sync(Message::Versions(answer))) = host.take_next(1) {
        let versions = answer.versions.iter();
        answered.extend(versions.map(|version| version_id(version.as_object().unwrap())));
        requests.push(answer.id);
    }
    assert_eq!(requests, [None, None, Some(1u32.into())]);
    assert_eq!(answered, ids[..3]);
}
