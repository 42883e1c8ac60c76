//! Concurrent changes to space references from several store instances. Each operation is atomic,
//! so in any interleaving the hosting state must end up consistent with the references.

use std::assert_matches;

use billing::subscription::Subscription;
use billing::usage::PassChange;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{
    DeletionPermit, Lease, PassTarget, SpaceBatch, Store, StoreError, SubscriptionChange,
    SuspensionTarget, WriteOutcome,
};

use super::{migrate_and_open, open_store, options};
use crate::conformance::hosting_helpers::{
    account_of, changed_pass, pass_target, pass_version, with_carry_space, withhold,
};
use crate::conformance::model::{did, insert_batch};
use crate::conformance::space_subscriptions::{space_subscription_id, with_pass};
use crate::conformance::subscriptions::id;
use crate::conformance::{lease_for, new_space, space};
use testkit::postgres_server::Server;

/// The number of test spaces. The first `CARRY_SPACES` of them also serve as carry spaces.
const SPACES: u32 = 6;
const CARRY_SPACES: u32 = 3;
const SUBSCRIPTIONS: u32 = 4;

/// Runs one random operation, which must be valid in any state.
async fn random_operation(store: &Store, lease: &Lease, seed: u64) -> Result<(), StoreError> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let number = rng.random_range(0..SPACES);
    let carry_space = rng.random_range(0..CARRY_SPACES);
    let subscription = id(rng.random_range(0..SUBSCRIPTIONS));
    let flag = rng.random_bool(0.5);

    match rng.random_range(0..15) {
        0..=2 => {
            let existing = store.subscription(&subscription).await?;
            let replaces = existing.as_ref().map(|existing| existing.revision);
            let carry_space = flag.then(|| new_space(carry_space));
            let existing = existing.unwrap_or_else(|| Subscription::new(subscription, 0));
            let next = Subscription {
                revision: existing.revision + 1,
                ..with_carry_space(existing, carry_space.as_ref())
            };
            let change = SubscriptionChange {
                space: carry_space.as_ref(),
                ..SubscriptionChange::new(&next, replaces)
            };
            assert_ne!(
                store.write_subscription(&change).await?,
                WriteOutcome::Replayed
            );
        }
        3 => {
            if let Some(existing) = store.subscription(&subscription).await? {
                store
                    .delete_subscription(
                        DeletionPermit::FOR_TESTS,
                        &subscription,
                        existing.revision,
                        0,
                    )
                    .await?;
            }
        }
        4..=6 if number != carry_space => {
            let target = PassTarget {
                is_waiting: rng.random_bool(0.2),
                ..pass_target(number)
            };
            let target = flag.then_some(&target);
            store
                .apply_pass(lease, &changed_pass(carry_space, number, 0), target, 0)
                .await?;
        }
        7 => {
            let spaces = [space(number)];
            let change = if flag {
                withhold(0)
            } else {
                PassChange::Resume
            };
            let carry_space = space(carry_space);
            store.admit_passes(&carry_space, &spaces).await?;
            store
                .change_passes(&carry_space, &[(spaces[0], change)], 0)
                .await?;
        }
        8 => {
            let target = if rng.random_bool(0.5) {
                SuspensionTarget::Account(did(number as usize))
            } else {
                SuspensionTarget::Space(space(number))
            };
            store.set_suspended(&target, flag).await?;
        }
        9 => {
            if flag {
                store.unhost_space(lease, &space(number)).await?;
            } else if let Err(error) = store.host_space(lease, &new_space(number)).await {
                assert_matches!(error, StoreError::Deleting, "{error}");
            }
        }
        10 => {
            // A concurrent operation may already have deleted or quarantined the space.
            for space in store.orphaned_spaces(lease.shard, 0, 1).await? {
                ignore_not_hosted(
                    store
                        .begin_deleting_orphan(DeletionPermit::FOR_TESTS, lease, &space, 0)
                        .await,
                )?;
            }
            for space in store.spaces_to_delete(lease.shard, 1).await? {
                ignore_not_hosted(store.delete_rows(lease, &space).await)?;
                ignore_not_hosted(store.finish_deleting(lease, &space).await)?;
            }
        }
        11 => {
            ignore_not_hosted(store.quarantine(lease, &space(number)).await)?;
        }
        12 | 13 => {
            let id = space_subscription_id(number);
            let existing = store.subscription(&id).await?;
            let replaces = existing.as_ref().map(|existing| existing.revision);
            let existing = existing.unwrap_or_else(|| Subscription::new(id, 0));
            let next = Subscription {
                revision: existing.revision + 1,
                ..with_pass(existing, flag)
            };
            let own = new_space(number);
            let change = SubscriptionChange {
                space: flag.then_some(&own),
                ..SubscriptionChange::new(&next, replaces)
            };
            assert_ne!(
                store.write_subscription(&change).await?,
                WriteOutcome::Replayed
            );
        }
        _ => {
            // A group commit locks several spaces, and queues passes in some of them.
            let batches: Vec<SpaceBatch> = (0..SPACES)
                .map(|number| {
                    SpaceBatch::new(
                        space(number),
                        insert_batch(vec![pass_version(number, seed << 8 | u64::from(number))]),
                    )
                })
                .collect();
            store.commit(&[*lease], &batches).await?;
        }
    }
    Ok(())
}

