//! Bounds on the cost that a hostile peer or a failing store imposes on the host and other peers.

use std::assert_matches;

use crate::support;
use crate::support::host::Host;
use crate::support::host_and_signer;
use crate::support::responder::{answer, did_after, hello};
use engine::{EngineConfig, Event, Metric, PeerId, PeerMessage, StoreFailure};
use minca_record::json::Object;
use minca_sync::item::Item;
use minca_sync::message::{Hello, Message, ReconcileReply, Reconciled, RequestId, Want};
use minca_sync::negentropy::SortedItems;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

fn want(version: &Object) -> Message {
    Message::Want(Want {
        id: RequestId::from(1),
        ids: vec![version_id(version)],
    })
}

fn records(signer: &mut VersionSigner, count: usize) -> Vec<Object> {
    (0..count)
        .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
        .collect()
}

fn hellos(messages: &[PeerMessage]) -> Vec<&Hello> {
    let as_hello = |message| match message {
        &PeerMessage::Sync(Message::Hello(ref hello)) => Some(hello),
        _ => None,
    };
    messages.iter().filter_map(as_hello).collect()
}

#[test]
fn an_ambiguous_commit_is_summed_acknowledged_and_forwarded() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.join(2, key(2).did());
    host.take_sent(2);
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    host.receive_versions(1, std::slice::from_ref(&edit));
    host.settle();
    host.failing_commits = 1;
    host.persist_on_failure = true;
    host.receive_versions(1, std::slice::from_ref(&first));
    host.settle();
    host.in_doubt = false;
    assert_eq!(
        host.rows.versions.len(),
        2,
        "the waiting edit is stored too"
    );
    assert_eq!(host.acknowledged(1).len(), 2);
    let messages = host.take_sent(2);
    let pushed = messages
        .iter()
        .filter(|message| matches!(message, PeerMessage::Sync(Message::PushUpdate(_))))
        .count();
    assert_eq!(pushed, 2);
    // `Host` checks the sums in the new peer's hello against the stored rows.
    host.join(3, key(3).did());
}

#[test]
fn a_conflicting_version_does_not_block_other_versions() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let versions = records(&mut signer, 300);
    for conflicting in [0, 150, 299] {
        host.rows = support::rows::Rows::default();
        let space = host.space.clone();
        let config = EngineConfig::default();
        host.engine = host.rows.engine(key(900).did(), &space, config);
        host.join(1, signer.did);
        host.take_sent(1);
        host.conflicting = Some(version_id(&versions[conflicting]));
        host.commits = 0;
        for chunk in versions.chunks(100) {
            host.receive_versions(1, chunk);
        }
        // The store is available, so no backoff has to elapse.
        while host.step() {}
        assert_eq!(host.rows.versions.len(), 299, "{conflicting}");
        assert!(host.metrics.contains(&Metric::VersionDropped));
        assert!(host.commits < 40, "{conflicting}: {} commits", host.commits);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn commit_size_is_limited() {
    let config = EngineConfig {
        versions_per_commit: 5,
        ..EngineConfig::default()
    };
    for seed in 0..20 {
        let (mut host, mut signer) = host_and_signer(config.clone());
        host.shuffle(seed);
        for version in records(&mut signer, 60) {
            host.receive_versions(1, &[version]);
        }
        host.settle();
        assert_eq!(host.rows.versions.len(), 60);
        assert!(
            host.largest_commit <= 5,
            "{} in one commit",
            host.largest_commit
        );
    }
}

#[test]
fn nothing_is_read_for_a_peer_that_left() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, std::slice::from_ref(&version));
    host.settle();
    host.failing_reads = 1;
    host.receive_sync(1, want(&version));
    while host.step() {}
    host.event(Event::PeerLeft { peer: PeerId(1) });
    let reads = host.reads;
    host.now += 60_000;
    host.event(Event::Tick);
    while host.step() {}
    assert_eq!(host.reads, reads);
}

#[test]
fn peer_requests_do_not_bypass_the_read_backoff() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, std::slice::from_ref(&version));
    host.settle();
    // A freshly opened space has an empty item cache.
    let space = host.space.clone();
    let config = EngineConfig::default();
    host.engine = host.rows.engine(key(900).did(), &space, config);
    for peer in 10..30 {
        host.join(peer, did_after(key(900).did(), true));
        host.take_sent(peer);
    }
    host.failing_reads = usize::MAX;
    host.reads = 0;
    host.receive_sync(10, want(&version));
    while host.step() {}
    for peer in 11..30 {
        host.receive_sync(peer, hello(&[("app.note", Some([7; 16]))], false));
        host.receive_sync(peer, want(&version));
        while host.step() {}
    }
    assert_eq!(host.reads, 1, "no further reads during the backoff");
    host.failing_reads = 0;
    host.settle();
    for peer in 10..30 {
        let messages = host.take_sent(peer);
        let answered = messages
            .iter()
            .any(|message| matches!(message, PeerMessage::Sync(Message::Versions(_))));
        assert!(answered, "expected a delayed response: {messages:?}");
    }
}

