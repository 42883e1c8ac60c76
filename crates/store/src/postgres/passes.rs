//! Passes in attached carry spaces: which were written and not read yet, and what each asks for.

use engine::rows::Batch;
use hosting::constants::PASSES;
use minca_record::content_id::ContentId;
use minca_record::requirement::ACCESS_COLLECTIONS;
use sqlx::PgConnection;

use super::commit::column;
use super::error::store_error;
use super::holding::{lock, lock_carry_spaces, settle};
use super::lease::{begin_fenced_for_reasons, to_number};
use super::pool::Pool;
use super::read::digests;
use super::shard_of;
use crate::codec::{optional_id, to_integer, to_limit};
use crate::reasons::{changed_pass, new_space};
use crate::{ChangedPass, Lease, NewSpace, PassTarget, Shard, StoreError};

/// What a batch wrote to a space that is attached as a carry space.
pub(super) struct Written<'a> {
    /// The space's number.
    pub(super) number: i64,
    pub(super) carry_space: ContentId,
    pub(super) batch: &'a Batch,
}

/// Notes the current versions of records that commits touched: by their keys, or by a body that
/// came. One that was a pass and is none any more counts too.
const NOTE: &str = "WITH named AS MATERIALIZED (
        SELECT space, carry, key
        FROM unnest($1::bigint[], $2::bytea[], $3::text[]) AS touched (space, carry, key)
        UNION
        SELECT v.space, filled.carry, v.key
        FROM unnest($4::bigint[], $5::bytea[], $6::bytea[]) AS filled (space, carry, id)
        JOIN versions v ON v.space = filled.space AND v.id = filled.id
    )
    INSERT INTO changed_passes AS noted (shard, carry, key, version)
    SELECT $7, named.carry, r.key, v.id
    FROM named
    JOIN records r ON r.space = named.space AND r.key = named.key
    JOIN versions v ON v.space = r.space AND v.no = r.current
    JOIN collections c ON c.space = v.space AND c.collection = v.collection
    WHERE c.name = $8
        OR (SELECT true FROM passes p WHERE p.carry = named.carry AND p.key = r.key) IS NOT NULL
    ON CONFLICT (carry, key)
    DO UPDATE SET again = (noted.version = excluded.version), version = excluded.version";

/// Notes all passes of carry spaces, the oldest first.
const NOTE_ALL: &str = "INSERT INTO changed_passes AS noted (shard, carry, key, version)
    SELECT s.shard, s.id, r.key, v.id
    FROM unnest($1::bytea[]) AS asked (id)
    JOIN spaces s USING (id)
    JOIN collections c ON c.space = s.space AND sha256(c.name::bytea) = sha256($2::text::bytea)
    JOIN versions v ON v.space = c.space AND v.collection = c.collection
    JOIN records r ON r.space = v.space AND r.key = v.key AND r.current = v.no
    WHERE s.deleting_since IS NULL
    ORDER BY v.timestamp, v.id
    ON CONFLICT (carry, key)
    DO UPDATE SET again = (noted.version = excluded.version), version = excluded.version";

