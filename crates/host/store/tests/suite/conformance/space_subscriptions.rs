//! Spaces that have their own subscription (08 §19), alongside references from accounts.

use std::assert_matches;

use billing::subscription::{JsonText, Reference, Subscription};
use billing::usage::PassState;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{DeletionPermit, Doubt, NewSpace, Store, StoreError, SubscriptionChange, WriteOutcome};

use super::hosting_helpers::{
    DEFAULT_DELETE_AT, add_pass, attach_and_lease, detach, hosted_numbers, pass_target,
};
use super::model::{commit, insert_batch, version};
use super::{lease_for, new_space, space};

/// The id of a space's own subscription.
pub(crate) fn space_subscription_id(number: u32) -> SubscriptionId {
    SubscriptionId::Space(space(number))
}

/// The id that stands in for a carry space in a space's own subscription.
pub(crate) fn reference_id(number: u32) -> ContentId {
    let with_pass = with_pass(Subscription::new(space_subscription_id(number), 0), true);
    with_pass.referrer_id().unwrap()
}

/// Returns `subscription` with or without its own pass.
pub(crate) fn with_pass(subscription: Subscription, has_pass: bool) -> Subscription {
    Subscription {
        pass: has_pass.then(|| JsonText::parse("{}").unwrap()),
        ..subscription
    }
}

/// Sets or removes the pass of a space's own subscription.
async fn set_pass(store: &Store, id: SubscriptionId, target: Option<&NewSpace>, delete_at: u64) {
    let before = store.subscription(&id).await.unwrap();
    let replaces = before.as_ref().map(|before| before.revision);
    let next = Subscription {
        revision: replaces.map_or(1, |revision| revision + 1),
        ..with_pass(Subscription::new(id, 0), target.is_some())
    };
    let change = SubscriptionChange {
        space: target,
        delete_at,
        ..SubscriptionChange::new(&next, replaces)
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, WriteOutcome::Written);
}

pub(crate) async fn subscribe(store: &Store, number: u32) {
    set_pass(
        store,
        space_subscription_id(number),
        Some(&new_space(number)),
        0,
    )
    .await;
}

pub(crate) async fn unsubscribe(store: &Store, number: u32, delete_at: u64) {
    set_pass(store, space_subscription_id(number), None, delete_at).await;
}

pub(crate) async fn a_space_subscription_coexists_with_other_references(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    subscribe(store, 7).await;
    // A carry space with its own subscription is hosted in full.
    subscribe(store, 1).await;
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    let references_of = async |number| {
        let references = store.references(&space(number)).await.unwrap().unwrap();
        let kinds = references
            .by_subscriptions
            .into_iter()
            .map(|(reference, _)| reference);
        (kinds.collect::<Vec<_>>(), references.delete_at)
    };
    let account = super::subscriptions::id(1);
    let both = [Reference::Pass(account), Reference::SelfFunded];
    assert_eq!(references_of(7).await, (both.to_vec(), None));
    let both = [Reference::CarrySpace(account), Reference::SelfFunded];
    assert_eq!(references_of(1).await, (both.to_vec(), None));

    detach(store, 1, 300).await;
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    assert_eq!(references_of(7).await, (vec![Reference::SelfFunded], None));
    unsubscribe(store, 1, 200).await;
    assert_eq!(hosted_numbers(store).await, [7]);
    assert_eq!(references_of(1).await, (Vec::new(), Some(300)));

    // A deleted subscription no longer references the space.
    let existing = store
        .subscription(&space_subscription_id(7))
        .await
        .unwrap()
        .unwrap();
    let deleted = store.delete_subscription(
        DeletionPermit::FOR_TESTS,
        &existing.id,
        existing.revision,
        900,
    );
    assert!(deleted.await.unwrap());
    assert_eq!(hosted_numbers(store).await, [0; 0]);
    assert_eq!(references_of(7).await, (Vec::new(), Some(900)));
    subscribe(store, 7).await;
    assert_eq!(hosted_numbers(store).await, [7]);
}

pub(crate) async fn a_space_subscription_requires_the_constitution(store: &Store) {
    let subscription = with_pass(Subscription::new(space_subscription_id(7), 0), true);
    let change = SubscriptionChange::new(&subscription, None);
    let written = store.write_subscription(&change).await;
    assert_matches!(written, Err(StoreError::NotHosted));
    subscribe(store, 7).await;
    // A change that leaves the pass alone keeps the space hosted.
    let paid = Subscription {
        paid_until: 5,
        revision: 2,
        ..subscription
    };
    let change = SubscriptionChange::new(&paid, Some(1));
    assert_eq!(
        store.write_subscription(&change).await.unwrap(),
        WriteOutcome::Written
    );
    assert_eq!(hosted_numbers(store).await, [7]);
}

pub(crate) async fn a_space_subscriptions_usage_is_measured_like_a_carry_spaces(store: &Store) {
    subscribe(store, 7).await;
    let lease = lease_for(store, space(7)).await;
    commit(store, &lease, space(7), insert_batch(vec![version(1)])).await;
    let id = reference_id(7);
    let usage = store.usage(&id).await.unwrap();
    let [passed] = usage.passed[..] else {
        panic!("expected one space, got {usage:?}");
    };
    assert_eq!((usage.carry_space_bytes, passed.space), (0, space(7)));
    assert!(passed.bytes > 0 && passed.state == PassState::Hosted);
    let subscriptions = store.subscriptions_for(&id).await.unwrap();
    assert_eq!(
        subscriptions
            .iter()
            .map(|subscription| subscription.id)
            .collect::<Vec<_>>(),
        [space_subscription_id(7)]
    );
}

pub(crate) async fn a_space_known_only_from_its_subscription_backup_is_restored(store: &Store) {
    let subscription = Subscription {
        revision: 7,
        ..with_pass(Subscription::new(space_subscription_id(7), 0), true)
    };
    let backups = [(subscription, Some(new_space(7)))];
    assert_eq!(store.restore_subscriptions(&backups).await.unwrap(), 1);
    assert_eq!(hosted_numbers(store).await, [7]);
    assert!(
        store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::SpacesToRestore)
    );
    let lease = lease_for(store, space(7)).await;
    store.mark_restored(&lease, &space(7), &[]).await.unwrap();
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, DEFAULT_DELETE_AT, 9)
            .await
            .unwrap(),
        0
    );
    assert_eq!(store.restore_subscriptions(&backups).await.unwrap(), 0);
    assert_eq!(hosted_numbers(store).await, [7]);
}
