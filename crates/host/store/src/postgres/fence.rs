//! Begins transactions with their advisory locks and the lease check.
//!
//! A fenced transaction first takes the advisory locks of its shards in shared mode. It then reads
//! the leases' terms in a separate statement, so that it sees every takeover that committed before
//! it got the locks. A takeover needs the shard's lock in exclusive mode to raise the term, so the
//! term cannot change during the transaction.
//!
//! These statements share a round trip with `BEGIN` or `COMMIT`, which sqlx can send only as text.
//! So they are prepared in SQL, and their arguments are written into the text. That is safe because
//! they are only numbers and hex strings.

use std::sync::LazyLock;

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

/// Prepares this module's statements in a session.
///
/// A fence checks the leases `$1` to `$4`, and locks the spaces `$5` in id order, to avoid
/// deadlocks. It returns no row if a term is over, and one row of nulls if no space was locked.
/// `count_write` finds its rows through an index, and so locks them in shard order.
pub(super) static PREPARE: LazyLock<String> = LazyLock::new(|| {
    let fence = |name: &str, wait: &str| {
        format!(
            "PREPARE {name} (integer[], bytea[], bigint[], bigint[], bytea[]) AS
            SELECT locked.* FROM (SELECT) AS one LEFT JOIN (
                SELECT id, space, shard, may_open, is_carry_space, last_version, last_collection,
                    last_account, last_note, file_refs
                FROM spaces WHERE id = ANY ($5) ORDER BY id FOR UPDATE {wait}
            ) AS locked ON true
            WHERE cardinality($1) = (
                SELECT count(*) FROM (SELECT unnest($1), unnest($2), unnest($3), unnest($4))
                    AS listed (shard, holder, term, writes)
                JOIN leases l ON l.shard = listed.shard
                JOIN shard_writes w ON w.shard = listed.shard
                WHERE lease_is_current(l, listed.holder, listed.term) AND w.writes >= listed.writes
            );"
        )
    };
    format!(
        "PREPARE lock_shards (integer[]) AS
            SELECT pg_advisory_xact_lock_shared({SHARD_LOCKS}, unnest($1));
        {} {}
        PREPARE count_write (integer[]) AS
            UPDATE shard_writes SET writes = writes + 1 WHERE shard = ANY ($1) RETURNING shard, writes;",
        fence("fence_waiting", ""),
        fence("fence_skipping", "SKIP LOCKED"),
    )
});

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
        setup.push(format!("EXECUTE lock_shards({})", shard_array(leases)?));
    }
    let reference_lock = match kind {
        TransactionKind::Plain | TransactionKind::DeleteVersions => None,
        TransactionKind::ChangeReferences => Some(format!(
            "SELECT pg_advisory_xact_lock_shared({REFERENCE_LOCK}, 0)"
        )),
        TransactionKind::ChangeAllReferences => {
            Some(format!("SELECT pg_advisory_xact_lock({REFERENCE_LOCK}, 0)"))
        }
    };
    let shard_locks = fence.map_or(0, |fence| fence.leases.len());
    let lock_count = shard_locks + usize::from(reference_lock.is_some());
    setup.extend(reference_lock);
    if let Some(fence) = fence {
        setup.push(check(pool, fence)?);
    }

    let (mut transaction, mut rows) = pool.begin(&setup.join("; ")).await?;
    let mut locked = LockedSpaces::new();
    if fence.is_none() {
        return Ok((transaction, locked));
    }

    // Each advisory lock has returned a row. The remaining rows come from the lease check.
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

/// Returns the statement that checks the leases and locks the spaces' rows.
fn check(pool: &Pool, fence: Fence<'_>) -> StoreResult<String> {
    let name = match fence.lock_policy {
        LockPolicy::Wait => "fence_waiting",
        LockPolicy::Skip => "fence_skipping",
    };
    let leases = fence.leases;
    let counter = |lease: &Lease| pool.detector().writes(lease.shard).to_string();
    // The string and the array each need the backslash escaped.
    let bytea = |bytes: &[u8]| format!(r"\\\\x{}", hex::encode(bytes));
    Ok(format!(
        "EXECUTE {name}({}, E'{{{}}}', '{{{}}}', '{{{}}}', E'{{{}}}')",
        shard_array(leases)?,
        column(leases, |lease| bytea(&lease.holder.0)).join(","),
        column(leases, |lease| lease.term.to_string()).join(","),
        column(leases, counter).join(","),
        column(fence.spaces, |id| bytea(id.digest())).join(","),
    ))
}

/// Returns the statement that increments the write counters of the leases' shards, and selects each
/// shard with its counter.
pub(super) fn count_write(leases: &[Lease]) -> StoreResult<String> {
    Ok(format!("EXECUTE count_write({})", shard_array(leases)?))
}

/// Converts a shard to a Postgres `integer`.
pub(super) fn shard_number(shard: Shard) -> StoreResult<i32> {
    i32::try_from(shard.0).map_err(|_| corrupt("a shard number exceeds 2^31 - 1"))
}

/// The literal for an array of the leases' shards.
fn shard_array(leases: &[Lease]) -> StoreResult<String> {
    let shards = leases.iter();
    let shards = shards.map(|lease| Ok(shard_number(lease.shard)?.to_string()));
    let shards = shards.collect::<StoreResult<Vec<_>>>()?.join(",");
    Ok(format!("'{{{shards}}}'"))
}
