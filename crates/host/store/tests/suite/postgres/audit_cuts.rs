//! Connection cuts (see `cuts`) during audit log writes.

use super::cuts::CutHarness;
use crate::conformance::audit::{call, outcome};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn audit_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |_| {},
            async |store, ()| store.begin_audit_entry(&call(1, 0)).await.map(drop),
            async |store, ()| {
                // The retry adds a second entry if the first response was lost.
                let entries = store.audit_entries(None, 9).await.unwrap();
                assert!((1..=2).contains(&entries.len()));
                assert!(entries.iter().all(|entry| entry.call == call(1, 0)));
            },
        )
        .await;

    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |store| store.begin_audit_entry(&call(1, 0)).await.unwrap(),
            async |store, &number| store.finish_audit_entry(number, &outcome(5, false)).await,
            async |store, _| {
                let entries = store.audit_entries(None, 9).await.unwrap();
                assert_eq!(entries[0].outcome, Some(outcome(5, false)));
            },
        )
        .await;
}
