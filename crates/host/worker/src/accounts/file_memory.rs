//! A pool of memory for file data in transit, shared fairly between payers.
//!
//! A reservation is held at the pace of a device, so slow devices can keep a pool full. A
//! [`Claimant`]'s *first* reservation only has to fit. Its *further* ones are limited by a dynamic
//! threshold, so they always leave memory for others. Freed memory goes to the claimant that holds
//! the least. Free accounts must satisfy these rules twice: in the pool, and in their share of it.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::scheduling::PayerId;

/// A claimant's further reservations may take this many times the memory that they leave for
/// others'.
const THRESHOLD_FACTOR: usize = 2;

/// Whose memory a reservation counts as: one payer's personal spaces, or all its other spaces.
///
/// A reservation keeps its claimant until it is released, even if the plan or the space changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Claimant {
    pub(crate) payer: PayerId,
    /// Other accounts decide how long a transfer takes in every space that is not personal.
    pub(crate) is_personal: bool,
    /// Whether the payer is on the free plan of a host with prices.
    pub(crate) is_free: bool,
}

/// A pool of memory. Clones share the pool.
#[derive(Clone, Debug)]
pub(crate) struct FileMemory(Arc<Mutex<Pool>>);

/// Memory of a [`FileMemory`]. Dropping the reservation releases it.
#[derive(Debug)]
pub(crate) struct Reservation {
    memory: FileMemory,
    claimant: Claimant,
    bytes: usize,
    is_first: bool,
}

#[derive(Debug)]
struct Pool {
    /// Counts all reservations.
    whole: Share,
    /// Counts the reservations of free accounts.
    free_plan: Share,
    /// The claimants that hold or await memory.
    claimants: HashMap<Claimant, Holdings>,
    /// The claimants that await memory, in the order in which they get it. Free accounts have their
    /// own queue, so that nobody else waits for room in their share.
    paying_queue: BTreeSet<QueuePosition>,
    free_plan_queue: BTreeSet<QueuePosition>,
    arrivals: u64,
    is_contended: watch::Sender<bool>,
}

/// The memory that a group of claimants may take.
#[derive(Debug)]
struct Share {
    /// The most bytes that one claimant may hold.
    max_held: usize,
    /// The bytes that no reservation holds.
    available: usize,
    /// The bytes that further reservations may still take, however many are available.
    available_for_further: usize,
}

/// The bytes that a claimant holds, the arrival number of its oldest waiter, and the claimant.
type QueuePosition = (usize, u64, Claimant);

/// What one claimant holds and awaits.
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
    /// A pool of `capacity` bytes for uploads, whose reservations take at most `largest` bytes.
    ///
    /// Free accounts leave a quarter of the pool, unless they need it for one largest reservation.
    pub(crate) fn for_uploads(capacity: usize, largest: usize) -> FileMemory {
        let largest = largest.min(capacity);
        let share = |capacity: usize| Share {
            // Even in a small pool, a payer's other spaces must leave room for its personal ones.
            max_held: (capacity - largest).max(largest),
            available: capacity,
            // Half is kept for first reservations, so that a few payers cannot block the others.
            available_for_further: capacity / 2,
        };

        let free_plan = (capacity - capacity.div_ceil(4)).max(largest);
        FileMemory::new(share(capacity), share(free_plan))
    }

    /// A pool of `capacity` bytes for downloads. It keeps nothing back, because a download
    /// continues without a reservation.
    pub(crate) fn for_downloads(capacity: usize) -> FileMemory {
        let share = || Share {
            max_held: capacity,
            available: capacity,
            available_for_further: capacity,
        };
        FileMemory::new(share(), share())
    }

    fn new(whole: Share, free_plan: Share) -> FileMemory {
        FileMemory(Arc::new(Mutex::new(Pool {
            whole,
            free_plan,
            claimants: HashMap::new(),
            paying_queue: BTreeSet::new(),
            free_plan_queue: BTreeSet::new(),
            arrivals: 0,
            is_contended: watch::Sender::new(false),
        })))
    }

    /// Reserves `bytes` if that is possible now, and if no waiter is entitled to them.
    pub(crate) fn try_reserve(&self, claimant: Claimant, bytes: usize) -> Option<Reservation> {
        let mut pool = self.0.lock();
        let held = pool.claimants.get(&claimant).map_or(0, Holdings::bytes);
        let own_queue = pool.queue_of(claimant).first().copied();
        let mut waiting = own_queue.into_iter().chain(pool.next_in_line());
        let is_next = waiting.all(|(least, ..)| held < least);

        (is_next && pool.admits(claimant, bytes)).then(|| pool.grant(self, claimant, bytes))
    }

    /// Reserves `bytes`, or as much as `claimant` may ever hold if that is less. Calls `on_wait` if
    /// it has to wait. Cancel-safe.
    pub(crate) async fn reserve(
        &self,
        claimant: Claimant,
        bytes: usize,
        on_wait: impl FnOnce(),
    ) -> Option<Reservation> {
        let bytes = self
            .0
            .lock()
            .shares_of(claimant)
            .fold(bytes, |bytes, share| bytes.min(share.max_held));
        if let Some(reservation) = self.try_reserve(claimant, bytes) {
            return Some(reservation);
        }
        on_wait();

        // Declared first, so that a cancellation closes the channel before it serves the queue.
        let _leaving = ServeOnDrop(self);
        let (reply, reservation) = oneshot::channel();
        self.0.lock().enqueue(claimant, bytes, reply);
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

    fn position(&self, claimant: Claimant) -> Option<QueuePosition> {
        Some((self.bytes(), self.waiters.front()?.arrival, claimant))
    }
}

