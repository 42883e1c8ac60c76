//! Merges the host records before the host serves, and reads only the backups that may differ from
//! their rows (docs/decisions/0057).
//!
//! A record is *skipped* if its row is intact, no backup is pending, and the listing names exactly
//! the row's revision or tombstone. Every other record is compared with its backup.
//!
//! A subscription is merged only after its ledger. A subscription that an interrupted recovery has
//! merged therefore has its ledger too, and the next recovery may skip both.
//!
//! A record with a failing object is deferred, unless it is a decision (docs/decisions/0058).

use std::collections::{BTreeMap, BTreeSet};

use futures::{FutureExt, StreamExt, TryStreamExt};
use minca_hosting::subscription::SubscriptionId;
use store::RecordKind;

use super::comparison::{RowState, read_rows, stop_at_outage};
use super::history::{self, HistoryEntry, IdDigest, ListedObject, id_digest};
use super::kind::{Kind, Row};
use super::ledger::{LedgerEntries, list_ledger};
use super::pass::{Selection, try_run_all};
use super::subscriptions::Subscriptions;
use super::{RecordMode, RecordPass, Records};
use crate::error::BackupError;
use crate::progress::{RestorePhase, RestoreProgress};

const MODE: RecordMode = RecordMode::Restore;

/// Which ledgers are merged before the host serves. The backstop merges the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerScope {
    /// Every ledger in the bucket. The time for this grows with the ledgers' age.
    All,
    /// The ledgers of the subscriptions that may differ from their backups. Every posting raises
    /// its subscription's revision, so these ledgers hold all lost payments.
    OfChangedSubscriptions,
}

/// What a recovery has done with a listed record.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    /// The objects listed so far match the record's row.
    SkippedRow,
    /// The objects listed so far match the record's tombstone.
    SkippedTombstone,
    Compared,
}

/// One merge of host records into the database of a host that is not serving.
pub(crate) struct RecordRecovery<'a> {
    records: &'a Records<'a>,
    ledgers: LedgerScope,
    progress: &'a RestoreProgress,
    pass: RecordPass,
}

impl<'a> RecordRecovery<'a> {
    pub(crate) fn new(
        records: &'a Records<'a>,
        ledgers: LedgerScope,
        progress: &'a RestoreProgress,
    ) -> Self {
        RecordRecovery {
            records,
            ledgers,
            progress,
            pass: RecordPass::before_service(records.bucket),
        }
    }

    /// Merges the records of `kinds`, which must be in the order of [`RecordKind::ALL`]. Returns
    /// the pass that has counted the results.
    ///
    /// # Errors
    /// The store, the bucket or the object of a decision failed. No kind is merged after a failure in an earlier kind.
    pub(crate) async fn run(mut self, kinds: &[RecordKind]) -> Result<RecordPass, BackupError> {
        for &kind in kinds {
            self.progress.begin(RestorePhase::Records(kind));
            if kind != RecordKind::LedgerEntry {
                with_kind!(kind, K => Box::pin(self.merge_kind::<K>()).await?);
            } else if self.ledgers == LedgerScope::All {
                Box::pin(self.merge_all_ledgers()).await?;
            }
            self.settle_failures().await?;
        }
        Ok(self.pass)
    }

    /// Defers the records whose objects have failed, and fails after any other failure.
    async fn settle_failures(&mut self) -> Result<(), BackupError> {
        if let Some(error) = self.pass.take_failure() {
            return Err(error);
        }

        let failed = self.pass.take_failed_records();
        // A decision may be an erasure or a takedown, and only its content tells whose.
        let mut decisions = failed
            .iter()
            .filter(|failed| failed.key.kind == RecordKind::Decision);
        if let Some(decision) = decisions.next() {
            return Err(decision.clone().into_error());
        }
        self.records.defer(&failed).await
    }

    /// Merges the records of a kind that has revisions: first the listed ones, and then the rows
    /// that the listing did not name.
    async fn merge_kind<K: Kind>(&mut self) -> Result<(), BackupError> {
        let records = self.records;
        let size = self.pass.page_size();
        let mut visits = BTreeMap::new();
        let mut listing = history::list_objects::<K>(records.bucket).fuse();
        loop {
            let page: Vec<_> = (&mut listing).take(size).try_collect().await?;
            if page.is_empty() {
                break;
            }
            let before = visits.len();
            let in_doubt = select_in_doubt::<K>(records, page, &mut visits).await?;
            self.compare::<K>(&in_doubt).await?;
            self.progress.add(visits.len() - before);
        }
        let skipped = visits.values().filter(|visit| **visit == Visit::SkippedRow);
        self.pass.counts_mut(K::KIND).backed_up += skipped.count() as u64;

        let mut after: Option<String> = None;
        loop {
            let store = records.store;
            let mut ids = store.record_ids(K::KIND, after.as_deref(), size).await?;
            let mut unlisted = ids.clone();
            unlisted.retain(|id| !visits.contains_key(&id_digest(id)));
            self.compare::<K>(&unlisted).await?;
            if K::KIND == RecordKind::Subscription {
                apply_decisions(records, &ids).await?;
            }
            self.progress.add(unlisted.len());
            if ids.len() < size {
                return Ok(());
            }
            after = ids.pop();
        }
    }

    async fn compare<K: Kind>(&mut self, ids: &[String]) -> Result<(), BackupError> {
        if K::KIND == RecordKind::Subscription
            && self.ledgers == LedgerScope::OfChangedSubscriptions
        {
            Box::pin(self.pass.merge_ledgers(self.records, ids)).await?;
            // A later recovery would skip the ledger of a subscription that is merged now.
            self.settle_failures().await?;
        }
        Box::pin(
            self.pass
                .compare::<K>(self.records, ids, Selection::All, MODE),
        )
        .await?;
        self.settle_failures().await
    }

