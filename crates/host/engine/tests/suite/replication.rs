//! Replication between hosts and peers converges despite disconnects, partial responses and store
//! failures.

use crate::support;
use std::collections::BTreeMap;

use crate::support::host::{Host, sync_all};
use engine::{EngineConfig, Event, PeerId, PeerMessage, StoreFailure};
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_sync::message::{Message, Versions, Want};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// Version chains of varying length, some ending in a delete, in write order.
fn history(signer: &mut VersionSigner, records: u64, prefix: &str) -> Vec<Object> {
    let mut versions = Vec::new();
    for n in 0..records {
        let mut last = signer.write(&Draft {
            second: n,
            retain: n % 3 == 0,
            ..Draft::first(&format!("{prefix}{n}"), "one")
        });
        for edit in 0..n % 4 {
            let next = signer.write(&Draft {
                second: n + edit,
                ..Draft::after(&last, (edit < 2).then_some("next"))
            });
            versions.push(std::mem::replace(&mut last, next));
        }
        versions.push(last);
    }
    versions
}

#[test]
#[ignore = "slow: ./test core"]
fn three_hosts_in_a_ring_reach_the_same_rows() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let nodes: Vec<Did> = (0..3).map(|n| key(900 + n).did()).collect();
    let mut hosts: Vec<Host> = nodes.iter().map(|node| Host::new(*node, &space)).collect();

    let mut signer = VersionSigner::new(founder, &space);
    let mut total = 0;
    for (n, host) in hosts.iter_mut().enumerate() {
        host.join(70, key(1).did());
        for chunk in history(&mut signer, 60, &format!("h{n}-")).chunks(50) {
            total += chunk.len();
            host.receive_versions(70, chunk);
            host.settle();
        }
        host.event(Event::PeerLeft { peer: PeerId(70) });
        host.sent.clear();
    }

    for (host, to) in [(0, 1), (1, 0), (1, 2), (2, 1), (2, 0), (0, 2)] {
        hosts[host].join(to as u64, nodes[to]);
    }
    for _ in 0..5 {
        sync_all(&mut hosts);
        for host in &mut hosts {
            host.now += 40_000;
            host.event(Event::Tick);
        }
    }
    sync_all(&mut hosts);

    for host in &hosts {
        assert_eq!(host.rows.versions.len(), total);
        assert_eq!(host.rows, hosts[0].rows);
        assert_eq!(host.engine.waiting_usage(), (0, 0));
        assert_eq!(host.engine.tracked_ids(), 0);
    }

    // Hosts that are level send only hellos.
    for host in &mut hosts {
        host.now += 300_000;
        host.event(Event::Tick);
        let quiet = host.sent.iter().all(|(_, message)| {
            matches!(
                support::host::parse_message(message),
                PeerMessage::Sync(Message::Hello(_))
            )
        });
        assert!(quiet);
    }
}

#[test]
fn unrequested_versions_in_a_response_are_ignored() {
    let (lower, higher) = {
        let a = key(900).did();
        let b = key(901).did();
        if a < b { (a, b) } else { (b, a) }
    };
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(lower, &space);
    host.join(1, higher);
    host.take_sent(1);

    let mut signer = VersionSigner::new(founder, &space);
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    let other = signer.write(&Draft::first("b", "one"));
    let answer = |id, versions: &[&Object]| {
        let versions = versions
            .iter()
            .map(|version| Value::Object((*version).clone()));
        Message::Versions(Versions {
            id: Some(id),
            versions: versions.collect(),
        })
    };

    host.receive_versions(1, std::slice::from_ref(&edit));
    while host.step() {}
    let request = host
        .take_sent(1)
        .into_iter()
        .find_map(|message| match message {
            PeerMessage::Sync(Message::Want(Want { id, ids })) => Some((id, ids)),
            _ => None,
        });
    let (id, ids) = request.expect("the predecessor is requested");
    assert_eq!(ids, [version_id(&first)]);

    host.receive_sync(1, answer(9.into(), &[&other]));
    host.receive_sync(1, answer(id, &[&other, &first, &first]));
    host.receive_sync(1, answer(id, &[&other]));
    host.settle();
    assert_eq!(
        host.rows.versions.len(),
        2,
        "only requested versions are stored"
    );
    assert!(!host.rows.versions.contains_key(&version_id(&other)));
}

