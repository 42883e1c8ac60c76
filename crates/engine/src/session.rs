//! Reconciling as the initiator (05 §6.3).
//!
//! `sys.*` collections go first, because the others depend on them.

use std::collections::HashSet;
use std::ops::Range;

use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::requirement::is_access_collection;
use minca_sync::message::{RequestId, is_system, write_reconcile};
use minca_sync::negentropy::{FrameLimit, IdDiff, Initiator, InitiatorStep, ItemRuns, initiate};
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::config::EngineConfig;
use crate::event::{Metric, Millis, PeerId};
use crate::peer::Peer;
use crate::rows::VersionMeta;
use crate::waiting::WaitingSet;

/// A round lists about 1,000 ids at most, so a large difference needs more rounds than the limit.
const IDS_PER_EXTRA_ROUND: usize = 256;

/// The reconciliation of one collection with one peer, initiated by the host.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: RequestId,
    pub(crate) collection: String,
    depth: Depth,
    state: SessionState,
    /// Differences found so far, in order and without duplicates.
    have: Vec<ContentId>,
    need: Vec<ContentId>,
    seen: HashSet<[u8; 32]>,
    rounds: usize,
    /// Ids found so far, including repeats and waiting versions.
    differences: usize,
    last_activity: Millis,
}

#[derive(Debug)]
enum SessionState {
    /// The host must send the first message.
    Starting,
    AwaitingReply,
    /// The host must process the peer's reply.
    Processing(Box<Initiator>),
}

/// The result of advancing a session.
enum Step {
    /// The items in these ranges must be loaded first.
    Needs(Vec<Range<usize>>),
    Send(Vec<u8>),
    Done,
    /// The limit on tracked ids was reached.
    Overflow,
}

impl Session {
    pub(crate) fn tracked_ids(&self) -> usize {
        self.have.len() + self.need.len()
    }

    /// Approximate heap memory in bytes, excluding the tracked ids.
    pub(crate) fn memory(&self) -> usize {
        let round = match &self.state {
            SessionState::Processing(round) => round.memory_usage(),
            SessionState::Starting | SessionState::AwaitingReply => 0,
        };
        self.collection.len() + round
    }

    /// Whether the session is blocked on items that are not loaded.
    fn is_waiting(&self) -> bool {
        !matches!(self.state, SessionState::AwaitingReply)
    }

