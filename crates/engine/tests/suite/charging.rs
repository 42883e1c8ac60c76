//! What a peer's work is charged at, of its allowance, and what waits once that is used up.

use crate::support::files::{run, stored};
use crate::support::host::Host;
use crate::support::host_and_pen;
use crate::support::responder::{answer, did_after, hello};
use engine::{Count, EngineConfig, Event, PeerId, PeerMessage};
use minca_record::json::Object;
use minca_record::record_key::owner_of;
use minca_sync::message::{Asked, Message, Reconcile, RequestId, Want, WantFile};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::shallow::Depth;
use testkit::pen::{Draft, Pen, id_of, key, note};

/// Has a peer compare an empty collection, and whether that is answered.
fn compares(host: &mut Host, peer: u64) -> bool {
    let message = initiate(&SortedItems::new()).expect("a message");
    let reconcile = Reconcile {
        id: RequestId::from(1),
        collection: Some("app.note".into()),
        message: Some(message),
        depth: Depth::Full,
    };
    host.hear_sync(peer, Message::Reconcile(reconcile));
    while host.step() {}
    is_answered(host, peer)
}

fn is_answered(host: &mut Host, peer: u64) -> bool {
    let is_answer = |it: &PeerMessage| matches!(it, PeerMessage::Sync(Message::Reconciled(_)));
    host.take_sent(peer).iter().any(is_answer)
}

#[test]
fn who_makes_more_work_than_it_may_waits_and_nobody_else() {
    let (mut host, _) = host_and_pen(EngineConfig {
        work_per_minute: 1_000,
        micros_per_round: 300,
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    host.take_sent(2);
    let answered = (0..10).take_while(|_| compares(&mut host, 1)).count();
    assert_eq!(answered, 4, "the last one went over the allowance");
    assert!(host.counts.contains(&Count::Limited("cpu")));
    assert!(compares(&mut host, 2));
    host.now = host.engine.next_wake().expect("a time");
    host.event(Event::Tick);
    assert!(is_answered(&mut host, 1), "late, and not never");
}

/// What a peer may still ask for after it made the host work, by its allowance.
fn waits_after(host: &mut Host, peer: u64, message: Message) -> bool {
    let before = host.counts.len();
    host.hear_sync(peer, message);
    while host.step() {}
    host.counts[before..].contains(&Count::Limited("cpu"))
}

#[test]
fn versions_served_are_charged_by_number_and_by_bytes() {
    let costs = [(400, u64::MAX, 3), (0, 1, 1), (0, u64::MAX, usize::MAX)];
    for (micros_per_version, bytes_per_micro_served, most) in costs {
        let (mut host, mut pen) = host_and_pen(EngineConfig {
            work_per_minute: 1_000,
            micros_per_version,
            bytes_per_micro_served,
            ..EngineConfig::default()
        });
        let version = pen.write(&Draft::first("a", &"x".repeat(1_000)));
        host.push(1, &version);
        host.settle();
        let want = || {
            Message::Want(Want {
                id: RequestId::from(1),
                ids: vec![id_of(&version)],
            })
        };
        let served = (0..10).take_while(|_| !waits_after(&mut host, 1, want()));
        assert_eq!(served.count(), most.min(10));
        host.take_sent(1);
        host.settle();
        let is_answer = |it: &PeerMessage| matches!(it, PeerMessage::Sync(Message::Versions(_)));
        let late = host.take_sent(1).iter().filter(|it| is_answer(it)).count();
        assert_eq!(late, usize::from(most < 10), "late, and not never");
    }
}

#[test]
fn all_sockets_of_an_account_or_an_address_share_one_allowance() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        work_per_minute: 1_000,
        micros_per_version: 400,
        bytes_per_micro_served: u64::MAX,
        ..EngineConfig::default()
    });
    let version = pen.write(&Draft::first("a", "one"));
    host.push(1, &version);
    host.settle();
    let served = |host: &mut Host, peer: u64| {
        let want = || {
            Message::Want(Want {
                id: RequestId::from(1),
                ids: vec![id_of(&version)],
            })
        };
        let served = (0..10).take_while(|_| !waits_after(host, peer, want()));
        served.count()
    };
    // Strangers at the founder's address, and another, all here before anybody asks.
    for (address, peer) in [(1, 2), (1, 3), (4, 4)] {
        host.join_from(address, peer, key(peer).did());
    }
    host.join_from(9, 5, key(1).did());
    let at_once = [1, 5, 2, 3, 4].map(|peer| served(&mut host, peer));
    assert_eq!(at_once, [3, 0, 3, 0, 3]);
    for peer in 1..=5 {
        host.event(Event::PeerLeft { peer: PeerId(peer) });
    }
    host.join_from(1, 6, key(6).did());
    assert_eq!(served(&mut host, 6), 0, "a new socket is no new allowance");
    host.event(Event::PeerLeft { peer: PeerId(6) });
    host.now += 180_000;
    host.join_from(1, 7, key(7).did());
    assert_eq!(served(&mut host, 7), 3);
}