#[test]
fn omitted_ids_are_requested_again_until_a_response_is_empty() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());
    host.take_sent(1);

    let mut signer = VersionSigner::new(founder, &space);
    let chains: Vec<(Object, Object)> = (0..5)
        .map(|n| {
            let first = signer.write(&Draft::first(&format!("r{n}"), "one"));
            let edit = signer.write(&Draft::after(&first, Some("two")));
            (first, edit)
        })
        .collect();
    let edits: Vec<Object> = chains.iter().map(|(_, edit)| edit.clone()).collect();
    host.receive_versions(1, &edits);
    while host.step() {}

    let mut requested = 0;
    let mut rounds = 0;
    loop {
        let messages = host.take_sent(1);
        let wants: Vec<&Want> = messages
            .iter()
            .filter_map(|message| match message {
                PeerMessage::Sync(Message::Want(want)) => Some(want),
                _ => None,
            })
            .collect();
        if wants.is_empty() {
            break;
        }

        rounds += 1;
        for want in wants {
            requested += want.ids.len();
            // Return one version per response, and none from the fourth round on.
            let response: Vec<Value> = chains
                .iter()
                .filter(|(first, _)| version_id(first) == want.ids[0] && rounds < 4)
                .map(|(first, _)| Value::Object(first.clone()))
                .collect();
            host.receive_sync(
                1,
                Message::Versions(Versions {
                    id: Some(want.id),
                    versions: response,
                }),
            );
        }
        while host.step() {}
    }

    assert_eq!(host.rows.versions.len(), 6, "three chains are stored");
    assert_eq!(
        requested,
        5 + 4 + 3 + 2,
        "an empty response ends the retries"
    );
}

