//! CPU accounting: how work is charged to a principal, and what is throttled once its budget is
//! spent.

use crate::support::files::{file_content, run_ready};
use crate::support::host::Host;
use crate::support::host_and_signer;
use crate::support::responder::{answer, did_after, hello};
use engine::{CpuCosts, EngineConfig, Event, Metric, PeerId, PeerMessage};
use minca_record::json::Object;
use minca_record::record_key::owned_key;
use minca_sync::message::{Message, PartSelection, Reconcile, RequestId, Want, WantFile};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, key, note, version_id};

/// Sends a `reconcile` for an empty set. Returns whether it was answered.
fn try_reconcile(host: &mut Host, peer: u64) -> bool {
    let message = initiate(&SortedItems::new()).expect("a message");
    let reconcile = Reconcile {
        id: RequestId::from(1),
        collection: Some("app.note".into()),
        message: Some(message),
        depth: Depth::Full,
    };
    host.receive_sync(peer, Message::Reconcile(reconcile));
    while host.step() {}
    is_answered(host, peer)
}

/// No work costs anything.
const FREE: CpuCosts = CpuCosts {
    item_nanos: 0,
    byte_nanos: 0,
    step_nanos: 0,
};

/// Items charged for a reconciliation round, for serving a version, and for validating one.
const ROUND: u64 = 160;
const SERVE: u64 = 10;
const VALIDATE: u64 = 34;

/// Costs in which `items` items take `micros` microseconds, and bytes and steps are free.
fn costs(items: u64, micros: u64) -> CpuCosts {
    let item_nanos = (micros * 1_000).div_ceil(items);
    CpuCosts { item_nanos, ..FREE }
}

/// Stores versions, and lets enough time pass to repay their validation.
fn store_and_refill(host: &mut Host, versions: &[Object]) {
    host.receive_versions(1, versions);
    host.settle();
    host.now += 3_600_000;
}

fn is_answered(host: &mut Host, peer: u64) -> bool {
    let is_answer =
        |message: &PeerMessage| matches!(message, PeerMessage::Sync(Message::Reconciled(_)));
    host.take_sent(peer).iter().any(is_answer)
}

#[test]
fn only_the_peer_over_its_cpu_budget_is_throttled() {
    let (mut host, _) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 1_000,
        costs: costs(ROUND, 300),
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    host.take_sent(2);
    let answered = (0..10).take_while(|_| try_reconcile(&mut host, 1)).count();
    assert_eq!(answered, 4, "the last one exceeded the budget");
    assert!(host.metrics.contains(&Metric::Limited("cpu")));
    assert!(try_reconcile(&mut host, 2));
    host.now = host.engine.next_wake().expect("a timer is set");
    host.event(Event::Tick);
    assert!(is_answered(&mut host, 1), "answered after the delay");
}

/// Sends a message. Returns whether the CPU limit throttled the peer.
fn is_throttled_after(host: &mut Host, peer: u64, message: Message) -> bool {
    let before = host.metrics.len();
    host.receive_sync(peer, message);
    while host.step() {}
    host.metrics[before..].contains(&Metric::Limited("cpu"))
}

#[test]
fn versions_served_are_charged_by_number_and_by_bytes() {
    let by_bytes = CpuCosts {
        byte_nanos: 1_000,
        ..FREE
    };
    for (costs, max_served) in [(costs(SERVE, 400), 3), (by_bytes, 1), (FREE, usize::MAX)] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            cpu_micros_per_minute: 1_000,
            costs,
            ..EngineConfig::default()
        });
        let version = signer.write(&Draft::first("a", &"x".repeat(1_000)));
        store_and_refill(&mut host, std::slice::from_ref(&version));
        let want = || {
            Message::Want(Want {
                id: RequestId::from(1),
                ids: vec![version_id(&version)],
            })
        };
        let served = (0..10).take_while(|_| !is_throttled_after(&mut host, 1, want()));
        assert_eq!(served.count(), max_served.min(10));
        host.take_sent(1);
        host.settle();
        let is_answer =
            |message: &PeerMessage| matches!(message, PeerMessage::Sync(Message::Versions(_)));
        let late = host
            .take_sent(1)
            .iter()
            .filter(|message| is_answer(message))
            .count();
        assert_eq!(
            late,
            usize::from(max_served < 10),
            "answered after the delay"
        );
    }
}

