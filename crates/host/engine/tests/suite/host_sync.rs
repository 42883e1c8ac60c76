//! Sync sessions between two hosts, and a host's responses to a single peer.

use std::assert_matches;

use crate::support::host::{Host, sync_pair};
use engine::{EngineConfig, Event, Metric, PeerId, PeerMessage, StoreFailure};
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::protocol::Protocol;
use minca_sync::message::{
    Extent, Hello, Holds, Message, Reconcile, ReconcileReply, RequestId, Want,
};
use minca_sync::shallow::Depth;
use proptest::prelude::*;
use testkit::signer::{Draft, VersionSigner, key, space, to_stub, version_id};

/// Two DIDs, the lower first.
fn nodes() -> (Did, Did) {
    let a = key(901).did();
    let b = key(902).did();
    if a.to_string() < b.to_string() {
        (a, b)
    } else {
        (b, a)
    }
}

/// Records with edits and deletes among them, oldest first.
fn history(signer: &mut VersionSigner, records: u64) -> Vec<Object> {
    let mut versions = Vec::new();
    for n in 0..records {
        let name = format!("r{n}");
        let first = signer.write(&Draft {
            second: n,
            ..Draft::first(&name, "one")
        });
        versions.push(first.clone());
        if n % 5 == 0 {
            let edit = signer.write(&Draft {
                second: n + 7,
                ..Draft::after(&first, Some("two"))
            });
            versions.push(edit.clone());
            if n % 10 == 0 {
                versions.push(signer.write(&Draft {
                    second: n + 9,
                    ..Draft::after(&edit, None)
                }));
            }
        }
    }
    versions
}

fn sync_late_joiner(lower_has_history: bool) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let (lower, higher) = nodes();
    let mut a = Host::new(lower, &space);
    let mut b = Host::new(higher, &space);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    let holder = if lower_has_history { &mut a } else { &mut b };
    holder.join(7, founder.did());
    for chunk in history(&mut signer, 500).chunks(200) {
        holder.receive_versions(7, chunk);
        holder.settle();
    }
    holder.event(Event::PeerLeft { peer: PeerId(7) });
    holder.sent.clear();
    assert_eq!(holder.rows.versions.len(), 650);

    a.join(1, higher);
    b.join(1, lower);
    sync_pair(&mut a, &mut b);
    assert_eq!(a.rows, b.rows);
    assert_eq!(b.rows.versions.len(), 650);
    assert_eq!(a.engine.waiting_usage(), (0, 0));
    assert_eq!(b.engine.waiting_usage(), (0, 0));
}

#[test]
fn a_late_joiner_gets_everything_when_the_holder_initiates() {
    sync_late_joiner(true);
}

#[test]
fn a_late_joiner_gets_everything_when_it_initiates() {
    sync_late_joiner(false);
}

#[test]
fn missing_versions_sync_in_both_directions() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let (lower, higher) = nodes();
    let mut a = Host::new(lower, &space);
    let mut b = Host::new(higher, &space);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    let common = history(&mut signer, 60);
    for (host, extra) in [(&mut a, 40), (&mut b, 30)] {
        host.join(7, founder.did());
        host.receive_versions(7, &common);
        let own: Vec<Object> = (0..extra)
            .map(|n| {
                signer.write(&Draft {
                    collection: "app.other",
                    ..Draft::first(&format!("{extra}-{n}"), "x")
                })
            })
            .collect();
        host.receive_versions(7, &own);
        host.settle();
        host.event(Event::PeerLeft { peer: PeerId(7) });
        host.sent.clear();
    }
    a.join(1, higher);
    b.join(1, lower);
    sync_pair(&mut a, &mut b);
    assert_eq!(a.rows, b.rows);
    assert_eq!(a.rows.versions.len(), common.len() + 70);
}

