//! What carry spaces take with all that their passes name, and what there is no room for.

use hosting::quota::{QuotaLevel, RequestedSpace};
use minca_record::content_id::ContentId;
use sqlx::Row;

use super::PostgresStore;
use super::error::store_error;
use super::holding::{lock, lock_carry_spaces, settle};
use super::pool::Pool;
use super::read::digests;
use crate::codec::{count, id, to_integer, to_limit};
use crate::holding::by_number;
use crate::{StoreError, Usage, reasons};

/// The carry space's own row, which names no space, and its passes in the order they were first seen.
const TAKEN: &str =
    "SELECT 0 AS pass, NULL::bytea, bytes + file_bytes, NULL::boolean, NULL::boolean
    FROM spaces WHERE id = $1
    UNION ALL
    SELECT p.pass, p.space, coalesce(s.bytes + s.file_bytes, 0), NOT p.waits,
        coalesce(s.by_operator, false)
            OR (
                SELECT true FROM passes o JOIN carry_spaces c ON c.carry = o.carry
                WHERE o.space = p.space AND NOT o.waits AND o.carry <> $1 AND NOT c.is_suspended
                    AND c.fullness < 2
                LIMIT 1
            ) IS NOT NULL
            OR (
                SELECT true FROM carry_spaces
                WHERE carry = p.space AND NOT is_suspended AND fullness < 2
            ) IS NOT NULL
    FROM passes p LEFT JOIN spaces s ON s.id = p.space
    WHERE p.carry = $1
    ORDER BY pass";

pub(super) async fn taken(pool: &Pool, carry: &ContentId) -> Result<Usage, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query(TAKEN)
        .bind(carry.digest().as_slice())
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let mut taken = Usage::default();
    for row in &rows {
        let bytes = count(row.try_get(2).map_err(store_error)?)?;
        let Some(space) = row.try_get::<Option<&[u8]>, _>(1).map_err(store_error)? else {
            taken.carry_space_bytes = bytes;
            continue;
        };
        taken.passed.push(RequestedSpace {
            space: id(space)?,
            bytes,
            is_hosted: row.try_get(3).map_err(store_error)?,
            is_freeze_exempt: row.try_get(4).map_err(store_error)?,
        });
    }
    Ok(taken)
}

const WITH_ROOM: &str = "SELECT p.carry
    FROM spaces s JOIN passes p ON p.space = s.id JOIN carry_spaces c USING (carry)
    WHERE s.id = $1 AND NOT s.by_operator AND NOT p.waits AND NOT c.is_suspended AND c.fullness = 0
    LIMIT $2";

pub(super) async fn with_room(
    pool: &Pool,
    space: &ContentId,
) -> Result<Vec<ContentId>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(WITH_ROOM)
        .bind(space.digest().as_slice())
        .bind(reasons::WITH_ROOM)
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.iter().map(|carry| id(carry)).collect()
}

const FULL_SINCE: &str = "SELECT full_since FROM carry_spaces WHERE carry = $1";

const SET_FULL_SINCE: &str = "UPDATE carry_spaces
    SET full_since = CASE WHEN $2 THEN coalesce(full_since, $3) END
    WHERE carry = $1 RETURNING full_since";

pub(super) async fn track_full(
    pool: &Pool,
    carry: &ContentId,
    is_full: bool,
    now: u64,
) -> Result<Option<u64>, StoreError> {
    let mut connection = pool.get().await?;
    let carry = carry.digest().as_slice();
    let read = sqlx::query_scalar(FULL_SINCE).bind(carry);
    let mut since: Option<Option<i64>> = read
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    if since.is_some_and(|since| since.is_some() != is_full) {
        let written = sqlx::query_scalar(SET_FULL_SINCE)
            .bind(carry)
            .bind(is_full)
            .bind(to_integer(now));
        since = written
            .fetch_all(&mut *connection)
            .await
            .map_err(store_error)?
            .pop();
    }
    connection.done();
    since.flatten().map(count).transpose()
}

/// A page of all carry spaces.
const ALL: &str = "SELECT carry FROM carry_spaces WHERE carry > $1 ORDER BY carry LIMIT $2";

