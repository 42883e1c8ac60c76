//! Read access of connected peers as access changes (04 §6.3): open, held, silent and gone.

use std::assert_matches;

use crate::support::host::Host;
use engine::{Effect, EngineConfig, Event, PeerId, PeerMessage, PeerRank};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Object};
use minca_record::note::sign_note;
use minca_record::protocol::Protocol;
use minca_record::signing::SigningKey;
use minca_sync::envelope::write_who;
use minca_sync::message::{Extent, Hello, Holds, Message, Want};
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, key, note, private_space, version_id};

const BOB: u64 = 2;
const CAROL: u64 = 3;
const NORMAL: u16 = 1000;
const NOT_A_READER: u16 = 4003;

/// A private space on its first read key. Members Bob and Carol are connected with their account
/// keys.
struct Fixture {
    space: Constitution,
    host: Host,
    founder: VersionSigner,
    changes: Vec<ContentId>,
    records: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let founder = key(1);
        let bob = key(BOB);
        let carol = key(CAROL);
        let space = private_space(&[&founder], &[&bob, &carol], &key(50).did());
        let node = key(900).did();
        let host = Host::with_config(node, &space, EngineConfig::default());
        let founder = VersionSigner::new(founder, &space);
        let mut fixture = Fixture {
            space,
            host,
            founder,
            changes: Vec::new(),
            records: 0,
        };
        for member in [BOB, CAROL] {
            fixture.host.join(member, key(member).did());
            assert!(is_greeted(&fixture.host.take_sent(member)));
        }
        // The founder's device, which sends the access changes.
        fixture.host.join(1, key(1).did());
        fixture.host.take_sent(1);
        // Past the delay for a reply to an opening hello.
        fixture.host.now += 500;
        fixture
    }

    /// Sends an access change by the founder that has seen all earlier ones.
    fn change(&mut self, make: impl FnOnce(&mut VersionSigner, &[ContentId]) -> Object) -> Object {
        let change = make(&mut self.founder, &self.changes);
        self.changes = vec![version_id(&change)];
        self.host.receive_versions(1, std::slice::from_ref(&change));
        while self.host.step() {}
        change
    }

    fn remove_carol(&mut self) -> Object {
        self.change(|signer, seen| signer.remove(&key(CAROL).did(), seen))
    }

    fn change_key(&mut self) -> Object {
        self.change(|signer, seen| signer.change_key(&key(51).did(), seen))
    }

    /// Sends a record by the founder, which the host pushes to peers with read access.
    fn write(&mut self) -> ContentId {
        self.records += 1;
        let name = format!("r{}", self.records);
        let seen = self.changes.clone();
        let version = self
            .founder
            .write_with_seen(&Draft::first(&name, "x"), &seen);
        self.host
            .receive_versions(1, std::slice::from_ref(&version));
        while self.host.step() {}
        version_id(&version)
    }

    fn hello(&mut self, from: u64) {
        let hello = Hello {
            checks_files: false,
            is_restoring: false,
            protocol: Protocol::LATEST,
            extent: Extent::Unstated,
            holds: Holds::All,
            sums: Default::default(),
            reply: false,
            depth: Depth::Full,
        };
        self.host.receive_sync(from, Message::Hello(hello));
        while self.host.step() {}
    }

    /// Sends a `who` message with a note from `account` for the session key.
    fn send_note(&mut self, from: u64, account: &SigningKey, session: &SigningKey, command: &str) {
        let note = note(account, &session.did(), command);
        let message = write_who(&session.did(), Some(&note));
        self.host.receive(from, &message);
        while self.host.step() {}
    }

    /// Sends a `who` message with a note that has this subject and this policy, in JSON.
    fn send_scoped_note(&mut self, from: u64, account: u64, subject: &str, policy: &str) {
        let account = key(account);
        let session = key(from).did();
        let note = note(&account, &session, "/record");
        let payload = note.as_object().unwrap().get("payload").unwrap();
        let mut payload = payload.as_object().unwrap().clone();
        payload.insert("sub", subject);
        payload.insert("pol", json::from_slice(policy.as_bytes(), 8).unwrap());
        let who = write_who(&session, Some(&sign_note(payload, &account)));
        self.host.receive(from, &who);
        while self.host.step() {}
    }

    /// Connects `session` with the space's first read key. Returns false if it is refused.
    fn join_with_first_key(&mut self, peer: u64, session: &SigningKey) -> bool {
        self.host.join_with_key(peer, session.did(), key(50).did())
    }

    fn advance(&mut self, milliseconds: u64) {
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
        PeerMessage::Sync(Message::PushUpdate(push)) => Some(version_id(&push.version)),
        _ => None,
    });
    ids.collect()
}

