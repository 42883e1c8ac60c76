//! What a space's history, replayed, says of versions that are stored.

use engine::rows::StoredVersion;
use engine::{Judge, Vetter};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Object;
use minca_record::version::{Parts, Version};
use testkit::pen::{Draft, Pen, id_of, key, space};

fn stored(version: &Object) -> StoredVersion {
    let version = Version::shape(version.clone().into()).unwrap();
    let parts = Parts::split(&version);
    StoredVersion {
        id: version.id(),
        collection: version.collection().to_owned(),
        key: version.key().to_owned(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body,
    }
}

/// What is said of a version by a history of these changes.
fn disowned(
    space: &Constitution,
    changes: &[&Object],
    version: &Object,
    creator: &Did,
) -> Option<&'static str> {
    let access: Vec<StoredVersion> = changes.iter().map(|change| stored(change)).collect();
    let mut judge = Judge::open(space.clone(), &access).unwrap();
    let of = space.id();
    let vetted = Vetter::default().vet(version.clone().into(), of).unwrap();
    judge.disowns(&vetted, creator)
}

#[test]
fn a_record_is_disowned_by_a_history_that_never_let_its_author_write_and_by_no_later_change() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = Pen::new(founder, &space);
    let mut member = Pen::new(key(2), &space);
    let (theirs, others) = (key(2).did(), key(3).did());
    let joins = founder.assign(&theirs, "guest", true, &[]);
    let seen: [ContentId; 1] = [id_of(&joins)];
    let leaves = founder.remove(&theirs, &seen);

    let early = member.write_seeing(&Draft::first("early", "one"), &[]);
    let record = member.write_seeing(&Draft::first("record", "one"), &seen);
    let all = [&joins, &leaves];
    let says = |changes: &[&Object], version, creator| disowned(&space, changes, version, creator);
    assert_eq!(says(&all, &early, &theirs), Some("not-allowed"));
    assert_eq!(says(&all[..1], &record, &theirs), None);
    assert_eq!(
        says(&all, &record, &theirs),
        None,
        "it is withdrawn, and stays"
    );
    assert_eq!(says(&all, &record, &others), Some("not-allowed"));
    assert_eq!(says(&[], &record, &theirs), Some("seen-missing"));
}

#[test]
fn an_access_change_is_disowned_where_nobody_named_its_author_or_what_it_saw_is_missing() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut founder = Pen::new(founder, &space);
    let mut stranger = Pen::new(key(2), &space);
    let first = founder.assign(&key(3).did(), "guest", true, &[]);
    let second = founder.assign(&key(4).did(), "guest", true, &[id_of(&first)]);
    let strange = stranger.assign(&key(4).did(), "guest", true, &[]);
    let says = |changes: &[&Object], version| disowned(&space, changes, version, &founder.did);
    assert_eq!(says(&[&first, &second], &second), None);
    assert_eq!(says(&[&second], &second), Some("seen-missing"));
    assert_eq!(says(&[&first], &strange), Some("root-not-named"));
}

#[test]
fn disarming_a_stepdown_does_not_disown_a_stored_record() {
    let space = space(&[&key(1)], &[&key(2)]);
    let [mut founder, mut member] = [1, 2].map(|number| Pen::new(key(number), &space));
    let stepdown = founder.step_down(&[]);
    let removal = founder.remove(&member.did, &[]);
    let seen = [id_of(&stepdown), id_of(&removal)];
    let record = member.write_seeing(&Draft::first("record", "one"), &seen);
    // The cutoff spares the removal, which applies once the stepdown no longer strikes it.
    let did = founder.did.to_string();
    let cutoff = Object::from([(did.clone(), Object::from([("sys.remove", 0u32)]))]);
    let mut body = Object::from([("cutoff", cutoff)]);
    body.insert("key", did.clone());
    let revoke_key = minca_access::keys::revoke(&did.into(), &founder.did);
    let revoke = founder.change("sys.revoke", &revoke_key, body, &[]);
    let changes = [&stepdown, &removal, &revoke];
    assert_eq!(disowned(&space, &changes[..2], &record, &member.did), None);
    assert_eq!(disowned(&space, &changes, &record, &member.did), None);
}