    /// Advances the session, tracking at most `max` ids.
    fn step(&mut self, items: &ItemRuns, max: usize, waiting: &WaitingSet) -> Step {
        loop {
            let step = match &mut self.state {
                SessionState::AwaitingReply => return Step::Done,
                SessionState::Starting => {
                    return match initiate(items) {
                        Ok(message) => Step::Send(message),
                        Err(not_loaded) => Step::Needs(not_loaded.ranges),
                    };
                }
                SessionState::Processing(round) => round.step(items),
            };
            let (mut found, next) = match step {
                InitiatorStep::NeedsItems(ranges) => return Step::Needs(ranges),
                InitiatorStep::Found(found) => (found, None),
                InitiatorStep::Done { diff: found, next } => (found, Some(next)),
            };
            // Waiting versions are in no sum. If they counted against the limit, every session
            // would stop at the same ids.
            self.differences += found.have.len() + found.need.len();
            found
                .need
                .retain(|id| !waiting.contains(&ContentId::from_digest(*id)));
            match (self.record(found, max), next) {
                (false, _) => return Step::Overflow,
                (true, None) => {}
                (true, Some(Some(next))) => return Step::Send(next),
                (true, Some(None)) => return Step::Done,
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

impl Peer {
    /// When the peer's next timer fires.
    pub(crate) fn next_wake(&self, config: &EngineConfig) -> Option<Millis> {
        if !self.is_open() {
            return self
                .throttled_until
                .into_iter()
                .chain(self.access_deadline())
                .min();
        }
        let sessions = self
            .sessions
            .iter()
            .filter(|session| !session.is_waiting())
            .map(|session| session.last_activity + config.response_timeout);
        let wants = self
            .wants
            .waiting_since()
            .map(|since| since + config.response_timeout);
        sessions
            .chain(wants)
            .chain(self.throttled_until)
            .chain(self.offers.throttled_until)
            .chain(self.owes_level_hello.then_some(self.level_hello_due))
            .chain(self.serving.due())
            .chain([self.next_hello_wake(config)])
            .min()
    }
}

impl Engine {
    /// Starts queued sessions. A collection waits while its previous differences are in transit,
    /// which would be found again, and while `sys.*` is incomplete.
    pub(crate) fn start_sessions(&mut self, id: PeerId, now: Millis) {
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        if peer.queued_sessions.is_empty()
            || peer.sessions.len() >= self.config.sessions_per_peer
            || peer.tracked_ids() >= self.config.ids_per_peer
        {
            return;
        }
        let is_offered = |name: &str| peer.offers.ids.includes(name);
        // Outbound `sys.*` versions are already stored here, so they block nothing.
        let sys_first = peer
            .sessions
            .iter()
            .any(|session| is_system(&session.collection))
            || peer
                .queued_sessions
                .iter()
                .any(|name| is_system(name) && !is_offered(name))
            || peer.wants.ids().collections().any(is_system);
        let slots = self
            .config
            .sessions_per_peer
            .saturating_sub(peer.sessions.len());
        let names = peer
            .queued_sessions
            .iter()
            .filter(|name| !sys_first || is_system(name))
            .filter(|name| !peer.wants.ids().includes(name) && !is_offered(name));
        let names: Vec<String> = names.take(slots).cloned().collect();
        let depth = peer.depth;
        for name in names {
            let session = Session {
                id: self.next_request(),
                collection: name.clone(),
                depth,
                state: SessionState::Starting,
                have: Vec::new(),
                need: Vec::new(),
                seen: HashSet::new(),
                rounds: 0,
                differences: 0,
                last_activity: now,
            };
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.queued_sessions.remove(&name);
            }
            self.step_session(id, session, now);
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.count_names();
        }
    }

    /// Handles the reply to a `reconcile`. `None` if the peer does not hold the collection.
    pub(crate) fn reconciled(
        &mut self,
        id: PeerId,
        request: RequestId,
        message: Option<Vec<u8>>,
        now: Millis,
    ) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let Some(at) = peer
            .sessions
            .iter()
            .position(|session| session.id == request)
        else {
            return;
        };
        let mut session = peer.sessions.swap_remove(at);
        session.last_activity = now;
        let Some(message) = message else {
            return self.end_session(id, session, now);
        };
        self.charge_round(id, message.len());
        match Initiator::new(message, FrameLimit::SYNC) {
            Ok(round) => {
                session.state = SessionState::Processing(Box::new(round));
                self.step_session(id, session, now);
            }
            Err(_) => {
                self.record(Metric::Limited("reconciled_malformed"));
                self.end_session(id, session, now);
            }
        }
    }

    /// Resumes a session that was waiting for the items of `collection`.
    pub(crate) fn resume_session(&mut self, id: PeerId, collection: &str, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let waits = |it: &Session| it.is_waiting() && it.collection == collection;
        if let Some(at) = peer.sessions.iter().position(waits) {
            let session = peer.sessions.swap_remove(at);
            self.step_session(id, session, now);
        }
    }

    /// Sends a session's next message as soon as the items it needs are loaded.
    fn step_session(&mut self, id: PeerId, mut session: Session, now: Millis) {
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        let max = self.config.ids_per_peer.saturating_sub(peer.tracked_ids());
        let key = (session.collection.clone(), session.depth);
        let items = self.item_sets.get(&key, &self.collections, now);
        let step = items.map_or(Step::Needs(Vec::new()), |items| {
            session.step(items, max, &self.waiting)
        });
        let differences = session
            .differences
            .min(session.tracked_ids() + self.waiting.len());
        let rounds_left =
            session.rounds < self.config.rounds_per_session + differences / IDS_PER_EXTRA_ROUND;
        match step {
            Step::Needs(ranges) => {
                let max = self.config.runs_per_read;
                self.item_sets.wait(&key, id, &ranges, max);
            }
            Step::Send(message) if rounds_left => {
                session.rounds += 1;
                session.state = SessionState::AwaitingReply;
                session.last_activity = now;
                self.send(id, |out| {
                    write_reconcile(
                        out,
                        session.id,
                        &session.collection,
                        session.depth,
                        &message,
                    )
                });
            }
            Step::Done => return self.end_session(id, session, now),
            Step::Send(_) | Step::Overflow => {
                self.record(Metric::Limited("session"));
                let collection = session.collection.clone();
                self.end_session(id, session, now);
                // The next session starts once these ids have arrived, or else after a hello.
                let due = now + self.config.response_timeout;
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.hello_by(due);
                    if peer.wants.ids().includes(&collection) {
                        peer.queued_sessions.insert(collection);
                    }
                }
                return;
            }
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.sessions.push(session);
        }
    }

    /// Ends a session. Offers go out newest first. Requests go out oldest first, which usually
    /// is dependency order.
    fn end_session(&mut self, id: PeerId, session: Session, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let mut need = session.need;
        // A reversed session must fetch, since the peer takes its end as confirmation.
        let is_being_restored = self.is_restoring
            && self.node < peer.did
            && !is_access_collection(&Text::from(session.collection.as_str()));
        if is_being_restored || !self.filter.accepts(&session.collection) {
            need.clear();
        }
        if self.filter.may_discard(&session.collection) {
            need.retain(|id| !peer.unconfirmed.includes(id));
        }
        let is_in_set = |stored: &VersionMeta| stored.whole || session.depth == Depth::Full;
        for needed in &need {
            // Versions that are waiting or about to be committed need no request.
            let is_present = self.waiting.contains(needed)
                || self.pipeline.overlay.version(needed).is_some_and(is_in_set);
            if !is_present && !self.refusals.contains(peer.did, *needed) {
                peer.wants.push(*needed, &session.collection);
            }
        }
        let lacking = session.have.into_iter().rev();
        peer.offers.add(lacking, &session.collection);
        // After a reversed session, a hello with differing sums would restart the peer's, forever.
        if self.node < peer.did && !peer.owes_level_hello {
            peer.owes_level_hello = true;
            peer.level_hello_due = now + self.config.level_hello_interval;
        }
    }

    /// Sends the hello that ends an exchange (05 §6.3 step 3). It is also sent periodically before
    /// that, because some collections become level long before others.
    pub(crate) fn send_level_hello(&mut self, id: PeerId, now: Millis) {
        let is_ingesting = self.pipeline.batch_count(id) > 0;
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.owes_level_hello) else {
            return;
        };
        let is_over = !is_ingesting && peer.is_quiet();
        let is_due = peer.level_hello_due <= now && peer.backlog <= self.config.offer_bytes;
        if !is_over && !is_due {
            return;
        }
        peer.owes_level_hello = !is_over;
        peer.level_hello_due = now + self.config.level_hello_interval;
        self.send_hello(id, true, now);
    }

    /// Times out sessions and wants (05 §6.3). Timeouts restart while the host has unhandled input
    /// from the peer, which may contain the reply (04 §7.2).
    pub(crate) fn expire_requests(&mut self, id: PeerId, now: Millis) {
        let Some(before) = now.checked_sub(self.config.response_timeout) else {
            return;
        };
        let is_ingesting = self.pipeline.batch_count(id) > 0;
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if !peer.inbox.is_empty() || is_ingesting {
            peer.wants.restart_timeouts(now);
            for session in &mut peer.sessions {
                session.last_activity = now;
            }
            return;
        }
        peer.wants.expire(before);
        let (active, silent): (Vec<Session>, Vec<Session>) = peer
            .sessions
            .drain(..)
            .partition(|session| session.is_waiting() || session.last_activity > before);
        peer.sessions = active;
        for session in silent {
            self.end_session(id, session, now);
        }
        self.to_poll.insert(id);
    }
}
