//! The operations with which a restore handles a page of host records.

use billing::closing::{Closing, ClosingError};
use billing::time::Clocks;
use minca_record::content_id::ContentId;
use store::{
    BackupKind, BackupState, Decision, DecisionContent, DeletionPermit, RecordKey, RecordKind,
    RecordRow, RecordState, Remains, SignUps, Store, SuspensionTarget, WalletRecord,
};

use super::hosting_helpers::{account_of, attach};
use super::ledger::pay;
use super::recipients::recipient;
use super::subscriptions::id;
use super::{audit, space, wallet};

/// Reads the state of the record `key` in a page that also has ids without a record.
async fn state(store: &Store, key: &RecordKey) -> RecordState {
    let unknown = [ContentId::of(b"unknown").to_string(), u64::MAX.to_string()];
    let ids = [unknown[0].clone(), key.id.clone(), unknown[1].clone()];
    let mut states = store.record_states(key.kind, &ids).await.unwrap();
    let found = states.remove(1);
    assert_eq!(states, [RecordState::default(), RecordState::default()]);
    assert_eq!(found.pending, store.pending_backup(key).await.unwrap());
    found
}

pub(crate) async fn a_page_has_the_row_tombstone_and_pending_backup_of_each_record(store: &Store) {
    let entry = pay(store, 1, "card:1", 500, 1).await.unwrap().remove(0);
    let subscription = store.subscription(&id(1)).await.unwrap().unwrap();
    let content = DecisionContent::SignUps(SignUps {
        per_day: Some(1),
        is_closed: false,
    });
    store.decide(&content, "ann", 7).await.unwrap();
    let decision = store.decision(&content.key().id()).await.unwrap().unwrap();
    let number = store.begin_audit_entry(&audit::call(1, 9)).await.unwrap();
    let call = store.audit_entry(number).await.unwrap().unwrap();
    let address = recipient(1);
    let restored = store.restore_recipient(&address, BackupState::BackedUp);
    restored.await.unwrap();
    let invoice = WalletRecord {
        revision: 3,
        content: wallet::invoice(5, 1),
    };
    let written = store.write_wallet_record(&invoice, None, BackupState::NeedsBackup);
    written.await.unwrap();

    let decision_key = RecordKey::decision(&content.key());
    for (key, row) in [
        (
            RecordKey::ledger_entry(&id(1), &entry.key),
            RecordRow::LedgerEntry(entry),
        ),
        (
            RecordKey::subscription(&id(1)),
            RecordRow::Subscription(Box::new(subscription)),
        ),
        (decision_key.clone(), RecordRow::Decision(decision)),
        (
            RecordKey::new(RecordKind::AuditEntry, number),
            RecordRow::AuditEntry(call),
        ),
        (
            RecordKey::recipient(&address.id),
            RecordRow::Recipient(address),
        ),
        (
            RecordKey::wallet(&invoice.content.key().id()),
            RecordRow::Wallet(invoice),
        ),
    ] {
        assert_eq!(state(store, &key).await.row, Some(row));
    }

    store.withdraw(&content).await.unwrap();
    assert!(state(store, &decision_key).await.pending.is_some());
    let deleted = store.mark_backed_up(&decision_key, 7, BackupKind::Deletion);
    deleted.await.unwrap();
    let expected = RecordState {
        deleted_at_revision: Some(7),
        ..RecordState::default()
    };
    assert_eq!(state(store, &decision_key).await, expected);

    assert!(!store.is_any_ledger_empty(&[id(1)]).await.unwrap());
    assert!(store.is_any_ledger_empty(&[id(1), id(2)]).await.unwrap());
}

pub(crate) async fn decisions_are_applied_to_a_page_of_restored_subscriptions(store: &Store) {
    let mut backups = Vec::new();
    for number in 0..=3 {
        pay(store, number, "card:1", 500, 1).await.unwrap();
        attach(store, number, number, 0).await;
        let mut backup = store.subscription(&id(number)).await.unwrap().unwrap();
        let deleted =
            store.delete_subscription(DeletionPermit::FOR_TESTS, &backup.id, backup.revision, 0);
        assert!(deleted.await.unwrap());
        backup.revision += 1;
        backup.lifecycle.is_admitted = number == 2;
        backups.push((backup, None));
    }
    for target in [
        SuspensionTarget::Account(account_of(&space(0))),
        SuspensionTarget::Space(space(1_001)),
    ] {
        store.set_suspended(&target, true).await.unwrap();
    }
    assert_eq!(store.restore_subscriptions(&backups).await.unwrap(), 4);

    let before = store.subscriptions(None, 9).await.unwrap();
    store.apply_decisions(&before).await.unwrap();
    for (number, (backup, _)) in (0..).zip(backups) {
        let row = store.subscription(&backup.id).await.unwrap().unwrap();
        assert_eq!(row.lifecycle.is_suspended, number < 2);
        assert!(!row.lifecycle.is_admitted);
        assert_eq!(row.revision > backup.revision, number < 3);
    }
}

pub(crate) async fn each_unknown_kind_of_decision_is_named_once(store: &Store) {
    let close = |sign_ups: &mut SignUps| sign_ups.is_closed = true;
    store.change_sign_ups(close, "ann", 7).await.unwrap();
    assert!(store.unknown_decision_kinds().await.unwrap().is_empty());

    for (kind, name, tag) in [
        (99, "a", "discount"),
        (99, "b", "discount"),
        (98, "", "holiday"),
    ] {
        let document = format!(
            r#"{{"revision":1,"by":"","at":1,"key":{{"kind":{kind},"name":"{name}"}},"content":{{"{tag}":5}}}}"#
        );
        let decision = Decision::decode(document.as_bytes()).unwrap();
        store.restore_decision(&decision, 0).await.unwrap();
        let found = store.decision(&decision.content.key().id()).await;
        assert_eq!(found.unwrap(), Some(decision));
    }
    let kinds = store.unknown_decision_kinds().await.unwrap();
    assert_eq!(kinds, ["holiday", "discount"]);
}

pub(crate) async fn a_closing_changes_atomically_and_its_remains_are_summed(store: &Store) {
    let date = 40 * 86_400;
    assert_eq!(store.remains_after(date).await.unwrap(), Remains::default());
    for (date, expected) in [(date, Ok(())), (date - 1, Err(ClosingError::Earlier))] {
        let announce = |closing: &mut Closing| closing.announce(date, Clocks::at(7));
        let result = store.change_closing(announce, "ann", 7).await;
        assert_eq!(result.unwrap(), expected);
    }
    assert_eq!(store.closing().await.unwrap().date(), Some(date));

    attach(store, 1, 1, 0).await;
    attach(store, 2, 2, 0).await;
    let mut subscription = store.subscription(&id(1)).await.unwrap().unwrap();
    let replaces = Some(subscription.revision);
    subscription.extend_paid_until(u64::from(u32::MAX) + 1);
    subscription.lifecycle.retention.keep_until(date);
    let change = store::SubscriptionChange::new(&subscription, replaces);
    store.write_subscription(&change).await.unwrap();
    let expected = Remains {
        subscriptions: 2,
        monthly_payments: 0,
        later_grants: 1,
        kept_until: subscription.lifecycle.retention.kept_until(),
    };
    assert_eq!(
        store.remains_after(u32::MAX.into()).await.unwrap(),
        expected
    );
}
