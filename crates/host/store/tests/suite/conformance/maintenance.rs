//! The leader's fence, the pass backlog and shared rate limits.

use std::assert_matches;
use std::time::Duration;

use store::{
    BACKSTOP_PROGRESS, BackupKind, BackupState, Deletion, DeletionPermit, LeaderLease, RateLimit,
    Shard, Store, StoreError, SubscriptionChange, are_references_known, check_clock,
};

use super::hosting_helpers::{apply_pass, attach_and_lease, changed_pass, pass_version};
use super::ledger::TERMS;
use super::model::{commit, insert_batch};
use super::recipients::{LIMITS, recipient};
use super::subscriptions::{at_revision, id};
use super::{AN_HOUR, holder, space};

const NOW: u64 = 1_800_000_000;

pub(crate) async fn every_write_of_a_stale_leader_is_fenced(store: &Store) {
    let acquire = async || {
        let leases = store
            .acquire_leases(holder(1), &[Shard::LEADER], AN_HOUR)
            .await;
        LeaderLease::new(leases.unwrap()[0]).unwrap()
    };
    let stale = acquire().await;
    let mailed = recipient(1);
    store.add_recipient(&mailed, LIMITS).await.unwrap();
    let claim = store.fenced(stale).claim_recipient(&mailed.id, 0, 60).await;
    store.release_leases(&[*stale.lease()]).await.unwrap();
    let current = acquire().await;

    // A mail that left during the term is recorded after it.
    claim.unwrap().unwrap().record(&[7]).await.unwrap();
    let recorded = store.recipient(&mailed.id).await.unwrap();
    assert_eq!(recorded.unwrap().sealed, [7]);

    let subscription = at_revision(1, 1);
    for lease in [stale, current] {
        let leader = store.fenced(lease);
        let results = [
            leader
                .write_subscription(&SubscriptionChange::new(&subscription, None))
                .await
                .map(drop),
            leader
                .mark_backed_up(
                    &store::RecordKey::subscription(&id(1)),
                    1,
                    BackupKind::Revision,
                )
                .await,
            leader
                .delete_subscription(DeletionPermit::FOR_TESTS, &id(2), 1, NOW)
                .await
                .map(drop),
            leader
                .mark_backed_up(
                    &store::RecordKey::subscription(&id(2)),
                    1,
                    BackupKind::Deletion,
                )
                .await,
            leader.admit_passes(&space(1), &[]).await,
            leader.change_passes(&space(1), &[], NOW).await,
            leader
                .request_all_reviews("", None, None, 1)
                .await
                .map(drop),
            leader.record_usage(&id(1), 1, None, None, NOW).await,
            leader.prune_reviews(NOW).await,
            leader
                .append_to_ledger(&id(3), TERMS, &[], NOW)
                .await
                .map(drop),
            leader
                .merge_into_ledger(&id(3), &[], BackupState::BackedUp)
                .await
                .map(drop),
            leader
                .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, NOW, 1)
                .await
                .map(drop),
            leader.track_pass_backlog(Some(NOW)).await.map(drop),
            leader.prune_rate_limits(NOW).await.map(drop),
            leader.prune_payer_usage().await,
            leader.set_host_property("name", Some("value")).await,
            leader.claim_recipient(&mailed.id, 1, 60).await.map(drop),
            leader.remove_recipients(&mailed.id).await.map(drop),
            leader
                .charge_rate_limit(&[1; 32], RateLimit::per_hour(3), NOW)
                .await
                .map(drop),
            leader.deregister(holder(2)).await,
            leader.check_leader(&current).await,
        ];
        for result in results {
            if lease == stale {
                assert_matches!(result, Err(StoreError::Fenced))
            } else {
                result.unwrap()
            }
        }
        assert_eq!(
            store.subscription(&id(1)).await.unwrap().is_some(),
            lease == current
        );
    }
}

pub(crate) async fn pending_passes_delay_deletions_for_an_hour(store: &Store) {
    let are_known = async |now| are_references_known(store, now).await.unwrap();
    let lease = attach_and_lease(store, 1, 2).await;
    for (number, now) in [(7, NOW), (8, NOW + 10_000)] {
        assert!(are_known(now).await);
        commit(
            store,
            &lease,
            space(2),
            insert_batch(vec![pass_version(number, number.into())]),
        )
        .await;
        assert!(!are_known(2 * now).await, "a clock that is ahead");
        assert!(!are_known(now).await);
        assert!(!are_known(now + 3_599).await);
        assert!(are_known(now + 3_600).await);
        apply_pass(store, &lease, &changed_pass(2, number, number.into()), None).await;
    }
}

pub(crate) async fn each_deletion_waits_for_what_it_depends_on(store: &Store) {
    let lease = attach_and_lease(store, 1, 2).await;
    // Whether the sweep, expiry, an erasure and garbage collection may run.
    let allowed = async |skew: u64| {
        let now = store.database_clock().await.unwrap();
        let clock = check_clock(store, now + skew).await.unwrap();
        let mut allowed = Vec::new();
        for deletion in [
            Deletion::Sweep(clock),
            Deletion::Expiry(clock),
            Deletion::Erasure,
            Deletion::Garbage(lease.shard),
        ] {
            allowed.push(store.permit(deletion).await.unwrap().is_ok());
        }
        allowed
    };
    assert_eq!(allowed(0).await, [true; 4]);
    assert_eq!(allowed(3_600).await, [false, false, true, true]);

    store.reset_reviews().await.unwrap();
    assert_eq!(allowed(0).await, [false, false, false, true]);
    store.finish_restoring().await.unwrap();

    store
        .set_host_property(BACKSTOP_PROGRESS, Some(""))
        .await
        .unwrap();
    assert_eq!(allowed(0).await, [false, false, false, true]);
    store
        .set_host_property(BACKSTOP_PROGRESS, None)
        .await
        .unwrap();
    assert_eq!(allowed(0).await, [true; 4]);

    store.schedule_restore(&lease, &space(2)).await.unwrap();
    assert_eq!(allowed(0).await, [false, false, true, false]);
}

pub(crate) async fn a_rate_limit_is_atomic_refills_and_expires(store: &Store) {
    let charge = async |key, now| {
        store
            .charge_rate_limit(&[key; 32], RateLimit::per_hour(3), now)
            .await
            .unwrap()
    };
    // A clock that was ahead must not lock a key out.
    for key in [1, 2] {
        assert_eq!(charge(key, 2 * NOW).await, None);
    }
    for (now, allowed) in [(NOW, 3), (NOW + 1_200, 1), (NOW + 90_000, 3)] {
        let waits = futures::future::join_all((0..12).map(|_| charge(1, now))).await;
        let waits: Vec<_> = waits.into_iter().flatten().collect();
        assert_eq!(waits, vec![Duration::from_secs(1_200); 12 - allowed]);
    }
    for (now, pruned) in [(NOW + 90_000, 1), (NOW + 93_599, 0), (NOW + 93_601, 1)] {
        assert_eq!(store.prune_rate_limits(now).await.unwrap(), pruned);
    }
}
