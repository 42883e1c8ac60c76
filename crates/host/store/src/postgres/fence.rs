//! Begins transactions with their advisory locks and the lease check.
//!
//! A fenced transaction takes its shards' advisory locks in shared mode, then reads the terms in a
//! separate statement, whose snapshot is therefore newer than the locks. A takeover raises the term
//! under the exclusive lock, so no transaction spans two terms.

use super::pool::{Pool, PooledTransaction, check_counters};
use super::query;
use crate::error::{StoreError, StoreResult, corrupt};
use crate::model::{Lease, Shard};
use crate::sql::backend::{Fence, LockPolicy, LockedSpace, LockedSpaces, TransactionKind};
use crate::sql::dialect::Sql;
use crate::sql::param::{Params, column};
use crate::sql::row::FromRow;

/// The first key of the shards' advisory locks ("shrd"). The second key is the shard.
pub(super) const SHARD_LOCKS: i32 = 0x7368_7264;

/// The first key of the reference lock ("rsns"). See [`TransactionKind`].
const REFERENCE_LOCK: i32 = 0x7273_6e73;

/// Checks the leases and locks the spaces, in id order to avoid deadlocks. Returns no row if a term
/// is over, and one row of nulls if there is no space to lock.
const FENCE: &str = "WITH fence AS MATERIALIZED (
        SELECT FROM unnest($1::bigint[], $2::bytea[], $3::bigint[], $4::bigint[])
            AS listed (shard, holder, term, writes)
        JOIN leases l ON l.shard = listed.shard
        JOIN shard_writes w ON w.shard = listed.shard
        WHERE lease_is_current(l, listed.holder, listed.term) AND w.writes >= listed.writes
        HAVING count(*) = cardinality($1::bigint[])
    )
    SELECT s.* FROM fence LEFT JOIN LATERAL (
        SELECT id, space, shard, is_hosted, is_carry_space,
            last_version, last_collection, last_account, last_note, file_refs
        FROM unnest($5::bytea[]) AS requested (id) JOIN spaces USING (id)
        ORDER BY spaces.id FOR UPDATE OF spaces
    ) s ON true";

/// Begins a transaction with the locks for `kind`. The fence's leases stay current until it ends.
pub(super) async fn begin<'a>(
    pool: &'a Pool,
    kind: TransactionKind,
    fence: Option<Fence<'_>>,
) -> StoreResult<(PooledTransaction<'a>, LockedSpaces)> {
    let mut locks = Vec::new();
    if let Some(Fence { leases, .. }) = fence {
        locks.push(format!(
            "SELECT count(pg_advisory_xact_lock_shared({SHARD_LOCKS}, shard))
             FROM unnest({}) AS shard",
            shard_array(leases)?
        ));
    }
    locks.extend(match kind {
        TransactionKind::Plain | TransactionKind::DeleteVersions => None,
        TransactionKind::ChangeReferences => Some(format!(
            "SELECT pg_advisory_xact_lock_shared({REFERENCE_LOCK}, 0)"
        )),
        TransactionKind::ChangeAllReferences => {
            Some(format!("SELECT pg_advisory_xact_lock({REFERENCE_LOCK}, 0)"))
        }
    });
    let mut transaction = pool.begin(&locks.join("; ")).await?;
    let mut locked = LockedSpaces::new();
    let Some(Fence {
        leases,
        spaces,
        lock_policy,
    }) = fence
    else {
        return Ok((transaction, locked));
    };

    let params: Params = &[
        &column(leases, |lease| lease.shard),
        &column(leases, |lease| lease.holder),
        &column(leases, |lease| lease.term),
        &column(leases, |lease| pool.detector().writes(lease.shard)),
        &spaces,
    ];
    let sql = match lock_policy {
        LockPolicy::Wait => FENCE.into(),
        LockPolicy::Skip => Sql::generated(FENCE.replace("OF spaces", "OF spaces SKIP LOCKED")),
    };
    let rows = transaction
        .run(async move |connection| query::fetch(connection, sql, params).await)
        .await?;
    if rows.is_empty() {
        // Distinguishes a rollback from a takeover.
        transaction
            .run(async move |connection| check_counters(connection, pool.detector()).await)
            .await?;
        transaction.roll_back().await?;
        return Err(StoreError::Fenced);
    }
    for row in rows {
        if let Some(id) = row.get(0)? {
            locked.insert(id, LockedSpace::from_row(row)?);
        }
    }
    Ok((transaction, locked))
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
