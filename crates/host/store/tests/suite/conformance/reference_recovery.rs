//! Rebuilding references after a restore, and orphaning the spaces that have none.

use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use store::{
    BackedUpSpace, DecisionKey, DeletionPermit, Doubt, NewSpace, PassTarget, SpacesToRestore,
    Store, SubscriptionChange, SuspensionTarget, WriteOutcome,
};

use super::hosting_helpers::{
    account_of, apply_pass, attach_and_lease, changed_pass, hosted_numbers, pass_target,
    pass_version, with_carry_space,
};
use super::model::{commit, did, insert_batch};
use super::subscriptions::id;
use super::{lease_for, new_space, space};

/// A backed-up space that was hosted for subscriptions, not for the operator.
fn backed_up_space(number: u32) -> BackedUpSpace {
    BackedUpSpace {
        space: new_space(number),
        revision: 4,
        last_written_at: 1,
        by_operator: false,
    }
}

/// A subscription backup with its carry space.
fn subscription_backup(number: u32, carry_space: u32) -> (Subscription, Option<NewSpace>) {
    let carry_space = new_space(carry_space);
    let subscription = Subscription {
        revision: 7,
        ..with_carry_space(Subscription::new(id(number), 0), Some(&carry_space))
    };
    (subscription, Some(carry_space))
}

pub(crate) async fn restored_spaces_stay_hosted_until_all_references_are_known(store: &Store) {
    let lease = lease_for(store, space(1)).await;
    let all = [1, 6, 7, 8].map(backed_up_space);
    assert_eq!(
        store
            .schedule_restores(&lease, &all, SpacesToRestore::Unknown)
            .await
            .unwrap(),
        4
    );
    let restored = store
        .restore_subscriptions(&[subscription_backup(1, 1)])
        .await;
    assert_eq!(restored.unwrap(), 1);
    assert_eq!(hosted_numbers(store).await, [1, 6, 7, 8]);
    for number in [1, 6, 7, 8] {
        assert!(
            store
                .restore_phases()
                .await
                .unwrap()
                .contains(&Doubt::PendingPasses)
        );
        assert!(
            store
                .restore_phases()
                .await
                .unwrap()
                .contains(&Doubt::SpacesToRestore)
        );
        let now = u64::from(number) * 10_000;
        assert!(!store::are_references_known(store, now).await.unwrap());
        if number == 1 {
            commit(
                store,
                &lease,
                space(1),
                insert_batch(vec![pass_version(7, 1)]),
            )
            .await;
        }
        store
            .mark_restored(&lease, &space(number), &[])
            .await
            .unwrap();
    }
    assert!(
        store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
            .await
            .unwrap(),
        0
    );
    // The space was within quota before the restore, so it stays hosted.
    let waiting_target = PassTarget {
        is_waiting: true,
        ..pass_target(7)
    };
    apply_pass(store, &lease, &changed_pass(1, 7, 1), Some(waiting_target)).await;
    assert!(
        !store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::PendingPasses)
    );

    assert_eq!(hosted_numbers(store).await, [1, 6, 7, 8]);
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 1)
            .await
            .unwrap(),
        1
    );
    assert_eq!(hosted_numbers(store).await.len(), 3);
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
            .await
            .unwrap(),
        1
    );
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
            .await
            .unwrap(),
        0
    );
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    let orphaned = store.orphaned_spaces(lease.shard, 9, 9).await.unwrap();
    assert_eq!(orphaned.len(), 2);
}

pub(crate) async fn nothing_is_orphaned_while_a_suspended_account_may_reference_it(store: &Store) {
    let lease = lease_for(store, space(1)).await;
    store
        .schedule_restores(
            &lease,
            &[1, 7].map(backed_up_space),
            SpacesToRestore::Unknown,
        )
        .await
        .unwrap();
    store
        .restore_subscriptions(&[subscription_backup(1, 1)])
        .await
        .unwrap();
    store.mark_restored(&lease, &space(7), &[]).await.unwrap();
    let account = SuspensionTarget::Account(account_of(&space(1)));
    store.set_suspended(&account, true).await.unwrap();
    assert_eq!(store.pending_suspensions().await.unwrap().len(), 1);
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
            .await
            .unwrap(),
        0
    );
    assert_eq!(hosted_numbers(store).await, [1, 7]);
    store.set_suspended(&account, false).await.unwrap();
    store.mark_restored(&lease, &space(1), &[]).await.unwrap();
    assert_eq!(
        store
            .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
            .await
            .unwrap(),
        1
    );
}

/// Starts a restore of two subscriptions, their carry spaces 1 and 2, and the space 7.
async fn begin_restore(store: &Store) {
    store.reset_reviews().await.unwrap();
    let lease = lease_for(store, space(1)).await;
    let spaces = [1, 2, 7].map(backed_up_space);
    let scheduled = store.schedule_restores(&lease, &spaces, SpacesToRestore::Unknown);
    scheduled.await.unwrap();
    let mut backups = [subscription_backup(1, 1), subscription_backup(2, 2)];
    backups[0].0.id = SubscriptionId::Account(did(1));
    store.restore_subscriptions(&backups).await.unwrap();
}

