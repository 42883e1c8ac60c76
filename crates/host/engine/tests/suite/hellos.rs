//! When the host sends hellos, and how many.

use engine::{EngineConfig, Event, Millis, PeerMessage};
use minca_record::json::Object;
use minca_sync::message::{Message, RequestId, Want};
use testkit::signer::{Draft, version_id};
use testkit::sync_client::CopyKind;

use crate::support::client::Client;
use crate::support::host::{Host, parse_message};
use crate::support::host_and_signer;
use crate::support::responder::{did_after, hello};

/// The `reply` flag of each hello sent to peer 2 since the last call.
fn hellos(host: &mut Host) -> Vec<bool> {
    let flags = host
        .take_sent(2)
        .into_iter()
        .filter_map(|message| match message {
            PeerMessage::Sync(Message::Hello(hello)) => Some(hello.reply),
            _ => None,
        });
    flags.collect()
}

fn advance(host: &mut Host, duration: Millis) {
    while host.step() {}
    let end = host.now + duration;
    while let Some(wake) = host.engine.next_wake().filter(|wake| *wake <= end) {
        host.now = host.now.max(wake);
        host.event(Event::Tick);
    }
    host.now = end;
}

#[test]
fn every_hello_except_a_reply_is_answered() {
    for host_initiates in [true, false] {
        let (mut host, _) = host_and_signer(EngineConfig::default());
        host.join(2, did_after(host.node, host_initiates));
        assert_eq!(hellos(&mut host), [false]);
        // Ten a second for three minutes.
        for _ in 0..1_800 {
            host.receive_sync(2, hello(&[], false));
            host.receive_sync(2, hello(&[], true));
            assert_eq!(hellos(&mut host), [true]);
            advance(&mut host, 100);
        }
        host.receive_sync(2, hello(&[("app.note", None)], false));
        assert_eq!(hellos(&mut host), [true]);
    }
}

#[test]
fn a_writer_counts_as_synced_soon_after_a_live_write() {
    for initiates in [true, false] {
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        let mut client = Client::connect(&mut host, 2, initiates);
        client.run(&mut host, 1_000);
        client.write(&signer.write(&Draft::first("a", "one")));
        client.run(&mut host, 150);
        assert!(client.is_synced());
    }
}

#[test]
fn throttled_hellos_get_one_late_answer_and_block_nothing() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        hellos_per_minute: 30,
        ..EngineConfig::default()
    });
    host.join(2, did_after(host.node, false));
    host.take_sent(2);
    for _ in 0..500 {
        host.receive_sync(2, hello(&[], false));
    }
    assert_eq!(
        (hellos(&mut host).len(), host.limit_hits("hello_rate")),
        (30, 470)
    );
    // A reply does not cancel the pending answer.
    host.receive_sync(2, hello(&[], true));
    let version = signer.write(&Draft::first("a", "one"));
    host.push(2, &version);
    while host.step() {}
    assert_eq!(host.acknowledged(2), [version_id(&version)]);
    advance(&mut host, 10_000);
    assert_eq!(hellos(&mut host), [false, true]);
}

#[test]
fn differing_hellos_during_a_download_share_an_answer() {
    let (mut host, _) = host_and_signer(EngineConfig::default());
    host.join(2, did_after(host.node, false));
    host.take_sent(2);
    for id in (0..70).map(RequestId::from) {
        host.receive_sync(2, Message::Want(Want { id, ids: vec![] }));
        host.receive_sync(2, hello(&[("app.note", None)], false));
        advance(&mut host, 100);
    }
    assert_eq!(hellos(&mut host), [true], "after five seconds");
    advance(&mut host, 500);
    assert_eq!(hellos(&mut host), [true], "after the download");
}

#[test]
#[ignore = "slow: ./test core"]
fn hellos_are_a_small_part_of_an_upload_to_thousands_of_collections() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let names = (0..3_000).map(|n| format!("app.c{n}"));
    let versions: Vec<Object> = names
        .map(|name| {
            signer.write(&Draft {
                collection: &name,
                ..Draft::first(&name, "x")
            })
        })
        .collect();
    for batch in versions.chunks(30) {
        host.receive_versions(1, batch);
        advance(&mut host, 200);
    }
    advance(&mut host, 3_000);
    assert_eq!(host.rows.versions.len(), versions.len());
    let is_hello =
        |message: &&Vec<u8>| matches!(parse_message(message), PeerMessage::Sync(Message::Hello(_)));
    let sent = host.sent.iter().map(|(_, message)| message);
    assert!(sent.clone().next_back().is_some_and(|last| is_hello(&last)));
    let bytes: usize = sent.filter(is_hello).map(Vec::len).sum();
    assert!(bytes as u64 * 10 < host.rows.bytes(), "{bytes} bytes");
}

#[test]
fn long_collection_names_lower_the_hello_rate() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let collection = &"a".repeat(200_000);
    host.push(
        1,
        &signer.write(&Draft {
            collection,
            ..Draft::first("a", "x")
        }),
    );
    host.settle();
    host.join(2, did_after(host.node, false));
    for _ in 0..100 {
        host.receive_sync(2, hello(&[], false));
        host.take_sent(2);
    }
    assert!(host.limit_hits("hello_rate") > 0);
}

#[test]
fn the_reply_to_an_opening_hello_leaves_time_for_the_first_sessions() {
    let (mut host, _) = host_and_signer(EngineConfig::default());
    host.join(2, did_after(host.node, false));
    host.receive_sync(2, hello(&[("app.note", None)], false));
    assert_eq!(hellos(&mut host), [false]);
    advance(&mut host, 500);
    assert_eq!(hellos(&mut host), [true]);
}

#[test]
#[ignore = "slow"]
fn idle_peers_of_every_kind_cause_no_store_operation_for_a_day() {
    for (initiates, kind) in [true, false]
        .into_iter()
        .flat_map(|initiates| CopyKind::ALL.map(|kind| (initiates, kind)))
    {
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        host.push(1, &signer.write(&Draft::first("a", "one")));
        host.settle();
        let mut client = Client::connect(&mut host, 2, initiates);
        client.set_copy(kind, &[]);
        client.run(&mut host, 2_000);
        assert!(client.is_synced());
        for _ in 0..2 * 60 * 24 {
            host.now += 30_000;
            host.event(Event::ReleaseMemory);
            (0..3).for_each(|_| client.step(&mut host));
            assert!(!host.has_pending(|_| true));
        }
        assert!(client.counters().messages_received > 2 * 60 * 24);
    }
}
