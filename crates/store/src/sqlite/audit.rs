//! The operator's calls.

use async_trait::async_trait;

use super::SqliteStore;
use super::error::store_error;
use super::lease::begin;
use crate::audit::{Columns, log_expiry, page_start, read};
use crate::codec::{count, to_integer, to_limit};
use crate::subscriptions::FORGOTTEN_AT_ONCE;
use crate::{
    AUDIT_RETENTION_SECONDS, AuditEntry, AuditStore, AuditedCall, CallOutcome, StoreError,
};

pub(super) const FORGET: &str = "DELETE FROM audited_calls WHERE number IN (
    SELECT number FROM audited_calls
    WHERE at < min(?3, coalesce((SELECT trusted FROM retention_clock WHERE id = 1), ?3)) - ?1
    ORDER BY at LIMIT ?2)";

pub(super) const PAGE: &str = "SELECT number, at, call, about, detail, ended_at, error
    FROM audited_calls WHERE number < ?1 ORDER BY number DESC LIMIT ?2";

pub(super) const END: &str = "UPDATE audited_calls SET ended_at = ?2, error = ?3
    WHERE number = ?1 AND ended_at IS NULL";

#[async_trait]
impl AuditStore for SqliteStore {
    async fn begin_audit_entry(&self, call: &AuditedCall) -> Result<u64, StoreError> {
        let mut transaction = begin(&self.writer).await?;
        let number: i64 = sqlx::query_scalar(
            "INSERT INTO audited_calls (at, call, about, detail) VALUES (?1, ?2, ?3, ?4)
             RETURNING number",
        )
        .bind(to_integer(call.at))
        .bind(&call.call)
        .bind(&call.subject)
        .bind(&call.detail)
        .fetch_one(&mut *transaction)
        .await
        .map_err(store_error)?;
        // After it, so that the table is never empty and no number is given twice.
        let expired = sqlx::query(FORGET)
            .bind(to_integer(AUDIT_RETENTION_SECONDS))
            .bind(FORGOTTEN_AT_ONCE)
            .bind(to_integer(call.at))
            .execute(&mut *transaction)
            .await
            .map_err(store_error)?;
        transaction.commit().await.map_err(store_error)?;
        log_expiry(expired.rows_affected());
        count(number)
    }

    async fn finish_audit_entry(&self, number: u64, end: &CallOutcome) -> Result<(), StoreError> {
        sqlx::query(END)
            .bind(to_integer(number))
            .bind(to_integer(end.at))
            .bind(&end.error)
            .execute(&self.writer)
            .await
            .map_err(store_error)?;
        Ok(())
    }

    async fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Vec<AuditEntry>, StoreError> {
        let found: Vec<Columns> = sqlx::query_as(PAGE)
            .bind(page_start(before))
            .bind(to_limit(limit))
            .fetch_all(&self.readers)
            .await
            .map_err(store_error)?;
        found.into_iter().map(read).collect()
    }
}
