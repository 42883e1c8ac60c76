//! The ingest path: which versions are stored, wait or are refused, and when they are acknowledged
//! and forwarded.

use crate::support::host::Host;
use engine::{Effect, Metric, PeerMessage, StoreFailure, Verdict};
use minca_record::content_id::ContentId;
use minca_record::hash::hex40;
use minca_record::json::{Object, Value};
use minca_sync::message::Message;
use testkit::signer::{Draft, VersionSigner, key, space, to_stub, version_id};

fn host_and_signer() -> (Host, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());
    host.take_sent(1);
    (host, VersionSigner::new(founder, &space))
}

fn wants(messages: &[PeerMessage]) -> Vec<minca_record::content_id::ContentId> {
    let mut ids = Vec::new();
    for message in messages {
        if let PeerMessage::Sync(Message::Want(want)) = message {
            ids.extend(want.ids.iter().copied());
        }
    }
    ids
}

#[test]
fn a_version_is_acknowledged_once_it_is_committed() {
    let (mut host, mut signer) = host_and_signer();
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, std::slice::from_ref(&version));
    host.settle();
    assert_eq!(host.acknowledged(1), [version_id(&version)]);
    assert_eq!(host.rows.versions.len(), 1);
}

#[test]
fn a_version_is_forwarded_to_all_peers_except_its_sender() {
    let (mut host, mut signer) = host_and_signer();
    host.join(2, key(2).did());
    host.take_sent(2);
    let version = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, std::slice::from_ref(&version));
    host.settle();
    let pushed = |messages: Vec<PeerMessage>| {
        messages
            .iter()
            .filter(|message| matches!(message, PeerMessage::Sync(Message::PushUpdate(_))))
            .count()
    };
    assert_eq!(pushed(host.take_sent(1)), 0);
    assert_eq!(pushed(host.take_sent(2)), 1);
}

#[test]
fn an_edit_drops_the_superseded_body_in_the_same_commit() {
    let (mut host, mut signer) = host_and_signer();
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    host.receive_versions(1, std::slice::from_ref(&first));
    host.settle();
    host.receive_versions(1, std::slice::from_ref(&edit));
    host.settle();
    assert_eq!(host.rows.versions[&version_id(&first)].body, None);
    assert!(host.rows.versions[&version_id(&edit)].body.is_some());
}

#[test]
fn a_missing_predecessor_is_requested_while_the_version_waits() {
    let (mut host, mut signer) = host_and_signer();
    let first = signer.write(&Draft::first("a", "one"));
    let edit = signer.write(&Draft::after(&first, Some("two")));
    host.receive_versions(1, std::slice::from_ref(&edit));
    host.settle();
    let sent = host.take_sent(1);
    assert_eq!(wants(&sent), [version_id(&first)]);
    assert_eq!(host.engine.waiting_usage().0, 1);
    assert!(host.rows.versions.is_empty());

    host.receive_versions(1, std::slice::from_ref(&first));
    host.settle();
    let acknowledged = host.acknowledged(1);
    assert!(
        acknowledged.contains(&version_id(&edit)),
        "acknowledged once it is stored"
    );
    assert_eq!(host.rows.versions.len(), 2);
    assert_eq!(host.engine.waiting_usage(), (0, 0));
}

#[test]
fn an_invalid_copy_does_not_block_a_later_valid_one() {
    let (mut host, mut signer) = host_and_signer();
    let good = signer.write(&Draft::first("a", "one"));
    let mut bad = good.clone();
    bad.insert("signature", "A".repeat(86));
    host.receive_versions(1, &[bad]);
    host.settle();
    assert!(host.rows.versions.is_empty());
    assert!(host.metrics.contains(&Metric::Refused("signature-invalid")));
    host.receive_versions(1, &[good]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 1);
}

