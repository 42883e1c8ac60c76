//! Admitting, queueing and freezing spaces under a quota (08 §17.1).

use hosting::quota::{BlockingLimit, MAX_SPACES, QuotaLevel, QuotaReport, RequestedSpace};
use minca_record::content_id::ContentId;
use proptest::prelude::*;

use testkit::accounts::dummy_id;

fn requested(n: u8, bytes: u64, is_hosted: bool) -> RequestedSpace {
    RequestedSpace {
        space: dummy_id(n),
        bytes,
        is_hosted,
        is_freeze_exempt: false,
    }
}

#[test]
fn full_subscription_keeps_hosted_spaces_and_queues_new_ones() {
    let spaces = [requested(1, 60, true), requested(2, 0, false)];
    let below = QuotaReport::evaluate(Some(100), 39, &spaces);
    assert_eq!((below.bytes, below.is_full), (99, false));
    assert_eq!(below.hosted, [dummy_id(1), dummy_id(2)]);
    let full = QuotaReport::evaluate(Some(100), 40, &spaces);
    assert_eq!((full.bytes, full.is_full), (100, true));
    assert_eq!(full.hosted, [dummy_id(1)]);
    assert_eq!(full.waiting, [(dummy_id(2), BlockingLimit::Bytes)]);
    assert!(full.frozen.is_empty());
    let without_a_quota = QuotaReport::evaluate(None, u64::MAX, &spaces);
    assert_eq!(without_a_quota.hosted.len(), 2);
}

#[test]
fn spaces_are_admitted_in_pass_order_until_the_quota_is_reached() {
    let spaces = [
        requested(3, 50, false),
        requested(1, 50, false),
        requested(2, 0, false),
    ];
    let report = QuotaReport::evaluate(Some(100), 0, &spaces);
    assert_eq!(report.hosted, [dummy_id(3), dummy_id(1)]);
    assert_eq!(report.waiting, [(dummy_id(2), BlockingLimit::Bytes)]);
}

#[test]
fn level_is_full_at_the_quota_and_far_over_at_twice_the_quota() {
    let level = |bytes| QuotaLevel::classify(Some(100), bytes);
    let all = [0, 99, 100, 199, 200, u64::MAX].map(level);
    let expected = [
        QuotaLevel::Under,
        QuotaLevel::Under,
        QuotaLevel::Full,
        QuotaLevel::Full,
        QuotaLevel::FarOver,
        QuotaLevel::FarOver,
    ];
    assert_eq!(all, expected);
    assert_eq!(QuotaLevel::classify(None, u64::MAX), QuotaLevel::Under);
    // Reaching the limit on spaces does not block files.
    let many = (0..MAX_SPACES).map(|n| RequestedSpace {
        space: ContentId::of(&n.to_be_bytes()),
        ..requested(0, 0, true)
    });
    let report = QuotaReport::evaluate(Some(100), 99, &many.collect::<Vec<_>>());
    assert!(report.is_full);
    assert_eq!(report.quota_level(), QuotaLevel::Under);
}

#[test]
fn number_of_spaces_is_limited() {
    let space = |n: usize| RequestedSpace {
        space: ContentId::of(&n.to_be_bytes()),
        ..requested(0, 0, n < MAX_SPACES)
    };
    let spaces: Vec<RequestedSpace> = (0..=MAX_SPACES).map(space).collect();
    let report = QuotaReport::evaluate(None, 0, &spaces);
    assert_eq!(report.hosted.len(), MAX_SPACES);
    assert_eq!(
        report.waiting,
        [(space(MAX_SPACES).space, BlockingLimit::Spaces)]
    );
    assert!(report.is_full);
}

#[test]
fn largest_spaces_are_frozen_when_far_over_quota() {
    let shared = RequestedSpace {
        is_freeze_exempt: true,
        ..requested(1, 90, true)
    };
    let with = |others: u64| [shared, requested(2, 30, true), requested(3, others, true)];
    let frozen = |others| QuotaReport::evaluate(Some(100), 0, &with(others)).frozen;
    assert_eq!(frozen(79), []);
    assert_eq!(frozen(80), [dummy_id(3)]);
    // The shared space is exempt unless the other subscription is also far over its quota.
    let mut none_exempt = with(80);
    none_exempt[0].is_freeze_exempt = false;
    assert_eq!(
        QuotaReport::evaluate(Some(100), 0, &none_exempt).frozen,
        [dummy_id(1)]
    );
}

fn arbitrary_spaces() -> impl Strategy<Value = Vec<RequestedSpace>> {
    let space = (0..200u64, any::<[bool; 2]>());
    proptest::collection::vec(space, 0..12).prop_map(|spaces| {
        let space = |(n, (bytes, [a, b])): (usize, (u64, [bool; 2]))| RequestedSpace {
            space: dummy_id(n as u8),
            bytes,
            is_hosted: a,
            is_freeze_exempt: b,
        };
        spaces.into_iter().enumerate().map(space).collect()
    })
}

proptest! {
    #[test]
    fn every_space_is_hosted_or_waiting_and_none_is_dropped(
        spaces in arbitrary_spaces(),
        quota in 0..400u64,
    ) {
        let report = QuotaReport::evaluate(Some(quota), 10, &spaces);
        prop_assert_eq!(report.hosted.len() + report.waiting.len(), spaces.len());
        for space in &spaces {
            let is_hosted = report.hosted.contains(&space.space);
            prop_assert!(is_hosted || !space.is_hosted);
            prop_assert!(is_hosted || !report.frozen.contains(&space.space));
        }
        // Evaluation is idempotent.
        let mut again = spaces.clone();
        for space in &mut again {
            space.is_hosted = report.hosted.contains(&space.space);
        }
        prop_assert_eq!(QuotaReport::evaluate(Some(quota), 10, &again), report);
    }
}
