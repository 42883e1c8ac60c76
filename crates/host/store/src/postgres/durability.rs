//! Keeps this process from relying on rows that are visible on the primary but have not reached the
//! synchronous standby.
//!
//! If a commit's wait for the standby is interrupted, the transaction stays committed on the
//! primary. To make such a commit durable, the process runs a later write transaction, the
//! *barrier*. The barrier waits until the standby has all earlier WAL, so everything that was read
//! before the barrier began is then durable (decision 0028).
//!
//! A commit keeps waiting for the standby after its client has left, and so keeps its session.
//! After abandoning a write, the process therefore sends no other until a barrier has succeeded.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::{StoreError, StoreResult};

/// The barrier: a write that waits until the synchronous standby has all earlier WAL. The statement
/// writes nothing if the server has no such standby. Every barrier locks the same row. If the
/// standby is lost, only one barrier therefore waits for the standby, and the barriers of other
/// sessions time out on the row lock.
pub(super) const BARRIER: &str = "INSERT INTO host_properties (name, value)
    SELECT 'barrier', '' WHERE current_setting('synchronous_standby_names') <> ''
    ON CONFLICT (name) DO UPDATE SET value = '' RETURNING true";

/// Tracks whether this process has sent a write that may be committed on the primary without having
/// reached the synchronous standby.
pub(super) struct Durability {
    /// How long the server may keep executing a write that its client has abandoned.
    max_write_time: Duration,
    /// The latest time at which a write of unknown outcome may commit, or `None` if there is no
    /// such write. The field is cleared by a successful barrier (a write that waits for the
    /// synchronous standby) that began after this time.
    in_doubt_until: Mutex<Option<Instant>>,
    /// When a write was last abandoned. A successful barrier that began later clears the field.
    abandoned_at: Mutex<Option<Instant>>,
    /// When the last successful barrier (a write that waits for the synchronous standby) began. The
    /// mutex is held during a barrier, so that concurrent callers can share one barrier.
    confirmed_at: tokio::sync::Mutex<Option<Instant>>,
}

/// A guard for a write in flight. If the guard is dropped without [`PendingWrite::finish`], the
/// write's outcome counts as unknown.
pub(super) struct PendingWrite<'a>(Option<&'a Durability>);

impl Durability {
    pub(super) fn new(max_write_time: Duration) -> Durability {
        Durability {
            max_write_time,
            in_doubt_until: Mutex::default(),
            abandoned_at: Mutex::default(),
            confirmed_at: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn begin_write(&self) -> PendingWrite<'_> {
        PendingWrite(Some(self))
    }

    /// Records that a write has committed, but may not have waited for the standby.
    pub(super) fn doubt_finished_write(&self) {
        let mut until = self.in_doubt_until.lock();
        *until = (*until).max(Some(Instant::now()));
    }

    /// Whether this process has sent a write that may be visible on the primary without having
    /// reached the synchronous standby. If so, a read may have returned data that a failover would
    /// lose.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt_until.lock().is_some()
    }

    /// Whether an abandoned write may still be waiting for the synchronous standby.
    pub(super) fn has_abandoned_write(&self) -> bool {
        self.abandoned_at.lock().is_some()
    }

    /// Ensures that all earlier commits have reached the synchronous standby, by running `barrier`,
    /// a write that waits for the standby. Concurrent callers share the work: `barrier` is skipped
    /// if another caller's barrier began after this call and succeeded.
    pub(super) async fn confirm(
        &self,
        barrier: impl Future<Output = StoreResult<()>>,
    ) -> StoreResult<()> {
        let requested_at = Instant::now();
        let mut confirmed_at = self.confirmed_at.lock().await;
        if *confirmed_at <= Some(requested_at) {
            let began_at = Instant::now();
            barrier.await?;
            *confirmed_at = Some(began_at);
            self.in_doubt_until
                .lock()
                .take_if(|until| *until < began_at);
            self.abandoned_at.lock().take_if(|at| *at < began_at);
        }
        Ok(())
    }
}

impl PendingWrite<'_> {
    /// Records the write's result and returns it. After [`StoreError::Unavailable`], it remains
    /// unknown whether the write committed. Any other error is the server's report that the write
    /// was rolled back.
    pub(super) fn finish<T>(mut self, result: StoreResult<T>) -> StoreResult<T> {
        if !matches!(result, Err(StoreError::Unavailable(_))) {
            self.0 = None;
        }
        result
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        if let Some(durability) = self.0 {
            let now = Instant::now();
            *durability.in_doubt_until.lock() = Some(now + durability.max_write_time);
            *durability.abandoned_at.lock() = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn doubt_lasts_until_a_barrier_that_no_abandoned_write_can_follow() {
        let durability = Durability::new(Duration::from_secs(35));
        let rolled_back = Err::<(), _>(StoreError::Aborted(String::new()));
        assert!(durability.begin_write().finish(rolled_back).is_err());
        assert!(!durability.is_in_doubt());
        drop(durability.begin_write());
        assert!(durability.has_abandoned_write());
        for (seconds, is_in_doubt) in [(34, true), (2, false)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert!(durability.is_in_doubt());
            durability.confirm(async { Ok(()) }).await.unwrap();
            assert_eq!(durability.is_in_doubt(), is_in_doubt);
            assert!(!durability.has_abandoned_write());
        }
    }
}
