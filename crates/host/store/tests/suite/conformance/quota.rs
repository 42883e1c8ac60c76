//! Storage usage of carry spaces and their passed spaces, and the effects of exceeding the quota.

use billing::policy::Policy;
use billing::subscription::Subscription;
use billing::usage::{PassState, RequestedSpace};
use minca_record::content_id::ContentId;
use store::{PassTarget, Store, SubscriptionChange, Usage, remaining_quota};

use super::hosting_helpers::{add_pass, attach_and_lease, hosted_numbers, pass_target};
use super::model::{commit, insert_batch, version};
use super::subscriptions::id;
use super::{new_space, space};

async fn usage(store: &Store, carry_space: u32) -> Usage {
    store.usage(&space(carry_space)).await.unwrap()
}

fn passed(number: u32, bytes: u64) -> RequestedSpace {
    RequestedSpace {
        bytes,
        ..RequestedSpace::new(space(number), PassState::Hosted)
    }
}

pub(crate) async fn usage_lists_stored_bytes_in_pass_order(store: &Store) {
    assert_eq!(usage(store, 1).await, Usage::default());
    let lease = attach_and_lease(store, 1, 1).await;
    for number in [9, 7, 8] {
        add_pass(store, &lease, 1, &pass_target(number)).await;
    }
    let waiting_target = PassTarget {
        is_waiting: true,
        ..pass_target(6)
    };
    add_pass(store, &lease, 1, &waiting_target).await;
    let row = version(1);
    let bytes = row.stored_bytes();
    for number in [1, 7] {
        commit(
            store,
            &lease,
            space(number),
            insert_batch(vec![row.clone()]),
        )
        .await;
    }
    let mut expected = Usage {
        carry_space_bytes: bytes,
        passed: vec![passed(9, 0), passed(7, bytes), passed(8, 0), passed(6, 0)],
        notice: None,
        withdrawn: Vec::new(),
    };
    expected.passed[3].state = PassState::Waiting;
    assert_eq!(usage(store, 1).await, expected);
    // Rewriting a pass keeps its position.
    add_pass(store, &lease, 1, &pass_target(9)).await;
    assert_eq!(usage(store, 1).await, expected);
}

pub(crate) async fn the_time_of_reaching_the_quota_is_kept_until_usage_drops(store: &Store) {
    let track = async |is_full, now| {
        store
            .track_quota_reached(&space(1), is_full, now)
            .await
            .unwrap()
    };
    assert_eq!(track(true, 5).await, None);
    attach_and_lease(store, 1, 1).await;
    assert_eq!(track(true, 10).await, Some(10));
    assert_eq!(track(true, 20).await, Some(10));
    assert_eq!(track(false, 30).await, None);
    assert_eq!(track(true, 40).await, Some(40));
}

pub(crate) async fn remaining_quota_is_the_maximum_over_referencing_subscriptions(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    for carry_space in [1, 2] {
        add_pass(store, &lease, carry_space, &pass_target(7)).await;
    }
    let row = version(1);
    let bytes = row.stored_bytes();
    commit(store, &lease, space(7), insert_batch(vec![row])).await;
    let remaining = async || {
        remaining_quota(store, &Policy::free(None), &space(7), 1)
            .await
            .unwrap()
    };
    assert_eq!(remaining().await, None, "there is no quota");
    set_quota(store, 1, Some(bytes + 10)).await;
    assert_eq!(
        remaining().await,
        None,
        "the other subscription is unlimited"
    );
    set_quota(store, 2, Some(bytes + 20)).await;
    assert_eq!(remaining().await, Some(20));
    // A subscription over its quota has nothing remaining, even before it is measured again.
    set_quota(store, 2, Some(bytes - 1)).await;
    assert_eq!(remaining().await, Some(10));
    set_quota(store, 1, Some(1)).await;
    assert_eq!(remaining().await, Some(0));
    store.host_space(&lease, &new_space(7)).await.unwrap();
    assert_eq!(remaining().await, None, "the operator hosts the space");
}

/// Sets a subscription's quota override.
async fn set_quota(store: &Store, subscription: u32, quota: Option<u64>) {
    let existing = store.subscription(&id(subscription)).await.unwrap();
    let existing = existing.unwrap();
    let revision = existing.revision;
    let next = Subscription {
        quota,
        revision: revision + 1,
        ..existing
    };
    let change = SubscriptionChange::new(&next, Some(revision));
    store.write_subscription(&change).await.unwrap();
}

pub(crate) async fn waiting_spaces_are_hosted_when_quota_allows_and_stay_hosted(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    for number in [6, 7, 8] {
        let is_waiting = number != 8;
        add_pass(
            store,
            &lease,
            1,
            &PassTarget {
                is_waiting,
                ..pass_target(number)
            },
        )
        .await;
    }
    assert_eq!(hosted_numbers(store).await, [1, 8]);
    let write = async |waiting: &[ContentId]| {
        store.admit_passes(&space(1), waiting).await.unwrap();
        hosted_numbers(store).await
    };
    let all = [space(6), space(7), space(8)];
    assert_eq!(write(&all).await, [1, 8]);
    assert_eq!(write(&all[1..]).await, [1, 6, 8]);
    add_pass(
        store,
        &lease,
        1,
        &PassTarget {
            is_waiting: true,
            ..pass_target(6)
        },
    )
    .await;
    assert_eq!(hosted_numbers(store).await, [1, 6, 8]);
    assert_eq!(write(&[]).await, [1, 6, 7, 8]);
    // Carry space 2 is not attached, so this has no effect.
    store.admit_passes(&space(2), &all).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1, 6, 7, 8]);
}
