//! The addresses that receive reminders.

use std::assert_matches;

use futures::future::join_all;
use minca_record::content_id::ContentId;
use store::{BackupKind, BackupState, Enrollment, RecipientLimits, RecipientRow, RecordKey, Store};

use super::subscriptions::{at_revision, id, write};

pub(crate) const LIMITS: RecipientLimits = RecipientLimits {
    total: 3,
    per_source: 2,
};

pub(crate) fn recipient(number: u8) -> RecipientRow {
    RecipientRow {
        id: ContentId::from_digest([number; 32]),
        unsubscribe_key: ContentId::of(&[number]),
        address_key: ContentId::of(b"an address"),
        subscription: id(1),
        source: "first".into(),
        revision: 0,
        sealed: vec![number],
    }
}

pub(crate) async fn concurrent_recipients_respect_the_limits(store: &Store) {
    let add = async |row: RecipientRow| store.add_recipient(&row, LIMITS).await.unwrap();
    for (numbers, source, expected) in [(1..9, "first", 2), (11..19, "second", 1)] {
        let rows = numbers.map(|number| RecipientRow {
            source: source.into(),
            ..recipient(number)
        });
        let mut outcomes = join_all(rows.map(&add)).await;
        outcomes.retain(|outcome| *outcome != Enrollment::Full);
        assert_eq!(outcomes.len(), expected);
    }
    let other = RecipientRow {
        subscription: id(2),
        ..recipient(30)
    };
    assert_eq!(add(other.clone()).await, Enrollment::Listed(other.id));

    let subscription = at_revision(1, 1);
    write(store, &subscription, None, None).await.unwrap();
    let page = store.recipients(None, 3).await.unwrap();
    assert!(
        page.iter()
            .all(|listed| listed.subscription.as_ref() == Some(&subscription))
    );
    let rest = store.recipients(Some(&page[2].row.id), 3).await.unwrap();
    assert_matches!(&rest[..], [only] if only.row == other && only.subscription.is_none());
    let same_address = RecipientRow {
        id: recipient(40).id,
        ..page[0].row.clone()
    };
    assert_eq!(add(same_address).await, Enrollment::Listed(page[0].row.id));
}

pub(crate) async fn a_recipient_is_claimed_updated_restored_and_removed(store: &Store) {
    let row = recipient(1);
    let id = &row.id;
    let key = &RecordKey::recipient(&row.id);
    let pending = async || store.pending_backup(key).await.unwrap();
    let read = async || {
        let row = store.recipient(id).await.unwrap()?;
        Some((row.revision, pending().await.is_none(), row.sealed))
    };
    let claim = async |revision, seconds| {
        let claim = store.claim_recipient(id, revision, seconds).await;
        claim.unwrap().is_some()
    };
    let restore = async |revision| {
        let backup = RecipientRow {
            revision,
            ..row.clone()
        };
        store
            .restore_recipient(&backup, BackupState::BackedUp)
            .await
            .unwrap();
    };
    store.add_recipient(&row, LIMITS).await.unwrap();
    assert!(claim(0, 0).await);
    let held = store.claim_recipient(id, 0, 3_600).await.unwrap().unwrap();
    assert!(!claim(0, 3_600).await);
    held.release().await.unwrap();
    assert!(claim(0, 3_600).await);
    for sealed in [[2], [3]] {
        store.update_recipient(id, 0, &sealed).await.unwrap();
    }
    assert!(!claim(0, 3_600).await && claim(1, 3_600).await);
    store
        .mark_backed_up(key, 0, BackupKind::Revision)
        .await
        .unwrap();
    restore(0).await;
    assert_eq!(read().await, Some((1, false, vec![2])));
    store
        .mark_backed_up(key, 1, BackupKind::Revision)
        .await
        .unwrap();
    assert_eq!(read().await, Some((1, true, vec![2])));
    restore(5).await;
    assert_eq!(read().await, Some((5, true, vec![1])));

    let removed = store.remove_recipients(&row.unsubscribe_key).await;
    assert_eq!(removed.unwrap(), [*id]);
    store.update_recipient(id, 5, &[4]).await.unwrap();
    store
        .mark_backed_up(key, 5, BackupKind::Revision)
        .await
        .unwrap();
    restore(9).await;
    let added = store.add_recipient(&row, LIMITS).await;
    assert_eq!(added.unwrap(), Enrollment::Removed);
    assert_eq!(read().await, None);
    let removal = pending().await.unwrap();
    assert!(removal.is_deletion && removal.revision > 9);
    store
        .mark_backed_up(key, removal.revision, BackupKind::Deletion)
        .await
        .unwrap();
    assert_eq!(pending().await, None);
}

pub(crate) async fn a_queued_mail_has_one_id_and_one_sender(store: &Store) {
    let [first, second] = [1, 2].map(|number| ContentId::of(&[number]));
    assert!(store.queue_mail(&first, b"first", 20).await.unwrap());
    assert!(store.queue_mail(&second, b"second", 10).await.unwrap());
    assert!(!store.queue_mail(&first, b"again", 0).await.unwrap());
    assert_eq!(store.due_mails(19, 9).await.unwrap(), [second]);
    assert_eq!(store.due_mails(20, 9).await.unwrap(), [second, first]);

    let claims = join_all((0..4).map(|_| store.claim_mail(&first, 20, 30))).await;
    let won: Vec<_> = claims.into_iter().filter_map(Result::unwrap).collect();
    assert_eq!(won, [Some(b"first".to_vec())]);

    store.postpone_mail(&first, None, 40).await.unwrap();
    store.remove_mail(&second).await.unwrap();
    assert_eq!(store.due_mails(39, 9).await.unwrap(), []);
    assert!(!store.queue_mail(&first, b"again", 0).await.unwrap());
    assert_eq!(store.claim_mail(&first, 40, 50).await.unwrap(), Some(None));
}
