//! Queries on a merged state: membership, roles, invites, collection definitions and keys (03 §4.1,
//! §4.4).

use minca_record::json::Text;

use super::arena::{Arena, AssignmentSlot, Change};
use super::state::MergedState;
use super::validity::ViewMode;
use super::work::Work;
use crate::history::collections::bit_set::BitSet;
use crate::history::collections::interner::Name;
use crate::history::collections::{EventIndex, KeyIndex};

/// A merged state together with the set of events that it was merged from.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) arena: &'a Arena,
    /// Selects the merged events, both here and in the views of role definitions.
    pub(crate) mode: ViewMode<'a>,
    pub(crate) state: &'a MergedState,
    /// Restricts the merged events to a subset. `None` means all events that `mode` includes.
    pub(crate) scope: Option<&'a BitSet>,
}

/// The merge of an invite's latest events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InviteState {
    pub(crate) role: Name,
    pub(crate) is_open: bool,
    pub(crate) event: EventIndex,
    /// The invite's latest events.
    pub(crate) latest_events: Vec<EventIndex>,
}

impl InviteState {
    /// The distinct roots of the latest events.
    pub(crate) fn openers(&self, arena: &Arena) -> Vec<Name> {
        let events = self.latest_events.iter();
        let mut openers: Vec<Name> = events.map(|index| arena.event(*index).root).collect();
        openers.sort_unstable();
        openers.dedup();
        openers
    }
}

/// The merge of a collection's latest definitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionState {
    /// The collection is undefined, or its definition was deleted.
    None,
    /// One definition is in force. `defined_by` is set if there is exactly one first definer.
    InForce {
        event: EventIndex,
        defined_by: Option<Name>,
    },
    /// Concurrent definitions whose conflict cannot be resolved by picking the lowest id.
    Contested(Vec<EventIndex>),
}

