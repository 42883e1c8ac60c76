//! A size-bounded cache that keeps recently used entries.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

/// A two-generation cache. Lookups move an entry to the young generation, which replaces the old
/// one when it reaches half the capacity.
#[derive(Debug)]
pub struct Cache<K, V> {
    young: HashMap<K, (V, usize)>,
    old: HashMap<K, (V, usize)>,
    young_weight: usize,
    capacity: usize,
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    /// A cache whose entries weigh at most `capacity` in total.
    pub fn new(capacity: usize) -> Cache<K, V> {
        Cache {
            young: HashMap::new(),
            old: HashMap::new(),
            young_weight: 0,
            capacity,
        }
    }

    /// Returns a clone of the value and marks it as recently used.
    pub fn get<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        if let Some((value, _)) = self.young.get(key) {
            return Some(value.clone());
        }
        let (key, (value, weight)) = self.old.remove_entry(key)?;
        let found = value.clone();
        self.insert(key, value, weight);
        Some(found)
    }

    /// Inserts a value, unless it weighs more than half the capacity.
    pub fn insert(&mut self, key: K, value: V, weight: usize) {
        let half = self.capacity / 2;
        if weight > half {
            return;
        }
        if self.young_weight + weight > half {
            self.old = std::mem::take(&mut self.young);
            self.young_weight = 0;
        }
        self.young_weight += weight;
        if let Some((_, replaced)) = self.young.insert(key, (value, weight)) {
            self.young_weight -= replaced;
        }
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
            assert_eq!(cache.get(&0), Some(0), "used all the time");
            let len = cache.young.len() + cache.old.len();
            assert!(len <= 100, "{len}");
        }
        assert_eq!(cache.get(&999), Some(999));
        assert_eq!(cache.get(&500), None);
    }

    #[test]
    fn oversized_entries_are_not_cached() {
        let mut cache = Cache::new(100);
        cache.insert("light", 1, 50);
        cache.insert("heavy", 2, 51);
        assert_eq!(cache.get("heavy"), None);
        assert_eq!(cache.get("light"), Some(1));
        cache.insert("light", 3, 10);
        assert_eq!((cache.get("light"), cache.young_weight), (Some(3), 10));
    }
}
