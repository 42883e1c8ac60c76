//! Who may be sent what while access changes (04 §6.3): open, held, silent and gone.

use crate::support::host::Host;
use engine::{EngineConfig, Event, PeerId, PeerMessage};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use minca_record::signing::SigningKey;
use minca_sync::envelope::write_who;
use minca_sync::message::{Hello, Holds, Message, Want};
use minca_sync::shallow::Depth;
use testkit::pen::{Draft, Pen, id_of, key, note, private_space};

const BOB: u64 = 2;
const CAROL: u64 = 3;
const NORMAL: u16 = 1000;
const NOT_A_READER: u16 = 4003;

/// A private space on K0 that Bob and Carol are in, both connected by their accounts' keys.
struct Club {
    space: Constitution,
    host: Host,
    founder: Pen,
    changes: Vec<ContentId>,
    records: u64,
}

impl Club {
    fn new() -> Club {
        let (founder, bob, carol) = (key(1), key(BOB), key(CAROL));
        let space = private_space(&[&founder], &[&bob, &carol], &key(50).did());
        let node = key(900).did();
        let host = Host::with(node, &space, EngineConfig::default());
        let founder = Pen::new(founder, &space);
        let mut club = Club {
            space,
            host,
            founder,
            changes: Vec::new(),
            records: 0,
        };
        for who in [BOB, CAROL] {
            club.host.join(who, key(who).did());
            assert!(is_greeted(&club.host.take_sent(who)));
        }
        // The founder's own device changes who may do what.
        club.host.join(1, key(1).did());
        club.host.take_sent(1);
        // Past the delay for a reply to an opening hello.
        club.host.now += 500;
        club
    }

    /// The founder changes access, having seen all so far.
    fn change(&mut self, make: impl FnOnce(&mut Pen, &[ContentId]) -> Object) -> Object {
        let change = make(&mut self.founder, &self.changes);
        self.changes = vec![id_of(&change)];
        self.host.hear_versions(1, std::slice::from_ref(&change));
        while self.host.step() {}
        change
    }

    fn remove_carol(&mut self) -> Object {
        self.change(|pen, seen| pen.remove(&key(CAROL).did(), seen))
    }

    fn change_key(&mut self) -> Object {
        self.change(|pen, seen| pen.change_key(&key(51).did(), seen))
    }

    /// The founder writes a record, which goes to whoever may be sent it.
    fn write(&mut self) -> ContentId {
        self.records += 1;
        let name = format!("r{}", self.records);
        let seen = self.changes.clone();
        let version = self.founder.write_seeing(&Draft::first(&name, "x"), &seen);
        self.host.hear_versions(1, std::slice::from_ref(&version));
        while self.host.step() {}
        id_of(&version)
    }

    fn hello(&mut self, from: u64) {
        let hello = Hello {
            holds: Holds::All,
            sums: Default::default(),
            reply: false,
            depth: Depth::Full,
        };
        self.host.hear_sync(from, Message::Hello(hello));
        while self.host.step() {}
    }

    /// A device shows a note of `account` for its key.
    fn show(&mut self, from: u64, account: &SigningKey, session: &SigningKey, command: &str) {
        let note = note(account, &session.did(), command);
        let message = write_who(&session.did(), Some(&note));
        self.host.hear(from, &message);
        while self.host.step() {}
    }

    fn wait(&mut self, milliseconds: u64) {
        self.host.now += milliseconds;
        self.host.event(Event::Tick);
        while self.host.step() {}
    }
}

fn is_greeted(sent: &[PeerMessage]) -> bool {
    matches!(
        sent,
        [
            PeerMessage::Who(_),
            PeerMessage::Sync(Message::Hello(_)),
            ..
        ]
    )
}

fn pushed(sent: &[PeerMessage]) -> Vec<ContentId> {
    let ids = sent.iter().filter_map(|message| match message {
        PeerMessage::Sync(Message::PushUpdate(push)) => Some(id_of(&push.version)),
        _ => None,
    });
    ids.collect()
}

