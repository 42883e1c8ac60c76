//! Computes and caches the two views that a record is judged in: `seenAs(seen)` and `at(seen)` (03
//! §4.6).

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;

use super::arena::Arena;
use super::state::MergedState;
use super::strikes::{StrikeIndex, StruckSet};
use super::validity::{Revalidation, Validity, ViewMode};
use super::view::View;
use super::work::Work;
use crate::history::collections::EventIndex;
use crate::history::collections::bit_set::BitSet;

/// The closure of one `seen` and the two states derived from it.
#[derive(Debug)]
pub(crate) struct SeenView {
    /// The events in `seen` and all their ancestors.
    pub(crate) events: BitSet,
    /// The merge of those events that are valid in the whole history.
    at: MergedState,
    /// The validity and merged state when `events` is replayed in isolation, or `None` if that
    /// gives the same result as `at`.
    isolated: Option<(Validity, MergedState)>,
    /// How many stepdowns in `events` were disarmed when `isolated` was computed.
    disarmed: usize,
    /// The history revision that `at` was computed for.
    revision: u64,
}

impl SeenView {
    /// `at(seen)`.
    pub(crate) fn at<'a>(&'a self, arena: &'a Arena, global: &'a Validity) -> View<'a> {
        View {
            arena,
            mode: ViewMode::Valid(global),
            state: &self.at,
            scope: Some(&self.events),
        }
    }

    /// `seenAs(seen)`.
    pub(crate) fn seen_as<'a>(&'a self, arena: &'a Arena, global: &'a Validity) -> View<'a> {
        match &self.isolated {
            None => self.at(arena, global),
            Some((validity, state)) => View {
                arena,
                mode: ViewMode::Valid(validity),
                state,
                scope: Some(&self.events),
            },
        }
    }

    /// Whether `seenAs(seen)` equals `at(seen)`.
    pub(crate) fn views_agree(&self) -> bool {
        self.isolated.is_none()
    }

    /// The validity of `events` when replayed in isolation.
    pub(crate) fn isolated_validity<'a>(&'a self, global: &'a Validity) -> &'a Validity {
        self.isolated
            .as_ref()
            .map_or(global, |(validity, _)| validity)
    }

    fn bytes(&self) -> usize {
        let isolated = self.isolated.as_ref();
        let isolated = isolated.map_or(0, |(validity, state)| validity.bytes() + state.bytes());
        size_of::<SeenView>() + self.events.bytes() + self.at.bytes() + isolated
    }
}

/// The parts of a history that are needed to build a view.
#[derive(Clone, Copy)]
pub(crate) struct HistoryRef<'a> {
    pub(crate) arena: &'a Arena,
    pub(crate) strike_index: &'a StrikeIndex,
    pub(crate) validity: &'a Validity,
    /// Incremented whenever the validity of existing events may have changed.
    pub(crate) revision: u64,
}

/// Resolves `seen` to event indexes, omitting the constitution and ancestors of other entries.
/// Fails with the ids that are not placed.
pub(crate) fn resolve_heads(
    arena: &Arena,
    seen: &[ContentId],
) -> Result<Vec<EventIndex>, Vec<ContentId>> {
    let mut heads = Vec::with_capacity(seen.len());
    let mut missing = Vec::new();
    for id in seen.iter().filter(|id| **id != arena.space) {
        match arena.by_id.get(id) {
            Some(index) => heads.push(*index),
            None => missing.push(*id),
        }
    }
    if !missing.is_empty() {
        return Err(missing);
    }
    Ok(minimal_heads(arena, heads))
}

/// Removes heads that are ancestors of other heads, and sorts the rest in descending order.
pub(crate) fn minimal_heads(arena: &Arena, mut heads: Vec<EventIndex>) -> Vec<EventIndex> {
    heads.sort_unstable_by(|a, b| b.cmp(a));
    heads.dedup();
    let mut minimal: Vec<EventIndex> = Vec::with_capacity(heads.len());
    for head in heads {
        if !minimal.iter().any(|later| arena.saw(*later, head)) {
            minimal.push(head);
        }
    }
    minimal
}

/// The heads and all their ancestors.
pub(crate) fn closure(arena: &Arena, heads: &[EventIndex]) -> BitSet {
    let mut events = BitSet::default();
    for head in heads {
        events.union_with(&arena.event(*head).ancestors);
        events.insert(*head);
    }
    events
}

/// An LRU cache of views with a byte budget.
#[derive(Debug)]
pub(crate) struct ViewCache {
    by_heads: HashMap<Vec<EventIndex>, CacheEntry>,
    bytes: usize,
    budget: usize,
    /// A logical clock for LRU ordering.
    clock: u64,
    /// The most recent view with an isolated validity. A later view that contains all of its events
    /// can start from it.
    last_isolated: Option<Arc<SeenView>>,
}

#[derive(Debug)]
struct CacheEntry {
    view: Arc<SeenView>,
    bytes: usize,
    last_used: u64,
}

