//! [`History`]: queues incoming events, places them in topological order and keeps the current
//! state up to date.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;

use super::collections::bit_set::BitSet;
use super::collections::interner::{Name, NameMap};
use super::resolver::arena::{Arena, Change, founding_definitions};
use super::resolver::refusal::refusal;
use super::resolver::seen::{HistoryRef, SeenView, ViewCache, closure, resolve_heads};
use super::resolver::state::MergedState;
use super::resolver::strikes::{StrikeIndex, StruckSet};
use super::resolver::validity::{Revalidation, Validity, ViewMode};
use super::resolver::view::View;
use super::resolver::work::Work;
use super::snapshot::RoleState;
use super::{EventIndex, snapshot};
use crate::event::{Event, Kind};

/// The default budget of the view cache.
const DEFAULT_VIEW_CACHE_BYTES: usize = 4 << 20;

/// A space's access history: its constitution and all events added so far.
#[derive(Debug)]
pub struct History {
    pub(super) arena: Arena,
    pub(super) strike_index: StrikeIndex,
    pub(super) founding_roles: Vec<(Text, RoleState)>,

    /// Events that are ready to be placed, in topological order.
    pub(super) ready: VecDeque<Arc<Event>>,
    ready_ids: HashSet<ContentId>,
    /// Events whose `seen` names a missing event, a waiting event or the event itself.
    pub(super) waiting: HashMap<ContentId, WaitingEvent>,
    /// Maps each missing id to the events that wait for it.
    waiting_for: HashMap<ContentId, Vec<ContentId>>,
    /// The accounts that any added event assigns a role, and the keys of all added invites.
    pub(super) named: NameMap<()>,
    pub(super) known_invites: NameMap<()>,

    /// The validity of the first `settled_count` placed events.
    pub(super) validity: Validity,
    settled_count: EventIndex,
    /// Whether a newly placed event affects earlier ones, so that `validity` must be recomputed.
    is_stale: bool,
    revalidation: Option<Revalidation>,
    revision: u64,
    /// The heads and the current state.
    pub(super) heads: Vec<EventIndex>,
    pub(super) current: MergedState,
    pub(super) key_due: Option<bool>,

    view_cache: ViewCache,
    pub(super) work: Work,
}

/// An event that cannot be placed yet.
#[derive(Debug)]
pub(super) struct WaitingEvent {
    event: Arc<Event>,
    /// The number of distinct ids that it still waits for.
    missing: usize,
}

impl History {
    /// Creates an empty history.
    pub fn new(constitution: &Constitution) -> History {
        History::with_cache_budget(constitution, DEFAULT_VIEW_CACHE_BYTES)
    }

    /// Creates an empty history whose view cache is limited to `cache_bytes`.
    pub fn with_cache_budget(constitution: &Constitution, cache_bytes: usize) -> History {
        let mut arena = Arena::new(constitution);
        let mut work = Work::default();
        let mut named = NameMap::default();
        let assigned = constitution
            .assigned()
            .iter()
            .map(|assignment| &assignment.account);
        for account in constitution.founders().iter().chain(assigned) {
            *named.entry(arena.names.intern(account)) = Some(());
        }
        History {
            current: MergedState::start(arena.founders.len()),
            founding_roles: founding_definitions(constitution),
            named,
            arena,
            strike_index: StrikeIndex::default(),
            ready: VecDeque::new(),
            ready_ids: HashSet::new(),
            waiting: HashMap::new(),
            waiting_for: HashMap::new(),
            known_invites: NameMap::default(),
            validity: Validity::new(&mut work),
            settled_count: 0,
            is_stale: false,
            revalidation: None,
            revision: 0,
            heads: Vec::new(),
            key_due: None,
            view_cache: ViewCache::new(cache_bytes),
            work,
        }
    }

    /// Queues an event, or returns false if its id is already present.
    ///
    /// This is cheap. The event is evaluated by [`History::advance`] or by the next query.
    pub fn add(&mut self, event: impl Into<Arc<Event>>) -> bool {
        let event = event.into();
        let id = event.id;
        if self.contains(&id) {
            return false;
        }
        match &event.kind {
            Kind::Assign {
                did,
                assigned: true,
                ..
            } => {
                *self.named.entry(self.arena.names.intern(did)) = Some(());
            }
            Kind::Invite { invite_key, .. } => {
                let invite = self.arena.names.intern(invite_key);
                *self.known_invites.entry(invite) = Some(());
            }
            _ => {}
        }
        let missing: HashSet<ContentId> = event
            .seen
            .iter()
            .filter(|seen| !self.is_placeable(seen))
            .copied()
            .collect();
        if missing.is_empty() {
            self.make_ready(event);
            return true;
        }
        for seen in &missing {
            self.waiting_for.entry(*seen).or_default().push(id);
        }
        let missing = missing.len();
        self.waiting.insert(id, WaitingEvent { event, missing });
        true
    }

