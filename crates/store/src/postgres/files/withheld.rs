//! Versions whose files aren't fetched, since they didn't stand when they were judged.

use minca_record::content_id::ContentId;

use super::super::error::store_error;
use super::super::pool::Pool;
use crate::StoreError;
use crate::codec::{id, to_limit};

/// Where to go on is looked up first, once, and the page is taken off the index from there.
const WITHHELD: &str = "WITH here AS MATERIALIZED (
        SELECT s.space, coalesce(
            (SELECT a.no FROM versions a WHERE a.space = s.space AND a.id = $2), 0
        ) AS after
        FROM spaces s WHERE s.id = $1 AND s.carried
    )
    SELECT v.id FROM here
    CROSS JOIN LATERAL (
        SELECT w.space, w.version FROM withheld w
        WHERE w.space = here.space AND w.version > here.after
        ORDER BY w.version LIMIT $3
    ) page
    JOIN versions v ON v.space = page.space AND v.no = page.version
    ORDER BY page.version";

pub(in crate::postgres) async fn withheld(
    pool: &Pool,
    space: &ContentId,
    after: Option<&ContentId>,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let ids: Vec<Vec<u8>> = sqlx::query_scalar(WITHHELD)
        .bind(space.digest().as_slice())
        .bind(after.map(|id| id.digest().as_slice()))
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    ids.iter().map(|bytes| id(bytes)).collect()
}
