//! Updates a collection's runs (ranges of consecutive items, with their sums) during a commit.

use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::Sums;
use sqlx::SqliteConnection;

use super::rows::write_rows;
use crate::codec::{decode_item_key, item, item_key, span_bounds, sum_columns, sums};
use crate::error::StoreResult;
use crate::sql::commit::runs::{ItemSums, LongRun, RunUpdate, StoredRun, TouchedRun, grow, split};
use crate::sqlite::error::store_error;
use crate::sqlite::json::blobs_json;

/// A run's `first`, `items`, `sum` and `shallow` columns, whether it is the collection's first run,
/// and the start of the next run.
type TouchedColumns = (Vec<u8>, i64, Vec<u8>, Vec<u8>, bool, Option<Vec<u8>>);

/// Adds `items`, which are already written, to the runs of a collection. A run that exceeds
/// [`MAX_RUN_ITEMS`](minca_sync::run::MAX_RUN_ITEMS) is read and split.
pub(super) async fn add(
    connection: &mut SqliteConnection,
    space: i64,
    collection: i64,
    items: &ItemSums,
) -> StoreResult<()> {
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
pub(in crate::sqlite) const TOUCHED: &str = "SELECT first, items, sum, shallow,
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
) -> StoreResult<Vec<TouchedRun>> {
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
pub(in crate::sqlite) const BETWEEN: &str =
    "SELECT timestamp, id, always_shallow OR body IS NOT NULL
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
) -> StoreResult<ItemSums> {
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
) -> StoreResult<()> {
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
) -> StoreResult<()> {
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
