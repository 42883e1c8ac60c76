//! Deletes the rows of a space that is marked for deletion.
//!
//! Each transaction deletes one range of a table's key, and the next one resumes after that range.
//! The time therefore grows in proportion to the rows, whatever the table's statistics say.
//!
//! Each transaction that deletes a row also sets `spaces.deleting_since` to the current time. That
//! column thus tells how long a deletion has made no progress.

use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use store_macros::operation;

use crate::error::StoreResult;
use crate::middleware::Operation;
use crate::middleware::OperationKind::Space;
use crate::model::{DroppedFile, Lease};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::param::{Param, Params, ToParam};
use crate::sql::row::{FromRow, Row};
use crate::sql::transaction::Transaction;

/// The most rows that one transaction deletes.
const ROWS_PER_DELETE: u64 = 5_000;

/// The tables that hold a space's rows, in the order in which the rows are deleted. A table comes
/// before the tables that it refers to. Each name is paired with the columns that follow `space` in
/// a unique index.
const SPACE_TABLES: [(&str, &str); 18] = [
    ("flush_queue", "version"),
    ("dropped_bodies", "version"),
    ("file_refs", "version, id"),
    ("withheld_versions", "version"),
    ("waiting", "id"),
    ("records", "key"),
    (
        "versions",
        "/*postgres*/ no /*sqlite collection, timestamp, id*/",
    ),
    ("removed_versions", "id"),
    ("runs", "collection, first"),
    ("notes", "note"),
    ("accounts", "account"),
    ("read_keys", "read_key"),
    ("collections", "collection"),
    ("segments", "writer, counter"),
    ("replaced_segments", "writer, counter, name"),
    ("store_writers", "term"),
    // These come last, because an upload that was in flight can still add a row to them.
    ("file_parts", "id, size, part"),
    ("files", "id, size"),
];

/// Delete the rows of which the space `$1` has at most one. Only Postgres has `constitutions`.
const DELETE_SINGLE_ROWS: [Sql; 3] = [
    Sql::PerDatabase {
        postgres: "DELETE FROM constitutions WHERE space = $1",
        sqlite: "",
    },
    Sql::Portable(std::borrow::Cow::Borrowed(
        "DELETE FROM last_connections WHERE space = $1",
    )),
    Sql::Portable(std::borrow::Cow::Borrowed(
        "DELETE FROM space_listings WHERE space = $1",
    )),
];

/// For an average space, Postgres would rather sort all remaining rows than read an index in order.
const FORBID_SORTS: Sql = Sql::PerDatabase {
    postgres: "SET LOCAL enable_sort = off",
    sqlite: "",
};

const IS_MARKED: &str = "SELECT deleting_since IS NOT NULL FROM spaces WHERE space = $1";

const RECORD_PROGRESS: &str = "UPDATE spaces SET deleting_since = clock_timestamp()
    WHERE space = $1 AND deleting_since IS NOT NULL";

/// Selects up to `$4` files of the space `$1` that may have objects in the bucket, after the id
/// `$2` and the size `$3`.
pub(crate) const FILES_WITH_OBJECTS: &str = "SELECT id, size, writer, upload FROM files
    WHERE space = $1 AND (id, size) > ($2, $3) AND writer IS NOT NULL ORDER BY id, size LIMIT $4";

pub(crate) const DELETE_FILE_RANGE: &str =
    "DELETE FROM files WHERE space = $1 AND (id, size) >= ($2, $3) AND (id, size) <= ($4, $5)";

/// Selects the most milliseconds for which a deletion in any of the `$1` shards has made no
/// progress, or NULL if no space is being deleted. Reads one index entry for each shard.
const LONGEST_STALL: Sql = Sql::PerDatabase {
    postgres: "SELECT (extract(epoch FROM clock_timestamp() - min(oldest.since)) * 1000)::bigint
        FROM generate_series(0, $1::integer - 1) AS shards (shard) CROSS JOIN LATERAL (
            SELECT deleting_since AS since FROM spaces
            WHERE shard = shards.shard AND deleting_since IS NOT NULL
            ORDER BY deleting_since, space LIMIT 1
        ) oldest",
    sqlite: "SELECT CAST(unixepoch('subsec') * 1000 AS INTEGER) - (
            SELECT deleting_since FROM spaces WHERE shard = 0 AND deleting_since IS NOT NULL
            ORDER BY deleting_since, space LIMIT 1
        )",
};

/// A position in [`SPACE_TABLES`].
#[derive(Default)]
struct Cursor {
    /// An index into [`SPACE_TABLES`].
    table: usize,
    /// The last deleted key of that table. Empty at the table's start.
    after: Key,
}

