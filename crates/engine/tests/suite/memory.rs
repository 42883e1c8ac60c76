//! What an open space says it takes in memory, held against what the process takes, and how
//! it does with less.

use std::collections::BTreeSet;

use crate::support::host::Host;
use crate::support::responder::{answer, did_after, hello};
use engine::{Engine, EngineConfig, Event, PeerMessage};
use minca_record::did::Did;
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_sync::item::Item;
use minca_sync::message::{Hello, Holds, Message};
use minca_sync::negentropy::SortedItems;
use minca_sync::shallow::Depth;
use testkit::pen::{Draft, Pen, id_of, key, space};

/// Bytes of this process that are in memory.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.expect("a line").trim().trim_end_matches(" kB");
    kilobytes.parse::<usize>().expect("a number") * 1024
}

/// Opens a space many times and compares what the engines say with what the process grew by.
/// Gives the engines back, so that no memory is used twice.
fn compare(what: &str, count: usize, open: impl Fn() -> Host) -> Vec<Engine> {
    // What is made once, however often a space is opened.
    let first = open().engine;
    let before = resident();
    let mut engines: Vec<Engine> = (0..count).map(|_| open().engine).collect();
    let took = resident().saturating_sub(before);
    let said: usize = engines.iter().map(|engine| engine.memory().bytes).sum();
    let (said_each, took_each) = (said / count, took / count);
    assert!(
        said_each < 2 * took_each && took_each < 2 * said_each,
        "{what}: said {said_each} bytes, took {took_each}"
    );
    engines.push(first);
    engines
}

/// Has a peer say it holds so many versions of a collection more than the host, and takes what
/// it is asked.
fn claim(host: &mut Host, peer: u64, collection: &str, count: u64) {
    let items: SortedItems = (0..count)
        .map(|n| Item {
            timestamp: n,
            id: sha256(&n.to_be_bytes()),
        })
        .collect();
    host.hear_sync(peer, hello(&[(collection, Some([7; 16]))], false));
    while host.step() {}
    loop {
        let said = host.take_sent(peer).into_iter();
        let mut asked = said.filter_map(|message| match message {
            PeerMessage::Sync(Message::Reconcile(reconcile)) => Some(reconcile),
            _ => None,
        });
        let Some(reconcile) = asked.next_back() else {
            return;
        };
        host.hear_sync(peer, answer(reconcile, &items));
        while host.step() {}
    }
}

