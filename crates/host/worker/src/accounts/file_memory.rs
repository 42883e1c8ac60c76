//! A pool of memory for file data in transit, shared fairly between payers.
//!
//! A reservation is held at the pace of a device, so slow devices can keep a pool full. A payer's
//! *first* reservation only has to fit. Its *further* ones are limited by a dynamic threshold, so
//! they always leave memory for other payers. Freed memory goes to the payer that holds the least.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::scheduling::PayerId;

/// A payer's further reservations may take this many times the memory that they leave for others'.
const THRESHOLD_FACTOR: usize = 2;

/// A pool of memory. Clones share the pool.
#[derive(Clone, Debug)]
pub(crate) struct FileMemory(Arc<Mutex<Pool>>);

/// Memory of a [`FileMemory`]. Dropping the reservation releases it.
#[derive(Debug)]
pub(crate) struct Reservation {
    memory: FileMemory,
    payer: PayerId,
    bytes: usize,
    is_first: bool,
}

#[derive(Debug)]
struct Pool {
    capacity: usize,
    /// The bytes that no reservation holds.
    free: usize,
    /// The bytes that further reservations may still take, however many are free.
    free_for_further: usize,
    /// The payers that hold or await memory.
    payers: HashMap<PayerId, Holdings>,
    /// The payers that await memory, in the order in which they get it.
    queue: BTreeSet<QueuePosition>,
    arrivals: u64,
    is_contended: watch::Sender<bool>,
}

/// The bytes that a payer holds, the arrival number of its oldest waiter, and the payer.
type QueuePosition = (usize, u64, PayerId);

/// What one payer holds and awaits.
#[derive(Debug, Default)]
struct Holdings {
    first: Option<usize>,
    further: usize,
    waiters: VecDeque<Waiter>,
}

#[derive(Debug)]
struct Waiter {
    arrival: u64,
    bytes: usize,
    reply: oneshot::Sender<Reservation>,
}

impl FileMemory {
    /// A pool of `capacity` bytes, of which further reservations may take `max_further` together.
    pub(crate) fn new(capacity: usize, max_further: usize) -> FileMemory {
        FileMemory(Arc::new(Mutex::new(Pool {
            capacity,
            free: capacity,
            free_for_further: max_further,
            payers: HashMap::new(),
            queue: BTreeSet::new(),
            arrivals: 0,
            is_contended: watch::Sender::new(false),
        })))
    }

    /// Reserves `bytes` if that is possible now, and if no waiter is entitled to them.
    pub(crate) fn try_reserve(&self, payer: PayerId, bytes: usize) -> Option<Reservation> {
        let mut pool = self.0.lock();
        let held = pool.payers.get(&payer).map_or(0, Holdings::bytes);
        let is_next = pool.queue.first().is_none_or(|(least, ..)| held < *least);
        (is_next && pool.admits(payer, bytes)).then(|| pool.grant(self, payer, bytes))
    }

    /// Reserves `bytes`, or the whole pool if that is smaller. Calls `on_wait` if it has to wait.
    /// Cancel-safe.
    pub(crate) async fn reserve(
        &self,
        payer: PayerId,
        bytes: usize,
        on_wait: impl FnOnce(),
    ) -> Option<Reservation> {
        let bytes = bytes.min(self.0.lock().capacity);
        if let Some(reservation) = self.try_reserve(payer, bytes) {
            return Some(reservation);
        }
        on_wait();

        // Declared first, so that a cancellation closes the channel before it serves the queue.
        let _leaving = ServeOnDrop(self);
        let (reply, reservation) = oneshot::channel();
        self.0.lock().enqueue(payer, bytes, reply);
        // Memory may have been released since the attempt above.
        self.serve_waiters();
        reservation.await.ok()
    }

    /// Waits until at least one reservation is waiting for memory.
    pub(crate) async fn contended(&self) {
        let mut is_contended = self.0.lock().is_contended.subscribe();
        let _ = is_contended.wait_for(|is_contended| *is_contended).await;
    }

    fn serve_waiters(&self) {
        let granted = self.0.lock().grant_to_waiters(self);
        // Sent without the lock, because the reservation of a cancelled waiter is dropped here.
        for (reply, reservation) in granted {
            let _ = reply.send(reservation);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.memory.0.lock().release(self);
        self.memory.serve_waiters();
    }
}

/// Serves the waiters that were queued behind a cancelled one.
struct ServeOnDrop<'a>(&'a FileMemory);

impl Drop for ServeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.serve_waiters();
    }
}

impl Holdings {
    fn bytes(&self) -> usize {
        self.first.unwrap_or(0) + self.further
    }

    fn position(&self, payer: PayerId) -> Option<QueuePosition> {
        Some((self.bytes(), self.waiters.front()?.arrival, payer))
    }
}

impl Pool {
    fn admits(&self, payer: PayerId, bytes: usize) -> bool {
        let holdings = self.payers.get(&payer);
        let Some(holdings) = holdings.filter(|holdings| holdings.first.is_some()) else {
            return bytes <= self.free;
        };
        let left = self.free.min(self.free_for_further).checked_sub(bytes);
        left.is_some_and(|left| holdings.further + bytes <= left.saturating_mul(THRESHOLD_FACTOR))
    }

    fn grant(&mut self, memory: &FileMemory, payer: PayerId, bytes: usize) -> Reservation {
        let is_first = self.update(payer, |holdings| {
            let is_first = holdings.first.is_none();
            if is_first {
                holdings.first = Some(bytes);
            } else {
                holdings.further += bytes;
            }
            is_first
        });

        self.free -= bytes;
        if !is_first {
            self.free_for_further -= bytes;
        }
        Reservation {
            memory: memory.clone(),
            payer,
            bytes,
            is_first,
        }
    }

