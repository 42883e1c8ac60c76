//! The invoices and transfers of wallet payments.

use billing::wallet::{Invoice, Payee, TokenTransfer, TransferState};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Hash, Receiver};
use minca_record::content_id::ContentId;
use store::{
    BackupState, PendingBackup, RecordKey, Store, WalletCategory, WalletContent, WalletRecord,
};
use testkit::evm_node::{CHAIN_ID, OPERATOR, PAYER};

pub(crate) fn receiver() -> Receiver {
    Receiver {
        chain_id: CHAIN_ID,
        token: PAYER.parse().unwrap(),
        address: OPERATOR.parse().unwrap(),
    }
}

fn payee() -> Payee {
    Payee {
        subscription: SubscriptionId::Space(ContentId::of(b"a space")),
        offer: None,
    }
}

pub(crate) fn invoice(micros: i64, created_at: u64) -> WalletContent {
    WalletContent::Invoice(Invoice {
        receiver: receiver(),
        payee: payee(),
        requested: Money::ZERO,
        amount: Money::from_micros(micros),
        created_at,
    })
}

pub(crate) fn transfer(log_index: u64, micros: i64, state: TransferState) -> WalletContent {
    let transfer = TokenTransfer {
        receiver: receiver(),
        transaction: Hash([1; 32]),
        log_index,
        block: Hash([2; 32]),
        block_time: 100,
        amount: Money::from_micros(micros),
    };
    WalletContent::Transfer(transfer, state)
}

pub(crate) async fn pending(store: &Store, content: WalletContent) -> PendingBackup {
    let key = RecordKey::wallet(&content.key().id());
    store.pending_backup(&key).await.unwrap().unwrap()
}

pub(crate) async fn an_amount_has_one_invoice_until_that_is_deleted(store: &Store) {
    let insert = async |time| {
        store
            .insert_wallet_record(&[invoice(11, time), invoice(12, time + 100)])
            .await
            .unwrap()
    };
    let inserted = futures::future::join_all([100; 4].map(&insert)).await;
    assert_eq!(inserted.iter().flatten().count(), 2);
    let id = payee().subscription;
    let recent = store.invoices_of(&id, Money::ZERO, 101, 9).await.unwrap();
    assert_eq!(
        recent,
        [WalletRecord {
            revision: 0,
            content: invoice(12, 200)
        }]
    );
    assert_eq!(
        store
            .invoiced_subscriptions(&receiver(), 100)
            .await
            .unwrap(),
        [id]
    );
    assert_eq!(
        store
            .invoiced_subscriptions(&receiver(), 201)
            .await
            .unwrap(),
        []
    );

    for (micros, payers) in [(11, 1), (6, 1), (5, 0), (23, 1), (24, 0)] {
        let (transfer, _) = transfer(0, micros, TransferState::Unmatched)
            .as_transfer()
            .unwrap();
        assert_eq!(
            store.close_invoices(&transfer, 9).await.unwrap().len(),
            payers
        );
    }

    store.delete_invoices(&receiver(), 200, 9).await.unwrap();
    assert!(pending(store, invoice(11, 100)).await.is_deletion);
    assert_eq!(
        store.oldest_invoice_time(&receiver()).await.unwrap(),
        Some(200)
    );
    let reused = WalletRecord {
        revision: 1,
        content: invoice(11, 300),
    };
    assert_eq!(insert(300).await, Some(reused));
    assert!(!pending(store, reused.content).await.is_deletion);
}

pub(crate) async fn transfers_change_by_revision_and_are_listed_by_amount(store: &Store) {
    for (log_index, micros) in (0..).zip([5, i64::MAX, 5, 7]) {
        let content = transfer(log_index, micros, TransferState::Unmatched);
        store
            .insert_wallet_record(&[content])
            .await
            .unwrap()
            .unwrap();
    }
    let mut amounts = Vec::new();
    let mut last = None;
    while let Some(record) = store
        .wallet_records(WalletCategory::Unmatched, last.as_ref(), 1)
        .await
        .unwrap()
        .pop()
    {
        amounts.push(record.content.as_transfer().unwrap().0.amount.micros());
        last = Some(record);
    }
    assert_eq!(amounts, [i64::MAX, 7, 5, 5]);

    let assigned = WalletRecord {
        revision: 1,
        content: transfer(3, 7, TransferState::Assigned(payee())),
    };
    for (replaces, is_written) in [(None, false), (Some(0), true), (Some(0), false)] {
        let written = store
            .write_wallet_record(&assigned, replaces, BackupState::NeedsBackup)
            .await;
        assert_eq!(written.unwrap(), is_written);
    }
    assert_eq!(pending(store, assigned.content).await.revision, 1);
    assert_eq!(
        store
            .count_unmatched_transfers(Money::from_micros(6))
            .await
            .unwrap(),
        1
    );
    assert!(
        store
            .transfers_in(&Hash([1; 32]))
            .await
            .unwrap()
            .contains(&assigned)
    );
}
