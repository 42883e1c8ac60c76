//! The paged comparison of all host records with their backups.

use billing::document::BucketSecret;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use store::{RecordKind, StoreError, StoreFuture};

use super::comparison::{Comparison, RecordError, read_rows};
use super::deferred::FailedRecord;
use super::history::{self, Backup, History, IdStream};
use super::kind::{Kind, Outcome, Row};
use super::ledger_scrub::LedgerListing;
use super::subscriptions::Subscriptions;
use super::{RecordMode, Records};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{FailedObjects, HostBucket, failed_object};

const PAGE_SIZE: usize = 200;

/// The number of records that are compared concurrently while the host may be serving. A comparison
/// spends most of its time waiting for the bucket.
const CONCURRENT_CHECKS: usize = 16;

/// The page size of a restore. A page ends with its slowest read, so it must hold several rounds of
/// reads.
const RESTORE_PAGE_SIZE: usize = 1_000;

/// The number of lost rows, or ledgers, that are written concurrently.
const CONCURRENT_WRITES: usize = 8;

/// The results of comparing the host records of one kind with their backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCounts {
    /// Records that have a readable backup.
    pub backed_up: u64,
    /// Backups that are missing, outdated or damaged, and that a repair would write again.
    pub wrong_in_bucket: u64,
    /// Rows that are missing, outdated or damaged, and that a repair would restore. A ledger's
    /// stored balance counts as a row.
    pub wrong_in_database: u64,
    /// Records that were repaired, as confirmed by a second comparison.
    pub repaired: u64,
    /// Records that cannot be repaired, or whose check failed in the database.
    pub damaged: u64,
    /// Records that were not checked or repaired, because a request to the bucket failed.
    #[serde(default)]
    pub failed: u64,
}

/// Which of the given records [`RecordPass::compare`] compares.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    All,
    /// Only the records that have no database row.
    WithoutRow,
    /// All records except those that have an intact row and no pending backup.
    InDoubt,
}

/// The progress of a comparison of all host records with their backups. Each kind of record takes
/// two steps: one lists the bucket to find the records that have no row, and the other pages
/// through the rows.
///
/// A pass can be serialized and resumed. If it was paging through rows, it resumes with the next
/// page. If it was listing the bucket, it starts that listing again.
#[derive(Default, Serialize, Deserialize)]
pub struct RecordPass {
    step: usize,
    /// The last id of the previous page of rows.
    after: Option<String>,
    #[serde(default)]
    rows: u64,
    #[serde(skip)]
    listing: Option<IdStream>,
    /// The number of the scheduled scrub that this pass makes. Any other pass reads every backup.
    #[serde(default)]
    schedule: Option<u64>,
    /// The listing of the ledger with which the previous page ended.
    #[serde(skip)]
    pub(super) open_ledger: Option<LedgerListing>,
    counts: [RecordCounts; RecordKind::ALL.len()],
    /// A possibly transient error that occurred while a record was being checked.
    #[serde(skip)]
    failure: Option<BackupError>,
    /// The records with a failing object, since the caller last took them.
    #[serde(skip)]
    failed_records: Vec<FailedRecord>,
    /// Whether this pass has deferred a ledger entry that exists only as a damaged backup.
    #[serde(skip)]
    pub(super) has_deferred_entry: bool,
    /// The failing objects since this pass was created or deserialized.
    #[serde(skip)]
    failed_objects: FailedObjects,
    /// The number of concurrent bucket requests, if the host does not serve during this pass.
    #[serde(skip)]
    requests: Option<usize>,
}

impl RecordPass {
    /// Compares all host records with their backups. If the check of one record fails, the pass
    /// continues with the others.
    ///
    /// # Errors
    /// The bucket or the database is unavailable.
    pub async fn run(records: &Records<'_>, mode: RecordMode) -> Result<RecordPass, BackupError> {
        let mut pass = RecordPass::default();
        while pass.next_page(records, mode).await? {
            pass.failed_records.clear();
        }
        Ok(pass)
    }

