//! Attaching a carry space: the order of the checks and the resulting changes (08 §9).

use std::assert_matches;
use std::collections::BTreeSet;

use billing::attach::{AttachContext, Attachment, attach};
use billing::policy::Policy;
use billing::subscription::Subscription;
use minca_access::InviteError;
use minca_hosting::attach::{AttachError, CarryInviteError, MAX_INVITE_LENGTH, open_carry};
use minca_hosting::subscription::{Carry, State, SubscriptionId};
use minca_record::derive::SpaceKey;
use minca_record::json::{Object, Value};

use testkit::accounts::{
    DAY, NOW, carry_invite, did, invite, key, note, private_space, space, space_key, with_member,
};

fn body(account: &str, invite: &str) -> Vec<u8> {
    Object::from([("account", account), ("invite", invite)]).canonical()
}

fn paid() -> Subscription {
    let mut subscription = Subscription::new(SubscriptionId::Account(did("subscription")), NOW);
    subscription.extend_paid_until(NOW + DAY);
    subscription
}

fn try_attach(
    body: &[u8],
    subscription: Option<&Subscription>,
    policy: &Policy,
) -> Result<Attachment, AttachError> {
    let context = AttachContext {
        subscriber: did("subscription"),
        subscription,
        policy,
        now: NOW,
        billing_time: NOW,
    };
    attach(body, context)
}

/// The error with which a paid subscription's invite is rejected.
fn invite_error(invite: &str) -> CarryInviteError {
    let body = body(&did("account").to_string(), invite);
    match try_attach(&body, Some(&paid()), &Policy::paid()) {
        Err(AttachError::Invite(error)) => error,
        other => panic!("expected an invite error: {other:?}"),
    }
}

#[test]
fn checks_run_in_protocol_order() {
    let account = did("account").to_string();
    let allowing = |names: &[&str]| Policy {
        allowlist: Some(names.iter().map(|name| did(name)).collect()),
        ..Policy::paid()
    };
    let mut lapsed = paid();
    lapsed.paid_until = NOW - 31 * DAY;
    let good = carry_invite();
    let bad = "short.link".to_owned();
    let paid = paid();

    let cases = [
        // Each of these also fails all later checks.
        (body("did:key:z6Mk", &bad), None, allowing(&["other"]), 400),
        (body(&account, &bad), None, allowing(&["other"]), 403),
        (body(&account, &bad), None, allowing(&["account"]), 402),
        (body(&account, &bad), Some(&lapsed), Policy::paid(), 402),
        (body(&account, &bad), Some(&paid), Policy::paid(), 400),
        // Each of these fails only one check.
        (body("", &good), Some(&paid), Policy::paid(), 400),
        (
            body(&account, &good),
            Some(&paid),
            allowing(&["other"]),
            403,
        ),
        (body(&account, &good), None, Policy::paid(), 402),
    ];

    for (index, (body, subscription, policy, status)) in cases.into_iter().enumerate() {
        let error = try_attach(&body, subscription, &policy).unwrap_err();
        assert_eq!(error.http_status(), status, "{index}: {error}");
    }

    for malformed in [&b"[]"[..], b"7", b"{}", b"{", b"", b"\xff"] {
        let error = try_attach(malformed, Some(&paid), &Policy::paid());
        assert_eq!(error.unwrap_err(), AttachError::InvalidBody);
    }
    let long = body(&account, &"A".repeat(MAX_INVITE_LENGTH + 1));
    let error = try_attach(&long, Some(&paid), &Policy::paid());
    assert_eq!(error.unwrap_err(), AttachError::InvalidBody);
}

#[test]
fn attach_changes_only_the_carry_space_and_revision() {
    let original = paid();
    let body = body(&did("account").to_string(), &carry_invite());
    let attached = try_attach(&body, Some(&original), &Policy::paid()).unwrap();
    let carry = attached.subscription.carry.clone().unwrap();
    assert_eq!(carry.space, space("carry").id());
    assert_eq!(carry.account, did("account"));
    assert_eq!(*carry.invite, *carry_invite());
    assert_eq!(attached.replaces, None);
    let mut without = attached.subscription.clone();
    without.carry = None;
    without.revision = original.revision;
    assert_eq!(without, original);
    assert_eq!(attached.subscription.revision, original.revision + 1);

    // The stored invite can be parsed again after a restart.
    let reopened = open_carry(&carry).unwrap();
    assert_eq!(reopened.constitution.id(), carry.space);
}

#[test]
fn free_host_creates_the_subscription() {
    let accounts = BTreeSet::from([did("account")]);
    let policy = Policy::free(Some(accounts));
    let body = body(&did("account").to_string(), &carry_invite());
    let attached = try_attach(&body, None, &policy).unwrap();
    assert_eq!(
        attached.subscription.id,
        SubscriptionId::Account(did("subscription"))
    );
    assert_eq!(attached.subscription.created_at, NOW);
    assert_eq!(attached.subscription.state(&policy, NOW), State::Active);
}

