//! Subscription lifecycle, sweeping and status reports (08 §7, §8).

use std::collections::BTreeSet;

use minca_hosting::pass::pass_body;
use minca_hosting::policy::{MissingAllowlistError, Policy};
use minca_hosting::quota::QuotaReport;
use minca_hosting::references::EndReason;
use minca_hosting::status::Status;
use minca_hosting::subscription::{
    Carry, INVOICE_TTL_SECONDS, Invoice, JsonText, State, Subscription, SubscriptionId,
};
use minca_hosting::sweep::{
    MAX_CLOCK_SKEW_SECONDS, NEVER_PAID_RETENTION_SECONDS, OverdueFilter, SweepAction,
};
use minca_record::json::Value;
use proptest::prelude::*;

use testkit::accounts::{DAY, NOW, carry_invite, did, dummy_id, space, space_key};

fn subscription(paid_until: u64) -> Subscription {
    let id = SubscriptionId::Account(did("subscription"));
    let mut subscription = Subscription::new(id, NOW - 400 * DAY);
    subscription.extend_paid_until(paid_until);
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
    Some(Invoice {
        issued_at: at,
        json,
    })
}

#[test]
fn paid_until_never_moves_backwards() {
    let mut subscription = subscription(NOW);
    let revision = subscription.revision;
    assert!(subscription.extend_paid_until(NOW + 2));
    assert!(!subscription.extend_paid_until(NOW + 1));
    assert!(!subscription.extend_paid_until(NOW + 2));
    assert_eq!(subscription.paid_until, NOW + 2);
    assert_eq!(subscription.revision, revision + 1);
}

#[test]
fn only_accounts_get_a_grace_period_when_the_free_tier_ends() {
    let policy = Policy {
        free_tier_ended_at: NOW,
        ..Policy::paid()
    };
    let (account, end) = (subscription(0), NOW + 30 * DAY);
    assert_eq!(account.state(&policy, end), State::Grace);
    assert_eq!(account.lapses_at(&policy), end);
    assert_eq!(account.state(&policy, end + 1), State::Lapsed);
    let own = Subscription::new(SubscriptionId::Space(dummy_id(1)), 1);
    assert_eq!(own.state(&policy, NOW), State::Lapsed);
    let is_excluded = |now| OverdueFilter::at(&policy, now).unwrap().excludes_accounts;
    assert_eq!([end, end + 1].map(is_excluded), [true, false]);
}

#[test]
fn free_subscription_counts_as_paid_until_charging_starts() {
    let charges_since = NOW - 10 * DAY;
    let policy = Policy {
        charges_since,
        ..Policy::paid()
    };
    let created = |since: u64| Subscription {
        created_at: since,
        paid_until: 0,
        ..subscription(NOW)
    };
    let old = created(charges_since - 100 * DAY);
    assert_eq!(old.state(&Policy::paid(), NOW), State::Lapsed);
    assert_eq!(old.state(&policy, charges_since), State::Active);
    assert_eq!(old.state(&policy, NOW), State::Grace);
    assert_eq!(SweepAction::decide(&old, &policy, NOW), SweepAction::Keep);
    assert_eq!(created(charges_since).state(&policy, NOW), State::Lapsed);
    // There is no filter until the grace period ends.
    let grace_end = charges_since + 30 * DAY;
    assert_eq!(OverdueFilter::at(&policy, grace_end), None);
    assert!(OverdueFilter::at(&policy, grace_end + 1).is_some());
    assert_eq!(
        SweepAction::decide(&old, &policy, grace_end + 1),
        SweepAction::Delete
    );
}

#[test]
fn sweep_removes_unpaid_subscriptions() {
    let policy = Policy::paid();
    let lapsed = NOW - 30 * DAY - 1;
    let with =
        |subscription: Subscription, has_carry: bool, invoiced_at: Option<u64>| Subscription {
            carry: has_carry.then(carry),
            invoice: invoiced_at.and_then(invoice),
            ..subscription
        };
    let created = |ago: u64| Subscription {
        created_at: NOW - ago,
        ..subscription(0)
    };
    let open = Some(NOW - INVOICE_TTL_SECONDS);
    let expired = Some(NOW - INVOICE_TTL_SECONDS - 1);
    let swept = SweepAction::Detach(EndReason::Swept);
    let cases = [
        (
            "paid",
            with(subscription(NOW), true, None),
            SweepAction::Keep,
        ),
        (
            "in grace",
            with(subscription(NOW - 30 * DAY), true, None),
            SweepAction::Keep,
        ),
        (
            "lapsed",
            with(subscription(lapsed), true, None),
            SweepAction::Delete,
        ),
        (
            "lapsed, nothing attached",
            with(subscription(lapsed), false, None),
            SweepAction::Delete,
        ),
        (
            "lapsed, about to pay",
            with(subscription(lapsed), true, open),
            swept,
        ),
        (
            "lapsed, swept, about to pay",
            with(subscription(lapsed), false, open),
            SweepAction::Keep,
        ),
        (
            "lapsed, invoice expired",
            with(subscription(lapsed), true, expired),
            SweepAction::Delete,
        ),
        (
            "recently created",
            created(NEVER_PAID_RETENTION_SECONDS),
            SweepAction::Keep,
        ),
        (
            "created long ago",
            created(NEVER_PAID_RETENTION_SECONDS + 1),
            SweepAction::Delete,
        ),
        (
            "created long ago, about to pay",
            with(created(NOW), false, open),
            SweepAction::Keep,
        ),
    ];
    for (name, subscription, expected) in cases {
        assert_eq!(
            SweepAction::decide(&subscription, &policy, NOW),
            expected,
            "{name}"
        );
        // Nothing lapses on a free host.
        let free = SweepAction::decide(&subscription, &Policy::free(None), NOW);
        assert_eq!(free, SweepAction::Keep, "{name}");
    }
}

