//! Which spaces' records the bucket is to have anew (08 §14.1).

use minca_record::content_id::ContentId;
use sqlx::Row;
use sqlx::postgres::PgRow;

use super::error::store_error;
use super::lease::{begin_for_space, to_number};
use super::pool::Pool;
use super::spaces::carried_space;
use crate::codec::{to_integer, to_limit};
use crate::{Lease, PendingMetadata, Shard, StoreError};

macro_rules! select_rows {
    ($filter:literal) => {
        concat!(
            "SELECT s.id, c.bytes, s.read_key, s.revision, s.bytes, s.versions,
                s.file_bytes, s.by_operator, s.carried OR s.deleting_since IS NULL
                    AND (s.by_operator OR s.is_carry_space
                        OR EXISTS (SELECT FROM passes p WHERE p.space = s.id AND NOT p.waits))
            FROM spaces s JOIN constitutions c USING (space) ",
            $filter
        )
    };
}

/// Off an index of those there are: none, in ordinary times.
const SPACES_TO_LIST: &str =
    select_rows!("WHERE s.shard = $1 AND s.listed <> s.revision ORDER BY s.space LIMIT $2");

pub(super) async fn spaces_to_list(
    pool: &Pool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<PendingMetadata>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(SPACES_TO_LIST)
        .bind(to_number(shard)?)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.iter().map(unlisted_space).collect()
}

pub(super) async fn unlisted(
    pool: &Pool,
    space: &ContentId,
) -> Result<Option<PendingMetadata>, StoreError> {
    let mut connection = pool.get().await?;
    let row = sqlx::query(select_rows!("WHERE s.id = $1 AND s.listed <> s.revision"))
        .bind(space.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    row.as_ref().map(unlisted_space).transpose()
}

fn unlisted_space(row: &PgRow) -> Result<PendingMetadata, StoreError> {
    Ok(PendingMetadata {
        row: carried_space(row)?,
        is_referenced: row.try_get(8).map_err(store_error)?,
    })
}

pub(super) async fn mark_listed(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    revision: u64,
) -> Result<(), StoreError> {
    let begun = begin_for_space(pool, lease, space).await;
    if matches!(begun, Err(StoreError::Fenced)) {
        // A former owner may just have clobbered a newer document: make the current owner rewrite it.
        let mut connection = pool.get().await?;
        sqlx::query(
            "WITH outdated AS (
                 UPDATE spaces SET revision = revision + 1 WHERE id = $1 AND revision > $2
                 RETURNING shard, id
             )
             INSERT INTO outbox (shard, space, kind) SELECT shard, id, 0 FROM outdated",
        )
        .bind(space.digest().as_slice())
        .bind(to_integer(revision))
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
        connection.done();
    }
    let (mut transaction, space) = begun?;
    sqlx::query("UPDATE spaces SET listed = $2 WHERE space = $1")
        .bind(space)
        .bind(to_integer(revision))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    transaction.commit().await
}
