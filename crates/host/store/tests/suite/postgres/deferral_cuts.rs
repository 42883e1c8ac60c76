//! A connection that is cut while a space is deferred, or while its metadata is merged.

use store::DeferredPart;

use super::cuts::CutHarness;
use crate::conformance::deferrals::{backup, defer_metadata, failed};
use crate::conformance::{host_space, space};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_space_is_deferred_and_merged_together_with_its_row() {
    let mut harness = CutHarness::start().await;
    let space = space(1);
    let object = failed("document");
    harness
        .assert_atomic(
            async |store| host_space(store, 1).await.1,
            async |store, lease| {
                let part = DeferredPart::Metadata;
                store.defer_space(lease, &space, part, &object).await
            },
            async |store, _| assert!(store.needs_restore(&space).await.unwrap()),
        )
        .await;
    harness
        .assert_atomic(
            async |store| {
                let (_, lease) = host_space(store, 1).await;
                defer_metadata(store, &lease).await;
                lease
            },
            async |store, lease| {
                let newer = Some(backup(u32::MAX.into()));
                store.merge_deferred_metadata(lease, &space, newer).await
            },
            async |store, _| {
                let size = store.load_size(&space).await.unwrap().unwrap();
                let policy = store.read_policy(&space).await.unwrap().unwrap();
                assert!(!size.is_deferred);
                assert_eq!(policy.read_key, backup(0).space.read_key);
            },
        )
        .await;
}