#[test]
fn a_removed_member_is_sent_nothing_more_and_disconnected() {
    let mut fixture = Fixture::new();
    let removal = version_id(&fixture.remove_carol());
    assert_eq!(pushed(&fixture.host.take_sent(BOB)), [removal]);
    let first = fixture.write();
    assert_eq!(pushed(&fixture.host.take_sent(BOB)), [first]);
    // Carol's requests get no response either.
    fixture.hello(CAROL);
    let want = Want {
        id: 1.into(),
        ids: vec![first],
    };
    fixture.host.receive_sync(CAROL, Message::Want(want));
    while fixture.host.step() {}
    fixture.advance(999);
    assert!(fixture.host.take_sent(CAROL).is_empty());
    assert!(fixture.host.closed.is_empty());

    assert!(fixture.host.engine.next_wake().unwrap() <= fixture.host.now + 1);
    fixture.advance(1);
    assert_eq!(fixture.host.closed, [(PeerId(CAROL), NORMAL)]);
    assert!(fixture.host.is_barred(&key(CAROL).did()));
    assert!(!fixture.host.is_barred(&key(BOB).did()));

    let change = version_id(&fixture.change_key());
    assert!(!fixture.host.is_barred(&key(CAROL).did()));
    assert!(fixture.host.take_sent(CAROL).is_empty());
    // Bob is still a reader and learns the new key.
    assert_eq!(pushed(&fixture.host.take_sent(BOB)), [change]);
    let second = fixture.write();
    assert_eq!(pushed(&fixture.host.take_sent(BOB)), [second]);
}

#[test]
fn a_removal_takes_effect_while_the_following_key_change_is_uncommitted() {
    let mut fixture = Fixture::new();
    let removal = fixture.founder.remove(&key(CAROL).did(), &[]);
    let seen = [version_id(&removal)];
    let change = fixture.founder.change_key(&key(51).did(), &seen);
    // The key change is judged while the removal's commit is in flight.
    for version in [removal, change] {
        fixture.host.receive_versions(1, &[version]);
        let is_commit = |effect: &Effect| matches!(effect, Effect::Commit { .. });
        fixture.host.run_except(is_commit);
    }
    while fixture.host.step() {}
    assert_eq!(fixture.host.commits, 2);
    assert!(fixture.host.take_sent(CAROL).is_empty());
    assert_eq!(pushed(&fixture.host.take_sent(BOB)).len(), 2);
}

#[test]
fn a_silent_peers_push_is_judged_but_not_acknowledged() {
    let mut fixture = Fixture::new();
    let mut carol = VersionSigner::new(key(CAROL), &fixture.space);
    // Written before she saw her removal, so it is stored.
    let before = carol.write(&Draft::first("hers", "x"));
    fixture.remove_carol();
    fixture.host.take_sent(BOB);
    fixture
        .host
        .receive_versions(CAROL, std::slice::from_ref(&before));
    while fixture.host.step() {}
    assert!(fixture.host.take_sent(CAROL).is_empty());
    assert!(
        fixture
            .host
            .rows
            .versions
            .contains_key(&version_id(&before))
    );
    assert_eq!(pushed(&fixture.host.take_sent(BOB)), [version_id(&before)]);
}

#[test]
fn no_requests_are_queued_for_a_silent_peer() {
    let mut fixture = Fixture::new();
    let mut carol = VersionSigner::new(key(CAROL), &fixture.space);
    let first = carol.write(&Draft::first("hers", "x"));
    let second = carol.write(&Draft::after(&first, Some("y")));
    fixture.remove_carol();
    // The host lacks its predecessor.
    fixture
        .host
        .receive_versions(CAROL, std::slice::from_ref(&second));
    while fixture.host.step() {}
    assert_eq!(fixture.host.engine.waiting_usage().0, 1);
    assert_eq!(fixture.host.engine.tracked_ids(), 0);
}

