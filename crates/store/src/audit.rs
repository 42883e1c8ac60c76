//! The operator's own record of what was asked of the host that changes something.

use async_trait::async_trait;

use crate::StoreError;
use crate::codec::{count, to_integer};

/// How long a call is kept, in seconds: a year.
pub const AUDIT_SECONDS: u64 = 365 * 24 * 60 * 60;

/// A call that is about to be made. It names whom it is about: nobody but the operator reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedCall {
    /// When, in seconds since 1970.
    pub at: u64,
    /// Which call.
    pub call: String,
    /// The subscription, account, space or address it is about, if it is about one.
    pub about: Option<String>,
    /// What it asks for, where the call alone doesn't say that.
    pub detail: Option<String>,
}

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallEnd {
    /// When, in seconds since 1970.
    pub at: u64,
    /// Why it wasn't done; `None` where it was.
    pub error: Option<String>,
}

/// A call as it is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEntry {
    /// Grows from call to call.
    pub number: u64,
    /// The call.
    pub call: AuditedCall,
    /// How it ended; `None` while it is being made, and where the host ended before it did.
    pub end: Option<CallEnd>,
}

/// Where calls are noted. One conformance suite runs against every kind of store.
#[async_trait]
pub trait AuditTrail: Send + Sync + 'static {
    /// Notes a call before it is made, and gives its number. Some of those made more than
    /// [`AUDIT_SECONDS`] before it are forgotten.
    async fn begin_call(&self, call: &AuditedCall) -> Result<u64, StoreError>;

    /// Notes how a call ended. The first end stands.
    async fn end_call(&self, number: u64, end: &CallEnd) -> Result<(), StoreError>;

    /// Calls, the latest first; those before number `before`, at most `limit`.
    async fn audited_calls(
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
        Ok::<_, StoreError>(CallEnd { at, error })
    });
    Ok(AuditEntry {
        number: count(number)?,
        call: AuditedCall {
            at: count(at)?,
            call,
            about,
            detail,
        },
        end: end.transpose()?,
    })
}

pub(crate) fn log_expiry(count: u64) {
    if count > 0 {
        tracing::info!(kind = "audit_entry", count, "deleted");
    }
}
