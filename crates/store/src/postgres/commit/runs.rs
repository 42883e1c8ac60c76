//! Updates a collection's runs (ranges of consecutive items, with their sums) during a commit.

use std::collections::BTreeMap;

use minca_sync::item::Item;
use minca_sync::shallow::Sums;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};

use super::lookup::decode_error;
use crate::codec::{decode_item_key, item, item_key, span_bounds, sum_columns, sums, to_integer};
use crate::postgres::read::SPAN_ITEMS;
use crate::sql::commit::runs::{
    ItemSums, LongRun, RunUpdate, StoredRun, TouchedRun, group_by_position, grow, lookahead,
    select_touched, split,
};
use crate::sql::param::column;

/// A space number and a collection number.
pub(super) type CollectionNumber = (i64, i32);

/// Adds items that are not written yet to the runs of their collections. A run that exceeds
/// [`MAX_RUN_ITEMS`](minca_sync::run::MAX_RUN_ITEMS) is split, which requires reading its stored
/// items.
pub(super) async fn add(connection: &mut PgConnection, items: Items) -> Result<(), sqlx::Error> {
    let mut touched = touched(connection, &items).await?;
    let mut written: Vec<(CollectionNumber, StoredRun)> = Vec::new();
    let mut long: Vec<(CollectionNumber, LongRun)> = Vec::new();
    for (collection, items) in &items {
        let update: RunUpdate = grow(touched.remove(collection).unwrap_or_default(), items);
        written.extend(update.written.into_iter().map(|run| (*collection, run)));
        long.extend(update.long.into_iter().map(|run| (*collection, run)));
    }
    if !long.is_empty() {
        let stored = items_between(connection, &long).await?;
        for ((collection, run), stored) in long.iter().zip(stored) {
            let mut stored = ItemSums::from_iter(stored);
            let changes = items.get(collection).into_iter().flatten();
            for (item, change) in changes.filter(|(item, _)| run.span.contains(item)) {
                stored.entry(*item).or_default().merge(change);
            }
            written.extend(split(&stored).into_iter().map(|run| (*collection, run)));
        }
        remove(connection, &long).await?;
    }
    write(connection, &written).await
}

/// For each collection, the run that contains the smallest item and the next `count` runs.
const NEARBY_RUNS: &str =
    "SELECT requested.space, requested.collection, r.first, r.items, r.sum, r.shallow, r.is_first
    FROM unnest($1::bigint[], $2::integer[], $3::bytea[], $4::bigint[])
        AS requested (space, collection, smallest, count)
    CROSS JOIN LATERAL (
        (SELECT r.first, r.items, r.sum, r.shallow, NOT EXISTS (
             SELECT FROM runs b WHERE b.space = r.space AND b.collection = r.collection
               AND b.first < r.first
         ) AS is_first
         FROM runs r
         WHERE r.space = requested.space AND r.collection = requested.collection
           AND r.first <= requested.smallest
         ORDER BY r.first DESC LIMIT 1)
        UNION ALL
        (SELECT r.first, r.items, r.sum, r.shallow, false FROM runs r
         WHERE r.space = requested.space AND r.collection = requested.collection
           AND r.first > requested.smallest
         ORDER BY r.first LIMIT requested.count)
    ) r
    ORDER BY r.first";

/// The run of each item, with one index search per item: the last run that starts at or before it,
/// or else the first run. Used for scattered items.
const TOUCHED: &str = "WITH touched AS (
        SELECT DISTINCT space, collection, coalesce(
            (SELECT r.first FROM runs r
             WHERE r.space = requested.space AND r.collection = requested.collection
               AND r.first <= requested.item
             ORDER BY r.first DESC LIMIT 1),
            (SELECT r.first FROM runs r
             WHERE r.space = requested.space AND r.collection = requested.collection
             ORDER BY r.first LIMIT 1)
        ) AS first
        FROM unnest($1::bigint[], $2::integer[], $3::bytea[]) AS requested (space, collection, item)
    )
    SELECT space, collection, first, r.items, r.sum, r.shallow,
        NOT EXISTS (
            SELECT FROM runs b WHERE b.space = t.space AND b.collection = t.collection
              AND b.first < t.first
        ),
        (SELECT a.first FROM runs a
         WHERE a.space = t.space AND a.collection = t.collection AND a.first > t.first
         ORDER BY a.first LIMIT 1)
    FROM touched t JOIN runs r USING (space, collection, first)
    ORDER BY t.first";