#[test]
fn a_malformed_reconcile_gets_an_immediate_empty_answer() {
    let founder = key(1);
    let mut host = Host::new(key(900).did(), &space(&[&founder], &[]));
    host.join(1, founder.did());
    host.take_sent(1);
    for message in [None, Some(vec![0x61, 0x00, 0x00, 0x09]), Some(vec![])] {
        let id = RequestId::from(7);
        host.receive_sync(
            1,
            Message::Reconcile(Reconcile {
                id,
                collection: Some("app.note".into()),
                message,
                depth: Depth::Full,
            }),
        );
        let sent = host.take_sent(1);
        let [PeerMessage::Sync(Message::Reconciled(answer))] = &sent[..] else {
            panic!("expected one answer, got {sent:?}");
        };
        assert_eq!(
            (answer.id, &answer.reply),
            (id, &ReconcileReply::Message(vec![]))
        );
    }
    assert_eq!(host.limit_hits("reconcile_malformed"), 3);
}

#[test]
fn a_want_is_always_answered_within_the_size_limit() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let config = EngineConfig {
        response_bytes: 2_000,
        ..EngineConfig::default()
    };
    let mut host = Host::with_config(key(900).did(), &space, config);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    host.join(1, founder.did());
    let versions = history(&mut signer, 20);
    host.receive_versions(1, &versions);
    host.settle();
    host.take_sent(1);
    let request = |host: &mut Host, ids: Vec<_>| {
        host.receive_sync(
            1,
            Message::Want(Want {
                id: RequestId::from(3),
                ids,
            }),
        );
        while host.step() {}
        let sent = host.take_sent(1);
        let [PeerMessage::Sync(Message::Versions(answer))] = &sent[..] else {
            panic!("expected one answer, got {sent:?}");
        };
        assert_eq!(answer.id, Some(RequestId::from(3)));
        answer.versions.len()
    };
    let ids: Vec<_> = versions.iter().map(version_id).collect();
    let returned = request(&mut host, ids.clone());
    assert!(returned >= 1 && returned < ids.len());
    assert_eq!(request(&mut host, vec![]), 0);
    let unknown = version_id(&signer.write(&Draft::first("nowhere", "x")));
    assert_eq!(request(&mut host, vec![unknown]), 0);
}

#[test]
fn a_push_reaches_every_peer_that_holds_its_collection_and_no_other() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());

    let only = |names: &[&str]| {
        Some(Holds::Only(
            names.iter().map(|name| (*name).into()).collect(),
        ))
    };
    let peer_holds = [
        None,
        Some(Holds::All),
        only(&["app.other", "app.note"]),
        only(&["app.other"]),
        only(&[]),
    ];
    for (peer, holds) in (2..).zip(peer_holds) {
        host.join(peer, key(peer).did());
        if let Some(holds) = holds {
            let sums = [].into();
            let reply = true;
            host.receive_sync(
                peer,
                Message::Hello(Hello {
                    checks_files: false,
                    is_restoring: false,
                    protocol: Protocol::LATEST,
                    extent: Extent::Unstated,
                    holds,
                    sums,
                    reply,
                    depth: Depth::Full,
                }),
            );
        }
    }

    let mut reached = |version: Object| -> Vec<u64> {
        for peer in 1..=6 {
            host.take_sent(peer);
        }
        host.receive_versions(1, &[version]);
        while host.step() {}
        let is_push =
            |message: &PeerMessage| matches!(message, PeerMessage::Sync(Message::PushUpdate(_)));
        let mut peers: Vec<_> = (1..=6).collect();
        peers.retain(|peer| host.take_sent(*peer).iter().any(is_push));
        peers
    };

    let mut signer = VersionSigner::new(founder, &space);
    let record = signer.write(&Draft::first("a", "one"));
    assert_eq!(
        reached(record),
        [2, 3, 4],
        "including the peer that sent no hello"
    );

    let change = signer.assign(&key(20).did(), "guest", true, &[]);
    assert_eq!(reached(change), [2, 3, 4, 5, 6]);
}