#[test]
fn a_removed_member_is_sent_nothing_more_and_disconnected() {
    let mut club = Club::new();
    let removal = id_of(&club.remove_carol());
    assert_eq!(pushed(&club.host.take_sent(BOB)), [removal]);
    let first = club.write();
    assert_eq!(pushed(&club.host.take_sent(BOB)), [first]);
    // Not even an answer.
    club.hello(CAROL);
    let want = Want {
        id: 1.into(),
        ids: vec![first],
    };
    club.host.hear_sync(CAROL, Message::Want(want));
    while club.host.step() {}
    club.wait(999);
    assert!(club.host.take_sent(CAROL).is_empty());
    assert!(club.host.closed.is_empty());

    assert!(club.host.engine.next_wake().unwrap() <= club.host.now + 1);
    club.wait(1);
    assert_eq!(club.host.closed, [(PeerId(CAROL), NORMAL)]);
    assert!(club.host.engine.is_session_barred(&key(CAROL).did()));
    assert!(!club.host.engine.is_session_barred(&key(BOB).did()));

    let change = id_of(&club.change_key());
    assert!(!club.host.engine.is_session_barred(&key(CAROL).did()));
    assert!(club.host.take_sent(CAROL).is_empty());
    // Bob is a reader still, and learns the new key.
    assert_eq!(pushed(&club.host.take_sent(BOB)), [change]);
    let second = club.write();
    assert_eq!(pushed(&club.host.take_sent(BOB)), [second]);
}

#[test]
fn what_a_silent_peer_pushes_is_judged_and_not_acknowledged() {
    let mut club = Club::new();
    let mut carol = Pen::new(key(CAROL), &club.space);
    // Written before she heard of it, so it stands.
    let before = carol.write(&Draft::first("hers", "x"));
    club.remove_carol();
    club.host.take_sent(BOB);
    club.host
        .hear_versions(CAROL, std::slice::from_ref(&before));
    while club.host.step() {}
    assert!(club.host.take_sent(CAROL).is_empty());
    assert!(club.host.rows.versions.contains_key(&id_of(&before)));
    assert_eq!(pushed(&club.host.take_sent(BOB)), [id_of(&before)]);
}

#[test]
fn nothing_is_noted_to_be_asked_of_a_silent_peer() {
    let mut club = Club::new();
    let mut carol = Pen::new(key(CAROL), &club.space);
    let first = carol.write(&Draft::first("hers", "x"));
    let second = carol.write(&Draft::after(&first, Some("y")));
    club.remove_carol();
    // What it follows isn't here.
    club.host
        .hear_versions(CAROL, std::slice::from_ref(&second));
    while club.host.step() {}
    assert_eq!(club.host.engine.waiting().0, 1);
    assert_eq!(club.host.engine.ids_noted(), 0);
}

#[test]
fn one_that_leaves_hears_that_it_was_taken_and_nothing_after() {
    let mut club = Club::new();
    let mut carol = Pen::new(key(CAROL), &club.space);
    let leaving = carol.remove(&key(CAROL).did(), &[]);
    club.host
        .hear_versions(CAROL, std::slice::from_ref(&leaving));
    while club.host.step() {}
    assert_eq!(club.host.acknowledged(CAROL), [id_of(&leaving)]);
    club.write();
    assert!(club.host.take_sent(CAROL).is_empty());
}

#[test]
fn one_that_leaves_hears_of_all_of_its_message_however_many_commits_that_takes() {
    let mut club = Club::new();
    let config = EngineConfig {
        versions_per_commit: 2,
        ..EngineConfig::default()
    };
    club.host = Host::with(key(900).did(), &club.space, config);
    club.host.join(CAROL, key(CAROL).did());
    club.host.take_sent(CAROL);
    let mut carol = Pen::new(key(CAROL), &club.space);
    let mut message: Vec<Object> = (0..7)
        .map(|n| carol.write(&Draft::first(&format!("c{n}"), "x")))
        .collect();
    let after = carol.write(&Draft::first("c8", "x"));
    message.insert(0, carol.remove(&key(CAROL).did(), &[]));
    club.host.hear_versions(CAROL, &message);
    club.host.hear_versions(CAROL, std::slice::from_ref(&after));
    while club.host.step() {}
    assert_eq!(club.host.rows.versions.len(), 9);
    assert!(club.host.commits > 3);
    let mut heard = club.host.acknowledged(CAROL);
    let mut sent: Vec<ContentId> = message.iter().map(id_of).collect();
    heard.sort_unstable();
    sent.sort_unstable();
    assert_eq!(heard, sent, "of that message, and of none after it");
}

#[test]
fn one_taken_back_is_greeted_anew() {
    let mut club = Club::new();
    club.remove_carol();
    assert!(club.host.take_sent(CAROL).is_empty());
    let back = club.change(|pen, seen| pen.assign(&key(CAROL).did(), "guest", true, seen));
    let sent = club.host.take_sent(CAROL);
    assert!(matches!(sent[0], PeerMessage::Sync(Message::Hello(_))));
    assert_eq!(pushed(&sent), [id_of(&back)]);
    club.wait(10_000);
    assert!(club.host.closed.is_empty());
    assert!(!club.host.engine.is_session_barred(&key(CAROL).did()));
}

