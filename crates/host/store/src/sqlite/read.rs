//! Bulk reads: runs, items and versions.
//!
//! Fetching a row from the connection's thread costs several times more than decoding it, so runs,
//! items and requested versions are concatenated into one row per request. Unflushed versions are
//! streamed until the size limit is reached.

use async_trait::async_trait;
use data_encoding::HEXUPPER;
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use rows::StoredVersion;
use sqlx::SqlitePool;

use super::error::store_error;
use super::json::{ids_json, spans_json, texts_json};
use crate::codec::{decode_item_key, item, sums, to_limit};
use crate::error::{StoreError, StoreResult, corrupt};
use crate::sql::backend::BulkReads;
use crate::sql::collection_name::{escape, unescape};
use crate::sql::row::{Row, group_by_position};
use crate::version_codec::{VersionColumns, VersionDecoder, decode_version};

pub(super) const RUNS: &str = "SELECT requested.key, (
        SELECT group_concat(hex(r.first) || hex(r.sum) || hex(r.shallow) || r.items) FROM runs r
        WHERE r.space = c.space AND r.collection = c.collection
    )
    FROM spaces s
    CROSS JOIN json_each(?2) AS requested
    CROSS JOIN collections c ON c.space = s.space AND c.name = requested.value
    WHERE s.id = ?1";

/// Selects the items of each span in `?2`, as one list per span. If `?3` is true, the statement
/// selects the full set instead of the shallow set, and reads only the index. An item that cannot
/// be decoded is left out, like a missing row.
pub(super) const ITEMS: &str =
    "WITH requested (space, collection, position, from_time, from_id, to_time, to_id) AS MATERIALIZED (
        SELECT c.space, c.collection, span.value ->> 0,
            span.value ->> 1, unhex(span.value ->> 2), span.value ->> 3, unhex(span.value ->> 4)
        FROM spaces s
        CROSS JOIN json_each(?2) AS named
        CROSS JOIN collections c ON c.space = s.space AND c.name = named.key
        CROSS JOIN json_each(named.value) AS span
        WHERE s.id = ?1
    )
    SELECT requested.position, (
        SELECT group_concat(hex(v.id) || v.timestamp)
        FROM versions v INDEXED BY versions_by_item
        WHERE v.space = requested.space AND v.collection = requested.collection
            AND (v.timestamp, v.id) >= (requested.from_time, requested.from_id)
            AND (v.timestamp, v.id) < (requested.to_time, requested.to_id)
            AND length(v.id) = 32 AND v.timestamp >= 0
            AND (?3 OR v.always_shallow OR v.body IS NOT NULL)
    )
    FROM requested";

/// Selects the versions `v` that `$source` yields, as a single row. Each column after the first
/// concatenates one field of all those versions. The first column says how to split the other
/// columns, with [`LAYOUT_FIELDS`] numbers for each version: its `$position` in the request, its
/// `body_bytes`, and its length in each other column (-1 for NULL).
macro_rules! select_versions {
    ($position:literal, $source:literal, $condition:literal) => {
        concat!(
            "SELECT group_concat(concat_ws(',', ",
            $position,
            ", v.body_bytes,
                ifnull(octet_length(c.name), -1), length(v.key), length(v.envelope),
                ifnull(length(n.bytes), -1), ifnull(length(v.body), -1))),
            CAST(group_concat(c.name, '') AS BLOB), CAST(group_concat(v.key, '') AS BLOB),
            CAST(group_concat(v.envelope, '') AS BLOB), CAST(group_concat(n.bytes, '') AS BLOB),
            CAST(group_concat(v.body, '') AS BLOB) FROM ",
            $source,
            " LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
            LEFT JOIN notes n ON n.space = v.space AND n.note = v.note WHERE ",
            $condition
        )
    };
}

