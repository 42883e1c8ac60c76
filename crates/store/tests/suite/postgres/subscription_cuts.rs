//! As `cuts`, for subscriptions and the requests about them.

use store::{RateLimit, Written};

use super::cuts::Cuts;
use crate::conformance::subscriptions::{at_revision, id, request, write};

#[tokio::test]
async fn a_subscription_cut_at_any_statement_is_written_with_its_request_or_not_at_all() {
    let asked = request(1, 0);
    for replaces in [None, Some(1)] {
        let mut cuts = Cuts::start().await;
        cuts.everywhere(
            async |store| {
                if let Some(revision) = replaces {
                    let before = at_revision(1, revision);
                    let asked = request(0, 0);
                    let written = write(store, &before, None, Some(&asked)).await;
                    assert_eq!(written.unwrap(), Written::Now);
                }
            },
            async |store, ()| {
                let next = at_revision(1, 2);
                // Once it landed, the same is answered as done before.
                let written = write(store, &next, replaces, Some(&asked)).await?;
                assert_ne!(written, Written::Changed);
                Ok(())
            },
            async |store, ()| {
                let found = store.subscription(&id(1)).await.unwrap();
                assert_eq!(found, Some(at_revision(1, 2)));
                assert!(store.has_accepted(&asked.key, 0).await.unwrap());
            },
        )
        .await;
    }
}

#[tokio::test]
async fn a_request_that_changes_nothing_cut_at_any_statement_is_remembered_or_not() {
    let asked = request(1, 0);
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |_| (),
        async |store, ()| store.accept_request(&asked).await,
        async |store, ()| assert!(store.has_accepted(&asked.key, 0).await.unwrap()),
    )
    .await;
}

#[tokio::test]
async fn a_documents_revision_cut_at_any_statement_is_noted_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| {
            let made = at_revision(1, 3);
            let written = write(store, &made, None, None).await;
            assert_eq!(written.unwrap(), Written::Now);
        },
        async |store, ()| store.mark_documented(&id(1), 3).await,
        async |store, ()| {
            let waiting = store.subscriptions_to_document(None, 9).await;
            assert_eq!(waiting.unwrap(), []);
        },
    )
    .await;
}

#[tokio::test]
async fn rate_limit_and_backlog_writes_are_atomic_when_cut() {
    let limit = RateLimit::per_day(1);
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |_| (),
        async |store, ()| store.charge_rate_limit(&[1; 32], limit, 0).await.map(drop),
        async |store, ()| {
            let wait = store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap();
            assert_eq!(wait.unwrap().as_secs(), 86_400);
        },
    )
    .await;
    cuts.everywhere(
        async |store| store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap(),
        async |store, _| store.prune_rate_limits(90_000).await.map(drop),
        async |store, _| assert_eq!(store.prune_rate_limits(90_000).await.unwrap(), 0),
    )
    .await;
    cuts.everywhere(
        async |_| (),
        async |store, ()| store.track_pass_backlog(Some(5)).await.map(drop),
        async |store, ()| assert_eq!(store.track_pass_backlog(Some(9)).await.unwrap(), Some(5)),
    )
    .await;
}
