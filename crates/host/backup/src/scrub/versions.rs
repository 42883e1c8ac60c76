//! Scrubs a few runs of one collection: recomputes their sums and revalidates their versions.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;
use rows::{RowQuery, RowSet, StoredVersion};
use store::{CollectionRow, KeptSpace, StoreError};

use super::checker::{VersionChecker, VersionPage, join_check};
use super::metadata::parse_constitution;
use super::report::{InconsistencyKind, RepairSource};
use super::{REQUEST_BYTES, ScrubPosition, Scrubber};
use crate::error::BackupError;

/// The number of runs (groups of up to 128 versions) that one step checks for each validation
/// thread.
const RUNS_PER_STEP: usize = 4;

/// Runs per query, when only their sums are read.
const RUNS_PER_QUERY: usize = 10_000;

/// The maximum number of versions in a page. A page is also limited to [`PAGE_BYTES`], unless it
/// has only one version.
const PAGE_VERSIONS: usize = 500;
const PAGE_BYTES: usize = 4 << 20;

/// A scrub checks versions against the access history only if the history's size is at most
/// `ScrubThrottle::slice_bytes` divided by this number. The limit exists because every call of
/// `Scrubber::slice` must replay the history again.
const HISTORY_BUDGET_DIVISOR: u64 = 32;

