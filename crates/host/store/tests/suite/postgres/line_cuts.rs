//! Connection cuts (see `cuts`) during the free line's writes.

use minca_hosting::line::Stage;
use store::UserAction;

use super::cuts::CutHarness;
use crate::conformance::line::{events, line, status};
use crate::conformance::space;

#[tokio::test]
async fn line_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    let writers = events(1, UserAction::Write, &[1, 2]);
    harness
        .assert_atomic(
            async |_| {},
            async |store, ()| store.record_users(&writers, 9, 0).await,
            async |store, ()| assert_eq!(status(store, 1, 0).await.activity.writers, 2),
        )
        .await;

    let (stopped, forgotten) = (line(Stage::Stopped), line(Stage::Forgotten));
    harness
        .assert_atomic(
            async |store| {
                store.record_users(&writers, 9, 0).await.unwrap();
                store.write_line(&space(1), Some(&stopped)).await.unwrap();
            },
            async |store, ()| store.write_line(&space(1), Some(&forgotten)).await,
            async |store, ()| {
                let status = status(store, 1, 0).await;
                assert_eq!((status.line, status.activity.writers), (Some(forgotten), 0));
            },
        )
        .await;
}
