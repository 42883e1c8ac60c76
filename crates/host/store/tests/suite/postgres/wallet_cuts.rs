//! Connection cuts (see `cuts`) during the writes of wallet records.

use billing::wallet::TransferState;
use store::{BackupState, WalletRecord};

use super::cuts::CutHarness;
use crate::conformance::wallet::{invoice, pending, receiver, transfer};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_wallet_record_changes_together_with_its_pending_backup() {
    let mut harness = CutHarness::start().await;
    let invoice = invoice(11, 100);
    harness
        .assert_atomic(
            async |_| {},
            async |store, ()| store.insert_wallet_record(&[invoice]).await.map(drop),
            async |store, ()| assert!(!pending(store, invoice).await.is_deletion),
        )
        .await;
    harness
        .assert_atomic(
            async |store| store.insert_wallet_record(&[invoice]).await.unwrap(),
            async |store, _| store.delete_invoices(&receiver(), 200, 9).await,
            async |store, _| assert!(pending(store, invoice).await.is_deletion),
        )
        .await;
    let unmatched = transfer(0, 5, TransferState::Unmatched);
    let dismissed = WalletRecord {
        revision: 1,
        content: transfer(0, 5, TransferState::Dismissed),
    };
    harness
        .assert_atomic(
            async |store| store.insert_wallet_record(&[unmatched]).await.unwrap(),
            async |store, _| {
                store
                    .write_wallet_record(&dismissed, Some(0), BackupState::NeedsBackup)
                    .await
                    .map(drop)
            },
            async |store, _| assert_eq!(pending(store, unmatched).await.revision, 1),
        )
        .await;
}