#[test]
fn who_uploads_without_end_leaves_others_of_their_account_their_turns() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        work_per_minute: 600_000,
        micros_per_check: 10_000,
        charged_of_turns: 1,
        ..EngineConfig::default()
    });
    // Two more at the first one's address, one at another, and somebody else.
    let others = [2, 3, 4, 5];
    for (address, peer, account) in [(1, 2, 1), (1, 3, 1), (4, 4, 1), (5, 5, 9)] {
        host.join_from(address, peer, key(account).did());
    }
    // The first and the last have much, as somebody else has; those between them have little.
    for (peer, count) in [(1, 100), (5, 100), (2, 10), (3, 10), (4, 100)] {
        for n in 0..count {
            let version = pen.write(&Draft::first(&format!("p{peer}n{n}"), "one"));
            host.hear_versions(peer, &[version]);
        }
        while host.step() {}
    }
    let stored = |host: &mut Host, peer| host.acknowledged(peer).len();
    let at_once = stored(&mut host, 1);
    assert!((50..70).contains(&at_once), "{at_once}");
    let mut late = [0; 4];
    for _ in 0..90 {
        host.now = host.engine.next_wake().expect("a time");
        host.event(Event::Tick);
        while host.step() {}
        late = [0, 1, 2, 3].map(|at| late[at] + stored(&mut host, others[at]));
    }
    assert!(late.iter().all(|late| *late >= 8), "{late:?}");
}

#[test]
fn who_leaves_pays_for_what_was_under_way() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        work_per_minute: 1_000,
        micros_per_version: 2_000,
        ..EngineConfig::default()
    });
    let version = pen.write(&Draft::first("a", "one"));
    host.push(1, &version);
    host.settle();
    let want = || {
        Message::Want(Want {
            id: RequestId::from(1),
            ids: vec![id_of(&version)],
        })
    };
    host.join_from(7, 2, key(2).did());
    host.hear_sync(2, want());
    for peer in [1, 2] {
        host.event(Event::PeerLeft { peer: PeerId(peer) });
    }
    while host.step() {}
    host.join_from(7, 3, key(3).did());
    assert!(waits_after(&mut host, 3, want()));
}

#[test]
fn what_was_done_is_told_when_the_last_peer_leaves() {
    let (mut host, _) = host_and_pen(EngineConfig::default());
    host.join_from(7, 2, key(2).did());
    assert!(compares(&mut host, 2));
    host.event(Event::PeerLeft { peer: PeerId(2) });
    assert!(host.worked.is_empty(), "little, and somebody is here");
    host.event(Event::PeerLeft { peer: PeerId(1) });
    assert!(host.worked[&7] >= 80);
}

