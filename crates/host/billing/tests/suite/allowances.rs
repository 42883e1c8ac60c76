//! The sizes of the allowances, what they can cost, and when a limit causes a mail.

use billing::allowances::{Allowances, LimitHits, RecentUsage};
use billing::ledger::{Event, Posting};
use billing::policy::Policy;
use billing::reminder::{Progress, Step, Surroundings};
use billing::subscription::Subscription;
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::billing::Money;
use minca_hosting::policy::{FreeTier, Pricing};
use minca_hosting::subscription::SubscriptionId;
use minca_record::derive::identity_key;
use proptest::prelude::*;

const DAY: u64 = 86_400;
const NOW: u64 = 20_000 * DAY;
const GB: u64 = 1_000_000_000;

fn policy(account_bytes: u64) -> Policy {
    Policy {
        quota: None,
        pricing: Some(Pricing {
            per_gb: Money::from_cents(150),
            min_payment: Money::from_cents(500),
        }),
        free_tier: Some(FreeTier {
            account_bytes,
            space_writers: 10,
            space_bytes: GB / 2,
            window_days: 30,
            grace_days: 30,
            keep_days: 30,
            idle_days: None,
        }),
        ..Policy::paid()
    }
}

fn account(dollars: i64) -> Subscription {
    let id = SubscriptionId::Account(identity_key(&[1; 32]).did());
    let mut subscription = Subscription::new(id, 1);
    if dollars > 0 {
        let payment = Posting {
            key: "card".into(),
            event: Event::Payment(Money::from_cents(100 * dollars)),
        };
        let terms = policy(GB / 4).terms(&id, 0);
        subscription.ledger.append(terms, vec![payment], NOW);
    }
    subscription
}

fn of(subscription: &Subscription, bytes: u64) -> Allowances {
    Allowances::of(subscription, bytes, &policy(GB / 4), NOW).unwrap()
}

/// All allowances, and the minimum rate.
fn limits(allowances: &Allowances, usage: &RecentUsage) -> Vec<u64> {
    let limits =
        Traffic::ALL.map(|kind| Scope::ALL.map(|scope| allowances.limit(kind, scope, usage)));
    [&limits.concat()[..], &[allowances.minimum_rate(usage)]].concat()
}

/// In cents, at $0.09 per GB and $5 per million writes: each allowance twice, and the minimum rate.
fn monthly_traffic_cost(allowances: &Allowances) -> u64 {
    let limits = limits(allowances, &RecentUsage::default());
    let bytes = 2 * limits[..4].iter().sum::<u64>() + limits[8] * 30 * DAY;
    bytes * 9 / GB + 2 * limits[4..8].iter().sum::<u64>() / 2_000
}

/// `docs/operations/billing.md` states these.
#[test]
fn the_most_that_traffic_can_cost_is_as_documented() {
    assert_eq!(monthly_traffic_cost(&of(&account(0), 0)), 376);
    assert_eq!(monthly_traffic_cost(&of(&account(5), 0)), 3_828);
    assert_eq!(monthly_traffic_cost(&of(&account(15), 10 * GB)), 38_742);
}

#[test]
fn a_paid_plan_covers_a_team_of_thirty_and_a_working_day_of_live_editing() {
    let working_day = 137_000_000 * 8 * 3_600 / 150;
    for (dollars, bytes) in [(5, 8_000_000), (5, GB), (150, 100 * GB)] {
        for scope in [Scope::Shared, Scope::Joined] {
            let limit =
                of(&account(dollars), bytes).limit(Traffic::Egress, scope, &RecentUsage::default());
            assert!(limit > 30 * bytes / 100 * 135 + working_day);
        }
    }
}

#[test]
fn storing_more_than_was_paid_for_raises_no_allowance() {
    assert_eq!(of(&account(5), 10 * GB), of(&account(5), 1_000 * GB));
}

proptest! {
    #[test]
    fn paying_deleting_or_ending_a_plan_lowers_no_limit(dollars in 5..1_000_i64, bytes in 0..100 * GB) {
        let free = of(&account(0), 0);
        let paid = of(&account(dollars), bytes);
        let usage = RecentUsage { paid_basis: paid.paid_basis, ..RecentUsage::default() };
        let is_no_worse = |before: Vec<u64>, after: Vec<u64>| before.iter().zip(&after).all(|(a, b)| a <= b);
        prop_assert!(is_no_worse(limits(&free, &RecentUsage::default()), limits(&paid, &usage)));
        for later in [of(&account(dollars), 0), of(&account(dollars + 5), bytes), free] {
            prop_assert!(is_no_worse(limits(&paid, &usage), limits(&later, &usage)));
        }
    }
}

#[test]
fn each_kind_of_limit_is_mailed_once_a_month() {
    let subscription = account(0);
    let mut progress = Progress::default();
    let mut mails = Vec::new();
    for day in 0..45 {
        let now = NOW + day * DAY;
        let hits = LimitHits {
            slowed_at: now,
            refused_at: if day >= 3 { NOW + 3 * DAY } else { 0 },
        };
        let around = Surroundings {
            hits,
            ..Surroundings::default()
        };
        if let Step::Send(mail, next) =
            progress.next_step(Some(&subscription), &around, &policy(GB), now)
        {
            mails.push((day, mail.is_slowed, mail.is_full));
            progress = next;
        }
    }
    assert_eq!(
        mails,
        [(0, true, false), (3, false, true), (30, true, false)]
    );
}