#[test]
fn a_leaving_member_gets_an_acknowledgement_and_nothing_more() {
    let mut fixture = Fixture::new();
    let mut carol = VersionSigner::new(key(CAROL), &fixture.space);
    let leaving = carol.remove(&key(CAROL).did(), &[]);
    fixture
        .host
        .receive_versions(CAROL, std::slice::from_ref(&leaving));
    while fixture.host.step() {}
    assert_eq!(fixture.host.acknowledged(CAROL), [version_id(&leaving)]);
    fixture.write();
    assert!(fixture.host.take_sent(CAROL).is_empty());
}

#[test]
fn a_leaving_members_whole_message_is_acknowledged_across_commits() {
    let mut fixture = Fixture::new();
    let config = EngineConfig {
        versions_per_commit: 2,
        ..EngineConfig::default()
    };
    fixture.host = Host::with_config(key(900).did(), &fixture.space, config);
    fixture.host.join(CAROL, key(CAROL).did());
    fixture.host.take_sent(CAROL);
    let mut carol = VersionSigner::new(key(CAROL), &fixture.space);
    let mut message: Vec<Object> = (0..7)
        .map(|n| carol.write(&Draft::first(&format!("c{n}"), "x")))
        .collect();
    let after = carol.write(&Draft::first("c8", "x"));
    message.insert(0, carol.remove(&key(CAROL).did(), &[]));
    fixture.host.receive_versions(CAROL, &message);
    fixture
        .host
        .receive_versions(CAROL, std::slice::from_ref(&after));
    while fixture.host.step() {}
    assert_eq!(fixture.host.rows.versions.len(), 9);
    assert!(fixture.host.commits > 3);
    let mut acknowledged = fixture.host.acknowledged(CAROL);
    let mut sent: Vec<ContentId> = message.iter().map(version_id).collect();
    acknowledged.sort_unstable();
    sent.sort_unstable();
    assert_eq!(acknowledged, sent, "only that message is acknowledged");
}

#[test]
fn a_readmitted_member_gets_a_new_hello() {
    let mut fixture = Fixture::new();
    fixture.remove_carol();
    assert!(fixture.host.take_sent(CAROL).is_empty());
    let assignment =
        fixture.change(|signer, seen| signer.assign(&key(CAROL).did(), "guest", true, seen));
    let sent = fixture.host.take_sent(CAROL);
    assert_matches!(sent[0], PeerMessage::Sync(Message::Hello(_)));
    assert_eq!(pushed(&sent), [version_id(&assignment)]);
    fixture.advance(10_000);
    assert!(fixture.host.closed.is_empty());
    assert!(!fixture.host.is_barred(&key(CAROL).did()));
}

#[test]
fn a_device_is_identified_by_the_account_in_its_note() {
    let mut fixture = Fixture::new();
    let device = key(70);
    fixture.host.join(7, device.did());
    fixture.host.take_sent(7);
    fixture.send_note(7, &key(CAROL), &device, "/");
    fixture.remove_carol();
    fixture.write();
    assert!(fixture.host.take_sent(7).is_empty());
    // A later note from a member in good standing does not restore access.
    fixture.send_note(7, &key(BOB), &device, "/");
    fixture.write();
    assert!(fixture.host.take_sent(7).is_empty());
    fixture.advance(1_000);
    assert!(fixture.host.closed.contains(&(PeerId(7), NORMAL)));
}

#[test]
fn a_pending_commit_delays_the_disconnect_by_ten_seconds_at_most() {
    let mut fixture = Fixture::new();
    fixture.remove_carol();
    let version = VersionSigner::new(key(CAROL), &fixture.space).write(&Draft::first("hers", "x"));
    fixture.host.receive_versions(CAROL, &[version]);
    for _ in 0..10 {
        assert!(fixture.host.closed.is_empty());
        fixture.host.now += 1_000;
        fixture.host.event(Event::Tick);
    }
    assert_eq!(fixture.host.closed, [(PeerId(CAROL), NORMAL)]);
}

#[test]
fn any_valid_note_identifies_the_account_and_the_latest_counts() {
    const STRANGER: u64 = 80;
    for (accounts, stays) in [([STRANGER, BOB], true), ([BOB, STRANGER], false)] {
        let mut fixture = Fixture::new();
        let device = key(70);
        fixture.host.join(7, device.did());
        for account in accounts {
            fixture.send_note(7, &key(account), &device, "/record/write");
        }
        fixture.change_key();
        assert_eq!(fixture.host.closed.is_empty(), stays);
    }
}

