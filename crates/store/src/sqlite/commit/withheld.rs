//! Tracks the versions whose files are not fetched because the versions did not stand.

use std::collections::HashSet;

use engine::rows::VersionFiles;
use minca_record::content_id::ContentId;
use sqlx::SqliteConnection;

use crate::sqlite::json::ids_json;

pub(in crate::sqlite) const INSERT: &str = "INSERT INTO withheld_versions (space, version)
    SELECT ?1, v.no FROM json_each(?2) AS requested
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)";

pub(in crate::sqlite) const SELECT: &str = "SELECT v.id
    FROM json_each(?2) AS requested
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
    CROSS JOIN withheld_versions w ON w.space = ?1 AND w.version = v.no";

pub(in crate::sqlite) const DELETE: &str = "DELETE FROM withheld_versions
    WHERE space = ?1 AND version IN (
        SELECT v.no FROM json_each(?2) AS requested
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(requested.value)
    )";

pub(super) async fn insert(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[ContentId],
) -> Result<(), sqlx::Error> {
    let query = sqlx::query(INSERT).bind(space).bind(ids_json(versions));
    query.execute(connection).await.map(drop)
}

pub(super) async fn delete(
    connection: &mut SqliteConnection,
    space: i64,
    versions: impl Iterator<Item = &ContentId>,
) -> Result<(), sqlx::Error> {
    let query = sqlx::query(DELETE).bind(space).bind(ids_json(versions));
    query.execute(connection).await.map(drop)
}

/// Releases the files of `versions`, and returns the versions that were in fact withheld.
pub(super) async fn release<'batch>(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &'batch [VersionFiles],
) -> Result<Vec<&'batch VersionFiles>, sqlx::Error> {
    let withheld: Vec<Vec<u8>> = sqlx::query_scalar(SELECT)
        .bind(space)
        .bind(ids_json(versions.iter().map(|files| &files.version)))
        .fetch_all(&mut *connection)
        .await?;
    let withheld: HashSet<Vec<u8>> = withheld.into_iter().collect();
    let mut released: Vec<&VersionFiles> = versions.iter().collect();
    released.retain(|files| withheld.contains(files.version.digest().as_slice()));
    delete(
        connection,
        space,
        released.iter().map(|files| &files.version),
    )
    .await?;
    Ok(released)
}
