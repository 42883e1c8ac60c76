//! Connection cuts (see `cuts`) during changes to space references.

use billing::subscription::Subscription;
use store::{
    BackedUpSpace, BackupFilter, DeletionPermit, Lease, SpacesToRestore, Store, StoreError,
    SubscriptionChange, SuspensionTarget,
};

use super::cuts::CutHarness;
use crate::conformance::hosting_helpers::{
    DEFAULT_DELETE_AT, account_of, add_pass, attach_and_lease, changed_pass, hosted_numbers,
    pass_target, pass_version, remove_pass, with_carry_space, withhold,
};
use crate::conformance::model::{commit, insert_batch};
use crate::conformance::subscriptions::id;
use crate::conformance::{host_space, lease_for, new_space, space};

/// Writes revision 2 of subscription 1, replacing or removing its carry space.
async fn set_carry_space(store: &Store, carry_space: Option<u32>) -> Result<(), StoreError> {
    let existing = store.subscription(&id(1)).await?;
    let replaces = existing.is_some().then_some(1);
    let carry_space = carry_space.map(new_space);
    let next = Subscription {
        revision: 2,
        ..with_carry_space(Subscription::new(id(1), 0), carry_space.as_ref())
    };
    let change = SubscriptionChange {
        space: carry_space.as_ref(),
        delete_at: DEFAULT_DELETE_AT,
        ..SubscriptionChange::new(&next, replaces)
    };
    store.write_subscription(&change).await.map(drop)
}

