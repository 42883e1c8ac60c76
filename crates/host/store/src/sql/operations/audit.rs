//! The log of operator calls.

use crate::error::{StoreFuture, StoreResult};
use crate::middleware::Operation;
use crate::model::{AUDIT_RETENTION_SECONDS, AuditEntry, AuditedCall, CallOutcome};
use crate::sql::Store;
use crate::sql::backend::TransactionKind;
use crate::sql::dialect::Sql;
use crate::sql::param::Params;
use crate::sql::row::{FromRow, Row};

const INSERT: &str = "INSERT INTO audit_log (started_at, call, subject, detail)
    VALUES ($1, $2, $3, $4) RETURNING number";

/// Deletes up to `$3` entries that are `$2` seconds older than both `$1` and the retention clock.
/// Skips the rows that a concurrent call is deleting.
pub(crate) const DELETE_EXPIRED: Sql = Sql::PerDatabase {
    postgres: "DELETE FROM audit_log WHERE number = ANY (ARRAY(
        SELECT number FROM audit_log
        WHERE started_at < least($1, (SELECT trusted FROM retention_clock WHERE id = 1)) - $2
        ORDER BY started_at LIMIT $3 FOR UPDATE SKIP LOCKED))",
    sqlite: "DELETE FROM audit_log WHERE number IN (
        SELECT number FROM audit_log
        WHERE started_at < min($1, coalesce((SELECT trusted FROM retention_clock WHERE id = 1), $1)) - $2
        ORDER BY started_at LIMIT $3)",
};

/// Each new entry deletes up to this many expired ones, so the table cannot grow without bound.
const EXPIRED_PER_INSERT: i64 = 10;

pub(crate) const FINISH: &str = "UPDATE audit_log SET ended_at = $2, error = $3
    WHERE number = $1 AND ended_at IS NULL";

pub(crate) const PAGE: &str = "SELECT number, started_at, call, subject, detail, ended_at, error
    FROM audit_log WHERE number < $1 ORDER BY number DESC LIMIT $2";

/// The audit log.
impl Store {
    /// Records a call before it is executed and returns the entry's number. Also deletes a few
    /// entries that predate the call by more than `AUDIT_RETENTION_SECONDS`.
    pub fn begin_audit_entry<'a>(&'a self, call: &'a AuditedCall) -> StoreFuture<'a, u64> {
        let op = Operation::new("begin_audit_entry", "audit");
        self.run(op, async move {
            let mut tx = self.begin(TransactionKind::Plain).await?;
            let params: Params = &[&call.at, &call.call, &call.subject, &call.detail];
            let number = tx.fetch_one(INSERT, params).await?;
            // Delete after inserting: SQLite would reuse numbers if the table became empty.
            let params: Params = &[&call.at, &AUDIT_RETENTION_SECONDS, &EXPIRED_PER_INSERT];
            let count = tx.execute_and_commit(DELETE_EXPIRED, params).await?;
            if count > 0 {
                tracing::info!(kind = "audit_entry", count, "deleted");
            }
            Ok(number)
        })
    }

    /// Records the outcome of a call. Only the first outcome is stored.
    pub fn finish_audit_entry<'a>(
        &'a self,
        number: u64,
        outcome: &'a CallOutcome,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("finish_audit_entry", "audit");
        self.run(op, async move {
            let params: Params = &[&number, &outcome.at, &outcome.error];
            self.write(FINISH, params).await.map(drop)
        })
    }

    /// At most `limit` entries with numbers below `before`, newest first.
    pub fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> StoreFuture<'_, Vec<AuditEntry>> {
        let op = Operation::new("audit_entries", "audit");
        self.run(op, async move {
            let before = before.unwrap_or(u64::MAX);
            self.read_all(PAGE, &[&before, &limit]).await
        })
    }
}

impl FromRow for AuditEntry {
    fn from_row(row: Row) -> StoreResult<AuditEntry> {
        let (ended_at, error): (Option<u64>, _) = (row.get(5)?, row.get(6)?);
        Ok(AuditEntry {
            number: row.get(0)?,
            call: AuditedCall {
                at: row.get(1)?,
                call: row.get(2)?,
                subject: row.get(3)?,
                detail: row.get(4)?,
            },
            outcome: ended_at.map(|at| CallOutcome { at, error }),
        })
    }
}
