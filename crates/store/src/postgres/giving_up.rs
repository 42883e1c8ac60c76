//! How and why spaces are held, and those that nobody asks for any more.

use minca_record::content_id::ContentId;

use super::PostgresStore;
use super::error::store_error;
use super::holding::{lock, settle};
use super::lease::{begin_for_space, to_number};
use super::pool::Pool;
use super::read::digests;
use crate::codec::{id, to_integer, to_limit};
use crate::reasons::{self, HeldRow, WhyRow, why_held};
use crate::{HostingState, Lease, Shard, SpaceReferences, StoreError};

/// Of each space that is held, as [`HeldRow`] has it.
const HELD_AS: &str = "SELECT id, read_key, is_carry_space, takes, bytes
    FROM spaces WHERE id = ANY ($1) AND carried";

pub(super) async fn held_as(
    pool: &Pool,
    spaces: &[ContentId],
) -> Result<Vec<Option<HostingState>>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<HeldRow> = sqlx::query_as(HELD_AS)
        .bind(digests(spaces))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    reasons::held_as(spaces, rows)
}

pub(super) async fn has_unexplained(pool: &Pool) -> Result<bool, StoreError> {
    let mut connection = pool.get().await?;
    let any = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM spaces WHERE is_unexplained)");
    let any = any.fetch_one(&mut *connection).await.map_err(store_error)?;
    connection.done();
    Ok(any)
}

/// What the host knows of the space, and who asks for it, as [`WhyRow`] has it.
const WHY_HELD: &str = "SELECT NULL::text AS subscription, false AS is_carry_space, false AS waits,
        s.space IS NOT NULL AS is_known, coalesce(s.carried, false) AS is_held,
        coalesce(s.by_operator, false) AS by_operator,
        EXISTS (SELECT FROM suspended WHERE space = $1) AS is_suspended,
        coalesce(s.takes = 2, false) AS is_frozen, coalesce(s.takes = 3, false) AS do_files_wait,
        CASE WHEN NOT s.carried THEN s.delete_at END AS delete_at
    FROM (SELECT 1) one LEFT JOIN spaces s ON s.id = $1
    UNION ALL
    SELECT s.id, true, false, false, false, false, false, false, false, NULL
    FROM carry_spaces c JOIN subscriptions s ON s.carry = c.carry
    WHERE c.carry = $1
    UNION ALL
    SELECT s.id, false, p.waits, false, false, false, false, false, false, NULL
    FROM passes p JOIN subscriptions s ON s.carry = p.carry
    WHERE p.space = $1";

pub(super) async fn why(
    pool: &Pool,
    space: &ContentId,
) -> Result<Option<SpaceReferences>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<WhyRow> = sqlx::query_as(WHY_HELD)
        .bind(space.digest().as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    why_held(space, rows)
}

/// Off an index of those there are.
const GIVEN_UP: &str = "SELECT id FROM spaces
    WHERE shard = $1 AND delete_at <= $2 AND NOT carried ORDER BY delete_at, space LIMIT $3";

pub(super) async fn given_up(
    pool: &Pool,
    shard: Shard,
    now: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(GIVEN_UP)
        .bind(to_number(shard)?)
        .bind(to_integer(now))
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.iter().map(|space| id(space)).collect()
}

pub(super) async fn begin_deleting(
    pool: &Pool,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(pool, lease, space).await?;
    let begun = sqlx::query(
        "UPDATE spaces SET delete_at = NULL,
             deleting_since = coalesce(deleting_since, clock_timestamp())
         WHERE space = $1 AND NOT carried AND (delete_at <= $2 OR deleting_since IS NOT NULL)",
    )
    .bind(space)
    .bind(to_integer(now))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await?;
    Ok(begun.rows_affected() == 1)
}

const KNOWS_ALL: &str = "SELECT NOT EXISTS (
        SELECT FROM spaces WHERE carried AND to_restore IS NOT NULL
    ) AND NOT EXISTS (
        SELECT FROM changed_passes noted JOIN spaces s ON s.id = noted.carry WHERE s.carried
    )";

const IS_RESTORED: &str =
    "SELECT NOT EXISTS (SELECT FROM spaces WHERE carried AND to_restore IS NOT NULL)";

pub(super) async fn is_restored(pool: &Pool) -> Result<bool, StoreError> {
    let mut connection = pool.get().await?;
    let is_restored = sqlx::query_scalar(IS_RESTORED).fetch_one(&mut *connection);
    let is_restored = is_restored.await.map_err(store_error)?;
    connection.done();
    Ok(is_restored)
}

pub(super) async fn knows_all(pool: &Pool) -> Result<bool, StoreError> {
    let mut connection = pool.get().await?;
    let knows_all = sqlx::query_scalar(KNOWS_ALL).fetch_one(&mut *connection);
    let knows_all = knows_all.await.map_err(store_error)?;
    connection.done();
    Ok(knows_all)
}

/// None while a carry space is yet to be read: that of somebody suspended isn't until they are back,
/// and nothing of theirs is deleted meanwhile.
const UNEXPLAINED: &str = "SELECT id FROM spaces
    WHERE is_unexplained AND NOT EXISTS (SELECT FROM changed_passes)
        AND NOT EXISTS (SELECT FROM spaces WHERE to_restore IS NOT NULL AND is_carry_space)
    ORDER BY space LIMIT $1";

pub(super) async fn give_up_unexplained(
    store: &PostgresStore,
    delete_at: u64,
    limit: usize,
) -> Result<u64, StoreError> {
    let mut transaction = store.begin_hosting().await?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(UNEXPLAINED)
        .bind(to_limit(limit))
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    let found = found.iter().map(|space| id(space));
    let found: Vec<ContentId> = found.collect::<Result<_, _>>()?;
    let locked = lock(&mut transaction, &found).await?;
    let given_up = sqlx::query(
        "UPDATE spaces SET is_unexplained = false, keep_until = greatest(keep_until, $2)
         WHERE id = ANY ($1) AND is_unexplained",
    )
    .bind(digests(&found))
    .bind(to_integer(delete_at))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    settle(&mut transaction, store.shards, &found, &locked).await?;
    transaction.commit().await?;
    Ok(given_up.rows_affected())
}
