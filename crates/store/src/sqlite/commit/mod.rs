//! Committing batches of several spaces in one transaction.
//!
//! Each batch has a savepoint of its own. What contradicts what is stored is
//! found by the statements that write, mostly by the schema's own constraints,
//! so nothing is read only to be checked; the savepoint then takes the batch
//! back and the others land.

pub(super) mod files;
pub(super) mod heads;
pub(super) mod keep;
mod names;
#[cfg(test)]
mod tests;
pub(super) mod waiting;

use std::collections::HashMap;

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use sqlx::{Connection, SqliteConnection, SqlitePool};

use super::error::{failed, is_constraint};
use super::files::withheld;
use super::lease::begin_fenced;
use super::recovery::commit_counted;
use super::{passes, runs};
use crate::batch::{self, Counted};
use crate::codec::to_integer;
use crate::{BatchError, Lease, RollbackDetector, SpaceBatch, StoreError};

/// Why a batch was not written.
enum Failure {
    /// It is cut out.
    Batch(BatchError),
    /// The whole transaction is off.
    Store(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Failure {
        Failure::Store(error)
    }
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Failure {
        Failure::Store(failed(error))
    }
}

/// The batch contradicts what is stored.
fn does_not_fit(what: &str) -> Failure {
    Failure::Batch(batch::does_not_fit(what))
}

/// A broken constraint is the batch's fault, anything else the store's.
fn constraint_is(what: &'static str) -> impl FnOnce(sqlx::Error) -> Failure {
    move |error| {
        if is_constraint(&error) {
            does_not_fit(what)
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
) -> Result<Vec<Result<(), BatchError>>, StoreError> {
    let mut transaction = begin_fenced(writer, lease).await?;
    let mut answers = Vec::with_capacity(batches.len());
    for SpaceBatch { space, batch } in batches {
        let mut savepoint = transaction.begin().await.map_err(failed)?;
        match write(&mut savepoint, lease, space, batch).await {
            Ok(()) => {
                savepoint.commit().await.map_err(failed)?;
                answers.push(Ok(()));
            }
            Err(Failure::Batch(error)) => {
                savepoint.rollback().await.map_err(failed)?;
                answers.push(Err(error));
            }
            Err(Failure::Store(error)) => return Err(error),
        }
    }
    commit_counted(transaction, detector, lease.shard).await?;
    Ok(answers)
}

/// Writes a batch in a transaction that does more than that. It must fit.
pub(super) async fn write_within(
    connection: &mut SqliteConnection,
    lease: &Lease,
    space: &ContentId,
    batch: &Batch,
) -> Result<(), StoreError> {
    let written = write(connection, lease, space, batch).await;
    written.map_err(|failure| match failure {
        Failure::Batch(error) => StoreError::Corrupt(error.to_string()),
        Failure::Store(error) => error,
    })
}

/// Its row, and whether it withholds files of any version.
pub(super) const SPACE: &str = "SELECT space, shard, file_names,
        EXISTS (SELECT 1 FROM withheld w WHERE w.space = spaces.space), is_carry_space
    FROM spaces WHERE id = ?1 AND carried = 1";

async fn write(
    connection: &mut SqliteConnection,
    lease: &Lease,
    space: &ContentId,
    batch: &Batch,
) -> Result<(), Failure> {
    let id = space;
    let found: Option<(i64, u32, i64, bool, bool)> = sqlx::query_as(SPACE)
        .bind(id.digest().as_slice())
        .fetch_optional(&mut *connection)
        .await?;
    let Some((space, shard, file_names, withholds, is_carry_space)) = found else {
        return Err(Failure::Batch(BatchError::NotHeld));
    };
    if shard != lease.shard.0 {
        return Err(does_not_fit(batch::OTHER_SHARD));
    }
    batch::refuse_malformed(batch).map_err(Failure::Batch)?;

    let located = keep::locate_body_changes(connection, space, batch).await?;
    let changes = batch::changes_by_collection(batch, |id| located.get(id));
    let collections = names::add_to_collections(connection, space, &changes).await?;
    let mut counted = Counted::default();
    if !batch.keep.is_empty() {
        keep(connection, space, batch, &collections, &mut counted).await?;
    }
    if !batch.fill.is_empty() {
        keep::fill(connection, space, &batch.fill, &mut counted).await?;
    }
    if !batch.drop_bodies.is_empty() {
        keep::drop_bodies(connection, space, &batch.drop_bodies, &mut counted).await?;
    }
    for (name, items) in &changes {
        runs::add(
            connection,
            space,
            names::number(&collections, *name)?,
            items,
        )
        .await?;
    }
    waiting::write(connection, space, &batch.waiting).await?;
    if !batch.records.is_empty() {
        heads::write(connection, space, &batch.records).await?;
    }
    if is_carry_space {
        passes::note(connection, space, id, batch).await?;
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
    if withholds && !batch.drop_bodies.is_empty() {
        withheld::forget(connection, space, batch.drop_bodies.iter()).await?;
    }
    if !batch.withheld.is_empty() {
        withheld::withhold(connection, space, &batch.withheld).await?;
    }
    let names_files = !batch.files.is_empty() || !batch.released.is_empty();
    if names_files || (file_names > 0 && !batch.drop_bodies.is_empty()) {
        files::write(connection, space, batch).await?;
    }
    count(connection, space, &counted, batch).await
}

/// Writes the versions to keep, with their accounts and notes.
async fn keep(
    connection: &mut SqliteConnection,
    space: i64,
    batch: &Batch,
    collections: &HashMap<String, i64>,
    counted: &mut Counted,
) -> Result<(), Failure> {
    for row in &batch.keep {
        counted.bytes_in += row.stored_bytes();
        counted.versions += 1;
    }
    let accounts = names::accounts(connection, space, &batch.keep).await?;
    let notes = names::notes(connection, space, &batch.keep).await?;
    let numbers = keep::Numbers {
        space,
        collections,
        accounts: &accounts,
        notes: &notes,
    };
    keep::keep(connection, &numbers, &batch.keep).await?;
    if !batch.in_bucket.is_empty() {
        keep::mark_in_bucket(connection, space, &batch.in_bucket).await?;
    }
    Ok(())
}

/// Moves the space's counters, and notes since when it waits for a segment.
async fn count(
    connection: &mut SqliteConnection,
    space: i64,
    counted: &Counted,
    batch: &Batch,
) -> Result<(), Failure> {
    sqlx::query(
        "UPDATE spaces SET
             bytes = bytes + ?2 - ?3,
             versions = versions + ?4,
             to_segment_since = CASE WHEN ?5 OR (?6 AND to_restore IS NULL)
                 THEN coalesce(to_segment_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
                 ELSE to_segment_since END,
             to_compact_since = CASE WHEN ?3 > 0
                 THEN coalesce(to_compact_since, CAST(unixepoch('subsec') * 1000 AS INTEGER))
                 ELSE to_compact_since END
         WHERE space = ?1",
    )
    .bind(space)
    .bind(to_integer(counted.bytes_in))
    .bind(to_integer(counted.bytes_out))
    .bind(to_integer(counted.versions))
    .bind(batch::lacks_segment(batch))
    .bind(!batch.in_bucket.is_empty())
    .execute(connection)
    .await?;
    Ok(())
}