    /// Creates the pass of the scheduled scrub with the given number, for [`RecordMode::Repair`].
    /// It reads a ledger's unchanged backups only if [`is_full_scrub`](crate::is_full_scrub) holds.
    pub fn scheduled(number: u64) -> RecordPass {
        RecordPass {
            schedule: Some(number),
            ..RecordPass::default()
        }
    }

    /// Returns the number that was given to [`RecordPass::scheduled`], if any.
    pub fn schedule(&self) -> Option<u64> {
        self.schedule
    }

    /// Creates a pass for a host that is not serving, and that may therefore use all of the
    /// bucket's descriptors.
    pub(crate) fn before_service(bucket: &HostBucket) -> RecordPass {
        RecordPass {
            requests: Some(bucket.concurrent_reads()),
            ..RecordPass::default()
        }
    }

    pub(super) fn page_size(&self) -> usize {
        self.requests.map_or(PAGE_SIZE, |_| RESTORE_PAGE_SIZE)
    }

    /// Returns the number of records of kind `K` to compare at once.
    pub(super) fn concurrency<K: Kind>(&self) -> usize {
        // A record's head is read together with the listing of its revisions.
        let requests_per_record = if K::HEAD_PREFIX.is_some() { 2 } else { 1 };
        self.requests.map_or(CONCURRENT_CHECKS, |requests| {
            (requests / requests_per_record).max(1)
        })
    }

    /// Reads every backup and counts the results, without using the database or changing anything.
    /// A restore into an empty database would insert the records counted as `backed_up`, and could
    /// not read the records counted as `damaged`.
    pub(crate) async fn rehearse(
        bucket: &HostBucket,
        secret: &BucketSecret,
    ) -> Result<RecordPass, BucketError> {
        let mut pass = RecordPass::default();
        for (kind, counts) in RecordKind::ALL.into_iter().zip(&mut pass.counts) {
            with_kind!(kind, K => {
                let mut backups = read_all::<K>(bucket, secret);
                while let Some(read) = backups.next().await {
                    let backup = match read {
                        Err(BucketError::ObjectFailed(failure)) => {
                            pass.failed_objects.add(failed_object(&failure));
                            continue;
                        }
                        backup => backup?,
                    };
                    counts.backed_up += u64::from(matches!(backup, Backup::Present(_)));
                    counts.damaged += u64::from(matches!(backup, Backup::Unreadable(_)));
                }
            });
        }
        Ok(pass)
    }

    /// Compares the next page. Returns whether more remain. `mode` must not change during a pass.
    ///
    /// # Errors
    /// The bucket or the database is unavailable. After an error, discard this pass and
    /// resume from a serialized copy.
    pub async fn next_page(
        &mut self,
        records: &Records<'_>,
        mode: RecordMode,
    ) -> Result<bool, BackupError> {
        let Some(kind) = self.kind() else {
            return Ok(false);
        };
        // Choose the order of the two steps. A repair lists the bucket before it pages through the
        // rows, so that lost rows are back before the data derived from them is checked. A restore
        // lists the bucket last, because otherwise it would read the backup of each inserted row
        // twice.
        let is_listing = self.step.is_multiple_of(2) != (mode == RecordMode::Restore);
        // A listing of all ledgers can take hours and cannot be resumed. A restore therefore lists
        // each ledger with its subscription.
        if mode == RecordMode::Restore && kind == RecordKind::LedgerEntry && is_listing {
            self.step += 1;
            return Ok(true);
        }

        let ids: Vec<String> = if is_listing {
            let list = || with_kind!(kind, K => history::list::<K>(records.bucket));
            let listing = self.listing.get_or_insert_with(list);
            listing.take(PAGE_SIZE).try_collect().await?
        } else {
            let after = self.after.as_deref();
            records.store.record_ids(kind, after, PAGE_SIZE).await?
        };
        let selection = if is_listing {
            Selection::WithoutRow
        } else if mode == RecordMode::Restore && kind == RecordKind::LedgerEntry {
            Selection::InDoubt
        } else {
            Selection::All
        };
        if mode == RecordMode::Restore && kind == RecordKind::Subscription {
            let ledgers = if is_listing {
                without_row::<Subscriptions>(records, &ids).await?
            } else {
                ids.clone()
            };
            Box::pin(self.merge_ledgers(records, &ledgers)).await?;
        }
        with_kind!(kind, K => {
            if mode == RecordMode::Repair && kind == RecordKind::LedgerEntry && !is_listing {
                Box::pin(self.scrub_ledger_entries(records, &ids)).await?;
            } else {
                Box::pin(self.compare::<K>(records, &ids, selection, mode)).await?;
            }
            if !is_listing {
                Box::pin(self.check_derived::<K>(records, &ids, mode)).await?;
                self.rows += ids.len() as u64;
            }
        });

        self.after = ids.last().filter(|_| !is_listing).cloned();
        if ids.len() < PAGE_SIZE {
            self.step += 1;
            self.after = None;
            self.listing = None;
        }
        Ok(self.step < 2 * RecordKind::ALL.len())
    }

