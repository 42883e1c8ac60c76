//! Begins transactions with their advisory locks and the lease check.
//!
//! A fenced transaction takes its shard's advisory lock in shared mode, then reads the term in a
//! separate statement, whose snapshot is therefore newer than the lock. A takeover raises the term
//! under the exclusive lock, so no transaction spans two terms.

use std::collections::HashMap;

use minca_record::content_id::ContentId;

use super::pool::{Pool, PooledTransaction, check_counters};
use super::query;
use crate::error::{StoreError, StoreResult, corrupt};
use crate::model::Shard;
use crate::sql::backend::{Fence, TransactionKind};
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};

/// The first key of the shards' advisory locks ("shrd"). The second key is the shard.
pub(super) const SHARD_LOCKS: i32 = 0x7368_7264;

/// The first key of the reference lock ("rsns"). See [`TransactionKind`].
const REFERENCE_LOCK: i32 = 0x7273_6e73;

/// Checks the lease and locks the spaces, in id order to avoid deadlocks. Returns no row if the
/// term is over, and one row of nulls if there is no space to lock.
const FENCE: &str = "SELECT s.id, s.space, s.shard, s.is_hosted, s.is_carry_space,
        s.last_version, s.last_collection, s.last_account, s.last_note, s.file_refs
    FROM leases l JOIN shard_writes w ON w.shard = l.shard
    LEFT JOIN LATERAL (
        SELECT spaces.* FROM unnest($4::bytea[]) AS requested (id) JOIN spaces USING (id)
        ORDER BY spaces.id FOR UPDATE OF spaces
    ) s ON true
    WHERE l.shard = $1 AND lease_is_current(l, $2, $3) AND w.writes >= $5";

/// A space's row, locked for the rest of the transaction.
#[derive(Clone, Debug)]
pub(super) struct LockedSpace {
    pub(super) space: i64,
    pub(super) shard: Shard,
    pub(super) is_hosted: bool,
    pub(super) is_carry_space: bool,
    /// The last numbers allocated within the space.
    pub(super) last_version: i64,
    pub(super) last_collection: i32,
    pub(super) last_account: i32,
    pub(super) last_note: i32,
    /// The number of its rows in `file_refs`.
    pub(super) file_refs: i64,
}

/// The locked rows, by space id. Spaces without a row are absent.
pub(super) type LockedSpaces = HashMap<ContentId, LockedSpace>;

/// Begins a transaction with the locks for `kind`. The fence's lease stays current until it ends.
pub(super) async fn begin<'a>(
    pool: &'a Pool,
    kind: TransactionKind,
    fence: Option<Fence<'_>>,
) -> StoreResult<(PooledTransaction<'a>, LockedSpaces)> {
    let mut locks = Vec::new();
    if let Some(Fence { lease, .. }) = fence {
        let shard = shard_number(lease.shard)?;
        locks.push(format!(
            "SELECT pg_advisory_xact_lock_shared({SHARD_LOCKS}, {shard})"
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
    let Some(Fence { lease, spaces }) = fence else {
        return Ok((transaction, locked));
    };

    let writes = pool.detector().writes(lease.shard);
    let params: Params = &[&lease.shard, &lease.holder, &lease.term, &spaces, &writes];
    let rows = query::fetch(&mut transaction, FENCE.into(), params).await?;
    if rows.is_empty() {
        // Distinguishes a rollback from a takeover.
        check_counters(&mut transaction, pool.detector()).await?;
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

impl FromRow for LockedSpace {
    fn from_row(row: Row) -> StoreResult<LockedSpace> {
        Ok(LockedSpace {
            space: row.get(1)?,
            shard: row.get(2)?,
            is_hosted: row.get(3)?,
            is_carry_space: row.get(4)?,
            last_version: row.get(5)?,
            last_collection: row.get(6)?,
            last_account: row.get(7)?,
            last_note: row.get(8)?,
            file_refs: row.get(9)?,
        })
    }
}
