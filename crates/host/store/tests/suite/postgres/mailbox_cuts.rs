//! Connection cuts (see `cuts`) during the mailbox's writes.

use super::cuts::CutHarness;
use crate::conformance::hosting_helpers::attach_and_lease;
use crate::conformance::mailbox::{
    CAPACITY, NOW, apply_link, blobs, bytes, commit_link, link, mail, put,
};
use crate::conformance::space;

#[tokio::test]
#[ignore = "needs Postgres"]
async fn mailbox_writes_are_atomic_when_cut() {
    let mut harness = CutHarness::start().await;
    let mail = mail("a", "1", 1);
    harness
        .assert_atomic(
            async |_| {},
            async |store, ()| {
                store
                    .store_mail(&mail, CAPACITY, NOW)
                    .await
                    .map(Result::unwrap)
            },
            async |store, ()| {
                assert_eq!(blobs(store, "a", NOW).await, ["1"]);
                assert_eq!(bytes(store).await, 513);
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| put(store, "a", "1", 1).await.unwrap(),
            async |store, ()| store.purge_mail("a", None).await.map(drop),
            async |store, ()| {
                assert_eq!(blobs(store, "a", NOW).await, [""; 0]);
                assert_eq!(bytes(store).await, 0);
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                let lease = attach_and_lease(store, 1, 1).await;
                (commit_link(store, &lease, 7, 0).await, lease)
            },
            async |store, (changed, lease)| apply_link(store, lease, changed, Some(link(7))).await,
            async |store, _| {
                assert_eq!(blobs(store, "7", NOW).await, ["7"]);
                assert_eq!(store.changed_passes_in(&space(1), 9).await.unwrap(), []);
            },
        )
        .await;
}
