//! Reads a whole space in short statements, so that a slow consumer holds no snapshot.
//!
//! An export reads the versions that existed at its start, in commit order. A device may edit a
//! record meanwhile, which drops the body that the export has yet to read. The export then catches
//! up with that record once: it adds the current version, after the versions that one depends on.
//! Further edits add no work, so an export ends however fast devices write.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::requirement::ACCESS_COLLECTIONS;
use rows::StoredVersion;

use crate::error::{StoreError, StoreResult};
use crate::middleware::Operation;
use crate::model::HostedSpace;
use crate::sql::Store;
use crate::sql::operations::backup::quarantine::NEXT_COPY;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};
use crate::version_codec::decode_version;

/// The version numbers that one statement lists. SQLite has no index on a space's numbers, so each
/// page reads all of the space's index entries. To keep pages few, each is four times the last.
const FIRST_PAGE_NUMBERS: usize = 1_000;
const MAX_PAGE_NUMBERS: usize = 100_000;

/// The most versions and bytes that one statement reads. It always reads one version.
const BATCH_VERSIONS: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

/// How often and how long an export waits for the bodies of edits. A device sends the stubs of a
/// record's history first, and each of them is the current version until the next one arrives.
const BODY_WAITS: u32 = 50;
const BODY_WAIT: Duration = Duration::from_millis(100);

/// Selects the number of the space `$1`, and of its newest version.
const START: &str = "SELECT s.space, coalesce((
        SELECT max(no) FROM versions /*sqlite INDEXED BY versions_by_item*/ WHERE space = s.space
    ), 0) FROM spaces s WHERE s.id = $1";

/// Selects the [`Fingerprint`] of the space `$1`, for the versions up to the number `$2`.
const FINGERPRINT: &str = "SELECT s.space,
        s.versions - (
            SELECT count(*) FROM versions /*sqlite INDEXED BY versions_by_item*/
            WHERE space = s.space AND no > $2
        ),
        (SELECT id FROM versions WHERE space = s.space AND no = $2),
        (SELECT count(*) FROM spaces WHERE quarantine_of = s.id AND deleting_since IS NULL)
    FROM spaces s WHERE s.id = $1 AND s.is_kept AND s.restore_priority IS NULL";

/// Selects up to `$4` version numbers of the space `$1`, above `$2` and up to `$3`.
const NUMBERS: &str = "SELECT no FROM versions /*sqlite INDEXED BY versions_by_item*/
    WHERE space = $1 AND no > $2 AND no <= $3 ORDER BY no LIMIT $4";

/// Like [`NUMBERS`], with each version's key and collection. The versions are recent, so SQLite
/// finds them sooner by number than through the space's index.
const LATER_VERSIONS: &str = "SELECT v.no, v.key,
        (SELECT name FROM collections WHERE space = v.space AND collection = v.collection)
    FROM versions v WHERE /*sqlite +*/v.space = $1 AND v.no > $2 AND v.no <= $3
    ORDER BY v.no LIMIT $4";

/// Selects up to `$3` version numbers of the quarantined copy `$1`, above `$2`. The second column
/// says whether the space `$4` had the same version, with a number up to `$5`.
const QUARANTINED: &str = "SELECT q.no, coalesce((
        SELECT v.no <= $5 FROM versions v WHERE v.space = $4 AND same_id(v.id, q.id)
    ), false)
    FROM (
        SELECT no FROM versions /*sqlite INDEXED BY versions_by_item*/
        WHERE space = $1 AND no > $2 ORDER BY no LIMIT $3
    ) AS page INNER JOIN versions q ON q.space = $1 AND q.no = page.no ORDER BY q.no";

/// Selects a version for each of the ascending numbers `$2` in the space `$1`, as long as they fit
/// into `$3` bytes. `$found` is the version's number, given the `listed` one.
macro_rules! select_batch {
    ($found:literal) => {
        concat!(
            "WITH found AS MATERIALIZED (
                SELECT s.space, listed.no AS listed, ",
            $found,
            " AS no FROM spaces s CROSS JOIN /*postgres*/ unnest($2::bigint[]) AS listed (no)
                    /*sqlite (SELECT value AS no FROM json_each($2)) AS listed*/
                WHERE s.space = $1 AND s.deleting_since IS NULL
            ), measured AS MATERIALIZED (
                SELECT found.space, found.listed, found.no, row_number() OVER list AS nth,
                    sum((
                        SELECT greatest(CAST(stub_bytes AS bigint) + body_bytes, 0) FROM versions
                        WHERE space = found.space AND no = found.no
                    )) OVER list AS bytes
                FROM found WINDOW list AS (ORDER BY found.listed ROWS UNBOUNDED PRECEDING)
            )
            SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, m.listed, v.no,
                CASE WHEN v.body IS NULL AND NOT v.deleted
                    THEN (SELECT current FROM records WHERE space = v.space AND key = v.key) END
            FROM measured m INNER JOIN versions v ON v.space = m.space AND v.no = m.no
            LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
            LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
            WHERE m.bytes <= $3 OR m.nth = 1 ORDER BY m.listed"
        )
    };
}

