//! Bulk reads: runs, items and versions.
//!
//! Postgres sends a whole result even if the client stops reading. The statements that read
//! versions therefore apply the caller's byte limit in SQL, before they load any envelope or body.

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use rows::StoredVersion;

use super::pool::{Pool, Traffic};
use super::query;
use crate::codec::{decode_item_key, item, span_bounds, to_limit};
use crate::error::StoreResult;
use crate::sql::backend::BulkReads;
use crate::sql::collection_name::escape;
use crate::sql::dialect::{Sql, postgres_span_items};
use crate::sql::param::{Params, column};
use crate::sql::row::{Row, group_by_position};
use crate::version_codec::decode_version;

const RUNS: &str = "SELECT requested.position - 1, r.first, r.items, r.sum, r.shallow
    FROM spaces s
    CROSS JOIN unnest($2::text[]) WITH ORDINALITY AS requested (name, position)
    JOIN collections c ON c.space = s.space AND sha256(c.name::bytea) = sha256(requested.name::bytea)
    JOIN runs r ON r.space = c.space AND r.collection = c.collection
    WHERE s.id = $1";

/// The first part of the statement that selects the items in each requested span (a range of a
/// collection's items). [`postgres_span_items`] supplies the rest of the statement.
const ITEMS: &str = "SELECT requested.position - 1, v.timestamp, v.id
    FROM (
        SELECT c.space, c.collection, spans.*
        FROM spaces s
        CROSS JOIN unnest($2::text[]) WITH ORDINALITY AS named (name, number)
        JOIN collections c ON c.space = s.space AND sha256(c.name::bytea) = sha256(named.name::bytea)
        JOIN unnest($3::bigint[], $4::bytea[], $5::bigint[], $6::bytea[], $7::bigint[])
            WITH ORDINALITY AS spans (from_time, from_id, to_time, to_id, number, position)
            ON spans.number = named.number
        WHERE s.id = $1
    ) requested";

/// Selects the versions `$2` in order, as long as they fit into `$3` bytes. The first version is
/// selected even if it does not fit.
const VERSIONS: &str = "WITH ids AS MATERIALIZED (
        SELECT s.space, requested.id, requested.position
        FROM spaces s CROSS JOIN unnest($2::bytea[]) WITH ORDINALITY AS requested (id, position)
        WHERE s.id = $1
    )
    SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes
    FROM (
        SELECT v.space, v.no, ids.position, row_number() OVER list AS nth,
            sum(v.stub_bytes + v.body_bytes) OVER list AS bytes
        FROM ids JOIN versions v ON v.space = ids.space AND same_id(v.id, ids.id)
        WINDOW list AS (ORDER BY ids.position ROWS UNBOUNDED PRECEDING)
    ) measured
    JOIN versions v ON v.space = measured.space AND v.no = measured.no
    LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE measured.bytes <= $3 OR measured.nth = 1
    ORDER BY measured.position";

/// The most versions whose sizes one execution of [`UNFLUSHED`] adds up.
const UNFLUSHED_PAGE: i64 = 1_000;

/// Selects a page of the unflushed versions of the space `$1`: up to `$4` versions with numbers
/// above `$2`, as long as they fit into `$3` bytes. On the first page (`$2` is 0), the first
/// version is selected even if it does not fit. Each row also has the version's number and the
/// running total of bytes. During a restore, the statement skips the versions that were read from
/// the bucket.
const UNFLUSHED: &str = "SELECT v.id, c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, v.no,
        measured.bytes::bigint
    FROM (
        SELECT space, no, row_number() OVER list AS nth, sum(length) OVER list AS bytes
        FROM (
            SELECT v.space, v.no,
                v.stub_bytes + v.body_bytes AS length
            FROM spaces s
            CROSS JOIN LATERAL (
                SELECT space, version FROM flush_queue
                WHERE space = s.space AND version > $2 AND (s.restore_priority IS NULL OR NOT in_bucket)
                ORDER BY version LIMIT $4
            ) q
            JOIN versions v ON v.space = q.space AND v.no = q.version
            WHERE s.id = $1
        ) page
        WINDOW list AS (ORDER BY no ROWS UNBOUNDED PRECEDING)
    ) measured
    JOIN versions v ON v.space = measured.space AND v.no = measured.no
    LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
    LEFT JOIN notes n ON n.space = v.space AND n.note = v.note
    WHERE measured.bytes <= $3 OR (measured.nth = 1 AND $2 = 0)
    ORDER BY measured.no";

async fn fetch(pool: &Pool, sql: Sql, params: Params<'_>) -> StoreResult<Vec<Row>> {
    query::fetch_pooled(pool, Traffic::Read, sql, params).await
}

#[async_trait]
impl BulkReads for Pool {
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>> {
        let names = column(collections, |name| escape(name));
        let rows = fetch(self, RUNS.into(), &[space, &names]).await?;
        let runs = rows.iter().map(|row| {
            let run = Run {
                first: decode_item_key(row.get(1)?)?,
                sum: row.sums(2)?.at(depth),
            };
            Ok((row.get(0)?, run))
        });
        group_by_position(runs, collections.len(), |run| run.first)
    }

    async fn items(
        &self,
        space: &ContentId,
        spans: &[(String, Vec<Span>)],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Item>>> {
        let filter = match depth {
            Depth::Full => "",
            Depth::Shallow => "WHERE v.is_shallow",
        };
        let sql = Sql::generated(format!("{ITEMS} {} {filter}", postgres_span_items!()));
        let numbered = spans.iter().zip(1_i64..);
        let (bounds, numbers): (Vec<_>, Vec<_>) = numbered
            .flat_map(|((_, spans), number)| {
                spans.iter().map(move |span| (span_bounds(span), number))
            })
            .unzip();
        let params: Params = &[
            space,
            &column(spans, |(name, _)| escape(name)),
            &column(&bounds, |((time, _), _)| time),
            &column(&bounds, |((_, id), _)| id),
            &column(&bounds, |(_, (time, _))| time),
            &column(&bounds, |(_, (_, id))| id),
            &numbers,
        ];
        let rows = fetch(self, sql, params).await?;
        let decode = |row: &Row| Ok((row.get(0)?, item(row.get(1)?, row.get(2)?)?));
        // An item that cannot be decoded counts as a missing row.
        let items = rows.iter().map(decode).filter(Result::is_ok);
        group_by_position(items, bounds.len(), |item| *item)
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>> {
        let rows = fetch(self, VERSIONS.into(), &[space, &ids, &max_bytes]).await?;
        Ok(column(&rows, |row| decode_version(space, row, 0)))
    }

    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<(i64, StoredVersion)>> {
        let mut versions = Vec::new();
        let mut after = 0_i64;
        let mut remaining = to_limit(max_bytes);
        loop {
            // Every version has at least one byte, so no more than `remaining` versions can fit
            // into `remaining` bytes.
            let page = remaining.clamp(1, UNFLUSHED_PAGE);
            let rows = fetch(self, UNFLUSHED.into(), &[space, &after, &remaining, &page]).await?;
            for row in &rows {
                versions.push((row.get(7)?, decode_version(space, row, 0)));
            }
            let Some(last) = rows.last() else {
                return Ok(versions);
            };
            after = last.get(7)?;
            remaining -= last.get::<i64>(8)?;
            if to_limit(rows.len()) < page || remaining <= 0 {
                return Ok(versions);
            }
        }
    }
}
