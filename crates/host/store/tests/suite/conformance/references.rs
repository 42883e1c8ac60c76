//! How references determine whether a space is hosted, how long it is retained, and its ingest
//! policy.

use std::assert_matches;

use billing::subscription::Subscription;
use minca_hosting::pass::pass_key;
use minca_hosting::subscription::Carry;
use rows::{Batch, IngestMode, IngestPolicy};
use store::{DeletionPermit, HostingState, SpacesToRestore, Store, StoreError, SubscriptionChange};

use super::hosting_helpers::{
    add_pass, attach, attach_and_lease, detach, hosted_numbers, pass_target, record_key,
    remove_pass,
};
use super::model::{commit, did, insert_batch, version};
use super::subscriptions::id;
use super::{new_space, space};

async fn delete_at(store: &Store, number: u32) -> Option<u64> {
    let references = store.references(&space(number)).await.unwrap();
    references.unwrap().delete_at
}

/// The row of a hosted space.
async fn hosted_row(store: &Store, number: u32) -> store::HostedSpace {
    let rows = store.hosted_spaces(None, usize::MAX).await.unwrap();
    let row = rows.into_iter().find(|row| row.space == space(number));
    row.unwrap()
}

pub(crate) async fn a_shared_space_is_retained_until_the_latest_deletion_time(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    for carry_space in [1, 2] {
        add_pass(store, &lease, carry_space, &pass_target(7)).await;
    }
    assert_eq!(hosted_numbers(store).await, [1, 2, 7]);
    remove_pass(store, &lease, 1, 7, 900).await;
    assert_eq!(delete_at(store, 7).await, None);
    detach(store, 2, 300).await;
    assert_eq!(hosted_numbers(store).await, [1]);
    assert_eq!(delete_at(store, 7).await, Some(900));
    assert_eq!(delete_at(store, 2).await, Some(300));

    let orphaned = async |now| store.orphaned_spaces(lease.shard, now, 9).await.unwrap();
    assert_eq!(orphaned(299).await, []);
    assert_eq!(orphaned(300).await, [space(2)]);
    assert_eq!(orphaned(900).await, [space(2), space(7)]);
    let first = store.orphaned_spaces(lease.shard, 900, 1).await.unwrap();
    assert_eq!(first, [space(2)]);

    // A space that is referenced again before its deletion is hosted as before, and the old
    // deletion time no longer applies.
    let begin = async |now| {
        let started = store
            .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &space(7), now)
            .await;
        started.unwrap()
    };
    assert!(!begin(899).await);
    add_pass(store, &lease, 1, &pass_target(7)).await;
    assert!(!begin(900).await);
    assert_eq!(hosted_numbers(store).await, [1, 7]);
}

pub(crate) async fn a_carry_space_is_hosted_until_its_last_subscription_detaches(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 1).await;
    for passed in 10..40 {
        add_pass(store, &lease, 1, &pass_target(passed)).await;
    }
    let subscriptions = store.subscriptions_for(&space(1)).await.unwrap();
    assert_eq!(subscriptions.len(), 2);
    detach(store, 1, 100).await;
    assert_eq!(hosted_numbers(store).await.len(), 31);
    // Another carry space replaces it.
    attach(store, 2, 2, 200).await;
    assert_eq!(hosted_numbers(store).await, [2]);
    assert_eq!(store.subscriptions_for(&space(1)).await.unwrap(), []);
    for number in [1, 10, 39] {
        assert_eq!(delete_at(store, number).await, Some(200));
    }
    let existing = store.subscription(&id(2)).await.unwrap().unwrap();
    let delete = async |revision| {
        let deleted = store
            .delete_subscription(DeletionPermit::FOR_TESTS, &existing.id, revision, 300)
            .await;
        deleted.unwrap()
    };
    assert!(!delete(existing.revision - 1).await);
    assert_eq!(hosted_numbers(store).await, [2]);
    assert!(delete(existing.revision).await);
    assert_eq!(hosted_numbers(store).await, [0; 0]);
    assert_eq!(delete_at(store, 2).await, Some(300));
}

pub(crate) async fn attaching_a_carry_space_requires_its_constitution(store: &Store) {
    let carry = Carry {
        account: did(1),
        space: space(1),
        invite: "an invite".into(),
    };
    let subscription = Subscription {
        carry: Some(carry),
        ..Subscription::new(id(1), 0)
    };
    let change = SubscriptionChange::new(&subscription, None);
    let written = store.write_subscription(&change).await;
    assert_matches!(written, Err(StoreError::NotHosted));
    assert_eq!(store.subscription(&id(1)).await.unwrap(), None);
    attach_and_lease(store, 2, 1).await;
    store.write_subscription(&change).await.unwrap();
    // The subscription already has the carry space attached.
    detach(store, 2, 9).await;
    let next = Subscription {
        revision: 9,
        ..subscription.clone()
    };
    let change = SubscriptionChange::new(&next, Some(0));
    store.write_subscription(&change).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1]);
}

pub(crate) async fn a_space_last_hosted_by_the_operator_is_retained_indefinitely(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    let before = hosted_row(store, 7).await;
    assert!(!before.by_operator);
    let after = store.host_space(&lease, &new_space(7)).await.unwrap();
    assert!(after.by_operator && after.revision > before.revision);
    remove_pass(store, &lease, 1, 7, 100).await;
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    assert!(store.unhost_space(&lease, &space(7)).await.unwrap());
    assert_eq!(hosted_numbers(store).await, [1]);
    assert_eq!(delete_at(store, 7).await, None);
    assert_eq!(
        store.orphaned_spaces(lease.shard, 900, 9).await.unwrap(),
        []
    );
    assert!(!store.unhost_space(&lease, &space(1)).await.unwrap());
    assert!(!store.begin_deleting(&lease, &space(1)).await.unwrap());
}