impl<'a> View<'a> {
    /// A view without a scope, for the current state or for queries that read only latest events.
    pub(crate) fn unscoped(
        arena: &'a Arena,
        mode: ViewMode<'a>,
        state: &'a MergedState,
    ) -> View<'a> {
        View {
            arena,
            mode,
            state,
            scope: None,
        }
    }

    /// The merge of an event's ancestors: `V(e)` or `W(e)`, depending on `mode`.
    pub(crate) fn before(arena: &'a Arena, mode: ViewMode<'a>, index: EventIndex) -> View<'a> {
        View {
            arena,
            mode,
            state: mode.state_before(arena, index),
            scope: Some(&arena.event(index).ancestors),
        }
    }

    fn latest(&self, key: KeyIndex) -> &'a [EventIndex] {
        self.state.latest.get(key).as_slice()
    }

    /// All events on a record key that this view merges.
    pub(crate) fn events_on(&self, key: KeyIndex, work: &mut Work) -> Vec<EventIndex> {
        let events = &self.arena.events_by_key[key as usize];
        work.spent += events.len() as u64;
        let is_merged = |index: &EventIndex| {
            self.mode.includes(self.arena, *index)
                && self.scope.is_none_or(|scope| scope.contains(*index))
        };
        events.iter().copied().filter(is_merged).collect()
    }

    pub(crate) fn is_founder(&self, account: Name) -> bool {
        let founders = &self.arena.founders;
        let position = founders.iter().position(|name| *name == account);
        position.is_some_and(|position| self.state.founders & (1 << position) != 0)
    }

    /// The remaining founders.
    pub(crate) fn founders(&self) -> impl Iterator<Item = Name> + '_ {
        let founders = self.arena.founders.iter().copied().enumerate();
        let remaining = founders.filter(|(position, _)| self.state.founders & (1 << position) != 0);
        remaining.map(|(_, name)| name)
    }

    /// Whether the account is a founder or holds a role.
    pub(crate) fn is_member(&self, account: Name, work: &mut Work) -> bool {
        self.is_founder(account) || self.assignments(account, work).next().is_some()
    }

    /// The roles assigned to an account, sorted by name.
    pub(crate) fn assigned_roles(&self, account: Name, work: &mut Work) -> Vec<Name> {
        let assignments = self.assignments(account, work);
        assignments.map(|(slot, _)| slot.role).collect()
    }

    /// Whether an account holds one role.
    pub(crate) fn has_role(&self, account: Name, role: Name, work: &mut Work) -> bool {
        let removals = self.latest_removals(account, work);
        let slots = self.assignment_slots(account).iter();
        slots.filter(|slot| slot.role == role).any(|slot| {
            self.resolve_assignment(account, slot, &removals, work)
                .is_some()
        })
    }

    /// An account's roles, sorted by name, each with its assigning event or `None` for the
    /// constitution.
    pub(crate) fn assignments<'b>(
        &'b self,
        account: Name,
        work: &'b mut Work,
    ) -> impl Iterator<Item = (&'a AssignmentSlot, Option<EventIndex>)> + 'b {
        let removals = self.latest_removals(account, work);
        let slots = self.assignment_slots(account).iter();
        slots.filter_map(move |slot| {
            Some((
                slot,
                self.resolve_assignment(account, slot, &removals, work)?,
            ))
        })
    }

    fn assignment_slots(&self, account: Name) -> &'a [AssignmentSlot] {
        let slots = self.arena.assignment_slots.get(account);
        slots.map_or(&[][..], Vec::as_slice)
    }

    /// The latest removals of an account.
    fn latest_removals(&self, account: Name, work: &mut Work) -> BitSet {
        let key = self.arena.remove_keys.get(account);
        let latest = key.map_or(&[][..], |key| self.latest(*key));
        work.spent += 1 + latest.len() as u64;
        latest.iter().copied().collect()
    }

    /// Resolves one assignment against the account's latest `removals`. Returns `None` if the role
    /// is not assigned, `Some(None)` if the constitution assigns it, and otherwise the assigning
    /// event.
    fn resolve_assignment(
        &self,
        account: Name,
        slot: &AssignmentSlot,
        removals: &BitSet,
        work: &mut Work,
    ) -> Option<Option<EventIndex>> {
        let latest = self.latest(slot.key);
        work.spent += 1 + latest.len() as u64 * (1 + removals.words());
        let assigned_flag = |index: &EventIndex| self.arena.assigns(*index, account, slot.role);
        let mut flags = latest.iter().filter_map(assigned_flag).peekable();
        if flags.peek().is_none() {
            return (slot.is_founding && removals.is_empty()).then_some(None);
        }
        if !flags.all(|is_assigned| is_assigned) {
            return None;
        }
        let saw_removals =
            |index: &EventIndex| removals.is_subset(&self.arena.event(*index).ancestors);
        let assigning = latest.iter().copied();
        let assigning =
            assigning.filter(|index| assigned_flag(index).is_some() && saw_removals(index));
        self.arena.min_by_id(assigning).map(Some)
    }

    /// All members, in unspecified order.
    pub(crate) fn members(&self, work: &mut Work) -> Vec<Name> {
        let mut members: Vec<Name> = self.founders().collect();
        for (account, _) in self.arena.assignment_slots.iter() {
            if !self.is_founder(account) && self.is_member(account, work) {
                members.push(account);
            }
        }
        members
    }

    pub(crate) fn role_exists(&self, role: Name) -> bool {
        let key = self.arena.role_keys.get(role);
        self.arena.founding_roles.get(role).is_some()
            || key.is_some_and(|key| !self.latest(*key).is_empty())
    }

    pub(crate) fn invite(&self, invite: Name) -> Option<InviteState> {
        let key = self.arena.invite_keys.get(invite)?;
        let latest = self.latest(*key);
        let role_and_open = |index: EventIndex| match self.arena.event(index).change {
            Change::Invite { role, open, .. } => Some((role, open)),
            _ => None,
        };
        let closed = latest.iter().copied();
        let closed = closed.filter(|index| role_and_open(*index).is_some_and(|(_, open)| !open));
        let closed = self.arena.min_by_id(closed);
        let event = closed.or_else(|| self.arena.min_by_id(latest.iter().copied()))?;
        let (role, _) = role_and_open(event)?;
        let roles_agree = latest
            .iter()
            .all(|index| role_and_open(*index).is_some_and(|(other, _)| other == role));
        Some(InviteState {
            role,
            is_open: closed.is_none() && roles_agree,
            event,
            latest_events: latest.to_vec(),
        })
    }

    /// The state of the definition of the collection `name`.
    pub(crate) fn definition(&self, name: Name, work: &mut Work) -> DefinitionState {
        let key = self.arena.definition_keys.get(name);
        key.map_or(DefinitionState::None, |key| {
            self.definition_by_key(*key, work)
        })
    }

    pub(crate) fn definition_by_key(&self, key: KeyIndex, work: &mut Work) -> DefinitionState {
        let latest = self.latest(key);
        let Some(winner) = self.arena.min_by_id(latest.iter().copied()) else {
            return DefinitionState::None;
        };
        if latest.len() > 1 {
            return self.resolve_rivals(latest, winner, key, work);
        }
        self.definition_from_winner(winner, key, work)
    }

    /// Resolves a definition with several latest changes. The result is cached, because for a given
    /// mode it depends only on those changes: every other event on the key is an ancestor of one of
    /// them.
    fn resolve_rivals(
        &self,
        latest: &[EventIndex],
        winner: EventIndex,
        key: KeyIndex,
        work: &mut Work,
    ) -> DefinitionState {
        let generation = self.mode.generation();
        if let Some(cached) = work.cached_definition(generation, latest) {
            return cached.clone();
        }
        let state = if self.has_one_winner(latest, key, work) {
            self.definition_from_winner(winner, key, work)
        } else {
            let mut contested = latest.to_vec();
            self.arena.sort_by_id(&mut contested);
            DefinitionState::Contested(contested)
        };
        work.cache_definition(generation, latest, &state);
        state
    }

    fn definition_from_winner(
        &self,
        winner: EventIndex,
        key: KeyIndex,
        work: &mut Work,
    ) -> DefinitionState {
        if is_delete(self.arena, winner) {
            return DefinitionState::None;
        }
        DefinitionState::InForce {
            event: winner,
            defined_by: self.sole_root(&self.first_definitions(winner, key, work)),
        }
    }

    /// Whether a conflict between the `latest` changes is resolved by picking the lowest id
    /// (03 §4.4).
    ///
    /// This is the case if they all have the same root. Otherwise, none may be a delete and all
    /// must have the same first definer. If none has a single first definer, each must have seen
    /// all of its first definitions.
    fn has_one_winner(&self, latest: &[EventIndex], key: KeyIndex, work: &mut Work) -> bool {
        let root = |index: &EventIndex| self.arena.event(*index).root;
        if latest.iter().all(|index| root(index) == root(&latest[0])) {
            return true;
        }
        if latest.iter().any(|index| is_delete(self.arena, *index)) {
            return false;
        }
        let mut deletes = self.seen_deletes(latest[0], key, work);
        let mut firsts = self.first_definitions(latest[0], key, work);
        let definer = self.sole_root(&firsts);
        latest.iter().all(|change| {
            // First definitions depend only on the deletes that a change saw. Most changes saw the
            // same deletes, so the previous result is reused.
            let seen = self.seen_deletes(*change, key, work);
            if seen != deletes {
                deletes = seen;
                firsts = self.first_definitions(*change, key, work);
            }
            let is_seen = |first: &EventIndex| first == change || self.arena.saw(*change, *first);
            self.sole_root(&firsts) == definer && (definer.is_some() || firsts.iter().all(is_seen))
        })
    }

    /// The merged deletes on a definition's key that `winner` saw.
    fn seen_deletes(&self, winner: EventIndex, key: KeyIndex, work: &mut Work) -> Vec<EventIndex> {
        let mut deletes = self.events_on(key, work);
        deletes.retain(|index| is_delete(self.arena, *index) && self.arena.saw(winner, *index));
        deletes
    }

    /// The earliest definitions made after the deletes that `winner` saw. A definition is a
    /// candidate if it saw all of those deletes, and is returned if it saw no other candidate.
    fn first_definitions(
        &self,
        winner: EventIndex,
        key: KeyIndex,
        work: &mut Work,
    ) -> Vec<EventIndex> {
        let arena = self.arena;
        let all = self.events_on(key, work);
        let seen_deletes: BitSet = self.seen_deletes(winner, key, work).into_iter().collect();
        let saw_deletes =
            |index: &EventIndex| seen_deletes.is_subset(&arena.event(*index).ancestors);
        let mut candidates: Vec<EventIndex> = all
            .into_iter()
            .filter(|index| !is_delete(arena, *index) && saw_deletes(index))
            .collect();
        let set: BitSet = candidates.iter().copied().collect();
        work.spent += (set.words() + 1) * candidates.len() as u64;
        candidates.retain(|index| !arena.event(*index).ancestors.intersects(&set));
        candidates
    }

    /// The account that wrote all of `events`, if there is exactly one.
    fn sole_root(&self, events: &[EventIndex]) -> Option<Name> {
        let mut roots = events.iter().map(|index| self.arena.event(*index).root);
        let root = roots.next()?;
        roots.all(|other| other == root).then_some(root)
    }

    /// The key changes sorted by id, except that the current one comes last. Among the latest
    /// changes, the one with the lowest id is current.
    pub(crate) fn key_changes(&self, work: &mut Work) -> Vec<EventIndex> {
        let key = self.arena.key_change_key;
        let Some(current) = self.latest_with_lowest_id(key) else {
            return Vec::new();
        };
        let mut changes = self.events_on(key, work);
        changes.retain(|change| *change != current);
        self.arena.sort_by_id(&mut changes);
        changes.push(current);
        changes
    }

    /// Among the latest events on a record key, the one with the lowest id.
    pub(crate) fn latest_with_lowest_id(&self, key: KeyIndex) -> Option<EventIndex> {
        self.arena.min_by_id(self.latest(key).iter().copied())
    }

    /// The latest definitions of a role, sorted by id.
    pub(crate) fn role_definitions(&self, role: Name) -> Vec<EventIndex> {
        let key = self.arena.role_keys.get(role);
        let mut definitions = key.map_or(Vec::new(), |key| self.latest(*key).to_vec());
        self.arena.sort_by_id(&mut definitions);
        definitions
    }

    pub(crate) fn text(&self, name: Name) -> &'a Text {
        self.arena.names.resolve(name)
    }
}

fn is_delete(arena: &Arena, index: EventIndex) -> bool {
    let change = &arena.event(index).change;
    matches!(change, Change::Definition { deleted: true, .. })
}