#[test]
fn only_a_different_carry_space_counts_as_a_replacement() {
    let account = key("account");
    let other_key = SpaceKey::new([5; 32]);
    let other = private_space(&[account.did()], &other_key);
    let first = body(&account.did().to_string(), &carry_invite());
    let first = try_attach(&first, Some(&paid()), &Policy::paid()).unwrap();

    let newer = invite(
        &space("carry"),
        Some(&space_key("carry", "key")),
        None,
        &key("other"),
        Some(note(&account, &did("other"), "/record/read")),
    );
    let newer = body(&account.did().to_string(), &newer);
    let newer = try_attach(&newer, Some(&first.subscription), &Policy::paid()).unwrap();
    assert_eq!(newer.replaces, None);
    assert_ne!(newer.subscription.carry, first.subscription.carry);

    let second = invite(&other, Some(&other_key), None, &account, None);
    let second = body(&account.did().to_string(), &second);
    let second = try_attach(&second, Some(&newer.subscription), &Policy::paid()).unwrap();
    assert_eq!(second.replaces, Some(space("carry").id()));
    assert_eq!(second.subscription.carry.unwrap().space, other.id());
}

#[test]
fn invite_must_be_from_the_account_for_its_own_private_space() {
    let account = key("account");
    let other = key("other");
    let carry = space("carry");
    let carry_key = space_key("carry", "key");
    let carry_key = Some(&carry_key);
    let some_key = SpaceKey::new([5; 32]);
    let founded_by = |founders: &[_]| private_space(founders, &some_key);
    let error_for = |space: &_, founders_key, signer: &_| {
        invite_error(&invite(space, Some(founders_key), None, signer, None))
    };

    assert_eq!(
        invite_error(&invite(&carry, carry_key, None, &other, None)),
        CarryInviteError::WrongIssuer
    );
    assert_eq!(
        invite_error(&invite(&carry, carry_key, Some("editor"), &account, None)),
        CarryInviteError::GrantsRole
    );
    let with_secret = format!("{}.{}", carry_invite(), "A".repeat(43));
    assert_eq!(invite_error(&with_secret), CarryInviteError::GrantsRole);
    assert_eq!(
        invite_error(&invite(&space("public"), None, None, &account, None)),
        CarryInviteError::Public
    );
    assert_eq!(
        invite_error(&invite(&carry, None, None, &account, None)),
        CarryInviteError::MissingKey
    );
    let shared = founded_by(&[account.did(), other.did()]);
    assert_eq!(
        error_for(&shared, &some_key, &account),
        CarryInviteError::NotSoleFounder
    );
    let others = founded_by(&[other.did()]);
    assert_eq!(
        error_for(&others, &some_key, &account),
        CarryInviteError::NotSoleFounder
    );
    let writer = note(&account, &other.did(), "/record/write");
    assert_eq!(
        invite_error(&invite(&carry, carry_key, None, &other, Some(writer))),
        CarryInviteError::Invalid(InviteError::NoteScope)
    );
    let in_a_link = format!("https://app.example/#invite={}", carry_invite());
    for invalid in ["", "Zm9v", "aaaa.bbbb", &in_a_link] {
        let error = invite_error(invalid);
        assert_matches!(error, CarryInviteError::Invalid(_), "{invalid}: {error}");
    }
}

#[test]
fn an_ordinary_space_is_refused_unless_the_subscription_has_it_already() {
    let role = Object::from([
        ("name", Value::from("editor")),
        ("grants", Vec::new().into()),
    ]);
    let changes = [
        ("createdAt", Value::from("2026-09-26T11:00:00.000Z")),
        ("roles", vec![Value::from(role)].into()),
        ("name", "Contacts".into()),
        ("name", "Account registry".into()),
    ];
    for (name, value) in changes {
        let ordinary = with_member(&space("carry"), name, value);
        let space_key = space_key("carry", "key");
        let invite = invite(&ordinary, Some(&space_key), None, &key("account"), None);
        assert_eq!(invite_error(&invite), CarryInviteError::OrdinarySpace);

        let body = body(&did("account").to_string(), &invite);
        let carry = Carry {
            account: did("account"),
            space: ordinary.id(),
            invite: invite.into(),
        };
        assert_eq!(open_carry(&carry).unwrap().constitution.id(), carry.space);
        let mut stored = paid();
        stored.carry = Some(carry.clone());
        try_attach(&body, Some(&stored), &Policy::paid()).unwrap();

        stored.carry = Some(Carry {
            space: space("carry").id(),
            ..carry
        });
        try_attach(&body, Some(&stored), &Policy::paid()).unwrap_err();
    }
}
