//! Reads runs and items, and keeps the runs in step with the items as part of a commit.

use data_encoding::HEXUPPER;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::{Depth, Sums};
use sqlx::{SqliteConnection, SqlitePool};

use super::arrays::{blobs_json, spans_json, texts_json};
use super::error::store_error;
use super::rows::write_rows;
use crate::StoreError;
use crate::codec::{decode_item_key, item, item_key, span_bounds, sum_columns, sums};
use crate::failure::corrupt;
use crate::runs::{
    ItemSums, LongRun, RunUpdate, StoredRun, TouchedRun, group_by_position, grow, split,
};

/// The runs of each collection, concatenated into one string, because fetching a row costs several
/// times more than decoding it.
pub(super) const RUNS: &str = "SELECT asked.key, (
        SELECT group_concat(hex(r.first) || hex(r.sum) || hex(r.shallow) || r.items) FROM runs r
        WHERE r.space = c.space AND r.collection = c.collection
    )
    FROM spaces s
    CROSS JOIN json_each(?2) AS asked
    CROSS JOIN collections c ON c.space = s.space AND c.name = asked.value
    WHERE s.id = ?1";

pub(super) async fn read(
    readers: &SqlitePool,
    space: &ContentId,
    collections: &[String],
    depth: Depth,
) -> Result<Vec<Vec<Run>>, StoreError> {
    let rows: Vec<(i64, Option<String>)> = sqlx::query_as(RUNS)
        .bind(space.digest().as_slice())
        .bind(texts_json(collections))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let runs = parse_lists(&rows, |text| {
        let (first, text) = take_bytes::<40>(text)?;
        let (value, text) = take_bytes::<32>(text)?;
        let (shallow, items) = take_bytes::<40>(text)?;
        Ok(Run {
            first: decode_item_key(&first)?,
            sum: sums(number(items)?, &value, &shallow)?.at(depth),
        })
    });
    group_by_position(runs, collections.len(), |run| run.first)
}

/// The items of spans of a collection, one text per span. With `?4` (the full set), only the
/// index is read.
pub(super) const ITEMS: &str =
    "WITH asked (place, from_time, from_id, to_time, to_id) AS MATERIALIZED (
        SELECT key, value ->> 0, unhex(value ->> 1), value ->> 2, unhex(value ->> 3)
        FROM json_each(?3)
    )
    SELECT asked.place, (
        SELECT group_concat(hex(v.id) || v.timestamp)
        FROM versions v INDEXED BY versions_by_item
        WHERE v.space = c.space AND v.collection = c.collection
          AND (v.timestamp, v.id) >= (asked.from_time, asked.from_id)
          AND (v.timestamp, v.id) < (asked.to_time, asked.to_id)
          AND (?4 OR v.always_shallow OR v.body IS NOT NULL)
    )
    FROM spaces s
    CROSS JOIN collections c ON c.space = s.space AND c.name = ?2
    CROSS JOIN asked
    WHERE s.id = ?1";

pub(super) async fn items(
    readers: &SqlitePool,
    space: &ContentId,
    collection: &str,
    depth: Depth,
    spans: &[Span],
) -> Result<Vec<Vec<Item>>, StoreError> {
    let rows: Vec<(i64, Option<String>)> = sqlx::query_as(ITEMS)
        .bind(space.digest().as_slice())
        .bind(collection)
        .bind(spans_json(spans))
        .bind(depth == Depth::Full)
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let items = parse_lists(&rows, |text| {
        let (id, timestamp) = take_bytes::<32>(text)?;
        item(number(timestamp)?, &id)
    });
    group_by_position(items, spans.len(), |item| *item)
}

/// Parses comma-separated lists, and pairs each element with its row's position.
fn parse_lists<T>(
    rows: &[(i64, Option<String>)],
    parse: impl Fn(&str) -> Result<T, StoreError>,
) -> impl Iterator<Item = Result<(i64, T), StoreError>> {
    let texts = rows
        .iter()
        .filter_map(|(position, text)| Some((*position, text.as_deref()?)));
    let texts =
        texts.flat_map(|(position, text)| text.split(',').map(move |text| (position, text)));
    texts.map(move |(position, text)| Ok((position, parse(text)?)))
}

/// Decodes `LENGTH` bytes of hex from the start of `text`, and returns the remainder too.
fn take_bytes<const LENGTH: usize>(text: &str) -> Result<([u8; LENGTH], &str), StoreError> {
    let mut bytes = [0; LENGTH];
    let (hex, rest) = text
        .split_at_checked(2 * LENGTH)
        .ok_or_else(malformed_list)?;
    HEXUPPER
        .decode_mut(hex.as_bytes(), &mut bytes)
        .map_err(|_| malformed_list())?;
    Ok((bytes, rest))
}

