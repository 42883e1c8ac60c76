//! The eviction policy for open spaces, without I/O or a clock.
//!
//! Over the limit, idle spaces close first, then active spaces drop their caches, both in least
//! recently used order. If that is not enough, the heaviest payer's largest space is closed in favour
//! of much lighter payers. Otherwise new spaces wait, and open spaces ingest smaller batches.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;

use engine::Millis;

use crate::scheduling::PayerId;

/// The smallest assumed size of a space until its first report.
pub(crate) const INITIAL_BYTES: usize = 256 << 10;

/// The smallest amount that an active space is asked to free.
const MIN_RECLAIM_BYTES: usize = 64 << 10;

/// The memory that an open space last reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: usize,
    /// The part of `bytes` that can be dropped and reloaded.
    pub(crate) reclaimable: usize,
    /// The part of `bytes` that only closing the space frees.
    pub(crate) resident: usize,
    /// The space has no peers and no work in flight, so it can close.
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
    /// Backpressure on all spaces begins or ends.
    Exhausted(bool),
}

#[derive(Debug)]
pub(crate) struct Budget<K> {
    limit: usize,
    open: HashMap<K, Entry>,
    /// Total bytes in use. `reclaiming` of them have been requested back but not yet freed.
    usage: usize,
    reclaiming: usize,
    /// Eviction candidates by last activity. A space with an outstanding request is in neither set.
    idle: BTreeSet<(Millis, K)>,
    shrinkable: BTreeSet<(Millis, K)>,
    /// The total of `Usage::resident`, without the spaces that are being evicted.
    resident: usize,
    /// The bytes of each payer's spaces, likewise. It has no empty entries.
    payers: HashMap<PayerId, usize>,
    /// In the order of arrival, each with the bytes that it needs.
    waiters: Vec<(K, PayerId, usize)>,
    is_exhausted: bool,
}

#[derive(Debug)]
struct Entry {
    payer: PayerId,
    usage: Usage,
    reclaiming: usize,
    is_evicted: bool,
}

impl<K: Copy + Eq + Hash + Ord> Budget<K> {
    /// `limit` is in bytes. A single space may exceed it.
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
            waiters: Vec::new(),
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

    /// The bytes of each payer that has an open space.
    pub(crate) fn payers(&self) -> &HashMap<PayerId, usize> {
        &self.payers
    }

    /// The position of the payer that a space's memory should count against: the first, unless it
    /// is heavy and another one is lighter.
    pub(crate) fn choose_payer(&self, payers: impl Iterator<Item = PayerId>) -> usize {
        let weights = payers.map(|payer| self.bytes_of(payer).max(self.limit / 16));
        weights
            .enumerate()
            .min_by_key(|(_, weight)| *weight)
            .map_or(0, |(position, _)| position)
    }

    /// Queues a closed space that needs `bytes` to open.
    pub(crate) fn request(&mut self, space: K, payer: PayerId, bytes: usize) {
        self.waiters.push((space, payer, bytes.max(INITIAL_BYTES)));
    }

    /// Updates a space's usage, which also answers any outstanding request to close or shrink.
    pub(crate) fn report(&mut self, space: K, usage: Usage) {
        if self.open.get(&space).is_some_and(|entry| !entry.is_evicted)
            && let Some(payer) = self.untrack(&space)
        {
            self.track(space, payer, usage);
        }
    }

    /// Removes a space that has closed or stopped waiting.
    pub(crate) fn release(&mut self, space: K) {
        self.untrack(&space);
        self.waiters.retain(|(waiting, ..)| *waiting != space);
    }

    /// The next action. After each change, call this until it returns `None`.
    pub(crate) fn next(&mut self) -> Option<Action<K>> {
        // The waiter whose payer would be the lightest goes first.
        let waiters = self.waiters.iter().enumerate();
        let waiters =
            waiters.map(|(position, (_, payer, bytes))| (self.bytes_of(*payer) + bytes, position));
        let first = waiters.min();
        let needed = first.map_or(0, |(_, position)| self.waiters[position].2);
        // A budget that is too small for any space still serves one.
        if let Some((_, position)) = first
            && (self.open.is_empty() || self.usage + needed <= self.limit)
        {
            let (space, payer, bytes) = self.waiters.remove(position);
            self.track(
                space,
                payer,
                Usage {
                    bytes,
                    ..Usage::default()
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
            // A large waiter must not keep emptying everyone's caches.
            if remaining + needed.min(INITIAL_BYTES) > self.limit
                && let Some((_, space)) = self.shrinkable.pop_first()
            {
                self.reclaim(&space, |usage| usage.reclaimable);
                return Some(Action::Shrink(space));
            }
            // With a factor of two, payers of similar weight do not evict each other in turn.
            let is_overfull = self.resident > self.limit
                && self
                    .open
                    .values()
                    .filter(|it| !it.is_evicted)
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
        // Hysteresis, so that backpressure does not flap.
        let threshold = if self.is_exhausted {
            self.limit - self.limit / 16
        } else {
            self.limit
        };
        let is_exhausted = remaining > threshold;
        (is_exhausted != self.is_exhausted).then(|| {
            self.is_exhausted = is_exhausted;
            Action::Exhausted(is_exhausted)
        })
    }

    fn bytes_of(&self, payer: PayerId) -> usize {
        self.payers.get(&payer).copied().unwrap_or(0)
    }

    /// Chooses the largest space of the heaviest payer, if that has more than `threshold` bytes.
    fn evict(&mut self, threshold: usize) -> Option<K> {
        let (&payer, _) = (self.payers.iter())
            .max_by_key(|(payer, bytes)| (**bytes, **payer))
            .filter(|(_, bytes)| **bytes > threshold)?;
        let spaces = self
            .open
            .iter()
            .filter(|(_, it)| it.payer == payer && !it.is_evicted);
        let (&space, &Entry { usage, .. }) =
            spaces.max_by_key(|(space, it)| (it.usage.bytes, **space))?;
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

    fn track(&mut self, space: K, payer: PayerId, usage: Usage) {
        self.usage += usage.bytes;
        self.resident += usage.resident;
        *self.payers.entry(payer).or_default() += usage.bytes;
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

    /// Returns the space's payer, if the space was open.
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
            if let Some(bytes) = self
                .payers
                .remove(&payer)
                .filter(|bytes| *bytes > usage.bytes)
            {
                self.payers.insert(payer, bytes - usage.bytes);
            }
        }
        self.idle.remove(&(usage.last_active, *space));
        self.shrinkable.remove(&(usage.last_active, *space));
        Some(payer)
    }

    fn reclaim(&mut self, space: &K, amount: impl Fn(&Usage) -> usize) {
        if let Some(open) = self.open.get_mut(space) {
            open.reclaiming = amount(&open.usage).min(open.usage.bytes);
            self.reclaiming += open.reclaiming;
        }
    }
}

#[cfg(test)]
mod tests;
