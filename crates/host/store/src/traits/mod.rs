//! The store's operations, by subject. Unless noted, a method fails only if the database fails or
//! the lease passed to it is no longer current.

mod backup;
mod cluster;
mod files;
mod host;
mod ledger;
mod line;
mod mailbox;
mod reader;
mod recipients;
mod references;
mod reviews;
mod search;
mod spaces;
mod subscriptions;

use std::sync::Arc;

use async_trait::async_trait;
use minca_hosting::policy::Policy;

use crate::error::StoreResult;
use crate::middleware::Middleware;
use crate::model::{LeaderLease, Totals};

pub use backup::{BackupStore, CompactionStore, RestoreStore, ScrubStore};
pub use cluster::{ClusterStore, ControlStore};
pub use files::FileStore;
pub use host::{AuditStore, ClockStore, RateLimitStore, RecoveryStore};
pub use ledger::LedgerStore;
pub use line::LineStore;
pub use mailbox::MailboxStore;
pub use reader::SpaceReader;
pub use recipients::RecipientStore;
pub use references::{PassStore, QuotaStore, SpaceRefStore, SuspensionStore};
pub use reviews::ReviewStore;
pub use search::{SearchStore, SubscriptionMatch, SubscriptionSearch};
pub use spaces::{SpaceStore, VersionStore};
pub use subscriptions::SubscriptionStore;

/// The whole store.
#[async_trait]
pub trait Store:
    SpaceStore
    + VersionStore
    + BackupStore
    + CompactionStore
    + RestoreStore
    + ScrubStore
    + FileStore
    + ClusterStore
    + ControlStore
    + HostingStore
    + MailboxStore
    + AuditStore
    + ClockStore
    + RecoveryStore
    + 'static
{
    /// A handle on the same connections whose operations also pass through `middleware`, which runs
    /// outside any middleware that this handle already has.
    fn with_middleware(&self, middleware: Arc<dyn Middleware>) -> Arc<dyn Store>;

    /// A host-wide property, such as the host's DID.
    async fn host_property(&self, name: &str) -> StoreResult<Option<String>>;

    /// Sets a property unless it exists, and returns the stored value.
    async fn init_host_property(&self, name: &str, value: &str) -> StoreResult<String>;

    /// Checks that the database accepts new data, by writing and deleting 128 KiB. Needs no lease.
    async fn probe(&self) -> StoreResult<()>;

    /// Waits for operations in flight, then closes the database.
    async fn close(&self);
}

/// The part of the store that the hosting API and the subscription jobs use.
pub trait HostingStore:
    SubscriptionStore
    + LedgerStore
    + LineStore
    + SpaceRefStore
    + PassStore
    + QuotaStore
    + ReviewStore
    + SuspensionStore
    + SearchStore
    + RateLimitStore
    + RecipientStore
    + MaintenanceStore
{
}

/// Support for the leader's jobs.
#[async_trait]
pub trait MaintenanceStore: Send + Sync {
    /// A handle on the same connections for the leader's jobs. These writes check the term inside
    /// their transaction and fail with [`StoreError::Fenced`](crate::StoreError::Fenced) once it is
    /// over: `write_subscription`, `delete_subscription`, `mark_subscription_backed_up`,
    /// `mark_subscription_backup_deleted`, `append_to_ledger`, `merge_into_ledger`,
    /// `set_quota_state`, `change_passes`, `renew_quota_notice`, `request_all_reviews`,
    /// `record_usage`, `finish_review`, `prune_reviews`, `orphan_unclaimed_spaces`,
    /// `write_line`, `set_billing_heartbeat`, `track_pass_backlog` and `prune_rate_limits`.
    fn fenced(&self, leader: LeaderLease) -> Arc<dyn HostingStore>;

    /// Records that passes were pending at `seen_at`, or that none are. Returns the start of the
    /// current unbroken backlog. Times are in seconds since 1970.
    async fn track_pass_backlog(&self, seen_at: Option<u64>) -> StoreResult<Option<u64>>;

    /// Counts all spaces and subscriptions, with a scan of both tables. `now` is in seconds
    /// since 1970.
    async fn totals(&self, policy: &Policy, now: u64) -> StoreResult<Totals>;
}
