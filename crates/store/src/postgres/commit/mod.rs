//! Group commit: writes the batches of several spaces in one transaction.
//!
//! The spaces' rows are locked first, so the state read afterwards cannot change. Conflicts are
//! detected by comparing each batch with that state. The valid batches are then written together,
//! in as many round trips as a single batch needs. If Postgres rejects a value, the transaction is
//! retried with a savepoint per batch to isolate the one at fault.

mod copy;
mod files;
mod lookup;
mod passes;
mod plan;
mod runs;
mod waiting;
mod write;

use std::collections::HashSet;
use std::ops::Range;

use sqlx::PgConnection;

use super::error::{batch_rejection, store_error};
use super::fence::{self, LockedSpace, LockedSpaces};
use super::pool::{Pool, PooledTransaction};
use crate::error::{BatchError, StoreError, StoreResult};
use crate::model::{Lease, SpaceBatch};
use crate::sql::backend::{Fence, TransactionKind};
use crate::sql::commit::batch::{self, OTHER_SHARD};
use crate::sql::param::column;

type BatchResult = Result<(), BatchError>;

/// The most batch bytes per statement, unless a single batch is larger. Postgres accepts no value
/// over 1 GiB and allocates several times the input size.
const STATEMENT_BYTES: u64 = 32 * 1_024 * 1_024;

pub(super) async fn commit(
    pool: &Pool,
    lease: &Lease,
    batches: &[SpaceBatch],
) -> StoreResult<Vec<BatchResult>> {
    match commit_together(pool, lease, batches).await? {
        Some(results) => Ok(results),
        None => commit_with_savepoints(pool, lease, batches).await,
    }
}

async fn begin<'a>(
    pool: &'a Pool,
    lease: &Lease,
    batches: &[SpaceBatch],
) -> StoreResult<(PooledTransaction<'a>, LockedSpaces)> {
    let spaces = &column(batches, |batch| batch.space);
    fence::begin(pool, TransactionKind::Plain, Some(Fence { lease, spaces })).await
}

/// Returns `None`, with nothing written, if Postgres rejected a value.
async fn commit_together(
    pool: &Pool,
    lease: &Lease,
    batches: &[SpaceBatch],
) -> StoreResult<Option<Vec<BatchResult>>> {
    let (mut transaction, mut locked) = begin(pool, lease, batches).await?;
    let mut results = Vec::with_capacity(batches.len());
    for wave in waves(batches) {
        match write_wave(&mut transaction, lease, &mut locked, &batches[wave]).await {
            Ok(wave_results) => results.extend(wave_results),
            Err(error) if batch_rejection(&error).is_some() => {
                transaction.roll_back().await?;
                return Ok(None);
            }
            Err(error) => return Err(store_error(error)),
        }
    }
    transaction.commit_counted(lease.shard).await?;
    Ok(Some(results))
}

async fn commit_with_savepoints(
    pool: &Pool,
    lease: &Lease,
    batches: &[SpaceBatch],
) -> StoreResult<Vec<BatchResult>> {
    let (mut transaction, mut locked) = begin(pool, lease, batches).await?;
    let mut results = Vec::with_capacity(batches.len());
    for batch in batches {
        let before = locked.get(&batch.space).cloned();
        transaction.run("SAVEPOINT one").await?;
        let single = std::slice::from_ref(batch);
        match write_wave(&mut transaction, lease, &mut locked, single).await {
            Ok(wave_results) => {
                transaction.run("RELEASE SAVEPOINT one").await?;
                results.extend(wave_results);
            }
            Err(error) => {
                let Some(rejection) = batch_rejection(&error) else {
                    return Err(store_error(error));
                };
                transaction.run("ROLLBACK TO SAVEPOINT one").await?;
                // Release the numbers that were allocated to the batch.
                if let Some(before) = before {
                    locked.insert(batch.space, before);
                }
                results.push(Err(batch::conflict(rejection)));
            }
        }
    }
    transaction.commit_counted(lease.shard).await?;
    Ok(results)
}

/// Writes a batch inside the caller's transaction. A conflict is reported as corruption.
pub(super) async fn write_in_transaction(
    connection: &mut PgConnection,
    lease: &Lease,
    locked: &mut LockedSpaces,
    batch: SpaceBatch,
) -> StoreResult<()> {
    let written = write_wave(connection, lease, locked, &[batch]).await;
    let rejection = written
        .map_err(store_error)?
        .into_iter()
        .find_map(Result::err);
    rejection.map_or(Ok(()), |error| Err(StoreError::Corrupt(error.to_string())))
}

