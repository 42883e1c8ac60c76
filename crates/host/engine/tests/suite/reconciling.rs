//! Answering reconciliation during concurrent writes and with a small item cache.

use crate::support::host::Host;
use engine::{Effect, EngineConfig, Event, PeerMessage};
use minca_record::json::Object;
use minca_sync::item::Item;
use minca_sync::message::{Message, Reconcile, ReconcileReply, Reconciled, RequestId};
use minca_sync::negentropy::{
    FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space};

const COLLECTION: &str = "app.note";

/// A cache so small that sessions repeatedly wait for item reads.
fn small_cache_config() -> EngineConfig {
    EngineConfig {
        runs_per_read: 1,
        item_cache_bytes: 2_000,
        item_cache_ttl: 300,
        ..EngineConfig::default()
    }
}

fn records(signer: &mut VersionSigner, count: usize) -> Vec<Object> {
    (0..count)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect()
}

fn send_reconcile(host: &mut Host, peer: u64, message: Vec<u8>) {
    let reconcile = Reconcile {
        id: RequestId::from(7),
        collection: Some(COLLECTION.into()),
        message: Some(message),
        depth: Depth::Full,
    };
    host.receive_sync(peer, Message::Reconcile(reconcile));
}

/// Takes the `reconciled` payloads sent to a peer.
fn take_answers(host: &mut Host, peer: u64) -> Vec<Vec<u8>> {
    let sent = host.take_sent(peer).into_iter();
    let answers = sent.filter_map(|message| match message {
        PeerMessage::Sync(Message::Reconciled(Reconciled {
            reply: ReconcileReply::Message(message),
            ..
        })) => Some(message),
        _ => None,
    });
    answers.collect()
}

