//! Scrubs the ledgers' backups. A scheduled scrub lists each ledger, and reads only the objects
//! that were added or replaced since a scrub last found them intact.

use std::collections::HashMap;

use futures::{FutureExt, TryStreamExt};
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use super::comparison::read_rows;
use super::kind::{Kind, Row};
use super::ledger::{LedgerEntries, ledger_folder};
use super::pass::{Selection, try_run_all};
use super::{RecordMode, RecordPass, Records};
use crate::error::{BackupError, BucketError};
use crate::fingerprints::{Hashes, fingerprint, is_full_scrub};

/// One ledger's objects, and which of them are known to be intact.
pub(super) struct LedgerListing {
    id: SubscriptionId,
    /// The fingerprint of each entry's object, by the entry's name.
    objects: HashMap<ContentId, u64>,
    /// The fingerprints of the intact objects, as the database has them.
    intact: Hashes,
}

impl LedgerListing {
    async fn read(records: &Records<'_>, id: SubscriptionId) -> Result<LedgerListing, BackupError> {
        let bucket = records.bucket;
        let folder = ledger_folder(&id);
        let list = || {
            let objects = bucket.objects().list_parsed(&folder, |name, object| {
                Some((ContentId::parse(name).ok()?, fingerprint(object)))
            });
            objects.try_collect()
        };
        let objects = match bucket.read_object(list).await {
            // Without a listing, every entry is read. The pass's listing of all ledgers reports a
            // failure that lasts.
            Err(BucketError::ObjectFailed(_)) => HashMap::new(),
            objects => objects?,
        };

        let intact = Hashes::decode(&records.store.ledger_listing(&id).await?);
        Ok(LedgerListing {
            id,
            objects,
            intact,
        })
    }

    fn is_intact(&self, name: &ContentId) -> bool {
        let object = self.objects.get(name);
        object.is_some_and(|object| self.intact.contains(*object))
    }

    /// Records that the entries `names` were read, and whether all of them were intact.
    async fn record(
        &mut self,
        records: &Records<'_>,
        names: &[ContentId],
        are_intact: bool,
    ) -> Result<(), BackupError> {
        let is_intact = |name: &ContentId| {
            if names.contains(name) {
                are_intact
            } else {
                self.is_intact(name)
            }
        };
        let intact: Hashes = self
            .objects
            .iter()
            .filter(|(name, _)| is_intact(name))
            .map(|(_, object)| *object)
            .collect();

        if intact != self.intact {
            let encoded = intact.encode();
            records
                .store
                .save_ledger_listing(&self.id, &encoded)
                .await?;
            self.intact = intact;
        }
        Ok(())
    }
}

impl RecordPass {
    /// Checks and repairs a page of ledger entries. `ids` are those of rows, in order.
    pub(super) async fn scrub_ledger_entries(
        &mut self,
        records: &Records<'_>,
        ids: &[String],
    ) -> Result<(), BackupError> {
        let mut listings = self.list_ledgers(records, ids).await?;

        let mut selected = Vec::new();
        let mut names: HashMap<SubscriptionId, Vec<ContentId>> = HashMap::new();
        let states = read_rows::<LedgerEntries>(records, ids).await?;
        for (id, state) in ids.iter().zip(states) {
            let Some((ledger, name)) = LedgerEntries::parse_id(id) else {
                selected.push(id.clone());
                continue;
            };
            let is_row_intact = state.is_some_and(|state| {
                state.pending.is_none() && matches!(state.row, Row::Present(_))
            });
            let is_full = self
                .schedule()
                .is_none_or(|scrub| is_full_scrub(ledger.to_string().as_bytes(), scrub));
            let is_backup_intact = listings
                .get(&ledger)
                .is_some_and(|listing| listing.is_intact(&name));
            if is_full || !is_row_intact || !is_backup_intact {
                selected.push(id.clone());
                names.entry(ledger).or_default().push(name);
            }
        }

        // The comparison does not say which entry of the page it failed to check or to repair. In
        // that case, the next scrub reads all of the selected entries again.
        let unresolved = |pass: &RecordPass| pass.total(|counts| counts.damaged + counts.failed);
        let before = unresolved(self);
        let mode = RecordMode::Repair;
        Box::pin(self.compare::<LedgerEntries>(records, &selected, Selection::All, mode)).await?;
        let are_intact = unresolved(self) == before;

        for (ledger, listing) in &mut listings {
            if let Some(names) = names.get(ledger) {
                listing.record(records, names, are_intact).await?;
            }
        }

        let last = ids.last().and_then(|id| LedgerEntries::parse_id(id));
        self.open_ledger = last.and_then(|(ledger, _)| listings.remove(&ledger));
        Ok(())
    }

    /// Lists the ledgers of the entries `ids`. A ledger that spans several pages is listed once.
    async fn list_ledgers(
        &mut self,
        records: &Records<'_>,
        ids: &[String],
    ) -> Result<HashMap<SubscriptionId, LedgerListing>, BackupError> {
        let open = self.open_ledger.take();
        let mut ledgers: Vec<_> = ids
            .iter()
            .filter_map(|id| Some(LedgerEntries::parse_id(id)?.0))
            .filter(|ledger| open.as_ref().is_none_or(|open| open.id != *ledger))
            .collect();
        ledgers.dedup();

        let reads = ledgers
            .into_iter()
            .map(|id| LedgerListing::read(records, id).boxed());
        let listings = try_run_all(reads.collect(), self.concurrency::<LedgerEntries>()).await?;
        let listings = listings.into_iter().chain(open);
        Ok(listings.map(|listing| (listing.id, listing)).collect())
    }
}