impl Share {
    fn admits(&self, holdings: &Holdings, bytes: usize) -> bool {
        if holdings.bytes() + bytes > self.max_held {
            return false;
        }
        if holdings.first.is_none() {
            return bytes <= self.available;
        }

        let available = self.available.min(self.available_for_further);
        let left = available.checked_sub(bytes);
        left.is_some_and(|left| holdings.further + bytes <= left.saturating_mul(THRESHOLD_FACTOR))
    }
}

impl Pool {
    /// The shares in which the reservations of `claimant` count.
    fn shares_of(&mut self, claimant: Claimant) -> impl Iterator<Item = &mut Share> {
        let free_plan = claimant.is_free.then_some(&mut self.free_plan);
        std::iter::once(&mut self.whole).chain(free_plan)
    }

    fn queue_of(&mut self, claimant: Claimant) -> &mut BTreeSet<QueuePosition> {
        if claimant.is_free {
            &mut self.free_plan_queue
        } else {
            &mut self.paying_queue
        }
    }

    fn admits(&self, claimant: Claimant, bytes: usize) -> bool {
        let nothing = Holdings::default();
        let holdings = self.claimants.get(&claimant).unwrap_or(&nothing);
        self.whole.admits(holdings, bytes)
            && (!claimant.is_free || self.free_plan.admits(holdings, bytes))
    }

    /// The waiting claimant that is entitled to the next memory. Free accounts are passed over
    /// while their share has no room for the first of them.
    fn next_in_line(&self) -> Option<QueuePosition> {
        let free_plan = self.free_plan_queue.first().filter(|(.., claimant)| {
            let holdings = &self.claimants[claimant];
            holdings.waiters.front().is_some_and(|waiter| {
                waiter.reply.is_closed() || self.free_plan.admits(holdings, waiter.bytes)
            })
        });
        let heads = free_plan.into_iter().chain(self.paying_queue.first());
        heads.min().copied()
    }

    fn grant(&mut self, memory: &FileMemory, claimant: Claimant, bytes: usize) -> Reservation {
        let is_first = self.update(claimant, |holdings| {
            let is_first = holdings.first.is_none();
            if is_first {
                holdings.first = Some(bytes);
            } else {
                holdings.further += bytes;
            }
            is_first
        });

        for share in self.shares_of(claimant) {
            share.available -= bytes;
            if !is_first {
                share.available_for_further -= bytes;
            }
        }
        Reservation {
            memory: memory.clone(),
            claimant,
            bytes,
            is_first,
        }
    }

    fn release(&mut self, reservation: &Reservation) {
        self.update(reservation.claimant, |holdings| {
            if reservation.is_first {
                holdings.first = None;
            } else {
                holdings.further -= reservation.bytes;
            }
        });

        for share in self.shares_of(reservation.claimant) {
            share.available += reservation.bytes;
            if !reservation.is_first {
                share.available_for_further += reservation.bytes;
            }
        }
    }

