//! Defers the host records whose backups a restore could not read, and merges them later
//! (docs/decisions/0058).

use store::{FailedObject, RecordKey, RecordKind};

use super::history::UNREADABLE;
use super::pass::Selection;
use super::{RecordMode, RecordPass, Records};
use crate::error::{BackupError, BucketError};

/// A host record of which the bucket failed to read an object, although it answered other requests.
#[derive(Clone, Debug)]
pub struct FailedRecord {
    /// The record. A ledger's failures have the key of its subscription.
    pub key: RecordKey,
    /// The object that failed.
    pub object: FailedObject,
}

impl FailedRecord {
    /// `id` is the id of a record of `kind`. For a ledger, its subscription's id is enough.
    pub(super) fn new(kind: RecordKind, id: &str, object: FailedObject) -> FailedRecord {
        let key = match kind {
            RecordKind::LedgerEntry => {
                let subscription = id.split('/').next().unwrap_or(id);
                RecordKey::new(RecordKind::Subscription, subscription)
            }
            _ => RecordKey::new(kind, id),
        };
        FailedRecord { key, object }
    }

    pub(super) fn into_error(self) -> BackupError {
        let failure = bucket::Failure::new(self.object.key, self.object.cause);
        BucketError::ObjectFailed(failure).into()
    }
}

impl Records<'_> {
    /// Records that the merges of `failed` wait for their objects.
    ///
    /// # Errors
    /// The store failed.
    pub async fn defer(&self, failed: &[FailedRecord]) -> Result<(), BackupError> {
        for FailedRecord { key, object } in failed {
            self.store.defer_record(key, object).await?;
        }
        Ok(())
    }

    /// Merges the deferred host record `key`, and ends its deferral. A subscription is merged with
    /// its ledger. A damaged backup ends the deferral too, because no retry can read it. Only a
    /// damaged ledger entry stays deferred, under its own key, until an operator replaces or
    /// deletes its object.
    ///
    /// # Errors
    /// An object still fails, or the store or the bucket failed. The record then stays deferred.
    pub async fn merge_deferred(&self, key: &RecordKey) -> Result<(), BackupError> {
        let mut pass = RecordPass::default();
        let mode = RecordMode::Restore;
        let ids = [key.id.clone()];
        if key.kind == RecordKind::Subscription {
            Box::pin(pass.merge_ledgers(self, &ids)).await?;
        }
        with_kind!(key.kind, K => {
            Box::pin(pass.compare::<K>(self, &ids, Selection::All, mode)).await?;
            Box::pin(pass.check_derived::<K>(self, &ids, mode)).await?;
        });

        if let Some(error) = pass.take_failure() {
            return Err(error);
        }
        if let Some(failed) = pass.take_failed_records().pop() {
            self.store.defer_record(key, &failed.object).await?;
            return Err(failed.into_error());
        }

        if key.kind == RecordKind::LedgerEntry && pass.has_deferred_entry {
            return Err(UNREADABLE.into());
        }

        Ok(self.store.end_record_deferral(key).await?)
    }
}