#[test]
fn an_unidentified_peer_is_held_for_ten_seconds() {
    for sends_note in [true, false] {
        let mut fixture = Fixture::new();
        fixture.remove_carol();
        let device = key(70);
        fixture.host.join(7, device.did());
        let sent = fixture.host.take_sent(7);
        assert_matches!(sent[..], [PeerMessage::Who(_)]);
        fixture.write();
        fixture.advance(9_000);
        assert!(fixture.host.take_sent(7).is_empty());
        if sends_note {
            fixture.send_note(7, &key(BOB), &device, "/");
        } else {
            // After the timeout, the peer is treated as a view-only link that holds the read key.
            fixture.advance(1_000);
        }
        let sent = fixture.host.take_sent(7);
        assert_matches!(sent[0], PeerMessage::Sync(Message::Hello(_)));
        assert_eq!(
            fixture.host.limit_hits("who_timeout"),
            usize::from(!sends_note)
        );
    }
}

#[test]
fn a_key_change_disconnects_a_view_only_link() {
    let mut fixture = Fixture::new();
    let viewer = key(70);
    fixture.host.join(7, viewer.did());
    assert!(is_greeted(&fixture.host.take_sent(7)));
    fixture.advance(10_000);
    fixture.change_key();
    assert_eq!(fixture.host.closed, [(PeerId(7), NOT_A_READER)]);
    // A peer that joined just before the change still has ten seconds to identify itself.
    let mut fixture = Fixture::new();
    fixture.host.join(7, viewer.did());
    fixture.change_key();
    assert!(fixture.host.closed.is_empty());
    fixture.host.take_sent(7);
    fixture.write();
    assert!(fixture.host.take_sent(7).is_empty());
    fixture.advance(10_000);
    assert_eq!(fixture.host.closed, [(PeerId(7), NOT_A_READER)]);
}

#[test]
fn a_held_peer_causes_no_busy_loop_while_a_commit_hangs() {
    let mut fixture = Fixture::new();
    let removal = fixture.founder.remove(&key(CAROL).did(), &[]);
    fixture.host.receive_versions(1, &[removal]);
    // Run the validation and the row read, leaving the commit pending.
    assert!(fixture.host.step() && fixture.host.step());
    fixture.host.join(7, key(70).did());
    fixture.host.now += 10_000;
    fixture.host.event(Event::Tick);
    assert_eq!(fixture.host.commits, 0);
    let wake = fixture.host.engine.next_wake();
    assert!(wake.is_some_and(|wake| wake > fixture.host.now), "{wake:?}");
}

#[test]
fn a_change_whose_commit_failed_silences_nobody() {
    let mut fixture = Fixture::new();
    fixture.write();
    fixture.host.failing_commits = 1;
    let removal = fixture.remove_carol();
    assert!(
        !fixture
            .host
            .rows
            .versions
            .contains_key(&version_id(&removal))
    );
    fixture.host.take_sent(CAROL);
    fixture.hello(CAROL);
    assert!(!fixture.host.take_sent(CAROL).is_empty());
    fixture.host.settle();
    assert!(
        fixture
            .host
            .rows
            .versions
            .contains_key(&version_id(&removal))
    );
    fixture.host.take_sent(CAROL);
    fixture.write();
    assert!(fixture.host.take_sent(CAROL).is_empty());
}

#[test]
fn a_member_with_an_earlier_key_is_served_once_it_is_identified() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    let device = key(70);
    assert!(!fixture.host.join_with_key(7, device.did(), key(59).did()));
    assert!(fixture.join_with_first_key(7, &device));
    assert_eq!(fixture.host.engine.rank(PeerId(7)), PeerRank::Probation);
    fixture.write();
    let sent = fixture.host.take_sent(7);
    assert_matches!(sent[..], [PeerMessage::Who(_)]);

    // A write that follows the `who` waits for it, even while an access change delays the check.
    let assignment = fixture
        .founder
        .assign(&key(4).did(), "guest", true, &fixture.changes);
    fixture.host.receive_versions(1, &[assignment]);
    let is_commit = |effect: &Effect| matches!(effect, Effect::Commit { .. });
    fixture.host.run_except(is_commit);
    let who = write_who(&device.did(), Some(&note(&key(BOB), &device.did(), "/")));
    fixture.host.receive(7, &who);
    let version = VersionSigner::new(key(BOB), &fixture.space).write(&Draft::first("his", "x"));
    fixture
        .host
        .receive_versions(7, std::slice::from_ref(&version));
    fixture.host.run_except(is_commit);
    assert!(fixture.host.take_sent(7).is_empty());
    while fixture.host.step() {}
    assert_eq!(fixture.host.acknowledged(7), [version_id(&version)]);
    let rank = fixture.host.engine.rank(PeerId(7));
    assert_matches!(rank, PeerRank::Member(_));
}

