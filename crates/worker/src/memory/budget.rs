//! The memory that open spaces may take together, and who gives back first when it is short.
//!
//! A space that nobody uses is closed, the one left longest first; then spaces in use give
//! back what they can have again, the quietest first. Where that isn't enough, whoever wants
//! another space opened waits in line, and those that are open take in less at a time.
//! Nothing here waits, and there is no clock.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;

use engine::Millis;

/// What a space is counted as from when it may be opened until it says what it takes.
pub(crate) const INITIAL_BYTES: usize = 256 << 10;

/// Less than this isn't asked of a space in use.
const MIN_RECLAIM_BYTES: usize = 64 << 10;

/// What an open space takes, as it last said.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) bytes: usize,
    /// Of that, what it can give back and have again.
    pub(crate) reclaimable: usize,
    /// Nobody is connected and nothing is under way: it can be closed.
    pub(crate) is_idle: bool,
    /// When a peer last said something.
    pub(crate) last_active: Millis,
}

/// What is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<K> {
    /// This space has waited and may be opened now.
    Open(K),
    /// This one is to close, if it still can.
    Close(K),
    /// This one is to give back what it can have again.
    Shrink(K),
    /// From now on all are to take in less at a time, or no longer.
    Exhausted(bool),
}

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Budget<K> {
    limit: usize,
    open: HashMap<K, Entry>,
    /// What all of them take, and what of that was asked back and hasn't come.
    usage: usize,
    reclaiming: usize,
    /// Those that can be closed, and those with something to spare, unless they were asked.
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
    /// One of so many bytes. A single space may take more.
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

    /// What all open spaces take.
    pub(crate) fn usage(&self) -> usize {
        self.usage
    }

    /// How many wait to be opened.
    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// A space that isn't open is to be.
    pub(crate) fn request(&mut self, space: K) {
        self.waiters.push_back(space);
    }

    /// An open space says what it takes. What was asked of it before, it has heard.
    pub(crate) fn report(&mut self, space: K, usage: Usage) {
        if !self.open.contains_key(&space) {
            return;
        }
        self.untrack(&space);
        self.track(space, usage);
    }

    /// A space is closed, or wants to be opened no longer.
    pub(crate) fn release(&mut self, space: K) {
        self.untrack(&space);
        self.waiters.retain(|waiting| *waiting != space);
    }

    /// What is to be done next; asked until there is nothing.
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
        // It isn't short again at once when it no longer is.
        let threshold = match self.is_exhausted {
            true => self.limit - self.limit / 16,
            false => self.limit,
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
