//! Admitting and withholding spaces under a quota, and the dates of a notice (08 §17).

use std::assert_matches;

use billing::policy::Policy;
use billing::quota::{BlockingLimit, Limits, QuotaReport, QuotaReview};
use billing::subscription::Subscription;
use billing::time::Clocks;
use billing::usage::PassState::{Hosted, Waiting, Withheld};
use billing::usage::{MAX_SPACES, PassChange, PassState, RequestedSpace, Usage};
use minca_hosting::policy::FreeTier;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use proptest::prelude::*;

use testkit::accounts::{DAY, did, dummy_id};

const TIER: FreeTier = FreeTier {
    account_bytes: 100,
    space_writers: 10,
    space_bytes: 500,
    window_days: 5,
    grace_days: 3,
    keep_days: 4,
    idle_days: Some(9),
};

fn requested(n: u8, bytes: u64, state: PassState) -> RequestedSpace {
    RequestedSpace {
        bytes,
        ..RequestedSpace::new(dummy_id(n), state)
    }
}

fn limits(quota: Option<u64>) -> Limits {
    Limits {
        quota,
        max_spaces: MAX_SPACES,
        is_free_tier: false,
        has_notice_ended: false,
        charges_offline_time: false,
        spared_until: 0,
        now: 10,
    }
}

fn after_notice() -> Limits {
    Limits {
        is_free_tier: true,
        has_notice_ended: true,
        ..limits(Some(100))
    }
}

fn account(paid_until: u64, quota: Option<u64>) -> Subscription {
    Subscription {
        paid_until,
        quota,
        ..Subscription::new(SubscriptionId::Account(did("subscription")), 0)
    }
}

#[test]
fn full_subscription_keeps_hosted_spaces_and_queues_new_ones() {
    let spaces = [requested(1, 60, Hosted), requested(2, 0, Waiting)];
    let below = QuotaReport::evaluate(&limits(Some(100)), 39, &spaces);
    assert_eq!(
        (below.bytes, below.is_full, below.are_files_paused),
        (99, false, false)
    );
    assert_eq!(below.hosted, [dummy_id(1), dummy_id(2)]);
    for carry_space_bytes in [40, u64::MAX] {
        let full = QuotaReport::evaluate(&limits(Some(100)), carry_space_bytes, &spaces);
        assert!(full.is_full && full.are_files_paused && !full.needs_notice);
        assert_eq!(full.hosted, [dummy_id(1)]);
        assert_eq!(full.waiting, [(dummy_id(2), BlockingLimit::Bytes)]);
    }
    let without_a_quota = QuotaReport::evaluate(&limits(None), u64::MAX, &spaces);
    assert_eq!(without_a_quota.hosted.len(), 2);
}

#[test]
fn spaces_are_admitted_in_pass_order_until_the_quota_is_reached() {
    let spaces = [
        requested(3, 50, Waiting),
        requested(1, 50, Waiting),
        requested(2, 0, Waiting),
    ];
    let report = QuotaReport::evaluate(&limits(Some(100)), 0, &spaces);
    assert_eq!(report.hosted, [dummy_id(3), dummy_id(1)]);
    assert_eq!(report.waiting, [(dummy_id(2), BlockingLimit::Bytes)]);
}

#[test]
fn the_plan_determines_the_quota_and_the_number_of_spaces() {
    let policy = Policy {
        free_tier: Some(TIER),
        ..Policy::paid()
    };
    let space = |n: usize| RequestedSpace::new(ContentId::of(&n.to_be_bytes()), Waiting);
    let spaces: Vec<RequestedSpace> = (0..=MAX_SPACES).map(space).collect();
    for (subscription, quota, hosted) in [
        (account(9, None), Some(100), 200),
        (account(9, Some(7)), Some(7), 200),
        (account(10, Some(7)), None, MAX_SPACES),
    ] {
        let limits = Limits::new(&[subscription], &policy, 10);
        let report = QuotaReport::evaluate(&limits, 0, &spaces);
        assert_eq!((report.quota, report.hosted.len()), (quota, hosted));
        assert_eq!(
            report.waiting[0],
            (space(hosted).space, BlockingLimit::Spaces)
        );
        assert!(report.is_full && !report.are_files_paused);
    }
}

#[test]
fn self_funded_and_stopped_spaces_do_not_count() {
    let space = |n, is_stopped, self_funded_until| RequestedSpace {
        is_stopped,
        self_funded_until,
        ..requested(n, 90, Hosted)
    };
    let spaces = [space(1, true, 11), space(2, true, 10), space(3, false, 10)];
    let report = QuotaReport::evaluate(&after_notice(), 10, &spaces);
    assert_eq!((report.bytes, report.needs_notice), (100, false));
    assert_eq!(
        report.withheld,
        [(dummy_id(2), BlockingLimit::SharedSpaceLimit)]
    );
    // The carry space alone is over the quota.
    let report = QuotaReport::evaluate(&after_notice(), 101, &spaces);
    assert_eq!(
        (report.needs_notice, report.hosted),
        (true, vec![dummy_id(1)])
    );
}

