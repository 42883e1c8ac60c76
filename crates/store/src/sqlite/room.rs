//! What carry spaces take with all that their passes name, and what there is no room for.

use hosting::quota::{QuotaLevel, RequestedSpace};
use minca_record::content_id::ContentId;
use sqlx::{Row, SqlitePool};

use super::SqliteStore;
use super::arrays::{blobs_json, ids_json};
use super::error::store_error;
use super::holding::settle;
use crate::codec::{count, id, to_integer, to_limit};
use crate::holding::by_number;
use crate::{StoreError, Usage, reasons};

/// The carry space's own row first, which names no space; then its passes.
pub(super) const TAKEN: &str = "SELECT 0, NULL, bytes + file_bytes, NULL, NULL
    FROM spaces WHERE id = ?1
    UNION ALL
    SELECT p.pass, p.space, coalesce(s.bytes + s.file_bytes, 0), p.waits = 0,
        coalesce(s.by_operator, 0)
            OR EXISTS (
                SELECT 1 FROM passes o CROSS JOIN carry_spaces c ON c.carry = o.carry
                WHERE o.space = p.space AND o.waits = 0 AND o.carry <> ?1 AND c.is_suspended = 0
                    AND c.fullness < 2
            )
            OR EXISTS (
                SELECT 1 FROM carry_spaces
                WHERE carry = p.space AND is_suspended = 0 AND fullness < 2
            )
    FROM passes p LEFT JOIN spaces s ON s.id = p.space
    WHERE p.carry = ?1";

pub(super) async fn taken(readers: &SqlitePool, carry: &ContentId) -> Result<Usage, StoreError> {
    let rows = sqlx::query(TAKEN)
        .bind(carry.digest().as_slice())
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let mut taken = Usage::default();
    let mut passed: Vec<(i64, RequestedSpace)> = Vec::with_capacity(rows.len());
    for row in &rows {
        let bytes = count(row.try_get(2).map_err(store_error)?)?;
        let Some(space) = row.try_get::<Option<&[u8]>, _>(1).map_err(store_error)? else {
            taken.carry_space_bytes = bytes;
            continue;
        };
        let space = RequestedSpace {
            space: id(space)?,
            bytes,
            is_hosted: row.try_get(3).map_err(store_error)?,
            is_freeze_exempt: row.try_get(4).map_err(store_error)?,
        };
        passed.push((row.try_get(0).map_err(store_error)?, space));
    }
    // In the order they were first seen.
    passed.sort_unstable_by_key(|(pass, _)| *pass);
    taken.passed = passed.into_iter().map(|(_, space)| space).collect();
    Ok(taken)
}

pub(super) const WITH_ROOM: &str = "SELECT p.carry
    FROM spaces s CROSS JOIN passes p ON p.space = s.id AND p.waits = 0
    CROSS JOIN carry_spaces c ON c.carry = p.carry AND c.is_suspended = 0
    WHERE s.id = ?1 AND s.by_operator = 0 AND c.fullness = 0 LIMIT ?2";

pub(super) async fn with_room(
    readers: &SqlitePool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let found: Vec<Vec<u8>> = sqlx::query_scalar(WITH_ROOM)
        .bind(space.digest().as_slice())
        .bind(reasons::WITH_ROOM)
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    found.iter().map(|carry| id(carry)).collect()
}

const FULL_SINCE: &str = "SELECT full_since FROM carry_spaces WHERE carry = ?1";

const SET_FULL_SINCE: &str = "UPDATE carry_spaces
    SET full_since = CASE WHEN ?2 THEN coalesce(full_since, ?3) END
    WHERE carry = ?1 RETURNING full_since";

pub(super) async fn track_full(
    readers: &SqlitePool,
    writer: &SqlitePool,
    carry: &ContentId,
    is_full: bool,
    now: u64,
) -> Result<Option<u64>, StoreError> {
    let carry = carry.digest().as_slice();
    let read = sqlx::query_scalar(FULL_SINCE).bind(carry);
    let mut since: Option<Option<i64>> = read.fetch_optional(readers).await.map_err(store_error)?;
    if since.is_some_and(|since| since.is_some() != is_full) {
        let written = sqlx::query_scalar(SET_FULL_SINCE)
            .bind(carry)
            .bind(is_full)
            .bind(to_integer(now));
        since = written.fetch_all(writer).await.map_err(store_error)?.pop();
    }
    since.flatten().map(count).transpose()
}

/// A page of all carry spaces.
pub(super) const ALL: &str =
    "SELECT carry FROM carry_spaces WHERE carry > ?1 ORDER BY carry LIMIT ?2";