impl Scrubber<'_> {
    pub(super) async fn check_versions(
        &mut self,
        row: &KeptSpace,
        number: i64,
        from: Option<(u64, [u8; 32])>,
    ) -> Result<Option<ScrubPosition>, BackupError> {
        let store = self.store;
        let space = self.space;
        let Some(collection) = store.next_collection(space, number).await? else {
            return Ok(None);
        };

        let from = from.filter(|_| collection.number == number);
        let from = from.map(|(timestamp, id)| Item { timestamp, id });
        let count = RUNS_PER_STEP * self.throttle.threads.max(1);
        // Read one more run than is checked, because its start is the end of the last checked run.
        let runs = store
            .run_page(space, collection.number, from, count + 1)
            .await?;
        let ends = |runs: &[(Item, Sums)], index: usize| runs.get(index + 1).map(|run| run.0);
        let spans = runs
            .iter()
            .take(count)
            .enumerate()
            .map(|(index, run)| Span {
                // Leave the start of the collection's first run open, because any items that sort
                // before all runs belong to that run.
                from: (index > 0 || from.is_some()).then_some(run.0),
                to: ends(&runs, index),
            });
        let spans: Vec<Span> = spans.collect();

        let mut differing = Vec::new();
        let mut items = Vec::new();
        for depth in Depth::ALL {
            let found = store.items(space, &collection.name, depth, &spans).await?;
            for (index, (items, run)) in found.iter().zip(&runs).enumerate() {
                let sum: Sum = items.iter().map(|item| &item.id).collect();
                if sum != run.1.at(depth) {
                    differing.push(index);
                }
            }
            if depth == Depth::Full {
                items = found.concat();
            }
        }

        if !differing.is_empty() {
            // Read the runs again, and ignore a mismatch in any run that a concurrent commit has
            // changed.
            let now = store
                .run_page(space, collection.number, from, count + 1)
                .await?;
            differing.retain(|&index| {
                now.get(index) == runs.get(index) && ends(&now, index) == ends(&runs, index)
            });
        }
        if !differing.is_empty() || (from.is_none() && self.is_total_wrong(&collection).await?) {
            let collection = collection.name.clone();
            self.report
                .add(InconsistencyKind::Sum { collection }, RepairSource::Bucket);
        }

        self.check_items(row, &items).await?;
        Ok(Some(match runs.get(count) {
            Some((next, _)) => {
                ScrubPosition::Versions(collection.number, Some((next.timestamp, next.id)))
            }
            None => ScrubPosition::Versions(collection.number + 1, None),
        }))
    }

    /// Whether a collection's stored sums differ from the total of its runs' sums. Returns false if
    /// a commit changed the collection during the check.
    async fn is_total_wrong(&self, collection: &CollectionRow) -> Result<bool, StoreError> {
        let store = self.store;
        let space = self.space;
        let number = collection.number;
        let mut remaining = collection.sums;
        let mut from = None;
        loop {
            let runs = store
                .run_page(space, number, from, RUNS_PER_QUERY + 1)
                .await?;
            for (_, sums) in runs.iter().take(RUNS_PER_QUERY) {
                remaining.subtract(sums);
            }
            let Some(next) = runs.get(RUNS_PER_QUERY) else {
                break;
            };
            from = Some(next.0);
        }
        Ok(remaining != Sums::default()
            && store.next_collection(space, number).await?.as_ref() == Some(collection))
    }

    /// Validates the versions of `items` on blocking threads.
    async fn check_items(&mut self, row: &KeptSpace, items: &[Item]) -> Result<(), BackupError> {
        let checker = self.load_checker(row).await?;
        let timestamps = items
            .iter()
            .map(|item| (ContentId::from_digest(item.id), item.timestamp));
        let ids: Vec<ContentId> = timestamps.clone().map(|(id, _)| id).collect();
        let timestamps: Arc<HashMap<_, _>> = Arc::new(timestamps.collect());

        let mut remaining = &ids[..];
        let mut running = VecDeque::new();
        let mut found = Vec::new();
        let mut cost = 0;
        while let Some(versions) = self.next_page(&mut remaining).await? {
            self.report.versions += versions.len() as u64;
            cost += versions
                .iter()
                .map(|version| version.stored_bytes() as u64 + REQUEST_BYTES)
                .sum::<u64>();

            let page = VersionPage {
                timestamps: Arc::clone(&timestamps),
                rows: self.load_rows(&versions).await?,
                versions,
            };
            if running.len() >= self.throttle.threads
                && let Some(oldest) = running.pop_front()
            {
                found.extend(join_check(oldest).await?);
            }
            let checker = Arc::clone(&checker);
            running.push_back(self.resources.spawn(move || checker.check(&page)).await);
        }

        for task in running {
            found.extend(join_check(task).await?);
        }

        let is_corrupt =
            |kind: &&InconsistencyKind| matches!(kind, InconsistencyKind::Corrupt { .. });
        let mut lost: HashSet<_> = found
            .iter()
            .filter(is_corrupt)
            .filter_map(|kind| kind.version())
            .collect();
        self.remove_backed_up(&mut lost, |_| true).await?;

        for kind in found {
            let source = match kind {
                InconsistencyKind::Refused { .. } => RepairSource::Unrepairable,
                _ if kind.version().is_some_and(|id| lost.contains(&id)) => RepairSource::Devices,
                _ => RepairSource::Bucket,
            };
            self.report.add(kind, source);
        }

        self.pace(cost).await;
        Ok(())
    }

    /// Reads the next page of the versions in `ids`, and advances `ids` past that page. Returns
    /// `None` once `ids` is empty.
    pub(super) async fn next_page(
        &self,
        ids: &mut &[ContentId],
    ) -> Result<Option<Vec<StoredVersion>>, StoreError> {
        let requested = &ids[..ids.len().min(PAGE_VERSIONS)];
        if requested.is_empty() {
            return Ok(None);
        }
        let versions = self
            .store
            .versions(self.space, requested, PAGE_BYTES)
            .await?;
        let last = versions
            .last()
            .and_then(|last| requested.iter().position(|id| *id == last.id));
        *ids = &ids[last.map_or(requested.len(), |last| last + 1)..];
        Ok(Some(versions))
    }

    async fn load_checker(&mut self, row: &KeptSpace) -> Result<Arc<VersionChecker>, BackupError> {
        if let Some(checker) = &self.checker {
            return Ok(Arc::clone(checker));
        }
        let store = self.store;
        let space = self.space;
        let is_small =
            store.access_bytes(space).await? <= self.throttle.slice_bytes / HISTORY_BUDGET_DIVISOR;
        let constitution = parse_constitution(*space, &row.constitution).filter(|_| is_small);
        let checker = VersionChecker::load(store, *space, constitution, &self.resources).await?;
        Ok(Arc::clone(self.checker.insert(Arc::new(checker))))
    }

    /// Loads the rows of the versions, their records and those records' first versions.
    async fn load_rows(&self, versions: &[StoredVersion]) -> Result<RowSet, StoreError> {
        let wanted = RowQuery {
            versions: versions.iter().map(|version| version.id).collect(),
            records: versions.iter().map(|version| version.key.clone()).collect(),
            ..RowQuery::default()
        };
        let mut found = self.store.read(self.space, &wanted).await?;
        let first: HashSet<_> = found
            .versions
            .values()
            .filter_map(|row| row.genesis)
            .collect();
        let wanted = RowQuery {
            versions: first
                .into_iter()
                .filter(|id| !found.versions.contains_key(id))
                .collect(),
            ..RowQuery::default()
        };
        found
            .versions
            .extend(self.store.read(self.space, &wanted).await?.versions);
        Ok(found)
    }
}
