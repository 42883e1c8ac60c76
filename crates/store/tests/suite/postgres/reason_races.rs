//! Several processes that change at once who asks for which spaces. Each step is what it would be
//! alone, so whatever their order: in the end what is held follows from who asks.

use std::sync::Arc;

use futures::future::join_all;
use hosting::room::Fullness;
use hosting::subscription::Subscription;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use store::{AskedSpace, Lease, SpaceBatch, StoreError, SubscriptionChange, Suspended, Written};

use super::{migrated, opened, options};
use crate::conformance::hosting::{account_of, asked, noted, pass, with_carry_space};
use crate::conformance::model::{did, keeping};
use crate::conformance::own::{own_id, with_pass};
use crate::conformance::subscriptions::id;
use crate::conformance::{Database, lease_for, new_space, space};
use testkit::postgres_server::Server;

/// By their numbers. The first are attached as carry spaces too.
const SPACES: u32 = 6;
const CARRY_SPACES: u32 = 3;
const SUBSCRIPTIONS: u32 = 4;

/// One step, in whatever state it finds things.
async fn some_step(store: &dyn Database, lease: &Lease, seed: u64) -> Result<(), StoreError> {
    let random = &mut StdRng::seed_from_u64(seed);
    let (number, carry_space) = (
        random.random_range(0..SPACES),
        random.random_range(0..CARRY_SPACES),
    );
    let subscription = id(random.random_range(0..SUBSCRIPTIONS));
    let is_so = random.random_bool(0.5);
    match random.random_range(0..15) {
        0..=2 => {
            let there = store.subscription(&subscription).await?;
            let replaces = there.as_ref().map(|there| there.revision);
            let carry_space = is_so.then(|| new_space(carry_space));
            let there = there.unwrap_or_else(|| Subscription::new(subscription, 0));
            let next = Subscription {
                revision: there.revision + 1,
                ..with_carry_space(there, carry_space.as_ref())
            };
            let change = SubscriptionChange {
                asked: carry_space.as_ref(),
                ..SubscriptionChange::new(&next, replaces)
            };
            assert_ne!(store.write_subscription(&change).await?, Written::Before);
        }
        3 => {
            if let Some(there) = store.subscription(&subscription).await? {
                store
                    .forget_subscription(&subscription, there.revision, 0)
                    .await?;
            }
        }
        4..=6 if number != carry_space => {
            let asked = AskedSpace {
                waits: random.random_bool(0.2),
                ..asked(number)
            };
            let asked = is_so.then_some(&asked);
            store
                .write_pass(lease, &noted(carry_space, number, 0), asked, 0)
                .await?;
        }
        7 => {
            let some = [space(number)];
            let fullness = match is_so {
                true => Fullness::Full,
                false => Fullness::HasRoom,
            };
            store
                .write_room(&space(carry_space), &some, &some, fullness)
                .await?;
        }
        8 => {
            let whom = match random.random_bool(0.5) {
                true => Suspended::Account(did(number as usize)),
                false => Suspended::Space(space(number)),
            };
            store.suspend(&whom, is_so).await?;
        }
        9 => {
            if is_so {
                store.stop_carrying(lease, &space(number)).await?;
            } else if let Err(error) = store.carry(lease, &new_space(number)).await {
                assert!(matches!(error, StoreError::Deleting), "{error}");
            }
        }
        10 => {
            // Somebody else may have ended it meanwhile, or set aside what was there.
            for space in store.spaces_given_up(lease.shard, 0, 1).await? {
                unless_gone(store.begin_deleting_given_up(lease, &space, 0).await)?;
            }
            for space in store.spaces_to_delete(lease.shard, 1).await? {
                while unless_gone(store.delete_some(lease, &space).await)? == Some(false) {}
                unless_gone(store.end_deleting(lease, &space).await)?;
            }
        }
        11 => {
            unless_gone(store.set_aside(lease, &space(number)).await)?;
        }
        12 | 13 => {
            let id = own_id(number);
            let there = store.subscription(&id).await?;
            let replaces = there.as_ref().map(|there| there.revision);
            let there = there.unwrap_or_else(|| Subscription::new(id, 0));
            let next = Subscription {
                revision: there.revision + 1,
                ..with_pass(there, is_so)
            };
            let own = new_space(number);
            let change = SubscriptionChange {
                asked: is_so.then_some(&own),
                ..SubscriptionChange::new(&next, replaces)
            };
            assert_ne!(store.write_subscription(&change).await?, Written::Before);
        }
        _ => {
            // A group commit locks several spaces, and notes passes in some.
            let batches: Vec<SpaceBatch> = (0..SPACES)
                .map(|number| SpaceBatch {
                    space: space(number),
                    batch: Arc::new(keeping(vec![pass(number, seed << 8 | u64::from(number))])),
                })
                .collect();
            store.commit(lease, &batches).await?;
        }
    }
    Ok(())
}

/// What came of a step about a space that may be gone by now.
fn unless_gone<T>(answer: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match answer {
        Err(StoreError::NotHeld) => Ok(None),
        other => other.map(Some),
    }
}

/// Whether each space is held exactly if somebody asks for it who isn't suspended.
async fn check(store: &dyn Database, lease: &Lease) {
    let deleting = store.spaces_to_delete(lease.shard, 99).await.unwrap();
    for number in 0..SPACES {
        let Some(why) = store.why_held(&space(number)).await.unwrap() else {
            continue;
        };
        let mut counts = why.by_operator;
        for (reason, waits) in &why.asked {
            let asks = store::subscription_of(reason, &space(number)).unwrap();
            let asks = store.subscription(&asks).await.unwrap().unwrap();
            let Some(carry) = asks.carry else {
                // It pays for itself.
                counts = true;
                continue;
            };
            let account = Suspended::Account(account_of(&carry.space));
            counts |= !waits && !store.is_suspended(&account).await.unwrap();
        }
        let may_be = !why.is_suspended && !deleting.contains(&space(number));
        assert_eq!(why.is_held, counts && may_be, "space {number}: {why:?}");
        let is_asked_for = why.asked.iter().any(|(_, waits)| !waits);
        assert!(
            why.delete_at.is_none() || !is_asked_for,
            "space {number}: {why:?}"
        );
    }
    for number in 0..CARRY_SPACES {
        let of = store.subscriptions_of(&space(number)).await.unwrap();
        let why = store.why_held(&space(number)).await.unwrap();
        let asked = why.map(|why| why.asked).unwrap_or_default();
        let own = asked
            .iter()
            .filter(|(reason, _)| matches!(reason, hosting::reasons::Reason::CarrySpace(_)));
        assert_eq!(own.count(), of.len(), "carry space {number}");
    }
}

#[tokio::test]
async fn whatever_is_changed_at_once_leaves_held_what_somebody_asks_for() {
    let server = Server::start();
    let stores = [migrated(&server, 1).await, opened(&options(&server)).await];
    let lease = lease_for(&*stores[0], space(0)).await;
    for round in 0..200 {
        let steps = (0..8).map(|step| {
            let store = &stores[step % 2];
            some_step(&**store, &lease, round * 8 + step as u64)
        });
        for answer in join_all(steps).await {
            answer.unwrap();
        }
        check(&*stores[0], &lease).await;
    }
}
