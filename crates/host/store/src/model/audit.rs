//! Entries of the audit log: logins, and the calls that change or export data.

use serde::{Deserialize, Serialize};

/// How long an audit entry is retained, in seconds: one year.
pub const AUDIT_RETENTION_SECONDS: u64 = 365 * 24 * 60 * 60;

/// An operator call that is about to be executed. It may contain identifiers, because only the
/// operator can read the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedCall {
    /// The start time, in seconds since 1970.
    pub at: u64,
    /// The name of the operator.
    pub actor: String,
    /// The name of the call.
    pub call: String,
    /// The subscription, account, space or address that the call concerns, if any.
    pub subject: Option<String>,
    /// The call's arguments, if its name is not descriptive enough.
    pub detail: Option<String>,
}

/// The result of an audited call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallOutcome {
    /// The end time, in seconds since 1970.
    pub at: u64,
    /// The cause of the failure, or `None` on success.
    pub error: Option<String>,
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// The entry's number. Later calls have higher numbers.
    pub number: u64,
    /// Who made the call, when, and with which arguments.
    pub call: AuditedCall,
    /// How the call ended. `None` while the call is in progress, or if the host stopped before the
    /// call finished.
    pub outcome: Option<CallOutcome>,
}

impl AuditEntry {
    /// Returns the revision under which this audit entry is backed up: 0 until the audited call has
    /// finished, and 1 afterwards.
    pub fn revision(&self) -> u64 {
        self.outcome.is_some().into()
    }
}