#[test]
fn sockets_of_one_account_or_address_share_a_budget() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 1_000,
        costs: costs(SERVE, 400),
        ..EngineConfig::default()
    });
    let version = signer.write(&Draft::first("a", "one"));
    store_and_refill(&mut host, std::slice::from_ref(&version));
    let served = |host: &mut Host, peer: u64| {
        let want = || {
            Message::Want(Want {
                id: RequestId::from(1),
                ids: vec![version_id(&version)],
            })
        };
        let served = (0..10).take_while(|_| !is_throttled_after(host, peer, want()));
        served.count()
    };
    // Two strangers at the founder's address and one elsewhere, all joined before any request.
    for (address, peer) in [(1, 2), (1, 3), (4, 4)] {
        host.join_from(address, peer, key(peer).did());
    }
    host.join_from(9, 5, key(1).did());
    let burst = [1, 5, 2, 3, 4].map(|peer| served(&mut host, peer));
    assert_eq!(burst, [3, 0, 3, 0, 3]);
    for peer in 1..=5 {
        host.event(Event::PeerLeft { peer: PeerId(peer) });
    }
    host.join_from(1, 6, key(6).did());
    assert_eq!(
        served(&mut host, 6),
        0,
        "reconnecting does not reset the budget"
    );
    host.event(Event::PeerLeft { peer: PeerId(6) });
    host.now += 180_000;
    host.join_from(1, 7, key(7).did());
    assert_eq!(served(&mut host, 7), 3);
}

#[test]
fn a_bulk_uploader_does_not_starve_other_sockets_of_its_account() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 600_000,
        costs: costs(VALIDATE, 10_000),
        ..EngineConfig::default()
    });
    // Three more sockets of the founder (two at peer 1's address), and one of another account.
    let others = [2, 3, 4, 5];
    for (address, peer, account) in [(1, 2, 1), (1, 3, 1), (4, 4, 1), (5, 5, 9)] {
        host.join_from(address, peer, key(account).did());
    }
    // Peers 1, 4 and 5 upload in bulk; peers 2 and 3 send little.
    for (peer, count) in [(1, 100), (5, 100), (2, 10), (3, 10), (4, 100)] {
        for n in 0..count {
            let version = signer.write(&Draft::first(&format!("p{peer}n{n}"), "one"));
            host.receive_versions(peer, &[version]);
        }
        while host.step() {}
    }
    let stored = |host: &mut Host, peer| host.acknowledged(peer).len();
    let burst = stored(&mut host, 1);
    assert!((50..70).contains(&burst), "{burst}");
    let mut late = [0; 4];
    for _ in 0..90 {
        host.now = host.engine.next_wake().expect("a timer is set");
        host.event(Event::Tick);
        while host.step() {}
        late = [0, 1, 2, 3].map(|at| late[at] + stored(&mut host, others[at]));
    }
    assert!(late.iter().all(|late| *late >= 8), "{late:?}");
}

#[test]
fn in_flight_work_is_charged_after_a_disconnect() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 1_000,
        costs: costs(SERVE, 2_000),
        ..EngineConfig::default()
    });
    let version = signer.write(&Draft::first("a", "one"));
    store_and_refill(&mut host, std::slice::from_ref(&version));
    let want = || {
        Message::Want(Want {
            id: RequestId::from(1),
            ids: vec![version_id(&version)],
        })
    };
    host.join_from(7, 2, key(2).did());
    host.receive_sync(2, want());
    for peer in [1, 2] {
        host.event(Event::PeerLeft { peer: PeerId(peer) });
    }
    while host.step() {}
    host.join_from(7, 3, key(3).did());
    assert!(is_throttled_after(&mut host, 3, want()));
}

#[test]
fn cpu_usage_is_reported_when_the_last_peer_leaves() {
    let (mut host, _) = host_and_signer(EngineConfig::default());
    host.join_from(7, 2, key(2).did());
    assert!(try_reconcile(&mut host, 2));
    host.event(Event::PeerLeft { peer: PeerId(2) });
    assert!(
        host.cpu_micros.is_empty(),
        "below the report threshold, and a peer remains"
    );
    host.event(Event::PeerLeft { peer: PeerId(1) });
    assert!(host.cpu_micros[&7] >= 80);
}

