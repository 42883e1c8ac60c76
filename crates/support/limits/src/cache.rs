//! An LRU cache bounded by the total weight of its entries.

use std::borrow::Borrow;
use std::hash::{Hash, RandomState};

use hashlink::LinkedHashMap;

/// A weighted LRU cache. It uses the standard hasher, because clients choose many of the keys.
#[derive(Debug)]
pub struct Cache<K, V> {
    /// Values with their weights, least recently used first.
    entries: LinkedHashMap<K, (V, usize), RandomState>,
    weight: usize,
    capacity: usize,
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    /// A cache whose entries weigh at most `capacity` in total.
    pub fn new(capacity: usize) -> Cache<K, V> {
        Cache {
            entries: LinkedHashMap::default(),
            weight: 0,
            capacity,
        }
    }

    /// The total weight of the entries.
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Returns a clone of the value and marks it as recently used.
    pub fn get<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        self.entries.to_back(key).map(|(value, _)| value.clone())
    }

    /// Returns the value without changing the eviction order.
    pub fn peek(&self, key: &K) -> Option<&V> {
        self.entries.get(key).map(|(value, _)| value)
    }

    /// Inserts a value and returns whether other entries were evicted. A value that weighs more
    /// than half the capacity only removes the key's earlier value, so that one entry cannot flush
    /// all others.
    pub fn insert(&mut self, key: K, value: V, weight: usize) -> bool {
        if let Some((_, replaced)) = self.entries.remove(&key) {
            self.weight -= replaced;
        }
        if weight > self.capacity.div_ceil(2) {
            return false;
        }
        self.entries.insert(key, (value, weight));
        self.weight += weight;
        let is_full = self.weight > self.capacity;
        while self.weight > self.capacity
            && let Some((_, (_, evicted))) = self.entries.pop_front()
        {
            self.weight -= evicted;
        }
        is_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recently_used_entries_survive_eviction() {
        let mut cache = Cache::new(100);
        for number in 0..1_000_u32 {
            cache.insert(number, number, 1);
            assert_eq!(cache.get(&0), Some(0));
            assert!(cache.entries.len() <= 100);
        }
        assert_eq!(cache.get(&999), Some(999));
        assert_eq!(cache.get(&500), None);
    }

    #[test]
    fn peeking_does_not_protect_an_entry() {
        let mut cache = Cache::new(2);
        assert!(!cache.insert('a', 1, 1) && !cache.insert('b', 2, 1));
        assert_eq!(cache.peek(&'a'), Some(&1));
        assert!(cache.insert('c', 3, 1));
        assert_eq!((cache.peek(&'a'), cache.peek(&'b')), (None, Some(&2)));
    }

    #[test]
    fn oversized_entries_are_not_cached() {
        let mut cache = Cache::new(100);
        cache.insert("light", 1, 50);
        cache.insert("heavy", 2, 51);
        assert_eq!(cache.get("heavy"), None);
        assert_eq!(cache.get("light"), Some(1));
        cache.insert("light", 3, 10);
        assert_eq!((cache.get("light"), cache.weight()), (Some(3), 10));
        cache.insert("light", 4, 51);
        assert_eq!((cache.get("light"), cache.weight()), (None, 0));
    }
}