#[test]
fn who_is_held_up_for_what_was_done_in_other_spaces_waits_and_nobody_else() {
    let (mut host, _) = host_and_pen(EngineConfig {
        micros_per_round: 6_000,
        ..EngineConfig::default()
    });
    host.join_from(7, 2, key(2).did());
    for _ in 0..2 {
        assert!(compares(&mut host, 2));
    }
    assert_eq!(host.worked, [(7, 12_000)].into());
    let until = host.now + 5_000;
    host.event(Event::HoldUp { address: 7, until });
    assert!(!compares(&mut host, 2));
    host.join_from(7, 3, key(3).did());
    assert!(!compares(&mut host, 3));
    assert!(compares(&mut host, 1));
    host.now = until;
    host.event(Event::Tick);
    assert!(is_answered(&mut host, 2) && is_answered(&mut host, 3));
}

/// Versions sent to peer 2, who has none, until it is sent nothing more.
fn offered(host: &mut Host) -> usize {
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
                    host.hear_sync(2, answer(reconcile, &SortedItems::new()));
                }
                _ => {}
            }
        }
    }
}

#[test]
fn what_is_sent_after_a_session_is_charged_and_waits() {
    for (micros_per_version, at_once) in [(100, 5), (1, 20)] {
        let (mut host, mut pen) = host_and_pen(EngineConfig {
            work_per_minute: 2_400,
            micros_per_version,
            micros_per_round: 0,
            ids_per_request: 5,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..20)
            .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        host.hear_versions(1, &versions);
        host.settle();
        host.join(2, did_after(host.node, true));
        host.hear_sync(2, hello(&[("app.note", Some([7; 16]))], false));
        // Looking up their records costs as much as reading them.
        let mut sent = offered(&mut host);
        assert_eq!(sent, at_once);
        let is_held = host.counts.contains(&Count::Limited("cpu"));
        assert_eq!(is_held, at_once < 20);
        while sent < 20 {
            host.now = host.engine.next_wake().expect("late, and not never");
            host.event(Event::Tick);
            sent += offered(&mut host);
        }
    }
}

#[test]
fn items_read_to_compare_them_are_charged() {
    for (items_per_micro, most) in [(1, 2), (1_000, 10)] {
        let (mut host, mut pen) = host_and_pen(EngineConfig {
            work_per_minute: 1_000,
            micros_per_round: 0,
            items_per_micro,
            items_bytes: 0,
            micros_per_check: 0,
            steps_per_micro: u64::MAX,
            ..EngineConfig::default()
        });
        let versions: Vec<Object> = (0..600)
            .map(|n| pen.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        host.hear_versions(1, &versions);
        host.settle();
        let answered = (0..10).take_while(|_| compares(&mut host, 1)).count();
        assert_eq!(answered, most);
    }
}

#[test]
fn replaying_and_judging_is_charged_to_whoever_it_is_for() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        work_per_minute: 1,
        steps_per_micro: 1,
        ..EngineConfig::default()
    });
    host.join(2, key(2).did());
    let removal = pen.remove(&key(3).did(), &[]);
    host.push(1, &removal);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    let (mine, others) = (
        pen.write(&Draft::first("a", "one")),
        pen.write(&Draft::first("b", "one")),
    );
    host.push(1, &mine);
    host.hear_versions(2, &[others]);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 2, "that of who made no work");
    assert!(host.counts.contains(&Count::Limited("cpu")));
    while host.rows.versions.len() < 3 {
        host.now = host.engine.next_wake().expect("late, and not never");
        host.event(Event::Tick);
        while host.step() {}
    }
}

#[test]
fn a_change_does_not_wait_for_what_those_before_it_cost() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        work_per_minute: 1,
        steps_per_micro: 1,
        ..EngineConfig::default()
    });
    for n in 0..70 {
        host.push(1, &pen.remove(&key(100 + n).did(), &[]));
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
fn a_change_does_not_wait_for_what_its_peer_may_not_ask_yet() {
    let (mut host, mut pen) = host_and_pen(EngineConfig {
        wants_per_minute: 1,
        ..EngineConfig::default()
    });
    let want = || {
        Message::Want(Want {
            id: RequestId::from(1),
            ids: Vec::new(),
        })
    };
    host.hear_sync(1, want());
    assert_eq!(host.held_up, []);
    host.hear_sync(1, want());
    assert_eq!(host.held_up, [PeerId(1)]);
    host.push(1, &pen.remove(&key(3).did(), &[]));
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    // It overtakes no versions: it may rest on them.
    host.push(1, &pen.write(&Draft::first("a", "one")));
    host.push(1, &pen.remove(&key(4).did(), &[]));
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 1);
    host.now += 60_000;
    host.event(Event::Tick);
    while host.step() {}
    assert_eq!(host.rows.versions.len(), 3);
}

