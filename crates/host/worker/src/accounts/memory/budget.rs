//! The eviction policy for open spaces, without I/O or a clock.
//!
//! When memory usage exceeds the limit, idle spaces close first, and then active spaces drop their
//! caches. Both steps go in least recently used order. If memory is still short, the budget finds
//! the payer that uses the most memory, and closes that payer's largest space to make room for
//! payers that use much less. If that is not possible, new spaces wait, and open spaces ingest
//! smaller batches.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use engine::Millis;

use crate::scheduling::PayerId;

/// The minimum memory that a space is assumed to use until it first reports its usage.
pub(crate) const INITIAL_BYTES: usize = 256 << 10;

/// An active space is asked to shrink only if it can free at least this many bytes.
const MIN_RECLAIM_BYTES: usize = 64 << 10;

/// The memory that an open space last reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    pub(crate) bytes: usize,
    /// The part of `bytes` that can be dropped and reloaded.
    pub(crate) reclaimable: usize,
    /// The part of `bytes` that the worker can free only by closing the space.
    pub(crate) resident: usize,
    /// Whether the space has no peers and no work in flight, and can therefore close.
    pub(crate) is_idle: bool,
    /// When a peer last joined or sent a message.
    pub(crate) last_active: Millis,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<K> {
    /// A waiting space may open.
    Open(K),
    /// The space should close if it is still idle.
    Close(K),
    /// The space must close, even if it has peers.
    Evict(K),
    /// The space should free its reclaimable memory.
    Shrink(K),
    /// Memory is exhausted, so all open spaces must ingest smaller batches.
    BackpressureStarted,
    /// Memory is available again, so backpressure ends.
    BackpressureEnded,
}

#[derive(Debug)]
pub(crate) struct Budget<K> {
    limit: usize,
    open: HashMap<K, Entry>,
    /// The total bytes that open spaces use. Of that total, spaces have been asked to free
    /// `reclaiming` bytes and have not yet done so.
    usage: usize,
    reclaiming: usize,
    /// The spaces that can be asked to close (`idle`) or to shrink, ordered by last activity. A
    /// space that has been asked and has not yet responded is in neither set.
    idle: BTreeSet<(Millis, K)>,
    shrinkable: BTreeSet<(Millis, K)>,
    /// The sum of [`MemoryUsage::resident`] over all open spaces that are not being evicted.
    resident: usize,
    /// The bytes that each payer's open spaces use, excluding spaces that are being evicted. A
    /// payer that uses no memory has no entry.
    payers: HashMap<PayerId, usize>,
    /// The entries of `payers`, ordered by bytes.
    payers_by_bytes: BTreeSet<(usize, PayerId)>,
    /// The request of each space that waits to open, and the reverse mapping in `waiters`. Both are
    /// indexed because tens of thousands of spaces may be waiting.
    requests: HashMap<K, Request>,
    waiters: BTreeMap<Request, K>,
    /// Each payer's smallest waiting request, in the order in which the requests are granted. The
    /// key is the memory that the payer would use once the request is granted, and then the
    /// request's arrival number.
    candidates: BTreeMap<(usize, u64), Request>,
    arrivals: u64,
    is_exhausted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    payer: PayerId,
    bytes: usize,
    arrival: u64,
}

#[derive(Debug)]
struct Entry {
    payer: PayerId,
    usage: MemoryUsage,
    reclaiming: usize,
    is_evicted: bool,
}

impl<K: Copy + Eq + Hash + Ord> Budget<K> {
    /// Creates a budget of `limit` bytes. A space may exceed the limit if no other space is open.
    pub(crate) fn new(limit: usize) -> Budget<K> {
        Budget {
            limit,
            open: HashMap::new(),
            usage: 0,
            reclaiming: 0,
            idle: BTreeSet::new(),
            shrinkable: BTreeSet::new(),
            resident: 0,
            payers: HashMap::new(),
            payers_by_bytes: BTreeSet::new(),
            requests: HashMap::new(),
            waiters: BTreeMap::new(),
            candidates: BTreeMap::new(),
            arrivals: 0,
            is_exhausted: false,
        }
    }