const LISTED_VERSIONS: &str = select_batch!("listed.no");

/// Selects the current version of each listed version's record.
const CURRENT_VERSIONS: &str = select_batch!(
    "coalesce((
        SELECT current FROM records WHERE space = s.space
            AND key = (SELECT key FROM versions WHERE space = s.space AND no = listed.no)
    ), listed.no)"
);

/// The failure of an export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The space is neither hosted nor retained.
    #[error("the space is not hosted here")]
    NotHosted,
    /// The space awaits a restore, so its rows are incomplete.
    #[error(
        "the space has not been restored from the bucket yet; run the host and retry when the \
         restore has finished"
    )]
    Restoring,
    /// Versions that existed at the start may have been missed.
    #[error("a space was erased, pruned or rebuilt during the export; export again")]
    Changed,
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What new versions leave unchanged, but an erasure, a pruning, a rebuild or a rollback does not.
#[derive(Debug, PartialEq, Eq)]
struct Fingerprint {
    number: i64,
    versions: i64,
    /// SQLite reuses the number of a version that was removed.
    newest_id: Option<Vec<u8>>,
    quarantined_copies: i64,
}

impl FromRow for Fingerprint {
    fn from_row(row: Row) -> StoreResult<Fingerprint> {
        Ok(Fingerprint {
            number: row.get(0)?,
            versions: row.get(1)?,
            newest_id: row.get(2)?,
            quarantined_copies: row.get(3)?,
        })
    }
}

/// A space that is being exported. It holds no lock, lease or connection.
pub struct SpaceExport {
    store: Store,
    row: HostedSpace,
    /// The number of the newest version at the start.
    newest: i64,
    fingerprint: Fingerprint,
}

impl SpaceExport {
    /// Starts the export of a hosted, suspended or retained space.
    ///
    /// # Errors
    /// [`ExportError`].
    pub async fn start(store: &Store, space: &ContentId) -> Result<SpaceExport, ExportError> {
        let status = store.space_status(space).await?;
        let status = status.ok_or(ExportError::NotHosted)?;
        if status.needs_restore {
            return Err(ExportError::Restoring);
        }

        let start: Option<(i64, i64)> = read(store, START, &[space]).await?.pop();
        let (number, newest) = start.ok_or(ExportError::Changed)?;
        let fingerprint: Option<Fingerprint> =
            read(store, FINGERPRINT, &[space, &newest]).await?.pop();
        let fingerprint = fingerprint.filter(|fingerprint| fingerprint.number == number);
        Ok(SpaceExport {
            store: store.clone(),
            row: status.row,
            newest,
            fingerprint: fingerprint.ok_or(ExportError::Changed)?,
        })
    }

    /// The space's row at the start.
    pub fn row(&self) -> &HostedSpace {
        &self.row
    }

    /// Streams every version that existed at the start, and a later version of each record whose
    /// body was dropped before it was read. The versions that only a quarantined copy has come
    /// last. Some may be [damaged](StoredVersion::is_damaged). The stream ends with a
    /// [check](SpaceExport::check).
    pub fn versions(&self) -> BoxStream<'_, Result<StoredVersion, ExportError>> {
        let cursor = Cursor {
            export: self,
            source: self.fingerprint.number,
            listed: Some(0),
            page_numbers: FIRST_PAGE_NUMBERS,
            unread: VecDeque::new(),
            edits: Edits::default(),
        };
        let batches = stream::try_unfold(cursor, async |mut cursor| {
            let batch = cursor.next_batch().await?;
            Ok::<_, ExportError>(batch.map(|batch| (stream::iter(batch).map(Ok), cursor)))
        });
        batches.try_flatten().boxed()
    }

    /// Checks that the space still has everything that it had at the start.
    ///
    /// # Errors
    /// [`ExportError::Changed`] after an erasure, a pruning, a rebuild or a rollback.
    pub async fn check(&self) -> Result<(), ExportError> {
        let params: Params = &[&self.row.space, &self.newest];
        let now: Option<Fingerprint> = read(&self.store, FINGERPRINT, params).await?.pop();
        if now.as_ref() == Some(&self.fingerprint) {
            Ok(())
        } else {
            Err(ExportError::Changed)
        }
    }
}

