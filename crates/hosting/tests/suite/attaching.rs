//! Attaching a carry space: the checks in their order, and what is written (08 §9).

use std::collections::BTreeSet;

use hosting::attach::{
    AttachRefusal, Attached, Known, MAX_INVITE, NoCarryInvite, attach, open_carry,
};
use hosting::policy::Policy;
use hosting::subscription::{State, Subscription, SubscriptionId};
use minca_access::InviteRefusal;
use minca_record::derive::SpaceKey;
use minca_record::json::Object;

use testkit::accounts::{
    DAY, NOW, carry_invite, did, invite, key, note, private_space, space, space_key,
};

fn body(account: &str, invite: &str) -> Vec<u8> {
    Object::from([("account", account), ("invite", invite)]).canonical()
}

fn paid() -> Subscription {
    let mut subscription = Subscription::new(SubscriptionId::Account(did("subscription")), NOW);
    subscription.pay_until(NOW + DAY);
    subscription
}

fn ask(
    body: &[u8],
    subscription: Option<&Subscription>,
    policy: &Policy,
) -> Result<Attached, AttachRefusal> {
    let known = Known {
        subscriber: did("subscription"),
        subscription,
        policy,
        now: NOW,
    };
    attach(body, known)
}

/// The refusal of an invite by a subscription that is paid.
fn refused(invite: &str) -> NoCarryInvite {
    let body = body(&did("account").to_string(), invite);
    match ask(&body, Some(&paid()), &Policy::paid()) {
        Err(AttachRefusal::Invite(why)) => why,
        other => panic!("not refused for its invite: {other:?}"),
    }
}

#[test]
fn the_first_check_that_fails_answers() {
    let account = did("account").to_string();
    let named = |names: &[&str]| Policy {
        named_accounts: Some(names.iter().map(|name| did(name)).collect()),
        ..Policy::paid()
    };
    let mut lapsed = paid();
    lapsed.paid_until = NOW - 31 * DAY;
    let (good, bad) = (carry_invite(), "short.link".to_owned());
    let paid = paid();
    let cases = [
        // Each fails all later checks as well.
        (body("did:key:z6Mk", &bad), None, named(&["other"]), 400),
        (body(&account, &bad), None, named(&["other"]), 403),
        (body(&account, &bad), None, named(&["account"]), 402),
        (body(&account, &bad), Some(&lapsed), Policy::paid(), 402),
        (body(&account, &bad), Some(&paid), Policy::paid(), 400),
        // And the same when nothing else is wrong.
        (body("", &good), Some(&paid), Policy::paid(), 400),
        (body(&account, &good), Some(&paid), named(&["other"]), 403),
        (body(&account, &good), None, Policy::paid(), 402),
    ];
    for (place, (body, subscription, policy, status)) in cases.into_iter().enumerate() {
        let refused = ask(&body, subscription, &policy).unwrap_err();
        assert_eq!(refused.http_status(), status, "{place}: {refused}");
    }
    for no_members in [&b"[]"[..], b"7", b"{}", b"{", b"", b"\xff"] {
        let refused = ask(no_members, Some(&paid), &Policy::paid());
        assert_eq!(refused.unwrap_err(), AttachRefusal::Body);
    }
    let long = body(&account, &"A".repeat(MAX_INVITE + 1));
    let refused = ask(&long, Some(&paid), &Policy::paid());
    assert_eq!(refused.unwrap_err(), AttachRefusal::Body);
}

#[test]
fn a_carry_space_is_attached_and_the_rest_of_the_subscription_stays() {
    let had = paid();
    let body = body(&did("account").to_string(), &carry_invite());
    let attached = ask(&body, Some(&had), &Policy::paid()).unwrap();
    let carry = attached.subscription.carry.clone().unwrap();
    assert_eq!(carry.space, space("carry").id());
    assert_eq!(carry.account, did("account"));
    assert_eq!(*carry.invite, *carry_invite());
    assert_eq!(attached.replaces, None);
    let mut without = attached.subscription.clone();
    without.carry = None;
    without.revision = had.revision;
    assert_eq!(without, had);
    assert_eq!(attached.subscription.revision, had.revision + 1);

    // What is kept of it reads again when the host starts.
    let again = open_carry(&carry).unwrap();
    assert_eq!(again.constitution.id(), carry.space);
}