/// Maps `NotHosted` to `None`, for operations on a space that may have been deleted.
fn ignore_not_hosted<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::NotHosted) => Ok(None),
        other => other.map(Some),
    }
}

/// Asserts that a space is hosted exactly when it has a reference that is not suspended.
async fn check(store: &Store, lease: &Lease) {
    let deleting = store.spaces_to_delete(lease.shard, 99).await.unwrap();
    for number in 0..SPACES {
        let Some(references) = store.references(&space(number)).await.unwrap() else {
            continue;
        };

        let mut has_active_reference = references.by_operator;
        for (reference, is_waiting) in &references.by_subscriptions {
            let subscription = store::referencing_subscription(reference, &space(number)).unwrap();
            let subscription = store.subscription(&subscription).await.unwrap().unwrap();
            let Some(carry) = subscription.carry else {
                // The space has its own subscription.
                has_active_reference = true;
                continue;
            };
            let account = SuspensionTarget::Account(account_of(&carry.space));
            has_active_reference |= !is_waiting && !store.is_suspended(&account).await.unwrap();
        }

        let is_eligible = !references.is_suspended && !deleting.contains(&space(number));
        assert_eq!(
            references.is_hosted,
            has_active_reference && is_eligible,
            "space {number}: {references:?}"
        );
        let is_referenced = references
            .by_subscriptions
            .iter()
            .any(|(_, is_waiting)| !is_waiting);
        assert!(
            references.delete_at.is_none() || !is_referenced,
            "space {number}: {references:?}"
        );
    }

    for number in 0..CARRY_SPACES {
        let subscriptions = store.subscriptions_for(&space(number)).await.unwrap();
        let references = store.references(&space(number)).await.unwrap();
        let by_subscriptions = references
            .map(|references| references.by_subscriptions)
            .unwrap_or_default();
        let carry_references = by_subscriptions.iter().filter(|(reference, _)| {
            matches!(reference, billing::subscription::Reference::CarrySpace(_))
        });
        assert_eq!(
            carry_references.count(),
            subscriptions.len(),
            "carry space {number}"
        );
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn concurrent_changes_keep_hosting_consistent_with_references() {
    let server = Server::start();
    let stores = [
        migrate_and_open(&server, 1).await,
        open_store(&options(&server)).await,
    ];
    let lease = lease_for(&stores[0], space(0)).await;
    for round in 0..200 {
        let steps = (0..8).map(|step| {
            let store = &stores[step % 2];
            random_operation(store, &lease, round * 8 + step as u64)
        });
        for result in join_all(steps).await {
            result.unwrap();
        }
        check(&stores[0], &lease).await;
    }
}
