//! Multi-row statements.
//!
//! One statement per row would cost a message to the connection's thread per row, and statements of
//! arbitrary length could not be cached. So rows are written in statements of 64, 32, 16, 8, 4, 2
//! and 1, each of which is prepared once.

use sqlx::{QueryBuilder, Sqlite, SqliteConnection};

const MAX_ROWS: usize = 64;

/// Binds one row's columns, in order.
pub(super) type Columns<'builder> = sqlx::query_builder::Separated<'builder, Sqlite, &'static str>;

/// Writes `rows` with statements of the form `<start> VALUES (…), (…) <end>`, and returns the
/// number of affected rows.
pub(super) async fn write_rows<T>(
    connection: &mut SqliteConnection,
    start: &'static str,
    rows: &[T],
    bind: impl Fn(&mut Columns<'_>, &T),
    end: &'static str,
) -> Result<u64, sqlx::Error> {
    let mut written = 0;
    let mut rest = rows;
    while !rest.is_empty() {
        let (chunk, remainder) = rest.split_at(statement_rows(rest.len()));
        rest = remainder;
        let mut statement: QueryBuilder<Sqlite> = QueryBuilder::new(start);
        statement.push_values(chunk, |mut columns, row| bind(&mut columns, row));
        statement.push(end);
        written += statement
            .build()
            .execute(&mut *connection)
            .await?
            .rows_affected();
    }
    Ok(written)
}

/// The largest power of two that exceeds neither `rows` nor [`MAX_ROWS`].
fn statement_rows(rows: usize) -> usize {
    let power = 1 << rows.max(1).ilog2();
    MAX_ROWS.min(power)
}

#[cfg(test)]
mod tests {
    use super::statement_rows;

    #[test]
    fn rows_are_split_into_powers_of_two() {
        let mut rest = 227;
        let mut sizes = Vec::new();
        while rest > 0 {
            sizes.push(statement_rows(rest));
            rest -= statement_rows(rest);
        }
        assert_eq!(sizes, [64, 64, 64, 32, 2, 1]);
    }
}
