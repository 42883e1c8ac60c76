//! The engine's memory estimate compared with process RSS, and its behaviour under memory pressure.

use std::collections::BTreeSet;

use crate::support::host::Host;
use crate::support::responder::{answer, did_after, hello};
use engine::{Engine, EngineConfig, Event, PeerMessage};
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_record::protocol::Protocol;
use minca_sync::item::Item;
use minca_sync::message::{Extent, Hello, Holds, Message};
use minca_sync::negentropy::SortedItems;
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

/// Resident set size of this process, in bytes.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.expect("a line").trim().trim_end_matches(" kB");
    kilobytes.parse::<usize>().expect("a number") * 1024
}

/// Opens `count` engines and checks their memory estimates against RSS growth. Returns the engines
/// so that the allocator cannot reuse their memory in a later measurement.
fn check_estimate(label: &str, count: usize, open: impl Fn() -> Host) -> Vec<Engine> {
    // Exclude one-time allocations.
    let first = open().engine;
    let before = resident();
    let mut engines: Vec<Engine> = (0..count).map(|_| open().engine).collect();
    let actual = resident().saturating_sub(before);
    let estimated: usize = engines.iter().map(|engine| engine.memory().bytes).sum();
    let estimated_each = estimated / count;
    let actual_each = actual / count;
    assert!(
        estimated_each < 2 * actual_each && actual_each < 2 * estimated_each,
        "{label}: estimated {estimated_each} bytes, measured {actual_each}"
    );
    engines.push(first);
    engines
}

/// Runs a session in which `peer` claims to hold `count` versions that the host lacks.
fn claim_versions(host: &mut Host, peer: u64, collection: &str, count: u64) {
    let items: SortedItems = (0..count)
        .map(|n| Item {
            timestamp: n,
            id: sha256(&n.to_be_bytes()),
        })
        .collect();
    host.receive_sync(peer, hello(&[(collection, Some([7; 16]))], false));
    while host.step() {}
    loop {
        let sent = host.take_sent(peer).into_iter();
        let mut requests = sent.filter_map(|message| match message {
            PeerMessage::Sync(Message::Reconcile(reconcile)) => Some(reconcile),
            _ => None,
        });
        let Some(reconcile) = requests.next_back() else {
            return;
        };
        host.receive_sync(peer, answer(reconcile, &items));
        while host.step() {}
    }
}

/// A host keeps many spaces open, so any preallocated capacity is multiplied.
#[test]
#[ignore = "measures memory, so it needs its own process"]
fn a_space_with_one_peer_uses_little_memory() {
    const SPACES: usize = 2_000;
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let node = key(900).did();
    let open = || {
        let mut host = Host::new(node, &constitution);
        host.join(1, founder.did());
        host.engine
    };
    let _first = open();
    let before = resident();
    let engines: Vec<Engine> = (0..SPACES).map(|_| open()).collect();
    let each = resident().saturating_sub(before) / engines.len();
    assert!(each < 18 << 10, "each took {each} bytes");
}

