//! Group commit: writes the batches of many spaces in one transaction.
//!
//! The spaces' rows are locked first, so the state read afterwards cannot change. Conflicts are
//! detected by comparing each batch with that state. The valid batches are then written together,
//! with as many statements as a single batch needs. If the database rejects a row, the transaction
//! is retried with a savepoint per batch to isolate the one at fault.

mod batch;
mod file_refs;
pub(crate) mod files;
mod lookup;
mod plan;
mod runs;
pub(crate) mod waiting;
mod write;

use std::collections::HashSet;
use std::ops::Range;

use minca_record::content_id::ContentId;
use rows::Batch;
use tracing::Instrument;

use super::Store;
use super::backend::{Fence, LockPolicy, LockedSpace, LockedSpaces, TransactionKind, WriteError};
use super::operations::hosting::passes::queue_all;
use super::param::column;
use super::transaction::Transaction;
use crate::error::{BatchError, StoreError, StoreResult};
use crate::model::{Lease, SpaceBatch};

type BatchResult = Result<(), BatchError>;

/// The most bytes of batches that one statement writes, unless a single batch is larger. The limit
/// exists because neither SQLite nor Postgres accepts a value over 1 GiB, and both allocate several
/// times the size of a statement's input.
const STATEMENT_BYTES: u64 = 32 * 1_024 * 1_024;

/// Implements [`Store::commit`](crate::Store::commit) and `try_commit`.
pub(super) async fn commit(
    store: &Store,
    leases: &[Lease],
    batches: &[SpaceBatch],
    lock_policy: LockPolicy,
) -> StoreResult<Vec<BatchResult>> {
    let (own, leases, batches) = (store.clone(), leases.to_vec(), batches.to_vec());
    let commit = async move { write_group(&own, &leases, &batches, lock_policy).await };
    store
        .backend
        .drive(Box::pin(commit.in_current_span()))
        .await
}

async fn write_group(
    store: &Store,
    leases: &[Lease],
    batches: &[SpaceBatch],
    lock_policy: LockPolicy,
) -> StoreResult<Vec<BatchResult>> {
    let fence = Fence {
        leases,
        spaces: &column(batches, |batch| batch.space),
        lock_policy,
    };
    // Deletions may use the disk's reserve.
    let growing = batches.iter().filter(|entry| !entry.batch.only_deletes());
    match growing.map(|entry| entry.batch.bytes()).sum() {
        0 => {}
        bytes => store.ensure_room(bytes).await?,
    }
    let (mut tx, mut locked) = begin(store, fence).await?;
    let mut results = Vec::with_capacity(batches.len());
    for wave in waves(batches) {
        match write_wave(&mut tx, fence, &mut locked, &batches[wave]).await {
            Ok(wave_results) => results.extend(wave_results),
            Err(WriteError::Rejected(_)) => {
                tx.roll_back().await?;
                return commit_with_savepoints(store, fence, batches).await;
            }
            Err(WriteError::Store(error)) => return Err(error),
        }
    }
    tx.commit_counted(leases).await?;
    Ok(results)
}

async fn begin<'a>(
    store: &'a Store,
    fence: Fence<'_>,
) -> StoreResult<(Transaction<'a>, LockedSpaces)> {
    let mut tx = Transaction::begin(store, TransactionKind::Plain, Some(fence)).await?;
    let locked = tx.fenced_spaces(fence.spaces).await?;
    Ok((tx, locked))
}

async fn commit_with_savepoints(
    store: &Store,
    fence: Fence<'_>,
    batches: &[SpaceBatch],
) -> StoreResult<Vec<BatchResult>> {
    let (mut tx, mut locked) = begin(store, fence).await?;
    let mut results = Vec::with_capacity(batches.len());
    for batch in batches {
        let before = locked.get(&batch.space).cloned();
        tx.execute("SAVEPOINT one", &[]).await?;
        let wave = std::slice::from_ref(batch);
        match write_wave(&mut tx, fence, &mut locked, wave).await {
            Ok(wave_results) => results.extend(wave_results),
            Err(WriteError::Rejected(reason)) => {
                tx.execute("ROLLBACK TO SAVEPOINT one", &[]).await?;
                // The batch was rolled back. Restore the space's counters in memory too, which
                // frees the row numbers that were allocated to the batch.
                locked.extend(before.map(|before| (batch.space, before)));
                results.push(Err(batch::conflict(reason)));
            }
            Err(WriteError::Store(error)) => return Err(error),
        }
        tx.execute("RELEASE SAVEPOINT one", &[]).await?;
    }
    tx.commit_counted(fence.leases).await?;
    Ok(results)
}

/// Writes a batch to `space` within `tx`. The transaction's fence must name the space, and the
/// transaction must not have changed the space's row yet. If the batch conflicts with the stored
/// state, the error is `StoreError::Corrupt`.
pub(super) async fn write_batch(
    tx: &mut Transaction<'_>,
    lease: &Lease,
    space: ContentId,
    batch: Batch,
) -> StoreResult<()> {
    let fence = Fence {
        leases: &[*lease],
        spaces: &[space],
        lock_policy: LockPolicy::Wait,
    };
    let mut locked = tx.fenced_spaces(fence.spaces).await?;
    let wave = [SpaceBatch::new(space, batch)];
    let rejection = match write_wave(tx, fence, &mut locked, &wave).await {
        Ok(results) => results.into_iter().find_map(Result::err),
        Err(WriteError::Rejected(reason)) => Some(batch::conflict(reason)),
        Err(WriteError::Store(error)) => return Err(error),
    };
    rejection.map_or(Ok(()), |error| Err(StoreError::Corrupt(error.to_string())))
}

