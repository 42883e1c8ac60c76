//! Notices and their deletion dates (08 §11.2).

use billing::document::merge;
use billing::retention::{MAX_WARNING_WAIT_SECONDS, PaymentAttempt, Retention};
use billing::subscription::Subscription;
use billing::time::Clocks;
use minca_hosting::retention::{Cause, Ending};
use minca_hosting::subscription::SubscriptionId;
use proptest::prelude::*;
use testkit::accounts::{DAY, did};

const CAUSES: [Cause; 9] = [
    Cause::Lapsed,
    Cause::Left,
    Cause::NotAllowed,
    Cause::Closed,
    Cause::Idle,
    Cause::Quota,
    Cause::SharedSpaceLimit,
    Cause::Removed,
    Cause::PassDeleted,
];

fn lapse(day: u64) -> Vec<Ending> {
    vec![Ending {
        cause: Cause::Lapsed,
        at: day * DAY,
    }]
}

#[test]
fn causes_have_one_name_in_statuses_and_documents() {
    for cause in CAUSES {
        assert_eq!(Cause::parse(cause.as_str()), Some(cause));
        assert_eq!(serde_json::json!(cause), cause.as_str());
    }
}

#[test]
fn a_date_survives_an_earlier_end_a_withdrawal_and_a_shorter_retention() {
    let mut retention = Retention::default();
    retention.update(lapse(60), 30, 30 * DAY);
    retention.update(lapse(35), 30, 31 * DAY);
    assert_eq!(retention.delete_at(), Some(90 * DAY));
    retention.update(Vec::new(), 30, 32 * DAY);
    assert_eq!(retention.delete_at(), None);
    retention.update(lapse(33), 1, 33 * DAY);
    assert_eq!(retention.delete_at(), Some(90 * DAY));
}

#[test]
fn a_deletion_waits_for_its_warning_for_a_bounded_time() {
    let mut retention = Retention::default();
    retention.update(lapse(0), 30, 0);
    let mut warned = retention.clone();
    for day in 0..60 {
        retention.wait_for_warnings(|_| false, Clocks::at(day * DAY));
        warned.wait_for_warnings(|_| true, Clocks::at(day * DAY));
    }
    assert_eq!(warned.delete_at(), Some(30 * DAY));
    assert_eq!(
        retention.delete_at(),
        Some(30 * DAY + MAX_WARNING_WAIT_SECONDS)
    );
}

#[test]
fn merging_diverged_copies_keeps_the_later_date() {
    let with_lapse = |day, revision| {
        let mut subscription = Subscription::new(SubscriptionId::Account(did("subscription")), 0);
        subscription.lifecycle.retention.update(lapse(day), 30, 0);
        Subscription {
            revision,
            ..subscription
        }
    };
    let merged = merge(&with_lapse(5, 9), &with_lapse(20, 7), false);
    assert_eq!(merged.lifecycle.retention.delete_at(), Some(50 * DAY));
}

proptest! {
    #[test]
    fn the_next_deletion_date_never_moves_earlier(
        steps in prop::collection::vec(
            (prop::collection::vec((0..8_usize, 0..9 * DAY), 0..4), 1..9_u64, 0..9 * DAY, 0..3_u8),
            1..30,
        ),
    ) {
        let mut retention = Retention::default();
        let mut stated = 0;
        for (endings, days, now, action) in steps {
            let endings = endings.into_iter().map(|(cause, at)| Ending { cause: CAUSES[cause], at });
            retention.update(endings.collect(), days, now);
            match action {
                0 => retention.wait_for_warnings(|_| false, Clocks::at(now)),
                1 => _ = retention.wait_for_payment(|_| Some(PaymentAttempt::Dispute), Clocks::at(now)),
                _ => {}
            }
            let date = retention.delete_at().unwrap_or(stated);
            prop_assert!(date >= stated && date <= retention.kept_until());
            stated = date;
        }
    }
}

#[test]
fn a_clock_that_was_ahead_does_not_use_up_the_wait_for_a_warning() {
    let mut retention = Retention::default();
    retention.update(lapse(0), 30, 0);
    let ahead = Clocks {
        trusted: DAY,
        ..Clocks::at(50 * DAY)
    };
    retention.wait_for_warnings(|_| false, ahead);
    assert_eq!(retention.delete_at(), Some(53 * DAY));
    retention.wait_for_warnings(|_| false, Clocks::at(53 * DAY));
    assert_eq!(retention.delete_at(), Some(56 * DAY));
}
