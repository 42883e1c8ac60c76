//! The operator's calls.

use async_trait::async_trait;

use super::PostgresStore;
use super::error::store_error;
use super::pool::Pool;
use crate::audit::{Columns, log_expiry, page_start, read};
use crate::codec::{count, to_integer, to_limit};
use crate::subscriptions::FORGOTTEN_AT_ONCE;
use crate::{
    AUDIT_RETENTION_SECONDS, AuditEntry, AuditStore, AuditedCall, CallOutcome, StoreError,
};

/// What another call forgets just now is left to it.
const BEGIN: &str = "WITH forgotten AS (
        DELETE FROM audited_calls WHERE number = ANY (ARRAY(
            SELECT number FROM audited_calls
            WHERE at < least($1, (SELECT trusted FROM retention_clock WHERE id = 1)) - $5
            ORDER BY at LIMIT $6 FOR UPDATE SKIP LOCKED))
        RETURNING 1)
    INSERT INTO audited_calls (at, call, about, detail) VALUES ($1, $2, $3, $4)
    RETURNING number, (SELECT count(*) FROM forgotten)";

const PAGE: &str = "SELECT number, at, call, about, detail, ended_at, error
    FROM audited_calls WHERE number < $1 ORDER BY number DESC LIMIT $2";

const END: &str = "UPDATE audited_calls SET ended_at = $2, error = $3
    WHERE number = $1 AND ended_at IS NULL";

#[async_trait]
impl AuditStore for PostgresStore {
    async fn begin_audit_entry(&self, call: &AuditedCall) -> Result<u64, StoreError> {
        self.within(begin(&self.pool, call)).await
    }

    async fn finish_audit_entry(&self, number: u64, end: &CallOutcome) -> Result<(), StoreError> {
        self.within(note_end(&self.pool, number, end)).await
    }

    async fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Vec<AuditEntry>, StoreError> {
        self.within(page(&self.pool, before, limit)).await
    }
}

async fn begin(pool: &Pool, call: &AuditedCall) -> Result<u64, StoreError> {
    let mut connection = pool.get().await?;
    let (number, expired): (i64, i64) = sqlx::query_as(BEGIN)
        .bind(to_integer(call.at))
        .bind(&call.call)
        .bind(&call.subject)
        .bind(&call.detail)
        .bind(to_integer(AUDIT_RETENTION_SECONDS))
        .bind(FORGOTTEN_AT_ONCE)
        .fetch_one(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    log_expiry(count(expired)?);
    count(number)
}

async fn note_end(pool: &Pool, number: u64, end: &CallOutcome) -> Result<(), StoreError> {
    let mut connection = pool.get().await?;
    sqlx::query(END)
        .bind(to_integer(number))
        .bind(to_integer(end.at))
        .bind(&end.error)
        .execute(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    Ok(())
}

async fn page(
    pool: &Pool,
    before: Option<u64>,
    limit: usize,
) -> Result<Vec<AuditEntry>, StoreError> {
    let mut connection = pool.get().await?;
    let found: Vec<Columns> = sqlx::query_as(PAGE)
        .bind(page_start(before))
        .bind(to_limit(limit))
        .fetch_all(&mut *connection)
        .await
        .map_err(store_error)?;
    connection.done();
    found.into_iter().map(read).collect()
}
