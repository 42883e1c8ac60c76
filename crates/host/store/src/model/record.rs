//! The keys of host records, and the state of their backups.

use std::fmt;

use billing::ledger::Entry;
use billing::subscription::Subscription;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::{AuditEntry, Decision, RecipientRow, WalletRecord};

/// The host property that exists until the backstop has finished, and that holds its cursor. The
/// backstop is the comparison of the host records with their backups that follows a restore.
pub const BACKSTOP_PROGRESS: &str = "backstop_progress";

/// A kind of host record: data of the host itself, which belongs to no space and has a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordKind {
    /// An operator's decision. Its id is [`DecisionKey::id`](super::DecisionKey::id).
    Decision,
    /// An entry of a ledger. The record's id is the subscription's id, a slash, and the content id
    /// of the entry's key.
    LedgerEntry,
    /// A subscription. The record's id is a [`SubscriptionId`].
    Subscription,
    /// A reminder address. Its id is a [`ContentId`].
    Recipient,
    /// An entry of the audit log. The record's id is the entry's number.
    AuditEntry,
    /// A [`WalletRecord`](super::WalletRecord). Its id is [`WalletKey::id`](super::WalletKey::id).
    Wallet,
}

impl RecordKind {
    /// All kinds, in the order in which a restore reads them. Decisions come first, because they
    /// include the erasures, which list records that must not be restored. Ledger entries come
    /// before subscriptions, because a subscription's balance is computed from those entries.
    pub const ALL: [RecordKind; 6] = [
        Self::Decision,
        Self::LedgerEntry,
        Self::Subscription,
        Self::Recipient,
        Self::AuditEntry,
        Self::Wallet,
    ];

    /// The kind's name in keys, logs and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Decision => "decision",
            Self::AuditEntry => "audit_entry",
            Self::LedgerEntry => "ledger_entry",
            Self::Subscription => "subscription",
            Self::Recipient => "recipient",
            Self::Wallet => "wallet_record",
        }
    }
}

/// Identifies a host record, and is displayed as `<kind>/<id>`. It identifies a tenant: do not log
/// it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's id, in the form that its kind documents.
    pub id: String,
}

impl RecordKey {
    /// The key of the record `id`.
    pub fn new(kind: RecordKind, id: impl fmt::Display) -> RecordKey {
        let id = id.to_string();
        RecordKey { kind, id }
    }

    /// The key of a subscription.
    pub fn subscription(id: &SubscriptionId) -> RecordKey {
        RecordKey::new(RecordKind::Subscription, id)
    }

    /// The key of the entry `key` in a subscription's ledger.
    pub fn ledger_entry(id: &SubscriptionId, key: &str) -> RecordKey {
        let name = ContentId::of(key.as_bytes());
        RecordKey::new(RecordKind::LedgerEntry, format_args!("{id}/{name}"))
    }

    /// The key of a recipient.
    pub fn recipient(id: &ContentId) -> RecordKey {
        RecordKey::new(RecordKind::Recipient, id)
    }

    /// The key of a decision.
    pub fn decision(key: &super::DecisionKey) -> RecordKey {
        RecordKey::new(RecordKind::Decision, key.id())
    }

    /// The key of a wallet record.
    pub fn wallet(id: &ContentId) -> RecordKey {
        RecordKey::new(RecordKind::Wallet, id)
    }

    pub(crate) fn parse(text: &str) -> Option<RecordKey> {
        let (name, id) = text.split_once('/')?;
        let kind = RecordKind::ALL
            .into_iter()
            .find(|kind| kind.name() == name)?;
        Some(RecordKey::new(kind, id))
    }
}

impl fmt::Display for RecordKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.kind.name(), self.id)
    }
}

/// Whether the bucket already has a host record that is being written to the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupState {
    /// The record was read from its backup, so no backup is queued.
    BackedUp,
    /// The bucket lacks the record, so a backup is queued.
    NeedsBackup,
}

/// What the backup of a host record writes to the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// A revision of the record.
    Revision,
    /// The tombstone of the deleted record.
    Deletion,
}

/// Which pending backups [`Store::pending_backups`](crate::Store::pending_backups) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupFilter {
    /// New revisions and deletions.
    All,
    /// Only new revisions.
    WithoutDeletions,
}

/// A change of a host record that the bucket does not have yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingBackup {
    /// The key of the changed record.
    pub key: RecordKey,
    /// The record's current revision, or the revision at which it was deleted.
    pub revision: u64,
    /// Whether the record was deleted.
    pub is_deletion: bool,
}

impl PendingBackup {
    /// Returns what the backup must write to the bucket.
    pub fn kind(&self) -> BackupKind {
        if self.is_deletion {
            BackupKind::Deletion
        } else {
            BackupKind::Revision
        }
    }
}

/// The decoded row of a host record. Each variant belongs to the [`RecordKind`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum RecordRow {
    /// An operator's decision.
    Decision(Decision),
    /// An entry of a ledger.
    LedgerEntry(Entry),
    /// A subscription.
    Subscription(Box<Subscription>),
    /// A reminder address.
    Recipient(RecipientRow),
    /// An entry of the audit log.
    AuditEntry(AuditEntry),
    /// A record of wallet payments.
    Wallet(WalletRecord),
    /// A row that cannot be decoded.
    Damaged,
}

/// What the database knows about one host record.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordState {
    /// The record's row, if it has one.
    pub row: Option<RecordRow>,
    /// The revision of the record's tombstone. Set only if the record has no row.
    pub deleted_at_revision: Option<u64>,
    /// The change that the bucket does not have yet.
    pub pending: Option<PendingBackup>,
}

/// The result of a finished scrub of all host records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordScrub {
    /// When the scrub began, in seconds since 1970 by the database's clock.
    pub started_at: u64,
    /// The number of records that were repaired, as confirmed by a second check.
    pub repaired: u64,
    /// The number of records that could not be repaired, or whose check failed.
    pub damaged: u64,
}