/// Hosts hold many of these at once. Whatever a map or a list takes room for in advance counts
/// in each of them.
#[test]
fn a_space_with_one_peer_takes_little() {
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
fn what_a_space_says_it_takes_is_about_what_it_takes() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let node = key(900).did();
    let dids: Vec<Did> = (0..300).map(|n| key(1_000 + n).did()).collect();
    let mut pen = Pen::new(founder.clone(), &constitution);
    let open = || {
        let mut host = Host::new(node, &constitution);
        host.join(1, founder.did());
        host
    };
    let mut kept = Vec::new();

    kept.push(compare("nothing", 1_000, || Host::new(node, &constitution)));

    kept.push(compare("100 peers", 50, || {
        let mut host = Host::new(node, &constitution);
        for (peer, did) in (1..).zip(&dids[..100]) {
            host.join(peer, *did);
        }
        host
    }));

    for count in [1, 30, 300] {
        let mut changes: Vec<Object> = Vec::new();
        for did in &dids[..count] {
            let seen: Vec<_> = changes.last().map(id_of).into_iter().collect();
            changes.push(pen.assign(did, "editor", true, &seen));
        }
        let mut source = open();
        source.hear_versions(1, &changes);
        source.settle();
        assert_eq!(source.rows.versions.len(), count);
        kept.push(compare("changes of access", 6_000 / count, || {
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
                let first = pen.write(&Draft::first(&format!("r{n}"), "one"));
                pen.write(&Draft::after(&first, Some("two")))
            })
            .collect();
        let mut stored = open();
        for message in waiting.chunks(100) {
            stored.hear_versions(1, message);
            stored.settle();
        }
        kept.push(compare("versions that wait", 10, || {
            let mut host = open();
            host.engine = stored
                .rows
                .engine(node, &constitution, EngineConfig::default());
            assert_eq!(host.engine.waiting().0, count);
            host
        }));
    }

    let mut broken: Vec<Object> = (0..3_000)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    for version in &mut broken {
        version.insert("sig", "none");
    }
    kept.push(compare("refusals", 10, || {
        let mut host = open();
        host.hear_versions(1, &broken);
        host.settle();
        host
    }));

    for collection in ["app.note", &"長".repeat(128)] {
        kept.push(compare("ids noted", 10, || {
            let mut host = open();
            host.join(2, did_after(node, true));
            claim(&mut host, 2, collection, 20_000);
            assert!(host.engine.ids_noted() > 10_000);
            host
        }));
    }

    // Those of its last hello, and of one that is over the rate.
    for length in [8, 128] {
        let names = (0..1_000).map(|n| format!("{n:0length$}").into_boxed_str());
        let names: BTreeSet<Box<str>> = names.collect();
        kept.push(compare("names of collections", 50, || {
            let config = engine::EngineConfig {
                hellos_per_minute: 1,
                ..Default::default()
            };
            let mut host = Host::with(node, &constitution, config);
            host.join(2, did_after(node, true));
            for _ in 0..2 {
                let sums = names.iter().map(|name| (name.clone(), Some([7; 16])));
                let hello = Hello {
                    holds: Holds::Only(names.clone()),
                    sums: sums.collect(),
                    reply: false,
                    depth: Depth::Full,
                };
                host.hear_sync(2, Message::Hello(hello));
            }
            host
        }));
    }
}

#[test]
fn what_can_be_had_again_is_given_back_and_found_again() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let node = key(900).did();
    let mut pen = Pen::new(founder.clone(), &constitution);
    let mut host = Host::new(node, &constitution);
    host.join(1, did_after(node, true));
    let first = pen.write(&Draft::first("a", "one"));
    let edit = pen.write(&Draft::after(&first, Some("two")));
    let others: Vec<Object> = (0..100)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect();
    host.hear_versions(1, &others);
    host.hear_versions(1, std::slice::from_ref(&edit));
    host.settle();
    claim(&mut host, 1, "app.note", 10);
    assert_eq!(host.engine.waiting().0, 1);
    assert!(host.engine.items_bytes() > 0);
    let before = host.engine.memory();

    host.event(Event::GiveBack);
    let after = host.engine.memory();
    assert_eq!((host.engine.items_bytes(), host.engine.waiting().0), (0, 1));
    assert_eq!((before.bytes - after.bytes, after.spare), (before.spare, 0));

    // A member's waiting version is kept.
    host.hear_versions(1, &[first]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 102);
}

#[test]
fn a_space_short_of_memory_takes_in_one_message_at_a_time_and_everybodys() {
    let founder = key(1);
    let constitution = space(&[&founder], &[]);
    let mut pen = Pen::new(founder, &constitution);
    for is_short in [false, true] {
        let mut host = Host::new(key(900).did(), &constitution);
        host.event(Event::Short(is_short));
        let mut sent = 0;
        for peer in 1..=5 {
            host.join(peer, key(peer).did());
            for n in 0..4 {
                let version = pen.write(&Draft::first(&format!("r{peer}n{n}"), "one"));
                host.hear_versions(peer, &[version]);
                sent += 1;
            }
        }
        let begun = if is_short { 1 } else { sent };
        assert_eq!(host.lanes.len(), begun, "messages begun");
        host.settle();
        assert_eq!(host.rows.versions.len(), sent);
        for peer in 1..=5 {
            assert_eq!(host.acknowledged(peer).len(), 4);
        }
    }
}
