//! Whether spaces are held, worked out anew by whoever changes why they are.
//!
//! Who asks for a space changes in several processes at once, so whoever changes it takes locks first,
//! in this order: the one of all reasons, shared, which keeps who is suspended as it is; the row of the
//! subscription it writes; the one of the carry space, which is that of its passes too; the rows of the
//! spaces touched, in order of their ids. What is read after that is what was committed last, and stays so.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use super::commit::column;
use super::control::enqueue;
use super::error::store_error;
use super::lease::to_number;
use super::read::digests;
use super::shard_of;
use crate::codec::id;
use crate::holding::{HeldFor, Holding, spaces_to_notify};
use crate::{ChangeKind, StoreError};

/// Names the lock of all reasons ("rsns").
const REASONS_LOCK: i32 = 0x7273_6e73;

/// Takes the lock of all reasons for who changes some.
pub(super) fn lock_reasons() -> String {
    format!("SELECT pg_advisory_xact_lock_shared({REASONS_LOCK}, 0)")
}

/// Takes it for who changes which reasons count at all.
pub(super) fn lock_all_reasons() -> String {
    format!("SELECT pg_advisory_xact_lock({REASONS_LOCK}, 0)")
}

/// Locks carry spaces, attached or not.
pub(super) async fn lock_carry_spaces(
    connection: &mut PgConnection,
    carry_spaces: &[ContentId],
) -> Result<(), StoreError> {
    let number = |id: &ContentId| {
        let [a, b, c, d, e, f, g, h, ..] = *id.digest();
        i64::from_be_bytes([a, b, c, d, e, f, g, h])
    };
    let mut numbers: Vec<i64> = carry_spaces.iter().map(number).collect();
    numbers.sort_unstable();
    sqlx::query("SELECT pg_advisory_xact_lock(number) FROM unnest($1::bigint[]) AS number")
        .bind(numbers)
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// In the order that all who lock several lock them in.
const LOCK: &str = "SELECT s.id FROM unnest($1::bytea[]) AS asked (id) JOIN spaces s USING (id)
    ORDER BY s.id FOR UPDATE OF s";

/// Locks the rows of spaces. Those that there are come back.
pub(super) async fn lock(
    connection: &mut PgConnection,
    spaces: &[ContentId],
) -> Result<HashSet<ContentId>, StoreError> {
    if spaces.is_empty() {
        return Ok(HashSet::new());
    }
    let locked: Vec<Vec<u8>> = sqlx::query_scalar(LOCK)
        .bind(digests(spaces))
        .fetch_all(connection)
        .await
        .map_err(store_error)?;
    locked.iter().map(|space| id(space)).collect()
}

/// Makes rows of spaces that are asked for and have none. A revision begins with the time, as for
/// one that the operator has held.
const MAKE: &str = "WITH wanted AS MATERIALIZED (
        SELECT asked.id, asked.shard, why.read_key, why.constitution
        FROM unnest($1::bytea[], $2::integer[]) AS asked (id, shard)
        CROSS JOIN LATERAL (
            (
                SELECT read_key, constitution FROM carry_spaces
                WHERE carry = asked.id AND NOT is_suspended
            )
            UNION ALL
            (
                SELECT p.read_key, p.constitution
                FROM passes p JOIN carry_spaces c ON c.carry = p.carry
                WHERE p.space = asked.id AND NOT p.waits AND NOT c.is_suspended LIMIT 1
            )
            LIMIT 1
        ) why
    ), made AS (
        INSERT INTO spaces
            (id, shard, carried, by_operator, read_key, revision, to_restore)
        SELECT id, shard, false, false, read_key, extract(epoch FROM now())::bigint,
            CASE WHEN $3 THEN extract(epoch FROM now())::bigint END
        FROM wanted ORDER BY id
        ON CONFLICT (id) DO NOTHING
        RETURNING space, id
    )
    INSERT INTO constitutions (space, bytes)
    SELECT made.space, wanted.constitution FROM made JOIN wanted USING (id)";