#[test]
fn an_address_throttle_from_other_spaces_affects_only_that_address() {
    let (mut host, _) = host_and_signer(EngineConfig {
        costs: costs(ROUND, 6_000),
        ..EngineConfig::default()
    });
    host.join_from(7, 2, key(2).did());
    for _ in 0..2 {
        assert!(try_reconcile(&mut host, 2));
    }
    assert_eq!(host.cpu_micros, [(7, 12_000)].into());
    let until = host.now + 5_000;
    let account = engine::CpuAccount::Address(7);
    host.event(Event::Throttle { account, until });
    assert!(!try_reconcile(&mut host, 2));
    host.join_from(7, 3, key(3).did());
    assert!(!try_reconcile(&mut host, 3));
    assert!(try_reconcile(&mut host, 1));
    host.now = until;
    host.event(Event::Tick);
    assert!(is_answered(&mut host, 2) && is_answered(&mut host, 3));
}

/// Runs sessions with peer 2, which holds nothing, until idle. Returns the number of versions sent
/// to it.
fn drain_offers(host: &mut Host) -> usize {
    let mut offered = 0;
    loop {
        while host.step() {}
        let sent = host.take_sent(2);
        if sent.is_empty() {
            return offered;
        }
        for message in sent {
            match message {
                PeerMessage::Sync(Message::Versions(message)) => offered += message.versions.len(),
                PeerMessage::Sync(Message::Reconcile(reconcile)) => {
                    host.receive_sync(2, answer(reconcile, &SortedItems::new()));
                }
                _ => {}
            }
        }
    }
}

#[test]
fn versions_offered_after_a_session_are_charged_and_throttled() {
    for (micros_per_version, burst) in [(190, 5), (1, 20)] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            // In the first case, the session's only round uses 3,040 of this budget, and a
            // message of five versions uses 950.
            cpu_micros_per_minute: 3_600,
            costs: costs(SERVE, micros_per_version),
            ids_per_request: 5,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..20)
            .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        store_and_refill(&mut host, &versions);
        host.join(2, did_after(host.node, true));
        host.receive_sync(2, hello(&[("app.note", Some([7; 16]))], false));
        let mut sent = drain_offers(&mut host);
        assert_eq!(sent, burst);
        let is_throttled = host.metrics.contains(&Metric::Limited("cpu"));
        assert_eq!(is_throttled, burst < 20);
        while sent < 20 {
            host.now = host.engine.next_wake().expect("a timer is set");
            host.event(Event::Tick);
            sent += drain_offers(&mut host);
        }
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn item_reads_for_reconciliation_are_charged() {
    // Without the charge for reading 600 items, the first case would serve 7 rounds.
    for (items_per_micro, max_served) in [(1, 2), (1_000, 10)] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            cpu_micros_per_minute: 1_000,
            costs: costs(items_per_micro, 1),
            item_cache_bytes: 0,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..600)
            .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        store_and_refill(&mut host, &versions);
        let answered = (0..10).take_while(|_| try_reconcile(&mut host, 1)).count();
        assert_eq!(answered, max_served);
    }
}

#[test]
fn replay_and_judging_are_charged_to_the_sender() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 1,
        costs: CpuCosts {
            step_nanos: 1_000,
            ..FREE
        },
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    let removal = signer.remove(&key(3).did(), &[]);
    host.push(1, &removal);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    let mine = signer.write(&Draft::first("a", "one"));
    let others = signer.write(&Draft::first("b", "one"));
    host.push(1, &mine);
    host.receive_versions(2, &[others]);
    while host.step() {}
    assert_eq!(
        host.rows.versions.len(),
        2,
        "only the unthrottled peer's version is added"
    );
    assert!(host.metrics.contains(&Metric::Limited("cpu")));
    while host.rows.versions.len() < 3 {
        host.now = host.engine.next_wake().expect("a timer is set");
        host.event(Event::Tick);
        while host.step() {}
    }
}

#[test]
fn access_changes_bypass_the_cpu_limit_at_a_bounded_rate() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        cpu_micros_per_minute: 1,
        costs: CpuCosts {
            step_nanos: 1_000,
            ..FREE
        },
        ..EngineConfig::default()
    });
    for n in 0..70 {
        host.push(1, &signer.remove(&key(100 + n).did(), &[]));
        while host.step() {}
    }
    assert_eq!(host.rows.versions.len(), 61, "one a second after 60");
    for _ in 0..9 {
        host.now += 1_000;
        host.event(Event::Tick);
        while host.step() {}
    }
    assert_eq!(host.rows.versions.len(), 70);
}