    /// Merges all ledgers. An entry never changes, so no entry has to be remembered: its row alone
    /// decides whether its backup is read.
    async fn merge_all_ledgers(&mut self) -> Result<(), BackupError> {
        let RecordRecovery { records, .. } = *self;
        let pass = &mut self.pass;
        let kind = RecordKind::LedgerEntry;
        let size = pass.page_size();
        let mut after: Option<String> = None;
        loop {
            let store = records.store;
            let mut ids = store.record_ids(kind, after.as_deref(), size).await?;
            Box::pin(pass.compare::<LedgerEntries>(records, &ids, Selection::InDoubt, MODE))
                .await?;
            Box::pin(pass.check_derived::<LedgerEntries>(records, &ids, MODE)).await?;
            self.progress.add(ids.len());
            if ids.len() < size {
                break;
            }
            after = ids.pop();
        }

        let mut listing = history::list::<LedgerEntries>(records.bucket).fuse();
        loop {
            let ids: Vec<_> = (&mut listing).take(size).try_collect().await?;
            if ids.is_empty() {
                return Ok(());
            }
            let before = pass.counts(kind).backed_up;
            Box::pin(pass.compare::<LedgerEntries>(records, &ids, Selection::WithoutRow, MODE))
                .await?;
            self.progress
                .add((pass.counts(kind).backed_up - before) as usize);
        }
    }
}

impl RecordPass {
    /// Merges the ledgers of the subscriptions `ids`. The pass keeps the failure of a single ledger
    /// or entry.
    ///
    /// # Errors
    /// The bucket or the database is unavailable.
    pub(super) async fn merge_ledgers(
        &mut self,
        records: &Records<'_>,
        ids: &[String],
    ) -> Result<(), BackupError> {
        let ids: Vec<_> = ids
            .iter()
            .flat_map(|id| SubscriptionId::parse(id))
            .collect();
        let concurrency = self.concurrency::<LedgerEntries>();
        for ledgers in ids.chunks(concurrency) {
            let list = |id| async move {
                let listed = list_ledger(records.bucket, id).await;
                stop_at_outage(id.to_string(), listed.map_err(BackupError::from))
            };
            let listings = ledgers.iter().map(|id| list(id).boxed());
            let mut entries = Vec::new();
            for listed in try_run_all(listings.collect(), concurrency).await? {
                match listed {
                    Ok(ids) => entries.extend(ids),
                    Err(error) => self.count(RecordKind::LedgerEntry, Err(error))?,
                }
            }

            for page in entries.chunks(self.page_size()) {
                Box::pin(self.compare::<LedgerEntries>(records, page, Selection::InDoubt, MODE))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Returns the ids of the records in one page of a listing that must be compared with their
/// backups, and updates `visits`. The objects of one record may be in any pages and in any order.
async fn select_in_doubt<K: Kind>(
    records: &Records<'_>,
    mut page: Vec<ListedObject>,
    visits: &mut BTreeMap<IdDigest, Visit>,
) -> Result<Vec<String>, BackupError> {
    // A head names no revision. It is expected next to a revision, and is in doubt anywhere else.
    page.retain(|(id, entry)| match visits.get(&id_digest(id)) {
        Some(Visit::Compared) => false,
        Some(Visit::SkippedRow) => entry.is_some(),
        Some(Visit::SkippedTombstone) | None => true,
    });
    let ids: Vec<_> = page.iter().map(|(id, _)| id.clone()).collect();
    let states = read_rows::<K>(records, &ids).await?;

    let mut in_doubt = BTreeSet::new();
    for ((id, listed), state) in page.into_iter().zip(states) {
        let digest = id_digest(&id);
        let expected = state.as_ref().and_then(expected_entry::<K>);
        let visit = match (listed, visits.get(&digest)) {
            (_, Some(Visit::Compared)) | (None, Some(Visit::SkippedRow)) => continue,
            (Some(entry), _) if listed == expected && entry.is_tombstone => Visit::SkippedTombstone,
            (Some(_), _) if listed == expected => Visit::SkippedRow,
            _ => {
                in_doubt.insert(id);
                Visit::Compared
            }
        };
        visits.insert(digest, visit);
    }
    Ok(in_doubt.into_iter().collect())
}

/// Returns the only revision or tombstone that the bucket has if it agrees with `state`. Returns
/// `None` if `state` does not tell.
fn expected_entry<K: Kind>(state: &RowState<K::Value>) -> Option<HistoryEntry> {
    let (revision, is_tombstone) = match &state.row {
        _ if state.pending.is_some() => return None,
        Row::Present(row) => (K::revision(row), false),
        Row::Deleted(revision) => (*revision, true),
        Row::Missing | Row::Damaged(_) => return None,
    };
    Some(HistoryEntry {
        revision,
        is_tombstone,
    })
}

/// Applies the decisions to the subscriptions `ids`. Skipped subscriptions need this too, because
/// an interrupted recovery may have inserted one without applying the decisions to it.
async fn apply_decisions(records: &Records<'_>, ids: &[String]) -> Result<(), BackupError> {
    let states = read_rows::<Subscriptions>(records, ids).await?;
    let mut rows = Vec::new();
    for (id, state) in ids.iter().zip(states) {
        let row = match (state, Subscriptions::parse_id(id)) {
            (Some(state), _) => state.row,
            (None, Some(id)) => Subscriptions::load(records, &id).await?,
            (None, None) => continue,
        };
        if let Row::Present(row) = row {
            rows.push(row);
        }
    }
    Ok(records.store.apply_decisions(&rows).await?)
}
