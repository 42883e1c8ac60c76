//! Support for host-wide maintenance: the leader's fence and the safety check before deletions.

use std::sync::Arc;

use async_trait::async_trait;
use hosting::policy::Policy;

use crate::{HostingStore, LeaderLease, StoreError, Totals};

/// How long pending passes can delay deletions, in seconds. Passes are applied in order, so those
/// pending after that are newer. Without a bound, one busy account could block all deletions.
const MAX_BACKLOG_SECONDS: u64 = 60 * 60;

/// Keeps the earlier time, which also corrects one recorded by a clock that was ahead.
pub(crate) const RECORD_BACKLOG: &str = "INSERT INTO host_facts (name, value)
    VALUES ('pass_backlog_since', CAST($1 AS text))
    ON CONFLICT (name) DO UPDATE SET value = CASE
        WHEN CAST(host_facts.value AS bigint) < $1 THEN host_facts.value ELSE excluded.value END
    RETURNING CAST(value AS bigint)";

pub(crate) const CLEAR_BACKLOG: &str = "DELETE FROM host_facts WHERE name = 'pass_backlog_since'";

/// Storage for host-wide maintenance.
#[async_trait]
pub trait MaintenanceStore: Send + Sync {
    /// A handle on the same connections for the leader's jobs. These writes check the term inside
    /// their transaction and fail with [`StoreError::Fenced`] once it is over:
    /// `write_subscription`, `delete_subscription`, `mark_subscription_backed_up`,
    /// `mark_subscription_backup_deleted`, `set_quota_state`, `orphan_unclaimed_spaces`,
    /// `track_pass_backlog` and `prune_rate_limits`.
    fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore>;

    /// Records that passes were pending at `seen_at`, or that none are. Returns since when every check
    /// has found some. Times are in seconds since 1970.
    async fn track_pass_backlog(&self, seen_at: Option<u64>) -> Result<Option<u64>, StoreError>;

    /// Counts all spaces and subscriptions, with a scan of both tables. `now` is in seconds since 1970.
    async fn totals(&self, policy: &Policy, now: u64) -> Result<Totals, StoreError>;
}

/// Whether references to spaces are known well enough to delete anything: no restore is pending, and the
/// pass backlog is empty or over an hour old. `now` is the retention clock's reading.
///
/// # Errors
/// The store's.
pub async fn are_references_known(store: &dyn HostingStore, now: u64) -> Result<bool, StoreError> {
    let is_restored = store.is_restore_complete().await?;
    let has_backlog = is_restored && !store.are_references_current().await?;
    let since = store.track_pass_backlog(has_backlog.then_some(now)).await?;
    Ok(is_restored && since.is_none_or(|since| now.saturating_sub(since) >= MAX_BACKLOG_SECONDS))
}
