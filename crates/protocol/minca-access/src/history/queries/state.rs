//! Queries about the current or an earlier state: snapshots, membership, collection definitions and
//! read keys.

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Text;

use crate::history::History;
use crate::history::collections::EventIndex;
use crate::history::resolver::refusal::key_change_fields;
use crate::history::resolver::seen::resolve_heads;
use crate::history::resolver::view::DefinitionState;
use crate::history::snapshot::State;

impl History {
    /// The current state: the merge of the valid events.
    pub fn current(&mut self) -> State {
        let key_due = self.is_key_due();
        let (view, work) = self.current_view();
        State {
            key_due,
            ..State::from_view(view, work)
        }
    }

    /// `at(seen, within)`: the state that a record is judged by (03 §4.6). An empty `within` is not
    /// the same as an absent one.
    ///
    /// # Errors
    /// The given ids that are missing or waiting.
    pub fn at(
        &mut self,
        seen: &[ContentId],
        within: Option<&[ContentId]>,
    ) -> Result<State, Vec<ContentId>> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen)?;
        if let Some(within) = within {
            let within = resolve_heads(&self.arena, within)?;
            return Ok(self.at_within(heads, within, State::from_view));
        }
        let seen = self.seen_view(&heads);
        let view = seen.at(&self.arena, &self.validity);
        Ok(State::from_view(view, &mut self.work))
    }

    /// `seenAs(seen)`: the state as a record's writer saw it (03 §4.6).
    ///
    /// # Errors
    /// The ids in `seen` that are missing or waiting.
    pub fn seen_as(&mut self, seen: &[ContentId]) -> Result<State, Vec<ContentId>> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen)?;
        let seen = self.seen_view(&heads);
        let view = seen.seen_as(&self.arena, &self.validity);
        Ok(State::from_view(view, &mut self.work))
    }

    /// Whether an account is a member, and therefore a reader, in the current state.
    pub fn is_member(&mut self, account: &Did) -> bool {
        self.settle();
        let (view, work) = self.current_view();
        let account = view.arena.names.get_did(account);
        account.is_some_and(|account| view.is_member(account, work))
    }

    /// Whether an account can currently join with this invite key.
    pub fn is_open_invite(&mut self, invite: &Did) -> bool {
        self.settle();
        let (view, _) = self.current_view();
        let invite = view.arena.names.get_did(invite);
        let state = invite.and_then(|invite| view.invite(invite));
        state.is_some_and(|state| state.is_open)
    }

    /// Every account that the history names (03 §3.4), and whether it is currently a member.
    pub fn accounts(&mut self) -> Vec<(Text, bool)> {
        self.settle();
        let named: Vec<_> = self.named.iter().map(|(account, ())| account).collect();
        let (view, work) = self.current_view();
        let describe = |account| {
            let is_member = view.is_member(account, work);
            (view.arena.names.resolve(account).clone(), is_member)
        };
        named.into_iter().map(describe).collect()
    }

    /// A collection's definition as of `at(seen)` (03 §5.2 step 9): the change in force, or the
    /// rivals sorted by id if it is contested. Empty if there is none or `seen` is not placed.
    pub fn definition_candidates(
        &mut self,
        collection: &str,
        seen: &[ContentId],
    ) -> Vec<ContentId> {
        self.settle();
        let name = self.arena.names.get(&Text::from(collection));
        let Some(key) = name.and_then(|name| self.arena.definition_keys.get(name).copied()) else {
            return Vec::new();
        };
        let Ok(heads) = resolve_heads(&self.arena, seen) else {
            return Vec::new();
        };
        let seen = self.seen_view(&heads);
        let at = seen.at(&self.arena, &self.validity);
        match at.definition_by_key(key, &mut self.work) {
            DefinitionState::None => Vec::new(),
            DefinitionState::InForce { event, .. } => vec![*self.arena.id(event)],
            DefinitionState::Contested(rivals) => {
                self.work.spent += rivals.len() as u64;
                self.sorted_ids(rivals)
            }
        }
    }

    /// Whether `account` was a member in `seenAs(seen)`. Returns `None` if an id in `seen` is not
    /// placed.
    pub fn was_member(&mut self, account: &Did, seen: &[ContentId]) -> Option<bool> {
        self.settle();
        let heads = resolve_heads(&self.arena, seen).ok()?;
        let seen = self.seen_view(&heads);
        let view = seen.seen_as(&self.arena, &self.validity);
        let account = self.arena.names.get_did(account);
        Some(account.is_some_and(|account| view.is_member(account, &mut self.work)))
    }

    /// Whether `account` was once a reader and no longer is (03 §9.2, 04 §6.3). An account counts
    /// as a past reader if it is named by the constitution or by an applied assignment,
    /// unassignment, removal or stepdown.
    pub fn is_former_member(&mut self, account: &Did) -> bool {
        self.settle();
        let Some(account) = self.arena.names.get_did(account) else {
            return false;
        };
        let arena = &self.arena;
        let validity = &self.validity;
        let is_applied = |index: &EventIndex| validity.valid.contains(*index);
        let assignments = arena.assignment_slots.get(account).into_iter().flatten();
        let mut assignments = assignments.copied();
        let mut reductions = self
            .strike_index
            .account_reductions
            .get(&account)
            .into_iter()
            .flatten();
        let was_reader = arena.founders.contains(&account)
            || reductions.any(is_applied)
            || assignments.any(|slot| {
                let mut events = arena.events_by_key[slot.key as usize].iter();
                slot.is_founding
                    || events.any(|index| {
                        is_applied(index) && arena.assigns(*index, account, slot.role).is_some()
                    })
            });
        let (current, work) = self.current_view();
        was_reader && !current.is_member(account, work)
    }

    /// The read keys of a private space, with the current one last. Empty for a public space.
    pub fn read_keys(&mut self) -> Vec<Text> {
        self.settle();
        let (view, work) = self.current_view();
        let Some((_, first)) = &view.arena.first_key else {
            return Vec::new();
        };
        let changes = view.key_changes(work).into_iter();
        let changes =
            changes.filter_map(|index| Some(key_change_fields(view.arena.event(index))?.1));
        std::iter::once(first).chain(changes).cloned().collect()
    }
}
