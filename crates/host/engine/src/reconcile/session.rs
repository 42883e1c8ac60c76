//! One Negentropy session that the host initiated, and the differences it has found.

use std::collections::HashSet;
use std::ops::Range;

use minca_record::content_id::ContentId;
use minca_sync::message::RequestId;
use minca_sync::negentropy::{IdDiff, Initiator, InitiatorStep, ItemRuns, initiate};
use minca_sync::shallow::Depth;

use super::item_cache::SetKey;
use crate::event::Millis;
use crate::ingest::WaitingSet;

/// The waiting versions that a session remembers. Later sessions find any others.
const MAX_WAITING: usize = 256;
use crate::memory;

/// A round lists about 1,000 ids at most, so a large difference needs more rounds than the limit.
const IDS_PER_EXTRA_ROUND: usize = 256;

/// The reconciliation of one collection with one peer.
#[derive(Debug)]
pub(super) struct Session {
    id: RequestId,
    key: SetKey,
    state: State,
    /// Differences found so far, in order and without duplicates.
    have: Vec<ContentId>,
    need: Vec<ContentId>,
    seen: HashSet<[u8; 32]>,
    rounds: usize,
    /// Some of the peer's versions that wait in the host for a dependency.
    waiting: Vec<ContentId>,
    /// Ids found so far, including repeats and waiting versions.
    differences: usize,
}

#[derive(Debug)]
enum State {
    /// The host must send the first message.
    Starting,
    /// The peer must reply. The timeout runs from this time.
    AwaitingReply(Millis),
    /// The host must process the peer's reply.
    Processing(Box<Initiator>),
}

/// The result of advancing a session.
pub(super) enum Step {
    /// The items in these ranges must be loaded first.
    Needs(Vec<Range<usize>>),
    Send(Vec<u8>),
    Done,
    /// The limit on tracked ids or on rounds was reached.
    Overflow,
}

impl Session {
    pub(super) fn new(id: RequestId, key: SetKey) -> Session {
        Session {
            id,
            key,
            state: State::Starting,
            have: Vec::new(),
            need: Vec::new(),
            seen: HashSet::new(),
            rounds: 0,
            waiting: Vec::new(),
            differences: 0,
        }
    }

    pub(super) fn id(&self) -> RequestId {
        self.id
    }

    pub(super) fn key(&self) -> &SetKey {
        &self.key
    }

    pub(super) fn collection(&self) -> &str {
        &self.key.0
    }

    pub(super) fn tracked_ids(&self) -> usize {
        self.have.len() + self.need.len()
    }

    /// Approximate memory in bytes, excluding the tracked ids.
    pub(super) fn memory(&self) -> usize {
        let reply = match &self.state {
            State::Processing(reply) => reply.memory_usage(),
            State::Starting | State::AwaitingReply(_) => 0,
        };
        memory::SESSION + self.collection().len() + size_of_val(&*self.waiting) + reply
    }

    /// The start of the reply timeout; `None` while the session is blocked on items.
    pub(super) fn awaited_since(&self) -> Option<Millis> {
        match self.state {
            State::AwaitingReply(since) => Some(since),
            State::Starting | State::Processing(_) => None,
        }
    }

    /// Whether the peer has yet to answer the session's first message.
    pub(super) fn is_in_first_round(&self) -> bool {
        self.rounds == 0 || (self.rounds == 1 && self.awaited_since().is_some())
    }

    pub(super) fn restart_timeout(&mut self, now: Millis) {
        if let State::AwaitingReply(since) = &mut self.state {
            *since = now;
        }
    }

    pub(super) fn on_reply(&mut self, reply: Initiator) {
        self.state = State::Processing(Box::new(reply));
    }

    /// The ids that only the host has, and those that only the peer has, both oldest first.
    pub(super) fn into_differences(self) -> (SetKey, Vec<ContentId>, Vec<ContentId>) {
        (self.key, self.have, self.need)
    }

    /// Advances the session, within `max_ids` tracked ids and about `max_rounds` rounds.
    pub(super) fn step(
        &mut self,
        items: &ItemRuns,
        max_ids: usize,
        max_rounds: usize,
        waiting: &WaitingSet,
        now: Millis,
    ) -> Step {
        let step = self.process(items, max_ids, waiting);
        if let Step::Send(_) = step {
            let differences = self.differences.min(self.tracked_ids() + waiting.len());
            if self.rounds >= max_rounds + differences / IDS_PER_EXTRA_ROUND {
                return Step::Overflow;
            }
            self.rounds += 1;
            self.state = State::AwaitingReply(now);
        }
        step
    }

    /// Some of the peer's versions that wait in the host for a dependency.
    pub(super) fn waiting_versions(&self) -> &[ContentId] {
        &self.waiting
    }

    /// The peer's waiting versions whose dependencies reconciliation cannot find, because a shallow
    /// set omits intermediate versions.
    pub(super) fn stalled_versions(&self) -> Vec<ContentId> {
        match self.key.1 {
            Depth::Full => Vec::new(),
            Depth::Shallow => self.waiting.clone(),
        }
    }

    fn process(&mut self, items: &ItemRuns, max_ids: usize, waiting: &WaitingSet) -> Step {
        loop {
            let step = match &mut self.state {
                State::AwaitingReply(_) => return Step::Done,
                State::Starting => {
                    return initiate(items)
                        .map_or_else(|missing| Step::Needs(missing.ranges), Step::Send);
                }
                State::Processing(reply) => reply.step(items),
            };
            let (mut diff, outcome) = match step {
                InitiatorStep::NeedsItems(ranges) => return Step::Needs(ranges),
                InitiatorStep::Found(diff) => (diff, None),
                InitiatorStep::Done { diff, next } => {
                    (diff, Some(next.map_or(Step::Done, Step::Send)))
                }
            };
            let needed = diff.need.iter().copied().map(ContentId::from_digest);
            let room = MAX_WAITING - self.waiting.len();
            self.waiting
                .extend(needed.filter(|id| waiting.contains(id)).take(room));
            // Waiting versions are in no sum. If they counted against the limit, every session
            // would stop at the same ids.
            self.differences += diff.have.len() + diff.need.len();
            diff.need
                .retain(|id| !waiting.contains(&ContentId::from_digest(*id)));
            if !self.record(diff, max_ids) {
                return Step::Overflow;
            }
            if let Some(outcome) = outcome {
                return outcome;
            }
        }
    }

    /// Records the differences of a round. Returns false if they exceed `max` ids in total.
    fn record(&mut self, found: IdDiff, max: usize) -> bool {
        for (ids, list) in [(found.have, &mut self.have), (found.need, &mut self.need)] {
            for id in ids {
                if self.seen.contains(&id) {
                    continue;
                }
                if self.seen.len() >= max {
                    return false;
                }
                self.seen.insert(id);
                list.push(ContentId::from_digest(id));
            }
        }
        true
    }
}
