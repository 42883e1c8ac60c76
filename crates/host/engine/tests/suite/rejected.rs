//! Re-checking stored versions against a space's replayed access history.

use engine::{Judge, Validator};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::version::{Version, VersionParts};
use rows::StoredVersion;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

fn stored_version(version: &Object) -> StoredVersion {
    let version = Version::from_json(version.clone().into()).unwrap();
    let parts = VersionParts::split(&version);
    StoredVersion {
        id: version.id(),
        collection: version.collection().to_owned(),
        key: version.key().to_owned(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body,
    }
}

/// Returns the reason, if any, why the history formed by `changes` rejects `version`.
fn rejection_reason(
    space: &Constitution,
    changes: &[&Object],
    version: &Object,
    creator: &Did,
) -> Option<&'static str> {
    let access: Vec<StoredVersion> = changes
        .iter()
        .map(|change| stored_version(change))
        .collect();
    let mut judge = Judge::open(space.clone(), &access).unwrap();
    let space_id = space.id();
    let validated = Validator::default()
        .validate(version.clone().into(), space_id)
        .unwrap();
    judge.rejection_reason(&validated, creator)
}

#[test]
fn a_record_is_rejected_if_never_authorized_but_not_by_a_later_removal() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = VersionSigner::new(founder, &space);
    let mut member = VersionSigner::new(key(2), &space);
    let member_did = key(2).did();
    let other_did = key(3).did();
    let assignment = founder.assign(&member_did, "guest", true, &[]);
    let seen: [ContentId; 1] = [version_id(&assignment)];
    let removal = founder.remove(&member_did, &seen);

    let early = member.write_with_seen(&Draft::first("early", "one"), &[]);
    let record = member.write_with_seen(&Draft::first("record", "one"), &seen);
    let all = [&assignment, &removal];
    let reason =
        |changes: &[&Object], version, creator| rejection_reason(&space, changes, version, creator);
    assert_eq!(reason(&all, &early, &member_did), Some("not-allowed"));
    assert_eq!(reason(&all[..1], &record, &member_did), None);
    assert_eq!(
        reason(&all, &record, &member_did),
        None,
        "a withdrawn version stays stored"
    );
    assert_eq!(reason(&all, &record, &other_did), Some("not-allowed"));
    assert_eq!(reason(&[], &record, &member_did), Some("seen-missing"));
}

#[test]
fn an_access_change_with_an_unnamed_author_or_missing_dependency_is_rejected() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = VersionSigner::new(founder, &space);
    let mut stranger = VersionSigner::new(key(2), &space);
    let first = founder.assign(&key(3).did(), "guest", true, &[]);
    let second = founder.assign(&key(4).did(), "guest", true, &[version_id(&first)]);
    let by_stranger = stranger.assign(&key(4).did(), "guest", true, &[]);
    let reason =
        |changes: &[&Object], version| rejection_reason(&space, changes, version, &founder.did);
    assert_eq!(reason(&[&first, &second], &second), None);
    assert_eq!(reason(&[&second], &second), Some("seen-missing"));
    assert_eq!(reason(&[&first], &by_stranger), Some("root-not-named"));
}

#[test]
fn disarming_a_stepdown_does_not_reject_a_stored_record() {
    let space = space(&[&key(1)], &[&key(2)]);
    let [mut founder, mut member] = [1, 2].map(|number| VersionSigner::new(key(number), &space));
    let stepdown = founder.step_down(&[]);
    let removal = founder.remove(&member.did, &[]);
    let seen = [version_id(&stepdown), version_id(&removal)];
    let record = member.write_with_seen(&Draft::first("record", "one"), &seen);
    // The cutoff spares the removal, which applies once the stepdown no longer strikes it.
    let did = founder.did.to_string();
    let cutoff = Object::from([(did.clone(), Object::from([("sys.remove", 0u32)]))]);
    let mut body = Object::from([("cutoff", cutoff)]);
    body.insert("key", did.clone());
    let revoke_key = minca_access::record_keys::revoke(&did.into(), &founder.did);
    let revoke = founder.change("sys.revoke", &revoke_key, body, &[]);
    let changes = [&stepdown, &removal, &revoke];
    assert_eq!(
        rejection_reason(&space, &changes[..2], &record, &member.did),
        None
    );
    assert_eq!(
        rejection_reason(&space, &changes, &record, &member.did),
        None
    );
}