#[test]
#[ignore = "measures memory, so it needs its own process"]
fn the_memory_estimate_is_close_to_actual_usage() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let node = key(900).did();
    let dids: Vec<Did> = (0..300).map(|n| key(1_000 + n).did()).collect();
    let mut signer = VersionSigner::new(founder.clone(), &constitution);
    let open = || {
        let mut host = Host::new(node, &constitution);
        host.join(1, founder.did());
        host
    };
    let mut engines = Vec::new();

    engines.push(check_estimate("empty space", 1_000, || {
        Host::new(node, &constitution)
    }));

    engines.push(check_estimate("100 peers", 50, || {
        let mut host = Host::new(node, &constitution);
        for (peer, did) in (1..).zip(&dids[..100]) {
            host.join(peer, *did);
        }
        host
    }));

    for count in [1, 30, 300] {
        let mut changes: Vec<Object> = Vec::new();
        for did in &dids[..count] {
            let seen: Vec<_> = changes.last().map(version_id).into_iter().collect();
            changes.push(signer.assign(did, "editor", true, &seen));
        }
        let mut source = open();
        source.receive_versions(1, &changes);
        source.settle();
        assert_eq!(source.rows.versions.len(), count);
        engines.push(check_estimate("access changes", 6_000 / count, || {
            let mut host = Host::new(node, &constitution);
            host.engine = source
                .rows
                .engine(node, &constitution, EngineConfig::default());
            host
        }));
    }

    {
        let count = 3_000;
        let waiting: Vec<Object> = (0..count)
            .map(|n| {
                let first = signer.write(&Draft::first(&format!("r{n}"), "one"));
                signer.write(&Draft::after(&first, Some("two")))
            })
            .collect();
        let mut stored = open();
        for message in waiting.chunks(100) {
            stored.receive_versions(1, message);
            stored.settle();
        }
        engines.push(check_estimate("waiting versions", 10, || {
            let mut host = open();
            host.engine = stored
                .rows
                .engine(node, &constitution, EngineConfig::default());
            assert_eq!(host.engine.waiting_usage().0, count);
            host
        }));
    }

    let mut broken: Vec<Object> = (0..3_000)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    for version in &mut broken {
        version.insert("sig", "none");
    }
    engines.push(check_estimate("refusals", 10, || {
        let mut host = open();
        host.receive_versions(1, &broken);
        host.settle();
        host
    }));

    for collection in ["app.note", &"長".repeat(128)] {
        engines.push(check_estimate("tracked ids", 10, || {
            let mut host = open();
            host.join(2, did_after(node, true));
            claim_versions(&mut host, 2, collection, 20_000);
            assert!(host.engine.tracked_ids() > 10_000);
            host
        }));
    }

    // The engine retains the names from the last hello and from one that was rate limited.
    for length in [8, 128] {
        let names = (0..1_000).map(|n| format!("{n:0length$}").into_boxed_str());
        let names: BTreeSet<Box<str>> = names.collect();
        engines.push(check_estimate("collection names", 50, || {
            let config = engine::EngineConfig {
                hellos_per_minute: 1,
                ..Default::default()
            };
            let mut host = Host::with_config(node, &constitution, config);
            host.join(2, did_after(node, true));
            for _ in 0..2 {
                let sums = names.iter().map(|name| (name.clone(), Some([7; 16])));
                let hello = Hello {
                    checks_files: false,
                    is_restoring: false,
                    protocol: Protocol::LATEST,
                    extent: Extent::Unstated,
                    holds: Holds::Only(names.clone()),
                    sums: sums.collect(),
                    reply: false,
                    depth: Depth::Full,
                };
                host.receive_sync(2, Message::Hello(hello));
            }
            host
        }));
    }
}

#[test]
fn reclaimable_memory_is_released_without_data_loss() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let node = key(900).did();
    let mut signer = VersionSigner::new(founder.clone(), &constitution);
    let mut host = Host::new(node, &constitution);
    host.join(1, did_after(node, true));
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    let others: Vec<Object> = (0..100)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    host.receive_versions(1, &others);
    host.receive_versions(1, std::slice::from_ref(&edit));
    host.settle();
    claim_versions(&mut host, 1, "app.note", 10);
    assert_eq!(host.engine.waiting_usage().0, 1);
    assert!(host.engine.item_cache_bytes() > 0);
    let before = host.engine.memory();

    host.event(Event::ReleaseMemory);
    let after = host.engine.memory();
    assert_eq!(
        (
            host.engine.item_cache_bytes(),
            host.engine.waiting_usage().0
        ),
        (0, 1)
    );
    assert_eq!(
        (before.bytes - after.bytes, after.reclaimable),
        (before.reclaimable, 0)
    );

    // A member's waiting version is kept.
    host.receive_versions(1, &[first]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 102);
}

#[test]
fn memory_pressure_serializes_ingest_without_starving_peers() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let mut signer = VersionSigner::new(founder, &constitution);
    for is_under_pressure in [false, true] {
        let mut host = Host::new(key(900).did(), &constitution);
        host.event(Event::MemoryPressure(is_under_pressure));
        let mut sent = 0;
        for peer in 1..=5 {
            host.join(peer, key(peer).did());
            for n in 0..4 {
                let version = signer.write(&Draft::first(&format!("r{peer}n{n}"), "one"));
                host.receive_versions(peer, &[version]);
                sent += 1;
            }
        }
        let started = if is_under_pressure { 1 } else { sent };
        assert_eq!(host.lanes.len(), started, "messages started");
        host.settle();
        assert_eq!(host.rows.versions.len(), sent);
        for peer in 1..=5 {
            assert_eq!(host.acknowledged(peer).len(), 4);
        }
    }
}
