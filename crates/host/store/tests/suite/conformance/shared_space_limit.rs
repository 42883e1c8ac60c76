//! The counts and limits of the shared-space limit.

use billing::policy::Policy;
use billing::shared_space_limit::{Activity, CATCH_UP_SECONDS, SharedSpaceLimit, Stage};
use minca_hosting::status::Reasons;
use store::UserAction::{self, Read, Remove, Write, WriteHistory};
use store::{SharedSpaceStatus, Store, UserEvent};

use super::hosting_helpers::{add_pass, attach_and_lease, pass_target};
use super::{host_space, space};

const DAY: u64 = 86_400;

pub(crate) fn events(number: u32, action: UserAction, users: &[u8]) -> Vec<UserEvent> {
    let event = |user: &u8| UserEvent {
        space: space(number),
        hash: [*user; 16],
        action,
    };
    users.iter().map(event).collect()
}

pub(crate) fn limit(stage: Stage) -> SharedSpaceLimit {
    SharedSpaceLimit {
        stage,
        since: 1,
        until: 2,
        reasons: Reasons {
            writers: true,
            bytes: false,
        },
        under_since: None,
        clearing_since: Some(4),
        unserved_since: Some(5),
    }
}

pub(crate) async fn status(store: &Store, number: u32, first_day: u64) -> SharedSpaceStatus {
    let statuses = store
        .shared_space_statuses(&[space(number)], first_day)
        .await;
    statuses.unwrap()[0]
}

/// Records `users` of space `number` at `now`, with a limit of three.
async fn record(store: &Store, number: u32, action: UserAction, users: &[u8], now: u64) {
    let events = events(number, action, users);
    store.record_users(&events, 3, now).await.unwrap();
}

pub(crate) async fn users_are_distinct_bounded_and_expire(store: &Store) {
    let counts = async |first_day| {
        let activity = status(store, 1, first_day).await.activity;
        (activity.writers, activity.readers)
    };
    record(store, 1, Write, &[1, 2, 1, 3, 4], 10 * DAY).await;
    record(store, 1, Read, &[1, 1, 5], 10 * DAY).await;
    record(store, 2, Write, &[1], 99 * DAY).await;
    assert_eq!(counts(10).await, (3, 2));
    // A full space still refreshes the writers that it has.
    record(store, 1, Write, &[1, 2, 4], 11 * DAY).await;
    assert_eq!(counts(11).await, (2, 0));
    record(store, 1, Remove, &[1], 11 * DAY).await;
    assert_eq!(counts(10).await, (2, 2));

    assert_eq!(store.expire_users(11..=12, 3).await.unwrap(), 3);
    assert_eq!(store.expire_users(11..=12, 3).await.unwrap(), 1);
    assert_eq!(counts(0).await, (1, 0));
    assert_eq!(status(store, 2, 0).await.activity, Activity::default());
}

pub(crate) async fn history_is_ignored_only_during_the_first_catch_up(store: &Store) {
    let before = store.database_clock().await.unwrap();
    host_space(store, 1).await;
    record(store, 1, WriteHistory, &[1], before + CATCH_UP_SECONDS - 5).await;
    let activity = status(store, 1, 0).await.activity;
    assert!(activity.writers == 0 && activity.is_served && activity.is_exempt);
    let after = store.database_clock().await.unwrap();
    record(store, 1, WriteHistory, &[1], after + CATCH_UP_SECONDS + 5).await;
    assert_eq!(status(store, 1, 0).await.activity.writers, 1);
}

pub(crate) async fn limits_round_trip_and_are_listed_with_shared_spaces(store: &Store) {
    let lease = attach_and_lease(store, 1, 9).await;
    add_pass(store, &lease, 9, &pass_target(1)).await;
    let activity = status(store, 1, 0).await.activity;
    assert!(activity.is_served && !activity.is_exempt);
    assert!(!status(store, 9, 0).await.activity.is_served);

    for (number, writers) in [(1, &[1, 2][..]), (2, &[1, 2]), (3, &[1])] {
        record(store, number, Write, writers, DAY).await;
        record(store, number, Read, &[3, 4], DAY).await;
    }
    let stopped = limit(Stage::Stopped);
    store
        .write_shared_space_limit(&space(4), Some(&stopped))
        .await
        .unwrap();
    let take_reviews = async || {
        let due = store.due_reviews(DAY, 9).await.unwrap();
        for review in &due {
            store.finish_review(review, None).await.unwrap();
        }
        due.len()
    };
    take_reviews().await;
    for stage in [Stage::Stopped, Stage::Spent, Stage::Notice] {
        let limit = limit(stage);
        store
            .write_shared_space_limit(&space(1), Some(&limit))
            .await
            .unwrap();
        assert_eq!(take_reviews().await, 1);
        assert_eq!(status(store, 1, 0).await.limit, Some(limit));
        let limits = store.shared_space_limits_for(&space(9)).await.unwrap();
        assert_eq!(limits, [(space(1), limit)]);
    }
    let totals = store.totals(&Policy::paid(), 0).await.unwrap();
    assert_eq!(
        (totals.over_shared_space_limit, totals.stopped_shared_spaces),
        (1, 1)
    );

    let mut expected = [1, 2, 4].map(space);
    expected.sort_by_key(|id| *id.digest());
    assert_eq!(
        store.shared_space_candidates(None, 2).await.unwrap(),
        expected[..2]
    );
    let rest = store.shared_space_candidates(Some(&expected[1]), 2).await;
    assert_eq!(rest.unwrap(), expected[2..]);

    let forgotten = limit(Stage::Forgotten);
    store
        .write_shared_space_limit(&space(1), Some(&forgotten))
        .await
        .unwrap();
    assert_eq!(status(store, 1, 0).await.activity.writers, 0);
    store
        .write_shared_space_limit(&space(1), None)
        .await
        .unwrap();
    assert_eq!(store.shared_space_limits_for(&space(9)).await.unwrap(), []);
}

pub(crate) async fn a_restore_discards_limits(store: &Store) {
    let stopped = limit(Stage::Stopped);
    store
        .write_shared_space_limit(&space(2), Some(&stopped))
        .await
        .unwrap();
    store.reset_reviews().await.unwrap();
    assert_eq!(store.shared_space_candidates(None, 9).await.unwrap(), []);
}