    /// Total bytes of all open spaces.
    pub(crate) fn usage(&self) -> usize {
        self.usage
    }

    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Returns the bytes of memory in use by each payer that has an open space.
    pub(crate) fn payers(&self) -> &HashMap<PayerId, usize> {
        &self.payers
    }

    /// Chooses which of a space's `payers` is charged for its memory, and returns that payer's
    /// index. The first payer is chosen, unless it uses over a sixteenth of the budget and another
    /// payer uses less.
    pub(crate) fn choose_payer(&self, payers: impl Iterator<Item = PayerId>) -> usize {
        let weights = payers.map(|payer| self.bytes_of(payer).max(self.limit / 16));
        weights
            .enumerate()
            .min_by_key(|(_, weight)| *weight)
            .map_or(0, |(position, _)| position)
    }

    /// Queues a closed space that needs `bytes` to open.
    pub(crate) fn request(&mut self, space: K, payer: PayerId, bytes: usize) {
        self.arrivals += 1;
        let request = Request {
            payer,
            bytes: bytes.max(INITIAL_BYTES),
            arrival: self.arrivals,
        };
        self.requests.insert(space, request);
        self.change_payer(payer, |budget| budget.waiters.insert(request, space));
    }

    /// Updates a space's memory usage. The report also counts as the space's response to any
    /// earlier instruction to close or shrink.
    pub(crate) fn report(&mut self, space: K, usage: MemoryUsage) {
        if self.open.get(&space).is_some_and(|entry| !entry.is_evicted)
            && let Some(payer) = self.untrack(&space)
        {
            self.track(space, payer, usage);
        }
    }

    /// Removes a space that has closed or stopped waiting.
    pub(crate) fn release(&mut self, space: K) {
        self.untrack(&space);
        if let Some(request) = self.requests.remove(&space) {
            self.change_payer(request.payer, |budget| budget.waiters.remove(&request));
        }
    }

    /// Returns the next action that the caller must perform. After each change to the budget, call
    /// this method until it returns `None`.
    pub(crate) fn next(&mut self) -> Option<Action<K>> {
        // The next space to open is the one whose payer would then use the least memory.
        let first = self.candidates.first_key_value();
        let first = first.map(|((weight, _), request)| (*weight, *request));
        let needed = first.map_or(0, |(_, request)| request.bytes);
        // If no space is open, open one even if it exceeds the limit. Otherwise it could never
        // open.
        if let Some((_, request @ Request { payer, bytes, .. })) = first
            && (self.open.is_empty() || self.usage + needed <= self.limit)
        {
            let space = self.waiters[&request];
            self.release(space);
            self.track(
                space,
                payer,
                MemoryUsage {
                    bytes,
                    ..MemoryUsage::default()
                },
            );
            return Some(Action::Open(space));
        }

        let remaining = self.usage - self.reclaiming;
        if remaining + needed > self.limit {
            if let Some((_, space)) = self.idle.pop_first() {
                self.reclaim(&space, |usage| usage.bytes);
                return Some(Action::Close(space));
            }

            // When deciding whether an active space must drop its caches, count at most
            // `INITIAL_BYTES` of the memory that the next waiting space needs. Otherwise one large
            // waiting space would keep emptying the caches of every open space.
            if remaining + needed.min(INITIAL_BYTES) > self.limit
                && let Some((_, space)) = self.shrinkable.pop_first()
            {
                self.reclaim(&space, |usage| usage.reclaimable);
                return Some(Action::Shrink(space));
            }

            // Evict a space only if its payer uses over twice the memory that the waiting payer
            // would use, so that similar payers do not evict each other in turn. This condition is
            // waived if the memory that only closing spaces can free already exceeds the limit.
            let is_overfull = self.resident > self.limit
                && self
                    .open
                    .values()
                    .filter(|entry| !entry.is_evicted)
                    .nth(1)
                    .is_some();
            let threshold = if is_overfull {
                Some(0)
            } else {
                first.map(|(weight, _)| 2 * weight)
            };
            if let Some(space) = threshold.and_then(|threshold| self.evict(threshold)) {
                return Some(Action::Evict(space));
            }
        }

        // Backpressure ends at a lower usage than it begins, so that it does not switch on and off
        // rapidly.
        let threshold = if self.is_exhausted {
            self.limit - self.limit / 16
        } else {
            self.limit
        };
        let is_exhausted = remaining > threshold;
        (is_exhausted != self.is_exhausted).then(|| {
            self.is_exhausted = is_exhausted;
            if is_exhausted {
                Action::BackpressureStarted
            } else {
                Action::BackpressureEnded
            }
        })
    }