/// Sets up a subscription with carry space 1 and passes for spaces 6, 7 and 8. Space 8 is waiting
/// for quota.
async fn with_passes(store: &Store) -> Lease {
    let lease = attach_and_lease(store, 1, 1).await;
    for number in [6, 7, 8] {
        let mut target = pass_target(number);
        target.is_waiting = number == 8;
        add_pass(store, &lease, 1, &target).await;
    }
    lease
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn attaching_a_carry_space_and_queueing_its_passes_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| {
                let (carry_space, lease) = host_space(store, 1).await;
                commit(
                    store,
                    &lease,
                    carry_space,
                    insert_batch(vec![pass_version(7, 1)]),
                )
                .await;
                store.unhost_space(&lease, &carry_space).await.unwrap();
                lease
            },
            async |store, _| set_carry_space(store, Some(1)).await,
            async |store, lease| {
                assert_eq!(hosted_numbers(store).await, [1]);
                let changed = store.changed_passes(lease.shard, 9).await.unwrap();
                assert_eq!(changed, [changed_pass(1, 7, 1)]);
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn replacing_or_detaching_a_carry_space_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    for (next, expected) in [(Some(2), vec![2]), (None, vec![])] {
        harness
            .assert_atomic(
                with_passes,
                async |store, _| set_carry_space(store, next).await,
                async |store, lease| {
                    assert_eq!(hosted_numbers(store).await, expected);
                    let orphaned = store
                        .orphaned_spaces(lease.shard, DEFAULT_DELETE_AT, 9)
                        .await;
                    assert_eq!(orphaned.unwrap().len(), 3);
                },
            )
            .await;
    }
    harness
        .assert_atomic(
            with_passes,
            async |store, _| {
                store
                    .delete_subscription(DeletionPermit::FOR_TESTS, &id(1), 1, DEFAULT_DELETE_AT)
                    .await
                    .map(drop)
            },
            async |store, _| {
                assert_eq!(hosted_numbers(store).await, [0; 0]);
                assert_eq!(
                    crate::conformance::subscriptions::pending_deletions(store).await,
                    [(id(1), 1)]
                );
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn applying_a_pass_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    for is_added in [true, false] {
        harness
            .assert_atomic(
                async |store| {
                    let lease = with_passes(store).await;
                    commit(
                        store,
                        &lease,
                        space(1),
                        insert_batch(vec![pass_version(7, 1), pass_version(9, 2)]),
                    )
                    .await;
                    lease
                },
                async |store, lease| {
                    let number = if is_added { 9 } else { 7 };
                    let changed = changed_pass(1, number, if is_added { 2 } else { 1 });
                    let target = is_added.then(|| pass_target(number));
                    store
                        .apply_pass(lease, &changed, target.as_ref(), DEFAULT_DELETE_AT)
                        .await
                },
                async |store, lease| {
                    let (expected, remaining) = if is_added {
                        (vec![1, 6, 7, 9], changed_pass(1, 7, 1))
                    } else {
                        (vec![1, 6], changed_pass(1, 9, 2))
                    };
                    assert_eq!(hosted_numbers(store).await, expected);
                    let changed = store.changed_passes(lease.shard, 9).await.unwrap();
                    assert_eq!(changed, [remaining]);
                },
            )
            .await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn withholding_a_space_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_passes,
            async |store, _| {
                let withhold = withhold(1);
                store
                    .change_passes(&space(1), &[(space(6), withhold)], 0)
                    .await
            },
            async |store, _| assert_eq!(hosted_numbers(store).await, [1, 7]),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn ending_a_service_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_passes,
            async |store, _| {
                let Some(mut subscription) = store.subscription(&id(1)).await? else {
                    return Ok(());
                };
                let replaces = Some(subscription.revision);
                subscription.leave(&billing::policy::Policy::free(None), 1);
                let change = store::SubscriptionChange::new(&subscription, replaces);
                store.write_subscription(&change).await.map(drop)
            },
            async |store, _| assert_eq!(hosted_numbers(store).await, [0; 0]),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn recording_usage_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_passes,
            async |store, _| store.record_usage(&id(1), 7, Some(9), None, 0).await,
            async |store, _| assert_eq!(store.usage_history(&id(1)).await.unwrap(), [(0, 7)]),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn admitting_passes_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            with_passes,
            async |store, _| {
                let carry = space(1);
                let written = store.admit_passes(&carry, &[]);
                written.await
            },
            async |store, _| {
                assert_eq!(hosted_numbers(store).await, [1, 6, 7, 8]);
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn suspending_an_account_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    let account = SuspensionTarget::Account(account_of(&space(1)));
    for is_suspended in [true, false] {
        harness
            .assert_atomic(
                async |store| {
                    with_passes(store).await;
                    let suspended = store.set_suspended(&account, !is_suspended).await;
                    assert_eq!(suspended.unwrap(), !is_suspended);
                },
                async |store, ()| store.set_suspended(&account, is_suspended).await.map(drop),
                async |store, ()| {
                    let expected: &[u32] = if is_suspended { &[] } else { &[1, 6, 7] };
                    assert_eq!(hosted_numbers(store).await, expected);
                },
            )
            .await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn deleting_and_rehosting_an_orphan_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| {
                let lease = with_passes(store).await;
                remove_pass(store, &lease, 1, 7, 0).await;
                lease
            },
            async |store, lease| {
                let started = store
                    .begin_deleting_orphan(DeletionPermit::FOR_TESTS, lease, &space(7), 0)
                    .await?;
                assert!(started);
                Ok(())
            },
            async |store, lease| {
                let deleting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
                assert_eq!(deleting, [space(7)]);
            },
        )
        .await;
    harness
        .assert_atomic(
            async |store| {
                let lease = with_passes(store).await;
                remove_pass(store, &lease, 1, 7, 0).await;
                let started = store
                    .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &space(7), 0)
                    .await;
                assert!(started.unwrap());
                store.delete_rows(&lease, &space(7)).await.unwrap();
                add_pass(store, &lease, 1, &pass_target(7)).await;
                lease
            },
            async |store, lease| store.finish_deleting(lease, &space(7)).await,
            async |store, _| assert_eq!(hosted_numbers(store).await, [1, 6, 7]),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn restoring_references_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    let backed_up = BackedUpSpace {
        space: new_space(7),
        revision: 1,
        last_written_at: 1,
        by_operator: false,
    };

    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| {
                let new = new_space(1);
                let backup = with_carry_space(Subscription::new(id(1), 0), Some(&new));
                let restored = store.restore_subscriptions(&[(backup, Some(new))]).await;
                restored.map(drop)
            },
            async |store, ()| {
                assert_eq!(hosted_numbers(store).await, [1]);
                assert!(
                    store
                        .open_space(&space(1))
                        .await
                        .unwrap()
                        .unwrap()
                        .needs_restore
                );
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = lease_for(store, space(7)).await;
                let written = store.schedule_restores(
                    &lease,
                    std::slice::from_ref(&backed_up),
                    SpacesToRestore::Unknown,
                );
                assert_eq!(written.await.unwrap(), 1);
            },
            async |store, ()| {
                store
                    .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 9, 9)
                    .await
                    .map(drop)
            },
            async |store, ()| assert_eq!(hosted_numbers(store).await, [0; 0]),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn the_time_of_reaching_the_quota_survives_a_cut_at_any_statement() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| attach_and_lease(store, 1, 1).await,
            async |store, _| {
                store
                    .track_quota_reached(&space(1), true, 10)
                    .await
                    .map(drop)
            },
            async |store, _| {
                assert_eq!(
                    store
                        .track_quota_reached(&space(1), true, 20)
                        .await
                        .unwrap(),
                    Some(10)
                );
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_interrupted_operator_change_commits_with_its_outbox_row_or_not_at_all() {
    let mut harness = CutHarness::start().await;
    for (operation, changed, hosted) in [
        ("add", 2, vec![1, 2]),
        ("import", 1, vec![1]),
        ("delete", 1, vec![]),
    ] {
        harness
            .assert_atomic(
                async |store| {
                    host_space(store, 1).await;
                    crate::conformance::control::expect_changes(store, &[1]).await;
                },
                async |store, ()| match operation {
                    "add" => store.add_space(&new_space(2)).await.map(drop),
                    "import" => store.import_space(&new_space(1), 1).await.map(drop),
                    _ => store.delete_space(&space(1)).await.map(drop),
                },
                async |store, ()| {
                    assert_eq!(hosted_numbers(store).await, hosted);
                    let scope = store::Scope::Space(space(changed));
                    assert!(store.has_pending(scope).await.unwrap());
                },
            )
            .await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_erasure_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| {
                let lease = with_passes(store).await;
                (lease, store.plan_erasure(&[id(1)]).await.unwrap())
            },
            async |store, (_, plan)| {
                store
                    .erase_subscriptions(DeletionPermit::FOR_TESTS, plan, "ann", 5)
                    .await
                    .map(drop)
            },
            async |store, (lease, _)| {
                assert_eq!(store.subscription(&id(1)).await.unwrap(), None);
                let mut deleting = store.spaces_to_delete(lease.shard, 9).await.unwrap();
                let mut expected = [1, 6, 7].map(space);
                deleting.sort_unstable();
                expected.sort_unstable();
                assert_eq!(deleting, expected);
                let pending = store
                    .pending_backups(None, 9, BackupFilter::All)
                    .await
                    .unwrap();
                let kinds: Vec<_> = pending
                    .iter()
                    .map(|backup| backup.key.kind.name())
                    .collect();
                assert_eq!(kinds, ["decision", "subscription"]);
            },
        )
        .await;
}