/// Notes what batches wrote of them. An access change may have any of them count, or no longer.
pub(super) async fn note(
    connection: &mut PgConnection,
    shard: Shard,
    written: &[Written<'_>],
) -> Result<(), sqlx::Error> {
    let is_access = |one: &&Written<'_>| {
        let mut collections = one.batch.inserts.iter().map(|row| row.collection.as_str());
        collections.any(|name| ACCESS_COLLECTIONS.contains(&name))
    };
    let (all, some): (Vec<_>, Vec<_>) = written.iter().partition(is_access);
    if !all.is_empty() {
        sqlx::query(NOTE_ALL)
            .bind(column(&all, |one| one.carry_space.digest().as_slice()))
            .bind(PASSES)
            .execute(&mut *connection)
            .await?;
    }
    let records = some.iter().flat_map(|one| {
        let records = one.batch.records.iter();
        records.map(|record| (one.number, &one.carry_space, record.key.as_str()))
    });
    let filled = some.iter().flat_map(|one| {
        let filled = one.batch.add_bodies.iter();
        filled.map(|(id, _)| (one.number, &one.carry_space, id))
    });
    let (records, filled): (Vec<_>, Vec<_>) = (records.collect(), filled.collect());
    if records.is_empty() && filled.is_empty() {
        return Ok(());
    }
    sqlx::query(NOTE)
        .bind(column(&records, |(number, ..)| *number))
        .bind(column(&records, |(_, carry, _)| carry.digest().as_slice()))
        .bind(column(&records, |(.., key)| *key))
        .bind(column(&filled, |(number, ..)| *number))
        .bind(column(&filled, |(_, carry, _)| carry.digest().as_slice()))
        .bind(column(&filled, |(.., id)| id.digest().as_slice()))
        .bind(i32::try_from(shard.0).unwrap_or(i32::MAX))
        .bind(PASSES)
        .execute(connection)
        .await?;
    Ok(())
}

/// Notes all passes of attached carry spaces.
pub(super) async fn note_all(
    connection: &mut PgConnection,
    carry_spaces: &[ContentId],
) -> Result<(), StoreError> {
    sqlx::query(NOTE_ALL)
        .bind(digests(carry_spaces))
        .bind(PASSES)
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Those of a carry space that isn't held can't be read.
const CHANGED: &str = "SELECT noted.carry, noted.key, noted.version
    FROM changed_passes noted JOIN spaces s ON s.id = noted.carry
    WHERE noted.shard = $1 AND s.carried ORDER BY noted.change LIMIT $2";

pub(super) async fn changed(
    pool: &Pool,
    shard: Shard,
    limit: usize,
) -> Result<Vec<ChangedPass>, StoreError> {
    let mut connection = pool.get().await?;
    let rows: Vec<(Vec<u8>, String, Vec<u8>)> = sqlx::query_as(CHANGED)
        .bind(to_number(shard)?)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.into_iter().map(changed_pass).collect()
}

const CHANGED_OF: &str = "SELECT carry, key, version FROM changed_passes
    WHERE carry = $1 AND (SELECT carried FROM spaces WHERE id = $1) ORDER BY change LIMIT $2";

pub(super) async fn changed_of(
    pool: &Pool,
    carry: &ContentId,
    limit: usize,
) -> Result<Vec<ChangedPass>, StoreError> {
    let mut connection = pool.get().await?;
    let rows = sqlx::query_as(CHANGED_OF)
        .bind(carry.digest().as_slice())
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    rows.into_iter().map(changed_pass).collect()
}

const SPACE_BY_KEY: &str = "SELECT space, constitution FROM passes WHERE carry = $1 AND key = $2
    UNION ALL
    SELECT s.id, c.bytes FROM spaces s JOIN constitutions c USING (space)
    WHERE pass_key = $2 AND deleting_since IS NULL AND aside_of IS NULL
    LIMIT 1";

pub(super) async fn space_by_key(
    pool: &Pool,
    carry: &ContentId,
    key: &str,
) -> Result<Option<NewSpace>, StoreError> {
    let mut connection = pool.get().await?;
    let row = sqlx::query_as(SPACE_BY_KEY)
        .bind(carry.digest().as_slice())
        .bind(key)
        .fetch_optional(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    row.map(new_space).transpose()
}

/// The space that a record asks for so far. No row where the carry space isn't attached.
const BEFORE: &str = "SELECT p.space FROM carry_spaces c
    LEFT JOIN passes p ON p.carry = c.carry AND p.key = $2 WHERE c.carry = $1";

pub(super) async fn write(
    pool: &Pool,
    shards: u32,
    lease: &Lease,
    changed: &ChangedPass,
    asked: Option<&PassTarget>,
    delete_at: u64,
) -> Result<(), StoreError> {
    if lease.shard != shard_of(&changed.carry_space, shards) {
        return Err(StoreError::Fenced);
    }
    let (mut transaction, _) = begin_fenced_for_reasons(pool, lease, &[]).await?;
    let carry_space = std::slice::from_ref(&changed.carry_space);
    lock_carry_spaces(&mut transaction, carry_space).await?;
    let before: Option<Option<Vec<u8>>> = sqlx::query_scalar(BEFORE)
        .bind(changed.carry_space.digest().as_slice())
        .bind(changed.key.as_str())
        .fetch_optional(&mut *transaction)
        .await
        .map_err(store_error)?;
    let Some(before) = before else {
        return transaction.roll_back().await;
    };
    let before = optional_id(before.as_deref())?;
    let asked_for = asked.map(|asked| asked.space.space);
    let mut touched: Vec<ContentId> = before.into_iter().chain(asked_for).collect();
    touched.dedup();
    // With the carry space's own, so that no commit notes anything meanwhile.
    let locked = lock(&mut transaction, &[carry_space, &touched].concat()).await?;
    if !take_note(&mut transaction, changed).await? {
        return transaction.roll_back().await;
    }
    if let Some(before) = before.filter(|_| before != asked_for) {
        end(&mut transaction, changed, &before, delete_at).await?;
    }
    if let Some(asked) = asked {
        ask(&mut transaction, &changed.carry_space, &changed.key, asked).await?;
    }
    settle(&mut transaction, shards, &touched, &locked).await?;
    transaction.commit().await
}

/// Takes the note of a change away, or the mark that it is to be read once more.
/// False where there is a later change to be read.
async fn take_note(
    connection: &mut PgConnection,
    changed: &ChangedPass,
) -> Result<bool, StoreError> {
    sqlx::query_scalar(
        "WITH read AS (
             DELETE FROM changed_passes
             WHERE carry = $1 AND key = $2 AND version = $3 AND NOT again
         ), marked AS (
             UPDATE changed_passes SET again = false
             WHERE carry = $1 AND key = $2 AND version = $3 AND again
         )
         SELECT NOT EXISTS (
             SELECT FROM changed_passes WHERE carry = $1 AND key = $2 AND version <> $3
         )",
    )
    .bind(changed.carry_space.digest().as_slice())
    .bind(changed.key.as_str())
    .bind(changed.version.digest().as_slice())
    .fetch_one(connection)
    .await
    .map_err(store_error)
}

/// Ends what a record asked for, and has it be kept for so long.
const END: &str = "WITH ended AS (
        DELETE FROM passes WHERE carry = $1 AND key = $2 RETURNING waits
    )
    UPDATE spaces SET keep_until = greatest(keep_until, $4), pass_key = $2
    WHERE id = $3 AND EXISTS (SELECT FROM ended WHERE NOT waits)";

