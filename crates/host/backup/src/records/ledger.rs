//! Ledger entries as host records (08 §14.1, §18).
//!
//! An entry's object is named after the hash of the entry's key, and is never deleted. The backups
//! are encrypted and authenticated, so someone with access to the bucket cannot forge a payment.

use async_trait::async_trait;
use billing::document::BucketSecret;
use billing::ledger::{Entry, LedgerState};
use futures::TryStreamExt;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store::{RecordKey, RecordKind, RecordRow, Store, StoreError};

use super::history::{ExistingObject, History, TOO_LARGE, escape};
use super::kind::{Kind, Outcome, Row};
use super::pass::{Selection, write_all};
use super::{RecordMode, RecordPass, Records};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::keys::LEDGER;

/// The maximum number of entries of one ledger that are read from the backup queue and sorted, so
/// that their backups are written in ledger order. Any further queued entries may be backed up out
/// of order. A ledger has that many queued entries only after a long outage of the bucket.
const MAX_ORDERED_ENTRIES: usize = 100;

pub(super) struct LedgerEntries;

#[async_trait]
impl Kind for LedgerEntries {
    type Id = (SubscriptionId, ContentId);
    type Value = Entry;

    const KIND: RecordKind = RecordKind::LedgerEntry;
    const PREFIX: &str = LEDGER;
    const IS_IMMUTABLE: bool = true;

    fn parse_id(id: &str) -> Option<Self::Id> {
        let (subscription, name) = id.split_once('/')?;
        SubscriptionId::parse(subscription)
            .ok()
            .zip(ContentId::parse(name).ok())
    }

    fn revision(_: &Entry) -> u64 {
        0
    }

    fn encode(entry: &Entry, _: &BucketSecret) -> Result<Vec<u8>, BucketError> {
        serde_json::to_vec(entry).map_err(|_| TOO_LARGE)
    }

    fn decode(_: &Self::Id, document: &[u8], _: &BucketSecret) -> Option<Entry> {
        serde_json::from_slice(document).ok()
    }

    /// Returns the records that must be backed up before this ledger entry: its subscription and
    /// the ledger's earlier entries, if their backups are pending. With this order, a restore never
    /// finds a payment without its subscription, or a gap in a ledger.
    async fn predecessors(records: &Records<'_>, id: &str) -> Result<Vec<RecordKey>, StoreError> {
        let store = records.store;
        let Some(id) = Self::parse_id(id) else {
            return Ok(Vec::new());
        };
        let subscription = store
            .pending_backup(&RecordKey::subscription(&id.0))
            .await?;
        let mut keys: Vec<_> = subscription
            .filter(|pending| !pending.is_deletion)
            .map(|pending| pending.key)
            .into_iter()
            .collect();
        let ledger = RecordKey::new(Self::KIND, format!("{}/", id.0));
        let mut entries = Vec::new();
        for pending in store
            .pending_backups(
                Some(&ledger),
                MAX_ORDERED_ENTRIES,
                store::BackupFilter::WithoutDeletions,
            )
            .await?
        {
            if pending.key.kind == Self::KIND
                && let Some(other) = Self::parse_id(&pending.key.id).filter(|other| other.0 == id.0)
                && let Row::Present(entry) = Self::load(records, &other).await?
            {
                entries.push((entry.sequence, other.1, pending.key));
            }
        }
        entries.sort_by_key(|(sequence, name, _)| (*sequence, *name));
        let position = entries.iter().position(|(_, name, _)| *name == id.1);
        entries.truncate(position.unwrap_or(0));
        keys.extend(entries.into_iter().map(|(.., key)| key));
        Ok(keys)
    }

    async fn load(records: &Records<'_>, (id, name): &Self::Id) -> Result<Row<Entry>, StoreError> {
        Ok(match records.store.ledger_entry(id, name).await {
            Ok(Some(entry)) if ContentId::of(entry.key.as_bytes()) == *name => Row::Present(entry),
            Ok(Some(_)) | Err(StoreError::Corrupt(_)) => Row::Damaged(0),
            Ok(None) => Row::Missing,
            Err(error) => return Err(error),
        })
    }

    fn intact_value(_: &Records<'_>, (_, name): &Self::Id, row: RecordRow) -> Option<Entry> {
        match row {
            RecordRow::LedgerEntry(entry) if ContentId::of(entry.key.as_bytes()) == *name => {
                Some(entry)
            }
            _ => None,
        }
    }