    fn enqueue(&mut self, claimant: Claimant, bytes: usize, reply: oneshot::Sender<Reservation>) {
        self.arrivals += 1;
        let waiter = Waiter {
            arrival: self.arrivals,
            bytes,
            reply,
        };
        self.update(claimant, |holdings| holdings.waiters.push_back(waiter));
    }

    /// Serves the queues up to the first waiter that does not fit. Smaller ones must not overtake
    /// that waiter, or they could starve it.
    fn grant_to_waiters(
        &mut self,
        memory: &FileMemory,
    ) -> Vec<(oneshot::Sender<Reservation>, Reservation)> {
        let mut granted = Vec::new();
        while let Some((.., claimant)) = self.next_in_line()
            && let Some(next) = self.claimants[&claimant].waiters.front()
            && (next.reply.is_closed() || self.admits(claimant, next.bytes))
            && let Some(waiter) = self.update(claimant, |holdings| holdings.waiters.pop_front())
        {
            if !waiter.reply.is_closed() {
                granted.push((waiter.reply, self.grant(memory, claimant, waiter.bytes)));
            }
        }

        let is_contended = !self.paying_queue.is_empty() || !self.free_plan_queue.is_empty();
        self.is_contended
            .send_if_modified(|was| std::mem::replace(was, is_contended) != is_contended);
        granted
    }

    /// Changes a claimant's holdings, and keeps its place in its queue up to date.
    fn update<T>(&mut self, claimant: Claimant, change: impl FnOnce(&mut Holdings) -> T) -> T {
        let holdings = self.claimants.entry(claimant).or_default();
        let old_position = holdings.position(claimant);
        let result = change(holdings);
        let new_position = holdings.position(claimant);
        if holdings.first.is_none() && holdings.further == 0 && holdings.waiters.is_empty() {
            self.claimants.remove(&claimant);
        }

        let queue = self.queue_of(claimant);
        if let Some(position) = old_position {
            queue.remove(&position);
        }
        queue.extend(new_position);
        result
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;

    use super::*;

    /// The spaces of a paying account that are not personal.
    fn paying(payer: u64) -> Claimant {
        Claimant {
            payer: PayerId(payer),
            is_personal: false,
            is_free: false,
        }
    }

    fn free(payer: u64) -> Claimant {
        Claimant {
            is_free: true,
            ..paying(payer)
        }
    }

    /// Takes reservations of one byte until the pool refuses.
    fn take_all(memory: &FileMemory, claimant: Claimant) -> Vec<Reservation> {
        std::iter::from_fn(|| memory.try_reserve(claimant, 1)).collect()
    }

    /// Starts a reservation that must wait.
    fn wait_for(
        memory: &FileMemory,
        claimant: Claimant,
        bytes: usize,
    ) -> BoxFuture<'_, Option<Reservation>> {
        let mut waiter = memory.reserve(claimant, bytes, || {}).boxed();
        assert!(waiter.as_mut().now_or_never().is_none());
        waiter
    }

    #[test]
    fn heavy_payers_leave_half_of_the_pool_for_first_reservations() {
        let memory = FileMemory::for_uploads(24, 1);
        let held: Vec<_> = (0..20)
            .map(|payer| take_all(&memory, paying(payer)))
            .collect();

        let counts: Vec<usize> = held.iter().map(Vec::len).collect();
        assert_eq!(counts[..4], [9, 3, 2, 1]);
        assert_eq!(counts.iter().filter(|count| **count > 0).count(), 13);
        drop(held);
        let pool = memory.0.lock();
        assert_eq!(
            (pool.whole.available, pool.whole.available_for_further),
            (24, 12)
        );
        assert!(pool.claimants.is_empty());
    }

    #[tokio::test]
    async fn freed_memory_goes_to_the_payer_that_holds_the_least() {
        let memory = FileMemory::for_downloads(10);
        let mut heavy = take_all(&memory, paying(1));
        let _rest = memory.try_reserve(paying(2), 10 - heavy.len()).unwrap();
        let mut more = wait_for(&memory, paying(1), 1);
        let light = wait_for(&memory, paying(3), 2);

        // One byte is too little for the light payer, but nobody may take it meanwhile.
        heavy.remove(0);
        assert!(memory.try_reserve(paying(4), 1).is_none());
        heavy.remove(0);
        let light = light.await;
        assert!(light.is_some() && more.as_mut().now_or_never().is_none());

        drop(light);
        assert!(more.await.is_some());
    }

