//! The lease fence that every write passes.

use minca_record::content_id::ContentId;
use sqlx::pool::PoolConnection;
use sqlx::{Sqlite, SqlitePool, Transaction};

use super::error::store_error;
use crate::codec::to_integer;
use crate::{Lease, StoreError};

/// Starts a transaction that writes. It takes SQLite's write lock at once: a
/// transaction that took it later would be refused if another wrote in between.
pub(super) async fn begin(writer: &SqlitePool) -> Result<Transaction<'static, Sqlite>, StoreError> {
    writer
        .begin_with("BEGIN IMMEDIATE")
        .await
        .map_err(store_error)
}

/// Starts a transaction that writes under `lease`, which is current for as long
/// as the transaction lasts.
pub(super) async fn begin_fenced(
    writer: &SqlitePool,
    lease: &Lease,
) -> Result<Transaction<'static, Sqlite>, StoreError> {
    let mut transaction = begin(writer).await?;
    let current: Option<i64> = sqlx::query_scalar(
        "SELECT term FROM leases WHERE shard = ?1 AND holder = ?2 AND term = ?3",
    )
    .bind(lease.shard.0)
    .bind(lease.holder.0.as_slice())
    .bind(to_integer(lease.term))
    .fetch_optional(&mut *transaction)
    .await
    .map_err(store_error)?;
    match current {
        Some(_) => Ok(transaction),
        None => Err(StoreError::Fenced),
    }
}

/// As [`begin_fenced`], for writing one space; with the space's number.
pub(super) async fn begin_for_space(
    writer: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(Transaction<'static, Sqlite>, i64), StoreError> {
    let mut transaction = begin_fenced(writer, lease).await?;
    let found: Option<(i64, u32)> = sqlx::query_as("SELECT space, shard FROM spaces WHERE id = ?1")
        .bind(space.digest().as_slice())
        .fetch_optional(&mut *transaction)
        .await
        .map_err(store_error)?;
    match found {
        None => Err(StoreError::NotHosted),
        Some((_, shard)) if shard != lease.shard.0 => Err(StoreError::Fenced),
        Some((number, _)) => Ok((transaction, number)),
    }
}

/// A transaction that deletes versions.
///
/// SQLite would look whether anything still names them, and has no index to find that by: for each
/// version it would go through the heads of all records there are. So the connection is one that
/// looks at no foreign keys, and whoever deletes begins with what names others.
pub(super) struct Removing {
    pub(super) transaction: Transaction<'static, Sqlite>,
    /// The connection that writes: nobody else does meanwhile.
    _turn: PoolConnection<Sqlite>,
}

/// As [`begin_for_space`], for deleting versions.
pub(super) async fn begin_removing(
    writer: &SqlitePool,
    remover: &SqlitePool,
    lease: &Lease,
    space: &ContentId,
) -> Result<(Removing, i64), StoreError> {
    let _turn = writer.acquire().await.map_err(store_error)?;
    let (transaction, number) = begin_for_space(remover, lease, space).await?;
    Ok((Removing { transaction, _turn }, number))
}
