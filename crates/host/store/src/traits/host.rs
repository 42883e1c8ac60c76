//! Host-wide state: the audit log, the retention clock, rate limits and rollback recovery.

use std::time::Duration;

use async_trait::async_trait;
use minca_record::content_id::ContentId;

use crate::error::StoreResult;
use crate::model::{
    AuditEntry, AuditedCall, BackedUpSpace, CallOutcome, ClockState, Lease, RateLimit,
    RollbackDetector, Watermark,
};

/// The audit log.
#[async_trait]
pub trait AuditStore: Send + Sync {
    /// Records a call before it is executed and returns the entry's number. Also deletes a few
    /// entries that predate the call by more than `AUDIT_RETENTION_SECONDS`.
    async fn begin_audit_entry(&self, call: &AuditedCall) -> StoreResult<u64>;

    /// Records the outcome of a call. Only the first outcome is stored.
    async fn finish_audit_entry(&self, number: u64, outcome: &CallOutcome) -> StoreResult<()>;

    /// At most `limit` entries with numbers below `before`, newest first.
    async fn audit_entries(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> StoreResult<Vec<AuditEntry>>;
}

/// Storage for the retention clock. Every method fails only if the database does.
#[async_trait]
pub trait ClockStore: Send + Sync {
    /// The clock's state, and the database's time in seconds since 1970.
    async fn read_clock(&self) -> StoreResult<(ClockState, u64)>;
    /// Stores the successor of the state last read. False if another process stored one first.
    async fn swap_clock(&self, next: &ClockState) -> StoreResult<bool>;
    /// Clamps the timestamps and deadlines written by a clock that was ahead of `now` (seconds
    /// since 1970).
    async fn clamp_timestamps(&self, now: i64) -> StoreResult<()>;
}

/// Storage for shared rate limits. `now` is in seconds since 1970.
#[async_trait]
pub trait RateLimitStore: Send + Sync {
    /// Atomically counts a request for `key`. If the key is throttled, writes nothing and returns
    /// the time to wait.
    async fn charge_rate_limit(
        &self,
        key: &[u8; 32],
        limit: RateLimit,
        now: u64,
    ) -> StoreResult<Option<Duration>>;

    /// Deletes the keys whose rate limit has fully refilled, and returns how many there were.
    async fn prune_rate_limits(&self, now: u64) -> StoreResult<u64>;
}

/// The store operations that detect a rollback and recover from it.
#[async_trait]
pub trait RecoveryStore: Send + Sync {
    /// The detector that tracks the counters this store has seen.
    fn detector(&self) -> &RollbackDetector;
    /// Reads the current watermark.
    async fn watermark(&self) -> StoreResult<Watermark>;
    /// Compares the database with the detector. Fails, and trips the detector, after a rollback.
    async fn check_counters(&self) -> StoreResult<()>;
    /// Increments the checkpoint and returns it. Fails after a rollback.
    async fn advance_checkpoint(&self) -> StoreResult<u64>;
    /// Starts a new epoch, raises the checkpoint to at least `checkpoint` and revokes all leases.
    /// Does nothing if another process has already ended `epoch`.
    async fn begin_recovery(&self, epoch: u64, checkpoint: u64) -> StoreResult<()>;
    /// Schedules every space of a shard for restore, and cancels its pending segment deletions.
    async fn invalidate_shard(&self, lease: &Lease) -> StoreResult<()>;
    /// Updates existing rows that are older than their metadata backups. Returns the spaces that
    /// are being deleted; [`ScrubStore::quarantine`](crate::ScrubStore::quarantine) gives such a
    /// space a new row.
    async fn update_stale_spaces(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
    ) -> StoreResult<Vec<ContentId>>;
    /// Ends the recovery that started `epoch`.
    async fn finish_recovery(&self, epoch: u64) -> StoreResult<()>;
}
