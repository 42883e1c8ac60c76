//! Versions whose files aren't fetched, since they didn't stand when they were judged.

use std::collections::HashSet;

use engine::rows::VersionFiles;
use minca_record::content_id::ContentId;
use sqlx::{SqliteConnection, SqlitePool};

use super::super::arrays::ids_json;
use super::super::error::store_error;
use crate::StoreError;
use crate::codec::{id, to_limit};

pub(in crate::sqlite) const WITHHELD: &str = "SELECT v.id
    FROM spaces s
    CROSS JOIN withheld w ON w.space = s.space AND w.version > coalesce(
        (SELECT a.no FROM versions a WHERE a.space = s.space AND a.id = ?2), 0
    )
    CROSS JOIN versions v ON v.no = w.version
    WHERE s.id = ?1 AND s.carried = 1
    ORDER BY w.version LIMIT ?3";

pub(in crate::sqlite) async fn withheld(
    readers: &SqlitePool,
    space: &ContentId,
    after: Option<&ContentId>,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(WITHHELD)
        .bind(space.digest().as_slice())
        .bind(after.map(|id| id.digest().as_slice()))
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    ids.iter().map(|bytes| id(bytes)).collect()
}

pub(in crate::sqlite) const WITHHOLD: &str = "INSERT INTO withheld (space, version)
    SELECT ?1, v.no FROM json_each(?2) AS asked
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)";

/// Notes versions whose files aren't to be fetched.
pub(in crate::sqlite) async fn withhold(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &[ContentId],
) -> Result<(), sqlx::Error> {
    let withheld = sqlx::query(WITHHOLD).bind(space).bind(ids_json(versions));
    withheld.execute(connection).await.map(drop)
}

/// Which of some versions are withheld.
pub(in crate::sqlite) const AMONG: &str = "SELECT v.id
    FROM json_each(?2) AS asked
    CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)
    CROSS JOIN withheld w ON w.space = ?1 AND w.version = v.no";

/// Withholds the files of versions no more. Gives those that were withheld until now.
pub(in crate::sqlite) async fn release<'batch>(
    connection: &mut SqliteConnection,
    space: i64,
    versions: &'batch [VersionFiles],
) -> Result<Vec<&'batch VersionFiles>, sqlx::Error> {
    let asked = ids_json(versions.iter().map(|named| &named.version));
    let found: Vec<Vec<u8>> = sqlx::query_scalar(AMONG)
        .bind(space)
        .bind(asked)
        .fetch_all(&mut *connection)
        .await?;
    let found: HashSet<Vec<u8>> = found.into_iter().collect();
    let is_withheld = |it: &&VersionFiles| found.contains(it.version.digest().as_slice());
    let released: Vec<&VersionFiles> = versions.iter().filter(is_withheld).collect();
    let gone = released.iter().map(|named| &named.version);
    forget(connection, space, gone).await?;
    Ok(released)
}

pub(in crate::sqlite) const FORGET: &str = "DELETE FROM withheld
    WHERE space = ?1 AND version IN (
        SELECT v.no FROM json_each(?2) AS asked
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)
    )";

/// Forgets versions that name no files any more.
pub(in crate::sqlite) async fn forget(
    connection: &mut SqliteConnection,
    space: i64,
    versions: impl Iterator<Item = &ContentId>,
) -> Result<(), sqlx::Error> {
    let gone = sqlx::query(FORGET).bind(space).bind(ids_json(versions));
    gone.execute(connection).await.map(drop)
}