#[test]
fn a_stalled_peer_has_a_bounded_backlog_and_gets_a_hello_later() {
    let writer = key(1);
    let reader = key(2);
    let space = space(&[&writer], &[]);
    let config = EngineConfig {
        max_backlog_bytes: 4_000,
        ..EngineConfig::default()
    };
    let mut host = Host::with_config(key(900).did(), &space, config);
    host.join(1, writer.did());
    host.join(2, reader.did());
    let mut signer = VersionSigner::new(writer, &space);
    for n in 0..100 {
        host.receive_versions(1, &[signer.write(&Draft::first(&format!("r{n}"), "one"))]);
        host.settle();
        host.take_sent(1);
    }
    assert_eq!(
        host.rows.versions.len(),
        100,
        "a commit never waits for a peer"
    );
    let unread: usize = host.sent.iter().map(|(_, message)| message.len()).sum();
    assert!(
        unread < 8_000,
        "{unread} bytes are queued for a stalled peer"
    );
    assert!(host.metrics.contains(&Metric::Limited("send_backlog")));

    host.take_sent(2);
    host.now += 2_000;
    host.event(Event::Tick);
    let sent = host.take_sent(2);
    assert_matches!(
        &sent[..],
        [PeerMessage::Sync(Message::Hello(_))],
        "expected a hello once it has credit: {sent:?}"
    );
}

#[test]
fn a_slow_peers_requests_wait_until_its_backlog_drains() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let config = EngineConfig {
        max_backlog_bytes: 100,
        ..EngineConfig::default()
    };
    let mut host = Host::with_config(key(900).did(), &space, config);
    host.join(1, founder.did());
    let want = || {
        Message::Want(Want {
            id: RequestId::from(1),
            ids: vec![],
        })
    };
    let before = host.handled_bytes;
    host.receive_sync(1, want());
    assert_eq!(host.handled_bytes, before, "the greeting is still unread");
    host.take_sent(1);
    assert_eq!(host.handled_bytes, before + 1);
}

#[test]
fn the_101st_malformed_message_closes_the_connection() {
    let founder = key(1);
    let mut host = Host::new(key(900).did(), &space(&[&founder], &[]));
    host.join(1, founder.did());
    for _ in 0..100 {
        host.receive(1, b"not json");
    }
    assert!(host.closed.is_empty());
    host.receive(1, b"[]");
    assert_eq!(host.closed, [(PeerId(1), 1008)]);
    assert_eq!(host.limit_hits("malformed"), 101);
}

#[test]
fn an_unanswered_session_times_out_and_restarts_on_the_next_hello() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let (lower, higher) = nodes();
    let mut host = Host::new(lower, &space);
    host.join(1, higher);
    host.take_sent(1);
    let hello = || {
        let sums = [("app.note".into(), Some([7; 16]))].into();
        Message::Hello(Hello {
            checks_files: false,
            is_restoring: false,
            protocol: Protocol::LATEST,
            extent: Extent::Unstated,
            holds: Holds::All,
            sums,
            reply: false,
            depth: Depth::Full,
        })
    };
    let reconciles = |host: &mut Host| {
        host.take_sent(1)
            .iter()
            .filter(|message| matches!(message, PeerMessage::Sync(Message::Reconcile(_))))
            .count()
    };
    host.receive_sync(1, hello());
    assert_eq!(reconciles(&mut host), 1);
    host.receive_sync(1, hello());
    assert_eq!(
        reconciles(&mut host),
        0,
        "one session of a collection at a time"
    );
    host.now += 31_000;
    host.event(Event::Tick);
    host.receive_sync(1, hello());
    assert_eq!(reconciles(&mut host), 1);
}

