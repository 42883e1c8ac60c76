//! The life of a subscription, the sweep, and what a status tells (08 §7, §8).

use std::collections::BTreeSet;

use hosting::pass::pass_body;
use hosting::policy::{OpenToAll, Policy};
use hosting::reasons::End;
use hosting::room::Room;
use hosting::status::Status;
use hosting::subscription::{
    Carry, INVOICE_SECONDS, Invoice, JsonText, State, Subscription, SubscriptionId,
};
use hosting::sweep::{MAX_CLOCK_DIFFERENCE_SECONDS, NEVER_PAID_SECONDS, Overdue, Sweep};
use minca_record::json::Value;
use proptest::prelude::*;

use testkit::accounts::{DAY, NOW, carry_invite, did, some_id, space, space_key};

fn subscription(paid_until: u64) -> Subscription {
    let id = SubscriptionId::Account(did("subscription"));
    let mut subscription = Subscription::new(id, NOW - 400 * DAY);
    subscription.pay_until(paid_until);
    subscription
}

fn carry() -> Carry {
    Carry {
        account: did("account"),
        space: space("carry").id(),
        invite: carry_invite().into(),
    }
}

fn invoice(at: u64) -> Option<Invoice> {
    let json = JsonText::parse(r#"{"plan":"a","at":1}"#).unwrap();
    Some(Invoice { at, json })
}

#[test]
fn the_date_moves_forward_only_and_in_any_order() {
    let mut subscription = subscription(NOW);
    let revision = subscription.revision;
    assert!(subscription.pay_until(NOW + 2));
    assert!(!subscription.pay_until(NOW + 1));
    assert!(!subscription.pay_until(NOW + 2));
    assert_eq!(subscription.paid_until, NOW + 2);
    assert_eq!(subscription.revision, revision + 1);
}

#[test]
fn what_was_free_counts_as_paid_until_the_host_began_to_charge() {
    let began = NOW - 10 * DAY;
    let policy = Policy {
        charges_since: began,
        ..Policy::paid()
    };
    let made = |since: u64| Subscription {
        since,
        paid_until: 0,
        ..subscription(NOW)
    };
    let old = made(began - 100 * DAY);
    assert_eq!(old.state(&Policy::paid(), NOW), State::Lapsed);
    assert_eq!(old.state(&policy, began), State::Active);
    assert_eq!(old.state(&policy, NOW), State::Grace);
    assert_eq!(Sweep::of(&old, &policy, NOW), Sweep::Keep);
    assert_eq!(made(began).state(&policy, NOW), State::Lapsed);
    // Nothing is looked for until that is over, and then all of it.
    let last = began + 30 * DAY;
    assert_eq!(Overdue::at(&policy, last), None);
    assert!(Overdue::at(&policy, last + 1).is_some());
    assert_eq!(Sweep::of(&old, &policy, last + 1), Sweep::Forget);
}

#[test]
fn a_sweep_ends_what_nobody_pays_for() {
    let policy = Policy::paid();
    let lapsed = NOW - 30 * DAY - 1;
    let with = |subscription: Subscription, has_carry: bool, asked: Option<u64>| Subscription {
        carry: has_carry.then(carry),
        invoice: asked.and_then(invoice),
        ..subscription
    };
    let made = |ago: u64| Subscription {
        since: NOW - ago,
        ..subscription(0)
    };
    let open = Some(NOW - INVOICE_SECONDS);
    let over = Some(NOW - INVOICE_SECONDS - 1);
    let swept = Sweep::Detach(End::Swept);
    let cases = [
        ("paid", with(subscription(NOW), true, None), Sweep::Keep),
        (
            "in grace",
            with(subscription(NOW - 30 * DAY), true, None),
            Sweep::Keep,
        ),
        (
            "lapsed",
            with(subscription(lapsed), true, None),
            Sweep::Forget,
        ),
        (
            "lapsed, carrying nothing",
            with(subscription(lapsed), false, None),
            Sweep::Forget,
        ),
        (
            "lapsed, about to pay",
            with(subscription(lapsed), true, open),
            swept,
        ),
        (
            "lapsed, swept, about to pay",
            with(subscription(lapsed), false, open),
            Sweep::Keep,
        ),
        (
            "lapsed, never did pay",
            with(subscription(lapsed), true, over),
            Sweep::Forget,
        ),
        ("just made", made(NEVER_PAID_SECONDS), Sweep::Keep),
        ("made long ago", made(NEVER_PAID_SECONDS + 1), Sweep::Forget),
        (
            "made long ago, about to pay",
            with(made(NOW), false, open),
            Sweep::Keep,
        ),
    ];
    for (name, subscription, expected) in cases {
        assert_eq!(Sweep::of(&subscription, &policy, NOW), expected, "{name}");
        // Nothing lapses at a free host.
        let free = Sweep::of(&subscription, &Policy::free(None), NOW);
        assert_eq!(free, Sweep::Keep, "{name}");
    }
}

#[test]
fn a_sweep_ends_what_is_carried_for_accounts_no_longer_named() {
    let attached = Subscription {
        carry: Some(carry()),
        ..subscription(NOW)
    };
    let naming = |account: &str| Policy::free(Some(BTreeSet::from([did(account)])));
    assert_eq!(Sweep::of(&attached, &naming("account"), NOW), Sweep::Keep);
    let not_named = Sweep::Detach(End::NotNamed);
    assert_eq!(Sweep::of(&attached, &naming("other"), NOW), not_named);
}

#[test]
fn no_sweep_runs_on_half_a_restore_or_a_wrong_clock() {
    let apart = NOW + MAX_CLOCK_DIFFERENCE_SECONDS;
    assert!(Sweep::may_run(true, NOW, apart));
    assert!(Sweep::may_run(true, apart, NOW));
    assert!(!Sweep::may_run(true, NOW, apart + 1));
    assert!(!Sweep::may_run(true, apart + 1, NOW));
    assert!(!Sweep::may_run(false, NOW, NOW));
}

#[test]
fn a_free_host_that_others_reach_names_its_accounts() {
    assert_eq!(Policy::free(None).check(true), Err(OpenToAll));
    assert_eq!(Policy::free(None).check(false), Ok(()));
    assert_eq!(Policy::free(Some(BTreeSet::new())).check(true), Ok(()));
    assert_eq!(Policy::paid().check(true), Ok(()));
}

#[test]
fn detaching_keeps_what_was_paid() {
    let mut subscription = Subscription {
        carry: Some(carry()),
        ..subscription(NOW)
    };
    let revision = subscription.revision;
    assert!(subscription.detach());
    assert_eq!(subscription.carry, None);
    assert!(!subscription.detach());
    assert_eq!(subscription.revision, revision + 1);
    assert_eq!(subscription.paid_until, NOW);
}

#[test]
fn a_space_that_pays_for_itself_is_carried_while_it_does() {
    let (private, later) = (space("private"), space_key("private", "later_key"));
    let id = SubscriptionId::Space(private.id());
    let pass = Value::from(pass_body(&private, Some(&later)));
    let mut subscription = Subscription {
        pass: Some(JsonText::from(&pass)),
        ..Subscription::new(id, NOW)
    };
    let room = Room {
        bytes: 5,
        quota: Some(1),
        is_full: true,
        frozen: vec![private.id()],
        ..Room::default()
    };
    let status = |subscription: &Subscription| {
        Status::of(
            id,
            Some(subscription),
            Some(&room),
            &Policy::paid(),
            did("host"),
            NOW,
        )
    };
    let lapsed = status(&subscription);
    assert_eq!(
        (lapsed.is_carrying, lapsed.spaces, lapsed.read_key),
        (false, 0, None)
    );
    subscription.pay_until(NOW);
    let paid = status(&subscription);
    assert_eq!((paid.is_carrying, paid.spaces), (true, 1));
    // Anybody may ask, and isn't told how large it is, nor how full.
    assert_eq!((paid.bytes, paid.quota, paid.full), (None, None, None));
}

#[test]
fn an_unknown_subscription_has_a_status() {
    let id = SubscriptionId::Account(did("subscription"));
    let room = Room::of(Some(1), 5, &[]);
    let status = Status::of(id, None, Some(&room), &Policy::free(None), did("host"), NOW);
    assert_eq!(status.state, State::None);
    let unknown = &testkit::accounts::vectors()["signed_statuses"]["unknown subscription"];
    assert_eq!(status.payload(), unknown["payload"]);
}

/// What a status may have: the table of 08 §7.
const MEMBERS: [&str; 14] = [
    "subscription",
    "host",
    "state",
    "paidUntil",
    "renews",
    "carrying",
    "spaces",
    "at",
    "bytes",
    "quota",
    "full",
    "readKey",
    "balance",
    "daily",
];

proptest! {
    #[test]
    fn a_status_names_nobody_but_its_host_and_subscription(
        paid_until in 0..2 * NOW,
        has_carry: bool,
        carried in proptest::collection::vec(any::<u8>(), 0..5),
        is_free: bool,
    ) {
        let subscription = Subscription {
            carry: has_carry.then(carry),
            invoice: invoice(NOW),
            ..subscription(paid_until)
        };
        let room = Room {
            carried: carried.iter().map(|n| some_id(*n)).collect(),
            frozen: carried.iter().map(|n| some_id(*n)).collect(),
            bytes: 5,
            ..Room::default()
        };
        let policy = if is_free { Policy::free(None) } else { Policy::paid() };
        let (id, host) = (subscription.id, did("host"));
        let status = Status::of(id, Some(&subscription), Some(&room), &policy, host, NOW);
        let payload: serde_json::Value = serde_json::from_str(&status.payload()).unwrap();
        for (name, value) in payload.as_object().unwrap() {
            prop_assert!(MEMBERS.contains(&&**name), "{}", name);
            if let Some(text) = value.as_str() {
                let told = [id.to_string(), host.to_string(), status.state.word().to_owned()];
                prop_assert!(told.contains(&text.to_owned()), "{}: {}", name, text);
            }
        }
        prop_assert_eq!(status.is_carrying, has_carry);
        prop_assert_eq!(status.spaces, if has_carry { carried.len() as u64 } else { 0 });
    }
}
