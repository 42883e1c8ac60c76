//! Writes the record heads of a batch.

use engine::rows::RecordRow;
use sqlx::SqliteConnection;

use super::rows::write_rows;
use super::{WriteError, conflict};
use crate::sql::commit::batch::HEAD_NOT_STORED;

/// The text before the `VALUES` of the statement that writes heads.
pub(in crate::sqlite) const START: &str = "WITH head (space, key, current, first) AS (";

/// The text after the `VALUES`. A head that refers to a missing version is skipped, which shows in
/// the row count.
pub(in crate::sqlite) const END: &str = ") INSERT INTO records (space, key, current, first)
    SELECT head.space, head.key, current.no, first.no
    FROM head
    CROSS JOIN versions current
        ON current.space = head.space AND current.id = head.current
        AND current.key = head.key
    LEFT JOIN versions first
        ON first.space = head.space AND first.id = head.first AND first.key = head.key
    WHERE head.first IS NULL OR first.no IS NOT NULL
    ON CONFLICT (space, key)
    DO UPDATE SET current = excluded.current, first = excluded.first";

/// Writes the new heads. Each must refer to versions of its record that are stored or in this
/// batch.
pub(super) async fn write(
    connection: &mut SqliteConnection,
    space: i64,
    records: &[RecordRow],
) -> Result<(), WriteError> {
    let written = write_rows(
        connection,
        START,
        records,
        |columns, record| {
            columns
                .push_bind(space)
                .push_bind(record.key.clone())
                .push_bind(record.current.digest().to_vec())
                .push_bind(record.first.map(|id| id.digest().to_vec()));
        },
        END,
    )
    .await?;
    if written != records.len() as u64 {
        return Err(conflict(HEAD_NOT_STORED));
    }
    Ok(())
}