    /// Whether an event with this id has been added, even if it is waiting.
    pub fn contains(&self, id: &ContentId) -> bool {
        self.arena.by_id.contains_key(id)
            || self.ready_ids.contains(id)
            || self.waiting.contains_key(id)
    }

    /// Whether a `seen` entry is satisfied: it is the space id, or an added event that is not
    /// waiting.
    pub(super) fn is_placeable(&self, id: &ContentId) -> bool {
        *id == self.arena.space || self.arena.by_id.contains_key(id) || self.ready_ids.contains(id)
    }

    /// Queues an event for placement, followed by all events that it unblocks.
    fn make_ready(&mut self, event: Arc<Event>) {
        let mut next = vec![event];
        while let Some(event) = next.pop() {
            self.ready_ids.insert(event.id);
            let waiters = self.waiting_for.remove(&event.id).unwrap_or_default();
            self.ready.push_back(event);
            for waiter in waiters {
                let Some(waiting) = self.waiting.get_mut(&waiter) else {
                    continue;
                };
                waiting.missing -= 1;
                if waiting.missing == 0
                    && let Some(waiting) = self.waiting.remove(&waiter)
                {
                    next.push(waiting.event);
                }
            }
        }
    }

    /// Runs the replay for about `fuel` steps ([`History::steps_spent`]). Returns true if no work
    /// remains. May exceed `fuel` by the cost of one event.
    pub fn advance(&mut self, fuel: u64) -> bool {
        let limit = self.work.spent.saturating_add(fuel);
        loop {
            if self.is_settled() {
                return true;
            }
            if self.work.spent >= limit {
                return false;
            }
            self.step();
        }
    }

    /// Whether the replay has no pending work.
    pub fn is_settled(&self) -> bool {
        self.ready.is_empty() && !self.is_stale && self.revalidation.is_none()
    }

    pub(super) fn settle(&mut self) {
        self.advance(u64::MAX);
    }

    /// The number of steps spent so far. A step is one lookup, one word of a bit set, or one policy
    /// statement evaluated against one value.
    pub fn steps_spent(&self) -> u64 {
        self.work.spent
    }

    /// The approximate size of the view cache in bytes.
    pub fn cache_bytes(&self) -> usize {
        self.view_cache.bytes()
    }

    /// The number of events added, including waiting ones.
    pub fn len(&self) -> usize {
        self.arena.events.len() + self.ready.len() + self.waiting.len()
    }