/// Selects all requested versions if they fit into `?3` bytes together, and otherwise none. This is
/// the usual case, and it avoids the costly running total of [`VERSIONS`].
pub(super) const ALL_VERSIONS_IF_SMALL: &str = select_versions!(
    "requested.rowid",
    "json_each(?2) AS requested
    CROSS JOIN spaces s ON s.id = ?1
    CROSS JOIN versions v ON v.space = s.space AND v.id = unhex(requested.value)",
    "(
        SELECT total(v.stub_bytes + v.body_bytes) FROM json_each(?2) AS requested
        CROSS JOIN spaces s ON s.id = ?1
        CROSS JOIN versions v ON v.space = s.space AND v.id = unhex(requested.value)
    ) <= ?3"
);

/// Selects the requested versions that fit into `?3` bytes, and the first version even if it does
/// not fit.
pub(super) const VERSIONS: &str = select_versions!(
    "measured.position",
    "(
        SELECT v.no, requested.rowid AS position, count(*) OVER list AS nth,
            total(v.stub_bytes + v.body_bytes) OVER list AS bytes
        FROM json_each(?2) AS requested
        CROSS JOIN spaces s ON s.id = ?1
        CROSS JOIN versions v ON v.space = s.space AND v.id = unhex(requested.value)
        WINDOW list AS (ORDER BY requested.rowid ROWS UNBOUNDED PRECEDING)
    ) AS measured
    CROSS JOIN versions v ON v.no = measured.no",
    "measured.bytes <= ?3 OR measured.nth = 1"
);

const LAYOUT_FIELDS: usize = 7;

/// Selects the unflushed versions of the space `?1` in commit order. During a restore, skips the
/// versions that were read from the bucket.
pub(super) const UNFLUSHED: &str =
    "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, v.no
    FROM spaces s
    CROSS JOIN flush_queue q ON q.space = s.space
    CROSS JOIN versions v ON v.no = q.version
    LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE s.id = ?1 AND (s.restore_priority IS NULL OR NOT q.in_bucket)
    ORDER BY q.version";

#[async_trait]
impl BulkReads for SqlitePool {
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>> {
        let rows: Vec<ListRow> = sqlx::query_as(RUNS)
            .bind(space.digest().as_slice())
            .bind(texts_json(collections.iter().map(|name| escape(name))))
            .fetch_all(self)
            .await
            .map_err(store_error)?;
        let runs = parse_lists(&rows, |text| {
            let (first, text) = parse_hex::<40>(text)?;
            let (sum, text) = parse_hex::<32>(text)?;
            let (shallow, items) = parse_hex::<40>(text)?;
            Ok(Run {
                first: decode_item_key(&first)?,
                sum: sums(parse_integer(items)?, &sum, &shallow)?.at(depth),
            })
        });
        group_by_position(runs, collections.len(), |run| run.first)
    }

