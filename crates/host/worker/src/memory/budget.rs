//! The eviction policy for open spaces, without I/O or a clock.
//!
//! Over the limit, idle spaces close first, then active spaces drop their caches, both in least
//! recently used order. If that is not enough, new spaces wait in a FIFO queue and open spaces
//! ingest smaller batches.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;

use engine::Millis;

/// The assumed size of a space until its first report.
pub(crate) const INITIAL_BYTES: usize = 256 << 10;

/// The smallest amount that an active space is asked to free.
const MIN_RECLAIM_BYTES: usize = 64 << 10;

/// The memory that an open space last reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: usize,
    /// The part of `bytes` that can be dropped and reloaded.
    pub(crate) reclaimable: usize,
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
    waiters: VecDeque<K>,
    is_exhausted: bool,
}

#[derive(Debug)]
struct Entry {
    usage: Usage,
    reclaiming: usize,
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
            waiters: VecDeque::new(),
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

    /// Queues a closed space for opening.
    pub(crate) fn request(&mut self, space: K) {
        self.waiters.push_back(space);
    }

    /// Updates a space's usage, which also answers any outstanding request to close or shrink.
    pub(crate) fn report(&mut self, space: K, usage: Usage) {
        if !self.open.contains_key(&space) {
            return;
        }
        self.untrack(&space);
        self.track(space, usage);
    }

    /// Removes a space that has closed or stopped waiting.
    pub(crate) fn release(&mut self, space: K) {
        self.untrack(&space);
        self.waiters.retain(|waiting| *waiting != space);
    }

    /// The next action. After each change, call this until it returns `None`.
    pub(crate) fn next(&mut self) -> Option<Action<K>> {
        // A budget that is too small for any space still serves one.
        let fits = self.open.is_empty() || self.usage + INITIAL_BYTES <= self.limit;
        if fits && let Some(space) = self.waiters.pop_front() {
            let usage = Usage {
                bytes: INITIAL_BYTES,
                ..Usage::default()
            };
            self.track(space, usage);
            return Some(Action::Open(space));
        }
        let needed = if self.waiters.is_empty() {
            0
        } else {
            INITIAL_BYTES
        };
        let remaining = self.usage - self.reclaiming;
        if remaining + needed > self.limit {
            if let Some((_, space)) = self.idle.pop_first() {
                self.reclaim(&space, |usage| usage.bytes);
                return Some(Action::Close(space));
            }
            if let Some((_, space)) = self.shrinkable.pop_first() {
                self.reclaim(&space, |usage| usage.reclaimable);
                return Some(Action::Shrink(space));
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

    fn track(&mut self, space: K, usage: Usage) {
        self.usage += usage.bytes;
        if usage.is_idle {
            self.idle.insert((usage.last_active, space));
        } else if usage.reclaimable >= MIN_RECLAIM_BYTES {
            self.shrinkable.insert((usage.last_active, space));
        }
        let reclaiming = 0;
        self.open.insert(space, Entry { usage, reclaiming });
    }

    fn untrack(&mut self, space: &K) {
        let Some(Entry { usage, reclaiming }) = self.open.remove(space) else {
            return;
        };
        self.usage -= usage.bytes;
        self.reclaiming -= reclaiming;
        self.idle.remove(&(usage.last_active, *space));
        self.shrinkable.remove(&(usage.last_active, *space));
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
