//! Connection cuts (see `cuts`) during subscription, ledger, request and rate limit writes.

use store::{BackupFilter, BackupKind, RateLimit, WriteOutcome};

use super::cuts::CutHarness;
use crate::conformance::ledger::{balance, pay};
use crate::conformance::subscriptions::{at_revision, id, request, write};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn writing_a_subscription_and_its_request_is_atomic_when_cut() {
    let accepted = request(1, 0);
    for replaces in [None, Some(1)] {
        let mut harness = CutHarness::start().await;
        harness
            .assert_atomic(
                async |store| {
                    if let Some(revision) = replaces {
                        let before = at_revision(1, revision);
                        let accepted = request(0, 0);
                        let written = write(store, &before, None, Some(&accepted)).await;
                        assert_eq!(written.unwrap(), WriteOutcome::Written);
                    }
                },
                async |store, ()| {
                    let next = at_revision(1, 2);
                    // If the first attempt committed, the retry is reported as a replay.
                    let written = write(store, &next, replaces, Some(&accepted)).await?;
                    assert_ne!(written, WriteOutcome::Conflict);
                    Ok(())
                },
                async |store, ()| {
                    let found = store.subscription(&id(1)).await.unwrap();
                    assert_eq!(found, Some(at_revision(1, 2)));
                    assert!(store.has_accepted(&accepted.key, 0).await.unwrap());
                },
            )
            .await;
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn accepting_a_request_is_atomic_when_cut() {
    let accepted = request(1, 0);
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| store.accept_request(&accepted).await,
            async |store, ()| assert!(store.has_accepted(&accepted.key, 0).await.unwrap()),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn marking_a_subscription_backed_up_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| {
                let subscription = at_revision(1, 3);
                let written = write(store, &subscription, None, None).await;
                assert_eq!(written.unwrap(), WriteOutcome::Written);
            },
            async |store, ()| {
                store
                    .mark_backed_up(
                        &store::RecordKey::subscription(&id(1)),
                        3,
                        BackupKind::Revision,
                    )
                    .await
            },
            async |store, ()| {
                let pending = store
                    .pending_backups(None, 9, BackupFilter::WithoutDeletions)
                    .await;
                assert_eq!(pending.unwrap(), []);
            },
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn rate_limit_and_backlog_writes_are_atomic_when_cut() {
    let limit = RateLimit::per_day(1);
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| store.charge_rate_limit(&[1; 32], limit, 0).await.map(drop),
            async |store, ()| {
                let wait = store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap();
                assert_eq!(wait.unwrap().as_secs(), 86_400);
            },
        )
        .await;
    harness
        .assert_atomic(
            async |store| store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap(),
            async |store, _| store.prune_rate_limits(90_000).await.map(drop),
            async |store, _| assert_eq!(store.prune_rate_limits(90_000).await.unwrap(), 0),
        )
        .await;
    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| store.track_pass_backlog(Some(5)).await.map(drop),
            async |store, ()| assert_eq!(store.track_pass_backlog(Some(9)).await.unwrap(), Some(5)),
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_payment_is_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| pay(store, 1, "card:1", 500, 1).await.map(drop),
            async |store, ()| assert_eq!(balance(store, 1, 1).await, 500),
        )
        .await;
}
