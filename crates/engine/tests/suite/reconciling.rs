//! What a host says in reconciling, while others write and little is in memory.

use crate::support::host::Host;
use engine::{Effect, EngineConfig, Event, PeerMessage};
use minca_record::json::Object;
use minca_sync::item::Item;
use minca_sync::message::{Message, Reconcile, Reconciled, RequestId, Says};
use minca_sync::negentropy::{
    FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::pen::{Draft, Pen, key, space};

const COLLECTION: &str = "app.note";

/// Little enough that sessions have to wait for items again and again.
fn with_little_memory() -> EngineConfig {
    EngineConfig {
        runs_per_read: 1,
        items_bytes: 2_000,
        items_idle: 300,
        ..EngineConfig::default()
    }
}

fn records(pen: &mut Pen, count: usize) -> Vec<Object> {
    (0..count)
        .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
        .collect()
}

fn ask(host: &mut Host, peer: u64, message: Vec<u8>) {
    let reconcile = Reconcile {
        id: RequestId::from(7),
        collection: Some(COLLECTION.into()),
        message: Some(message),
        depth: Depth::Full,
    };
    host.hear_sync(peer, Message::Reconcile(reconcile));
}

/// What the host answered since it was last looked at.
fn answers(host: &mut Host, peer: u64) -> Vec<Vec<u8>> {
    let said = host.take_sent(peer).into_iter();
    let answers = said.filter_map(|message| match message {
        PeerMessage::Sync(Message::Reconciled(Reconciled {
            says: Says::Message(message),
            ..
        })) => Some(message),
        _ => None,
    });
    answers.collect()
}

/// What somebody says who has all that is stored in one sorted list.
fn dumb_answer(host: &Host, message: Vec<u8>) -> Vec<u8> {
    let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    let stored: SortedItems = stored.into_iter().collect();
    let mut responder = Responder::new(message, FrameLimit::SYNC).expect("good");
    match responder.step(&stored) {
        ResponderStep::Done(answer) => answer,
        ResponderStep::Needs(_) => panic!("all is there"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn a_peer_is_told_what_is_stored_whatever_landed_while_it_was_read(
        seed in any::<u64>(),
        count in 1usize..200,
        one_fails_of in prop::option::of(4u32..20),
        lands_anyway in any::<bool>(),
        is_idle_soon in any::<bool>(),
    ) {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut config = with_little_memory();
        if !is_idle_soon {
            config.items_idle = 1_000_000_000;
        }
        let mut host = Host::with(key(900).did(), &space, config);
        let mut pen = Pen::new(founder.clone(), &space);
        let versions = records(&mut pen, count);
        let mut random = StdRng::seed_from_u64(seed);
        host.join(1, founder.did());
        host.join(2, key(2).did());
        host.shuffle(seed);
        host.one_fails_of = one_fails_of;
        host.lands_anyway = lands_anyway;
        let mut left = &versions[..];
        let mut is_asked = false;
        while !left.is_empty() {
            match random.random_range(0..10) {
                0 => {
                    let some;
                    (some, left) = left.split_at(random.random_range(1..=left.len().min(40)));
                    host.hear_versions(1, some);
                }
                1 if !is_asked => {
                    let known = host.rows.items(COLLECTION, Depth::Full, &Span::ALL).into_iter();
                    let known: SortedItems = known.filter(|_| random.random_bool(0.9)).collect();
                    ask(&mut host, 2, initiate(&known).expect("all is there"));
                    is_asked = true;
                }
                2 => {
                    host.now += random.random_range(0..200);
                    host.event(Event::Tick);
                }
                _ => {
                    host.step();
                }
            }
            is_asked &= answers(&mut host, 2).is_empty();
        }
        host.one_fails_of = None;
        host.settle();
        prop_assert_eq!(host.rows.versions.len(), versions.len());
        prop_assert!(!is_asked || answers(&mut host, 2).len() == 1);
        // A whole session, now that nothing is written any more.
        let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
        let known: SortedItems = stored.iter().copied().filter(|_| random.random_bool(0.8)).collect();
        let mut needed = 0;
        let mut next = initiate(&known).ok();
        while let Some(message) = next.take() {
            ask(&mut host, 2, message.clone());
            host.settle();
            let answer = answers(&mut host, 2).pop().expect("an answer");
            prop_assert_eq!(&answer, &dumb_answer(&host, message));
            let mut round = Initiator::new(answer, FrameLimit::SYNC).expect("good");
            if let InitiatorStep::Done { found, next: more } = round.step(&known) {
                needed += found.need.len();
                next = more;
            }
        }
        prop_assert_eq!(needed, stored.len() - known.as_slice().len());
        if !is_idle_soon && one_fails_of.is_none() {
            prop_assert_eq!(host.runs_read, 1, "runs that were not what landed were read anew");
        }
    }
}

#[test]
fn many_peers_who_lack_the_same_share_what_is_read() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    let mut pen = Pen::new(founder.clone(), &space);
    host.join(1, founder.did());
    host.hear_versions(1, &records(&mut pen, 200));
    host.settle();
    host.restart(key(900).did(), EngineConfig::default());
    let before = host.reads;
    let mut known: Vec<Item> = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    known.remove(50);
    let message = initiate(&known.into_iter().collect::<SortedItems>()).expect("all is there");
    for peer in 2..202 {
        host.join(peer, key(peer).did());
        ask(&mut host, peer, message.clone());
    }
    host.settle();
    for peer in 2..202 {
        let answer = answers(&mut host, peer);
        assert_eq!(answer, [dumb_answer(&host, message.clone())]);
    }
    assert!(host.reads - before <= 8, "{}", host.reads - before);
}

#[test]
fn runs_are_read_between_two_commits() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    let mut pen = Pen::new(founder.clone(), &space);
    let versions = records(&mut pen, 30);
    host.join(1, founder.did());
    host.join(2, key(2).did());
    host.hear_versions(1, &versions[..10]);
    host.settle();
    let is_runs = |effect: &Effect| matches!(effect, Effect::ReadRuns { .. });
    let is_commit = |effect: &Effect| matches!(effect, Effect::Commit { .. });

    host.hear_versions(1, &versions[10..20]);
    host.do_all_but(is_commit);
    let nothing = initiate(&SortedItems::new()).expect("all is there");
    ask(&mut host, 2, nothing.clone());
    host.hear_versions(1, &versions[20..]);
    host.do_all_but(is_commit);
    assert!(host.is_asked_for(is_commit) && !host.is_asked_for(is_runs));

    host.do_all_but(is_runs);
    host.event(Event::Tick);
    host.do_all_but(is_runs);
    assert_eq!(host.rows.versions.len(), 20, "the next commit waits");
    assert!(host.is_asked_for(is_runs) && !host.is_asked_for(is_commit));
    host.settle();
    assert_eq!(host.rows.versions.len(), 30);
    assert_eq!(answers(&mut host, 2).len(), 1);
}

#[test]
fn items_are_held_within_a_budget_and_given_back_when_nobody_reconciles() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let config = EngineConfig {
        items_bytes: 8_000,
        ..EngineConfig::default()
    };
    let mut host = Host::with(key(900).did(), &space, config);
    let mut pen = Pen::new(founder.clone(), &space);
    host.join(1, founder.did());
    host.join(2, key(2).did());
    host.hear_versions(1, &records(&mut pen, 400));
    host.settle();
    assert_eq!(host.engine.items_bytes(), 0);

    // A peer that lacks one stretch after the other, so that each is read.
    let stored = host.rows.items(COLLECTION, Depth::Full, &Span::ALL);
    for items in stored.chunks(20) {
        let lacking = stored.iter().filter(|item| !items.contains(item));
        let lacking: SortedItems = lacking.copied().collect();
        ask(&mut host, 2, initiate(&lacking).expect("all is there"));
        host.do_all_but(|_| false);
        assert_eq!(answers(&mut host, 2).len(), 1);
        assert!((1..=8_000).contains(&host.engine.items_bytes()));
    }

    host.now += EngineConfig::default().items_idle;
    host.event(Event::Tick);
    assert_eq!(host.engine.items_bytes(), 0);
}
