//! Memory for files on their way to the bucket: one budget for the whole process.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Room is counted in units of so many bytes.
const UNIT: usize = 1 << 10;

/// Room for parts of files. What finds none waits, in order, and with it the peer that is to
/// be asked for them. Half of it is only for the first part of each space, so that slow devices in
/// a few spaces don't stop the files of all others.
#[derive(Debug)]
pub(crate) struct UploadBudget {
    units: Arc<Semaphore>,
    total_units: u32,
    /// What parts may take that aren't the first of their space.
    extra_units: Arc<Semaphore>,
    /// How many wait for room.
    waiting: watch::Sender<usize>,
}

/// By which one part of a space, at a time, is its first.
#[derive(Clone, Debug)]
pub(crate) struct FirstPartSlot(Arc<Semaphore>);

impl Default for FirstPartSlot {
    fn default() -> FirstPartSlot {
        FirstPartSlot(Arc::new(Semaphore::new(1)))
    }
}

/// Room that was found, and is free again once this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    _units: OwnedSemaphorePermit,
    _share: OwnedSemaphorePermit,
}

/// One who waits for room, for as long as this is there.
struct WaiterGuard<'a>(&'a watch::Sender<usize>);

impl WaiterGuard<'_> {
    fn join(waiting: &watch::Sender<usize>) -> WaiterGuard<'_> {
        waiting.send_modify(|waiting| *waiting += 1);
        WaiterGuard(waiting)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}

impl UploadBudget {
    pub(crate) fn new(bytes: usize) -> UploadBudget {
        let total_units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).max(1);
        UploadBudget {
            units: Arc::new(Semaphore::new(total_units as usize)),
            total_units,
            extra_units: Arc::new(Semaphore::new(total_units.div_ceil(2) as usize)),
            waiting: watch::Sender::new(0),
        }
    }

    /// Waits for room for so many bytes of a space's part, or for all there is.
    pub(crate) async fn reserve(&self, bytes: usize, first: FirstPartSlot) -> Option<Reservation> {
        let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX);
        let units = units.min(self.total_units);
        let acquire = async {
            let extra_units = Arc::clone(&self.extra_units);
            let share = tokio::select! {
                biased;
                first = first.0.acquire_owned() => first,
                more = extra_units.acquire_many_owned(units.min(self.total_units.div_ceil(2))) => more,
            };
            let units = Arc::clone(&self.units).acquire_many_owned(units).await;
            Some(Reservation {
                _units: units.ok()?,
                _share: share.ok()?,
            })
        };
        let mut acquire = pin!(acquire);
        if let Some(reservation) = acquire.as_mut().now_or_never() {
            return reservation;
        }
        let _waiting = WaiterGuard::join(&self.waiting);
        acquire.await
    }

    /// Waits until somebody waits for room.
    pub(crate) async fn contended(&self) {
        let _ = self
            .waiting
            .subscribe()
            .wait_for(|waiting| *waiting > 0)
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds room for the first part of a space.
    async fn reserve(budget: &UploadBudget, units: usize) -> Option<Reservation> {
        budget.reserve(units * UNIT, FirstPartSlot::default()).await
    }

    #[tokio::test]
    async fn what_finds_no_room_waits_and_the_largest_gets_all_of_it() {
        let budget = UploadBudget::new(10 * UNIT);
        let first = reserve(&budget, 6).await;
        let _second = reserve(&budget, 4).await;
        let mut third = Box::pin(reserve(&budget, 1));
        assert!(third.as_mut().now_or_never().is_none());
        drop(first);
        let third = third.await;
        assert!(third.is_some());
        drop((third, _second));
        assert!(reserve(&budget, 1 << 30).await.is_some());
    }

    #[tokio::test]
    async fn room_is_wanted_while_somebody_waits_for_it() {
        let budget = UploadBudget::new(10 * UNIT);
        let _all = reserve(&budget, 10).await;
        assert!(budget.contended().now_or_never().is_none());
        let mut waits = Box::pin(reserve(&budget, 1));
        assert!(waits.as_mut().now_or_never().is_none());
        assert!(budget.contended().now_or_never().is_some());
        drop(waits);
        assert!(budget.contended().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_space_with_much_room_leaves_some_to_those_that_have_none() {
        let budget = UploadBudget::new(10 * UNIT);
        let space = FirstPartSlot::default();
        let reserve_more = || Box::pin(budget.reserve(2 * UNIT, space.clone()));
        let first = reserve_more().await;
        let _others = (reserve_more().await, reserve_more().await);
        let mut one_more = reserve_more();
        assert!(one_more.as_mut().now_or_never().is_none());
        assert!(reserve(&budget, 4).now_or_never().flatten().is_some());
        // Another of its parts is the first once that is done with.
        drop(first);
        assert!(one_more.await.is_some());
    }
}
