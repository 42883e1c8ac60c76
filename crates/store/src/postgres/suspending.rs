//! Whom the operator shut out.

use minca_record::content_id::ContentId;
use sqlx::PgConnection;

use super::error::store_error;
use super::holding::{lock, lock_all_reasons, settle};
use super::pool::Pool;
use super::transaction::Transaction;
use crate::codec::{id, to_limit};
use crate::suspending::{columns, page_start, read};
use crate::{StoreError, SuspensionTarget};

const SUSPEND: &str = "INSERT INTO suspended (kind, name, space) VALUES ($1, $2, $3)
    ON CONFLICT (kind, name) DO NOTHING";

const RESUME: &str =
    "DELETE FROM suspended WHERE kind = $1 AND name = $2 AND space IS NOT DISTINCT FROM $3";

pub(super) async fn suspend(
    pool: &Pool,
    shards: u32,
    whom: &SuspensionTarget,
    is_suspended: bool,
) -> Result<bool, StoreError> {
    let (kind, name) = columns(whom);
    let space = match whom {
        SuspensionTarget::Space(space) => Some(space.digest().as_slice()),
        SuspensionTarget::Account(_) | SuspensionTarget::Address(_) => None,
    };
    let mut transaction = Transaction::begin(pool, &lock_all_reasons()).await?;
    let changed = sqlx::query(if is_suspended { SUSPEND } else { RESUME })
        .bind(kind)
        .bind(name.as_str())
        .bind(space)
        .execute(&mut *transaction)
        .await
        .map_err(store_error)?;
    if changed.rows_affected() == 0 {
        transaction.roll_back().await?;
        return Ok(false);
    }
    let touched = match whom {
        SuspensionTarget::Account(_) => {
            suspend_account(&mut transaction, &name, is_suspended).await?
        }
        SuspensionTarget::Space(space) => vec![*space],
        SuspensionTarget::Address(_) => Vec::new(),
    };
    let locked = lock(&mut transaction, &touched).await?;
    settle(&mut transaction, shards, &touched, &locked).await?;
    transaction.commit().await?;
    Ok(true)
}

/// What the carry spaces of an account ask for, themselves among it.
const ASKED_BY_ACCOUNT: &str = "SELECT carry FROM carry_spaces WHERE account = $1
    UNION
    SELECT p.space FROM carry_spaces c JOIN passes p ON p.carry = c.carry WHERE c.account = $1";

/// Gives the spaces that are held by another right from now on.
async fn suspend_account(
    connection: &mut PgConnection,
    account: &str,
    is_suspended: bool,
) -> Result<Vec<ContentId>, StoreError> {
    sqlx::query("UPDATE carry_spaces SET is_suspended = $2 WHERE account = $1")
        .bind(account)
        .bind(is_suspended)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    let asked: Vec<Vec<u8>> = sqlx::query_scalar(ASKED_BY_ACCOUNT)
        .bind(account)
        .fetch_all(connection)
        .await
        .map_err(store_error)?;
    asked.iter().map(|space| id(space)).collect()
}

pub(super) async fn is_suspended(pool: &Pool, whom: &SuspensionTarget) -> Result<bool, StoreError> {
    let (kind, name) = columns(whom);
    let mut connection = pool.get().await?;
    let is_suspended =
        sqlx::query_scalar("SELECT EXISTS (SELECT FROM suspended WHERE kind = $1 AND name = $2)")
            .bind(kind)
            .bind(name)
            .fetch_one(&mut *connection)
            .await
            .map_err(store_error)?;
    connection.done();
    Ok(is_suspended)
}

/// A page of everybody.
const SUSPENDED: &str = "SELECT kind, name FROM suspended
    WHERE (kind, name) > ($1, $2) ORDER BY kind, name LIMIT $3";

pub(super) async fn suspended(
    pool: &Pool,
    after: Option<&SuspensionTarget>,
    limit: usize,
) -> Result<Vec<SuspensionTarget>, StoreError> {
    let (kind, name) = page_start(after);
    let mut connection = pool.get().await?;
    let found: Vec<(i16, String)> = sqlx::query_as(SUSPENDED)
        .bind(kind)
        .bind(name)
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(read).collect()
}