    async fn items(
        &self,
        space: &ContentId,
        spans: &[(String, Vec<Span>)],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Item>>> {
        let rows: Vec<ListRow> = sqlx::query_as(ITEMS)
            .bind(space.digest().as_slice())
            .bind(spans_json(spans))
            .bind(depth == Depth::Full)
            .fetch_all(self)
            .await
            .map_err(store_error)?;
        let items = parse_lists(&rows, |text| {
            let (id, timestamp) = parse_hex::<32>(text)?;
            item(parse_integer(timestamp)?, &id)
        });
        let count = spans.iter().map(|(_, spans)| spans.len()).sum();
        group_by_position(items, count, |item| *item)
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>> {
        let query = |sql: &'static str| {
            sqlx::query(sql)
                .bind(space.digest().as_slice())
                .bind(ids_json(ids))
                .bind(to_limit(max_bytes))
        };
        let all = query(ALL_VERSIONS_IF_SMALL).fetch_one(self).await;
        let mut row = Row::Sqlite(all.map_err(store_error)?);
        if row.is_null(0)? {
            let prefix = query(VERSIONS).fetch_one(self).await;
            row = Row::Sqlite(prefix.map_err(store_error)?);
        }

        let layout = row.get::<Option<&str>>(0)?.into_iter();
        let layout = layout.flat_map(|list| list.split(',').map(parse_integer));
        let layout = layout.collect::<StoreResult<Vec<_>>>()?;
        let mut columns = [&[][..]; 5];
        for (column, index) in columns.iter_mut().zip(1..) {
            *column = row.get::<Option<&[u8]>>(index)?.unwrap_or_default();
        }

        let mut versions = Vec::with_capacity(layout.len() / LAYOUT_FIELDS);
        let mut decoder = VersionDecoder::new(space);
        for &[position, body_bytes, ref lengths @ ..] in layout.as_chunks::<LAYOUT_FIELDS>().0 {
            let id = usize::try_from(position)
                .ok()
                .and_then(|index| ids.get(index));
            let id = *id.ok_or_else(malformed_list)?;
            let [name, key, envelope, note, body] = std::array::from_fn(|index| {
                columns[index].split_off(..usize::try_from(lengths[index]).ok()?)
            });

            let mut decode = || {
                let columns = VersionColumns {
                    id,
                    collection: unescape(&String::from_utf8_lossy(name?)),
                    key: key?,
                    envelope: envelope?,
                    note,
                    body,
                    body_bytes: body_bytes.try_into().ok()?,
                };
                decoder.decode(columns)
            };
            versions.push((
                position,
                decode().unwrap_or_else(|| StoredVersion::damaged(id)),
            ));
        }

        versions.sort_by_key(|(position, _)| *position);
        Ok(versions.into_iter().map(|(_, version)| version).collect())
    }

    /// Returns a space's unflushed versions in commit order, each with its row number. The result
    /// has as many versions as fit into `max_bytes`, but always includes the first version.
    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<(i64, StoredVersion)>> {
        let query = sqlx::query(UNFLUSHED).bind(space.digest().as_slice());
        let mut rows = query.fetch(self);
        let mut versions = Vec::new();
        let mut bytes = 0;
        while let Some(row) = rows.try_next().await.map_err(store_error)? {
            let row = Row::Sqlite(row);
            let version = decode_version(space, &row, 0);
            bytes += version.stored_bytes();
            if bytes > max_bytes && !versions.is_empty() {
                break;
            }
            versions.push((row.get(7)?, version));
        }
        Ok(versions)
    }
}

/// One result row: the index of the request that it answers, and the results as a comma-separated
/// list. The list is `None` if the request has no results.
type ListRow = (i64, Option<String>);

/// Parses every list element and pairs it with its row's position.
fn parse_lists<T>(
    rows: &[ListRow],
    parse: impl Fn(&str) -> StoreResult<T>,
) -> impl Iterator<Item = StoreResult<(i64, T)>> {
    let elements = rows.iter().flat_map(|(position, list)| {
        let elements = list.iter().flat_map(|list| list.split(','));
        elements.map(move |text| (*position, text))
    });
    elements.map(move |(position, text)| Ok((position, parse(text)?)))
}

/// Decodes `LENGTH` bytes of hex from the start of `text`, and returns the remainder too.
fn parse_hex<const LENGTH: usize>(text: &str) -> StoreResult<([u8; LENGTH], &str)> {
    let mut bytes = [0; LENGTH];
    let (hex, rest) = text
        .split_at_checked(2 * LENGTH)
        .ok_or_else(malformed_list)?;
    let decoded = HEXUPPER.decode_mut(hex.as_bytes(), &mut bytes);
    decoded.map_err(|_| malformed_list())?;
    Ok((bytes, rest))
}

fn parse_integer(text: &str) -> StoreResult<i64> {
    text.parse().map_err(|_| malformed_list())
}

fn malformed_list() -> StoreError {
    corrupt("a query returned a malformed list")
}
