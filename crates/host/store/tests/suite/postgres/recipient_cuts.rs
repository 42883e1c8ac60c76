//! Connection cuts (see `cuts`) during writes of reminder recipients.

use store::{BackupFilter, BackupState, Enrollment};

use super::cuts::CutHarness;
use crate::conformance::recipients::{LIMITS, recipient};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn recipient_writes_are_atomic_when_cut() {
    let row = recipient(1);
    let mut harness = CutHarness::start().await;
    harness
        .assert_atomic(
            async |_| (),
            async |store, ()| {
                let added = store.add_recipient(&row, LIMITS).await?;
                assert_eq!(added, Enrollment::Listed(row.id));
                Ok(())
            },
            async |store, ()| {
                assert_eq!(store.recipient(&row.id).await.unwrap(), Some(row.clone()));
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                store
                    .restore_recipient(&row, BackupState::BackedUp)
                    .await
                    .unwrap()
            },
            async |store, ()| store.update_recipient(&row.id, 0, &[2]).await,
            async |store, ()| {
                let found = store.recipient(&row.id).await.unwrap().unwrap();
                assert_eq!((found.revision, found.sealed), (1, vec![2]));
            },
        )
        .await;

    harness
        .assert_atomic(
            async |store| {
                store
                    .restore_recipient(&row, BackupState::BackedUp)
                    .await
                    .unwrap()
            },
            async |store, ()| store.remove_recipients(&row.id).await.map(drop),
            async |store, ()| {
                assert_eq!(store.recipient(&row.id).await.unwrap(), None);
                assert!(
                    store
                        .pending_backups(None, 1, BackupFilter::All)
                        .await
                        .unwrap()[0]
                        .is_deletion
                );
            },
        )
        .await;
}
