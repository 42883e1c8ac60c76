//! The log of operator calls.

use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{
    AUDIT_RETENTION_SECONDS, AuditEntry, AuditedCall, CallOutcome, RecordKey, RecordKind,
};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::operations::backup::records;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};

/// Inserts an entry and returns its number. Inserts nothing if a concurrent call has taken the same
/// number.
const INSERT: &str = "INSERT INTO audit_log (number, started_at, actor, call, subject, detail)
    VALUES (greatest($1 * 1000000, coalesce((SELECT max(number) FROM audit_log), 0) + 1), $1, $2, $3, $4, $5)
    ON CONFLICT (number) DO NOTHING RETURNING number";

/// Inserts or replaces an entry from the bucket. An unfinished entry never replaces a finished one.
const RESTORE: &str =
    "INSERT INTO audit_log (number, started_at, actor, call, subject, detail, ended_at, error)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
    ON CONFLICT (number) DO UPDATE
    SET started_at = $2, actor = $3, call = $4, subject = $5, detail = $6, ended_at = $7, error = $8
    WHERE audit_log.ended_at IS NULL OR excluded.ended_at IS NOT NULL";

/// The revision of an audit entry once its call's outcome is recorded. Before that, the revision
/// is 0. The tombstone of a deleted entry has this revision too.
const FINAL_REVISION: u64 = 1;

/// Deletes up to `$3` audit entries that are more than `$2` seconds old, according to both the time
/// `$1` and the retention clock. Skips the rows that a concurrent call is deleting.
pub(crate) const DELETE_EXPIRED: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM audit_log WHERE number = ANY (ARRAY(
        SELECT number FROM audit_log
        WHERE started_at < least($1, (SELECT trusted FROM retention_clock WHERE id = 1)) - $2
        ORDER BY started_at LIMIT $3 FOR UPDATE SKIP LOCKED)) RETURNING number",
    sqlite: "DELETE FROM audit_log WHERE number IN (
        SELECT number FROM audit_log
        WHERE started_at < min($1, coalesce((SELECT trusted FROM retention_clock WHERE id = 1), $1)) - $2
        ORDER BY started_at LIMIT $3) RETURNING number",
};

/// Each new entry deletes up to this many expired ones, so the table cannot grow without bound.
const EXPIRED_PER_INSERT: i64 = 10;

pub(crate) const FINISH: &str = "UPDATE audit_log SET ended_at = $2, error = $3
    WHERE number = $1 AND ended_at IS NULL";

pub(crate) const PAGE: &str =
    "SELECT number, started_at, call, subject, detail, ended_at, error, actor
    FROM audit_log WHERE number < $1 ORDER BY number DESC LIMIT $2";

pub(crate) const BY_SUBJECT: &str =
    "SELECT number, started_at, call, subject, detail, ended_at, error, actor
    FROM audit_log WHERE subject = $1 AND number > $2 ORDER BY number LIMIT $3";

/// The audit log.
impl Store {
    /// Records a call before it is executed and returns the entry's number. Also deletes a few
    /// entries that predate the call by more than `AUDIT_RETENTION_SECONDS`.
    #[operation("audit")]
    pub async fn begin_audit_entry(&self, call: &AuditedCall) -> StoreResult<u64> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        let params: Params = &[
            &call.at,
            &call.actor,
            &call.call,
            &call.subject,
            &call.detail,
        ];
        let number = loop {
            if let Some(number) = tx.fetch_optional(INSERT, params).await? {
                break number;
            }
        };
        records::queue_backup(&mut tx, &key(number), 0, None).await?;
        let params: Params = &[&call.at, &AUDIT_RETENTION_SECONDS, &EXPIRED_PER_INSERT];
        let expired: Vec<u64> = tx.fetch_all(DELETE_EXPIRED, params).await?;
        for number in &expired {
            records::queue_deletion(&mut tx, &key(*number), FINAL_REVISION).await?;
        }
        tx.commit().await?;
        let count = expired.len();
        if count > 0 {
            tracing::info!(kind = "audit_entry", count, "deleted");
        }
        Ok(number)
    }

    /// Records the outcome of a call. Only the first outcome is stored.
    #[operation("audit")]
    pub async fn finish_audit_entry(&self, number: u64, outcome: &CallOutcome) -> StoreResult<()> {
        let params: Params = &[&number, &outcome.at, &outcome.error];
        let mut tx = self.begin(TransactionKind::Plain).await?;
        if tx.execute(FINISH, params).await? > 0 {
            records::queue_backup(&mut tx, &key(number), FINAL_REVISION, Some(0)).await?;
        }
        tx.commit().await
    }

    /// Stores an entry from the bucket.
    #[operation("audit")]
    pub async fn restore_audit_entry(&self, entry: &AuditEntry) -> StoreResult<()> {
        let call = &entry.call;
        let outcome = entry.outcome.as_ref();
        let params: Params = &[
            &entry.number,
            &call.at,
            &call.actor,
            &call.call,
            &call.subject,
            &call.detail,
            &outcome.map(|outcome| outcome.at),
            &outcome.and_then(|outcome| outcome.error.as_ref()),
        ];
        self.write(RESTORE, params).await.map(drop)
    }

    /// Deletes an entry whose backup was deleted because it had expired.
    #[operation("audit")]
    pub async fn remove_audit_entry(&self, number: u64) -> StoreResult<()> {
        let mut tx = self.begin(TransactionKind::Plain).await?;
        records::queue_deletion(&mut tx, &key(number), FINAL_REVISION).await?;
        let sql = "DELETE FROM audit_log WHERE number = $1";
        tx.execute_and_commit(sql, &[&number]).await.map(drop)
    }

    /// Returns the entry with this number, or `None` if there is none.
    #[operation("audit")]
    pub async fn audit_entry(&self, number: u64) -> StoreResult<Option<AuditEntry>> {
        let sql = "SELECT number, started_at, call, subject, detail, ended_at, error, actor
            FROM audit_log WHERE number = $1";
        self.read_optional(sql, &[&number]).await
    }

    /// Returns at most `limit` entries with numbers below `before`, newest first.
    #[operation("audit")]
    pub async fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> StoreResult<Vec<AuditEntry>> {
        let before = before.unwrap_or(u64::MAX);
        self.read_all(PAGE, &[&before, &limit]).await
    }

    /// Returns at most `limit` entries about `subject` with numbers above `after`, oldest first.
    #[operation("audit", name = "audit_entries")]
    pub async fn audit_entries_about(
        &self,
        subject: &str,
        after: u64,
        limit: usize,
    ) -> StoreResult<Vec<AuditEntry>> {
        self.read_all(BY_SUBJECT, &[&subject, &after, &limit]).await
    }
}

fn key(number: u64) -> RecordKey {
    RecordKey::new(RecordKind::AuditEntry, number)
}

impl FromRow for AuditEntry {
    fn from_row(row: Row) -> StoreResult<AuditEntry> {
        let ended_at: Option<u64> = row.get("ended_at")?;
        let error = row.get("error")?;
        Ok(AuditEntry {
            number: row.get("number")?,
            call: AuditedCall {
                at: row.get("started_at")?,
                actor: row.get("actor")?,
                call: row.get("call")?,
                subject: row.get("subject")?,
                detail: row.get("detail")?,
            },
            outcome: ended_at.map(|at| CallOutcome { at, error }),
        })
    }
}
