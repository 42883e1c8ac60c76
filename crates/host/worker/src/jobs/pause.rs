//! This worker's view of an operator's `bucket pause`, which suspends compaction, deletion and
//! scrubbing.
//!
//! The worker caches whether maintenance is paused. While the cached value says that it is, jobs
//! wait or are cancelled. The cached value may be outdated, so a job also checks the database
//! before it starts each maintenance step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use prometheus::IntGauge;
use store::{Control, PauseState, Store, StoreError};
use tokio::sync::{RwLockReadGuard, watch};

/// Tracks whether bucket maintenance is paused, and grants a permit for each maintenance step while
/// it is not.
pub(crate) struct Pause {
    store: Arc<Store>,
    control: Control,
    is_paused: watch::Sender<bool>,
    is_shut_down: AtomicBool,
    /// While maintenance is paused, the version number that the database gave to the pause state.
    /// `None` while maintenance is not paused.
    paused_at: Mutex<Option<i64>>,
    gauge: IntGauge,
}

impl Pause {
    /// Reads the pause state from the database. `gauge` is set to 1 while maintenance is paused.
    pub(crate) async fn load(store: Arc<Store>, gauge: IntGauge) -> Result<Pause, StoreError> {
        let pause = Pause {
            control: Control::new(Arc::clone(&store)),
            store,
            is_paused: watch::Sender::new(true),
            is_shut_down: AtomicBool::new(false),
            paused_at: Mutex::new(None),
            gauge,
        };
        pause.reload().await?;
        Ok(pause)
    }

    /// Whether an operator's `bucket pause` was in effect when the pause state was last read from
    /// the database.
    pub(crate) fn is_requested(&self) -> bool {
        self.paused_at.lock().is_some()
    }

    /// Reads from the database whether maintenance is paused, and caches the result. If a database
    /// rollback has lost an operator's `bucket pause` that this worker had seen, writes that pause
    /// to the database again.
    pub(super) async fn reload(&self) -> Result<PauseState, StoreError> {
        let store = &self.store;
        let mut state = store.pause_state().await?;
        if self
            .paused_at
            .lock()
            .is_some_and(|version| state.version < version)
        {
            state = PauseState {
                is_paused: true,
                version: store.set_paused(true).await?,
            };
        }
        *self.paused_at.lock() = state.is_paused.then_some(state.version);
        self.is_paused.send_modify(|is_paused| {
            *is_paused = state.is_paused || self.is_shut_down.load(Ordering::SeqCst)
        });
        self.gauge.set(state.is_paused.into());
        Ok(state)
    }

    /// Waits until the maintenance steps in progress have finished.
    pub(super) async fn drain(&self) {
        drop(self.store.maintenance_lock().write().await);
    }

    /// Pauses this worker's maintenance permanently, and waits for the steps in progress.
    pub(super) async fn shut_down(&self) {
        self.is_shut_down.store(true, Ordering::SeqCst);
        self.is_paused.send_replace(true);
        self.drain().await;
    }

    /// Returns a permit for one maintenance step, or `None` while maintenance is paused. The worker
    /// does not acknowledge an operator's `bucket pause` until all permits are dropped.
    pub(super) async fn try_permit(&self) -> Result<Option<RwLockReadGuard<'_, ()>>, StoreError> {
        let permit = self.control.maintenance_permit().await?;
        if permit.is_none() {
            // Maintenance is paused, but the notification of that may have been lost, so update the
            // cached state. Jobs then wait until `reload` finds that maintenance has resumed.
            self.is_paused.send_replace(true);
        }
        Ok(permit.filter(|_| !*self.is_paused.borrow()))
    }

    /// Like [`Pause::try_permit`], but if maintenance is paused, waits until it resumes. The caller
    /// must not hold a space's lock during this call, because that would block the space's flushes
    /// for as long as maintenance is paused.
    pub(super) async fn permit(&self) -> Result<RwLockReadGuard<'_, ()>, StoreError> {
        loop {
            self.resumed().await;
            if let Some(permit) = self.try_permit().await? {
                return Ok(permit);
            }
        }
    }

    /// Waits until maintenance is not paused.
    pub(super) async fn resumed(&self) {
        // Cannot fail, because `self` holds the sender.
        let _ = self
            .is_paused
            .subscribe()
            .wait_for(|is_paused| !is_paused)
            .await;
    }

    /// Runs `work`, which must be cancel-safe. Returns `None` if maintenance is paused before the
    /// work finishes.
    pub(super) async fn unless_paused<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_paused = self.is_paused.subscribe();
        tokio::select! {
            biased;
            _ = is_paused.wait_for(|is_paused| *is_paused) => None,
            output = work => Some(output),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test]
    async fn a_pause_that_was_never_notified_denies_permits_and_cancels_work() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(store::Store::open_sqlite(folder.path()).await.unwrap());
        let gauge = IntGauge::new("paused", "paused").unwrap();
        let pause = Pause::load(store.clone(), gauge).await.unwrap();
        assert!(pause.try_permit().await.unwrap().is_some());
        assert_eq!(pause.unless_paused(async { 1 }).await, Some(1));
        store.set_paused(true).await.unwrap();
        let work = pause.unless_paused(std::future::pending::<()>());
        let (done, permit) = tokio::join!(work, pause.try_permit());
        assert!(done.is_none() && permit.unwrap().is_none());
        assert!(!pause.is_requested());
        pause.reload().await.unwrap();
        assert!(pause.is_requested());
    }
}
