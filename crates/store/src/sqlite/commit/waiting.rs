//! Writes to the table of waiting versions.

use engine::rows::WaitingWrites;
use sqlx::SqliteConnection;

use super::rows::write_rows;
use crate::sql::commit::waiting::encode;
use crate::sqlite::json::ids_json;

pub(in crate::sqlite) const DELETE: &str = "DELETE FROM waiting WHERE space = ?1 AND id IN (SELECT unhex(value) FROM json_each(?2) AS requested)";

pub(super) async fn write(
    connection: &mut SqliteConnection,
    space: i64,
    writes: &WaitingWrites,
) -> Result<(), sqlx::Error> {
    write_rows(
        connection,
        "INSERT INTO waiting (space, id, metadata, version) ",
        &writes.put,
        |columns, (row, version)| {
            columns
                .push_bind(space)
                .push_bind(row.id.digest().as_slice())
                .push_bind(encode(row))
                .push_bind(version.as_deref());
        },
        " ON CONFLICT (space, id) DO UPDATE
          SET metadata = excluded.metadata, version = coalesce(excluded.version, version)",
    )
    .await?;
    if !writes.delete.is_empty() {
        sqlx::query(DELETE)
            .bind(space)
            .bind(ids_json(&writes.delete))
            .execute(connection)
            .await?;
    }
    Ok(())
}
