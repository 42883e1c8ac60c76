//! Going through a space in the store: a few runs of items at a time, with their versions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use engine::rows::{Found, StoredVersion, Wanted};
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;
use store::{Store, StoreError};
use tokio::task::JoinHandle;

use super::checking::{Came, Checker, Page};
use super::copies::Copies;
use super::difference::What;
use super::{Pace, Progress};

/// Runs of items that are read at once.
const RUNS: usize = 8;

/// Bytes of versions that are read at once, at least one version.
const PAGE_BYTES: usize = 4 << 20;

/// A space in the store, as far as it was gone through.
pub(super) struct Stored<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) space: ContentId,
    pub(super) checker: Arc<Checker>,
    pub(super) pace: Pace,
    pub(super) progress: &'a Progress,
    pub(super) copies: Copies,
    pub(super) wrong: Vec<What>,
    pub(super) versions: u64,
    pub(super) bytes: u64,
    under_way: VecDeque<JoinHandle<Vec<Came>>>,
}

impl<'a> Stored<'a> {
    pub(super) fn new(
        store: &'a dyn Store,
        space: ContentId,
        checker: Arc<Checker>,
        pace: Pace,
        progress: &'a Progress,
    ) -> Stored<'a> {
        Stored {
            store,
            space,
            checker,
            pace,
            progress,
            copies: Copies::default(),
            wrong: Vec::new(),
            versions: 0,
            bytes: 0,
            under_way: VecDeque::new(),
        }
    }

    /// Goes through all collections, of which these are said to be the sums.
    pub(super) async fn go_through(&mut self, sums: &[(String, Sums)]) -> Result<(), StoreError> {
        for (collection, sums) in sums {
            let mut is_right = true;
            for depth in Depth::ALL {
                let names = std::slice::from_ref(collection);
                let runs = self.store.runs(&self.space, names, depth).await?;
                let runs = runs.into_iter().next().unwrap_or_default();
                let (runs_match, all) = self.go_through_runs(collection, depth, &runs).await?;
                is_right &= runs_match && all == sums.at(depth);
            }
            if !is_right {
                self.wrong.push(What::Sum {
                    collection: collection.clone(),
                });
            }
        }
        while !self.under_way.is_empty() {
            self.take_oldest().await;
        }
        Ok(())
    }

    /// Goes through a collection; says whether its runs sum what they say, and what all comes to.
    async fn go_through_runs(
        &mut self,
        collection: &str,
        depth: Depth,
        runs: &[Run],
    ) -> Result<(bool, Sum), StoreError> {
        let spans = spans_of(runs);
        let (mut is_right, mut all) = (!runs.is_empty(), Sum::EMPTY);
        for (place, spans) in spans.chunks(RUNS).enumerate() {
            let began = Instant::now();
            let found = self
                .store
                .items(&self.space, collection, depth, spans)
                .await?;
            for (items, run) in found.iter().zip(runs.iter().skip(place * RUNS)) {
                let sum: Sum = items.iter().map(|item| &item.id).collect();
                is_right &= sum == run.sum;
            }
            let items: Vec<Item> = found.into_iter().flatten().collect();
            all.merge(&items.iter().map(|item| &item.id).collect());
            if depth == Depth::Full {
                self.read(&items).await?;
            }
            self.pace.rest(began).await;
        }
        Ok((is_right, all))
    }

    /// Reads the versions of items, and has them checked.
    async fn read(&mut self, items: &[Item]) -> Result<(), StoreError> {
        let ids = items.iter().map(|item| ContentId::from_digest(item.id));
        let ids: Vec<ContentId> = ids.collect();
        let mut left = &ids[..];
        while !left.is_empty() {
            let versions = self.store.versions(&self.space, left, PAGE_BYTES).await?;
            let last = versions.last().map(|version| version.id);
            let last = left.iter().position(|id| Some(*id) == last);
            let Some(end) = last.map(|last| last + 1) else {
                break;
            };
            let timestamps = items.iter().skip(ids.len() - left.len()).take(end);
            let timestamps = timestamps.map(|it| (ContentId::from_digest(it.id), it.timestamp));
            let page = Page {
                timestamps: timestamps.collect(),
                found: self.rows_of(&versions).await?,
                versions,
            };
            left = &left[end..];
            while self.under_way.len() >= self.pace.threads.max(1) {
                self.take_oldest().await;
            }
            let checker = Arc::clone(&self.checker);
            let checking = tokio::task::spawn_blocking(move || checker.check(&page));
            self.under_way.push_back(checking);
        }
        Ok(())
    }

    /// What the store notes of versions, of their records and of these' first versions.
    async fn rows_of(&self, versions: &[StoredVersion]) -> Result<Found, StoreError> {
        let wanted = |versions: &[StoredVersion]| Wanted {
            versions: versions.iter().map(|version| version.id).collect(),
            records: versions.iter().map(|version| version.key.clone()).collect(),
            bodies: Vec::new(),
            ..Wanted::default()
        };
        let mut found = match self.store.read(&self.space, &wanted(versions)).await {
            // Some row doesn't read: the others are to be found all the same.
            Err(StoreError::Corrupt(_)) if versions.len() > 1 => {
                let mut found = Found::default();
                for version in versions {
                    let wanted = wanted(std::slice::from_ref(version));
                    match self.store.read(&self.space, &wanted).await {
                        Ok(one) => {
                            found.versions.extend(one.versions);
                            found.records.extend(one.records);
                        }
                        Err(StoreError::Corrupt(_)) => {}
                        Err(error) => return Err(error),
                    }
                }
                found
            }
            Err(StoreError::Corrupt(_)) => Found::default(),
            found => found?,
        };
        let firsts = found.versions.values().filter_map(|held| held.genesis);
        let mut firsts: Vec<ContentId> = firsts
            .filter(|first| !found.versions.contains_key(first))
            .collect();
        firsts.sort_unstable();
        firsts.dedup();
        let wanted = Wanted {
            versions: firsts,
            ..Wanted::default()
        };
        match self.store.read(&self.space, &wanted).await {
            Ok(first) => found.versions.extend(first.versions),
            // Each is told of when its own turn comes.
            Err(StoreError::Corrupt(_)) => {}
            Err(error) => return Err(error),
        }
        Ok(found)
    }

    async fn take_oldest(&mut self) {
        let Some(checking) = self.under_way.pop_front() else {
            return;
        };
        // A check that panicked has checked nothing, so that its versions are missing.
        for came in checking.await.unwrap_or_default() {
            self.versions += 1;
            self.bytes += came.bytes;
            self.copies.put(came.id, came.copied);
            self.wrong.extend(came.wrong);
            self.progress.add_version();
        }
    }
}

/// The spans of runs, which together are everything.
fn spans_of(runs: &[Run]) -> Vec<Span> {
    if runs.is_empty() {
        return vec![Span::ALL];
    }
    let begins = runs.iter().map(|run| run.first);
    let ends = begins.clone().skip(1).map(Some).chain([None]);
    let spans = begins.zip(ends).enumerate().map(|(place, (first, to))| {
        // What sorts before all runs belongs to the first.
        let from = (place > 0).then_some(first);
        Span { from, to }
    });
    spans.collect()
}
