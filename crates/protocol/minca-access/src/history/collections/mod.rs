//! Compact data structures for the replay, indexed by small integers. The bit set and the map of
//! latest events share memory between clones, so each event can keep its own copy.

pub(super) mod bit_set;
pub(super) mod interner;
pub(super) mod latest;

/// An event's position in this replay's topological order.
pub(super) type EventIndex = u32;
/// An interned record key, local to this replay.
pub(super) type KeyIndex = u32;
