//! Start-time fair queueing: the key that has received the least service goes next.
//!
//! A newly queued key starts at the current virtual time. It gets no credit for having been idle,
//! but is served before any other key is served twice.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

/// Schedules keys in proportion to the cost of serving them.
#[derive(Debug)]
pub struct FairScheduler<K> {
    /// Queued keys by start tag, then by arrival.
    queue: BTreeMap<(u64, u64), K>,
    next_sequence: u64,
    /// The start tag of the last dequeued key.
    virtual_time: u64,
    /// The start tags of the keys in `queue` and `idle`.
    tags: HashMap<K, u64>,
    /// Idle keys whose tag is ahead of the virtual time. They resume from that tag.
    idle: BTreeSet<(u64, K)>,
}

impl<K> Default for FairScheduler<K> {
    fn default() -> FairScheduler<K> {
        FairScheduler {
            queue: BTreeMap::new(),
            next_sequence: 0,
            virtual_time: 0,
            tags: HashMap::new(),
            idle: BTreeSet::new(),
        }
    }
}

impl<K: Copy + Eq + Hash + Ord> FairScheduler<K> {
    /// Whether no key is queued.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues a key that is not already queued.
    pub fn enqueue(&mut self, key: K) {
        let previous = self.tags.get(&key).copied();
        if let Some(previous) = previous {
            self.idle.remove(&(previous, key));
        }
        self.insert(key, previous.unwrap_or_default().max(self.virtual_time));
    }

    /// Removes the next key. Must be followed by [`FairScheduler::charge`].
    pub fn dequeue(&mut self) -> Option<K> {
        let ((tag, _), key) = self.queue.pop_first()?;
        self.virtual_time = tag;
        while let Some((tag, key)) = self.idle.first().copied()
            && tag <= self.virtual_time
        {
            self.idle.pop_first();
            self.tags.remove(&key);
        }
        Some(key)
    }

    /// Records the cost (at least 1) of serving a dequeued key, and queues it again if `requeue`.
    pub fn charge(&mut self, key: K, cost: u64, requeue: bool) {
        let previous = self.tags.get(&key).copied().unwrap_or(self.virtual_time);
        let tag = previous.saturating_add(cost);
        if requeue {
            return self.insert(key, tag);
        }
        self.tags.insert(key, tag);
        self.idle.insert((tag, key));
        if self.queue.is_empty() {
            // No other key was waiting, so past costs can be forgotten.
            self.tags.clear();
            self.idle.clear();
        }
    }

    fn insert(&mut self, key: K, tag: u64) {
        self.tags.insert(key, tag);
        self.queue.insert((tag, self.next_sequence), key);
        self.next_sequence += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_served_in_inverse_proportion_to_their_cost() {
        let mut scheduler = FairScheduler::default();
        scheduler.enqueue('a');
        scheduler.enqueue('b');
        let mut order = String::new();
        while order.len() < 8
            && let Some(key) = scheduler.dequeue()
        {
            order.push(key);
            scheduler.charge(key, if key == 'a' { 3 } else { 1 }, true);
        }
        assert_eq!(order, "abbbabbb");
    }
}