    async fn insert(
        records: &Records<'_>,
        backups: &[(Self::Id, Entry)],
        _: RecordMode,
    ) -> Result<(), StoreError> {
        let mut ledgers = std::collections::BTreeMap::<_, Vec<_>>::new();
        for ((id, _), entry) in backups {
            ledgers.entry(*id).or_default().push(entry.clone());
        }
        let store = records.store;
        let writes = ledgers.iter().map(|(id, entries)| {
            store.merge_into_ledger(id, entries, store::BackupState::BackedUp)
        });
        write_all(writes.collect()).await
    }

    async fn merge_tombstone(
        _: &Records<'_>,
        _: &Self::Id,
        _: Entry,
        _: u64,
    ) -> Result<(), StoreError> {
        Err(StoreError::Corrupt("a ledger entry has a tombstone".into()))
    }

    /// Checks that the ledger's stored balance equals the balance computed from its entries.
    async fn check_derived(
        records: &Records<'_>,
        (id, _): &Self::Id,
        mode: RecordMode,
    ) -> Result<Outcome, BackupError> {
        let store = records.store;
        if is_balance_right(store, id).await? {
            return Ok(Outcome::Consistent);
        } else if mode == RecordMode::Verify {
            return Ok(Outcome::WrongInDatabase);
        }
        let listed = list_ledger(records.bucket, id).await?;

        // The pass may have skipped the entries that look intact. One of them may be what is wrong,
        // and the balance must not be recomputed from it.
        let mut pass = RecordPass::default();
        Box::pin(pass.compare::<Self>(records, &listed, Selection::All, mode)).await?;
        pass.ensure_none_failed()?;
        if pass.total(|counts| counts.damaged) > 0 {
            return Ok(Outcome::Damaged);
        }

        // Do not recompute the balance if the bucket has more entries than the database. The stored
        // balance may correctly include an entry that could not be restored.
        if listed.len() > store.ledger_entries(id).await?.len() {
            return Ok(Outcome::Damaged);
        }
        store
            .merge_into_ledger(id, &[], store::BackupState::BackedUp)
            .await?;
        Ok(if is_balance_right(store, id).await? {
            Outcome::Repaired
        } else {
            Outcome::Damaged
        })
    }
}

/// Whether the ledger's stored balance equals the balance computed from its entries. Also returns
/// true if that cannot be decided: an entry was appended during the check, or an entry is damaged.
/// A damaged entry is reported when it is compared with its backup.
async fn is_balance_right(store: &Store, id: &SubscriptionId) -> Result<bool, StoreError> {
    let entries = match store.ledger_entries(id).await {
        Err(StoreError::Corrupt(_)) => return Ok(true),
        entries => entries?,
    };
    let count = entries.len();
    let state = match store.ledger_state(id).await {
        Err(StoreError::Corrupt(_)) => return Ok(false),
        state => state?,
    };
    Ok(state == LedgerState::fold(entries) || store.ledger_entries(id).await?.len() != count)
}

/// Returns the bucket folder of one ledger's entries.
pub(super) fn ledger_folder(id: &SubscriptionId) -> String {
    format!("{LEDGER}/{}", escape(&id.to_string()))
}

/// Lists the record ids of one ledger's entries in the bucket.
pub(super) async fn list_ledger(
    bucket: &HostBucket,
    id: &SubscriptionId,
) -> Result<Vec<String>, BucketError> {
    let folder = ledger_folder(id);
    let list = || {
        let names = bucket
            .objects()
            .list_parsed(&folder, |name, _| ContentId::parse(name).ok());
        names.map_ok(|name| format!("{id}/{name}")).try_collect()
    };
    bucket.read_object(list).await
}

impl HostBucket {
    /// Reads the entry with `key` of a ledger. `None` if it is missing or unreadable.
    pub(crate) async fn ledger_entry_backup(
        &self,
        id: &SubscriptionId,
        key: &str,
        secret: &BucketSecret,
    ) -> Result<Option<Entry>, BucketError> {
        let key = RecordKey::ledger_entry(id, key);
        let history = History::<LedgerEntries>::new(self, secret, &key.id)?;
        Ok(match Box::pin(history.read()).await?.backup {
            super::Backup::Present(entry) => Some(entry),
            _ => None,
        })
    }

    /// Stores a ledger entry without comparing it with the database or the bucket.
    pub async fn put_ledger_entry(
        &self,
        id: &SubscriptionId,
        entry: &Entry,
        secret: &BucketSecret,
    ) -> Result<(), BucketError> {
        let key = RecordKey::ledger_entry(id, &entry.key);
        History::<LedgerEntries>::new(self, secret, &key.id)?
            .write(entry, ExistingObject::Overwrite)
            .await
    }
}
