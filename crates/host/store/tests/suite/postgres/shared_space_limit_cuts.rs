//! Connection cuts (see `cuts`) during the shared-space limit's writes.

use billing::shared_space_limit::Stage;
use store::UserAction;

use super::cuts::CutHarness;
use crate::conformance::shared_space_limit::{events, limit, status};
use crate::conformance::space;

#[tokio::test]
#[ignore = "needs Postgres"]
async fn limit_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    let writers = events(1, UserAction::Write, &[1, 2]);
    harness
        .assert_atomic(
            async |_| {},
            async |store, ()| store.record_users(&writers, 9, 0).await,
            async |store, ()| assert_eq!(status(store, 1, 0).await.activity.writers, 2),
        )
        .await;

    let stopped = limit(Stage::Stopped);
    let forgotten = limit(Stage::Forgotten);
    harness
        .assert_atomic(
            async |store| {
                store.record_users(&writers, 9, 0).await.unwrap();
                store
                    .write_shared_space_limit(&space(1), Some(&stopped))
                    .await
                    .unwrap();
            },
            async |store, ()| {
                store
                    .write_shared_space_limit(&space(1), Some(&forgotten))
                    .await
            },
            async |store, ()| {
                let status = status(store, 1, 0).await;
                assert_eq!(
                    (status.limit, status.activity.writers),
                    (Some(forgotten), 0)
                );
            },
        )
        .await;
}