impl ViewCache {
    pub(crate) fn new(budget: usize) -> ViewCache {
        ViewCache {
            by_heads: HashMap::new(),
            bytes: 0,
            budget,
            clock: 0,
            last_isolated: None,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the view of `heads`, building it if it is missing or stale.
    pub(crate) fn get_or_build(
        &mut self,
        history: HistoryRef<'_>,
        heads: &[EventIndex],
        work: &mut Work,
    ) -> Arc<SeenView> {
        self.clock += 1;
        work.spent += 1 + heads.len() as u64;
        let mut stale = None;
        if let Some(entry) = self.by_heads.get_mut(heads) {
            entry.last_used = self.clock;
            if entry.view.revision == history.revision {
                return Arc::clone(&entry.view);
            }
            stale = Some(Arc::clone(&entry.view));
        }
        let view = Arc::new(self.build(history, heads, stale, work));
        self.insert(heads.to_vec(), &view);
        view
    }

    fn build(
        &mut self,
        history: HistoryRef<'_>,
        heads: &[EventIndex],
        stale: Option<Arc<SeenView>>,
        work: &mut Work,
    ) -> SeenView {
        let arena = history.arena;
        let strike_index = history.strike_index;
        let events = match &stale {
            Some(stale) => stale.events.clone(),
            None => closure(arena, heads),
        };
        work.spent += events.words() * (1 + heads.len() as u64);

        let mode = ViewMode::Valid(history.validity);
        let at = MergedState::merge(arena, mode, heads, &events, work);
        let disarmed = strike_index.disarmed.intersection(&events).len();
        // Validity within `events` changes only when one of its stepdowns is disarmed.
        let stale = stale.filter(|stale| stale.disarmed == disarmed);

        let is_self_contained = strike_index.is_self_contained(arena, &events, &mut work.spent);
        let isolated = (!is_self_contained).then(|| {
            let reusable = stale.and_then(|stale| stale.isolated.clone());
            reusable.unwrap_or_else(|| {
                let validity = self.validity_among(history, &events, work);
                let mode = ViewMode::Valid(&validity);
                let state = MergedState::merge(arena, mode, heads, &events, work);
                (validity, state)
            })
        });

        SeenView {
            events,
            at,
            isolated,
            disarmed,
            revision: history.revision,
        }
    }

    /// Computes the validity within `scope`. Starts from the whole history's validity or from
    /// `last_isolated`, whichever diverges later.
    fn validity_among(&self, history: HistoryRef<'_>, scope: &BitSet, work: &mut Work) -> Validity {
        let struck =
            StruckSet::resolve(history.arena, history.strike_index, scope, &mut work.spent);
        let first_change = |base: &Validity, known: &BitSet| {
            let newly_struck = struck.events.difference(&base.struck.events).next();
            let no_longer_struck = base.struck.events.difference(&struck.events);
            let newly_unstruck = no_longer_struck
                .into_iter()
                .find(|index| known.contains(*index));
            let first_new = scope.difference(known).next();
            [newly_struck, newly_unstruck, first_new]
                .into_iter()
                .flatten()
                .min()
        };

        let mut base = (history.validity, scope);
        let last = self.last_isolated.as_deref();
        let last = last.and_then(|last| Some((&last.isolated.as_ref()?.0, &last.events)));
        if let Some(last) = last
            && last.1.is_subset(scope)
            && first_change(last.0, last.1) > first_change(base.0, base.1)
        {
            base = last;
        }
        work.spent += 8 * scope.words();

        let (validity, known) = base;
        let validity = Validity {
            struck: StruckSet {
                events: validity.struck.events.intersection(scope),
                ..StruckSet::default()
            },
            valid: validity.valid.intersection(scope),
            states: validity
                .states
                .iter()
                .filter(|(index, _)| scope.contains(**index))
                .map(|(index, state)| (*index, state.clone()))
                .collect(),
            ..Validity::default()
        };

        let mut revalidation = Revalidation::new(validity, known.clone(), scope, struck, work);
        loop {
            if let Some(validity) = revalidation.step(history.arena, work) {
                return validity;
            }
        }
    }

    fn insert(&mut self, heads: Vec<EventIndex>, view: &Arc<SeenView>) {
        if view.isolated.is_some() {
            self.last_isolated = Some(Arc::clone(view));
        }
        let bytes = view.bytes() + heads.len() * size_of::<EventIndex>() + size_of::<CacheEntry>();
        let entry = CacheEntry {
            view: Arc::clone(view),
            bytes,
            last_used: self.clock,
        };
        if let Some(old) = self.by_heads.insert(heads, entry) {
            self.bytes -= old.bytes;
        }
        self.bytes += bytes;
        if self.bytes > self.budget {
            self.evict();
        }
    }

    /// Evicts the least recently used views until the cache is within half its budget.
    fn evict(&mut self) {
        let mut by_recency: Vec<(u64, Vec<EventIndex>)> = self
            .by_heads
            .iter()
            .map(|(heads, entry)| (entry.last_used, heads.clone()))
            .collect();
        by_recency.sort_unstable();
        for (_, heads) in by_recency {
            if self.bytes <= self.budget / 2 {
                return;
            }
            if let Some(entry) = self.by_heads.remove(&heads) {
                self.bytes -= entry.bytes;
            }
        }
    }
}
