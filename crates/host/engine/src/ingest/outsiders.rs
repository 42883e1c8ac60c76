//! Limits what non-members can make the host store.
//!
//! The protocol accepts a former member's versions even if they do not stand, because the removal
//! may be struck later. They get a small allowance, which is neither billed nor counted toward a
//! ceiling. Beyond it, they are stored only if a member sends them or depends on them.

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::candidates::Candidate;
use super::waiting::WaitingSet;
use crate::access::{Decision, Judge};

/// The refusal reason. It applies to one session, and ends when a member depends on the version.
pub(super) const OVER_ALLOWANCE: &str = "outsider-allowance";

const MAX_ALLOWANCE: u64 = 16 << 20;

/// With this part of the ceiling each, the spaces of a free account add a fifth to it.
const CEILING_DIVISOR: u64 = 1_024;

/// The allowance of one space.
#[derive(Debug)]
pub(super) struct Outsiders {
    allowance: u64,
    used: u64,
    /// Access changes that await the replay: their ids, roots and sizes.
    unreplayed: Vec<(ContentId, Did, u64)>,
    unreplayed_bytes: u64,
}

impl Default for Outsiders {
    fn default() -> Outsiders {
        Outsiders {
            allowance: MAX_ALLOWANCE,
            used: 0,
            unreplayed: Vec::new(),
            unreplayed_bytes: 0,
        }
    }
}

impl Outsiders {
    /// The bytes that are exempt from the bill.
    pub(super) fn used(&self) -> u64 {
        self.used
    }

    pub(super) fn set_used(&mut self, bytes: u64) {
        self.used = bytes;
    }

    /// Derives the allowance from the payers' ceiling, and returns it.
    pub(super) fn set_ceiling(&mut self, ceiling: Option<u64>) -> u64 {
        self.allowance = ceiling.map_or(MAX_ALLOWANCE, |ceiling| {
            MAX_ALLOWANCE.min(ceiling / CEILING_DIVISOR)
        });
        self.allowance
    }

    /// The decision on a new access change, if the allowance settles it. The judge must not see the
    /// change before, because it would add it to the history.
    pub(super) fn screen(
        &mut self,
        candidate: &Candidate,
        judge: &mut Judge,
        waiting: &WaitingSet,
    ) -> Option<Decision> {
        if self.fits(candidate, waiting) {
            return None;
        }
        if !judge.is_settled() {
            return Some(Decision::AwaitReplay);
        }
        self.count_replayed(judge);
        let is_refused =
            !self.fits(candidate, waiting) && judge.is_by_outsider(&candidate.validated);
        is_refused.then_some(Decision::Refused(OVER_ALLOWANCE))
    }

    /// Counts a version that the judge has decided on, or refuses it.
    pub(super) fn review(
        &mut self,
        candidate: &Candidate,
        decision: Decision,
        judge: &mut Judge,
        waiting: &WaitingSet,
    ) -> Decision {
        let root = candidate.validated.checked.root;
        let bytes = candidate.bytes as u64;
        match decision {
            Decision::Store(None) => {
                self.unreplayed.push((candidate.id(), root, bytes));
                self.unreplayed_bytes += bytes;
            }
            Decision::Withdrawn(_) if !judge.is_member(&root) => {
                if !self.fits(candidate, waiting) {
                    return Decision::Refused(OVER_ALLOWANCE);
                }
                self.count(bytes);
            }
            _ => {}
        }
        decision
    }

    /// Counts the access changes of non-members that do not stand. The replay must have caught up.
    pub(super) fn count_replayed(&mut self, judge: &mut Judge) {
        self.unreplayed_bytes = 0;
        for (id, root, bytes) in std::mem::take(&mut self.unreplayed) {
            if judge.withdrawal_reason(&id).is_some() && !judge.is_member(&root) {
                self.count(bytes);
            }
        }
    }

    /// Forgets the access changes of a failed commit, which are judged again.
    pub(super) fn roll_back(&mut self) {
        self.unreplayed.clear();
        self.unreplayed_bytes = 0;
    }

    fn count(&mut self, bytes: u64) {
        self.used = self.used.max(self.allowance.min(self.used + bytes));
    }

    fn fits(&self, candidate: &Candidate, waiting: &WaitingSet) -> bool {
        self.used + self.unreplayed_bytes + candidate.bytes as u64 <= self.allowance
            || candidate.sender.is_trusted()
            || waiting.is_needed_by_member(&candidate.id())
    }
}
