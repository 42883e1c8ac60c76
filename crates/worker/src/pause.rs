//! Whether the bucket is left as it is for a while by its operator's word: no segment is
//! rewritten, nothing deleted, and nothing read to be proven. What is new is written all the same.

use prometheus::IntGauge;
use tokio::sync::{RwLock, RwLockReadGuard, watch};

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Pause {
    is_paused: watch::Sender<bool>,
    /// Whoever changes what is in the bucket reads it meanwhile.
    at_work: RwLock<()>,
    gauge: IntGauge,
}

impl Pause {
    /// `gauge` is 1 while it is paused.
    pub(crate) fn new(is_paused: bool, gauge: IntGauge) -> Pause {
        gauge.set(i64::from(is_paused));
        Pause {
            is_paused: watch::Sender::new(is_paused),
            at_work: RwLock::new(()),
            gauge,
        }
    }

    /// Pauses. Returns once whoever had begun is done with its step.
    pub(crate) async fn begin(&self) {
        self.set(true);
        drop(self.at_work.write().await);
    }

    pub(crate) fn end(&self) {
        self.set(false);
    }

    fn set(&self, is_paused: bool) {
        self.is_paused.send_replace(is_paused);
        self.gauge.set(i64::from(is_paused));
    }

    /// A permit for one step, which a pause waits for. `None` while paused.
    pub(crate) fn try_permit(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let permit = self.at_work.try_read().ok()?;
        (!*self.is_paused.borrow()).then_some(permit)
    }

    /// Like [`Pause::try_permit`], but waits out a pause. Do not hold a space's lock while waiting.
    pub(crate) async fn permit(&self) -> RwLockReadGuard<'_, ()> {
        loop {
            self.is_over().await;
            let permit = self.at_work.read().await;
            if !*self.is_paused.borrow() {
                return permit;
            }
        }
    }

    /// Waits until it is not paused.
    pub(crate) async fn is_over(&self) {
        // Its sender is here, so it can't be gone.
        let _ = self.is_paused.subscribe().wait_for(|is| !is).await;
    }

    /// Does what may be cut short anywhere; `None` where a pause did that.
    pub(crate) async fn unless_paused<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_paused = self.is_paused.subscribe();
        tokio::select! {
            biased;
            _ = is_paused.wait_for(|is| *is) => None,
            done = work => Some(done),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn pause(is_paused: bool) -> Arc<Pause> {
        let gauge = IntGauge::new("paused", "paused").unwrap();
        Arc::new(Pause::new(is_paused, gauge))
    }

    #[tokio::test]
    async fn a_pause_waits_for_the_step_under_way_and_lets_nobody_begin_another() {
        let pause = pause(false);
        let step = pause.try_permit().unwrap();
        let begun = tokio::spawn({
            let pause = Arc::clone(&pause);
            async move { pause.begin().await }
        });
        while pause.gauge.get() == 0 {
            tokio::task::yield_now().await;
        }
        tokio::task::yield_now().await;
        assert!(!begun.is_finished());
        drop(step);
        begun.await.unwrap();
        assert!(pause.try_permit().is_none());
        pause.end();
        pause.is_over().await;
        assert!(pause.try_permit().is_some());
        assert_eq!(pause.gauge.get(), 0);
    }

    #[tokio::test]
    async fn what_may_be_cut_short_is() {
        let pause = pause(false);
        assert_eq!(pause.unless_paused(async { 1 }).await, Some(1));
        let work = pause.unless_paused(std::future::pending::<()>());
        let (done, ()) = tokio::join!(work, pause.begin());
        assert_eq!(done, None);
        assert_eq!(pause.unless_paused(async { 1 }).await, None);
    }
}
