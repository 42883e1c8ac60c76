//! A semaphore that grants permits in [`FairQueue`] order.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::fair_queue::{FairQueue, Submitter};
use super::payer_index::PayerIndex;

#[derive(Clone, Debug)]
pub(crate) struct FairSemaphore(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The number of available permits, which is zero while there are waiters.
    free: usize,
    waiters: FairQueue<oneshot::Sender<Permit>>,
}

/// A permit of a [`FairSemaphore`]. Dropping it passes it to the next waiter.
#[derive(Debug)]
pub(crate) struct Permit(Option<FairSemaphore>);

impl FairSemaphore {
    /// Creates a semaphore with `permits` permits, but at least one.
    pub(crate) fn new(permits: usize, index: PayerIndex) -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(State {
            free: permits.max(1),
            waiters: FairQueue::new(index),
        })))
    }

    /// Waits for a permit. `cost` is the estimated size of the caller's work, by which the
    /// semaphore shares permits fairly between submitters. It may be in any unit, as long as all
    /// callers use the same one.
    pub(crate) async fn acquire(&self, from: Submitter, cost: usize) -> Permit {
        let (sender, permit) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if state.free > 0 {
                state.free -= 1;
                return Permit(Some(self.clone()));
            }
            state.waiters.push(from, sender, cost as u64);
        }
        // Receiving fails only if the sender is dropped unused. That cannot happen, because a
        // sender leaves the queue only when a permit is sent through it.
        permit.await.unwrap_or(Permit(None))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(semaphore) = self.0.take() else {
            return;
        };
        loop {
            let mut state = semaphore.0.lock();
            let Some(waiter) = state.waiters.pop() else {
                state.free += 1;
                return;
            };
            drop(state);
            match waiter.send(Permit(Some(semaphore.clone()))) {
                Ok(()) => return,
                // The waiter was cancelled, so the permit came back. Empty that permit, so that
                // dropping it releases nothing, and try the next waiter.
                Err(mut unused) => unused.0 = None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::{Lane, PeerId, Principal};
    use futures::FutureExt;
    use futures::future::join_all;
    use minca_record::content_id::ContentId;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn from(space: u8, peer: u64) -> Submitter {
        Submitter {
            lane: Lane::Bulk,
            space: ContentId::of(&[space]),
            principal: Principal::Address(peer),
            peer: PeerId(peer),
        }
    }

    #[tokio::test]
    async fn a_light_user_overtakes_a_thousand_heavy_ones() {
        let semaphore = FairSemaphore::new(1, PayerIndex::default());
        let served = AtomicUsize::new(0);
        let first = semaphore.acquire(from(1, 0), 1).await;
        let read = async |from, versions| {
            let permit = semaphore.acquire(from, versions).await;
            tokio::task::yield_now().await;
            drop(permit);
            served.fetch_add(1, Ordering::Relaxed)
        };
        let heavy = join_all((0..1_000).map(|peer| read(from(1, peer), 200)));
        let light = async {
            tokio::task::yield_now().await;
            let reading = read(from(2, 0), 1);
            drop(first);
            reading.await
        };
        let (_, position) = tokio::join!(heavy, light);
        assert!(position <= 2, "{position} were served first");
        assert_eq!(semaphore.0.lock().free, 1);
    }

    #[tokio::test]
    async fn a_cancelled_waiter_does_not_leak_a_permit() {
        let semaphore = FairSemaphore::new(1, PayerIndex::default());
        let first = semaphore.acquire(from(1, 0), 1).await;
        let mut cancelled = Box::pin(semaphore.acquire(from(1, 1), 1));
        let mut granted = Box::pin(semaphore.acquire(from(1, 2), 1));
        assert!((&mut cancelled).now_or_never().is_none());
        assert!((&mut granted).now_or_never().is_none());
        drop(cancelled);
        drop(first);
        // Cancel this waiter after the permit was sent to it, but before it has received the
        // permit.
        drop(granted);
        assert_eq!(semaphore.0.lock().free, 1);
        semaphore.acquire(from(1, 3), 1).await;
    }
}
