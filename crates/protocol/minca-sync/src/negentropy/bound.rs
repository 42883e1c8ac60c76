//! Bounds, which delimit the ranges of a Negentropy message (05 §3.2).

use crate::item::Item;

/// The timestamp that represents infinity.
const INFINITY: u64 = u64::MAX;

/// A position between items: a timestamp and an id prefix of 0 to 32 bytes. Items compare with a
/// bound by timestamp, then by prefix, and a shorter prefix sorts first (05 §3.2).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    timestamp: u64,
    /// The prefix, zero-padded. No id sorts between a prefix and its padded form, so comparing the
    /// whole array gives the same order.
    id: [u8; 32],
    length: u8,
}

impl Bound {
    /// Before every item.
    pub const START: Self = Self {
        timestamp: 0,
        id: [0; 32],
        length: 0,
    };

    /// After every item.
    pub const END: Self = Self {
        timestamp: INFINITY,
        id: [0; 32],
        length: 0,
    };

    /// Returns `None` if `prefix` is longer than 32 bytes. A timestamp of `u64::MAX` means
    /// infinity.
    pub fn new(timestamp: u64, prefix: &[u8]) -> Option<Self> {
        let mut id = [0; 32];
        id.get_mut(..prefix.len())?.copy_from_slice(prefix);
        Some(Self {
            timestamp,
            id,
            length: prefix.len() as u8,
        })
    }

    /// The bound immediately before `item`.
    pub fn before(item: &Item) -> Self {
        Self {
            timestamp: item.timestamp,
            id: item.id,
            length: 32,
        }
    }

    /// The bound immediately after `item`.
    pub(super) fn after(item: &Item) -> Self {
        let mut bound = Self::before(item);
        for byte in bound.id.iter_mut().rev() {
            *byte = byte.wrapping_add(1);
            if *byte != 0 {
                return bound;
            }
        }
        bound.timestamp = bound.timestamp.saturating_add(1);
        bound
    }

    /// The shortest bound that separates the adjacent items `last` and `next` (05 §3.2).
    pub fn between(last: &Item, next: &Item) -> Self {
        if last.timestamp != next.timestamp {
            return Self {
                timestamp: next.timestamp,
                ..Self::START
            };
        }
        let shared = last
            .id
            .iter()
            .zip(&next.id)
            .take_while(|(ours, theirs)| ours == theirs)
            .count();
        let length = (shared + 1).min(32);
        let mut id = [0; 32];
        id[..length].copy_from_slice(&next.id[..length]);
        Self {
            timestamp: next.timestamp,
            id,
            length: length as u8,
        }
    }

    pub(super) fn max(self, other: Self) -> Self {
        if (other.timestamp, &other.id) > (self.timestamp, &self.id) {
            other
        } else {
            self
        }
    }

    /// The timestamp, in seconds; `u64::MAX` is infinity.
    pub fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// Whether the timestamp is infinity.
    pub(crate) fn is_infinite(&self) -> bool {
        self.timestamp == INFINITY
    }

    /// The id prefix.
    pub fn prefix(&self) -> &[u8] {
        &self.id[..usize::from(self.length)]
    }

    /// The smallest possible item that is not before this bound.
    pub(super) fn as_item(&self) -> Item {
        Item {
            timestamp: self.timestamp,
            id: self.id,
        }
    }

    /// Whether `item` is before this bound.
    pub fn is_after(&self, item: &Item) -> bool {
        (item.timestamp, &item.id) < (self.timestamp, &self.id)
    }
}

impl std::fmt::Debug for Bound {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bound")
            .field("timestamp", &self.timestamp)
            .field("prefix", &self.prefix())
            .finish()
    }
}