#[test]
fn the_peer_whose_did_sorts_first_initiates_and_the_other_replies_once() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let (lower, higher) = nodes();
    let mut host = Host::new(higher, &space);
    host.join(1, lower);
    host.take_sent(1);
    host.now += 1_000;
    let hello = |reply| {
        Message::Hello(Hello {
            checks_files: false,
            is_restoring: false,
            protocol: Protocol::LATEST,
            extent: Extent::Unstated,
            holds: Holds::All,
            sums: [("app.note".into(), None)].into(),
            reply,
            depth: Depth::Full,
        })
    };
    host.receive_sync(1, hello(false));
    let sent = host.take_sent(1);
    assert_matches!(&sent[..], [PeerMessage::Sync(Message::Hello(hello))] if hello.reply);
    host.receive_sync(1, hello(true));
    assert!(
        host.take_sent(1).is_empty(),
        "a reply is never answered by another hello"
    );
}

/// A random history in write order, with forks, retained versions and deletes.
fn random_history(signer: &mut VersionSigner, choices: &[(u8, u8)]) -> Vec<Object> {
    let mut versions: Vec<Object> = Vec::new();
    for (index, (kind, target)) in choices.iter().enumerate() {
        let second = u64::from(*target);
        let retain = kind % 7 == 0;
        let name = format!("r{}", target % 5);
        let version = match (kind % 4, versions.is_empty()) {
            (0, _) | (_, true) => signer.write(&Draft {
                retain,
                second,
                ..Draft::first(&name, &format!("{index}"))
            }),
            (1, _) => {
                let prev = versions[usize::from(*target) % versions.len()].clone();
                signer.write(&Draft {
                    retain,
                    second,
                    ..Draft::after(&prev, None)
                })
            }
            _ => {
                let prev = versions[usize::from(*target) % versions.len()].clone();
                signer.write(&Draft {
                    retain,
                    second,
                    ..Draft::after(&prev, Some(&format!("{index}")))
                })
            }
        };
        versions.push(version);
    }
    versions
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    /// Any order and batching, duplicates, stubs, failed commits and reordered effects give the
    /// same rows as delivery one by one in write order.
    #[test]
    #[ignore = "slow: ./test core"]
    fn any_delivery_order_gives_the_same_rows(
        choices in prop::collection::vec(any::<(u8, u8)>(), 1..40),
        order in any::<u64>(),
        failing in 0usize..4,
        group in 1usize..9,
    ) {
        use rand::seq::SliceRandom;
        use rand::{RngExt, SeedableRng};
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut signer = VersionSigner::new(founder.clone(), &space);
        let versions = random_history(&mut signer, &choices);

        let mut reference = Host::new(key(900).did(), &space);
        reference.join(1, founder.did());
        for version in &versions {
            reference.receive_versions(1, std::slice::from_ref(version));
            reference.settle();
        }

        let mut rng = rand::rngs::StdRng::seed_from_u64(order);
        let mut shuffled = versions.clone();
        for version in &versions {
            if version.contains("body") && !version.contains("retain") && rng.random_bool(0.3) {
                shuffled.push(to_stub(version));
            }
        }
        shuffled.shuffle(&mut rng);
        let mut host = Host::new(key(900).did(), &space);
        host.shuffle(order);
        host.failing_commits = failing;
        host.failure = if order % 2 == 0 { StoreFailure::Unavailable } else { StoreFailure::Conflict };
        host.join(1, founder.did());
        host.join(2, key(2).did());
        for chunk in shuffled.chunks(group) {
            host.receive_versions(1 + u64::from(rng.random_bool(0.5)), chunk);
            for _ in 0..rng.random_range(0..4) {
                host.step();
            }
        }
        host.settle();
        // Resend everything to a healthy store, as a later sync would, to recover versions that
        // were evicted or dropped after a conflict.
        host.failing_commits = 0;
        host.receive_versions(1, &versions);
        host.settle();
        prop_assert_eq!(host.engine.waiting_usage(), (0, 0));
        let snapshot = |host: &Host| host.rows.versions.values().map(|row| (row.id, row.body.clone())).collect::<Vec<_>>();
        prop_assert_eq!(snapshot(&host), snapshot(&reference));
        prop_assert_eq!(&host.rows.records, &reference.rows.records);
    }
}