#[test]
fn failed_commits_back_off() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.failing_commits = usize::MAX;
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    let end = host.now + 60_000;
    while host.now < end {
        while host.step() {}
        host.now = host.engine.next_wake().expect("a retry is scheduled");
        host.event(Event::Tick);
    }
    assert!(host.commits < 20, "{} commits in a minute", host.commits);
}

#[test]
fn a_peer_that_fills_the_ingest_queue_does_not_starve_others() {
    let config = EngineConfig {
        ingest_bytes: 0,
        ..EngineConfig::default()
    };
    let (mut host, mut signer) = host_and_signer(config);
    host.join(9, key(2).did());
    host.take_sent(9);
    let versions = records(&mut signer, 30);
    for version in &versions[..20] {
        host.receive_versions(1, std::slice::from_ref(version));
    }
    host.receive_versions(9, &versions[20..21]);
    while host.acknowledged(9).is_empty() {
        assert!(host.step(), "never acknowledged");
        host.receive_versions(1, &versions[25..26]);
    }
    assert!(
        host.rows.versions.len() <= 4,
        "{} versions were committed first",
        host.rows.versions.len()
    );
    host.settle();
    assert_eq!(host.rows.versions.len(), 22);
}

/// Answers each pending `reconcile` as a peer that holds `items`. Returns whether there was one.
fn answer_sessions(host: &mut Host, peer: u64, items: &SortedItems) -> bool {
    let mut answered = false;
    for message in host.take_sent(peer) {
        let PeerMessage::Sync(Message::Reconcile(reconcile)) = message else {
            continue;
        };
        answered = true;
        host.receive_sync(peer, answer(reconcile, items));
        while host.step() {}
    }
    answered
}

#[test]
fn ids_a_peer_claims_to_have_use_bounded_memory() {
    let config = EngineConfig {
        ids_per_peer: 2_000,
        ..EngineConfig::default()
    };
    let (mut host, _) = host_and_signer(config);
    host.join(2, did_after(key(900).did(), true));
    host.take_sent(2);
    for round in 0..20u64 {
        let items: SortedItems = (0..3_000u64)
            .map(|n| Item {
                timestamp: n,
                id: minca_record::hash::sha256(&(round * 10_000 + n).to_be_bytes()),
            })
            .collect();
        host.receive_sync(2, hello(&[("app.note", Some([7; 16]))], false));
        while answer_sessions(&mut host, 2, &items) {}
        assert!(
            host.engine.tracked_ids() <= 2_000,
            "{}",
            host.engine.tracked_ids()
        );
        assert!(host.limit_hits("session") > 0);
    }
}

#[test]
fn ids_a_peer_claims_to_lack_are_tracked_once() {
    let config = EngineConfig {
        offer_bytes: 10,
        ids_per_peer: 500,
        ..EngineConfig::default()
    };
    let (mut host, mut signer) = host_and_signer(config);
    host.receive_versions(1, &records(&mut signer, 150));
    host.settle();
    host.join(2, did_after(key(900).did(), true));
    host.take_sent(2);
    for _ in 0..50 {
        host.receive_sync(2, hello(&[("app.note", Some([7; 16]))], false));
        while answer_sessions(&mut host, 2, &SortedItems::new()) {}
        assert!(
            host.engine.tracked_ids() <= 500,
            "{}",
            host.engine.tracked_ids()
        );
    }
}