async fn end(
    connection: &mut PgConnection,
    changed: &ChangedPass,
    before: &ContentId,
    delete_at: u64,
) -> Result<(), StoreError> {
    sqlx::query(END)
        .bind(changed.carry_space.digest().as_slice())
        .bind(changed.key.as_str())
        .bind(before.digest().as_slice())
        .bind(to_integer(delete_at))
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// A pass that is there already keeps its place, and what is held for it stays. So does what is held
/// since a restore: there was room for it before.
const ASK: &str = "INSERT INTO passes AS p
        (carry, key, space, waits, read_key, constitution)
    VALUES ($1, $2, $3,
        $4 AND NOT EXISTS (SELECT FROM spaces WHERE id = $3 AND is_unexplained),
        $5, $6)
    ON CONFLICT (carry, key) DO UPDATE SET waits = p.waits AND excluded.waits";

/// Notes what the pass at a key asks for.
pub(super) async fn ask(
    connection: &mut PgConnection,
    carry: &ContentId,
    key: &str,
    asked: &PassTarget,
) -> Result<(), StoreError> {
    sqlx::query(ASK)
        .bind(carry.digest().as_slice())
        .bind(key)
        .bind(asked.space.space.digest().as_slice())
        .bind(asked.is_waiting)
        .bind(asked.space.read_key.map(|key| key.to_string()))
        .bind(asked.space.constitution.as_slice())
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}