/// A row of `select_batch!`.
struct BatchRow {
    version: StoredVersion,
    /// The record's key in its stored form.
    key: Vec<u8>,
    number: i64,
    /// If the version is a stub, the number of its record's current version.
    current: Option<i64>,
}

/// The records that an export must catch up with. Each is named by one of its version numbers.
#[derive(Default)]
struct Edits {
    /// Records whose body may have been dropped before it was read.
    records: VecDeque<i64>,
    /// `sys.*` records that were written before the edits of `records`. They can hold the keys to
    /// those edits.
    system_records: VecDeque<i64>,
    /// By key, the numbers of the versions that each of these records has gained since the start.
    histories: HashMap<Vec<u8>, Vec<i64>>,
    /// The number up to which `histories` is complete.
    scanned: i64,
    /// Current versions by number. They were read whole, and wait for their histories.
    current: HashMap<i64, StoredVersion>,
    body_waits: u32,
}

/// The position of an export.
struct Cursor<'a> {
    export: &'a SpaceExport,
    /// The number of the space, and later that of each of its quarantined copies.
    source: i64,
    /// The last number that was listed. `None` once `source` has no more.
    listed: Option<i64>,
    page_numbers: usize,
    /// The ascending numbers of the versions to return next.
    unread: VecDeque<i64>,
    edits: Edits,
}