/// For whom spaces are held, as [`HeldFor`] has it. The least restricted pass decides `takes`.
///
/// Asked whether there are any by EXISTS, Postgres may go through all passes once, and not look for
/// those of each space.
const HELD_FOR: &str = "SELECT s.space, s.id, s.carried, s.is_carry_space, s.takes,
        s.is_unexplained, s.delete_at, s.by_operator, s.keep_until,
        (SELECT true FROM suspended WHERE space = s.id) IS NOT NULL AS is_suspended,
        s.deleting_since IS NOT NULL AS is_being_deleted,
        (SELECT NOT is_suspended FROM carry_spaces WHERE carry = s.id) AS is_attached,
        (
            SELECT true FROM passes p WHERE p.space = s.id AND NOT p.waits LIMIT 1
        ) IS NOT NULL AS is_passed,
        (
            SELECT CASE WHEN p.freezes THEN 2 WHEN c.fullness > 0 THEN 3 ELSE 0 END
            FROM passes p JOIN carry_spaces c ON c.carry = p.carry
            WHERE p.space = s.id AND NOT p.waits AND NOT c.is_suspended
            ORDER BY p.freezes, c.fullness > 0 LIMIT 1
        )::smallint AS takes_by_pass
    FROM unnest($1::bytea[]) AS asked (id) JOIN spaces s USING (id)";

/// Writes what follows.
const HOLD: &str = "UPDATE spaces s SET
        carried = held.carried, is_carry_space = held.is_carry_space, takes = held.takes,
        is_unexplained = held.is_unexplained, delete_at = held.delete_at,
        revision = s.revision + held.news::integer
    FROM unnest($1::bigint[], $2::boolean[], $3::boolean[], $4::smallint[],
                $5::boolean[], $6::bigint[], $7::boolean[])
        AS held (space, carried, is_carry_space, takes, is_unexplained, delete_at, news)
    WHERE s.space = held.space";

/// Makes the rows of spaces that are asked for and have none. They are to be read back from the bucket
/// where that may have them.
pub(super) async fn make(
    connection: &mut PgConnection,
    shards: u32,
    spaces: &[ContentId],
    are_lost: bool,
) -> Result<(), StoreError> {
    let numbers = spaces
        .iter()
        .map(|space| to_number(shard_of(space, shards)));
    let numbers: Vec<i32> = numbers.collect::<Result<_, _>>()?;
    sqlx::query(MAKE)
        .bind(digests(spaces))
        .bind(numbers)
        .bind(are_lost)
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Holds spaces, or holds them no more, by why they are held now. `locked` are those of them whose rows
/// were locked before anything was changed.
pub(super) async fn settle(
    connection: &mut PgConnection,
    shards: u32,
    spaces: &[ContentId],
    locked: &HashSet<ContentId>,
) -> Result<(), StoreError> {
    let new = spaces.iter().filter(|space| !locked.contains(space));
    let new: Vec<ContentId> = new.copied().collect();
    if !new.is_empty() {
        make(connection, shards, &new, false).await?;
        // Others may have made them first.
        lock(connection, &new).await?;
    }
    let found: Vec<HeldFor> = sqlx::query_as(HELD_FOR)
        .bind(digests(spaces))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    let changed = found.iter().map(|it| (it, it.holding()));
    let changed: Vec<(&HeldFor, Holding)> = changed.filter(|(it, now)| *now != it.before).collect();
    if changed.is_empty() {
        return Ok(());
    }
    enqueue(
        connection,
        &spaces_to_notify(&changed)?,
        ChangeKind::Hosting,
    )
    .await?;
    sqlx::query(HOLD)
        .bind(column(&changed, |(it, _)| it.space))
        .bind(column(&changed, |(_, now)| now.carried))
        .bind(column(&changed, |(_, now)| now.is_carry_space))
        .bind(column(&changed, |(_, now)| now.takes))
        .bind(column(&changed, |(_, now)| now.is_unexplained))
        .bind(column(&changed, |(_, now)| now.delete_at))
        .bind(column(&changed, |(it, now)| now.is_news_after(&it.before)))
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}