#[test]
fn a_duplicate_is_acknowledged_and_stored_once() {
    let (mut host, mut signer) = host_and_signer();
    let version = signer.write(&Draft::first("a", "one"));
    for _ in 0..2 {
        host.receive_versions(1, &[version.clone(), version.clone()]);
        host.settle();
        let acknowledged = host.acknowledged(1);
        assert!(
            !acknowledged.is_empty() && acknowledged.iter().all(|id| *id == version_id(&version))
        );
    }
    assert_eq!(host.rows.versions.len(), 1);
}

#[test]
fn a_stub_is_completed_by_its_whole_version_while_it_is_current() {
    let (mut host, mut signer) = host_and_signer();
    let first = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, &[to_stub(&first)]);
    host.settle();
    assert_eq!(host.rows.versions[&version_id(&first)].body, None);
    host.receive_versions(1, std::slice::from_ref(&first));
    host.settle();
    assert!(host.rows.versions[&version_id(&first)].body.is_some());

    let edit = signer.write(&Draft::after(&first, Some("two")));
    host.receive_versions(1, &[edit, first.clone()]);
    host.settle();
    assert_eq!(
        host.rows.versions[&version_id(&first)].body,
        None,
        "a superseded body is not stored again"
    );
}

#[test]
fn a_stranger_is_refused_and_a_guest_may_change_only_its_own_records() {
    let founder = key(1);
    let guest = key(2);
    let stranger = key(3);
    let space = space(&[&founder], &[&guest]);
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());
    let mut founder = VersionSigner::new(founder, &space);
    let mut guest = VersionSigner::new(guest, &space);
    let mut stranger = VersionSigner::new(stranger, &space);
    let by_founder = founder.write(&Draft::first("a", "one"));
    let by_guest = guest.write(&Draft::first("b", "one"));
    let by_stranger = stranger.write(&Draft::first("c", "one"));
    let foreign_edit = guest.write(&Draft::after(&by_founder, Some("two")));
    let own_delete = guest.write(&Draft::after(&by_guest, None));
    let elsewhere = guest.write(&Draft {
        collection: "app.other",
        ..Draft::first("d", "one")
    });
    let sent = [
        &by_founder,
        &by_guest,
        &by_stranger,
        &foreign_edit,
        &own_delete,
        &elsewhere,
    ]
    .map(Clone::clone);
    host.receive_versions(1, &sent);
    host.settle();
    let stored = |version: &Object| host.rows.versions.contains_key(&version_id(version));
    assert!(stored(&by_founder) && stored(&by_guest) && stored(&own_delete));
    assert!(!stored(&by_stranger) && !stored(&foreign_edit) && !stored(&elsewhere));
}

#[test]
fn a_version_that_saw_an_access_change_waits() {
    let (mut host, mut signer) = host_and_signer();
    let other = version_id(&signer.write(&Draft::first("x", "x")));
    let version = signer.write_with(&Draft::first("a", "one"), |version| {
        version.insert("seen", vec![Value::from(other.to_string())]);
    });
    host.receive_versions(1, &[version]);
    host.settle();
    assert_eq!(host.engine.waiting_usage().0, 1);
}

#[test]
fn a_failed_commit_is_retried_before_anything_is_acknowledged() {
    for failure in [StoreFailure::Unavailable, StoreFailure::Conflict] {
        let (mut host, mut signer) = host_and_signer();
        host.failing_commits = 3;
        host.failure = failure;
        let versions: Vec<Object> = (0..40)
            .map(|n| signer.write(&Draft::first(&format!("r{n}"), "one")))
            .collect();
        host.receive_versions(1, &versions);
        host.settle();
        assert_eq!(host.rows.versions.len(), 40, "{failure:?}");
        assert_eq!(host.acknowledged(1).len(), 40);
    }
}

#[test]
fn a_lost_lease_abandons_the_space() {
    let (mut host, mut signer) = host_and_signer();
    host.failing_commits = 1;
    host.failure = StoreFailure::NotOwner;
    host.receive_versions(1, &[signer.write(&Draft::first("a", "one"))]);
    while host.step() {}
    assert!(host.abandoned);
    assert!(host.acknowledged(1).is_empty());
}

