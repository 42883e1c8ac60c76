//! The audit log of the operator's state-changing calls.

use async_trait::async_trait;

use crate::StoreError;
use crate::codec::{count, to_integer};

/// How long an audit entry is retained, in seconds: one year.
pub const AUDIT_RETENTION_SECONDS: u64 = 365 * 24 * 60 * 60;

/// An operator call that is about to be executed. It may contain identifiers, because only the
/// operator can read the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedCall {
    /// The start time, in seconds since 1970.
    pub at: u64,
    /// The name of the call.
    pub call: String,
    /// The subscription, account, space or address that the call concerns, if any.
    pub subject: Option<String>,
    /// The call's arguments, if its name is not descriptive enough.
    pub detail: Option<String>,
}

/// The result of an audited call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallOutcome {
    /// The end time, in seconds since 1970.
    pub at: u64,
    /// The cause of the failure, or `None` on success.
    pub error: Option<String>,
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// The entry's number. Later calls have higher numbers.
    pub number: u64,
    /// The call.
    pub call: AuditedCall,
    /// `None` while the call is in progress, or if the host stopped before it finished.
    pub outcome: Option<CallOutcome>,
}

/// The audit log.
#[async_trait]
pub trait AuditStore: Send + Sync + 'static {
    /// Records a call before it is executed and returns the entry's number. Also deletes a few
    /// entries that are more than [`AUDIT_RETENTION_SECONDS`] older.
    async fn begin_audit_entry(&self, call: &AuditedCall) -> Result<u64, StoreError>;

    /// Records the outcome of a call. Only the first outcome is stored.
    async fn finish_audit_entry(
        &self,
        number: u64,
        outcome: &CallOutcome,
    ) -> Result<(), StoreError>;

    /// At most `limit` entries with numbers below `before`, newest first.
    async fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Vec<AuditEntry>, StoreError>;
}

/// Before which number a page begins.
pub(crate) fn page_start(before: Option<u64>) -> i64 {
    before.map_or(i64::MAX, to_integer)
}

/// A call as both databases have it: number, time, call, about, detail, end, error.
pub(crate) type Columns = (
    i64,
    i64,
    String,
    Option<String>,
    Option<String>,
    Option<i64>,
    Option<String>,
);

pub(crate) fn read(columns: Columns) -> Result<AuditEntry, StoreError> {
    let (number, at, call, about, detail, ended_at, error) = columns;
    let end = ended_at.map(|at| {
        let at = count(at)?;
        Ok::<_, StoreError>(CallOutcome { at, error })
    });
    Ok(AuditEntry {
        number: count(number)?,
        call: AuditedCall {
            at: count(at)?,
            call,
            subject: about,
            detail,
        },
        outcome: end.transpose()?,
    })
}

pub(crate) fn log_expiry(count: u64) {
    if count > 0 {
        tracing::info!(kind = "audit_entry", count, "deleted");
    }
}