/// Splits batches into waves of bounded size. A wave has at most one batch per space, so its
/// batches are independent.
fn waves(batches: &[SpaceBatch]) -> Vec<Range<usize>> {
    let mut waves = Vec::new();
    let (mut start, mut bytes, mut spaces) = (0, 0, HashSet::new());
    for (index, SpaceBatch { space, batch }) in batches.iter().enumerate() {
        let inserted: u64 = batch.inserts.iter().map(|row| row.stored_bytes()).sum();
        let filled: usize = batch.add_bodies.iter().map(|(_, body)| body.len()).sum();
        let batch_bytes = inserted + filled as u64;
        if !spaces.is_empty() && (spaces.contains(space) || bytes + batch_bytes > STATEMENT_BYTES) {
            waves.push(start..index);
            (start, bytes) = (index, 0);
            spaces.clear();
        }
        bytes += batch_bytes;
        spaces.insert(*space);
    }
    if start < batches.len() {
        waves.push(start..batches.len());
    }
    waves
}

/// Writes one wave, skipping the batches that conflict.
async fn write_wave(
    connection: &mut PgConnection,
    lease: &Lease,
    locked: &mut LockedSpaces,
    batches: &[SpaceBatch],
) -> Result<Vec<BatchResult>, sqlx::Error> {
    let mut lookup = lookup::Lookup::default();
    let mut results: Vec<BatchResult> = Vec::with_capacity(batches.len());
    for entry in batches {
        let result = check(lease, locked.get(&entry.space), entry);
        if let (Ok(()), Some(space)) = (&result, locked.get(&entry.space)) {
            lookup.add(space.space, &entry.batch);
        }
        results.push(result);
    }
    let mut stored = lookup::fetch(connection, &lookup).await?;
    let mut file_lookup = files::FileLookup::default();
    for (entry, result) in batches.iter().zip(&results) {
        if let (Ok(()), Some(space)) = (result, locked.get(&entry.space)) {
            file_lookup.add(space, &entry.batch, &stored);
        }
    }
    stored.files = files::fetch(connection, &file_lookup).await?;
    let mut writes = plan::Writes::default();
    for (entry, result) in batches.iter().zip(&mut results) {
        if let (Ok(()), Some(space)) = (&result, locked.get_mut(&entry.space)) {
            *result = plan::add(&mut writes, space, &entry.batch, &stored);
        }
    }
    let accepted = || {
        let accepted = batches
            .iter()
            .zip(&results)
            .filter(|(_, result)| result.is_ok());
        accepted.filter_map(|(entry, _)| Some((locked.get(&entry.space)?, entry)))
    };
    write::write(connection, writes).await?;
    for (space, entry) in accepted().collect::<Vec<_>>() {
        waiting::write(connection, space.space, &entry.batch.waiting).await?;
    }
    let in_carry_spaces = accepted().filter(|(space, _)| space.is_carry_space);
    let in_carry_spaces = in_carry_spaces.map(|(space, entry)| passes::CarrySpaceBatch {
        number: space.space,
        id: entry.space,
        batch: &entry.batch,
    });
    passes::queue(
        connection,
        lease.shard,
        &in_carry_spaces.collect::<Vec<_>>(),
    )
    .await?;
    Ok(results)
}

/// The checks that need no stored state besides the space's row.
fn check(lease: &Lease, space: Option<&LockedSpace>, batch: &SpaceBatch) -> BatchResult {
    let Some(space) = space.filter(|space| space.is_hosted) else {
        return Err(BatchError::NotHosted);
    };
    if space.shard != lease.shard {
        return Err(batch::conflict(OTHER_SHARD));
    }
    batch::validate(&batch.batch)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use engine::rows::Batch;
    use minca_record::content_id::ContentId;

    use super::*;

    fn batch(space: u8, bytes: u64) -> SpaceBatch {
        let body = vec![0; usize::try_from(bytes).unwrap()];
        SpaceBatch {
            space: ContentId::of(&[space]),
            batch: Arc::new(Batch {
                add_bodies: vec![(ContentId::of(b"version"), body)],
                ..Batch::default()
            }),
        }
    }

    #[test]
    fn batches_of_one_space_go_into_separate_waves() {
        let batches = [1, 2, 1, 3, 3, 2].map(|space| batch(space, 1));
        assert_eq!(waves(&batches), [0..2, 2..4, 4..6]);
        assert_eq!(waves(&batches[1..3]).len(), 1);
        assert_eq!(waves(&[]), [0..0; 0]);
    }

    #[test]
    fn waves_are_limited_in_size() {
        let half = STATEMENT_BYTES / 2;
        let batches = [
            (1, half),
            (2, half),
            (3, 1),
            (4, STATEMENT_BYTES + 1),
            (5, 1),
        ]
        .map(|(space, bytes)| batch(space, bytes));
        assert_eq!(waves(&batches), [0..2, 2..3, 3..4, 4..5]);
    }
}