#[test]
fn credit_is_returned_for_every_message() {
    let (mut host, mut signer) = host_and_signer();
    let good = signer.write(&Draft::first("a", "one"));
    let orphan = {
        let lost = signer.write(&Draft::first("b", "one"));
        signer.write(&Draft::after(&lost, None))
    };
    let mut bad = good.clone();
    bad.insert("space", "nowhere");
    host.receive_versions(1, &[good]);
    host.receive_versions(1, &[orphan]);
    host.receive_versions(1, &[bad]);
    host.receive_versions(1, &[]);
    host.receive(1, b"{}");
    host.receive(1, br#"{"type":"live","payload":1}"#);
    host.settle();
    assert_eq!(host.handled_bytes, 4 + 2 + 27);
}

#[test]
fn verdicts_are_counted() {
    let (mut host, mut signer) = host_and_signer();
    let first = signer.write(&Draft::first("a", "one"));
    host.receive_versions(1, &[first.clone(), first]);
    host.settle();
    let count = |verdict| {
        host.metrics
            .iter()
            .filter(|metric| **metric == Metric::Judged(verdict))
            .count()
    };
    assert_eq!((count(Verdict::Stands), count(Verdict::Duplicate)), (1, 1));
}

/// An access change by the signer's account, with an arbitrary key and body.
fn access_change(signer: &mut VersionSigner, collection: &str, key: &str, body: &Value) -> Object {
    let draft = Draft {
        collection,
        retain: true,
        ..Draft::first("a", "replaced below")
    };
    let mut version = signer.write_with(&draft, |version| {
        version.insert("key", key);
        version.insert("bodyHash", ContentId::of(&body.canonical()).to_string());
    });
    version.insert("body", body.clone());
    version
}

#[test]
fn an_access_change_is_refused_unless_it_yields_an_event() {
    let (mut host, mut signer) = host_and_signer();
    let account = key(2).did().to_string();
    let removal = Value::from(Object::from([("did", &*account)]));
    let record_key = format!("remove:{}", hex40(&account));
    let good = access_change(&mut signer, "sys.remove", &record_key, &removal);
    let elsewhere = access_change(&mut signer, "sys.remove", "remove:elsewhere", &removal);
    host.receive_versions(1, &[good.clone(), elsewhere]);
    host.settle();
    assert_eq!(host.acknowledged(1), [version_id(&good)]);
    assert_eq!(host.rows.versions.len(), 1);
    assert!(host.metrics.contains(&Metric::Refused("no-event")));
}

#[test]
fn a_definitions_body_may_be_anything_at_a_definitions_key() {
    let (mut host, mut signer) = host_and_signer();
    let any = Value::from(vec![Value::from(1u32)]);
    let good = access_change(&mut signer, "sys.collection", "collection:app.note", &any);
    let elsewhere = access_change(&mut signer, "sys.collection", "role:editor", &any);
    host.receive_versions(1, &[good.clone(), elsewhere]);
    host.settle();
    assert_eq!(host.acknowledged(1), [version_id(&good)]);
    assert!(host.metrics.contains(&Metric::Refused("no-event")));
}

/// Peers send newest first (05 §6.3), so in a chain of access changes all but the oldest have to
/// wait.
#[test]
fn a_long_chain_sent_newest_first_needs_few_commits() {
    let (mut host, mut signer) = host_and_signer();
    let mut changes: Vec<Object> = Vec::new();
    for number in 0..100 {
        let seen: Vec<ContentId> = changes.last().map(version_id).into_iter().collect();
        changes.push(signer.assign(&key(1_000 + number).did(), "guest", true, &seen));
    }
    changes.reverse();
    for message in changes.chunks(20) {
        host.receive_versions(1, message);
    }
    let mut commits = 0;
    let is_committing =
        |host: &Host| host.has_pending(|effect| matches!(effect, Effect::Commit { .. }));
    loop {
        let was_committing = is_committing(&host);
        if !host.step() {
            break;
        }
        commits += usize::from(was_committing && !is_committing(&host));
    }
    host.settle();
    assert_eq!(host.rows.versions.len(), 100);
    assert!(commits < 10, "{commits} commits");
}
