//! The backup of host records: subscriptions, ledger entries, reminder addresses, the operators'
//! decisions, the audit log and the records of wallet payments.
//!
//! - `kind` defines what a kind of record supplies. `subscriptions`, `ledger`, `recipients`,
//!   `decisions`, `audit` and `wallet` are the kinds.
//! - `history` reads and writes the objects of one record.
//! - `comparison` compares one record's row with its backup, and resolves their difference.
//! - `pass` compares all records, page by page. The scrub, `verify` and the backstop that follows a
//!   restore differ only in their [`RecordMode`].
//! - `recovery` merges the records before the host serves, and skips those that a listing shows to
//!   be current.
//! - `deferred` merges the records whose backups could not be read then.

/// Dispatches on a `RecordKind`: evaluates `$body` with `$type` as an alias of the type that
/// implements [`Kind`](kind::Kind) for `$kind`.
macro_rules! with_kind {
    ($kind:expr, $type:ident => $body:expr) => {
        match $kind {
            store::RecordKind::Decision => {
                type $type = $crate::records::decisions::Decisions;
                $body
            }
            store::RecordKind::AuditEntry => {
                type $type = $crate::records::audit::AuditEntries;
                $body
            }
            store::RecordKind::LedgerEntry => {
                type $type = $crate::records::ledger::LedgerEntries;
                $body
            }
            store::RecordKind::Subscription => {
                type $type = $crate::records::subscriptions::Subscriptions;
                $body
            }
            store::RecordKind::Wallet => {
                type $type = $crate::records::wallet::WalletRecords;
                $body
            }
            store::RecordKind::Recipient => {
                type $type = $crate::records::recipients::Recipients;
                $body
            }
        }
    };
}

mod audit;
mod comparison;
mod decisions;
mod deferred;
mod history;
mod kind;
mod ledger;
mod ledger_scrub;
mod pass;
mod recipient_document;
mod recipients;
mod recovery;
mod subscriptions;
mod wallet;

use billing::document::BucketSecret;
use billing::policy::Policy;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use store::{RecordKey, RecordKind, Store};

use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::keys;

pub use deferred::FailedRecord;
pub use history::Backup;
pub(crate) use history::{escape, random};
pub use kind::RecordMode;
pub use pass::{RecordCounts, RecordPass};
pub use recipient_document::{Recipient, SentMail, encrypt_document};
pub(crate) use recipients::parse_reference_token;
pub use recovery::LedgerScope;
pub(crate) use recovery::RecordRecovery;
pub(crate) use subscriptions::parse_document_id;

/// The context for backing up, comparing and restoring host records.
#[derive(Clone, Copy)]
pub struct Records<'a> {
    /// The database.
    pub store: &'a Store,
    /// The bucket that holds the backups.
    pub bucket: &'a HostBucket,
    /// Encrypts and authenticates the backups.
    pub secret: &'a BucketSecret,
    /// The hosting policy that applies to subscriptions.
    pub policy: &'a Policy,
    /// The current time, in seconds since 1970. Merging a backup into the database can cause a
    /// space to be retained, and the space's deletion date is then computed from this time.
    pub now: u64,
}

impl Records<'_> {
    /// Completes a record's pending backup or deletion, if it has one. Any process may call this
    /// without a lock. If the bucket has changes that the row lacks, they are merged into the row
    /// first. Returns whether such a merge happened.
    ///
    /// # Errors
    /// The store or the bucket failed, the row is damaged, or a later backup is unreadable. The
    /// backup stays pending.
    pub fn back_up<'a>(&'a self, key: &'a RecordKey) -> BoxFuture<'a, Result<bool, BackupError>> {
        Box::pin(async move {
            let mut is_merged = false;
            for earlier in
                with_kind!(key.kind, K => <K as kind::Kind>::predecessors(self, &key.id).await?)
            {
                is_merged |= self.back_up_one(&earlier).await?;
            }
            Ok(self.back_up_one(key).await? || is_merged)
        })
    }

    async fn back_up_one(&self, key: &RecordKey) -> Result<bool, BackupError> {
        if self.store.pending_backup(key).await?.is_none() {
            return Ok(false);
        }
        with_kind!(key.kind, K => Box::pin(comparison::back_up::<K>(self, &key.id)).await)
    }
}

/// Whether `key` names a revision or a tombstone of a host record of any kind.
pub(crate) fn is_revision_key(key: &str) -> bool {
    RecordKind::ALL.into_iter().any(|kind| {
        with_kind!(kind, K => {
            let relative = keys::below(key, <K as kind::Kind>::PREFIX);
            relative.and_then(history::parse_revision_key::<K>).is_some()
        })
    })
}

impl HostBucket {
    /// Whether the bucket has a revision or a tombstone of any host record. Documents that the
    /// protocol's reference implementation wrote do not count.
    pub async fn has_records(&self) -> Result<bool, BucketError> {
        for kind in RecordKind::ALL {
            let mut ids = with_kind!(kind, K => history::list_revisions::<K>(self));
            if ids.try_next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