/// The values of a table's key columns.
#[derive(Default)]
struct Key(Vec<KeyValue>);

#[derive(PartialEq)]
enum KeyValue {
    Integer(i64),
    Text(String),
    Bytes(Vec<u8>),
}

/// The deletion of a marked space's rows. These methods change nothing unless
/// [`Store::begin_deleting`] has marked the space.
impl Store {
    /// Returns at most `limit` of the space's files that may have objects in the bucket, whether or
    /// not a version references them. The files are ordered by id and size, and follow `after`.
    #[operation("maintenance", Backup)]
    pub async fn files_to_erase(
        &self,
        lease: &Lease,
        space: &ContentId,
        after: Option<FileRef>,
        limit: usize,
    ) -> StoreResult<Vec<DroppedFile>> {
        let Some((mut tx, number)) = self.begin_deletion_step(lease, space).await? else {
            return Ok(Vec::new());
        };
        let (id, size): (&[u8], u64) = match &after {
            Some(file) => (file.id.as_bytes(), file.size),
            None => (&[], 0),
        };
        let params: Params = &[&number, &id, &size, &limit];
        let files = tx.fetch_all(FILES_WITH_OBJECTS, params).await?;
        tx.commit().await?;
        Ok(files)
    }

    /// Deletes the rows of the files from `first` to `last`, in the order of
    /// [`Store::files_to_erase`]. The caller must have deleted their objects.
    #[operation("maintenance", Backup)]
    pub async fn delete_file_rows(
        &self,
        lease: &Lease,
        space: &ContentId,
        first: FileRef,
        last: FileRef,
    ) -> StoreResult<()> {
        let Some((mut tx, number)) = self.begin_deletion_step(lease, space).await? else {
            return Ok(());
        };
        let params: Params = &[&number, &first.id, &first.size, &last.id, &last.size];
        if tx.execute(DELETE_FILE_RANGE, params).await? > 0 {
            tx.execute(RECORD_PROGRESS, &[&number]).await?;
        }
        tx.commit().await
    }

    /// Deletes all rows of the space, except its row in `spaces`. Each transaction deletes a few
    /// thousand rows, so an interrupted call keeps its progress and can be repeated.
    pub async fn delete_rows(&self, lease: &Lease, space: &ContentId) -> StoreResult<()> {
        let op = Operation::new("delete_rows", "maintenance").with_kind(Space);
        let mut cursor = Cursor::default();
        while cursor.table < SPACE_TABLES.len() {
            self.run(op, self.delete_batch(lease, space, &mut cursor))
                .await?;
        }
        Ok(())
    }

    /// Returns the longest time for which the deletion of a space has made no progress, or `None`
    /// if no space is being deleted. A deletion that has not started yet counts from its request.
    #[operation("maintenance", Read)]
    pub async fn longest_deletion_stall(&self) -> StoreResult<Option<Duration>> {
        let stall: Option<i64> = self.read_one(LONGEST_STALL, &[&self.shards()]).await?;
        // The time is negative if the clock was set back.
        Ok(stall.map(|millis| Duration::from_millis(millis.try_into().unwrap_or(0))))
    }

    /// Deletes the rows that follow `cursor` in one transaction, and advances `cursor`.
    async fn delete_batch(
        &self,
        lease: &Lease,
        space: &ContentId,
        cursor: &mut Cursor,
    ) -> StoreResult<()> {
        // Each deleted row can add several pages to the WAL, so delete fewer rows per transaction
        // if the disk is nearly full.
        let has_room = self.ensure_room(ROWS_PER_DELETE * 4_096).await.is_ok();
        let limit = ROWS_PER_DELETE / if has_room { 1 } else { 100 };
        let Some((mut tx, number)) = self.begin_deletion_step(lease, space).await? else {
            cursor.table = SPACE_TABLES.len();
            return Ok(());
        };

        let mut deleted = 0;
        while deleted < limit && cursor.table < SPACE_TABLES.len() {
            deleted += delete_range(&mut tx, number, cursor, limit - deleted).await?;
        }
        if cursor.table == SPACE_TABLES.len() {
            for sql in DELETE_SINGLE_ROWS {
                deleted += tx.execute(sql, &[&number]).await?;
            }
        }

        if deleted > 0 {
            tx.execute(RECORD_PROGRESS, &[&number]).await?;
        }
        tx.commit().await
    }

