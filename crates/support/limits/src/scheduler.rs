//! Start-time fair queueing: the key that has received the least service goes next.
//!
//! A newly queued key starts at the current virtual time. It gets no credit for having been idle,
//! but is served before any other key is served twice.
//!
//! The virtual time also advances once per *round*, which serves the keys that were due when it
//! began. Otherwise a steady stream of new keys would stop the virtual time, and starve every key
//! that has been served before.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

/// Schedules keys in proportion to the cost of serving them.
#[derive(Debug)]
pub struct FairScheduler<K> {
    /// Queued keys by start tag, then by arrival.
    queue: BTreeMap<(u64, u64), K>,
    next_sequence: u64,
    /// At least the start tag of the last dequeued key.
    virtual_time: u64,
    /// The sequence number of the first key that was queued after the current round began.
    round_end: u64,
    /// The lowest cost charged in the current round.
    round_cost: Option<u64>,
    /// The start tags of the keys in `idle`.
    idle_tags: HashMap<K, u64>,
    /// Idle keys whose tag is ahead of the virtual time. They resume from that tag.
    idle: BTreeSet<(u64, K)>,
}

impl<K> Default for FairScheduler<K> {
    fn default() -> FairScheduler<K> {
        FairScheduler {
            queue: BTreeMap::new(),
            next_sequence: 0,
            virtual_time: 0,
            round_end: 0,
            round_cost: None,
            idle_tags: HashMap::new(),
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
        let previous = self.idle_tags.remove(&key);
        if let Some(previous) = previous {
            self.idle.remove(&(previous, key));
        }
        self.insert(key, previous.unwrap_or_default().max(self.virtual_time));
    }

    /// Removes the next key. Must be followed by [`FairScheduler::charge`].
    pub fn dequeue(&mut self) -> Option<K> {
        let ((tag, sequence), key) = self.queue.pop_first()?;
        if tag > self.virtual_time {
            self.begin_round(tag);
        } else if sequence >= self.round_end {
            // Every key in the finished round received at least this much service.
            let served = self.round_cost.unwrap_or_default();
            self.begin_round(self.virtual_time.saturating_add(served));
        }
        while let Some((tag, key)) = self.idle.first().copied()
            && tag <= self.virtual_time
        {
            self.idle.pop_first();
            self.idle_tags.remove(&key);
        }
        Some(key)
    }

    /// Records the cost (at least 1) of serving a dequeued key, and queues it again if `requeue`.
    pub fn charge(&mut self, key: K, cost: u64, requeue: bool) {
        self.round_cost = Some(self.round_cost.map_or(cost, |lowest| lowest.min(cost)));
        let tag = self.virtual_time.saturating_add(cost);
        if requeue {
            return self.insert(key, tag);
        }
        self.idle_tags.insert(key, tag);
        self.idle.insert((tag, key));
        if self.queue.is_empty() {
            // No other key was waiting, so past costs can be forgotten.
            self.idle_tags.clear();
            self.idle.clear();
        }
    }

    fn begin_round(&mut self, virtual_time: u64) {
        self.virtual_time = virtual_time;
        self.round_end = self.next_sequence;
        self.round_cost = None;
    }

    fn insert(&mut self, key: K, tag: u64) {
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

    #[test]
    fn a_stream_of_new_keys_does_not_starve_a_key_that_was_served_before() {
        const WAITING: u32 = 10;
        for cost in [1, 5] {
            let mut scheduler = FairScheduler::default();
            (0..=WAITING).for_each(|key| scheduler.enqueue(key));
            let mut turns = 0;
            for newcomer in 1_000..12_000 {
                let key = scheduler.dequeue().unwrap();
                if key == 0 {
                    turns += 1;
                    scheduler.charge(key, cost, true);
                } else {
                    scheduler.charge(key, 1, false);
                    scheduler.enqueue(newcomer);
                }
            }
            // An equal share with the waiting keys would cost about 1,000.
            assert!((450..1_150).contains(&(turns * cost)), "{turns} turns");
        }
    }
}