#[test]
fn missing_versions_are_sent_newest_first_and_grouped_by_record() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let (lower, higher) = {
        let a = key(900).did();
        let b = key(901).did();
        if a < b { (a, b) } else { (b, a) }
    };
    let config = EngineConfig {
        ids_per_request: 7,
        ..EngineConfig::default()
    };
    let mut a = Host::with_config(lower, &space, config);

    let mut signer = VersionSigner::new(founder, &space);
    a.join(7, key(1).did());
    let mut last = BTreeMap::new();
    let mut firsts = Vec::new();
    for n in 0..30u64 {
        let first = signer.write(&Draft {
            second: n,
            ..Draft::first(&format!("r{n:02}"), "one")
        });
        a.receive_versions(7, std::slice::from_ref(&first));
        firsts.push(first);
    }

    for n in [3usize, 17, 25] {
        let edit = signer.write(&Draft {
            second: 100 + n as u64,
            ..Draft::after(&firsts[n], Some("two"))
        });
        a.receive_versions(7, std::slice::from_ref(&edit));
        last.insert(
            testkit::signer::text(&edit, "key").to_owned(),
            version_id(&edit),
        );
    }

    a.settle();
    a.event(Event::PeerLeft { peer: PeerId(7) });
    a.sent.clear();

    let mut b = Host::new(higher, &space);
    // Each host's peer id is its index in `hosts`.
    a.join(1, higher);
    b.join(0, lower);
    let mut hosts = [a, b];

    let mut sent: Vec<Vec<Object>> = Vec::new();
    for _ in 0..200 {
        let [a, b] = &mut hosts;
        while a.step() {}
        while b.step() {}
        for (_, message) in &a.sent {
            if let PeerMessage::Sync(Message::Versions(versions)) =
                support::host::parse_message(message)
            {
                let objects = versions.versions.into_iter().filter_map(Value::into_object);
                sent.push(objects.collect());
            }
        }

        for (from, to) in [(0, 1), (1, 0)] {
            for (peer, message) in std::mem::take(&mut hosts[from].sent) {
                let bytes = message.len();
                hosts[from].event(Event::Credit { peer, bytes });
                hosts[to].receive(from as u64, &message);
            }
        }
    }

    assert_eq!(hosts[1].rows, hosts[0].rows);
    let mut previous = u64::MAX;
    for message in &sent {
        assert!(message.len() <= 7);
        let mut by_key: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for version in message {
            let timestamp = hosts[0].rows.versions[&version_id(version)].timestamp;
            let key = testkit::signer::text(version, "key");
            by_key.entry(key).or_default().push(timestamp);
        }
        for (key, times) in &by_key {
            let expected = if last.contains_key(*key) { 2 } else { 1 };
            assert_eq!(times.len(), expected, "a record's versions go together");
        }
        let newest = by_key.values().filter_map(|times| times.iter().max()).max();
        let newest = *newest.expect("not empty");
        assert!(newest <= previous, "newest first");
        previous = newest;
    }

    assert_eq!(sent.iter().map(Vec::len).sum::<usize>(), 33);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 80, ..ProptestConfig::default() })]

    /// Peers join, send and leave while reads and commits fail at random, some commits after being
    /// applied. The final rows must match in-order delivery to a healthy store, sums must match the
    /// rows, and every connected peer must get all its credit back.
    #[test]
    #[ignore = "slow"]
    fn nothing_is_lost_despite_disconnects_and_store_failures(
        seed in any::<u64>(),
        records in 1u64..14,
        fail_one_in in 2u32..8,
        persist_on_failure in any::<bool>(),
        ingest_bytes in prop_oneof![Just(0usize), Just(1 << 20)],
        group in 1usize..12,
    ) {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut signer = VersionSigner::new(founder.clone(), &space);
        let versions = history(&mut signer, records, "r");
        let mut reference = Host::new(key(900).did(), &space);
        reference.join(1, founder.did());
        for version in &versions {
            reference.receive_versions(1, std::slice::from_ref(version));
            reference.settle();
        }

        let mut rng = StdRng::seed_from_u64(seed);
        let config = EngineConfig { ingest_bytes, versions_per_commit: group, ..EngineConfig::default() };
        let mut host = Host::with_config(key(900).did(), &space, config);
        host.shuffle(seed);
        host.fail_one_in = Some(fail_one_in);
        host.persist_on_failure = persist_on_failure;
        host.failure = StoreFailure::Unavailable;
        let mut bytes_sent: BTreeMap<u64, usize> = BTreeMap::new();
        let mut next_peer = 0;
        for _ in 0..120 {
            match rng.random_range(0..10) {
                0 | 1 => {
                    next_peer += 1;
                    bytes_sent.insert(next_peer, 0);
                    // Some peers share a DID.
                    host.join(next_peer, key(100 + next_peer % 4).did());
                }
                2 => if let Some(peer) = bytes_sent.keys().copied().collect::<Vec<_>>().choose_one(&mut rng) {
                    bytes_sent.remove(&peer);
                    host.event(Event::PeerLeft { peer: PeerId(peer) });
                },
                3 | 4 => if let Some(peer) = bytes_sent.keys().copied().collect::<Vec<_>>().choose_one(&mut rng) {
                    let mut batch = versions.clone();
                    batch.shuffle(&mut rng);
                    batch.truncate(rng.random_range(1..6));
                    host.receive_versions(peer, &batch);
                    *bytes_sent.entry(peer).or_default() += 1;
                },
                5 => if let Some(peer) = bytes_sent.keys().copied().collect::<Vec<_>>().choose_one(&mut rng) {
                    let ids = versions.iter().map(version_id).collect();
                    host.receive_sync(peer, Message::Want(Want { id: 5.into(), ids }));
                    *bytes_sent.entry(peer).or_default() += 1;
                },
                6 => {
                    if let Some(wake) = host.engine.next_wake() {
                        host.now = host.now.max(wake);
                    }
                    host.event(Event::Tick);
                }
                _ => {
                    for _ in 0..rng.random_range(1..6) {
                        host.step();
                    }
                    for peer in bytes_sent.keys() {
                        host.take_sent(*peer);
                    }
                }
            }
        }
        host.fail_one_in = None;
        next_peer += 1;
        host.join(next_peer, key(99).did());
        bytes_sent.insert(next_peer, 0);
        for version in &versions {
            host.receive_versions(next_peer, std::slice::from_ref(version));
            *bytes_sent.entry(next_peer).or_default() += 1;
        }
        for _ in 0..200 {
            while host.step() {}
            for peer in bytes_sent.keys() {
                host.take_sent(*peer);
            }
            if let Some(wake) = host.engine.next_wake().filter(|wake| *wake < host.now + 29_000) {
                host.now = host.now.max(wake);
                host.event(Event::Tick);
            }
        }
        host.in_doubt = false;
        prop_assert_eq!(host.engine.waiting_usage(), (0, 0));
        let snapshot = |host: &Host| host.rows.versions.values().map(|row| (row.id, row.body.clone())).collect::<Vec<_>>();
        prop_assert_eq!(snapshot(&host), snapshot(&reference));
        prop_assert_eq!(&host.rows.records, &reference.rows.records);
        // `Host` checks the sums in the new peer's hello against the stored rows.
        host.join(next_peer + 1, key(98).did());
        host.take_sent(next_peer + 1);
        for (peer, bytes) in &bytes_sent {
            let handled = host.handled_by_peer.get(&PeerId(*peer)).copied().unwrap_or_default();
            prop_assert_eq!(handled, *bytes, "peer {}", peer);
        }
    }
}