#[test]
fn an_access_change_overtakes_rate_limited_requests() {
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        wants_per_minute: 1,
        ..EngineConfig::default()
    });
    let want = || {
        Message::Want(Want {
            id: RequestId::from(1),
            ids: Vec::new(),
        })
    };
    host.receive_sync(1, want());
    assert_eq!(host.throttled, []);
    host.receive_sync(1, want());
    assert_eq!(host.throttled, [PeerId(1)]);
    host.push(1, &signer.remove(&key(3).did(), &[]));
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    // A change does not overtake earlier versions, because it may depend on them.
    host.push(1, &signer.write(&Draft::first("a", "one")));
    host.push(1, &signer.remove(&key(4).did(), &[]));
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    host.now += 60_000;
    host.event(Event::Tick);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 3);
}

/// Pushes ten versions and returns how many are stored before the CPU limit applies. Checks that
/// the rest are stored later.
fn stored_before_throttling(config: EngineConfig, has_notes: bool) -> usize {
    let (mut host, mut signer) = host_and_signer(config);
    let account = key(1);
    let root = account.did().to_string();
    for n in 0..10 {
        let name = format!("r{n}");
        let draft = Draft::first(&name, "one");
        let device = key(50 + n);
        let version = if has_notes {
            VersionSigner::new(device.clone(), &host.space).write_with(&draft, |version| {
                version.insert("key", owned_key(&root, draft.collection, &name));
                version.insert("proof", note(&account, &device.did(), "/record"));
            })
        } else {
            signer.write(&draft)
        };
        host.push(1, &version);
        while host.step() {}
    }
    let burst = host.rows.versions.len();
    assert_eq!(host.metrics.contains(&Metric::Limited("cpu")), burst < 10);
    while host.rows.versions.len() < 10 {
        host.now = host.engine.next_wake().expect("a timer is set");
        host.event(Event::Tick);
        while host.step() {}
    }
    burst
}

#[test]
fn validation_is_charged_to_the_sender() {
    let config = |micros_per_version| EngineConfig {
        cpu_micros_per_minute: 1_000,
        costs: costs(VALIDATE, micros_per_version),
        ..EngineConfig::default()
    };
    assert_eq!(stored_before_throttling(config(400), false), 3);
    assert_eq!(stored_before_throttling(config(100), false), 10);
    // A new note costs twice as much as the version itself.
    assert_eq!(stored_before_throttling(config(100), true), 4);
}

#[test]
fn files_sent_are_charged_by_their_bytes() {
    // A weight of 7 charges one nanosecond per byte of a file frame.
    for (byte_nanos, max_served) in [(7, 3), (1, 10)] {
        let (mut host, _) = host_and_signer(EngineConfig {
            cpu_micros_per_minute: 1_000,
            costs: CpuCosts { byte_nanos, ..FREE },
            ..EngineConfig::default()
        });
        let file = host.files.insert(&file_content(262_144, 3));
        let mut served = 0;
        for id in 0..10 {
            let want = WantFile {
                id: RequestId::from(id),
                file: file.id,
                selection: PartSelection::Chunks(0..=0),
            };
            host.receive_sync(1, Message::WantFile(want));
            served += files_done(&mut host);
        }
        assert_eq!(served, max_served);
        assert_eq!(
            host.metrics.contains(&Metric::Limited("cpu")),
            max_served < 10
        );
        while served < 10 {
            host.now = host.engine.next_wake().expect("a timer is set");
            host.event(Event::Tick);
            served += files_done(&mut host);
        }
    }
}

/// Drains messages to peer 1 until idle. Returns the number of completed file requests.
fn files_done(host: &mut Host) -> usize {
    let is_done =
        |message: &PeerMessage| matches!(message, PeerMessage::Sync(Message::FileDone(_)));
    let mut done = 0;
    loop {
        run_ready(host);
        let sent = host.take_sent(1);
        if sent.is_empty() {
            return done;
        }
        done += sent.iter().filter(|message| is_done(message)).count();
    }
}

#[test]
fn validating_100000_versions_costs_under_half_the_budget() {
    let config = EngineConfig::default();
    let micros = config.costs.validation(100_000, 100_000 * 1_100);
    assert!(micros < config.cpu_micros_per_minute / 2);
}
