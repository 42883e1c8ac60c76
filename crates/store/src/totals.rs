//! Host-wide totals for metrics. Both databases run the same statement.

use hosting::policy::Policy;

use crate::StoreError;
use crate::codec::{count, to_integer};

/// Scans `spaces` and `subscriptions` once each. The filters mirror `Subscription::state`.
pub(crate) const TOTALS: &str = "SELECT s.*, u.*
    FROM (
        SELECT count(*) AS spaces, CAST(coalesce(sum(bytes), 0) AS bigint) AS record_bytes,
            CAST(coalesce(sum(file_bytes), 0) AS bigint) AS file_bytes
        FROM spaces
    ) s, (
        SELECT count(*) FILTER (WHERE ends >= $2) AS active,
            count(*) FILTER (WHERE ends < $2 AND ends >= $3) AS grace,
            count(*) FILTER (WHERE ends < $2 AND ends < $3) AS lapsed
        FROM (
            SELECT CASE WHEN since < $1 AND paid_until < $1 THEN $1 ELSE paid_until END AS ends
            FROM subscriptions
        ) terms
    ) u";

/// The parameters of [`TOTALS`]: when charging began, and the earliest end of an active
/// subscription and of one in its grace period.
pub(crate) fn parameters(policy: &Policy, now: u64) -> [i64; 3] {
    let active_from = if policy.is_free { 0 } else { now };
    // A subscription that was never paid has no grace period.
    let grace_from = now.saturating_sub(policy.grace_seconds).max(1);
    [policy.charges_since, active_from, grace_from].map(to_integer)
}

pub(crate) type Row = (i64, i64, i64, i64, i64, i64);

/// The size of the whole host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Spaces in the database, including those that await deletion.
    pub spaces: u64,
    /// Bytes of their versions.
    pub record_bytes: u64,
    /// Bytes of their files.
    pub file_bytes: u64,
    /// Subscriptions that are paid or free.
    pub active: u64,
    /// Subscriptions in their grace period.
    pub grace: u64,
    /// Subscriptions that have ended or were never paid.
    pub lapsed: u64,
}

impl Totals {
    pub(crate) fn from_row(row: Row) -> Result<Totals, StoreError> {
        let (spaces, record_bytes, file_bytes, active, grace, lapsed) = row;
        Ok(Totals {
            spaces: count(spaces)?,
            record_bytes: count(record_bytes)?,
            file_bytes: count(file_bytes)?,
            active: count(active)?,
            grace: count(grace)?,
            lapsed: count(lapsed)?,
        })
    }
}
