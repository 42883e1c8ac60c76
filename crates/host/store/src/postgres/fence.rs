//! Begins transactions with their advisory locks and the lease check.
//!
//! A fenced transaction first takes the advisory locks of its shards in shared mode. It then reads
//! the leases' terms in a separate statement, so that it sees every takeover that committed before
//! it got the locks. A takeover needs the shard's lock in exclusive mode to raise the term, so the
//! term cannot change during the transaction.

use minca_record::hex;

use super::pool::{Pool, PooledTransaction, check_counters};
use crate::error::{StoreError, StoreResult, corrupt};
use crate::model::{Lease, Shard};
use crate::sql::backend::{Fence, LockPolicy, LockedSpace, LockedSpaces, TransactionKind};
use crate::sql::param::column;
use crate::sql::row::FromRow;

/// The first of the two integer keys that identify a shard's advisory lock. It is "shrd" in ASCII.
/// The second key is the shard's number.
pub(super) const SHARD_LOCKS: i32 = 0x7368_7264;

/// The first key of the advisory lock that a transaction takes before it changes references to
/// spaces. It is "rsns" in ASCII. See [`TransactionKind`].
const REFERENCE_LOCK: i32 = 0x7273_6e73;

/// Begins a transaction and takes the advisory locks for `kind`, in one round trip. If `fence` is
/// given, its leases stay current until the transaction ends, and the locked rows of its spaces are
/// returned too.
pub(super) async fn begin<'a>(
    pool: &'a Pool,
    kind: TransactionKind,
    fence: Option<Fence<'_>>,
) -> StoreResult<(PooledTransaction<'a>, LockedSpaces)> {
    let mut setup = Vec::new();
    if let Some(Fence { leases, .. }) = fence {
        setup.push(format!(
            "SELECT count(pg_advisory_xact_lock_shared({SHARD_LOCKS}, shard))
             FROM unnest({}) AS shard",
            shard_array(leases)?
        ));
    }
    setup.extend(match kind {
        TransactionKind::Plain | TransactionKind::DeleteVersions => None,
        TransactionKind::ChangeReferences => Some(format!(
            "SELECT pg_advisory_xact_lock_shared({REFERENCE_LOCK}, 0)"
        )),
        TransactionKind::ChangeAllReferences => {
            Some(format!("SELECT pg_advisory_xact_lock({REFERENCE_LOCK}, 0)"))
        }
    });
    let lock_count = setup.len();
    if let Some(fence) = fence {
        setup.push(check(pool, fence)?);
    }

    let (mut transaction, mut rows) = pool.begin(&setup.join("; ")).await?;
    let mut locked = LockedSpaces::new();
    if fence.is_none() {
        return Ok((transaction, locked));
    }

    // Skip the results of the statements that took advisory locks, which are one row each. The
    // remaining rows come from the lease check.
    let rows = rows.split_off(lock_count.min(rows.len()));
    if rows.is_empty() {
        // The lease check failed, either because of a takeover or because the database was rolled
        // back. Check the rollback detector's counters first, so that a database rollback is not
        // reported as a lost lease.
        transaction
            .run(async move |connection| check_counters(connection, pool.detector()).await)
            .await?;
        transaction.roll_back().await?;
        return Err(StoreError::Fenced);
    }

    for row in rows {
        if !row.is_null(0)? {
            let space = LockedSpace::from_row(row)?;
            locked.insert(space.id, space);
        }
    }
    Ok((transaction, locked))
}

/// Returns the statement that calls the SQL function `fence`, which checks the leases and locks the
/// spaces' rows. The arguments are written into the text, which is safe because they are only
/// numbers, hex strings and a boolean.
fn check(pool: &Pool, fence: Fence<'_>) -> StoreResult<String> {
    let leases = fence.leases;
    let counter = |lease: &Lease| pool.detector().writes(lease.shard).to_string();
    Ok(format!(
        "SELECT * FROM fence({}, '{{{}}}', '{{{}}}', '{{{}}}', '{{{}}}', {})",
        shard_array(leases)?,
        column(leases, |lease| hex::encode(&lease.holder.0)).join(","),
        column(leases, |lease| lease.term.to_string()).join(","),
        column(leases, counter).join(","),
        column(fence.spaces, |id| hex::encode(id.digest())).join(","),
        fence.lock_policy == LockPolicy::Skip,
    ))
}

/// Converts a shard to a Postgres `integer`.
pub(super) fn shard_number(shard: Shard) -> StoreResult<i32> {
    i32::try_from(shard.0).map_err(|_| corrupt("a shard number exceeds 2^31 - 1"))
}

/// The literal for an array of the leases' shards.
pub(super) fn shard_array(leases: &[Lease]) -> StoreResult<String> {
    let shards = leases.iter();
    let shards = shards.map(|lease| Ok(shard_number(lease.shard)?.to_string()));
    let shards = shards.collect::<StoreResult<Vec<_>>>()?.join(",");
    Ok(format!("'{{{shards}}}'::integer[]"))
}
