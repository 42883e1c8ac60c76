//! Determines which events of a set are valid, and each event's view of its valid ancestors (03
//! §4.3 step 4).

use std::collections::HashMap;

use super::arena::Arena;
use super::refusal::{Refusal, refusal};
use super::state::MergedState;
use super::strikes::StruckSet;
use super::view::View;
use super::work::{Generation, Work};
use crate::history::collections::EventIndex;
use crate::history::collections::bit_set::BitSet;

/// Selects the events that a view merges, and the views in which role definitions are judged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ViewMode<'a> {
    /// Allowed events, judged in their own views `V`.
    Own,
    /// Valid events, judged in their views `W`.
    Valid(&'a Validity),
}

impl<'a> ViewMode<'a> {
    pub(crate) fn includes(self, arena: &Arena, index: EventIndex) -> bool {
        match self {
            ViewMode::Own => arena.allowed.contains(index),
            ViewMode::Valid(validity) => validity.valid.contains(index),
        }
    }

    /// The generation that tags cached results, or `None` for own views.
    pub(crate) fn generation(self) -> Option<Generation> {
        match self {
            ViewMode::Own => None,
            ViewMode::Valid(validity) => Some(validity.generation),
        }
    }

    /// The merge of an event's ancestors: `V(e)` or `W(e)`.
    pub(crate) fn state_before(self, arena: &'a Arena, index: EventIndex) -> &'a MergedState {
        let own = &arena.event(index).own_view;
        match self {
            ViewMode::Own => own,
            ViewMode::Valid(validity) => validity.states.get(&index).unwrap_or(own),
        }
    }

    /// The mode to use inside an event's view. If all its allowed ancestors are valid, this is
    /// [`ViewMode::Own`].
    pub(crate) fn for_event(self, index: EventIndex) -> ViewMode<'a> {
        match self {
            ViewMode::Valid(validity) if validity.states.contains_key(&index) => self,
            _ => ViewMode::Own,
        }
    }
}

/// The valid events of a set that is closed under ancestors.
///
/// If all allowed ancestors of an event are valid, its `W` equals its `V` and it is valid unless
/// struck. Only the remaining events, usually few, have an entry in `states`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Validity {
    pub(crate) struck: StruckSet,
    pub(crate) valid: BitSet,
    /// `W(e)` for each event with an ancestor that is allowed but not valid.
    pub(crate) states: HashMap<EventIndex, MergedState>,
    /// Tags the results cached in [`Work`] for this validity.
    pub(crate) generation: Generation,
}

impl Validity {
    /// The validity of an empty set.
    pub(crate) fn new(work: &mut Work) -> Validity {
        Validity {
            generation: work.next_generation(),
            ..Validity::default()
        }
    }

    /// Whether the event or one of its ancestors is allowed but not valid.
    fn is_tainted(&self, arena: &Arena, index: EventIndex) -> bool {
        self.states.contains_key(&index)
            || arena.allowed.contains(index) && !self.valid.contains(index)
    }

    /// Determines whether an event is valid. Its ancestors must already be evaluated.
    fn evaluate(&mut self, arena: &Arena, index: EventIndex, work: &mut Work) {
        let event = arena.event(index);
        let is_clean = !event.heads.iter().any(|head| self.is_tainted(arena, *head));
        if is_clean {
            self.states.remove(&index);
        } else {
            let state = MergedState::merge(
                arena,
                ViewMode::Valid(self),
                &event.heads,
                &event.ancestors,
                work,
            );
            self.states.insert(index, state);
        }
        work.spent += 1;
        if self.is_valid(arena, index, is_clean, work) {
            self.valid.insert(index);
        } else {
            self.valid.remove(index);
        }
    }

    fn is_valid(&self, arena: &Arena, index: EventIndex, is_clean: bool, work: &mut Work) -> bool {
        let is_unstruck = arena.allowed.contains(index) && !self.struck.events.contains(index);
        is_unstruck && (is_clean || self.refusal(arena, index, work).is_none())
    }

    /// Why an event is refused among its valid ancestors.
    pub(crate) fn refusal(
        &self,
        arena: &Arena,
        index: EventIndex,
        work: &mut Work,
    ) -> Option<Refusal> {
        let view = View::before(arena, ViewMode::Valid(self), index);
        refusal(view, arena.event(index), work)
    }

    /// The approximate size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let states: usize = self.states.values().map(MergedState::bytes).sum();
        self.valid.bytes() + self.struck.bytes() + states
    }

    /// Adds an event that strikes and disarms nothing, and so cannot affect earlier events.
    pub(crate) fn extend(&mut self, arena: &Arena, index: EventIndex, work: &mut Work) {
        self.struck.extend(arena, index);
        self.evaluate(arena, index, work);
    }
}

/// A resumable update of a [`Validity`] to a new set of struck events, one event per step.
#[derive(Debug)]
pub(crate) struct Revalidation {
    validity: Validity,
    /// The previously struck events, and the events that the previous validity covered.
    previously_struck: BitSet,
    known: BitSet,
    /// Events whose view or validity has changed.
    dirty: BitSet,
    /// The events still to visit, in descending order.
    pending: Vec<EventIndex>,
}

impl Revalidation {
    /// Starts updating `validity`, which is correct for `known`, to the strikes resolved within
    /// `scope`.
    pub(crate) fn new(
        mut validity: Validity,
        known: BitSet,
        scope: &BitSet,
        struck: StruckSet,
        work: &mut Work,
    ) -> Revalidation {
        // Start a new cache generation. Results cached during the update stay correct, because an
        // event depends only on its ancestors, which are evaluated first.
        validity.generation = work.next_generation();
        let mut pending: Vec<EventIndex> = scope.iter().collect();
        pending.reverse();
        let previously_struck = std::mem::replace(&mut validity.struck, struck).events;
        Revalidation {
            validity,
            previously_struck,
            known,
            dirty: BitSet::default(),
            pending,
        }
    }

    /// Visits the next event. Returns the updated validity once none remain.
    pub(crate) fn step(&mut self, arena: &Arena, work: &mut Work) -> Option<Validity> {
        let Some(index) = self.pending.pop() else {
            return Some(std::mem::take(&mut self.validity));
        };
        work.spent += 1;
        let is_new = !self.known.contains(index);
        let heads = &arena.event(index).heads;
        let is_dirty = is_new || heads.iter().any(|head| self.dirty.contains(*head));
        let is_struck = self.validity.struck.events.contains(index);
        if is_dirty || is_struck != self.previously_struck.contains(index) {
            let was_valid = self.validity.valid.contains(index);
            self.validity.evaluate(arena, index, work);
            if is_dirty || was_valid != self.validity.valid.contains(index) {
                self.dirty.insert(index);
            }
        }
        None
    }
}
