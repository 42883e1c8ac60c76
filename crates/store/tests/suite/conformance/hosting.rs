//! Subscriptions that ask for spaces, by numbers.

use engine::rows::VersionRow;
use hosting::subscription::{Carry, Subscription};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{AskedSpace, ChangedPass, Lease, NewSpace, SubscriptionChange, Written};

use super::model::{did, version};
use super::subscriptions::id;
use super::{Database, lease_for, new_space, space};

/// When what isn't held any more may be deleted, where a test says nothing else.
pub(crate) const LATER: u64 = 5_000;

/// Has a subscription ask for a carry space, or for none, in place of what it asked for before.
pub(crate) async fn change(
    store: &dyn Database,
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
        asked: carry_space,
        delete_at,
        ..SubscriptionChange::new(&next, replaces)
    };
    let written = store.write_subscription(&change).await.unwrap();
    assert_eq!(written, Written::Now);
}

/// A subscription with another carry space, or none.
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

/// The account whose a carry space is: one has those with an even first byte, one the others.
pub(crate) fn account_of(carry_space: &ContentId) -> Did {
    did(carry_space.digest()[0].into())
}

/// Attaches a carry space to a subscription, in place of the one that it has.
pub(crate) async fn attach(
    store: &dyn Database,
    subscription: u32,
    carry_space: u32,
    delete_at: u64,
) {
    change(
        store,
        subscription,
        Some(&new_space(carry_space)),
        delete_at,
    )
    .await;
}

/// Attaches a carry space to a subscription that has none. Gives a lease to write it under.
pub(crate) async fn attached(store: &dyn Database, subscription: u32, carry_space: u32) -> Lease {
    attach(store, subscription, carry_space, LATER).await;
    lease_for(store, space(carry_space)).await
}

/// Takes its carry space from a subscription.
pub(crate) async fn detach(store: &dyn Database, subscription: u32, delete_at: u64) {
    change(store, subscription, None, delete_at).await;
}

/// The record key of the pass for a space.
pub(crate) fn key(passed: u32) -> String {
    format!("pass:{passed}")
}

/// A version of the pass for a space.
pub(crate) fn pass(passed: u32, number: u64) -> VersionRow {
    VersionRow {
        collection: "sys.pass".to_owned(),
        key: key(passed),
        ..version(number)
    }
}

/// What is noted of that version.
pub(crate) fn noted(carry_space: u32, passed: u32, number: u64) -> ChangedPass {
    ChangedPass {
        carry_space: space(carry_space),
        key: key(passed),
        version: version(number).id,
    }
}

/// What a pass asks for that there is room for.
pub(crate) fn asked(passed: u32) -> AskedSpace {
    AskedSpace {
        space: new_space(passed),
        waits: false,
    }
}

/// Reads a pass that was noted.
pub(crate) async fn read(
    store: &dyn Database,
    lease: &Lease,
    noted: &ChangedPass,
    asked: Option<AskedSpace>,
) {
    let written = store.write_pass(lease, noted, asked.as_ref(), LATER).await;
    written.unwrap();
}

/// Reads a pass in a carry space that asks for a space. None counts that is for the carry space.
pub(crate) async fn ask(store: &dyn Database, lease: &Lease, carry_space: u32, asked: &AskedSpace) {
    let number = (0..).find(|number| space(*number) == asked.space.space);
    let changed = noted(carry_space, number.unwrap(), 0);
    let counts = asked.space.space != changed.carry_space;
    let asked = counts.then_some(asked);
    let written = store.write_pass(lease, &changed, asked, LATER).await;
    written.unwrap();
}

/// Reads that a carry space has no pass for a space any more.
pub(crate) async fn ask_no_more(
    store: &dyn Database,
    lease: &Lease,
    carry_space: u32,
    passed: u32,
    delete_at: u64,
) {
    let changed = noted(carry_space, passed, 0);
    let written = store.write_pass(lease, &changed, None, delete_at).await;
    written.unwrap();
}

/// The numbers of the spaces held, in order.
pub(crate) async fn held(store: &dyn Database) -> Vec<u32> {
    let carried = store.carried(None, usize::MAX).await.unwrap();
    let number = |id| (0..).find(|number| space(*number) == id).unwrap();
    let mut held: Vec<u32> = carried.iter().map(|row| number(row.space)).collect();
    held.sort_unstable();
    held
}