impl Cursor<'_> {
    async fn next_batch(&mut self) -> Result<Option<Vec<StoredVersion>>, ExportError> {
        let export = self.export;
        while self.unread.is_empty() {
            if let Some(after) = self.listed {
                self.list(after).await?;
            } else if !self.edits.records.is_empty() || !self.edits.system_records.is_empty() {
                self.catch_up().await?;
            } else if !self.start_next_copy().await? {
                export.check().await?;
                return Ok(None);
            }
        }

        let count = self.unread.len().min(BATCH_VERSIONS);
        let numbers: Vec<i64> = self.unread.range(..count).copied().collect();
        let rows = self.read_batch(LISTED_VERSIONS, &numbers).await?;
        self.unread.drain(..rows.len());

        let mut versions = Vec::with_capacity(rows.len());
        for row in rows {
            if !self.is_in_copy()
                && row.number <= export.newest
                && row.current > Some(export.newest)
                && let Entry::Vacant(history) = self.edits.histories.entry(row.key)
            {
                history.insert(Vec::new());
                self.edits.records.push_back(row.number);
            }
            let read_earlier = self.edits.current.remove(&row.number);
            versions.push(read_earlier.unwrap_or(row.version));
        }
        Ok(Some(versions))
    }

    fn is_in_copy(&self) -> bool {
        self.source != self.export.fingerprint.number
    }

    /// Adds the next page of the source's numbers to `unread`.
    async fn list(&mut self, after: i64) -> StoreResult<()> {
        let SpaceExport { store, newest, .. } = self.export;
        let limit = self.page_numbers;
        self.page_numbers = (4 * limit).min(MAX_PAGE_NUMBERS);
        let page: Vec<(i64, bool)> = if self.is_in_copy() {
            let space = self.export.fingerprint.number;
            let params: Params = &[&self.source, &after, &limit, &space, newest];
            read(store, QUARANTINED, params).await?
        } else {
            let params: Params = &[&self.source, &after, newest, &limit];
            let numbers: Vec<i64> = read(store, NUMBERS, params).await?;
            numbers.into_iter().map(|number| (number, false)).collect()
        };

        let last = page.last().filter(|_| page.len() == limit);
        self.listed = last.map(|(number, _)| *number);
        let wanted = page.into_iter().filter(|(_, is_exported)| !is_exported);
        self.unread.extend(wanted.map(|(number, _)| number));
        Ok(())
    }

    /// Returns false after the last quarantined copy.
    async fn start_next_copy(&mut self) -> Result<bool, ExportError> {
        let after = if self.is_in_copy() { self.source } else { 0 };
        let params: Params = &[&self.export.row.space, &after];
        let next = read(&self.export.store, NEXT_COPY, params).await?.pop();
        let Some(copy) = next else {
            return Ok(false);
        };
        // A rebuild has turned the exported rows themselves into a copy.
        if copy == self.export.fingerprint.number {
            return Err(ExportError::Changed);
        }
        self.source = copy;
        self.listed = Some(0);
        Ok(true)
    }

    /// Reads the current versions of some edited records, and adds them to `unread`, with their
    /// histories and the access changes before them.
    async fn catch_up(&mut self) -> Result<(), ExportError> {
        let is_system = self.edits.records.is_empty();
        let queue = self.edits.queue(is_system);
        let mut numbers: Vec<i64> = queue.drain(..queue.len().min(BATCH_VERSIONS)).collect();
        numbers.sort_unstable();
        let rows = self.read_batch(CURRENT_VERSIONS, &numbers).await?;

        let may_wait = self.edits.body_waits < BODY_WAITS;
        let queue = self.edits.queue(is_system);
        queue.extend(&numbers[rows.len()..]);
        let mut ready = Vec::new();
        for (row, number) in rows.into_iter().zip(numbers) {
            match row.current {
                Some(_) if may_wait => queue.push_back(number),
                _ => ready.push(row),
            }
        }
        let Some(last) = ready.iter().map(|row| row.number).max() else {
            self.edits.body_waits += 1;
            tokio::time::sleep(BODY_WAIT).await;
            return Ok(());
        };

        // Writing `sys.*` records must not prolong the export, so they add no further ones.
        let mut unread = self.scan_later_versions(last, !is_system).await?;
        for row in ready {
            // A version after the current one could supersede it without a body.
            let history = self.edits.histories.get(&row.key).into_iter().flatten();
            let needed = history.filter(|number| **number <= row.number);
            unread.extend(needed);
            self.edits.current.insert(row.number, row.version);
        }
        unread.sort_unstable();
        self.edits
            .current
            .retain(|number, _| unread.binary_search(number).is_ok());
        self.unread = unread.into();
        Ok(())
    }

    /// Extends the histories up to the number `last`, and returns the access changes among the
    /// versions that it passes.
    async fn scan_later_versions(&mut self, last: i64, adds_system: bool) -> StoreResult<Vec<i64>> {
        let SpaceExport { store, newest, .. } = self.export;
        let edits = &mut self.edits;
        let mut access_changes = Vec::new();
        edits.scanned = edits.scanned.max(*newest);
        while edits.scanned < last {
            let params: Params = &[&self.source, &edits.scanned, &last, &BATCH_VERSIONS];
            let page: Vec<Row> = read(store, LATER_VERSIONS, params).await?;
            for row in &page {
                let number = row.get(0)?;
                let key: Vec<u8> = row.get(1)?;
                let collection = row.collection_name(2).unwrap_or_default();
                edits.scanned = number;
                if ACCESS_COLLECTIONS.contains(&collection.as_str()) {
                    access_changes.push(number);
                } else if let Some(history) = edits.histories.get_mut(&key) {
                    history.push(number);
                } else if adds_system && collection.starts_with("sys.") {
                    edits.histories.insert(key, vec![number]);
                    edits.system_records.push_back(number);
                }
            }
            if page.len() < BATCH_VERSIONS {
                edits.scanned = last;
            }
        }
        Ok(access_changes)
    }

    /// Runs a `select_batch!`. Returns a row for each of the first `numbers`, and at least one.
    async fn read_batch(
        &self,
        sql: &'static str,
        numbers: &[i64],
    ) -> Result<Vec<BatchRow>, ExportError> {
        let params: Params = &[&self.source, &numbers, &BATCH_BYTES];
        let rows: Vec<Row> = read(&self.export.store, sql, params).await?;
        if rows.is_empty() {
            return Err(ExportError::Changed);
        }

        let decode = |(row, number): (&Row, &i64)| {
            if row.get::<i64>(7)? != *number {
                return Err(ExportError::Changed);
            }
            Ok(BatchRow {
                version: decode_version(&self.export.row.space, row, 0),
                key: row.get(2).unwrap_or_default(),
                number: row.get(8)?,
                current: row.get(9)?,
            })
        };
        rows.iter().zip(numbers).map(decode).collect()
    }
}

impl Edits {
    fn queue(&mut self, is_system: bool) -> &mut VecDeque<i64> {
        if is_system {
            &mut self.system_records
        } else {
            &mut self.records
        }
    }
}

/// Runs a statement as an operation of its own, so that no time limit spans the export.
async fn read<T: FromRow + Send>(
    store: &Store,
    sql: &'static str,
    params: Params<'_>,
) -> StoreResult<Vec<T>> {
    let operation = Operation::new("export", "maintenance");
    store.run(operation, store.read_all(sql, params)).await
}