    /// Returns the kind of the records in the next page, or `None` if the pass has ended.
    pub fn kind(&self) -> Option<RecordKind> {
        RecordKind::ALL.get(self.step / 2).copied()
    }

    /// Returns the number of rows that the pass has paged through.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// The results so far for one kind.
    pub fn counts(&self, kind: RecordKind) -> RecordCounts {
        self.counts[kind as usize]
    }

    /// Returns the sum over all kinds of the count that `result` selects.
    pub fn total(&self, result: impl Fn(&RecordCounts) -> u64) -> u64 {
        self.counts.iter().map(result).sum()
    }

    pub(super) fn counts_mut(&mut self, kind: RecordKind) -> &mut RecordCounts {
        &mut self.counts[kind as usize]
    }

    /// Removes and returns a possibly transient error that has occurred in a record's check since
    /// the last call. The failure of a single object is not such an error.
    pub fn take_failure(&mut self) -> Option<BackupError> {
        self.failure.take()
    }

    /// Removes and returns the records with a failing object that were found since the last call.
    pub fn take_failed_records(&mut self) -> Vec<FailedRecord> {
        std::mem::take(&mut self.failed_records)
    }

    /// Returns the failing objects that this pass has found since it was created or deserialized.
    pub fn failed_objects(&self) -> &FailedObjects {
        &self.failed_objects
    }

    /// Fails if any record's check has failed since the last call, for whatever reason.
    pub(super) fn ensure_none_failed(&mut self) -> Result<(), BackupError> {
        let failed = self.take_failed_records().pop();
        let error = self.take_failure().or(failed.map(FailedRecord::into_error));
        error.map_or(Ok(()), Err)
    }

