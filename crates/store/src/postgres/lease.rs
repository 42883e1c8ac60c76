//! The lease fence that every write passes.
//!
//! A writing transaction takes its shard's advisory lock in shared mode, then reads the term in a
//! separate statement, whose snapshot is therefore newer than the lock. A takeover raises the term
//! under the exclusive lock, so no transaction spans two terms.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use sqlx::Row;
use sqlx::postgres::PgRow;

use super::error::store_error;
use super::holding::lock_reasons;
use super::pool::Pool;
use super::recovery::check_counters;
use super::transaction::Transaction;
use crate::codec::{id, to_integer};
use crate::failure::corrupt;
use crate::{Lease, Shard, StoreError};

/// The first of the two numbers that name our advisory locks ("shrd"); the second is the
/// shard's.
pub(super) const SHARD_LOCKS: i32 = 0x7368_7264;

/// A space's row, locked for the rest of the transaction.
#[derive(Clone, Debug)]
pub(super) struct LockedSpace {
    pub(super) space: i64,
    pub(super) shard: u32,
    pub(super) carried: bool,
    /// The last numbers given within the space.
    pub(super) last_version: i64,
    pub(super) last_collection: i32,
    pub(super) last_account: i32,
    pub(super) last_note: i32,
    /// How many names of files its versions have.
    pub(super) file_names: i64,
    /// Whether a subscription has it attached as its carry space.
    pub(super) is_carry_space: bool,
}

/// The statement that takes the shard's advisory lock in shared mode.
fn lock_shard(shard: Shard) -> Result<String, StoreError> {
    let shard = to_number(shard)?;
    Ok(format!(
        "SELECT pg_advisory_xact_lock_shared({SHARD_LOCKS}, {shard})"
    ))
}

/// A shard as Postgres has its number.
pub(super) fn to_number(shard: Shard) -> Result<i32, StoreError> {
    i32::try_from(shard.0).map_err(|_| corrupt("a shard number exceeds 2^31 - 1"))
}

/// Checks the lease and locks the spaces, in id order to avoid deadlocks. Returns no row if the
/// term is over, and one row of nulls if there is no space to lock.
const FENCE: &str = "SELECT s.space, s.id, s.shard, s.carried,
        s.last_version, s.last_collection, s.last_account, s.last_note, s.file_names,
        s.is_carry_space
    FROM leases l JOIN shard_writes w ON w.shard = l.shard
    LEFT JOIN LATERAL (
        SELECT spaces.* FROM unnest($4::bytea[]) AS asked (id) JOIN spaces USING (id)
        ORDER BY spaces.id FOR UPDATE OF spaces
    ) s ON true
    WHERE l.shard = $1 AND lease_is_current(l, $2, $3) AND w.writes >= $5";

/// Starts a transaction that writes under `lease`, which is current for as long as the
/// transaction lasts. `spaces` are locked; those that were ever held come back.
pub(super) async fn begin_fenced<'pool>(
    pool: &'pool Pool,
    lease: &Lease,
    spaces: &[ContentId],
) -> Result<(Transaction<'pool>, HashMap<ContentId, LockedSpace>), StoreError> {
    let lock = lock_shard(lease.shard)?;
    let transaction = Transaction::begin(pool, &lock).await?;
    fence(pool, transaction, lease, spaces).await
}

/// As [`begin_fenced`], for a transaction that changes the references to spaces.
pub(super) async fn begin_fenced_for_reasons<'pool>(
    pool: &'pool Pool,
    lease: &Lease,
    spaces: &[ContentId],
) -> Result<(Transaction<'pool>, HashMap<ContentId, LockedSpace>), StoreError> {
    let lock = lock_shard(lease.shard)?;
    let locks = format!("{lock}; {}", lock_reasons());
    let transaction = Transaction::begin(pool, &locks).await?;
    fence(pool, transaction, lease, spaces).await
}

async fn fence<'pool>(
    pool: &Pool,
    mut transaction: Transaction<'pool>,
    lease: &Lease,
    spaces: &[ContentId],
) -> Result<(Transaction<'pool>, HashMap<ContentId, LockedSpace>), StoreError> {
    let ids: Vec<&[u8]> = spaces.iter().map(|id| id.digest().as_slice()).collect();
    let rows = sqlx::query(FENCE)
        .bind(to_number(lease.shard)?)
        .bind(lease.holder.0.as_slice())
        .bind(to_integer(lease.term))
        .bind(ids)
        .bind(pool.detector().writes(lease.shard))
        .fetch_all(&mut *transaction)
        .await
        .map_err(store_error)?;
    if rows.is_empty() {
        // Distinguishes a rollback from a takeover.
        check_counters(&mut transaction, pool.detector()).await?;
        transaction.roll_back().await?;
        return Err(StoreError::Fenced);
    }
    let mut locked = HashMap::new();
    for row in &rows {
        if let Some((id, space)) = locked_space(row)? {
            locked.insert(id, space);
        }
    }
    Ok((transaction, locked))
}

fn locked_space(row: &PgRow) -> Result<Option<(ContentId, LockedSpace)>, StoreError> {
    let Some(space) = row.try_get(0).map_err(store_error)? else {
        return Ok(None);
    };
    let shard: i32 = row.try_get(2).map_err(store_error)?;
    let locked = LockedSpace {
        space,
        shard: u32::try_from(shard).map_err(|_| corrupt("a shard number is negative"))?,
        carried: row.try_get(3).map_err(store_error)?,
        last_version: row.try_get(4).map_err(store_error)?,
        last_collection: row.try_get(5).map_err(store_error)?,
        last_account: row.try_get(6).map_err(store_error)?,
        last_note: row.try_get(7).map_err(store_error)?,
        file_names: row.try_get(8).map_err(store_error)?,
        is_carry_space: row.try_get(9).map_err(store_error)?,
    };
    Ok(Some((id(row.try_get(1).map_err(store_error)?)?, locked)))
}

/// As [`begin_fenced`], for writing one space; with the space's number.
pub(super) async fn begin_for_space<'pool>(
    pool: &'pool Pool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(Transaction<'pool>, i64), StoreError> {
    let (transaction, locked) = begin_fenced(pool, lease, std::slice::from_ref(space)).await?;
    let refused = match locked.get(space) {
        None => StoreError::NotHosted,
        Some(found) if found.shard != lease.shard.0 => StoreError::Fenced,
        Some(found) => return Ok((transaction, found.space)),
    };
    transaction.roll_back().await?;
    Err(refused)
}

/// The shard that a space is in, of so many. The id is a hash already.
pub(super) fn shard_of(space: &ContentId, shards: u32) -> Shard {
    let [a, b, c, d, e, f, g, h, ..] = *space.digest();
    let number = u64::from_be_bytes([a, b, c, d, e, f, g, h]) % u64::from(shards.max(1));
    // Less than a u32.
    Shard(u32::try_from(number).unwrap_or_default())
}