/// Splits `batches` into consecutive ranges, called waves, whose batches are written together. A
/// wave has a bounded size in bytes. It has at most one batch per space, so its batches are
/// independent.
fn waves(batches: &[SpaceBatch]) -> Vec<Range<usize>> {
    let mut waves = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    let mut spaces = HashSet::new();
    for (index, SpaceBatch { space, batch, .. }) in batches.iter().enumerate() {
        let batch_bytes = batch.bytes();
        if !spaces.is_empty() && (spaces.contains(space) || bytes + batch_bytes > STATEMENT_BYTES) {
            waves.push(start..index);
            start = index;
            bytes = 0;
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

/// Writes `batches`, which must be for distinct spaces, and returns a result for each. A batch that
/// is invalid or conflicts with the stored state gets an error and is not written.
async fn write_wave(
    tx: &mut Transaction<'_>,
    fence: Fence<'_>,
    locked: &mut LockedSpaces,
    batches: &[SpaceBatch],
) -> Result<Vec<BatchResult>, WriteError> {
    let mut results = column(batches, |entry| {
        check(fence, locked.get(&entry.space), entry)
    });
    let valid = batches.iter().zip(&results);
    let valid: Vec<_> = valid
        .filter(|(_, result)| result.is_ok())
        .filter_map(|(entry, _)| Some((locked.get(&entry.space)?, entry)))
        .collect();

    let mut lookup = lookup::Lookup::default();
    for (space, entry) in &valid {
        lookup.add(space.space, entry);
    }
    let mut stored = lookup.fetch(tx).await?;
    let mut file_lookup = file_refs::FileLookup::default();
    for (space, entry) in &valid {
        file_lookup.add(space, &entry.batch, &stored);
    }
    stored.files = file_lookup.fetch(tx).await?;

    let last_version = locked.values().map(|space| space.last_version).max();
    let mut writes = plan::Writes {
        last_version: last_version.unwrap_or(0),
        ..plan::Writes::default()
    };
    for (entry, result) in batches.iter().zip(&mut results) {
        if let (Ok(()), Some(space)) = (&result, locked.get_mut(&entry.space)) {
            *result = plan::add(&mut writes, space, entry, &stored);
        }
    }
    writes.runs.resolve(tx).await?;
    tx.write_lists(&writes.statements()).await?;
    tx.write_lists(&writes.follow_up_statements()).await?;
    for carry_space in &writes.changed_carry_spaces {
        queue_all(tx, &[*carry_space]).await?;
    }
    Ok(results)
}

/// Runs the checks of a batch that need no stored state besides the space's row.
fn check(fence: Fence<'_>, space: Option<&LockedSpace>, batch: &SpaceBatch) -> BatchResult {
    if space.is_none() && fence.lock_policy == LockPolicy::Skip {
        return Err(BatchError::Busy);
    }
    let Some(space) = space.filter(|space| space.may_open) else {
        return Err(BatchError::NotHosted);
    };
    if !fence.leases.iter().any(|lease| lease.shard == space.shard) {
        return Err(batch::conflict(batch::OTHER_SHARD));
    }
    batch::validate(&batch.batch)
}

/// Applies `map` to every statement that a commit can run, and returns the results. The tests of
/// query plans use this function.
#[cfg(test)]
pub(crate) fn map_statements<T>(map: fn(&super::list::ListStatement<'_>) -> T) -> Vec<T> {
    let lookup = lookup::Lookup::default();
    let file_lookup = file_refs::FileLookup::default();
    let writes = plan::Writes::default();
    let mut statements = writes.statements();
    statements.extend(writes.follow_up_statements());
    statements.extend([
        lookup.statement(lookup::WITH_VERSIONS),
        lookup.statement(lookup::WITHOUT_VERSIONS),
        file_lookup.statement(),
    ]);
    statements.extend(runs::queries());
    statements.iter().map(map).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(space: u8, bytes: u64) -> SpaceBatch {
        let body = vec![0; usize::try_from(bytes).unwrap()];
        SpaceBatch::new(
            ContentId::of(&[space]),
            Batch {
                add_bodies: vec![(ContentId::of(b"version"), body)],
                ..Batch::default()
            },
        )
    }

    #[test]
    fn batches_of_one_space_go_into_separate_waves() {
        let batches = [1, 2, 1, 3, 3, 2].map(|space| batch(space, 1));
        assert_eq!(waves(&batches), [0..2, 2..4, 4..6]);
        assert_eq!(waves(&batches[1..3]).len(), 1);
        assert_eq!(waves(&[]), [0..0; 0]);
    }

    #[test]
    #[ignore = "slow: ./test core"]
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