    /// Like [`Store::begin_for_space`], but returns `None` unless the space is marked for deletion.
    async fn begin_deletion_step(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> StoreResult<Option<(Transaction<'_>, i64)>> {
        let kind = TransactionKind::DeleteVersions;
        let (mut tx, number) = self.begin_for_space_as(kind, lease, space).await?;
        if tx.fetch_one(IS_MARKED, &[&number]).await? {
            tx.execute(FORBID_SORTS, &[]).await?;
            return Ok(Some((tx, number)));
        }
        tx.roll_back().await?;
        Ok(None)
    }
}

/// Deletes at most `limit` rows of the cursor's table, and advances `cursor`. Returns their number.
async fn delete_range(
    tx: &mut Transaction<'_>,
    space: i64,
    cursor: &mut Cursor,
    limit: u64,
) -> StoreResult<u64> {
    let (table, columns) = SPACE_TABLES[cursor.table];
    let mut params: Vec<&dyn ToParam> = vec![&space];
    let lower_bound = compare(columns, ">", &cursor.after.0, &mut params);

    // The keys of the batch are not joined with the table. For such a join, Postgres expects an
    // average space, and compares each of the space's rows with each key.
    let offset = limit - 1;
    let select = format!(
        "SELECT {columns} FROM {table} WHERE space = $1 {lower_bound}
        ORDER BY {columns} LIMIT 1 OFFSET ${}",
        params.len() + 1
    );
    params.push(&offset);
    let last: Option<Key> = tx.fetch_optional(Sql::generated(select), &params).await?;
    let last = last.unwrap_or_default();

    let mut params: Vec<&dyn ToParam> = vec![&space];
    let range = range(columns, &cursor.after.0, &last.0, &mut params);
    let delete = format!("DELETE FROM {table} WHERE space = $1 {range}");
    let deleted = tx.execute(Sql::generated(delete), &params).await?;

    // Without an upper bound, the statement has deleted the rest of the table.
    cursor.table += usize::from(last.0.is_empty());
    cursor.after = last;
    Ok(deleted)
}

/// Returns the conditions for the keys after `after` and up to `last`, each with its `AND`, and
/// appends their values to `params`. An empty key is no bound.
fn range<'a>(
    columns: &str,
    after: &'a [KeyValue],
    last: &'a [KeyValue],
    params: &mut Vec<&'a dyn ToParam>,
) -> String {
    // For a comparison of rows, Postgres ends an index scan only when the first column changes. Each
    // batch would then pass all remaining segments of its writer. A list that differs between the
    // databases has only one column in Postgres.
    if let ([start, after @ ..], [end, last @ ..]) = (after, last)
        && start == end
        && !columns.contains("/*")
        && let Some((first, others)) = columns.split_once(", ")
    {
        params.push(start);
        let equality = format!("AND {first} = ${}", params.len());
        return format!("{equality} {}", range(others, after, last, params));
    }

    let lower_bound = compare(columns, ">", after, params);
    let upper_bound = compare(columns, "<=", last, params);
    format!("{lower_bound} {upper_bound}")
}

/// Returns `AND` and the comparison of `columns` with `key`, and appends the key to `params`.
/// Returns no text for an empty key.
fn compare<'a>(
    columns: &str,
    operator: &str,
    key: &'a [KeyValue],
    params: &mut Vec<&'a dyn ToParam>,
) -> String {
    if key.is_empty() {
        return String::new();
    }
    let mut placeholders = Vec::new();
    for value in key {
        params.push(value);
        placeholders.push(format!("${}", params.len()));
    }
    let values = placeholders.join(", ");
    let comparison = format!("AND ({columns}) {operator} ({values})");
    if key.len() > 1 {
        return comparison;
    }

    // If an average space has one row, all indexes that begin with `space` cost Postgres the same,
    // and it may filter the whole space through the wrong one. A comparison of rows costs less in
    // an index than in a filter, so a redundant one decides for the right index.
    format!(
        "{comparison} /*postgres*/ AND ({columns}, {columns}) {operator} ({values}, {values}) /*end*/"
    )
}

impl FromRow for Key {
    fn from_row(row: Row) -> StoreResult<Key> {
        // Text comes before bytes, because SQLite also decodes text as bytes.
        let decode = |index: usize| {
            let integer = row.get(index).map(KeyValue::Integer);
            integer
                .or_else(|_| row.get(index).map(KeyValue::Text))
                .or_else(|_| row.get(index).map(KeyValue::Bytes))
        };
        let values: StoreResult<_> = (0..row.column_count()).map(decode).collect();
        values.map(Key)
    }
}

impl ToParam for KeyValue {
    fn to_param(&self) -> Param<'_> {
        match self {
            KeyValue::Integer(value) => value.to_param(),
            KeyValue::Text(value) => value.to_param(),
            KeyValue::Bytes(value) => value.to_param(),
        }
    }
}