pub(crate) async fn a_space_referenced_during_its_deletion_is_hosted_again_empty(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    commit(store, &lease, space(7), insert_batch(vec![version(1)])).await;
    remove_pass(store, &lease, 1, 7, 5).await;
    for _ in 0..2 {
        let started = store
            .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &space(7), 5)
            .await;
        assert!(started.unwrap(), "the deletion is in progress");
    }
    assert_eq!(store.orphaned_spaces(lease.shard, 9, 9).await.unwrap(), []);
    add_pass(store, &lease, 1, &pass_target(7)).await;
    assert_eq!(hosted_numbers(store).await, [1]);
    store.delete_rows(&lease, &space(7)).await.unwrap();
    store.finish_deleting(&lease, &space(7)).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    let opened = store.open_space(&space(7)).await.unwrap().unwrap();
    assert_eq!(opened.constitution, new_space(7).constitution);
    assert_eq!(opened.sums, []);
}

pub(crate) async fn the_ingest_policy_follows_the_references(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    let policy_of = async |number| {
        let policy = store
            .open_space(&space(number))
            .await
            .unwrap()
            .unwrap()
            .policy;
        let changes = store
            .pending_changes(lease.holder, Some(space(number)), 1)
            .await
            .unwrap();
        let read_key = store
            .read_policy(&space(number))
            .await
            .unwrap()
            .unwrap()
            .read_key;
        assert_eq!(changes[0].state, Some(HostingState { read_key, policy }));
        policy
    };

    let system = IngestPolicy {
        is_carry_space: true,
        mode: IngestMode::SystemOnly,
    };
    assert_eq!(policy_of(1).await, system);

    // A policy change raises the revision, so that the owning worker notices it.
    let revision = async || {
        let rows = store.hosted_spaces(None, 9).await.unwrap();
        rows.iter()
            .find(|row| row.space == space(1))
            .unwrap()
            .revision
    };
    let mut last = revision().await;
    let mut revision_rose = async || {
        let before = std::mem::replace(&mut last, revision().await);
        last > before
    };

    add_pass(store, &lease, 2, &pass_target(1)).await;
    let all = IngestPolicy {
        mode: IngestMode::All,
        ..system
    };
    assert_eq!(policy_of(1).await, all);
    assert!(revision_rose().await);
    store.admit_passes(&space(2), &[]).await.unwrap();
    assert!(!revision_rose().await);

    store.host_space(&lease, &new_space(1)).await.unwrap();
    assert_eq!(policy_of(1).await, all);
    store.unhost_space(&lease, &space(1)).await.unwrap();
    remove_pass(store, &lease, 2, 1, 9).await;
    assert_eq!(policy_of(1).await, system);

    // The same policy applies while the space is being restored.
    store.quarantine(&lease, &space(1)).await.unwrap();
    assert_eq!(policy_of(1).await, system);
}

pub(crate) async fn a_pass_never_changes_the_read_key(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    let mut passed = pass_target(7);
    passed.space.read_key = Some(did(0));
    let read_key = async || {
        store
            .read_policy(&space(7))
            .await
            .unwrap()
            .unwrap()
            .read_key
    };
    add_pass(store, &lease, 1, &passed).await;
    assert_eq!(read_key().await, Some(did(0)));
    let batch = Batch {
        read_key: Some(did(1)),
        ..insert_batch(vec![version(1)])
    };
    commit(store, &lease, space(7), batch).await;
    add_pass(store, &lease, 2, &passed).await;
    store.host_space(&lease, &passed.space).await.unwrap();
    assert_eq!(read_key().await, Some(did(1)));
    // Once the operator hosts it, the operator can override the key.
    store.host_space(&lease, &passed.space).await.unwrap();
    assert_eq!(read_key().await, Some(did(0)));
}

pub(crate) async fn a_space_is_found_by_the_record_key_of_its_pass(store: &Store) {
    let find =
        async |carry, key: String| store.space_by_pass_key(&space(carry), &key).await.unwrap();
    let lease = attach_and_lease(store, 1, 1).await;
    for number in [7, 8] {
        add_pass(store, &lease, 1, &pass_target(number)).await;
        assert_eq!(find(1, record_key(number)).await, Some(new_space(number)));
        assert_eq!(find(2, record_key(number)).await, None);
    }
    remove_pass(store, &lease, 1, 7, 0).await;
    detach(store, 1, 0).await;
    for number in [7, 8] {
        assert_eq!(find(2, record_key(number)).await, Some(new_space(number)));
    }

    assert!(!store.has_unclaimed_spaces().await.unwrap());
    let backed_up = store::BackedUpSpace {
        space: new_space(9),
        revision: 1,
        last_written_at: 1,
        by_operator: false,
    };
    store
        .schedule_restores(&lease, &[backed_up], SpacesToRestore::Unknown)
        .await
        .unwrap();
    assert!(store.has_unclaimed_spaces().await.unwrap());
    store.quarantine(&lease, &space(9)).await.unwrap();
    assert_eq!(find(2, pass_key(&space(9))).await, Some(new_space(9)));
}
