//! What counts in an account's carry space (08 §10).

use hosting::attach::open_carry;
use hosting::carry_space::{CarrySpace, Entry, NoEntry};
use hosting::names::{CARRY_CLOSED, PASSES};
use hosting::pass::{Pass, PassRefusal, pass_body, pass_key};
use hosting::subscription::Carry;
use minca_record::constitution::{ConstitutionError, Unknown};
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};
use minca_record::version::Checked;

use testkit::accounts::{Record, carry_invite, did, key, note, sealed, some_id, space, space_key};

fn reader() -> CarrySpace {
    let carry = Carry {
        account: did("account"),
        space: space("carry").id(),
        invite: carry_invite().into(),
    };
    open_carry(&carry).unwrap().reader
}

/// The pass that a record of the vectors' carry space is.
pub(crate) fn pass_in(record: &Checked) -> Pass {
    match reader().read(record) {
        Ok(Entry::Pass(pass)) => *pass,
        other => panic!("no pass: {other:?}"),
    }
}

/// A record of the carry space with a sealed body.
fn record<'a>(collection: &'a str, at: &'a str, body: impl Into<Value>) -> Record<'a> {
    let carry = space("carry").id();
    let body = sealed(&space_key("carry", "key"), carry, collection, at, body);
    Record {
        space: carry,
        collection,
        key: at,
        body: Some(body),
        note: None,
    }
}

fn public_pass() -> (String, Object) {
    let public = space("public");
    (pass_key(&public.id()), pass_body(&public, None))
}

fn refused(record: &Checked) -> NoEntry {
    reader().read(record).unwrap_err()
}

#[test]
fn a_pass_counts_by_the_account_and_by_keys_that_speak_for_all_of_it() {
    let (at, body) = public_pass();
    let account = key("account");
    let by_a_device = |command: &str| Record {
        note: Some(note(&account, &did("other"), command)),
        ..record(PASSES, &at, body.clone())
    };
    let own = record(PASSES, &at, body.clone()).sign(&account);
    assert_eq!(pass_in(&own).space().id(), space("public").id());
    let device = by_a_device("/").sign(&key("other"));
    assert_eq!(pass_in(&device).space().id(), space("public").id());

    // An app that may write records plants no pass.
    let app = by_a_device("/record").sign(&key("other"));
    assert_eq!(refused(&app), NoEntry::Author);

    let stranger = record(PASSES, &at, body).sign(&key("other"));
    assert_eq!(refused(&stranger), NoEntry::Author);
}

#[test]
fn what_is_no_pass_says_why() {
    let account = key("account");
    let (at, body) = public_pass();
    let sign = |record: Record<'_>| record.sign(&account);

    let elsewhere = Record {
        space: some_id(1),
        ..record(PASSES, &at, body.clone())
    };
    assert_eq!(refused(&sign(elsewhere)), NoEntry::Space);
    let profile = record("sys.profile", &at, body.clone());
    assert_eq!(refused(&sign(profile)), NoEntry::Collection);
    let deleted = Record {
        body: None,
        ..record(PASSES, &at, body.clone())
    };
    assert_eq!(refused(&sign(deleted)), NoEntry::Deleted);
    let in_the_clear = Record {
        body: Some(body.clone().into()),
        ..record(PASSES, &at, body.clone())
    };
    assert_eq!(refused(&sign(in_the_clear)), NoEntry::Sealed);
    let carry = space("carry").id();
    let other_key = SpaceKey::new([1; 32]);
    let with_another_key = Record {
        body: Some(sealed(&other_key, carry, PASSES, &at, body.clone())),
        ..record(PASSES, &at, body.clone())
    };
    assert_eq!(refused(&sign(with_another_key)), NoEntry::Sealed);

    let at_another = record(PASSES, "pass:0", body.clone());
    assert_eq!(refused(&sign(at_another)), PassRefusal::Key.into());
    let itself = pass_body(&space("carry"), Some(&space_key("carry", "key")));
    let itself_at = pass_key(&carry);
    let itself = record(PASSES, &itself_at, itself);
    assert_eq!(refused(&sign(itself)), PassRefusal::Itself.into());

    let mut newer = body.clone();
    newer.insert("v", 3u32);
    let newer = record(PASSES, &at, newer);
    assert_eq!(refused(&sign(newer)), PassRefusal::Version.into());
}

#[test]
fn a_pass_for_a_space_that_nobody_can_judge_is_told_from_a_bad_one() {
    let mut unknown = space("public").as_handed_around();
    unknown.insert("minca", "constitution/2");
    let unknown = Object::from([("v", Value::from(1u32)), ("space", unknown.into())]);
    let unsupported = Pass::read(&unknown.into()).unwrap_err();
    let expected = ConstitutionError::NotJudged(Unknown::Format);
    assert_eq!(unsupported, PassRefusal::Space(expected));
}

#[test]
fn the_account_alone_closes_its_carry_space() {
    let closing = |closed: bool| {
        let body = Object::from([("v", Value::from(1u32)), ("closed", closed.into())]);
        record(PASSES, CARRY_CLOSED, body)
    };
    let account = key("account");
    assert_eq!(refused(&closing(false).sign(&account)), NoEntry::Closing);
    let by_a_stranger = closing(true).sign(&key("other"));
    assert_eq!(refused(&by_a_stranger), NoEntry::Author);
    let closed = reader().read(&closing(true).sign(&account));
    assert!(matches!(closed, Ok(Entry::Closed)));
}

#[test]
fn nothing_shown_for_logs_tells_of_spaces_or_keys() {
    let (at, body) = public_pass();
    let pass = pass_in(&record(PASSES, &at, body).sign(&key("account")));
    let shown = format!("{:?} {pass:?}", reader());
    assert_eq!(shown, "CarrySpace(..) Pass(..)");
}
