//! Helpers for attaching carry spaces and writing passes. Subscriptions and spaces are identified
//! by small numbers.

use billing::subscription::Subscription;
use billing::usage::PassChange;
use minca_hosting::retention::{Cause, Ending};
use minca_hosting::subscription::Carry;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use rows::VersionRow;
use store::{ChangedPass, Lease, NewSpace, PassTarget, Store, SubscriptionChange, WriteOutcome};

use super::model::{did, version};
use super::subscriptions::id;
use super::{lease_for, new_space, space};

/// When an orphaned space may be deleted, unless a test sets another time.
pub(crate) const DEFAULT_DELETE_AT: u64 = 5_000;

/// The end of service that [`withhold`] records.
pub(crate) const WITHHELD: Ending = Ending {
    cause: Cause::Quota,
    at: 50,
};

/// Replaces or removes a subscription's carry space, creating the subscription if needed.
pub(crate) async fn set_carry_space(
    store: &Store,
    subscription: u32,
    carry_space: Option<&NewSpace>,
    delete_at: u64,
) {
    let before = store.subscription(&id(subscription)).await.unwrap();
    let replaces = before.as_ref().map(|before| before.revision);
    let before = before.unwrap_or_else(|| Subscription::new(id(subscription), 0));
    let next = Subscription {
        revision: replaces.map_or(1, |revision| revision + 1),
        ..with_carry_space(before, carry_space)
    };
    let change = SubscriptionChange {
        space: carry_space,
        delete_at,
        ..SubscriptionChange::new(&next, replaces)
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, WriteOutcome::Written);
}

/// Returns `subscription` with its carry space replaced or removed.
pub(crate) fn with_carry_space(
    subscription: Subscription,
    carry_space: Option<&NewSpace>,
) -> Subscription {
    let carry = carry_space.map(|carry_space| Carry {
        account: account_of(&carry_space.space),
        space: carry_space.space,
        invite: "an invite".into(),
    });
    Subscription {
        carry,
        ..subscription
    }
}

/// The account that owns a carry space: one of two, by the parity of the id's first byte.
pub(crate) fn account_of(carry_space: &ContentId) -> Did {
    did(carry_space.digest()[0].into())
}

/// Attaches a carry space to a subscription, replacing any previous one.
pub(crate) async fn attach(store: &Store, subscription: u32, carry_space: u32, delete_at: u64) {
    set_carry_space(
        store,
        subscription,
        Some(&new_space(carry_space)),
        delete_at,
    )
    .await;
}

/// Attaches a carry space to a subscription that has none, and returns the lease on its shard.
pub(crate) async fn attach_and_lease(store: &Store, subscription: u32, carry_space: u32) -> Lease {
    attach(store, subscription, carry_space, DEFAULT_DELETE_AT).await;
    lease_for(store, space(carry_space)).await
}

/// Detaches a subscription's carry space.
pub(crate) async fn detach(store: &Store, subscription: u32, delete_at: u64) {
    set_carry_space(store, subscription, None, delete_at).await;
}

/// The record key of the pass for a space.
pub(crate) fn record_key(passed: u32) -> String {
    format!("pass:{passed}")
}

/// A version of the pass for a space.
pub(crate) fn pass_version(passed: u32, number: u64) -> VersionRow {
    VersionRow {
        collection: "sys.pass".to_owned(),
        key: record_key(passed),
        ..version(number)
    }
}

/// The queue entry that committing a [`pass_version`] produces.
pub(crate) fn changed_pass(carry_space: u32, passed: u32, number: u64) -> ChangedPass {
    ChangedPass {
        carry_space: space(carry_space),
        key: record_key(passed),
        version: version(number).id,
    }
}

/// A pass target that is within quota.
pub(crate) fn pass_target(passed: u32) -> PassTarget {
    PassTarget {
        space: new_space(passed),
        is_waiting: false,
        exceeds_ceiling: false,
        reader_key: None,
        unpaid_at: None,
    }
}

/// Applies a queued pass.
pub(crate) async fn apply_pass(
    store: &Store,
    lease: &Lease,
    changed: &ChangedPass,
    target: Option<PassTarget>,
) {
    let written = store
        .apply_pass(lease, changed, target.as_ref(), DEFAULT_DELETE_AT)
        .await;
    written.unwrap();
}

/// Applies a pass for `target` in a carry space. A pass for the carry space itself is ignored.
pub(crate) async fn add_pass(store: &Store, lease: &Lease, carry_space: u32, target: &PassTarget) {
    let number = (0..).find(|number| space(*number) == target.space.space);
    let changed = changed_pass(carry_space, number.unwrap(), 0);
    let is_valid = target.space.space != changed.carry_space;
    let target = is_valid.then_some(target);
    let written = store
        .apply_pass(lease, &changed, target, DEFAULT_DELETE_AT)
        .await;
    written.unwrap();
}

/// Applies the removal of a pass from a carry space, and releases its space as the sweep would.
pub(crate) async fn remove_pass(
    store: &Store,
    lease: &Lease,
    carry_space: u32,
    passed: u32,
    delete_at: u64,
) {
    let changed = changed_pass(carry_space, passed, 0);
    let written = store.apply_pass(lease, &changed, None, delete_at).await;
    written.unwrap();
    let release = [(space(passed), PassChange::Release)];
    store
        .change_passes(&changed.carry_space, &release, delete_at)
        .await
        .unwrap();
}

/// The sorted numbers of all hosted spaces.
pub(crate) async fn hosted_numbers(store: &Store) -> Vec<u32> {
    let hosted = store.hosted_spaces(None, usize::MAX).await.unwrap();
    let number = |id| (0..).find(|number| space(*number) == id).unwrap();
    let mut numbers: Vec<u32> = hosted.iter().map(|row| number(row.space)).collect();
    numbers.sort_unstable();
    numbers
}

/// Withholds a space of `bytes` for the quota.
pub(crate) fn withhold(bytes: u64) -> PassChange {
    PassChange::Withhold {
        bytes,
        ending: WITHHELD,
    }
}