/// A page of those that may have no room although there is no quota for all: one has a quota of its
/// own, or had before; or it has too many passes.
const SOME: &str = "(
        SELECT DISTINCT carry FROM subscriptions
        WHERE carry > $1 AND quota IS NOT NULL ORDER BY carry LIMIT $2
    )
    UNION
    (
        SELECT DISTINCT carry FROM passes
        WHERE carry > $1 AND (waits OR freezes) ORDER BY carry LIMIT $2
    )
    UNION
    (SELECT carry FROM carry_spaces WHERE carry > $1 AND fullness > 0 ORDER BY carry LIMIT $2)
    ORDER BY carry LIMIT $2";

/// Those that take all they may, or for which something waits or is frozen. One that may take any
/// amount never has all of it.
const TO_MEASURE: &str = "SELECT c.carry
    FROM unnest($1::bytea[]) WITH ORDINALITY AS asked (carry, place) JOIN carry_spaces c USING (carry)
    WHERE c.fullness > 0
        OR (
            SELECT true FROM passes p WHERE p.carry = c.carry AND (p.waits OR p.freezes) LIMIT 1
        ) IS NOT NULL
        OR (
            SELECT max(coalesce(quota, $2, 9223372036854775807)) FROM subscriptions
            WHERE carry = c.carry
        ) <= (
            SELECT coalesce(sum(s.bytes + s.file_bytes), 0) FROM (
                SELECT c.carry AS id
                UNION ALL
                SELECT p.space FROM passes p WHERE p.carry = c.carry AND NOT p.waits
            ) named
            JOIN spaces s ON s.id = named.id
        )
    ORDER BY asked.place";

pub(super) async fn to_measure(
    pool: &Pool,
    quota: Option<u64>,
    after: Option<ContentId>,
    limit: usize,
) -> Result<(Vec<ContentId>, Option<ContentId>), StoreError> {
    // No id is empty, and all sort after it.
    let after = after.map_or_else(Vec::new, |id| id.digest().to_vec());
    let page = if quota.is_some() { ALL } else { SOME };
    let mut connection = pool.get().await?;
    // One more tells whether there are more.
    let mut page: Vec<Vec<u8>> = sqlx::query_scalar(page)
        .bind(after)
        .bind(to_limit(limit.saturating_add(1)))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    let has_more = page.len() > limit;
    page.truncate(limit);
    let last = page.last().filter(|_| has_more);
    let last = last.map(|last| id(last)).transpose()?;
    let found: Vec<Vec<u8>> = sqlx::query_scalar(TO_MEASURE)
        .bind(page)
        .bind(quota.map(to_integer))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    let found = found.iter().map(|carry| id(carry));
    Ok((found.collect::<Result<_, _>>()?, last))
}

/// The spaces of passes for which it isn't so already, and all that are carried where those may get files
/// now or no more. What is held stays held.
const TO_CHANGE: &str = "SELECT space FROM passes
    WHERE carry = $1 AND (
        (waits AND space <> ALL ($2::bytea[]))
        OR freezes <> (space = ANY ($3::bytea[]))
        OR (NOT waits AND (SELECT fullness <> $4 FROM carry_spaces WHERE carry = $1))
    )";

const WRITE: &str = "WITH carry_space AS (
        UPDATE carry_spaces SET fullness = $4 WHERE carry = $1 AND fullness <> $4
    )
    UPDATE passes SET
        waits = waits AND space = ANY ($2::bytea[]), freezes = space = ANY ($3::bytea[])
    WHERE carry = $1
        AND ((waits AND space <> ALL ($2::bytea[])) OR freezes <> (space = ANY ($3::bytea[])))";

pub(super) async fn write(
    store: &PostgresStore,
    carry: &ContentId,
    waiting: &[ContentId],
    frozen: &[ContentId],
    fullness: QuotaLevel,
) -> Result<(), StoreError> {
    let mut transaction = store.begin_hosting().await?;
    lock_carry_spaces(&mut transaction, std::slice::from_ref(carry)).await?;
    let changed: Vec<Vec<u8>> = sqlx::query_scalar(TO_CHANGE)
        .bind(carry.digest().as_slice())
        .bind(digests(waiting))
        .bind(digests(frozen))
        .bind(by_number(fullness))
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    let changed = changed.iter().map(|space| id(space));
    let changed: Vec<ContentId> = changed.collect::<Result<_, _>>()?;
    let locked = lock(&mut transaction, &changed).await?;
    sqlx::query(WRITE)
        .bind(carry.digest().as_slice())
        .bind(digests(waiting))
        .bind(digests(frozen))
        .bind(by_number(fullness))
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    settle(&mut transaction, store.shards, &changed, &locked).await?;
    transaction.commit().await
}
