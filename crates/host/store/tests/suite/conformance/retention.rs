//! References that retain a space without hosting it, and the inputs of notices.

use std::collections::BTreeSet;

use billing::subscription::Subscription;
use billing::usage::PassChange;
use minca_hosting::retention::{Cause, Ending};
use store::{DeletionPermit, Doubt, PassTarget, Store, SubscriptionChange, WriteOutcome};

use super::hosting_helpers::{
    DEFAULT_DELETE_AT, account_of, add_pass, apply_pass, attach, attach_and_lease, changed_pass,
    detach, hosted_numbers, pass_target, withhold,
};
use super::space;
use super::subscriptions::id;

const DAY: u64 = 86_400;
const LAPSE: Ending = Ending {
    cause: Cause::Lapsed,
    at: DAY,
};

async fn edit(store: &Store, number: u32, change: impl Fn(&mut Subscription)) {
    let mut subscription = store.subscription(&id(number)).await.unwrap().unwrap();
    let replaces = Some(subscription.revision);
    change(&mut subscription);
    subscription.revision += 1;
    let change = SubscriptionChange::new(&subscription, replaces);
    assert_eq!(
        store.write_subscription(&change).await.unwrap(),
        WriteOutcome::Written
    );
}

/// Stops a subscription's service, with a deletion date on day 31.
pub(crate) async fn stop(store: &Store, number: u32) {
    edit(store, number, |subscription| {
        subscription.lifecycle.stopped = Some(LAPSE);
        subscription.lifecycle.retention.update(vec![LAPSE], 30, 0);
    })
    .await;
}

async fn delete_at(store: &Store, number: u32) -> Option<u64> {
    store
        .references(&space(number))
        .await
        .unwrap()
        .unwrap()
        .delete_at
}

pub(crate) async fn an_ended_service_retains_its_spaces_until_it_resumes_or_is_detached(
    store: &Store,
) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    stop(store, 1).await;
    assert_eq!(hosted_numbers(store).await, [0; 0]);
    assert_eq!(delete_at(store, 7).await, None);
    let retaining = store.subscriptions_retaining(&space(7), 9).await.unwrap();
    assert_eq!(retaining[0].subscription.lifecycle.stopped, Some(LAPSE));
    edit(store, 1, |subscription| {
        subscription.lifecycle.stopped = None
    })
    .await;
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    // The date that was stated outranks an earlier one from the caller.
    detach(store, 1, 10).await;
    for number in [1, 7] {
        assert_eq!(delete_at(store, number).await, Some(32 * DAY + DAY / 2));
    }
}

pub(crate) async fn a_carry_space_is_paused_only_when_all_its_subscriptions_have_ended(
    store: &Store,
) {
    attach(store, 1, 1, 0).await;
    stop(store, 1).await;
    attach(store, 2, 1, 0).await;
    assert_eq!(hosted_numbers(store).await, [1]);
    assert_eq!(
        store
            .subscriptions_of(&account_of(&space(1)))
            .await
            .unwrap()
            .len(),
        2
    );
    detach(store, 2, 0).await;
    store.apply_pause(&space(1)).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [0; 0]);
}

pub(crate) async fn a_deleted_pass_retains_its_space_unless_another_hosts_it(store: &Store) {
    let mut leases = Vec::new();
    for number in [1, 2] {
        leases.push(attach_and_lease(store, number, number).await);
        add_pass(store, leases.last().unwrap(), number, &pass_target(7)).await;
    }
    let withdrawn = async |number| store.usage(&space(number)).await.unwrap().withdrawn;
    for (lease, number) in leases.iter().zip([1, 2]) {
        for _repeat in 0..2 {
            apply_pass(store, lease, &changed_pass(number, 7, 0), None).await;
        }
    }
    assert_eq!((withdrawn(1).await.len(), withdrawn(2).await.len()), (0, 1));
    assert_eq!(
        (hosted_numbers(store).await, delete_at(store, 7).await),
        (vec![1, 2], None)
    );
    let carry_space = space(2);
    let passed = space(7);
    let change = async |change| {
        store
            .change_passes(&carry_space, &[(passed, change)], 9)
            .await
    };
    change(PassChange::Resume).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1, 2]);
    add_pass(store, &leases[1], 2, &pass_target(7)).await;
    assert_eq!(
        (hosted_numbers(store).await, withdrawn(2).await),
        (vec![1, 2, 7], vec![])
    );
    apply_pass(store, &leases[1], &changed_pass(2, 7, 0), None).await;
    change(PassChange::Release).await.unwrap();
    assert_eq!(withdrawn(2).await, []);
    assert_eq!(delete_at(store, 7).await, Some(DEFAULT_DELETE_AT));
}

pub(crate) async fn a_restore_defers_pauses_and_admits_every_pass_of_a_stored_space(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    store.reset_reviews().await.unwrap();
    stop(store, 1).await;
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    let lease = attach_and_lease(store, 2, 2).await;
    for number in [7, 8] {
        let over_quota = PassTarget {
            is_waiting: true,
            ..pass_target(number)
        };
        add_pass(store, &lease, 2, &over_quota).await;
    }
    store.finish_restoring().await.unwrap();
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::Restoring)
    );
    store.apply_pause(&space(1)).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [2, 7]);
}

