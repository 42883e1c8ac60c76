//! Group commit: writes the batches of several spaces in one transaction.
//!
//! Each batch has its own savepoint. Conflicts are detected by the writes themselves, mostly
//! through constraints, so nothing is read just for validation. A conflicting batch is rolled back
//! to its savepoint and the others are committed.

pub(super) mod files;
pub(super) mod heads;
mod numbering;
pub(super) mod passes;
mod rows;
pub(super) mod runs;
#[cfg(test)]
mod tests;
pub(super) mod versions;
pub(super) mod waiting;
pub(super) mod withheld;

use std::collections::HashMap;

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use sqlx::{Connection, SqliteConnection, SqlitePool};

use super::error::{is_constraint, store_error};
use super::transaction::{begin_fenced, commit_counted};
use crate::codec::to_integer;
use crate::error::{BatchError, StoreError, StoreResult};
use crate::model::{Lease, RollbackDetector, SpaceBatch};
use crate::sql::commit::batch::{self, CounterChanges};

/// The failure to write a batch.
enum WriteError {
    /// Only this batch is rejected.
    Batch(BatchError),
    /// The whole transaction fails.
    Store(StoreError),
}

impl From<StoreError> for WriteError {
    fn from(error: StoreError) -> WriteError {
        WriteError::Store(error)
    }
}

impl From<sqlx::Error> for WriteError {
    fn from(error: sqlx::Error) -> WriteError {
        WriteError::Store(store_error(error))
    }
}

/// The error for a batch that contradicts the stored state.
fn conflict(reason: &str) -> WriteError {
    WriteError::Batch(batch::conflict(reason))
}

/// Maps a constraint violation to a conflict, and any other error to a store failure.
fn conflict_on_constraint(reason: &'static str) -> impl FnOnce(sqlx::Error) -> WriteError {
    move |error| {
        if is_constraint(&error) {
            conflict(reason)
        } else {
            error.into()
        }
    }
}

pub(super) async fn commit(
    writer: &SqlitePool,
    detector: &RollbackDetector,
    lease: &Lease,
    batches: &[SpaceBatch],
) -> StoreResult<Vec<Result<(), BatchError>>> {
    let mut transaction = begin_fenced(writer, lease).await?;
    let mut results = Vec::with_capacity(batches.len());
    for SpaceBatch { space, batch } in batches {
        let mut savepoint = transaction.begin().await.map_err(store_error)?;
        match write(&mut savepoint, lease, space, batch).await {
            Ok(()) => {
                savepoint.commit().await.map_err(store_error)?;
                results.push(Ok(()));
            }
            Err(WriteError::Batch(error)) => {
                savepoint.rollback().await.map_err(store_error)?;
                results.push(Err(error));
            }
            Err(WriteError::Store(error)) => return Err(error),
        }
    }
    commit_counted(transaction, detector, lease.shard).await?;
    Ok(results)
}

/// Writes a batch inside the caller's transaction. A conflict is reported as corruption.
pub(super) async fn write_in_transaction(
    connection: &mut SqliteConnection,
    lease: &Lease,
    space: &ContentId,
    batch: &Batch,
) -> StoreResult<()> {
    let written = write(connection, lease, space, batch).await;
    written.map_err(|failure| match failure {
        WriteError::Batch(error) => StoreError::Corrupt(error.to_string()),
        WriteError::Store(error) => error,
    })
}

/// The space's row, and whether any of its versions has withheld files.
pub(super) const SPACE: &str = "SELECT space, shard, file_refs,
        EXISTS (SELECT 1 FROM withheld_versions w WHERE w.space = spaces.space), is_carry_space
    FROM spaces WHERE id = ?1 AND is_hosted";