/// The answer of a reference responder that has all stored items in one sorted list.
fn reference_answer(host: &Host, message: Vec<u8>) -> Vec<u8> {
    let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    let stored: SortedItems = stored.into_iter().collect();
    let mut responder = Responder::new(message, FrameLimit::SYNC).expect("a valid message");
    match responder.step(&stored) {
        ResponderStep::Done(answer) => answer,
        ResponderStep::NeedsItems(_) => panic!("all items are in memory"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn answers_match_the_store_despite_concurrent_commits(
        seed in any::<u64>(),
        count in 1usize..200,
        fail_one_in in prop::option::of(4u32..20),
        persist_on_failure in any::<bool>(),
        has_short_ttl in any::<bool>(),
        starts_large in any::<bool>(),
    ) {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut config = small_cache_config();
        if !has_short_ttl {
            config.item_cache_ttl = 1_000_000_000;
        }
        let mut host = Host::with_config(key(900).did(), &space, config);
        let mut signer = VersionSigner::new(founder.clone(), &space);
        // A collection that fits in one run needs no read of runs.
        let initial = if starts_large { 130 } else { 0 };
        let versions = records(&mut signer, initial + count);
        let mut rng = StdRng::seed_from_u64(seed);

        host.join(1, founder.did());
        host.join(2, key(2).did());
        if starts_large {
            host.receive_versions(1, &versions[..initial]);
            host.settle();
        }
        host.shuffle(seed);
        host.fail_one_in = fail_one_in;
        host.persist_on_failure = persist_on_failure;

        let mut remaining = &versions[initial..];
        let mut is_pending = false;
        while !remaining.is_empty() {
            match rng.random_range(0..10) {
                0 => {
                    let batch;
                    (batch, remaining) = remaining.split_at(rng.random_range(1..=remaining.len().min(40)));
                    host.receive_versions(1, batch);
                }
                1 if !is_pending => {
                    let known = host.rows.items(COLLECTION, Depth::Full, &Span::ALL).into_iter();
                    let known: SortedItems = known.filter(|_| rng.random_bool(0.9)).collect();
                    send_reconcile(&mut host, 2, initiate(&known).expect("all items are in memory"));
                    is_pending = true;
                }
                2 => {
                    host.now += rng.random_range(0..200);
                    host.event(Event::Tick);
                }
                _ => {
                    host.step();
                }
            }
            is_pending &= take_answers(&mut host, 2).is_empty();
        }

        host.fail_one_in = None;
        host.settle();
        prop_assert_eq!(host.rows.versions.len(), versions.len());
        prop_assert!(!is_pending || take_answers(&mut host, 2).len() == 1);

        // Run a complete session now that writes have stopped.
        let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
        let known: SortedItems = stored.iter().copied().filter(|_| rng.random_bool(0.8)).collect();
        let mut needed = 0;
        let mut next = initiate(&known).ok();
        while let Some(message) = next.take() {
            send_reconcile(&mut host, 2, message.clone());
            host.settle();
            let answer = take_answers(&mut host, 2).pop().expect("an answer");
            prop_assert_eq!(&answer, &reference_answer(&host, message));
            let mut round = Initiator::new(answer, FrameLimit::SYNC).expect("a valid message");
            if let InitiatorStep::Done { diff: found, next: more } = round.step(&known) {
                needed += found.need.len();
                next = more;
            }
        }

        prop_assert_eq!(needed, stored.len() - known.as_slice().len());
        if !has_short_ttl && fail_one_in.is_none() {
            prop_assert!(host.runs_read <= 1, "cached runs diverged from the commits and were reloaded");
        }
    }
}

#[test]
fn peers_missing_the_same_items_share_store_reads() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    host.join(1, founder.did());
    host.receive_versions(1, &records(&mut signer, 200));
    host.settle();
    host.restart(key(900).did(), EngineConfig::default());
    let before = host.reads;
    let mut known: Vec<Item> = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    known.remove(50);
    let message =
        initiate(&known.into_iter().collect::<SortedItems>()).expect("all items are in memory");
    for peer in 2..202 {
        host.join(peer, key(peer).did());
        send_reconcile(&mut host, peer, message.clone());
    }
    host.settle();
    for peer in 2..202 {
        let answer = take_answers(&mut host, peer);
        assert_eq!(answer, [reference_answer(&host, message.clone())]);
    }
    assert!(host.reads - before <= 8, "{}", host.reads - before);
}

#[test]
fn runs_are_read_between_two_commits() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    // A collection that fits in one run needs no read of runs.
    let versions = records(&mut signer, 150);
    host.join(1, founder.did());
    host.join(2, key(2).did());
    host.receive_versions(1, &versions[..130]);
    host.settle();
    let is_runs = |effect: &Effect| matches!(effect, Effect::ReadRuns { .. });
    let is_commit = |effect: &Effect| matches!(effect, Effect::Commit { .. });

    host.receive_versions(1, &versions[130..140]);
    host.run_except(is_commit);
    let empty_set = initiate(&SortedItems::new()).expect("all items are in memory");
    send_reconcile(&mut host, 2, empty_set.clone());
    host.receive_versions(1, &versions[140..]);
    host.run_except(is_commit);
    assert!(host.has_pending(is_commit) && !host.has_pending(is_runs));

    host.run_except(is_runs);
    host.event(Event::Tick);
    host.run_except(is_runs);
    assert_eq!(host.rows.versions.len(), 140, "the next commit waits");
    assert!(host.has_pending(is_runs) && !host.has_pending(is_commit));
    host.settle();
    assert_eq!(host.rows.versions.len(), 150);
    assert_eq!(take_answers(&mut host, 2).len(), 1);
}

#[test]
fn the_item_cache_stays_within_its_budget_and_expires_when_idle() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let config = EngineConfig {
        item_cache_bytes: 8_000,
        ..EngineConfig::default()
    };
    let mut host = Host::with_config(key(900).did(), &space, config);
    let mut signer = VersionSigner::new(founder.clone(), &space);
    host.join(1, founder.did());
    host.join(2, key(2).did());
    host.receive_versions(1, &records(&mut signer, 400));
    host.settle();
    assert_eq!(host.engine.item_cache_bytes(), 0);

    // The peer lacks each range in turn, so that every range is loaded.
    let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    for items in stored.chunks(20) {
        let lacking = stored.iter().filter(|item| !items.contains(item));
        let lacking: SortedItems = lacking.copied().collect();
        send_reconcile(
            &mut host,
            2,
            initiate(&lacking).expect("all items are in memory"),
        );
        host.run_except(|_| false);
        assert_eq!(take_answers(&mut host, 2).len(), 1);
        assert!((1..=8_000).contains(&host.engine.item_cache_bytes()));
    }

    host.now += EngineConfig::default().item_cache_ttl;
    host.event(Event::Tick);
    assert_eq!(host.engine.item_cache_bytes(), 0);
}
