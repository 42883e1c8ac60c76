//! How and why spaces are held, and those that nobody asks for any more.

use minca_record::content_id::ContentId;
use sqlx::SqlitePool;

use super::SHARD;
use super::SqliteStore;
use super::arrays::ids_json;
use super::error::store_error;
use super::holding::settle;
use super::lease::begin_for_space;
use crate::codec::{id, to_integer, to_limit};
use crate::reasons::{self, HeldRow, WhyRow, why_held};
use crate::{HostingState, Lease, Shard, SpaceReferences, StoreError};

/// Of each space that is held, as [`HeldRow`] has it.
pub(super) const HELD_AS: &str = "SELECT s.id, s.read_key, s.is_carry_space, s.takes, s.bytes
    FROM json_each(?1) AS asked CROSS JOIN spaces s ON s.id = unhex(asked.value)
    WHERE s.carried = 1";

pub(super) async fn held_as(
    readers: &SqlitePool,
    spaces: &[ContentId],
) -> Result<Vec<Option<HostingState>>, StoreError> {
    let rows: Vec<HeldRow> = sqlx::query_as(HELD_AS)
        .bind(ids_json(spaces))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    reasons::held_as(spaces, rows)
}

pub(super) async fn has_unexplained(readers: &SqlitePool) -> Result<bool, StoreError> {
    let any = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM spaces WHERE is_unexplained = 1)");
    any.fetch_one(readers).await.map_err(store_error)
}

/// What the host knows of the space, and who asks for it, as [`WhyRow`] has it.
pub(super) const WHY_HELD: &str = "SELECT NULL AS subscription, 0 AS is_carry_space, 0 AS waits,
        s.space IS NOT NULL AS is_known, coalesce(s.carried, 0) AS is_held,
        coalesce(s.by_operator, 0) AS by_operator,
        EXISTS (SELECT 1 FROM suspended WHERE space = ?1) AS is_suspended,
        coalesce(s.takes = 2, 0) AS is_frozen, coalesce(s.takes = 3, 0) AS do_files_wait,
        CASE WHEN s.carried = 0 THEN s.delete_at END AS delete_at
    FROM (SELECT 1) AS one LEFT JOIN spaces s ON s.id = ?1
    UNION ALL
    SELECT s.id, 1, 0, 0, 0, 0, 0, 0, 0, NULL
    FROM carry_spaces c CROSS JOIN subscriptions s ON s.carry = c.carry
    WHERE c.carry = ?1
    UNION ALL
    SELECT s.id, 0, p.waits, 0, 0, 0, 0, 0, 0, NULL
    FROM passes p CROSS JOIN subscriptions s ON s.carry = p.carry
    WHERE p.space = ?1";

pub(super) async fn why(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Option<SpaceReferences>, StoreError> {
    let rows: Vec<WhyRow> = sqlx::query_as(WHY_HELD)
        .bind(space.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    why_held(space, rows)
}

/// Off an index of those there are.
pub(super) const GIVEN_UP: &str = "SELECT id FROM spaces
    WHERE shard = ?1 AND delete_at <= ?2 AND carried = 0 ORDER BY delete_at, space LIMIT ?3";

pub(super) async fn given_up(
    readers: &SqlitePool,
    shard: Shard,
    now: u64,
    limit: usize,
) -> Result<Vec<ContentId>, StoreError> {
    let found: Vec<Vec<u8>> = sqlx::query_scalar(GIVEN_UP)
        .bind(shard.0)
        .bind(to_integer(now))
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    found.iter().map(|space| id(space)).collect()
}

pub(super) async fn begin_deleting(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
    now: u64,
) -> Result<bool, StoreError> {
    let (mut transaction, space) = begin_for_space(writer, lease, space).await?;
    let begun = sqlx::query(
        "UPDATE spaces SET delete_at = NULL,
             deleting_since = coalesce(deleting_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
         WHERE space = ?1 AND carried = 0 AND (delete_at <= ?2 OR deleting_since IS NOT NULL)",
    )
    .bind(space)
    .bind(to_integer(now))
    .execute(&mut *transaction)
    .await
    .map_err(store_error)?;
    transaction.commit().await.map_err(store_error)?;
    Ok(begun.rows_affected() == 1)
}

pub(super) const KNOWS_ALL: &str = "SELECT NOT EXISTS (
        SELECT 1 FROM spaces WHERE shard = ?1 AND carried = 1 AND to_restore IS NOT NULL
    ) AND NOT EXISTS (
        SELECT 1 FROM changed_passes AS noted CROSS JOIN spaces s ON s.id = noted.carry
        WHERE s.carried = 1
    )";

const IS_RESTORED: &str = "SELECT NOT EXISTS (
    SELECT 1 FROM spaces WHERE shard = ?1 AND carried = 1 AND to_restore IS NOT NULL)";

pub(super) async fn is_restored(readers: &SqlitePool) -> Result<bool, StoreError> {
    let is_restored = sqlx::query_scalar(IS_RESTORED).bind(SHARD.0);
    is_restored.fetch_one(readers).await.map_err(store_error)
}

pub(super) async fn knows_all(readers: &SqlitePool) -> Result<bool, StoreError> {
    let knows_all = sqlx::query_scalar(KNOWS_ALL).bind(SHARD.0);
    knows_all.fetch_one(readers).await.map_err(store_error)
}

/// None while a carry space is yet to be read: that of somebody suspended isn't until they are back,
/// and nothing of theirs is deleted meanwhile.
pub(super) const GIVE_UP: &str = "UPDATE spaces
    SET is_unexplained = 0, keep_until = max(coalesce(keep_until, 0), ?1)
    WHERE space IN (SELECT space FROM spaces WHERE is_unexplained = 1 ORDER BY space LIMIT ?2)
        AND NOT EXISTS (SELECT 1 FROM changed_passes AS noted)
        AND NOT EXISTS (
            SELECT 1 FROM spaces WHERE shard = ?3 AND to_restore IS NOT NULL AND is_carry_space = 1
        )
    RETURNING id";

pub(super) async fn give_up_unexplained(
    store: &SqliteStore,
    delete_at: u64,
    limit: usize,
) -> Result<u64, StoreError> {
    let mut transaction = store.begin_hosting().await?;
    let given_up: Vec<Vec<u8>> = sqlx::query_scalar(GIVE_UP)
        .bind(to_integer(delete_at))
        .bind(to_limit(limit))
        .bind(SHARD.0)
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    let spaces = given_up.iter().map(|space| id(space));
    let spaces: Vec<ContentId> = spaces.collect::<Result<_, _>>()?;
    settle(&mut transaction, &spaces).await?;
    transaction.commit().await.map_err(store_error)?;
    Ok(given_up.len() as u64)
}