pub(crate) async fn a_suspension_is_pending_until_the_accounts_passes_are_known(store: &Store) {
    begin_restore(store).await;
    let lease = lease_for(store, space(1)).await;
    let target = SuspensionTarget::Subscription(did(1));
    store.set_suspended(&target, true).await.unwrap();
    let assert_pending = async || {
        store.apply_pause(&space(1)).await.unwrap();
        assert!(!store.complete_suspension(&space(1)).await.unwrap());
        let expected = [(DecisionKey::suspension(&target).id(), space(1))];
        assert_eq!(store.pending_suspensions().await.unwrap(), expected);
        assert_eq!(hosted_numbers(store).await, [1, 2, 7]);
    };
    assert_pending().await;
    commit(
        store,
        &lease,
        space(1),
        insert_batch(vec![pass_version(7, 1)]),
    )
    .await;
    store.mark_restored(&lease, &space(1), &[]).await.unwrap();
    assert_pending().await;

    apply_pass(store, &lease, &changed_pass(1, 7, 1), Some(pass_target(7))).await;
    assert!(store.complete_suspension(&space(1)).await.unwrap());
    assert_eq!(store.pending_suspensions().await.unwrap(), []);
    assert_eq!(hosted_numbers(store).await, [2]);

    // Another subscriber's pass hosts the shared space again, without a charge for its time
    // offline.
    let shared = PassTarget {
        unpaid_at: Some(store.database_clock().await.unwrap() + 60),
        ..pass_target(7)
    };
    apply_pass(store, &lease, &changed_pass(2, 7, 1), Some(shared)).await;
    assert_eq!(hosted_numbers(store).await, [2, 7]);
    store.set_suspended(&target, false).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1, 2, 7]);
    assert!(
        store
            .restore_phases()
            .await
            .unwrap()
            .contains(&Doubt::Restoring)
    );
}

pub(crate) async fn a_restored_suspension_is_pending_and_can_be_lifted(store: &Store) {
    let target = SuspensionTarget::Account(account_of(&space(1)));
    store.set_suspended(&target, true).await.unwrap();
    begin_restore(store).await;
    let pending = store.pending_suspensions().await.unwrap();
    assert!(pending.contains(&(DecisionKey::suspension(&target).id(), space(1))));

    store.set_suspended(&target, false).await.unwrap();
    assert_eq!(store.pending_suspensions().await.unwrap(), []);
    let lease = lease_for(store, space(1)).await;
    store.mark_restored(&lease, &space(1), &[]).await.unwrap();
    assert!(!store.complete_suspension(&space(1)).await.unwrap());
    assert_eq!(hosted_numbers(store).await, [1, 2, 7]);

    // The passes are known by now, so a review applies a new suspension at once.
    store.set_suspended(&target, true).await.unwrap();
    store.apply_pause(&space(1)).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [2, 7]);
}

pub(crate) async fn a_carry_space_known_only_from_a_subscription_backup_is_restored(store: &Store) {
    let existing = subscription_backup(2, 2);
    let mut deleted_backup = subscription_backup(3, 3);
    let lease = attach_and_lease(store, 2, 2).await;
    let created = store.subscription(&id(2)).await.unwrap().unwrap();
    attach_and_lease(store, 3, 3).await;
    let to_delete = store.subscription(&id(3)).await.unwrap().unwrap();
    deleted_backup.0.revision = to_delete.revision;
    let deleted = store
        .delete_subscription(DeletionPermit::FOR_TESTS, &id(3), to_delete.revision, 9)
        .await;
    assert!(deleted.unwrap());

    let all = [
        subscription_backup(1, 1),
        existing,
        deleted_backup,
        (Subscription::new(id(4), 0), None),
    ];
    assert_eq!(store.restore_subscriptions(&all).await.unwrap(), 2);
    assert_eq!(store.restore_subscriptions(&all).await.unwrap(), 0);
    assert_eq!(store.subscription(&id(2)).await.unwrap(), Some(created));
    assert_eq!(store.subscription(&id(3)).await.unwrap(), None);
    assert_eq!(
        store.subscription(&id(1)).await.unwrap(),
        Some(all[0].0.clone())
    );
    assert!(store.is_subscription_backed_up(&id(1), 7).await.unwrap());
    assert_eq!(hosted_numbers(store).await, [1, 2]);
    let to_restore = store.spaces_to_restore(lease.shard, 9).await.unwrap();
    assert_eq!(to_restore, [space(1)]);
    // The space's metadata backup may be read later.
    store
        .schedule_restores(
            &lease,
            &[super::reference_recovery::backed_up_space(1)],
            SpacesToRestore::Unknown,
        )
        .await
        .unwrap();
    assert!(
        store
            .open_space(&space(1))
            .await
            .unwrap()
            .unwrap()
            .needs_restore
    );

    // The stored subscription predates the attachment of this carry space.
    let (newer, carry_space) = subscription_backup(2, 5);
    let change = SubscriptionChange {
        space: carry_space.as_ref(),
        is_from_bucket: true,
        ..SubscriptionChange::new(&newer, Some(1))
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, WriteOutcome::Written);
    assert!(
        store
            .open_space(&space(5))
            .await
            .unwrap()
            .unwrap()
            .needs_restore
    );

    // A backup newer than the swept revision is restored, and can be swept again.
    let renewed = [subscription_backup(3, 3)];
    assert_eq!(store.restore_subscriptions(&renewed).await.unwrap(), 1);
    assert!(
        store
            .delete_subscription(DeletionPermit::FOR_TESTS, &id(3), 7, 9)
            .await
            .unwrap()
    );
}