#[test]
fn a_removed_member_with_an_earlier_key_can_neither_read_nor_write() {
    let mut fixture = Fixture::new();
    let mut carol = VersionSigner::new(key(CAROL), &fixture.space);
    fixture.remove_carol();
    fixture.change_key();
    let secret = fixture.write();
    let device = key(70);
    let stored = fixture.host.rows.versions.len();
    assert!(fixture.join_with_first_key(7, &device));
    // The host would store these versions, because they do not cite her removal.
    let mut attack = |fixture: &mut Fixture, name| {
        let version = carol.write(&Draft::first(name, "x"));
        fixture.host.receive_versions(7, &[version]);
        let id = 1.into();
        let ids = vec![secret];
        fixture
            .host
            .receive_sync(7, Message::Want(Want { id, ids }));
        fixture.hello(7);
    };
    attack(&mut fixture, "before");
    fixture.send_note(7, &key(CAROL), &device, "/");
    assert!(fixture.host.closed.contains(&(PeerId(7), NOT_A_READER)));
    attack(&mut fixture, "after");
    assert_eq!(fixture.host.engine.rank(PeerId(7)), PeerRank::Probation);
    let sent = fixture.host.take_sent(7);
    assert_matches!(sent[..], [PeerMessage::Who(_)]);
    fixture.host.event(Event::PeerLeft { peer: PeerId(7) });
    fixture.advance(3_600_000);
    assert_eq!(fixture.host.rows.versions.len(), stored);

    assert!(!fixture.join_with_first_key(8, &device));
    assert!(
        !fixture.host.is_barred(&device.did()),
        "with the current key"
    );
    fixture.change(|signer, seen| signer.assign(&key(CAROL).did(), "guest", true, seen));
    assert!(fixture.join_with_first_key(8, &device));
    fixture.send_note(8, &key(CAROL), &device, "/");
    assert!(is_greeted(&fixture.host.take_sent(8)));
}

#[test]
fn an_anonymous_peer_with_an_earlier_key_is_barred_for_a_minute() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    let device = key(70);
    assert!(fixture.join_with_first_key(7, &device));
    fixture.advance(10_000);
    assert_eq!(fixture.host.closed, [(PeerId(7), NOT_A_READER)]);
    assert_eq!(fixture.host.take_sent(7).len(), 1);
    fixture.advance(59_999);
    assert!(!fixture.join_with_first_key(8, &device));
    fixture.advance(1);
    assert!(fixture.join_with_first_key(8, &device));
}

#[test]
fn a_revoked_device_needs_the_current_key() {
    let mut fixture = Fixture::new();
    let connected = key(70);
    let offline = key(71);
    fixture.host.join(7, connected.did());
    fixture.send_note(7, &key(1), &connected, "/");
    for device in [&connected, &offline] {
        fixture.change(|signer, seen| signer.revoke(&device.did(), seen));
    }
    fixture.change_key();
    assert!(fixture.join_with_first_key(8, &offline));
    fixture.send_note(8, &key(1), &offline, "/");
    assert_eq!(
        fixture.host.closed,
        [7, 8].map(|peer| (PeerId(peer), NOT_A_READER))
    );
    assert_eq!(fixture.host.take_sent(8).len(), 1);
    assert!(!fixture.join_with_first_key(9, &offline));
}

#[test]
fn no_earlier_key_is_admitted_while_the_history_lacks_the_current_key() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    // The missing changes may remove Bob.
    fixture.host.rows.read_key = Some(key(52).did());
    fixture
        .host
        .restart(key(900).did(), EngineConfig::default());
    assert!(!fixture.join_with_first_key(BOB, &key(BOB)));
}

