//! Whether a private space's key is due for a change (03 §4.4, §9.2).

use std::collections::HashSet;

use super::arena::Change;
use super::names::Name;
use super::state::State;
use super::validity::Lens;
use super::view::View;
use super::{History, Index};

impl History {
    /// `keyDue` of the current state: someone who held the current key reads no more,
    /// or lost reading by a change the key hadn't seen.
    pub fn key_is_due(&mut self) -> bool {
        self.settle();
        if let Some(known) = self.key_due {
            return known;
        }
        let is_due = self.arena.is_private && self.work_out_key_due();
        self.key_due = Some(is_due);
        is_due
    }

    fn work_out_key_due(&mut self) -> bool {
        let key = self.current_view().lowest_latest(self.arena.key_changes_at);
        self.someone_lost_reading_unseen(key) || self.some_holder_reads_no_more(key)
    }

    fn had_seen(&self, key: Option<Index>, event: Index) -> bool {
        key.is_some_and(|key| self.arena.saw(key, event))
    }

    /// Whether some valid event the key had not seen took reading from someone: a
    /// reader in its own view, before and not after.
    fn someone_lost_reading_unseen(&mut self, key: Option<Index>) -> bool {
        let takers: Vec<(Name, Index)> = self
            .reach
            .takers
            .iter()
            .flat_map(|(did, takers)| takers.iter().map(|taker| (*did, *taker)))
            .collect();
        takers.into_iter().any(|(did, taker)| {
            self.whole.valid.contains(taker)
                && !self.had_seen(key, taker)
                && !self.is_member_after(did, taker)
        })
    }

    /// Whether `account` is a member in the own view of `event`, with `event` applied.
    fn is_member_after(&mut self, account: Name, event: Index) -> bool {
        let (arena, work) = (&self.arena, &mut self.work);
        let mut after = arena.event(event).own.clone();
        after.take_in(arena, vec![event], work);
        View::bare(arena, Lens::Own, &after).is_member(account, work)
    }

    /// Whether a holder of the key is no longer a reader. The holders are the members in the
    /// key change's own view, and the target of each valid assignment or unassignment that the
    /// key change had not seen, if that event left it a member.
    fn some_holder_reads_no_more(&mut self, key: Option<Index>) -> bool {
        let (arena, work) = (&self.arena, &mut self.work);
        let now = View::bare(arena, Lens::Among(&self.whole), &self.current);
        let readers: HashSet<Name> = now.members(work).into_iter().collect();
        let start = State::start(arena.founders.len());
        let at_key = key.map_or(&start, |key| &arena.event(key).own);
        let holders = View::bare(arena, Lens::Own, at_key).members(work);
        if holders.iter().any(|holder| !readers.contains(holder)) {
            return true;
        }
        let valid = self.whole.valid.clone();
        valid
            .iter()
            .any(|index| match self.arena.event(index).change {
                Change::Assign { did, .. } => {
                    !readers.contains(&did)
                        && !self.had_seen(key, index)
                        && self.is_member_after(did, index)
                }
                _ => false,
            })
    }
}