    fn bytes_of(&self, payer: PayerId) -> usize {
        self.payers.get(&payer).copied().unwrap_or(0)
    }

    fn set_bytes(&mut self, payer: PayerId, bytes: usize) {
        self.payers_by_bytes.remove(&(self.bytes_of(payer), payer));
        if bytes == 0 {
            self.change_payer(payer, |budget| budget.payers.remove(&payer));
        } else {
            self.change_payer(payer, |budget| budget.payers.insert(payer, bytes));
            self.payers_by_bytes.insert((bytes, payer));
        }
    }

    /// Runs `change`, which may alter the payer's bytes or waiters, and updates `candidates`.
    fn change_payer<T>(&mut self, payer: PayerId, change: impl FnOnce(&mut Self) -> T) {
        if let Some((rank, _)) = self.candidate(payer) {
            self.candidates.remove(&rank);
        }
        change(self);
        self.candidates.extend(self.candidate(payer));
    }

    fn candidate(&self, payer: PayerId) -> Option<((usize, u64), Request)> {
        let smallest = Request {
            payer,
            bytes: 0,
            arrival: 0,
        };
        let (&request, _) = self.waiters.range(smallest..).next()?;
        let rank = (self.bytes_of(payer) + request.bytes, request.arrival);
        (request.payer == payer).then_some((rank, request))
    }

    /// Marks the largest space of the payer that uses the most memory as evicted, and returns that
    /// space. Returns `None` if the payer uses no more than `threshold` bytes.
    fn evict(&mut self, threshold: usize) -> Option<K> {
        let heaviest = self.payers_by_bytes.last();
        let &(_, payer) = heaviest.filter(|(bytes, _)| *bytes > threshold)?;
        let spaces = self
            .open
            .iter()
            .filter(|(_, entry)| entry.payer == payer && !entry.is_evicted);
        let (&space, &Entry { usage, .. }) =
            spaces.max_by_key(|(space, entry)| (entry.usage.bytes, **space))?;
        self.untrack(&space);
        self.usage += usage.bytes;
        self.reclaiming += usage.bytes;
        self.open.insert(
            space,
            Entry {
                payer,
                usage,
                reclaiming: usage.bytes,
                is_evicted: true,
            },
        );
        Some(space)
    }

    fn track(&mut self, space: K, payer: PayerId, usage: MemoryUsage) {
        self.usage += usage.bytes;
        self.resident += usage.resident;
        self.set_bytes(payer, self.bytes_of(payer) + usage.bytes);
        if usage.is_idle {
            self.idle.insert((usage.last_active, space));
        } else if usage.reclaimable >= MIN_RECLAIM_BYTES {
            self.shrinkable.insert((usage.last_active, space));
        }
        self.open.insert(
            space,
            Entry {
                payer,
                usage,
                reclaiming: 0,
                is_evicted: false,
            },
        );
    }

    /// Removes a space from the totals and indexes. Returns the space's payer, or `None` if the
    /// space was not open.
    fn untrack(&mut self, space: &K) -> Option<PayerId> {
        let Entry {
            payer,
            usage,
            reclaiming,
            is_evicted,
        } = self.open.remove(space)?;
        self.usage -= usage.bytes;
        self.reclaiming -= reclaiming;
        if !is_evicted {
            self.resident -= usage.resident;
            self.set_bytes(payer, self.bytes_of(payer) - usage.bytes);
        }
        self.idle.remove(&(usage.last_active, *space));
        self.shrinkable.remove(&(usage.last_active, *space));
        Some(payer)
    }

    fn reclaim(&mut self, space: &K, amount: impl Fn(&MemoryUsage) -> usize) {
        if let Some(open) = self.open.get_mut(space) {
            open.reclaiming = amount(&open.usage).min(open.usage.bytes);
            self.reclaiming += open.reclaiming;
        }
    }
}

#[cfg(test)]
mod tests;