async fn write(
    connection: &mut SqliteConnection,
    lease: &Lease,
    space: &ContentId,
    batch: &Batch,
) -> Result<(), WriteError> {
    let id = space;
    let found: Option<(i64, u32, i64, bool, bool)> = sqlx::query_as(SPACE)
        .bind(id.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await?;
    let Some((space, shard, file_refs, has_withheld, is_carry_space)) = found else {
        return Err(WriteError::Batch(BatchError::NotHosted));
    };
    if shard != lease.shard.0 {
        return Err(conflict(batch::OTHER_SHARD));
    }
    batch::validate(batch).map_err(WriteError::Batch)?;

    let located = versions::locate_body_changes(connection, space, batch).await?;
    let changes = batch::changes_by_collection(batch, |id| located.get(id));
    let collections = numbering::add_to_collections(connection, space, &changes).await?;
    let mut counters = CounterChanges::default();
    if !batch.inserts.is_empty() {
        insert_versions(connection, space, batch, &collections, &mut counters).await?;
    }
    if !batch.add_bodies.is_empty() {
        versions::fill(connection, space, &batch.add_bodies, &mut counters).await?;
    }
    if !batch.drop_bodies.is_empty() {
        versions::drop_bodies(connection, space, &batch.drop_bodies, &mut counters).await?;
    }
    for (name, items) in &changes {
        runs::add(
            connection,
            space,
            numbering::number(&collections, *name)?,
            items,
        )
        .await?;
    }
    waiting::write(connection, space, &batch.waiting).await?;
    if !batch.records.is_empty() {
        heads::write(connection, space, &batch.records).await?;
    }
    if is_carry_space {
        passes::queue(connection, space, id, batch).await?;
    }
    if let Some(read_key) = &batch.read_key {
        sqlx::query(
            "UPDATE spaces SET
                 revision = revision + (read_key IS NOT ?2), read_key = ?2
             WHERE space = ?1",
        )
        .bind(space)
        .bind(read_key.to_string())
        .execute(&mut *connection)
        .await?;
    }
    if has_withheld && !batch.drop_bodies.is_empty() {
        withheld::delete(connection, space, batch.drop_bodies.iter()).await?;
    }
    if !batch.withheld.is_empty() {
        withheld::insert(connection, space, &batch.withheld).await?;
    }
    let adds_file_refs = !batch.files.is_empty() || !batch.released.is_empty();
    if adds_file_refs || (file_refs > 0 && !batch.drop_bodies.is_empty()) {
        files::write(connection, space, batch).await?;
    }
    update_space(connection, space, &counters, batch).await
}

/// Inserts the new versions with their accounts and notes.
async fn insert_versions(
    connection: &mut SqliteConnection,
    space: i64,
    batch: &Batch,
    collections: &HashMap<String, i64>,
    counters: &mut CounterChanges,
) -> Result<(), WriteError> {
    for row in &batch.inserts {
        counters.bytes_added += row.stored_bytes();
        counters.versions += 1;
    }
    let accounts = numbering::accounts(connection, space, &batch.inserts).await?;
    let notes = numbering::notes(connection, space, &batch.inserts).await?;
    let numbers = versions::Numbers {
        space,
        collections,
        accounts: &accounts,
        notes: &notes,
    };
    versions::insert(connection, &numbers, &batch.inserts).await?;
    if !batch.in_bucket.is_empty() {
        versions::mark_in_bucket(connection, space, &batch.in_bucket).await?;
    }
    Ok(())
}

/// Updates the space's counters and its flush and compaction timestamps.
async fn update_space(
    connection: &mut SqliteConnection,
    space: i64,
    counters: &CounterChanges,
    batch: &Batch,
) -> Result<(), WriteError> {
    sqlx::query(
        "UPDATE spaces SET
             bytes = bytes + ?2 - ?3,
             versions = versions + ?4,
             unflushed_since = CASE WHEN ?5 OR (?6 AND restore_priority IS NULL)
                 THEN coalesce(unflushed_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
                 ELSE unflushed_since END,
             needs_compaction_since = CASE WHEN ?3 > 0
                 THEN coalesce(needs_compaction_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
                 ELSE needs_compaction_since END
         WHERE space = ?1",
    )
    .bind(space)
    .bind(to_integer(counters.bytes_added))
    .bind(to_integer(counters.bytes_removed))
    .bind(to_integer(counters.versions))
    .bind(batch::needs_flush(batch))
    .bind(!batch.in_bucket.is_empty())
    .execute(connection)
    .await?;
    Ok(())
}