#[test]
fn a_waiting_space_counts_on_the_free_tier_but_displaces_no_hosted_one() {
    let spaces = [requested(1, 80, Hosted), requested(2, 30, Waiting)];
    let report = QuotaReport::evaluate(&after_notice(), 0, &spaces);
    assert_eq!((report.bytes, report.needs_notice), (110, true));
    assert_eq!(report.hosted, [dummy_id(1)]);
}

#[test]
fn only_the_ceiling_limits_the_files_of_a_free_account() {
    const QUOTA: u64 = 250_000_000;
    let limits = Limits {
        is_free_tier: true,
        ..limits(Some(QUOTA))
    };
    assert!(!QuotaReport::evaluate(&limits, 1 << 40, &[]).are_files_paused);
    assert_eq!(limits.free_ceiling(), Some(4 * QUOTA));
}

#[test]
fn a_notice_without_grace_is_applied_by_an_immediate_second_review() {
    let tier = FreeTier {
        grace_days: 0,
        ..TIER
    };
    let time = Clocks::at(10);
    let decide = |usage: &Usage| QuotaReview::decide(usage, &after_notice(), Some(tier), time);
    let mut usage = Usage {
        passed: vec![requested(1, 200, Hosted)],
        ..Usage::default()
    };
    let first = decide(&usage);
    assert_eq!((first.next_at, first.changes.len()), (Some(10), 0));
    usage.notice = first.notice.map(|(notice, _)| notice);
    let second = decide(&usage);
    assert_matches!(second.changes[..], [(_, PassChange::Withhold { .. })]);
    assert!(second.next_at > Some(10));
}

proptest! {
    /// Each step resizes a space, pays or stops paying, changes the settings, and lets time pass.
    /// The host's trusted time lags by `lag`, and it reviews only when it asked to or after a
    /// change.
    #[test]
    fn no_space_is_withheld_before_its_stated_date(
        steps in proptest::collection::vec(
            (0..4usize, 0..90u64, proptest::bool::weighted(0.2), 1..6u64, 1..240u64),
            1..30,
        ),
        lag in 0..DAY,
    ) {
        let passed = (0..4).map(|n| requested(n, 0, Hosted)).collect();
        let mut usage = Usage { passed, ..Usage::default() };
        let mut now = DAY;
        let mut clears_at = 0;
        let mut over_until = 0;

        for (index, bytes, is_paid, days, hours) in steps {
            usage.passed[index].bytes = bytes;
            let tier = FreeTier { grace_days: days, ..TIER };
            let total: u64 = usage.passed.iter().map(|space| space.bytes).sum();
            let is_over = !is_paid && total > 100;
            let end = now + hours * 3_600;
            let mut due = Some(now);

            while now < end {
                let time = Clocks { now, trusted: now - lag, latest: now };
                if due.is_some_and(|due| due <= now) {
                    let limits = Limits { quota: (!is_paid).then_some(100), now, ..after_notice() };
                    let review = QuotaReview::decide(&usage, &limits, Some(tier), time);
                    prop_assert_eq!(review.notice.is_some(), is_over);
                    if let Some((notice, at)) = review.notice {
                        let new = (now, now + days * DAY);
                        let expected = usage.notice.map_or(new, |old| (old.since, old.until));
                        prop_assert_eq!((notice.since, notice.until), expected);
                        (usage.notice, clears_at) = (Some(notice), at);
                    }

                    for (id, change) in review.changes {
                        let space = usage.passed.iter_mut().find(|space| space.space == id).unwrap();
                        space.state = match (change, space.state) {
                            (PassChange::Withhold { ending, .. }, Hosted) => {
                                prop_assert_eq!(ending.at, now);
                                Withheld { retained: Some(ending) }
                            }
                            (PassChange::Resume, Withheld { .. }) => Hosted,
                            other => panic!("{other:?}"),
                        };
                    }
                    due = review.next_at;
                }

                if is_over {
                    over_until = now + 3_600;
                }
                if clears_at <= now && usage.notice.take().is_some() {
                    prop_assert!(now >= over_until + TIER.window_days * DAY);
                }

                // The naive model: keep the smallest spaces that fit.
                let is_enforced = is_over && usage.notice.unwrap().until <= time.trusted;
                let mut by_size = usage.passed.clone();
                by_size.sort_by_key(|space| (space.bytes, space.space));
                let mut sum = 0;
                for space in by_size {
                    sum += space.bytes;
                    prop_assert_eq!(space.state == Hosted, !is_enforced || sum <= 100);
                }

                now += 3_600;
            }
        }
    }
}
