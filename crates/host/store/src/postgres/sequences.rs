//! Advances Postgres sequences whose value is below the highest id in their table. Logical
//! replication leaves sequences in that state, because it copies rows but not sequences.

use sqlx::{AssertSqlSafe, PgConnection, Row};

use super::error::store_error;
use crate::error::StoreResult;

/// Every identity column, as a pair of table and column. The indexed columns come last. Only
/// indexed columns are cheap to check, so `advance` checks just those to decide whether any
/// sequence is behind. Their sequences must be advanced last: if `advance` is interrupted, one of
/// them is then still behind, so the next call notices and repeats the work.
const COLUMNS: [(&str, &str); 4] = [
    ("passes", "pass"),
    ("changed_passes", "change"),
    ("outbox", "id"),
    ("spaces", "space"),
];
const FIRST_INDEXED: usize = 2;

/// Returns a query that evaluates the SQL expression `value` for each of `columns` whose sequence
/// is behind its table, and counts the results. The query skips the sequences that the current
/// Postgres role may not change.
fn for_lagging(columns: &[(&str, &str)], value: &str) -> AssertSqlSafe<String> {
    let rows = columns.iter().map(|(table, column)| {
        format!(
            "(pg_get_serial_sequence('{table}', '{column}'), (SELECT max({column}) FROM {table}))"
        )
    });
    AssertSqlSafe(format!(
        "SELECT count({value}) FROM (VALUES {}) AS sequences (name, highest)
        WHERE CASE WHEN has_sequence_privilege(name, 'UPDATE')
            AND has_sequence_privilege(name, 'SELECT, USAGE')
            THEN highest > coalesce(pg_sequence_last_value(name::regclass), 0) END",
        rows.collect::<Vec<_>>().join(", ")
    ))
}

pub(super) async fn advance(connection: &mut PgConnection) -> StoreResult<()> {
    let mut sequences = count(connection, for_lagging(&COLUMNS[FIRST_INDEXED..], "*")).await?;
    if sequences > 0 {
        sequences = count(connection, for_lagging(&COLUMNS, "setval(name, highest)")).await?;
        tracing::warn!(
            sequences,
            "advanced Postgres sequences that were behind their tables"
        );
    }
    Ok(())
}

async fn count(connection: &mut PgConnection, sql: AssertSqlSafe<String>) -> StoreResult<i64> {
    let row = sqlx::raw_sql(sql).fetch_one(connection).await;
    row.and_then(|row| row.try_get(0)).map_err(store_error)
}