    /// Compares the records among `ids` that `selection` covers with their backups, repairs them as
    /// far as `mode` allows, and counts the outcomes.
    pub(super) async fn compare<K: Kind>(
        &mut self,
        records: &Records<'_>,
        ids: &[String],
        selection: Selection,
        mode: RecordMode,
    ) -> Result<(), BackupError> {
        let concurrency = self.concurrency::<K>();
        let mut page = Vec::new();
        for (id, state) in ids.iter().zip(read_rows::<K>(records, ids).await?) {
            let is_selected = match (selection, &state) {
                (Selection::All, _) | (Selection::InDoubt, None) => true,
                (Selection::InDoubt, Some(state)) => {
                    state.pending.is_some() || !matches!(state.row, Row::Present(_))
                }
                (Selection::WithoutRow, Some(state)) => !matches!(state.row, Row::Present(_)),
                (Selection::WithoutRow, None) => match K::parse_id(id) {
                    Some(id) => K::load(records, &id).await? == Row::Missing,
                    None => true,
                },
            };
            if is_selected {
                page.push((id.clone(), state));
            }
        }

        let mut lost = Vec::new();
        let mut tombstones = Vec::new();
        let mut inserted = Vec::new();
        let mut repairs = Vec::new();
        for read in Comparison::<K>::read_page(records, page, concurrency).await? {
            let comparison = match read {
                Ok(comparison) => comparison,
                Err(error) => {
                    self.count(K::KIND, Err(error))?;
                    continue;
                }
            };
            self.counts[K::KIND as usize].backed_up += u64::from(comparison.has_backup());
            tombstones.extend(comparison.lost_tombstone());
            if mode != RecordMode::Verify
                && let Some((key, object)) = comparison.damaged_entry()
            {
                // Defer the entry alone, so that its subscription is still charged and can end.
                records.store.defer_record(key, &object).await?;
                self.has_deferred_entry = true;
            }
            match comparison.lost_row() {
                Some(row) if mode != RecordMode::Verify => {
                    lost.push(row);
                    inserted.push(comparison);
                }
                _ => repairs.push(resolve(comparison, mode)),
            }
        }

        // Without these tombstones, every later recovery would read the deleted records again.
        let is_before_service = self.requests.is_some();
        if is_before_service && !tombstones.is_empty() {
            records.store.adopt_tombstones(&tombstones).await?;
        }
        if !lost.is_empty()
            && let Err(error) = K::insert(records, &lost, mode).await
        {
            tracing::debug!(%error, "could not insert a page of records; inserting them one by one");
        }
        let ids: Vec<_> = inserted.iter().map(|found| found.id().to_owned()).collect();
        let states = read_rows::<K>(records, &ids).await?;
        for (comparison, state) in inserted.into_iter().zip(states) {
            if state.is_some_and(|state| comparison.is_restored_in(&state, mode)) {
                self.count(K::KIND, Ok(Outcome::Repaired))?;
            } else {
                repairs.push(resolve(comparison, mode));
            }
        }

        for outcome in run_all(repairs, concurrency).await {
            match outcome {
                // Some records are missing from the database, and this error may have kept one of
                // them from being inserted. Record the error as a failure of the restore, because
                // the host must not serve without a record whose backup is intact.
                Err((_, error @ BackupError::Store(_)))
                    if mode == RecordMode::Restore && !lost.is_empty() =>
                {
                    self.counts[K::KIND as usize].damaged += 1;
                    self.failure.get_or_insert(error);
                }
                outcome => self.count(K::KIND, outcome)?,
            }
        }
        Ok(())
    }

    pub(super) async fn check_derived<K: Kind>(
        &mut self,
        records: &Records<'_>,
        ids: &[String],
        mode: RecordMode,
    ) -> Result<(), BackupError> {
        let groups = ids.chunk_by(|a, b| a.split('/').next() == b.split('/').next());
        let checks = groups.filter_map(|group| {
            let text = &group[0];
            let id = K::parse_id(text)?;
            let check = async move {
                let outcome = K::check_derived(records, &id, mode).await;
                outcome.map_err(|error| (text.clone(), error))
            };
            Some(check.boxed())
        });
        for outcome in run_all(checks.collect(), CONCURRENT_WRITES).await {
            self.count(K::KIND, outcome)?;
        }
        Ok(())
    }

    /// Adds one record's outcome to the counts.
    ///
    /// # Errors
    /// The outcome is an error that would affect every record: the database is unavailable, or the
    /// process is fenced.
    pub(super) fn count(
        &mut self,
        kind: RecordKind,
        outcome: Result<Outcome, RecordError>,
    ) -> Result<(), BackupError> {
        let counts = &mut self.counts[kind as usize];
        match outcome {
            Ok(Outcome::Consistent) => {}
            Ok(Outcome::WrongInBucket) => counts.wrong_in_bucket += 1,
            Ok(Outcome::WrongInDatabase) => counts.wrong_in_database += 1,
            Ok(Outcome::Repaired) => counts.repaired += 1,
            Ok(Outcome::Damaged) => counts.damaged += 1,
            Err((id, error)) => self.count_error(kind, &id, error)?,
        }
        Ok(())
    }