#[test]
fn a_free_host_makes_the_subscription() {
    let accounts = BTreeSet::from([did("account")]);
    let policy = Policy::free(Some(accounts));
    let body = body(&did("account").to_string(), &carry_invite());
    let attached = ask(&body, None, &policy).unwrap();
    assert_eq!(
        attached.subscription.id,
        SubscriptionId::Account(did("subscription"))
    );
    assert_eq!(attached.subscription.since, NOW);
    assert_eq!(attached.subscription.state(&policy, NOW), State::Active);
}

#[test]
fn another_carry_space_replaces_the_first_and_a_newer_invite_doesnt() {
    let account = key("account");
    let other_key = SpaceKey::new([5; 32]);
    let other = private_space(&[account.did()], &other_key);
    let first = body(&account.did().to_string(), &carry_invite());
    let first = ask(&first, Some(&paid()), &Policy::paid()).unwrap();

    let newer = invite(
        &space("carry"),
        Some(&space_key("carry", "key")),
        None,
        &key("other"),
        Some(note(&account, &did("other"), "/record/read")),
    );
    let newer = body(&account.did().to_string(), &newer);
    let newer = ask(&newer, Some(&first.subscription), &Policy::paid()).unwrap();
    assert_eq!(newer.replaces, None);
    assert_ne!(newer.subscription.carry, first.subscription.carry);

    let second = invite(&other, Some(&other_key), None, &account, None);
    let second = body(&account.did().to_string(), &second);
    let second = ask(&second, Some(&newer.subscription), &Policy::paid()).unwrap();
    assert_eq!(second.replaces, Some(space("carry").id()));
    assert_eq!(second.subscription.carry.unwrap().space, other.id());
}

#[test]
fn only_the_accounts_own_invite_to_its_own_private_space_is_taken() {
    let (account, other) = (key("account"), key("other"));
    let (carry, carry_key) = (space("carry"), space_key("carry", "key"));
    let carry_key = Some(&carry_key);
    let some_key = SpaceKey::new([5; 32]);
    let of = |founders: &[_]| private_space(founders, &some_key);
    let refused_for = |space: &_, founders_key, signer: &_| {
        refused(&invite(space, Some(founders_key), None, signer, None))
    };

    assert_eq!(
        refused(&invite(&carry, carry_key, None, &other, None)),
        NoCarryInvite::AnotherAccount
    );
    assert_eq!(
        refused(&invite(&carry, carry_key, Some("editor"), &account, None)),
        NoCarryInvite::Role
    );
    let with_secret = format!("{}.{}", carry_invite(), "A".repeat(43));
    assert_eq!(refused(&with_secret), NoCarryInvite::Role);
    assert_eq!(
        refused(&invite(&space("public"), None, None, &account, None)),
        NoCarryInvite::Public
    );
    assert_eq!(
        refused(&invite(&carry, None, None, &account, None)),
        NoCarryInvite::NoKey
    );
    let shared = of(&[account.did(), other.did()]);
    assert_eq!(
        refused_for(&shared, &some_key, &account),
        NoCarryInvite::Founders
    );
    let others = of(&[other.did()]);
    assert_eq!(
        refused_for(&others, &some_key, &account),
        NoCarryInvite::Founders
    );
    let writer = note(&account, &other.did(), "/record/write");
    assert_eq!(
        refused(&invite(&carry, carry_key, None, &other, Some(writer))),
        NoCarryInvite::Invite(InviteRefusal::NoteScope)
    );
    let in_a_link = format!("https://app.example/#invite={}", carry_invite());
    for no_invite in ["", "Zm9v", "aaaa.bbbb", &in_a_link] {
        let why = refused(no_invite);
        assert!(
            matches!(why, NoCarryInvite::Invite(_)),
            "{no_invite}: {why}"
        );
    }
}