pub(crate) async fn removed_accounts_are_reported_and_forgotten_once_the_space_is_offline(
    store: &Store,
) {
    let lease = attach_and_lease(store, 1, 1).await;
    let carry_space = space(1);
    let passed = space(7);
    let removed = BTreeSet::from([(account_of(&carry_space), true)]);
    let is_removed = async || store.usage(&carry_space).await.unwrap().passed[0].is_removed;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    for accounts in [&removed, &BTreeSet::new(), &removed] {
        store.set_readers(&passed, accounts).await.unwrap();
        let recorded = store
            .recorded_readers(&[carry_space, passed])
            .await
            .unwrap();
        assert_eq!(recorded, [BTreeSet::new(), accounts.clone()]);
        add_pass(store, &lease, 1, &pass_target(7)).await;
        assert_eq!(is_removed().await, !accounts.is_empty());
    }
    store
        .change_passes(&carry_space, &[(passed, withhold(1))], 0)
        .await
        .unwrap();
    add_pass(store, &lease, 1, &pass_target(7)).await;
    assert!(!is_removed().await);
}

pub(crate) async fn readers_are_deleted_with_the_last_row_or_pass(store: &Store) {
    let carry_lease = attach_and_lease(store, 1, 1).await;
    let readers = BTreeSet::from([(account_of(&space(1)), true)]);
    let has_readers = async |number| {
        let recorded = store.recorded_readers(&[space(number)]).await.unwrap();
        !recorded[0].is_empty()
    };

    // Space 7 has a withheld pass, and space 8 has none.
    add_pass(store, &carry_lease, 1, &pass_target(7)).await;
    let withheld = [(space(7), withhold(1))];
    store.change_passes(&space(1), &withheld, 0).await.unwrap();
    for number in [7, 8] {
        let (space_id, lease) = super::host_space(store, number).await;
        store.set_readers(&space_id, &readers).await.unwrap();
        assert!(has_readers(number).await);
        assert!(store.delete_space(&space_id).await.unwrap());
        store.delete_rows(&lease, &space_id).await.unwrap();
        store.finish_deleting(&lease, &space_id).await.unwrap();
    }
    store.set_readers(&space(8), &readers).await.unwrap();
    assert_eq!((has_readers(7).await, has_readers(8).await), (true, false));

    let id = super::subscriptions::id(1);
    let revision = store.subscription_revision(&id).await.unwrap().unwrap();
    assert!(
        store
            .delete_subscription(DeletionPermit::FOR_TESTS, &id, revision, 0)
            .await
            .unwrap()
    );
    assert!(!has_readers(7).await);
}

/// A validation of the curve point would report the row as corrupt.
pub(crate) async fn recorded_readers_are_not_validated_again(store: &Store) {
    let damaged = BTreeSet::from([(testkit::signer::invalid_did(), false)]);
    let valid = BTreeSet::from([(account_of(&space(1)), false)]);
    super::host_space(store, 7).await;
    for readers in [damaged, valid] {
        store.set_readers(&space(7), &readers).await.unwrap();
        let recorded = store.recorded_readers(&[space(7)]).await.unwrap();
        assert_eq!(recorded, [readers]);
    }
}

pub(crate) async fn a_sync_postpones_the_idle_deadlines_of_the_accounts_that_host_the_space(
    store: &Store,
) {
    for number in [1, 2, 3] {
        let lease = attach_and_lease(store, number, number).await;
        let target = PassTarget {
            is_waiting: number == 2,
            ..pass_target(7)
        };
        add_pass(store, &lease, number, &target).await;
        store
            .record_usage(&id(number), 0, Some(5), None, 0)
            .await
            .unwrap();
    }
    store.record_syncs(&[space(3)], 9).await.unwrap();
    store
        .record_syncs(&[space(99), space(7), space(3)], 8)
        .await
        .unwrap();
    for (number, idle_at) in [(1, 8), (2, 5), (3, 9)] {
        assert_eq!(
            store.idle_deadline(&id(number)).await.unwrap(),
            Some(idle_at)
        );
    }
}

pub(crate) async fn the_sweep_finds_subscriptions_by_their_deadline(store: &Store) {
    for (number, sweep_at) in [(1, Some(30)), (2, None), (3, Some(20))] {
        attach(store, number, number, 0).await;
        store
            .record_usage(&id(number), 0, None, sweep_at, 0)
            .await
            .unwrap();
    }
    let due = async |now, after| store.subscriptions_to_sweep(now, after, 9).await.unwrap();
    let expected = [(20, id(3)), (30, id(1))];
    assert_eq!(due(29, None).await, expected[..1]);
    assert_eq!(due(30, Some(&expected[0])).await, expected[1..]);
}