    fn release(&mut self, reservation: &Reservation) {
        self.update(reservation.payer, |holdings| {
            if reservation.is_first {
                holdings.first = None;
            } else {
                holdings.further -= reservation.bytes;
            }
        });

        self.free += reservation.bytes;
        if !reservation.is_first {
            self.free_for_further += reservation.bytes;
        }
    }

    fn enqueue(&mut self, payer: PayerId, bytes: usize, reply: oneshot::Sender<Reservation>) {
        self.arrivals += 1;
        let waiter = Waiter {
            arrival: self.arrivals,
            bytes,
            reply,
        };
        self.update(payer, |holdings| holdings.waiters.push_back(waiter));
    }

    /// Serves the queue up to the first waiter that does not fit. Smaller ones must not overtake
    /// that waiter, or they could starve it.
    fn grant_to_waiters(
        &mut self,
        memory: &FileMemory,
    ) -> Vec<(oneshot::Sender<Reservation>, Reservation)> {
        let mut granted = Vec::new();
        while let Some(&(.., payer)) = self.queue.first()
            && let Some(next) = self.payers[&payer].waiters.front()
            && (next.reply.is_closed() || self.admits(payer, next.bytes))
            && let Some(waiter) = self.update(payer, |holdings| holdings.waiters.pop_front())
        {
            if !waiter.reply.is_closed() {
                granted.push((waiter.reply, self.grant(memory, payer, waiter.bytes)));
            }
        }

        let is_contended = !self.queue.is_empty();
        self.is_contended
            .send_if_modified(|was| std::mem::replace(was, is_contended) != is_contended);
        granted
    }

    /// Changes a payer's holdings, and keeps its place in the queue up to date.
    fn update<T>(&mut self, payer: PayerId, change: impl FnOnce(&mut Holdings) -> T) -> T {
        let holdings = self.payers.entry(payer).or_default();
        if let Some(position) = holdings.position(payer) {
            self.queue.remove(&position);
        }

        let result = change(holdings);

        self.queue.extend(holdings.position(payer));
        if holdings.first.is_none() && holdings.further == 0 && holdings.waiters.is_empty() {
            self.payers.remove(&payer);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    /// Takes reservations of one byte until the pool refuses.
    fn take_all(memory: &FileMemory, payer: u64) -> Vec<Reservation> {
        std::iter::from_fn(|| memory.try_reserve(PayerId(payer), 1)).collect()
    }

    /// Starts a reservation that must wait.
    fn wait_for(
        memory: &FileMemory,
        payer: u64,
        bytes: usize,
    ) -> BoxFuture<'_, Option<Reservation>> {
        let mut waiter = memory.reserve(PayerId(payer), bytes, || {}).boxed();
        assert!(waiter.as_mut().now_or_never().is_none());
        waiter
    }

    #[test]
    fn heavy_payers_leave_half_of_the_pool_for_first_reservations() {
        let memory = FileMemory::new(24, 12);
        let held: Vec<_> = (0..20).map(|payer| take_all(&memory, payer)).collect();

        let counts: Vec<usize> = held.iter().map(Vec::len).collect();
        assert_eq!(counts[..4], [9, 3, 2, 1]);
        assert_eq!(counts.iter().filter(|count| **count > 0).count(), 13);
        drop(held);
        let pool = memory.0.lock();
        assert_eq!((pool.free, pool.free_for_further), (24, 12));
        assert!(pool.payers.is_empty());
    }

    #[tokio::test]
    async fn freed_memory_goes_to_the_payer_that_holds_the_least() {
        let memory = FileMemory::new(10, 10);
        let mut heavy = take_all(&memory, 1);
        let _rest = memory.try_reserve(PayerId(2), 10 - heavy.len()).unwrap();
        let mut more = wait_for(&memory, 1, 1);
        let light = wait_for(&memory, 3, 2);

        // One byte is too little for the light payer, but nobody may take it meanwhile.
        heavy.remove(0);
        assert!(memory.try_reserve(PayerId(4), 1).is_none());
        heavy.remove(0);
        let light = light.await;
        assert!(light.is_some() && more.as_mut().now_or_never().is_none());

        drop(light);
        assert!(more.await.is_some());
    }

    #[tokio::test]
    async fn only_a_wait_is_reported_and_a_request_is_capped_at_the_pool() {
        let memory = FileMemory::new(10, 5);
        let all = memory.reserve(PayerId(1), 1 << 30, || panic!("no wait"));
        let all = all.await;
        assert!(memory.contended().now_or_never().is_none());

        let mut has_waited = false;
        let mut waiter = memory.reserve(PayerId(2), 1, || has_waited = true).boxed();
        assert!(waiter.as_mut().now_or_never().is_none());
        assert!(memory.contended().now_or_never().is_some());

        drop(all);
        assert!(waiter.await.is_some() && has_waited);
        assert!(memory.contended().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_cancelled_waiter_holds_neither_memory_nor_its_place() {
        let memory = FileMemory::new(10, 5);
        let held = memory.try_reserve(PayerId(1), 6);
        let cancelled = wait_for(&memory, 2, 5);
        let next = wait_for(&memory, 3, 1);
        drop(cancelled);
        assert!(memory.contended().now_or_never().is_none());

        // This waiter is cancelled after its reservation was granted.
        drop((next, held));
        assert_eq!(memory.0.lock().free, 10);
    }
}