type Items = BTreeMap<CollectionNumber, ItemSums>;
type TouchedRuns = BTreeMap<CollectionNumber, Vec<TouchedRun>>;

/// The runs that contain the items, in order, by collection.
async fn touched(connection: &mut PgConnection, items: &Items) -> Result<TouchedRuns, sqlx::Error> {
    let mut nearby = nearby_runs(connection, items).await?;
    let (mut touched, mut scattered) = (TouchedRuns::new(), Items::new());
    for (collection, items) in items {
        let keys: Vec<Item> = items.keys().copied().collect();
        match select_touched(nearby.remove(collection).unwrap_or_default(), &keys) {
            Some(runs) => {
                touched.insert(*collection, runs);
            }
            None => {
                scattered.insert(*collection, items.clone());
            }
        }
    }
    if !scattered.is_empty() {
        touched.extend(touched_by_search(connection, &scattered).await?);
    }
    Ok(touched)
}

async fn nearby_runs(
    connection: &mut PgConnection,
    items: &Items,
) -> Result<TouchedRuns, sqlx::Error> {
    let (spaces, collections): (Vec<i64>, Vec<i32>) = items.keys().copied().unzip();
    let least = items
        .values()
        .map(|items| items.keys().next().map(item_key));
    let least: Vec<_> = least.map(|key| key.map(|key| key.to_vec())).collect();
    let counts: Vec<_> = items
        .values()
        .map(|items| to_integer(lookahead(items.len()) as u64))
        .collect();
    let rows = sqlx::query(NEARBY_RUNS)
        .bind(spaces)
        .bind(collections)
        .bind(least)
        .bind(counts)
        .fetch_all(connection)
        .await?;
    let mut nearby = TouchedRuns::new();
    for row in &rows {
        let collection = (row.try_get(0)?, row.try_get(1)?);
        nearby.entry(collection).or_default().push(TouchedRun {
            run: decode_run(row)?,
            is_first: row.try_get(6)?,
            next: None,
        });
    }
    Ok(nearby)
}

async fn touched_by_search(
    connection: &mut PgConnection,
    items: &Items,
) -> Result<TouchedRuns, sqlx::Error> {
    let (mut spaces, mut collections, mut keys) = (Vec::new(), Vec::new(), Vec::new());
    for ((space, collection), items) in items {
        for item in items.keys() {
            spaces.push(*space);
            collections.push(*collection);
            keys.push(item_key(item).to_vec());
        }
    }
    let rows = sqlx::query(TOUCHED)
        .bind(spaces)
        .bind(collections)
        .bind(keys)
        .fetch_all(connection)
        .await?;
    let mut touched = TouchedRuns::new();
    for row in &rows {
        let collection = (row.try_get(0)?, row.try_get(1)?);
        let next: Option<&[u8]> = row.try_get(7)?;
        touched.entry(collection).or_default().push(TouchedRun {
            run: decode_run(row)?,
            is_first: row.try_get(6)?,
            next: next
                .map(decode_item_key)
                .transpose()
                .map_err(decode_error)?,
        });
    }
    Ok(touched)
}

/// Decodes a run, starting at the third column.
fn decode_run(row: &PgRow) -> Result<StoredRun, sqlx::Error> {
    Ok(StoredRun {
        first: decode_item_key(row.try_get(2)?).map_err(decode_error)?,
        sums: sums(row.try_get(3)?, row.try_get(4)?, row.try_get(5)?).map_err(decode_error)?,
    })
}