#[test]
fn an_earlier_key_needs_a_note_that_applies_to_the_space() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    let id = fixture.space.id();
    let bob = key(BOB).did().to_string();
    let here = format!(r#"["==",".space","{id}"]"#);
    let elsewhere = r#"["==",".space","other"]"#;
    let collection = r#"["==",".collection","app.note"]"#;
    let cases = [
        (format!("space:{id}"), "[]".to_owned(), true),
        ("space:other".to_owned(), "[]".to_owned(), false),
        (
            bob.clone(),
            format!(r#"[["or",[{elsewhere},{here}]]]"#),
            true,
        ),
        (bob.clone(), format!("[{elsewhere}]"), false),
        (bob.clone(), format!("[{here},{collection}]"), true),
        (
            bob,
            format!(r#"[["and",[{elsewhere},{collection}]]]"#),
            false,
        ),
    ];
    for (peer, (subject, policy, applies)) in (70..).zip(cases) {
        assert!(fixture.join_with_first_key(peer, &key(peer)));
        fixture.send_scoped_note(peer, BOB, &subject, &policy);
        let is_served = is_greeted(&fixture.host.take_sent(peer));
        assert_eq!(is_served, applies, "{subject} {policy}");
        let is_closed = fixture.host.closed.contains(&(PeerId(peer), NOT_A_READER));
        assert_eq!(is_closed, !applies);
        assert_eq!(fixture.join_with_first_key(peer + 100, &key(peer)), applies);
    }
}

#[test]
fn a_note_for_another_space_still_identifies_connected_peers_and_former_members() {
    let mut fixture = Fixture::new();
    for (peer, account) in [(70, BOB), (71, CAROL)] {
        fixture.host.join(peer, key(peer).did());
        fixture.host.take_sent(peer);
        fixture.send_scoped_note(peer, account, "space:other", "[]");
    }
    fixture.remove_carol();
    fixture.change_key();
    let record = fixture.write();
    assert!(pushed(&fixture.host.take_sent(70)).contains(&record));
    assert!(fixture.host.take_sent(71).is_empty());

    assert!(fixture.join_with_first_key(72, &key(72)));
    fixture.send_scoped_note(72, CAROL, "space:other", "[]");
    fixture.advance(60_000);
    assert!(!fixture.join_with_first_key(73, &key(72)));
}

#[test]
fn a_who_does_not_time_out_while_it_is_being_verified() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    let device = key(70);
    assert!(fixture.join_with_first_key(7, &device));
    let who = write_who(&device.did(), Some(&note(&key(BOB), &device.did(), "/")));
    fixture.host.receive(7, &who);
    fixture.host.now += 10_000;
    fixture.host.event(Event::Tick);
    // An access change also re-evaluates the peer.
    let seen = &fixture.changes;
    let assignment = fixture.founder.assign(&key(4).did(), "guest", true, seen);
    fixture.host.receive_versions(1, &[assignment]);
    let is_check = |effect: &Effect| matches!(effect, Effect::CheckWho { .. });
    fixture.host.run_except(is_check);
    assert_eq!(fixture.host.closed, []);
    assert_eq!(fixture.host.limit_hits("who_timeout"), 0);
    while fixture.host.step() {}
    assert!(is_greeted(&fixture.host.take_sent(7)));
}

#[test]
fn an_oversized_message_on_probation_does_not_shrink_requests_to_others() {
    let mut fixture = Fixture::new();
    fixture.change_key();
    assert!(fixture.join_with_first_key(7, &key(70)));
    fixture.host.event(Event::Message {
        peer: PeerId(7),
        message: PeerMessage::Oversized,
        bytes: 0,
    });
    fixture.host.join(8, key(71).did());
    // The host requests the access changes that this version cites.
    let unsent = (100..132).map(|n| fixture.founder.assign(&key(n).did(), "guest", true, &[]));
    let mut seen: Vec<_> = unsent.map(|change| version_id(&change)).collect();
    seen.sort_unstable_by_key(ContentId::to_string);
    let mut bob = VersionSigner::new(key(BOB), &fixture.space);
    let version = bob.write_with_seen(&Draft::first("his", "x"), &seen);
    fixture.host.receive_versions(8, &[version]);
    while fixture.host.step() {}
    fixture.advance(5_000);
    let sent = fixture.host.take_sent(8);
    let requested = sent.iter().find_map(|message| match message {
        PeerMessage::Sync(Message::Want(want)) => Some(want.ids.len()),
        _ => None,
    });
    assert_eq!(requested, Some(seen.len()));
}