#[test]
fn a_device_is_known_by_the_account_its_note_shows() {
    let mut club = Club::new();
    let device = key(70);
    club.host.join(7, device.did());
    club.host.take_sent(7);
    club.show(7, &key(CAROL), &device, "/");
    club.remove_carol();
    club.write();
    assert!(club.host.take_sent(7).is_empty());
    // A second, cleaner note changes nothing.
    club.show(7, &key(BOB), &device, "/");
    club.write();
    assert!(club.host.take_sent(7).is_empty());
    club.wait(1_000);
    assert!(club.host.closed.contains(&(PeerId(7), NORMAL)));
}

#[test]
fn a_pending_commit_delays_the_disconnect_by_ten_seconds_at_most() {
    let mut club = Club::new();
    club.remove_carol();
    let version = Pen::new(key(CAROL), &club.space).write(&Draft::first("hers", "x"));
    club.host.hear_versions(CAROL, &[version]);
    for _ in 0..10 {
        assert!(club.host.closed.is_empty());
        club.host.now += 1_000;
        club.host.event(Event::Tick);
    }
    assert_eq!(club.host.closed, [(PeerId(CAROL), NORMAL)]);
}

#[test]
fn any_valid_note_identifies_the_account_and_the_latest_counts() {
    const STRANGER: u64 = 80;
    for (accounts, stays) in [([STRANGER, BOB], true), ([BOB, STRANGER], false)] {
        let mut club = Club::new();
        let device = key(70);
        club.host.join(7, device.did());
        for account in accounts {
            club.show(7, &key(account), &device, "/record/write");
        }
        club.change_key();
        assert_eq!(club.host.closed.is_empty(), stays);
    }
}

#[test]
fn one_who_did_not_say_who_it_is_yet_is_held_for_ten_seconds() {
    for says in [true, false] {
        let mut club = Club::new();
        club.remove_carol();
        let device = key(70);
        club.host.join(7, device.did());
        let sent = club.host.take_sent(7);
        assert!(matches!(sent[..], [PeerMessage::Who(_)]), "{sent:?}");
        club.write();
        club.wait(9_000);
        assert!(club.host.take_sent(7).is_empty());
        if says {
            club.show(7, &key(BOB), &device, "/");
        } else {
            // By now it is taken for one with a view-only link, and holds the key.
            club.wait(1_000);
        }
        let sent = club.host.take_sent(7);
        assert!(matches!(sent[0], PeerMessage::Sync(Message::Hello(_))));
        assert_eq!(club.host.limited("who_timeout"), usize::from(!says));
    }
}

#[test]
fn a_link_that_only_lets_view_goes_with_its_key() {
    let mut club = Club::new();
    let viewer = key(70);
    club.host.join(7, viewer.did());
    assert!(is_greeted(&club.host.take_sent(7)));
    club.wait(10_000);
    club.change_key();
    assert_eq!(club.host.closed, [(PeerId(7), NOT_A_READER)]);
    // One that came just before the change has its ten seconds to say who it is.
    let mut club = Club::new();
    club.host.join(7, viewer.did());
    club.change_key();
    assert!(club.host.closed.is_empty());
    club.host.take_sent(7);
    club.write();
    assert!(club.host.take_sent(7).is_empty());
    club.wait(10_000);
    assert_eq!(club.host.closed, [(PeerId(7), NOT_A_READER)]);
}

#[test]
fn one_held_while_a_commit_hangs_costs_no_time() {
    let mut club = Club::new();
    let removal = club.founder.remove(&key(CAROL).did(), &[]);
    club.host.hear_versions(1, &[removal]);
    // Checked, read for, and given to a store that says nothing.
    assert!(club.host.step() && club.host.step());
    club.host.join(7, key(70).did());
    club.host.now += 10_000;
    club.host.event(Event::Tick);
    assert_eq!(club.host.commits, 0);
    let wake = club.host.engine.next_wake();
    assert!(wake.is_some_and(|wake| wake > club.host.now), "{wake:?}");
}

#[test]
fn a_change_whose_commit_failed_silences_nobody() {
    let mut club = Club::new();
    club.write();
    club.host.failing_commits = 1;
    let removal = club.remove_carol();
    assert!(!club.host.rows.versions.contains_key(&id_of(&removal)));
    club.host.take_sent(CAROL);
    club.hello(CAROL);
    assert!(!club.host.take_sent(CAROL).is_empty());
    club.host.settle();
    assert!(club.host.rows.versions.contains_key(&id_of(&removal)));
    club.host.take_sent(CAROL);
    club.write();
    assert!(club.host.take_sent(CAROL).is_empty());
}