/// The items of runs.
const BETWEEN: &str = "SELECT requested.position - 1, v.timestamp, v.id, v.is_shallow
    FROM unnest($1::bigint[], $2::integer[], $3::bigint[], $4::bytea[], $5::bigint[], $6::bytea[])
        WITH ORDINALITY AS requested (space, collection, from_time, from_id, to_time, to_id, position)";

/// The stored items of each run, in order.
async fn items_between(
    connection: &mut PgConnection,
    runs: &[(CollectionNumber, LongRun)],
) -> Result<Vec<Vec<(Item, Sums)>>, sqlx::Error> {
    let (spaces, collections): (Vec<i64>, Vec<i32>) =
        runs.iter().map(|(number, _)| *number).unzip();
    let bounds = runs.iter().map(|(_, run)| span_bounds(&run.span));
    let (from, to): (Vec<_>, Vec<_>) = bounds.unzip();
    let (from_times, from_ids): (Vec<i64>, Vec<Vec<u8>>) = from.into_iter().unzip();
    let (to_times, to_ids): (Vec<i64>, Vec<Vec<u8>>) = to.into_iter().unzip();
    let rows: Vec<(i64, i64, Vec<u8>, bool)> =
        sqlx::query_as(AssertSqlSafe(format!("{BETWEEN} {SPAN_ITEMS}")))
            .bind(spaces)
            .bind(collections)
            .bind(from_times)
            .bind(from_ids)
            .bind(to_times)
            .bind(to_ids)
            .fetch_all(connection)
            .await?;
    let rows = rows.iter();
    let rows = rows.map(|(position, timestamp, id, is_shallow)| {
        let item = item(*timestamp, id)?;
        Ok((*position, (item, Sums::for_version(&item.id, *is_shallow))))
    });
    group_by_position(rows, runs.len(), |(item, _)| *item).map_err(decode_error)
}

async fn remove(
    connection: &mut PgConnection,
    runs: &[(CollectionNumber, LongRun)],
) -> Result<(), sqlx::Error> {
    let (spaces, collections): (Vec<i64>, Vec<i32>) =
        runs.iter().map(|(number, _)| *number).unzip();
    let firsts: Vec<Vec<u8>> = runs
        .iter()
        .map(|(_, run)| item_key(&run.first).to_vec())
        .collect();
    sqlx::query(
        "DELETE FROM runs USING unnest($1::bigint[], $2::integer[], $3::bytea[])
            AS long (space, collection, first)
         WHERE runs.space = long.space AND runs.collection = long.collection
           AND runs.first = long.first",
    )
    .bind(spaces)
    .bind(collections)
    .bind(firsts)
    .execute(connection)
    .await?;
    Ok(())
}

async fn write(
    connection: &mut PgConnection,
    runs: &[(CollectionNumber, StoredRun)],
) -> Result<(), sqlx::Error> {
    let (spaces, collections): (Vec<i64>, Vec<i32>) =
        runs.iter().map(|(number, _)| *number).unzip();
    let firsts = column(runs, |(_, run)| item_key(&run.first).to_vec());
    let (counts, sums, shallow): (Vec<_>, Vec<_>, Vec<_>) =
        runs.iter().map(|(_, run)| sum_columns(&run.sums)).collect();
    sqlx::query(
        "INSERT INTO runs (space, collection, first, items, sum, shallow)
         SELECT * FROM unnest($1::bigint[], $2::integer[], $3::bytea[], $4::bigint[], $5::bytea[],
                              $6::bytea[])
         ON CONFLICT (space, collection, first)
         DO UPDATE SET items = excluded.items, sum = excluded.sum, shallow = excluded.shallow",
    )
    .bind(spaces)
    .bind(collections)
    .bind(firsts)
    .bind(counts)
    .bind(sums)
    .bind(shallow)
    .execute(connection)
    .await?;
    Ok(())
}