    #[tokio::test]
    async fn only_a_wait_is_reported_and_a_request_is_capped_at_the_pool() {
        let memory = FileMemory::for_uploads(10, 10);
        let all = memory.reserve(paying(1), 1 << 30, || panic!("no wait"));
        let all = all.await;
        assert!(memory.contended().now_or_never().is_none());

        let mut has_waited = false;
        let mut waiter = memory.reserve(paying(2), 1, || has_waited = true).boxed();
        assert!(waiter.as_mut().now_or_never().is_none());
        assert!(memory.contended().now_or_never().is_some());

        drop(all);
        assert!(waiter.await.is_some() && has_waited);
        assert!(memory.contended().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_cancelled_waiter_holds_neither_memory_nor_its_place() {
        let memory = FileMemory::for_uploads(10, 10);
        let held = memory.try_reserve(paying(1), 6);
        let cancelled = wait_for(&memory, paying(2), 5);
        let next = wait_for(&memory, paying(3), 1);
        drop(cancelled);
        assert!(memory.contended().now_or_never().is_none());

        // This waiter is cancelled after its reservation was granted.
        drop((next, held));
        assert_eq!(memory.0.lock().whole.available, 10);
    }

    #[test]
    fn other_spaces_leave_a_largest_reservation_to_personal_ones() {
        // Free accounts need a larger pool, because their share must hold two such reservations.
        for (other, capacities) in [(paying(1), 10..60), (free(1), 14..60)] {
            for (capacity, first) in capacities.flat_map(|capacity| [(capacity, 1), (capacity, 5)])
            {
                let memory = FileMemory::for_uploads(capacity, 5);
                let first = memory.try_reserve(other, first).unwrap();
                let _further = take_all(&memory, other);
                drop(first);
                let _next = (memory.try_reserve(other, 5), take_all(&memory, other));
                let _waiting = wait_for(&memory, other, 5);

                let personal = Claimant {
                    is_personal: true,
                    ..other
                };
                assert!(memory.try_reserve(personal, 5).is_some(), "{capacity}");
            }
        }
    }

    #[tokio::test]
    async fn free_accounts_leave_a_quarter_and_their_queue_delays_nobody_else() {
        let memory = FileMemory::for_uploads(40, 1);
        let mut held: Vec<_> = (0..40)
            .flat_map(|payer| take_all(&memory, free(payer)))
            .collect();
        assert_eq!(held.len(), 30);
        let mut waiting = wait_for(&memory, free(99), 1);
        assert!(memory.contended().now_or_never().is_some());

        let mut paid: Vec<_> = (100..120)
            .flat_map(|payer| take_all(&memory, paying(payer)))
            .collect();
        assert_eq!(paid.len(), 10);
        let later = wait_for(&memory, paying(98), 1);
        paid.pop();
        let _later = later.now_or_never().unwrap();
        assert!(waiting.as_mut().now_or_never().is_none());

        // Memory of the free accounts' share goes to whoever has waited longest.
        let mut last = wait_for(&memory, paying(97), 1);
        held.pop();
        let _waiting = waiting.now_or_never().unwrap();
        assert!(last.as_mut().now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_free_account_gets_a_largest_reservation_from_any_pool() {
        for capacity in 1..12 {
            let memory = FileMemory::for_uploads(capacity, 5);
            let reservation = memory.reserve(free(1), 5, || panic!("no wait")).await;
            assert_eq!(reservation.unwrap().bytes, capacity.min(5));
        }
    }

    #[test]
    fn memory_returns_to_the_share_from_which_it_was_taken_after_a_change_of_plan() {
        let memory = FileMemory::for_uploads(40, 1);
        let before = take_all(&memory, free(1));
        let after = take_all(&memory, paying(1));
        assert!(!after.is_empty());

        drop(before);
        assert_eq!(memory.0.lock().free_plan.available, 30);
        drop(after);
        let pool = memory.0.lock();
        assert_eq!((pool.whole.available, pool.free_plan.available), (40, 30));
        assert!(pool.claimants.is_empty());
    }
}
