//! A persistent map from each record key to its latest events.
//!
//! Keys are small dense integers, so the map is a 16-way radix tree with path copying. Clones share
//! all unchanged nodes.

use std::sync::Arc;

use super::{EventIndex, KeyIndex};

const DIGIT_BITS: u32 = 4;
const FANOUT: usize = 1 << DIGIT_BITS;

/// The latest events on one record key. They are mutually concurrent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Latest {
    /// The key has no events.
    #[default]
    None,
    /// The common case, stored without an allocation.
    One(EventIndex),
    /// At least two events, in ascending order.
    Several(Arc<Vec<EventIndex>>),
}

impl Latest {
    pub(crate) fn from_sorted(events: Vec<EventIndex>) -> Latest {
        match events[..] {
            [] => Latest::None,
            [one] => Latest::One(one),
            _ => Latest::Several(Arc::new(events)),
        }
    }

    pub(crate) fn as_slice(&self) -> &[EventIndex] {
        match self {
            Latest::None => &[],
            Latest::One(one) => std::slice::from_ref(one),
            Latest::Several(several) => several,
        }
    }
}

#[derive(Clone, Debug)]
enum Node {
    Inner([Option<Arc<Node>>; FANOUT]),
    Leaf([Latest; FANOUT]),
}

/// A persistent radix tree from record key to [`Latest`].
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestByKey {
    root: Option<Arc<Node>>,
    /// Levels of inner nodes above the leaves.
    height: u32,
}

impl LatestByKey {
    pub(crate) fn get(&self, key: KeyIndex) -> &Latest {
        static NONE: Latest = Latest::None;
        if key >> DIGIT_BITS >> (DIGIT_BITS * self.height) != 0 {
            return &NONE;
        }
        let mut node = &self.root;
        let mut level = self.height;
        loop {
            match node.as_deref() {
                None => return &NONE,
                Some(Node::Inner(children)) => node = &children[digit(key, level)],
                Some(Node::Leaf(slots)) => return &slots[digit(key, 0)],
            }
            level = level.saturating_sub(1);
        }
    }

    pub(crate) fn set(&mut self, key: KeyIndex, latest: Latest) {
        while key >> DIGIT_BITS >> (DIGIT_BITS * self.height) != 0 {
            if let Some(root) = self.root.take() {
                let mut children = [const { None }; FANOUT];
                children[0] = Some(root);
                self.root = Some(Arc::new(Node::Inner(children)));
            }
            self.height += 1;
        }
        let mut slot = &mut self.root;
        let mut level = self.height;
        loop {
            let node = slot.get_or_insert_with(|| {
                Arc::new(match level {
                    0 => Node::Leaf([const { Latest::None }; FANOUT]),
                    _ => Node::Inner([const { None }; FANOUT]),
                })
            });
            match Arc::make_mut(node) {
                Node::Inner(children) => slot = &mut children[digit(key, level)],
                Node::Leaf(slots) => {
                    slots[digit(key, 0)] = latest;
                    return;
                }
            }
            level = level.saturating_sub(1);
        }
    }

    /// Whether two keys are stored in the same leaf.
    pub(crate) fn share_leaf(one: KeyIndex, other: KeyIndex) -> bool {
        one >> DIGIT_BITS == other >> DIGIT_BITS
    }

    /// The approximate size of `leaves` copied leaves and the nodes above them.
    pub(crate) fn bytes_for_leaves(&self, leaves: usize) -> usize {
        size_of::<Node>() * (leaves + leaves / FANOUT + self.height as usize)
    }

    /// The approximate number of bytes copied by one [`LatestByKey::set`].
    pub(crate) fn bytes_per_change(&self) -> usize {
        size_of::<Node>() * (self.height as usize + 1)
    }
}

fn digit(key: KeyIndex, level: u32) -> usize {
    (key >> (DIGIT_BITS * level)) as usize % FANOUT
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        #[ignore = "slow: ./test core"]
        fn every_snapshot_matches_a_hash_map(
            changes in prop::collection::vec((prop_oneof![0..40_u32, 4_000..4_100_u32], 0..9_u32), 0..80),
        ) {
            let mut map = LatestByKey::default();
            let mut model = HashMap::new();
            let mut versions = Vec::new();
            for (key, event) in changes {
                map.set(key, Latest::One(event));
                model.insert(key, event);
                versions.push((map.clone(), model.clone()));
            }
            for (map, model) in versions {
                for key in (0..45).chain(3_990..4_110).chain([70_000]) {
                    let expected = model.get(&key).map_or(Latest::None, |event| Latest::One(*event));
                    prop_assert_eq!(map.get(key), &expected);
                }
            }
        }
    }
}