/// How many of ten versions a peer gets in before the next waits for its allowance, and that the
/// rest follows.
fn taken_at_once(config: EngineConfig, has_notes: bool) -> usize {
    let (mut host, mut pen) = host_and_pen(config);
    let account = key(1);
    let of_account = owner_of(&account.did().to_string());
    for n in 0..10 {
        let name = format!("r{n}");
        let draft = Draft::first(&name, "one");
        let device = key(50 + n);
        let version = match has_notes {
            true => Pen::new(device.clone(), &host.space).write_with(&draft, |version| {
                version.insert("key", format!("{of_account}.{name}"));
                version.insert("proof", note(&account, &device.did(), "/record"));
            }),
            false => pen.write(&draft),
        };
        host.push(1, &version);
        while host.step() {}
    }
    let at_once = host.rows.versions.len();
    assert_eq!(host.counts.contains(&Count::Limited("cpu")), at_once < 10);
    while host.rows.versions.len() < 10 {
        host.now = host.engine.next_wake().expect("late, and not never");
        host.event(Event::Tick);
        while host.step() {}
    }
    at_once
}

#[test]
fn checking_versions_is_charged_to_whoever_sent_them() {
    let config = |micros_per_check, bytes_per_micro_checked, micros_per_note| EngineConfig {
        work_per_minute: 1_000,
        steps_per_micro: u64::MAX,
        micros_per_check,
        bytes_per_micro_checked,
        micros_per_note,
        charged_of_turns: 2,
        ..EngineConfig::default()
    };
    assert_eq!(taken_at_once(config(800, u64::MAX, 0), false), 3);
    assert_eq!(taken_at_once(config(200, u64::MAX, 0), false), 10);
    assert_eq!(taken_at_once(config(0, u64::MAX, 800), true), 3);
    assert_eq!(taken_at_once(config(0, u64::MAX, 800), false), 10);
}

#[test]
fn files_sent_are_charged_by_their_bytes() {
    for (file_bytes_per_micro, most) in [(1_000, 3), (100_000, 10)] {
        let (mut host, _) = host_and_pen(EngineConfig {
            work_per_minute: 1_000,
            file_bytes_per_micro,
            charged_of_turns: 1,
            ..EngineConfig::default()
        });
        let held = host.files.hold(&stored(262_144, 3));
        let mut served = 0;
        for id in 0..10 {
            let want = WantFile {
                id: RequestId::from(id),
                file: held.id,
                asked: Asked::Chunks(0..=0),
            };
            host.hear_sync(1, Message::WantFile(want));
            served += files_done(&mut host);
        }
        assert_eq!(served, most);
        assert_eq!(host.counts.contains(&Count::Limited("cpu")), most < 10);
        while served < 10 {
            host.now = host.engine.next_wake().expect("late, and not never");
            host.event(Event::Tick);
            served += files_done(&mut host);
        }
    }
}

/// Requests for files answered to the end, as the peer takes their bytes.
fn files_done(host: &mut Host) -> usize {
    let is_done = |it: &PeerMessage| matches!(it, PeerMessage::Sync(Message::FileDone(_)));
    let mut done = 0;
    loop {
        run(host);
        let sent = host.take_sent(1);
        if sent.is_empty() {
            return done;
        }
        done += sent.iter().filter(|it| is_done(it)).count();
    }
}

#[test]
fn the_checks_of_a_hundred_thousand_versions_are_half_an_allowance_at_most() {
    let config = EngineConfig::default();
    let micros = config.micros_to_check(100_000, 100_000 * 1_100);
    assert!(micros / config.charged_of_turns < config.work_per_minute / 2);
}
