//! Bulk reads: runs, items and versions. Each decodes its rows on the connection's thread.

use async_trait::async_trait;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use rows::StoredVersion;
use rusqlite::{Connection, OptionalExtension, Row, params};

use super::pool::Pool;
use super::query::{in_snapshot, record_call};
use crate::codec::{decode_item_key, item, span_bounds, sums};
use crate::error::StoreResult;
use crate::sql::backend::BulkReads;
use crate::sql::collection_name::{escape, unescape};
use crate::version_codec::{VersionColumns, VersionDecoder};

pub(super) const SPACE: &str = "SELECT space FROM spaces WHERE id = +?1";

pub(super) const RUNS: &str = "SELECT r.first, r.items, r.sum, r.shallow FROM collections c
    CROSS JOIN runs r ON r.space = c.space AND r.collection = c.collection
    WHERE c.space = +?1 AND c.name = +?2
    ORDER BY r.first";

/// Selects the items of one span. If `?7` is true, the statement selects the full set instead of the
/// shallow set, and reads only the index. An item that cannot be decoded is left out, like a missing
/// row.
pub(super) const ITEMS: &str =
    "SELECT v.timestamp, v.id FROM versions v INDEXED BY versions_by_item
    WHERE v.space = +?1
        AND v.collection = (SELECT collection FROM collections WHERE space = +?1 AND name = +?2)
        AND (v.timestamp, v.id) >= (+?3, +?4) AND (v.timestamp, v.id) < (+?5, +?6)
        AND length(v.id) = 32 AND v.timestamp >= 0
        AND (?7 OR v.always_shallow OR v.body IS NOT NULL)
    ORDER BY v.timestamp, v.id";

/// Selects the columns that [`decode`] reads, and then `$more`.
macro_rules! select_versions {
    ($more:literal, $source:literal, $condition:literal) => {
        concat!(
            "SELECT c.name, v.key, v.envelope, n.bytes, v.body, v.body_bytes, ",
            $more,
            " FROM ",
            $source,
            " LEFT JOIN collections c ON c.space = v.space AND c.collection = v.collection
            LEFT JOIN notes n ON n.space = v.space AND n.note = v.note WHERE ",
            $condition
        )
    };
}

pub(super) const VERSION: &str = select_versions!(
    "v.stub_bytes + v.body_bytes",
    "versions v",
    "v.space = +?1 AND v.id = +?2"
);

/// Selects the unflushed versions of the space `?1` in commit order. During a restore, skips the
/// versions that were read from the bucket.
pub(super) const UNFLUSHED: &str = select_versions!(
    "v.no, v.id",
    "spaces s CROSS JOIN flush_queue q ON q.space = s.space CROSS JOIN versions v ON v.no = q.version",
    "s.space = +?1 AND (s.restore_priority IS NULL OR NOT q.in_bucket) ORDER BY q.version"
);

impl Pool {
    /// Runs `read` on one snapshot, with the number of `space`. A space without a row gets a number
    /// that matches nothing.
    async fn read_space<T: Send + 'static>(
        &self,
        space: &ContentId,
        read: impl FnOnce(&Connection, Option<i64>) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        let id = *space.digest();
        self.call(move |connection| {
            record_call(0);
            in_snapshot(connection, || {
                let mut select = connection.prepare_cached(SPACE)?;
                let number = select.query_one([id], |row| row.get(0)).optional()?;
                read(connection, number)
            })
        })
        .await
    }
}

#[async_trait]
impl BulkReads for Pool {
    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Run>>> {
        let collections = collections.to_vec();
        self.read_space(space, move |connection, space| {
            let mut select = connection.prepare_cached(RUNS)?;
            let run = |row: &Row<'_>| {
                let blob = |index| bytes(row, index).unwrap_or_default();
                Ok(Run {
                    first: decode_item_key(blob(0))?,
                    sum: sums(row.get(1)?, blob(2), blob(3))?.at(depth),
                })
            };
            let runs = |name: &String| {
                let rows = select.query_and_then(params![space, escape(name)], run)?;
                rows.collect::<StoreResult<_>>()
            };
            collections.iter().map(runs).collect()
        })
        .await
    }

    async fn items(
        &self,
        space: &ContentId,
        spans: &[(String, Vec<Span>)],
        depth: Depth,
    ) -> StoreResult<Vec<Vec<Item>>> {
        let collections = spans.to_vec();
        self.read_space(space, move |connection, space| {
            let mut select = connection.prepare_cached(ITEMS)?;
            let decode = |row: &Row<'_>| item(row.get(0)?, bytes(row, 1).unwrap_or_default());
            let is_full = depth == Depth::Full;
            let mut found = Vec::new();
            for (name, spans) in &collections {
                for (from, to) in spans.iter().map(span_bounds) {
                    let params = params![space, escape(name), from.0, from.1, to.0, to.1, is_full];
                    let items = select.query_and_then(params, decode)?;
                    found.push(items.collect::<StoreResult<_>>()?);
                }
            }
            Ok(found)
        })
        .await
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> StoreResult<Vec<StoredVersion>> {
        let ids = ids.to_vec();
        let mut decoder = VersionDecoder::new(space);
        self.read_space(space, move |connection, space| {
            let mut select = connection.prepare_cached(VERSION)?;
            let mut versions = Vec::with_capacity(ids.len());
            let mut total = 0_usize;
            for id in ids {
                let mut rows = select.query(params![space, id.digest()])?;
                let Some(row) = rows.next()? else {
                    continue;
                };
                total = total.saturating_add(row.get(6).unwrap_or(0));
                if total > max_bytes && !versions.is_empty() {
                    break;
                }
                versions.push(decode(&mut decoder, id, row));
            }
            Ok(versions)
        })
        .await
    }

    /// Returns a space's unflushed versions in commit order, each with its row number. The result
    /// has as many versions as fit into `max_bytes`, but always includes the first version.
    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> StoreResult<Vec<(i64, StoredVersion)>> {
        let mut decoder = VersionDecoder::new(space);
        self.read_space(space, move |connection, space| {
            let mut select = connection.prepare_cached(UNFLUSHED)?;
            let mut rows = select.query([space])?;
            let mut versions = Vec::new();
            let mut total = 0;
            while let Some(row) = rows.next()? {
                let id = ContentId::from_digest(row.get(7).unwrap_or_default());
                let version = decode(&mut decoder, id, row);
                total += version.stored_bytes();
                if total > max_bytes && !versions.is_empty() {
                    break;
                }
                versions.push((row.get(6)?, version));
            }
            Ok(versions)
        })
        .await
    }
}

/// `None` unless the column is a text or a blob.
fn bytes<'a>(row: &'a Row<'_>, index: usize) -> Option<&'a [u8]> {
    row.get_ref(index).ok()?.as_bytes().ok()
}

/// Decodes the first columns of `select_versions!`.
fn decode(decoder: &mut VersionDecoder, id: ContentId, row: &Row<'_>) -> StoredVersion {
    let columns = || {
        Some(VersionColumns {
            id,
            collection: unescape(&String::from_utf8_lossy(bytes(row, 0)?)),
            key: bytes(row, 1)?,
            envelope: bytes(row, 2)?,
            note: bytes(row, 3),
            body: bytes(row, 4),
            body_bytes: row.get(5).ok()?,
        })
    };
    let version = columns().and_then(|columns| decoder.decode(columns));
    version.unwrap_or_else(|| StoredVersion::damaged(id))
}
