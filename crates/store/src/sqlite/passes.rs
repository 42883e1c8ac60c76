//! Passes in attached carry spaces: which were written and not read yet, and what each asks for.

use engine::rows::Batch;
use hosting::constants::PASSES;
use minca_record::content_id::ContentId;
use minca_record::requirement::ACCESS_COLLECTIONS;
use sqlx::{SqliteConnection, SqlitePool};

use super::SHARD;
use super::arrays::{ids_json, texts_json};
use super::error::store_error;
use super::holding::settle;
use super::lease::begin_fenced;
use crate::codec::{id, to_integer, to_limit};
use crate::reasons::{changed_pass, new_space};
use crate::{ChangedPass, Lease, NewSpace, PassTarget, StoreError};

/// Notes the current versions of records that a commit touched: by their keys, or by a body that
/// came. One that was a pass and is none any more counts too.
pub(super) const NOTE: &str = "INSERT INTO changed_passes (carry, key, version)
    SELECT ?2, r.key, v.id
    FROM (
        SELECT value AS key FROM json_each(?3)
        UNION
        SELECT v.key FROM json_each(?4) AS asked
        CROSS JOIN versions v ON v.space = ?1 AND v.id = unhex(asked.value)
    ) AS named
    CROSS JOIN records r ON r.space = ?1 AND r.key = named.key
    CROSS JOIN versions v ON v.no = r.current
    CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
    WHERE c.name = ?5
        OR EXISTS (SELECT 1 FROM passes p WHERE p.carry = ?2 AND p.key = r.key)
    ON CONFLICT (carry, key)
    DO UPDATE SET again = (version = excluded.version), version = excluded.version";

/// Notes all passes of a carry space, the oldest first.
pub(super) const NOTE_ALL: &str = "INSERT INTO changed_passes (carry, key, version)
    SELECT s.id, r.key, v.id
    FROM spaces s
    CROSS JOIN collections c ON c.space = s.space AND c.name = ?2
    CROSS JOIN versions v INDEXED BY versions_by_item
        ON v.space = c.space AND v.collection = c.collection
    CROSS JOIN records r ON r.space = v.space AND r.key = v.key AND r.current = v.no
    WHERE s.id = ?1 AND s.deleting_since IS NULL
    ORDER BY v.timestamp, v.id
    ON CONFLICT (carry, key)
    DO UPDATE SET again = (version = excluded.version), version = excluded.version";