/// Delivers sent messages over the links that are up and drops the rest.
fn deliver(hosts: &mut [Host], links: &BTreeMap<(usize, u64), (usize, u64)>) {
    for from in 0..hosts.len() {
        for (peer, message) in std::mem::take(&mut hosts[from].sent) {
            let Some((to, as_peer)) = links.get(&(from, peer.0)).copied() else {
                continue;
            };
            let bytes = message.len();
            hosts[from].event(Event::Credit { peer, bytes });
            hosts[to].receive(as_peer, &message);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// Three hosts in a ring start with random subsets of one history. Links break and stores fail;
    /// after recovery, all hosts have the same rows.
    #[test]
    #[ignore = "slow: ./test core"]
    fn a_ring_whose_links_break_and_whose_stores_fail_reaches_the_same_rows(
        seed in any::<u64>(),
        records in 3u64..12,
        fail_one_in in 3u32..9,
        persist_on_failure in any::<bool>(),
        offer_bytes in prop_oneof![Just(1usize), Just(1 << 20)],
    ) {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes: Vec<Did> = (0..3).map(|n| key(900 + n).did()).collect();
        let config = EngineConfig { offer_bytes, runs_per_read: 2, item_cache_bytes: 2_000, ids_per_request: 5, ..EngineConfig::default() };
        let mut hosts: Vec<Host> = nodes
            .iter()
            .map(|node| Host::with_config(*node, &space, config.clone()))
            .collect();

        let mut signer = VersionSigner::new(founder.clone(), &space);
        let versions = history(&mut signer, records, "r");
        for (n, host) in hosts.iter_mut().enumerate() {
            host.join(1_000, founder.did());
            for version in &versions {
                if rng.random_bool(0.5) {
                    host.receive_versions(1_000, std::slice::from_ref(version));
                }
            }
            host.settle();
            host.event(Event::PeerLeft { peer: PeerId(1_000) });
            host.sent.clear();
            host.shuffle(seed.wrapping_add(n as u64));
            host.fail_one_in = Some(fail_one_in);
            host.persist_on_failure = persist_on_failure;
        }

        // Maps each end of a link, as (host index, peer id), to the other end.
        let mut links: BTreeMap<(usize, u64), (usize, u64)> = BTreeMap::new();
        let mut next_peer = 0;
        for _ in 0..150 {
            match rng.random_range(0..12) {
                0 => {
                    let (a, b) = [(0, 1), (1, 2), (2, 0)][rng.random_range(0..3)];
                    let up = links.iter().find(|((from, _), (to, _))| (*from, *to) == (a, b));
                    if let Some((one, other)) = up.map(|(one, other)| (*one, *other)) {
                        for (host, peer) in [one, other] {
                            links.remove(&(host, peer));
                            hosts[host].event(Event::PeerLeft { peer: PeerId(peer) });
                        }
                    } else {
                        next_peer += 1;
                        links.insert((a, next_peer), (b, next_peer));
                        links.insert((b, next_peer), (a, next_peer));
                        hosts[a].join(next_peer, nodes[b]);
                        hosts[b].join(next_peer, nodes[a]);
                    }
                }
                1 => for host in &mut hosts {
                    if let Some(wake) = host.engine.next_wake() {
                        host.now = host.now.max(wake);
                        host.event(Event::Tick);
                    }
                },
                _ => {
                    for host in &mut hosts {
                        host.step();
                    }
                    deliver(&mut hosts, &links);
                }
            }
        }

        for (host, peer) in links.keys().copied().collect::<Vec<_>>() {
            hosts[host].event(Event::PeerLeft { peer: PeerId(peer) });
        }
        links.clear();
        for host in &mut hosts {
            host.fail_one_in = None;
            host.sent.clear();
            // Finish judging the versions that were already received.
            host.settle();
        }

        for (a, b) in [(0, 1), (1, 2), (2, 0)] {
            next_peer += 1;
            links.insert((a, next_peer), (b, next_peer));
            links.insert((b, next_peer), (a, next_peer));
            hosts[a].join(next_peer, nodes[b]);
            hosts[b].join(next_peer, nodes[a]);
        }

        // Several minutes of periodic hellos, each followed by a full sync.
        for _ in 0..12 {
            for _ in 0..400 {
                for host in &mut hosts {
                    while host.step() {}
                }
                deliver(&mut hosts, &links);
            }
            for host in &mut hosts {
                host.in_doubt = false;
                host.now += 31_000;
                host.event(Event::Tick);
            }
        }

        let known: std::collections::BTreeSet<_> = hosts
            .iter()
            .flat_map(|host| host.rows.versions.keys().copied())
            .collect();
        for host in &hosts {
            prop_assert_eq!(host.rows.versions.len(), known.len());
            let bodies = |host: &Host| host.rows.versions.values().map(|row| row.body.clone()).collect::<Vec<_>>();
            prop_assert_eq!(bodies(host), bodies(&hosts[0]));
            prop_assert_eq!(&host.rows.records, &hosts[0].rows.records);
            prop_assert_eq!(host.engine.tracked_ids(), 0);
        }
    }
}

trait ChooseOne {
    fn choose_one(&self, rng: &mut StdRng) -> Option<u64>;
}

impl ChooseOne for Vec<u64> {
    fn choose_one(&self, rng: &mut StdRng) -> Option<u64> {
        (!self.is_empty()).then(|| self[rng.random_range(0..self.len())])
    }
}
