//! A takeover and a commit that has passed the fence before it.

use std::sync::Arc;
use std::time::Duration;

use store::{StoreError, TakeLease};

use super::{Meddler, batch_for, fresh, opened, options};
use crate::conformance::cluster::acquire;
use crate::conformance::model::{Model, commit, keeping, version};
use crate::conformance::{AN_HOUR, carry, holder, lease_by};

/// Ends a lease's time, though not its term.
pub(crate) async fn let_run_out(meddler: &mut Meddler) {
    meddler
        .run("UPDATE leases SET runs_out = clock_timestamp()")
        .await;
}

#[tokio::test]
async fn a_commit_in_flight_at_release_lands_before_the_next_term_or_never() {
    let fresh = fresh().await;
    let (held, old) = carry(&*fresh.store, 1).await;
    let mut meddler = Meddler::at(&fresh.server).await;
    let successor = opened(&options(&fresh.server)).await;

    meddler.hold_up_commits().await;
    let committing = tokio::spawn({
        let store = Arc::clone(&fresh.store);
        async move {
            let batches = batch_for(held, keeping(vec![version(1)]));
            store.commit(&old, &batches).await
        }
    });
    meddler.wait_for_a_held_commit().await;
    fresh.store.release_leases(&[old]).await.unwrap();
    assert_eq!(acquire(&*successor, 2, &[old.shard]).await, []);

    meddler.let_commits_go().await;
    let mut model = Model::default();
    // On a slow machine the commit was old enough to be terminated.
    if committing.await.unwrap().is_ok() {
        model.apply(&keeping(vec![version(1)]));
    }
    let new = lease_by(&*successor, held, holder(2)).await;
    assert_eq!(new.term, old.term + 1);
    model.check(&*successor, held).await;

    let late = batch_for(held, keeping(vec![version(2)]));
    let refused = fresh.store.commit(&old, &late).await;
    assert!(matches!(refused, Err(StoreError::Fenced)), "{refused:?}");
    let batch = keeping(vec![version(3)]);
    model.apply(&batch);
    commit(&*successor, &new, held, batch).await;
    model.check(&*successor, held).await;
}

#[tokio::test]
async fn a_commit_that_starts_during_a_takeover_is_fenced() {
    let fresh = fresh().await;
    let (held, old) = carry(&*fresh.store, 1).await;
    let mut meddler = Meddler::at(&fresh.server).await;
    let_run_out(&mut meddler).await;

    // The commit queues behind a takeover that has the lock but has not committed.
    meddler
        .run(
            "BEGIN; SELECT pg_advisory_xact_lock(x'73687264'::int, 0);
            UPDATE leases SET term = term + 1",
        )
        .await;
    let batches = batch_for(held, keeping(vec![version(1)]));
    let (refused, ()) = tokio::join!(fresh.store.commit(&old, &batches), async {
        meddler
            .wait_until("SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)")
            .await;
        meddler.run("COMMIT").await;
    });
    assert!(matches!(refused, Err(StoreError::Fenced)), "{refused:?}");

    // An earlier transaction blocks the takeover, which still revokes the lease.
    let old = lease_by(&*fresh.store, held, holder(1)).await;
    let_run_out(&mut meddler).await;
    meddler
        .run("BEGIN; SELECT pg_advisory_xact_lock_shared(x'73687264'::int, 0)")
        .await;
    assert_eq!(acquire(&*fresh.store, 2, &[old.shard]).await, []);
    let refused = fresh.store.commit(&old, &batches).await;
    assert!(matches!(refused, Err(StoreError::Fenced)), "{refused:?}");
    Model::default().check(&*fresh.store, held).await;
}

#[tokio::test]
async fn asking_for_a_lease_that_another_has_keeps_nobody_from_writing() {
    let fresh = fresh().await;
    let (_, lease) = carry(&*fresh.store, 1).await;
    let mut passed = Meddler::at(&fresh.server).await;
    passed
        .run("BEGIN; SELECT pg_advisory_xact_lock_shared(x'73687264'::int, 0)")
        .await;
    let asked = fresh
        .store
        .take_lease(lease.shard, holder(2), AN_HOUR)
        .await
        .unwrap();
    let TakeLease::HeldByOther { runs_out_in } = asked else {
        panic!("expected another's lease, got {asked:?}");
    };
    assert!(runs_out_in > Duration::ZERO && runs_out_in <= AN_HOUR);
    passed.run("ROLLBACK").await;
}

#[tokio::test]
async fn a_lease_renewed_in_the_future_is_taken_over_and_late_listings_are_redone() {
    let fresh = fresh().await;
    let store = &fresh.store;
    let (space, old) = carry(&**store, 1).await;
    let mut meddler = Meddler::at(&fresh.server).await;
    meddler
        .run("UPDATE leases SET renewed = renewed + '400 days', runs_out = runs_out + '400 days'")
        .await;
    let taken = store.take_lease(old.shard, holder(2), AN_HOUR).await;
    let TakeLease::Taken(new) = taken.unwrap() else {
        panic!("the lease outlived the clock correction");
    };
    let third = store.take_lease(old.shard, holder(3), AN_HOUR).await;
    assert!(matches!(third, Ok(TakeLease::HeldByOther { .. })));

    let pending = async || store.spaces_to_list(new.shard, 9).await.unwrap();
    let revision = pending().await[0].row.revision;
    store.mark_listed(&new, &space, revision).await.unwrap();
    assert!(pending().await.is_empty());
    let late = store.mark_listed(&old, &space, revision - 1).await;
    assert!(matches!(late, Err(StoreError::Fenced)));
    assert_eq!(pending().await.len(), 1);
}
