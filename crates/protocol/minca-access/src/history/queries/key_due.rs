//! Decides whether a private space's key is due for a change (03 §4.4, §9.2).

use std::collections::HashSet;

use crate::history::History;
use crate::history::collections::EventIndex;
use crate::history::collections::interner::Name;
use crate::history::resolver::arena::Change;
use crate::history::resolver::state::MergedState;
use crate::history::resolver::validity::ViewMode;
use crate::history::resolver::view::View;

impl History {
    /// `keyDue` of the current state. True if a holder of the current key is no longer a reader, or
    /// if an account lost read access through an event that the key change had not seen.
    pub fn is_key_due(&mut self) -> bool {
        self.settle();
        if let Some(cached) = self.key_due {
            return cached;
        }
        let is_due = self.arena.is_private && self.compute_key_due();
        self.key_due = Some(is_due);
        is_due
    }

    fn compute_key_due(&mut self) -> bool {
        let (current, _) = self.current_view();
        let key_change = current.latest_with_lowest_id(current.arena.key_change_key);
        self.has_unseen_reader_removal(key_change) || self.has_former_key_holder(key_change)
    }

    fn key_change_saw(&self, key_change: Option<EventIndex>, event: EventIndex) -> bool {
        key_change.is_some_and(|key_change| self.arena.saw(key_change, event))
    }

    /// Whether a valid event that the key change had not seen removed a reader, as judged in that
    /// event's own view.
    fn has_unseen_reader_removal(&mut self, key_change: Option<EventIndex>) -> bool {
        let reductions: Vec<(Name, EventIndex)> = self
            .strike_index
            .account_reductions
            .iter()
            .flat_map(|(did, reductions)| reductions.iter().map(|reduction| (*did, *reduction)))
            .collect();
        reductions.into_iter().any(|(did, reduction)| {
            self.validity.valid.contains(reduction)
                && !self.key_change_saw(key_change, reduction)
                && !self.is_member_after(did, reduction)
        })
    }

    /// Whether `account` is a member in the own view of `event`, with `event` applied.
    fn is_member_after(&mut self, account: Name, event: EventIndex) -> bool {
        let arena = &self.arena;
        let work = &mut self.work;
        let mut after = arena.event(event).own_view.clone();
        after.apply(arena, vec![event], work);
        View::unscoped(arena, ViewMode::Own, &after).is_member(account, work)
    }

    /// Whether a holder of the key is no longer a reader. The holders are the members in the key
    /// change's own view. The target of a valid assignment or unassignment that the key change had
    /// not seen is also a holder, provided that it was a member after that event.
    fn has_former_key_holder(&mut self, key_change: Option<EventIndex>) -> bool {
        let (current, work) = self.current_view();
        let arena = current.arena;
        let readers: HashSet<Name> = current.members(work).into_iter().collect();
        let start = MergedState::start(arena.founders.len());
        let key_change_view =
            key_change.map_or(&start, |key_change| &arena.event(key_change).own_view);
        let holders = View::unscoped(arena, ViewMode::Own, key_change_view).members(work);
        if holders.iter().any(|holder| !readers.contains(holder)) {
            return true;
        }
        let valid = self.validity.valid.clone();
        valid
            .iter()
            .any(|index| match self.arena.event(index).change {
                Change::Assign { did, .. } => {
                    !readers.contains(&did)
                        && !self.key_change_saw(key_change, index)
                        && self.is_member_after(did, index)
                }
                _ => false,
            })
    }
}