#[test]
fn sweep_detaches_accounts_removed_from_the_allowlist() {
    let attached = Subscription {
        carry: Some(carry()),
        ..subscription(NOW)
    };
    let allowing = |account: &str| Policy::free(Some(BTreeSet::from([did(account)])));
    assert_eq!(
        SweepAction::decide(&attached, &allowing("account"), NOW),
        SweepAction::Keep
    );
    let not_allowed = SweepAction::Detach(EndReason::NotAllowed);
    assert_eq!(
        SweepAction::decide(&attached, &allowing("other"), NOW),
        not_allowed
    );
}

#[test]
fn sweep_does_not_run_during_a_restore_or_with_clock_skew() {
    let skewed = NOW + MAX_CLOCK_SKEW_SECONDS;
    assert!(SweepAction::may_run(true, NOW, skewed));
    assert!(SweepAction::may_run(true, skewed, NOW));
    assert!(!SweepAction::may_run(true, NOW, skewed + 1));
    assert!(!SweepAction::may_run(true, skewed + 1, NOW));
    assert!(!SweepAction::may_run(false, NOW, NOW));
}

#[test]
fn reachable_free_host_requires_an_allowlist() {
    assert_eq!(Policy::free(None).check(true), Err(MissingAllowlistError));
    assert_eq!(Policy::free(None).check(false), Ok(()));
    assert_eq!(Policy::free(Some(BTreeSet::new())).check(true), Ok(()));
    assert_eq!(Policy::paid().check(true), Ok(()));
}

#[test]
fn detach_preserves_the_paid_period() {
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
fn self_funded_space_is_hosted_while_paid() {
    let (private, later) = (space("private"), space_key("private", "later_key"));
    let id = SubscriptionId::Space(private.id());
    let pass = Value::from(pass_body(&private, Some(&later)));
    let mut subscription = Subscription {
        pass: Some(JsonText::from(&pass)),
        ..Subscription::new(id, NOW)
    };
    let usage = QuotaReport {
        bytes: 5,
        quota: Some(1),
        is_full: true,
        ..QuotaReport::default()
    };
    let status = |subscription: &Subscription| {
        Status::new(
            id,
            Some(subscription),
            Some(&usage),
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
    subscription.extend_paid_until(NOW);
    let paid = status(&subscription);
    assert_eq!((paid.is_carrying, paid.spaces), (true, 1));
    // This status is public, so it omits usage and quota.
    assert_eq!((paid.bytes, paid.quota, paid.full), (None, None, None));
}

#[test]
fn unknown_subscription_has_a_status() {
    let id = SubscriptionId::Account(did("subscription"));
    let usage = QuotaReport {
        bytes: 5,
        ..QuotaReport::default()
    };
    let status = Status::new(
        id,
        None,
        Some(&usage),
        &Policy::free(None),
        did("host"),
        NOW,
    );
    assert_eq!(status.state, State::None);
    let unknown = &testkit::accounts::vectors()["signed_statuses"]["unknown subscription"];
    assert_eq!(status.payload(), unknown["payload"]);
}

/// The members that a status may contain (08 §7).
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
    fn status_identifies_only_the_host_and_subscription(
        paid_until in 0..2 * NOW,
        has_carry: bool,
        hosted in proptest::collection::vec(any::<u8>(), 0..5),
        is_free: bool,
    ) {
        let subscription = Subscription {
            carry: has_carry.then(carry),
            invoice: invoice(NOW),
            ..subscription(paid_until)
        };
        let usage = QuotaReport {
            hosted: hosted.iter().map(|n| dummy_id(*n)).collect(),
            bytes: 5,
            ..QuotaReport::default()
        };
        let policy = if is_free { Policy::free(None) } else { Policy::paid() };
        let (id, host) = (subscription.id, did("host"));
        let status = Status::new(id, Some(&subscription), Some(&usage), &policy, host, NOW);
        let payload: serde_json::Value = serde_json::from_str(&status.payload()).unwrap();
        for (name, value) in payload.as_object().unwrap() {
            prop_assert!(MEMBERS.contains(&&**name), "{}", name);
            if let Some(text) = value.as_str() {
                let allowed = [id.to_string(), host.to_string(), status.state.as_str().to_owned()];
                prop_assert!(allowed.contains(&text.to_owned()), "{}: {}", name, text);
            }
        }
        prop_assert_eq!(status.is_carrying, has_carry);
        prop_assert_eq!(status.spaces, if has_carry { hosted.len() as u64 } else { 0 });
    }
}
