//! The merged state of a set of events: the latest events on each record key (03 §4.4) and the
//! remaining founders. A [`View`](super::view::View) derives everything else from these.

use super::arena::{Arena, Change};
use super::validity::ViewMode;
use super::work::Work;
use crate::history::collections::bit_set::BitSet;
use crate::history::collections::latest::{Latest, LatestByKey};
use crate::history::collections::{EventIndex, KeyIndex};

/// Up to this many new events on one key are compared pairwise. Larger batches use the union of
/// their ancestors.
const MAX_PAIRWISE_EVENTS: usize = 8;

/// The merge of a set of events. Clones share structure.
#[derive(Clone, Debug)]
pub(crate) struct MergedState {
    pub(crate) latest: LatestByKey,
    /// Bit `i` is set while the constitution's founder `i` is still a founder.
    pub(crate) founders: u16,
    /// An upper bound on the leaves of `latest` that this state copied, for memory accounting.
    copied_leaves: u32,
}

impl MergedState {
    /// The start state of a constitution with `founders` founders.
    pub(crate) fn start(founders: usize) -> MergedState {
        MergedState {
            latest: LatestByKey::default(),
            founders: ((1_u32 << founders) - 1) as u16,
            copied_leaves: 0,
        }
    }

    /// Merges the events in `scope`, the closure of `heads`, that `mode` includes. Starts from the
    /// view of the head with the most ancestors and applies the missing events.
    pub(crate) fn merge(
        arena: &Arena,
        mode: ViewMode<'_>,
        heads: &[EventIndex],
        scope: &BitSet,
        work: &mut Work,
    ) -> MergedState {
        let largest = heads
            .iter()
            .copied()
            .max_by_key(|head| (arena.event(*head).ancestor_count, *head));
        let Some(largest) = largest else {
            return MergedState::start(arena.founders.len());
        };
        let mut state = mode.state_before(arena, largest).clone();
        state.copied_leaves = 0;
        let missing = scope.difference(&arena.event(largest).ancestors);
        let missing: Vec<EventIndex> = missing
            .filter(|index| mode.includes(arena, *index))
            .collect();
        work.spent += scope.words() + missing.len() as u64;
        state.apply(arena, missing, work);
        state
    }

    /// Applies events in ascending order. None may be an ancestor of an event already in the state.
    pub(crate) fn apply(&mut self, arena: &Arena, events: Vec<EventIndex>, work: &mut Work) {
        for index in &events {
            self.update_founders(arena, *index);
        }
        if let [one] = events[..] {
            self.copied_leaves += 1;
            self.apply_to_key(arena, arena.event(one).key, &events, work);
            return;
        }
        let mut by_key: Vec<(KeyIndex, EventIndex)> = events
            .iter()
            .map(|index| (arena.event(*index).key, *index))
            .collect();
        by_key.sort_unstable();
        let leaves = by_key.chunk_by(|a, b| LatestByKey::share_leaf(a.0, b.0));
        self.copied_leaves += leaves.count() as u32;
        for group in by_key.chunk_by(|a, b| a.0 == b.0) {
            let events: Vec<EventIndex> = group.iter().map(|(_, index)| *index).collect();
            self.apply_to_key(arena, group[0].0, &events, work);
        }
    }

    /// Applies events on one record key, in ascending order.
    fn apply_to_key(
        &mut self,
        arena: &Arena,
        key: KeyIndex,
        events: &[EventIndex],
        work: &mut Work,
    ) {
        let existing = self.latest.get(key).as_slice();
        let all = existing.iter().chain(events).copied();
        let mut latest: Vec<EventIndex>;
        if events.len() <= MAX_PAIRWISE_EVENTS {
            work.spent += ((existing.len() + events.len()) * events.len()) as u64;
            let is_seen = |index: &EventIndex| events.iter().any(|event| arena.saw(*event, *index));
            latest = all.filter(|index| !is_seen(index)).collect();
        } else {
            let mut seen = BitSet::default();
            for event in events {
                seen.union_with(&arena.event(*event).ancestors);
            }
            work.spent += seen.words() * events.len() as u64 + existing.len() as u64;
            latest = all.filter(|index| !seen.contains(*index)).collect();
        }
        latest.sort_unstable();
        work.spent += self.latest.bytes_per_change() as u64 / 64 + latest.len() as u64 / 8;
        self.latest.set(key, Latest::from_sorted(latest));
    }

    /// A stepdown or a self-removal ends founder status.
    fn update_founders(&mut self, arena: &Arena, index: EventIndex) {
        let event = arena.event(index);
        let departing = match event.change {
            Change::StepDown { did } => did,
            Change::Remove { did } if did == event.root => did,
            _ => return,
        };
        if let Some(founder) = arena.founders.iter().position(|name| *name == departing) {
            self.founders &= !(1 << founder);
        }
    }

    /// The approximate size in bytes, excluding nodes shared with the state it was derived from.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<MergedState>() + self.latest.bytes_for_leaves(self.copied_leaves as usize)
    }
}
