//! The pass by which a space that pays for itself is carried (08 §19).

use hosting::call::{NoCall, SpaceCall};
use hosting::own::{Handed, Known, PassNotTaken, take_pass};
use hosting::pass::pass_body;
use hosting::policy::Policy;
use hosting::reasons::End;
use hosting::subscription::{Subscription, SubscriptionId};
use hosting::sweep::Sweep;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};

use testkit::accounts::{DAY, NOW, did, list, read, space, space_key, text, vectors};

/// The body of a request that hands a pass over.
fn handing(pass: Value) -> Vec<u8> {
    Object::from([("pass", pass)]).canonical()
}

fn pass_for(space: &Constitution, key: Option<&SpaceKey>) -> Vec<u8> {
    handing(pass_body(space, key).into())
}

fn known<'a>(space: ContentId, had: Option<&'a Subscription>, policy: &'a Policy) -> Known<'a> {
    Known {
        space,
        subscription: had,
        policy,
        now: NOW,
    }
}

fn paid(space: ContentId, until: u64) -> Subscription {
    Subscription {
        paid_until: until,
        ..Subscription::new(SubscriptionId::Space(space), NOW - DAY)
    }
}

#[test]
fn a_call_is_read_off_its_path() {
    let space = space("public").id();
    for (method, about, call) in [
        ("GET", "", SpaceCall::Status),
        ("PUT", "/pass", SpaceCall::HandPass),
        ("POST", "/pay", SpaceCall::Pay),
        ("POST", "/remind", SpaceCall::Remind),
    ] {
        let path = format!("/host/spaces/{space}{about}");
        assert_eq!(SpaceCall::read(method, &path), Ok((space, call)));
        assert_eq!(SpaceCall::read("DELETE", &path), Err(NoCall::Method));
    }
    let upper = space.to_string().to_uppercase();
    for about in [
        &upper,
        "",
        "any",
        &format!("{space}/carry"),
        &format!("{space}/"),
    ] {
        let path = format!("/host/spaces/{about}");
        assert_eq!(SpaceCall::read("GET", &path), Err(NoCall::Path), "{about}");
    }
}

#[test]
fn the_vectors_passes_are_taken_if_they_open() {
    let policy = Policy::free(None);
    for case in list(&vectors()["passes"]) {
        let body = read(&case["body"]);
        let id = text(&case["body"]["space"]["id"]).parse().unwrap();
        let known = known(id, None, &policy);
        let taken = take_pass(&handing(body), &known);
        let name = &case["name"];
        assert_eq!(taken.is_ok(), case["opens"], "{name}: {taken:?}");
        let Ok(taken) = taken else {
            assert_eq!(taken.unwrap_err().http_status(), 400, "{name}");
            continue;
        };
        // What is kept opens to the same.
        let Handed { subscription, pass } = taken.unwrap();
        assert_eq!(subscription.id, SubscriptionId::Space(id));
        let kept = subscription.own_pass().unwrap();
        assert_eq!(kept.space().id(), pass.space().id(), "{name}");
        assert!(!subscription.pass.unwrap().as_str().contains("\"read\""));
    }
}

#[test]
fn the_first_check_that_fails_answers() {
    let club = space("public");
    let (id, good) = (club.id(), pass_for(&club, None));
    let other = pass_for(&space("private"), Some(&space_key("private", "key")));
    let (charges, free) = (Policy::paid(), Policy::free(None));
    let for_named = Policy::free(Some([did("account")].into()));
    let over = paid(id, NOW - 31 * DAY);
    let in_grace = paid(id, NOW - 30 * DAY);
    let refused = |body: &[u8], known| take_pass(body, &known).unwrap_err();
    for body in [&good, &b"not JSON".to_vec()] {
        let named = refused(body, known(id, Some(&in_grace), &for_named));
        assert_eq!(
            (named, named.http_status()),
            (PassNotTaken::NamedAccounts, 403)
        );
        for had in [None, Some(&over)] {
            let unpaid = refused(body, known(id, had, &charges));
            assert_eq!((unpaid, unpaid.http_status()), (PassNotTaken::NotPaid, 402));
        }
    }
    for had in [None, Some(&in_grace)] {
        let policy = if had.is_some() { &charges } else { &free };
        for bad in [b"not JSON".to_vec(), b"[]".to_vec(), handing(Value::Null)] {
            let refusal = refused(&bad, known(id, had, policy));
            assert!(matches!(refusal, PassNotTaken::Pass(_)), "{refusal}");
        }
        assert_eq!(
            refused(&other, known(id, had, policy)),
            PassNotTaken::AnotherSpace
        );
        let taken = take_pass(&good, &known(id, had, policy)).unwrap().unwrap();
        let revision = had.map_or(NOW, |had| had.revision);
        assert_eq!(taken.subscription.revision, revision + 1);
        // The same again changes nothing.
        let again = take_pass(&good, &known(id, Some(&taken.subscription), policy));
        assert!(again.unwrap().is_none());
    }
}

#[test]
fn a_space_asks_by_an_id_of_its_own_while_it_holds_a_pass() {
    let club = space("public");
    let policy = Policy::free(None);
    let taken = take_pass(&pass_for(&club, None), &known(club.id(), None, &policy));
    let mut subscription = taken.unwrap().unwrap().subscription;
    let asks_by = subscription.asks_by().unwrap();
    assert_ne!(asks_by, club.id());
    let other = Subscription {
        id: SubscriptionId::Space(space("private").id()),
        ..subscription.clone()
    };
    assert_ne!(other.asks_by(), Some(asks_by));
    let of_an_account = Subscription {
        id: SubscriptionId::Account(did("subscription")),
        ..subscription.clone()
    };
    assert_eq!(of_an_account.asks_by(), None);
    assert!(subscription.detach());
    assert_eq!(
        (subscription.asks_by(), subscription.detach()),
        (None, false)
    );
}

#[test]
fn a_sweep_ends_it_as_an_accounts() {
    let club = space("public");
    let with_pass = |until| Subscription {
        pass: Some((&Value::from(pass_body(&club, None))).into()),
        ..paid(club.id(), until)
    };
    let (charges, free) = (Policy::paid(), Policy::free(None));
    let for_named = Policy::free(Some([did("account")].into()));
    let swept = |until, policy| Sweep::of(&with_pass(until), policy, NOW);
    assert_eq!(swept(NOW - 30 * DAY, &charges), Sweep::Keep);
    assert_eq!(swept(NOW - 30 * DAY - 1, &charges), Sweep::Forget);
    // Made yesterday, it may be paid yet.
    assert_eq!(swept(0, &charges), Sweep::Detach(End::Swept));
    assert_eq!(swept(0, &free), Sweep::Keep);
    assert_eq!(swept(0, &for_named), Sweep::Detach(End::NotNamed));
}
