//! The process-wide memory budget for file uploads.

use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Bytes per semaphore permit.
const BYTES_PER_UNIT: usize = 1 << 10;

/// Limits the memory of the file parts that are being uploaded. A part waits for memory, in FIFO
/// order, before it is requested from a peer. Half of the budget is reserved for the first part of
/// each payer, so the slow devices of a few payers cannot block all other payers.
#[derive(Debug)]
pub(crate) struct UploadBudget {
    units: Arc<Semaphore>,
    total_units: u32,
    /// Permits for the unreserved half of the budget. A part needs them if another part of the same payer
    /// already holds the payer's `FirstPartSlot`.
    extra_units: Arc<Semaphore>,
    /// The number of waiting reservations.
    waiting: watch::Sender<usize>,
}

/// A payer's slot in the upload budget. Half of that budget is reserved for the file parts that hold such a
/// slot, and a slot admits one part at a time.
#[derive(Clone, Debug)]
pub(crate) struct FirstPartSlot(Arc<Semaphore>);

impl Default for FirstPartSlot {
    fn default() -> FirstPartSlot {
        FirstPartSlot(Arc::new(Semaphore::new(1)))
    }
}

/// Memory that is reserved for one file part. Dropping the reservation releases the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    _units: OwnedSemaphorePermit,
    _share: OwnedSemaphorePermit,
}

/// Counts a reservation in [`UploadBudget::waiting`] until dropped.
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
        let total_units = u32::try_from(bytes / BYTES_PER_UNIT)
            .unwrap_or(u32::MAX)
            .max(1);
        UploadBudget {
            units: Arc::new(Semaphore::new(total_units as usize)),
            total_units,
            extra_units: Arc::new(Semaphore::new(total_units.div_ceil(2) as usize)),
            waiting: watch::Sender::new(0),
        }
    }

    /// Waits until `bytes` of memory are free, and reserves them. A request for more than the whole budget
    /// reserves the whole budget. `first` is the slot of the payer whose file part needs the memory.
    pub(crate) async fn reserve(&self, bytes: usize, first: FirstPartSlot) -> Option<Reservation> {
        let units = u32::try_from(bytes.div_ceil(BYTES_PER_UNIT)).unwrap_or(u32::MAX);
        let units = units.min(self.total_units);
        let acquire = async {
            let extra_units = Arc::clone(&self.extra_units);
            let share = tokio::select! {
                biased;
                first = first.0.acquire_owned() => first,
                extra = extra_units.acquire_many_owned(units.min(self.total_units.div_ceil(2))) => extra,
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

    /// Waits until at least one reservation is waiting for memory.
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

    /// Reserves memory for the first part of a new payer.
    async fn reserve(budget: &UploadBudget, units: usize) -> Option<Reservation> {
        budget
            .reserve(units * BYTES_PER_UNIT, FirstPartSlot::default())
            .await
    }

    #[tokio::test]
    async fn reservations_wait_for_memory_and_are_capped_at_the_budget() {
        let budget = UploadBudget::new(10 * BYTES_PER_UNIT);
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
    async fn the_budget_is_contended_while_a_reservation_waits() {
        let budget = UploadBudget::new(10 * BYTES_PER_UNIT);
        let _all = reserve(&budget, 10).await;
        assert!(budget.contended().now_or_never().is_none());
        let mut waiter = Box::pin(reserve(&budget, 1));
        assert!(waiter.as_mut().now_or_never().is_none());
        assert!(budget.contended().now_or_never().is_some());
        drop(waiter);
        assert!(budget.contended().now_or_never().is_none());
    }

    #[tokio::test]
    async fn one_payer_cannot_exhaust_the_budget() {
        let budget = UploadBudget::new(10 * BYTES_PER_UNIT);
        let payer = FirstPartSlot::default();
        let reserve_more = || Box::pin(budget.reserve(2 * BYTES_PER_UNIT, payer.clone()));
        let first = reserve_more().await;
        let _others = (reserve_more().await, reserve_more().await);
        let mut one_more = reserve_more();
        assert!(one_more.as_mut().now_or_never().is_none());
        assert!(reserve(&budget, 4).now_or_never().flatten().is_some());
        // The waiting part takes over the first-part slot.
        drop(first);
        assert!(one_more.await.is_some());
    }
}
