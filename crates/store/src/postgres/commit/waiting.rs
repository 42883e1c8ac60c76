//! Writes to the table of waiting versions.

use engine::rows::WaitingWrites;
use sqlx::PgConnection;

use crate::sql::commit::waiting::encode;

const PUT: &str = "INSERT INTO waiting (space, id, metadata, version)
    SELECT $1, * FROM unnest($2::bytea[], $3::bytea[], $4::bytea[])
    ON CONFLICT (space, id) DO UPDATE
    SET metadata = excluded.metadata, version = coalesce(excluded.version, waiting.version)";

/// Materialized so that rows are found by their whole key, even in a plan made for an empty table.
const DELETE: &str =
    "WITH ids AS MATERIALIZED (SELECT $1::bigint AS space, unnest($2::bytea[]) AS id)
    DELETE FROM waiting w USING ids WHERE w.space = ids.space AND w.id = ids.id";

pub(super) async fn write(
    connection: &mut PgConnection,
    space: i64,
    writes: &WaitingWrites,
) -> Result<(), sqlx::Error> {
    if !writes.put.is_empty() {
        let (ids, metadata, versions): (Vec<_>, Vec<_>, Vec<_>) = writes
            .put
            .iter()
            .map(|(row, version)| (row.id.digest().as_slice(), encode(row), version.as_deref()))
            .collect();
        sqlx::query(PUT)
            .bind(space)
            .bind(ids)
            .bind(metadata)
            .bind(versions)
            .execute(&mut *connection)
            .await?;
    }
    if !writes.delete.is_empty() {
        let ids: Vec<_> = writes
            .delete
            .iter()
            .map(|id| id.digest().as_slice())
            .collect();
        sqlx::query(DELETE)
            .bind(space)
            .bind(ids)
            .execute(connection)
            .await?;
    }
    Ok(())
}