    /// Whether no events have been added.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn step(&mut self) {
        if let Some(revalidation) = &mut self.revalidation {
            if let Some(validity) = revalidation.step(&self.arena, &mut self.work) {
                self.finish_revalidation(validity);
            }
            return;
        }
        match self.ready.pop_front() {
            Some(event) => self.place(event),
            None => self.begin_revalidation(),
        }
    }

    /// Places an event: computes its own view, whether it is allowed there and what it strikes.
    fn place(&mut self, event: Arc<Event>) {
        self.ready_ids.remove(&event.id);
        let Ok(heads) = resolve_heads(&self.arena, &event.seen) else {
            return;
        };
        let work = &mut self.work;
        let mut placed = self.arena.prepare(event, heads);
        work.spent += placed.ancestors.words() * (1 + placed.heads.len() as u64);
        let arena = &self.arena;
        placed.own_view =
            MergedState::merge(arena, ViewMode::Own, &placed.heads, &placed.ancestors, work);
        let view = View {
            arena,
            mode: ViewMode::Own,
            state: &placed.own_view,
            scope: Some(&placed.ancestors),
        };
        placed.refusal = refusal(view, &placed, work);
        let is_allowed = placed.refusal.is_none();
        let index = self.arena.push(placed);
        let affects_earlier = is_allowed
            && self
                .strike_index
                .insert(&mut self.arena, index, &mut work.spent);
        self.is_stale |= affects_earlier;
        if !self.is_stale {
            self.validity.extend(&self.arena, index, work);
            self.settled_count = index + 1;
            self.apply_to_current(index);
        }
    }

    /// Updates the current state and heads for a newly placed event that affects no earlier event.
    fn apply_to_current(&mut self, index: EventIndex) {
        self.key_due = None;
        if !self.validity.valid.contains(index) {
            return;
        }
        let arena = &self.arena;
        self.current.apply(arena, vec![index], &mut self.work);
        if is_head_kind(&arena.event(index).change) {
            self.heads.retain(|head| !arena.saw(index, *head));
            self.heads.push(index);
        }
    }

    fn begin_revalidation(&mut self) {
        self.is_stale = false;
        let all: BitSet = (0..self.arena.events.len() as EventIndex).collect();
        let known: BitSet = (0..self.settled_count).collect();
        self.work.spent += all.len() as u64 / 8;
        let struck =
            StruckSet::resolve(&self.arena, &self.strike_index, &all, &mut self.work.spent);
        let validity = std::mem::take(&mut self.validity);
        self.revalidation = Some(Revalidation::new(
            validity,
            known,
            &all,
            struck,
            &mut self.work,
        ));
    }

    fn finish_revalidation(&mut self, validity: Validity) {
        self.revalidation = None;
        self.validity = validity;
        self.settled_count = self.arena.events.len() as EventIndex;
        self.revision += 1;
        self.key_due = None;
        let mut covered = BitSet::default();
        let mut heads = Vec::new();
        let valid: Vec<EventIndex> = self.validity.valid.iter().collect();
        for index in valid.into_iter().rev() {
            let event = self.arena.event(index);
            if is_head_kind(&event.change) && !covered.contains(index) {
                covered.union_with(&event.ancestors);
                heads.push(index);
            }
        }
        let ancestors = closure(&self.arena, &heads);
        let mode = ViewMode::Valid(&self.validity);
        self.current = MergedState::merge(&self.arena, mode, &heads, &ancestors, &mut self.work);
        self.heads = heads;
    }

    /// Returns the cached view of `heads` and their ancestors. The heads must be mutually
    /// concurrent.
    pub(super) fn seen_view(&mut self, heads: &[EventIndex]) -> Arc<SeenView> {
        let history = HistoryRef {
            arena: &self.arena,
            strike_index: &self.strike_index,
            validity: &self.validity,
            revision: self.revision,
        };
        self.view_cache.get_or_build(history, heads, &mut self.work)
    }

    /// Runs `query` against `at(seen, within)`.
    pub(super) fn at_within<T>(
        &mut self,
        heads: Vec<EventIndex>,
        within: Vec<EventIndex>,
        query: impl FnOnce(View<'_>, &mut Work) -> T,
    ) -> T {
        let both =
            super::resolver::seen::minimal_heads(&self.arena, [&heads[..], &within].concat());
        let both = self.seen_view(&both);
        let scope = closure(&self.arena, &heads);
        let mode = ViewMode::Valid(both.isolated_validity(&self.validity));
        let state = MergedState::merge(&self.arena, mode, &heads, &scope, &mut self.work);
        let view = View {
            arena: &self.arena,
            mode,
            state: &state,
            scope: Some(&scope),
        };
        query(view, &mut self.work)
    }

    pub(super) fn current_view(&self) -> View<'_> {
        View::unscoped(&self.arena, ViewMode::Valid(&self.validity), &self.current)
    }

    /// The current state: the merge of the valid events.
    pub fn current(&mut self) -> snapshot::State {
        let key_due = self.is_key_due();
        let view = View::unscoped(&self.arena, ViewMode::Valid(&self.validity), &self.current);
        snapshot::State::from_view(view, &self.founding_roles, key_due, &mut self.work)
    }

    /// `at(seen, within)`: the state that a record is judged by (03 §4.6).
    ///
    /// # Errors
    /// The given ids that are missing or waiting.
    pub fn at(
        &mut self,
        seen: &[ContentId],
        within: Option<&[ContentId]>,
    ) -> Result<snapshot::State, Vec<ContentId>> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen)?;
        let within = within.map(|within| resolve_heads(&self.arena, within));
        let within = within.transpose()?;
        let founding_roles = self.founding_roles.clone();
        // An empty `within` is not the same as an absent one.
        let Some(within) = within else {
            let seen = self.seen_view(&heads);
            let view = seen.at(&self.arena, &self.validity);
            return Ok(snapshot::State::from_view(
                view,
                &founding_roles,
                false,
                &mut self.work,
            ));
        };
        Ok(self.at_within(heads, within, |view, work| {
            snapshot::State::from_view(view, &founding_roles, false, work)
        }))
    }

    /// `seenAs(seen)`: the state as a record's writer saw it (03 §4.6).
    ///
    /// # Errors
    /// The ids in `seen` that are missing or waiting.
    pub fn seen_as(&mut self, seen: &[ContentId]) -> Result<snapshot::State, Vec<ContentId>> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen)?;
        let seen = self.seen_view(&heads);
        let view = seen.seen_as(&self.arena, &self.validity);
        Ok(snapshot::State::from_view(
            view,
            &self.founding_roles,
            false,
            &mut self.work,
        ))
    }

    /// Whether an account is a member, and therefore a reader, in the current state.
    pub fn is_member(&mut self, account: &Did) -> bool {
        self.settle();
        let view = View::unscoped(&self.arena, ViewMode::Valid(&self.validity), &self.current);
        let account: Option<Name> = self.arena.names.get_did(account);
        account.is_some_and(|account| view.is_member(account, &mut self.work))
    }
}

/// Revokes and fork proofs are never heads, because any member can create any number of them.
fn is_head_kind(change: &Change) -> bool {
    !matches!(change, Change::Revoke { .. } | Change::Fork { .. })
}