/// A page of those that may have no room although there is no quota for all: one has a quota of its
/// own, or had before; or it has too many passes.
const SOME: &str = "SELECT carry FROM (
        SELECT DISTINCT carry FROM subscriptions
        WHERE carry > ?1 AND quota IS NOT NULL ORDER BY carry LIMIT ?2
    )
    UNION
    SELECT carry FROM (
        SELECT DISTINCT carry FROM passes
        WHERE carry > ?1 AND (waits = 1 OR freezes = 1) ORDER BY carry LIMIT ?2
    )
    UNION
    SELECT carry FROM (
        SELECT carry FROM carry_spaces WHERE carry > ?1 AND fullness > 0 ORDER BY carry LIMIT ?2
    )
    ORDER BY carry LIMIT ?2";

/// Those that take all they may, or for which something waits or is frozen. One that may take any
/// amount never has all of it.
pub(super) const TO_MEASURE: &str = "SELECT c.carry
    FROM json_each(?1) AS asked CROSS JOIN carry_spaces c ON c.carry = unhex(asked.value)
    WHERE c.fullness > 0
        OR EXISTS (SELECT 1 FROM passes p WHERE p.carry = c.carry AND (p.waits = 1 OR p.freezes = 1))
        OR (
            SELECT max(coalesce(quota, ?2, 9223372036854775807)) FROM subscriptions
            WHERE carry = c.carry
        ) <= (
            SELECT coalesce(sum(s.bytes + s.file_bytes), 0) FROM (
                SELECT c.carry AS id
                UNION ALL
                SELECT space FROM passes WHERE carry = c.carry AND waits = 0
            ) AS named
            CROSS JOIN spaces s ON s.id = named.id
        )
    ORDER BY asked.rowid";

pub(super) async fn to_measure(
    readers: &SqlitePool,
    quota: Option<u64>,
    after: Option<ContentId>,
    limit: usize,
) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.digest().to_vec());
    let page = if quota.is_some() { ALL } else { SOME };
    // One more tells whether there are more.
    let mut page: Vec<Vec<u8>> = sqlx::query_scalar(page)
        .bind(after)
        .bind(to_limit(limit.saturating_add(1)))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let has_more = page.len() > limit;
    page.truncate(limit);
    let last = page.last().filter(|_| has_more);
    let last = last.map(|last| id(last)).transpose()?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(TO_MEASURE)
        .bind(blobs_json(page))
        .bind(quota.map(to_integer))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    let found = found.iter().map(|carry| id(carry));
    Ok((found.collect::<Result<_, _>>()?, last))
}

/// Gives the carry space where it has another.
pub(super) const WRITE_FULLNESS: &str =
    "UPDATE carry_spaces SET fullness = ?2 WHERE carry = ?1 AND fullness <> ?2 RETURNING carry";

/// What is carried for one, and may get files now or no more.
pub(super) const CARRIED: &str = "SELECT space FROM passes WHERE carry = ?1 AND waits = 0";

/// Changes only those for which it isn't so already. What is held stays held.
pub(super) const WRITE: &str = "UPDATE passes SET
        waits = waits AND space IN (SELECT unhex(value) FROM json_each(?2)),
        freezes = space IN (SELECT unhex(value) FROM json_each(?3))
    WHERE carry = ?1 AND (
        (waits = 1 AND space NOT IN (SELECT unhex(value) FROM json_each(?2)))
        OR freezes <> (space IN (SELECT unhex(value) FROM json_each(?3)))
    )
    RETURNING space";

pub(super) async fn write(
    store: &SqliteStore,
    carry: &ContentId,
    waiting: &[ContentId],
    frozen: &[ContentId],
    fullness: QuotaLevel,
) -> Result<(), StoreError> {
    let carry = carry.digest().as_slice();
    let mut transaction = store.begin_hosting().await?;
    let refilled: Option<Vec<u8>> = sqlx::query_scalar(WRITE_FULLNESS)
        .bind(carry)
        .bind(by_number(fullness))
        .fetch_optional(&mut *transaction)
        .await
        .map_err(store_error)?;
    let mut changed: Vec<Vec<u8>> = sqlx::query_scalar(WRITE)
        .bind(carry)
        .bind(ids_json(waiting))
        .bind(ids_json(frozen))
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    if refilled.is_some() {
        changed = sqlx::query_scalar(CARRIED)
            .bind(carry)
            .fetch_all(&mut *transaction)
            .await
            .map_err(store_error)?;
    }
    let changed = changed.iter().map(|space| id(space));
    let changed: Vec<ContentId> = changed.collect::<Result<_, _>>()?;
    settle(&mut transaction, &changed).await?;
    transaction.commit().await.map_err(store_error)
}