    fn count_error(
        &mut self,
        kind: RecordKind,
        id: &str,
        error: BackupError,
    ) -> Result<(), BackupError> {
        if let BackupError::Store(StoreError::Unavailable(_) | StoreError::Fenced) = error {
            return Err(error);
        }
        tracing::warn!(kind = kind.name(), %error, "could not check a record's backup");

        let counts = &mut self.counts[kind as usize];
        match &error {
            BackupError::Store(StoreError::Corrupt(_))
            | BackupError::Bucket(BucketError::InvalidDocument(_)) => counts.damaged += 1,
            BackupError::Bucket(BucketError::ObjectFailed(failure)) => {
                counts.failed += 1;
                let object = failed_object(failure);
                self.failed_objects.add(object.clone());
                self.failed_records
                    .push(FailedRecord::new(kind, id, object));
            }
            BackupError::Bucket(_) => {
                counts.failed += 1;
                self.failure.get_or_insert(error);
            }
            BackupError::Store(_) => {
                counts.damaged += 1;
                self.failure.get_or_insert(error);
            }
        }
        Ok(())
    }
}

fn resolve<'a, K: Kind>(
    comparison: Comparison<'a, K>,
    mode: RecordMode,
) -> BoxFuture<'a, Result<Outcome, RecordError>> {
    let id = comparison.id().to_owned();
    let outcome = comparison.resolve(mode);
    outcome.map_err(|error| (id, error)).boxed()
}

/// Reads the backup of every record of one kind, in no order.
pub(super) fn read_all<'a, K: Kind>(
    bucket: &'a HostBucket,
    secret: &'a BucketSecret,
) -> stream::BoxStream<'a, Result<Backup<K::Value>, BucketError>> {
    let read = move |id: String| async move {
        let history = History::<K>::new(bucket, secret, &id)?;
        Ok(bucket.read_object(|| history.read()).await?.backup)
    };
    let reads = history::list::<K>(bucket).map_ok(read);
    reads.try_buffer_unordered(CONCURRENT_CHECKS).boxed()
}

/// Returns those of `ids` that have no intact row.
async fn without_row<K: Kind>(
    records: &Records<'_>,
    ids: &[String],
) -> Result<Vec<String>, StoreError> {
    let mut missing = Vec::new();
    for (id, state) in ids.iter().zip(read_rows::<K>(records, ids).await?) {
        if !state.is_some_and(|state| matches!(state.row, Row::Present(_))) {
            missing.push(id.clone());
        }
    }
    Ok(missing)
}

/// Runs independent writes of rows concurrently. A failed write does not stop the others.
pub(super) async fn write_all<'a, T: Send + 'a>(
    writes: Vec<StoreFuture<'a, T>>,
) -> Result<(), StoreError> {
    let results = run_all(writes, CONCURRENT_WRITES).await;
    results.into_iter().try_for_each(|result| result.map(drop))
}

/// Runs `concurrency` of `checks` at once, and returns their results in no order.
pub(super) fn run_all<'a, T: Send + 'a>(
    checks: Vec<BoxFuture<'a, T>>,
    concurrency: usize,
) -> BoxFuture<'a, Vec<T>> {
    let checks = stream::iter(checks).buffer_unordered(concurrency);
    checks.collect().boxed()
}

/// Like [`run_all`], but stops at the first error.
pub(super) fn try_run_all<'a, T: Send + 'a>(
    checks: Vec<BoxFuture<'a, Result<T, BackupError>>>,
    concurrency: usize,
) -> BoxFuture<'a, Result<Vec<T>, BackupError>> {
    let checks = stream::iter(checks).buffer_unordered(concurrency);
    checks.try_collect().boxed()
}