#[test]
fn junk_messages_are_not_queued_under_backpressure() {
    let config = EngineConfig {
        max_backlog_bytes: 100,
        ..EngineConfig::default()
    };
    let founder = key(1);
    let mut host = Host::with_config(key(900).did(), &space(&[&founder], &[]), config);
    host.join(1, founder.did());
    for _ in 0..50 {
        host.receive(1, br#"{"type":"x"}"#);
        host.receive(1, b"");
    }
    assert_eq!(host.handled_bytes, 50 * 12);
    for _ in 0..100 {
        host.receive(1, b"");
    }
    assert_eq!(host.closed.len(), 50, "the 101st closes");
}

#[test]
fn a_hello_is_sent_100_ms_after_a_commit_and_every_five_minutes() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.join(2, key(2).did());
    host.take_sent(2);
    let start = host.now;
    let hello_after = |host: &mut Host| {
        let from = host.now;
        loop {
            host.now = host.engine.next_wake().expect("a timer is set");
            host.event(Event::Tick);
            let messages = host.take_sent(2);
            if hellos(&messages).len() == 1 {
                return host.now - from;
            }
        }
    };
    assert_eq!(hello_after(&mut host), 300_000);
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    while host.step() {}
    host.take_sent(2);
    host.now += 60;
    host.receive_versions(1, &[signer.write(&Draft::first("b", "one"))]);
    while host.step() {}
    host.take_sent(2);
    assert_eq!(hello_after(&mut host), 40, "counted from the first");
    assert_eq!(hello_after(&mut host), 300_000);
    assert!(host.now > start);
}

#[test]
fn a_reply_after_a_session_does_not_cancel_a_scheduled_hello() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    host.join(2, did_after(key(900).did(), true));
    host.take_sent(2);
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    while host.step() {}
    host.take_sent(2);
    host.now += 10_000;
    host.receive_sync(2, hello(&[("app.other", Some([7; 16]))], false));
    let mut messages = Vec::new();
    for _ in 0..10 {
        let batch = host.take_sent(2);
        for message in &batch {
            if let PeerMessage::Sync(Message::Reconcile(reconcile)) = message {
                let reply = ReconcileReply::NotHeld;
                let id = reconcile.id;
                host.receive_sync(2, Message::Reconciled(Reconciled { id, reply }));
            }
        }
        while host.step() {}
        messages.extend(batch);
    }
    let replies = hellos(&messages);
    assert!(
        replies.len() == 2 && replies.iter().all(|hello| hello.reply),
        "{messages:?}"
    );
    host.now += 20_000;
    host.event(Event::Tick);
    let messages = host.take_sent(2);
    assert_matches!(&hellos(&messages)[..], [hello] if !hello.reply);
}

#[test]
fn no_wake_is_in_the_past_once_a_tick_is_handled() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        max_backlog_bytes: 50,
        ..EngineConfig::default()
    });
    host.join(2, did_after(key(900).did(), true));
    host.failing_reads = 3;
    host.failure = StoreFailure::Unavailable;
    host.failing_commits = 3;
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    host.receive_sync(2, hello(&[("app.note", Some([7; 16]))], false));
    for _ in 0..200 {
        while host.step() {}
        host.now = host.engine.next_wake().expect("a timer is set");
        host.event(Event::Tick);
        assert!(host.engine.next_wake().is_none_or(|wake| wake > host.now));
    }
}

#[test]
fn wants_over_the_limit_are_answered_late() {
    let config = EngineConfig {
        wants_per_minute: 10,
        ..EngineConfig::default()
    };
    let (mut host, mut signer) = host_and_signer(config);
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, std::slice::from_ref(&version));
    host.settle();
    host.take_sent(1);
    for _ in 0..13 {
        host.receive_sync(1, want(&version));
    }
    let count_responses = |host: &mut Host| {
        while host.step() {}
        let messages = host.take_sent(1);
        while host.step() {}
        let is_versions =
            |message: &&PeerMessage| matches!(message, PeerMessage::Sync(Message::Versions(_)));
        messages.iter().filter(is_versions).count()
            + host.take_sent(1).iter().filter(is_versions).count()
    };
    assert_eq!(count_responses(&mut host), 10);
    for _ in 0..3 {
        host.now = host.engine.next_wake().expect("a timer is set");
        host.event(Event::Tick);
        assert_eq!(count_responses(&mut host), 1);
    }
}

#[test]
fn a_response_delayed_by_the_host_does_not_time_out() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    host.receive_versions(1, &[edit]);
    while host.step() {}
    let messages = host.take_sent(1);
    let request_id = messages.iter().find_map(|message| match message {
        PeerMessage::Sync(Message::Want(want)) => Some(want.id),
        _ => None,
    });
    // While commits fail, eight messages fill the peer's batch limit, so its response is queued.
    host.failing_commits = usize::MAX;
    for version in records(&mut signer, 8) {
        host.receive_versions(1, &[version]);
    }
    let answer = minca_sync::message::Versions {
        id: request_id,
        versions: vec![first.into()],
    };
    host.receive_sync(1, Message::Versions(answer));
    for _ in 0..20 {
        while host.step() {}
        host.now += 10_000;
        host.event(Event::Tick);
    }
    host.failing_commits = 0;
    host.settle();
    assert_eq!(host.rows.versions.len(), 10, "the response was accepted");
}