fn number(text: &str) -> Result<i64, StoreError> {
    text.parse().map_err(|_| malformed_list())
}

fn malformed_list() -> StoreError {
    corrupt("a query returned a malformed list")
}

/// A run's `first`, `items`, `sum` and `shallow`, whether it is the first run, and the start of the
/// next.
type TouchedColumns = (Vec<u8>, i64, Vec<u8>, Vec<u8>, bool, Option<Vec<u8>>);

/// Adds `items`, which are already written, to the runs of a collection. A run that exceeds
/// [`MAX_RUN_ITEMS`](minca_sync::run::RUN_ITEMS) is read and split.
pub(super) async fn add(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    items: &ItemSums,
) -> Result<(), StoreError> {
    let touched = touched(connection, space, collection, items).await?;
    let RunUpdate { mut written, long } = grow(touched, items);
    for LongRun { first, span } in long {
        let items = items_between(connection, space, collection, &span).await?;
        remove(connection, space, collection, &first).await?;
        written.extend(split(&items));
    }
    write(connection, space, collection, &written).await
}

/// The run of each item, with one index search per item.
pub(super) const TOUCHED: &str = "SELECT first, items, sum, shallow,
        first = (SELECT min(first) FROM runs WHERE space = ?1 AND collection = ?2),
        (SELECT min(first) FROM runs AS after
         WHERE after.space = ?1 AND after.collection = ?2 AND after.first > runs.first)
    FROM runs
    WHERE space = ?1 AND collection = ?2 AND first IN (
        SELECT coalesce(
            (SELECT max(first) FROM runs
             WHERE space = ?1 AND collection = ?2 AND first <= unhex(item.value)),
            (SELECT min(first) FROM runs WHERE space = ?1 AND collection = ?2)
        )
        FROM json_each(?3) AS item
    )
    ORDER BY first";

/// The runs that contain `items`, in order.
async fn touched(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    items: &ItemSums,
) -> Result<Vec<TouchedRun>, StoreError> {
    let rows: Vec<TouchedColumns> = sqlx::query_as(TOUCHED)
        .bind(space)
        .bind(collection)
        .bind(blobs_json(items.keys().map(item_key)))
        .fetch_all(connection)
        .await
        .map_err(store_error)?;
    rows.iter()
        .map(|(first, items, value, shallow, is_first, next)| {
            let run = StoredRun {
                first: decode_item_key(first)?,
                sums: sums(*items, value, shallow)?,
            };
            let next = next.as_deref().map(decode_item_key).transpose()?;
            Ok(TouchedRun {
                run,
                is_first: *is_first,
                next,
            })
        })
        .collect()
}

/// The items of a run.
pub(super) const BETWEEN: &str = "SELECT timestamp, id, always_shallow OR body IS NOT NULL
    FROM versions INDEXED BY versions_by_item
    WHERE space = ?1 AND collection = ?2
      AND (timestamp, id) >= (?3, ?4) AND (timestamp, id) < (?5, ?6)
    ORDER BY timestamp, id";

/// The items of a span, in order.
async fn items_between(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    span: &Span,
) -> Result<ItemSums, StoreError> {
    let (from, to) = span_bounds(span);
    let rows: Vec<(i64, Vec<u8>, bool)> = sqlx::query_as(BETWEEN)
        .bind(space)
        .bind(collection)
        .bind(from.0)
        .bind(from.1)
        .bind(to.0)
        .bind(to.1)
        .fetch_all(connection)
        .await
        .map_err(store_error)?;
    rows.iter()
        .map(|(timestamp, id, is_shallow)| {
            let item = item(*timestamp, id)?;
            Ok((item, Sums::for_version(&item.id, *is_shallow)))
        })
        .collect()
}

async fn remove(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    first: &Item,
) -> Result<(), StoreError> {
    sqlx::query("DELETE FROM runs WHERE space = ?1 AND collection = ?2 AND first = ?3")
        .bind(space)
        .bind(collection)
        .bind(item_key(first).as_slice())
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

async fn write(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    runs: &[StoredRun],
) -> Result<(), StoreError> {
    write_rows(
        connection,
        "INSERT INTO runs (space, collection, first, items, sum, shallow) ",
        runs,
        |columns, run| {
            let (items, sum, shallow) = sum_columns(&run.sums);
            columns
                .push_bind(space)
                .push_bind(collection)
                .push_bind(item_key(&run.first).to_vec())
                .push_bind(items)
                .push_bind(sum)
                .push_bind(shallow);
        },
        " ON CONFLICT (space, collection, first)
          DO UPDATE SET items = excluded.items, sum = excluded.sum, shallow = excluded.shallow",
    )
    .await
    .map_err(store_error)?;
    Ok(())
}
