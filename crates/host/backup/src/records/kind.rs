//! The [`Kind`] trait, which each kind of host record implements to supply its key prefix, its
//! encoding, its database access and its merge rule.

use async_trait::async_trait;
use billing::document::BucketSecret;
use store::{RecordKey, RecordKind, RecordRow, StoreError};

use super::Records;
use crate::error::{BackupError, BucketError};

/// What a comparison of host records with their backups may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordMode {
    /// Changes nothing, and only reports differences.
    Verify,
    /// Changes only the database. Does not read the backup of an intact ledger entry, unless that
    /// backup is pending or the ledger's balance is wrong.
    Restore,
    /// Changes both the database and the bucket.
    Repair,
}

/// The result of comparing one host record's database row with its backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Consistent,
    /// The backup is missing, outdated or damaged, and was not repaired.
    WrongInBucket,
    /// The row is missing, outdated or damaged, and was not repaired.
    WrongInDatabase,
    /// A difference was repaired, and a second comparison confirmed the repair.
    Repaired,
    Damaged,
}

/// A record's state in the database.
#[derive(Clone, PartialEq)]
pub(super) enum Row<V> {
    Missing,
    /// This host deleted the record at this revision.
    Deleted(u64),
    /// The row cannot be decoded, or contradicts itself. Contains its revision.
    Damaged(u64),
    Present(V),
}

/// A kind of host record, such as subscriptions or ledger entries. The code that backs up,
/// verifies, repairs and restores host records is generic over this trait.
#[async_trait]
pub(super) trait Kind: Send + Sync + 'static {
    /// The parsed form of [`RecordKey::id`].
    type Id: Copy + Send + Sync + 'static;
    type Value: Clone + PartialEq + Send + Sync + 'static;

    const KIND: RecordKind;
    /// The bucket folder that holds the backups of this kind.
    const PREFIX: &str;
    /// Whether records of this kind never change. An immutable record has only revision 0, is never
    /// deleted, and is stored as a single object.
    const IS_IMMUTABLE: bool = false;
    /// The bucket folder for heads, if this kind has them. A head is a copy of a record's latest
    /// revision at the key that the protocol specifies.
    const HEAD_PREFIX: Option<&str> = None;

    fn parse_id(id: &str) -> Option<Self::Id>;

    fn revision(value: &Self::Value) -> u64;

    /// Encodes a record as a document. The caller encrypts the document when it stores a revision.
    /// If the kind also has a copy at the protocol's key (see `HEAD_PREFIX`), that copy is the
    /// document as it is.
    fn encode(value: &Self::Value, secret: &BucketSecret) -> Result<Vec<u8>, BucketError>;

    fn decode(id: &Self::Id, document: &[u8], secret: &BucketSecret) -> Option<Self::Value>;

    /// Returns the records whose pending backups must reach the bucket before the given record's,
    /// in the order to write them.
    async fn predecessors(_: &Records<'_>, _id: &str) -> Result<Vec<RecordKey>, StoreError> {
        Ok(Vec::new())
    }

    /// Reads a record's database row. A deleted record is returned as [`Row::Missing`], because the
    /// caller looks up deletions itself.
    async fn load(records: &Records<'_>, id: &Self::Id) -> Result<Row<Self::Value>, StoreError>;

    /// Returns the value that [`Kind::load`] would return for `row`, or `None` if the row is
    /// damaged.
    fn intact_value(records: &Records<'_>, id: &Self::Id, row: RecordRow) -> Option<Self::Value>;

    /// Inserts the rows that the database lacks from their backups.
    async fn insert(
        records: &Records<'_>,
        backups: &[(Self::Id, Self::Value)],
        mode: RecordMode,
    ) -> Result<(), StoreError>;

    /// Replaces the row with `value`, unless the row has changed since `revision`.
    async fn replace(
        records: &Records<'_>,
        id: &Self::Id,
        value: Self::Value,
        _revision: u64,
    ) -> Result<(), StoreError> {
        Self::insert(records, &[(*id, value)], RecordMode::Repair).await
    }

    /// Merges a row with a backup that differs from it. Returns the new row, or `None` if the row
    /// needs no change. By default the higher revision wins, and the backup wins a tie.
    async fn merge(
        _records: &Records<'_>,
        row: &Self::Value,
        backup: &Self::Value,
    ) -> Result<Option<Self::Value>, StoreError> {
        Ok((Self::revision(backup) >= Self::revision(row)).then(|| backup.clone()))
    }

    /// Handles a changed row whose backup has the later, unreadable `revision`. Returns the row
    /// with a still higher revision if this kind can do without that backup. The unreadable object
    /// stays in the bucket.
    fn supersede_unreadable(_row: &Self::Value, _revision: u64) -> Option<Self::Value> {
        None
    }

    /// Handles a row whose backup has a tombstone at `revision`, which is at least the row's
    /// revision. An implementation either deletes the row, or raises the row's revision above the
    /// tombstone's.
    async fn merge_tombstone(
        records: &Records<'_>,
        id: &Self::Id,
        row: Self::Value,
        revision: u64,
    ) -> Result<(), StoreError>;

    /// Checks the data that is derived from the record, such as a ledger's balance, and repairs it
    /// if `mode` allows. Records are grouped by the part of their id before the `/`, so the entries
    /// of one ledger form a group. This is called once per group in each page of records.
    async fn check_derived(
        _records: &Records<'_>,
        _id: &Self::Id,
        _mode: RecordMode,
    ) -> Result<Outcome, BackupError> {
        Ok(Outcome::Consistent)
    }
}
