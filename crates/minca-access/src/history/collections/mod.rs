//! Compact data structures for the replay, indexed by small integers. The bit set and the map of
//! latest events share memory between clones, so each event can keep its own copy.

pub(super) mod bit_set;
pub(super) mod interner;
pub(super) mod latest;