/// Notes what a batch wrote of them in a space that is attached as a carry space. An access change
/// may have any of them count, or no longer.
pub(super) async fn note(
    connection: &mut SqliteConnection,
    number: i64,
    carry: &ContentId,
    batch: &Batch,
) -> Result<(), StoreError> {
    let is_access = |name: &str| ACCESS_COLLECTIONS.contains(&name);
    if batch.inserts.iter().any(|row| is_access(&row.collection)) {
        return note_all(connection, carry).await;
    }
    sqlx::query(NOTE)
        .bind(number)
        .bind(carry.digest().as_slice())
        .bind(texts_json(batch.records.iter().map(|record| &record.key)))
        .bind(ids_json(batch.add_bodies.iter().map(|(id, _)| id)))
        .bind(PASSES)
        .execute(connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Notes all passes of an attached carry space.
pub(super) async fn note_all(
    connection: &mut SqliteConnection,
    carry: &ContentId,
) -> Result<(), StoreError> {
    sqlx::query(NOTE_ALL)
        .bind(carry.digest().as_slice())
        .bind(PASSES)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    Ok(())
}

/// Those of a carry space that isn't held can't be read.
pub(super) const CHANGED: &str = "SELECT noted.carry, noted.key, noted.version
    FROM changed_passes AS noted CROSS JOIN spaces s ON s.id = noted.carry
    WHERE s.carried = 1 ORDER BY noted.change LIMIT ?1";

pub(super) async fn changed(
    readers: &SqlitePool,
    limit: usize,
) -> Result<Vec<ChangedPass>, StoreError> {
    let rows: Vec<(Vec<u8>, String, Vec<u8>)> = sqlx::query_as(CHANGED)
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    rows.into_iter().map(changed_pass).collect()
}

pub(super) const CHANGED_OF: &str = "SELECT carry, key, version FROM changed_passes
    WHERE carry = ?1 AND (SELECT carried FROM spaces WHERE id = ?1) ORDER BY change LIMIT ?2";

pub(super) async fn changed_of(
    readers: &SqlitePool,
    carry: &ContentId,
    limit: usize,
) -> Result<Vec<ChangedPass>, StoreError> {
    let rows = sqlx::query_as(CHANGED_OF)
        .bind(carry.digest().as_slice())
        .bind(to_limit(limit))
        .fetch_all(readers)
        .await
        .map_err(store_error)?;
    rows.into_iter().map(changed_pass).collect()
}

pub(super) const SPACE_BY_KEY: &str =
    "SELECT space, constitution FROM passes WHERE carry = ?1 AND key = ?2
    UNION ALL
    SELECT id, constitution FROM spaces
    WHERE pass_key = ?2 AND deleting_since IS NULL AND aside_of IS NULL
    LIMIT 1";

pub(super) async fn space_by_key(
    readers: &SqlitePool,
    carry: &ContentId,
    key: &str,
) -> Result<Option<NewSpace>, StoreError> {
    let row = sqlx::query_as(SPACE_BY_KEY)
        .bind(carry.digest().as_slice())
        .bind(key)
        .fetch_optional(readers)
        .await
        .map_err(store_error)?;
    row.map(new_space).transpose()
}

pub(super) async fn write(
    writer: &SqlitePool,
    lease: &Lease,
    changed: &ChangedPass,
    asked: Option<&PassTarget>,
    delete_at: u64,
) -> Result<(), StoreError> {
    if lease.shard != SHARD {
        return Err(StoreError::Fenced);
    }
    let mut transaction = begin_fenced(writer, lease).await?;
    if !take_note(&mut transaction, changed).await? {
        return transaction.commit().await.map_err(store_error);
    }
    let mut touched = Vec::new();
    touched.extend(end_other(&mut transaction, changed, asked, delete_at).await?);
    if let Some(asked) = asked {
        ask(&mut transaction, &changed.carry_space, &changed.key, asked).await?;
        touched.push(asked.space.space);
    }
    settle(&mut transaction, &touched).await?;
    transaction.commit().await.map_err(store_error)
}

/// Takes the note of a change away, or the mark that it is to be read once more.
/// False where there is a later change to be read, or the carry space isn't attached.
async fn take_note(
    connection: &mut SqliteConnection,
    changed: &ChangedPass,
) -> Result<bool, StoreError> {
    let carry = changed.carry_space.digest().as_slice();
    let is_current: bool = sqlx::query_scalar(
        "SELECT EXISTS (SELECT 1 FROM carry_spaces WHERE carry = ?1)
             AND NOT EXISTS (
                 SELECT 1 FROM changed_passes WHERE carry = ?1 AND key = ?2 AND version <> ?3
             )",
    )
    .bind(carry)
    .bind(changed.key.as_str())
    .bind(changed.version.digest().as_slice())
    .fetch_one(&mut *connection)
    .await
    .map_err(store_error)?;
    if !is_current {
        return Ok(false);
    }
    for statement in [
        "DELETE FROM changed_passes WHERE carry = ?1 AND key = ?2 AND again = 0",
        "UPDATE changed_passes SET again = 0 WHERE carry = ?1 AND key = ?2",
    ] {
        let taking = sqlx::query(statement)
            .bind(carry)
            .bind(changed.key.as_str());
        taking
            .execute(&mut *connection)
            .await
            .map_err(store_error)?;
    }
    Ok(true)
}

/// Ends what the record asked for before its change, unless it still asks for the same space. Gives
/// the space that it was.
async fn end_other(
    connection: &mut SqliteConnection,
    changed: &ChangedPass,
    asked: Option<&PassTarget>,
    delete_at: u64,
) -> Result<Option<ContentId>, StoreError> {
    let ended: Option<(Vec<u8>, bool)> = sqlx::query_as(
        "DELETE FROM passes WHERE carry = ?1 AND key = ?2 AND space IS NOT ?3
         RETURNING space, waits",
    )
    .bind(changed.carry_space.digest().as_slice())
    .bind(changed.key.as_str())
    .bind(asked.map(|asked| asked.space.space.digest().as_slice()))
    .fetch_optional(&mut *connection)
    .await
    .map_err(store_error)?;
    let Some((space, waits)) = ended else {
        return Ok(None);
    };
    if !waits {
        sqlx::query(
            "UPDATE spaces SET keep_until = max(coalesce(keep_until, 0), ?2), pass_key = ?3
             WHERE id = ?1",
        )
        .bind(space.as_slice())
        .bind(to_integer(delete_at))
        .bind(changed.key.as_str())
        .execute(connection)
        .await
        .map_err(store_error)?;
    }
    id(&space).map(Some)
}

/// A pass that is there already keeps its place, and what is held for it stays. So does what is held
/// since a restore: there was room for it before.
const ASK: &str = "INSERT INTO passes
        (carry, key, space, waits, read_key, constitution)
    VALUES (?1, ?2, ?3,
        ?4 AND NOT EXISTS (SELECT 1 FROM spaces WHERE id = ?3 AND is_unexplained = 1),
        ?5, ?6)
    ON CONFLICT (carry, key) DO UPDATE SET waits = waits AND excluded.waits";

/// Notes what the pass at a key asks for.
pub(super) async fn ask(
    connection: &mut SqliteConnection,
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
