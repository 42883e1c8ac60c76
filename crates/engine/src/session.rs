//! Reconciling as the initiator (05 §6.3).
//!
//! `sys.*` collections go first: what others rest on is there before them.

use std::collections::HashSet;
use std::ops::Range;

use minca_record::content_id::ContentId;
use minca_record::json::Text;
use minca_record::required::is_access_collection;
use minca_sync::message::{RequestId, is_system, write_reconcile};
use minca_sync::negentropy::{Found, FrameLimit, Initiator, InitiatorStep, ItemRuns, initiate};
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::config::EngineConfig;
use crate::event::{Count, Millis, PeerId};
use crate::peer::Peer;
use crate::rows::HeldVersion;
use crate::waiting::WaitingSet;

/// A round lists about 1,000 ids at most, so a large difference needs more rounds than the limit.
const IDS_PER_EXTRA_ROUND: usize = 256;

/// One collection being reconciled with one peer, this host asking.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) id: RequestId,
    pub(crate) collection: String,
    depth: Depth,
    turn: Turn,
    /// Found so far, in the order the rounds gave them, each once.
    have: Vec<ContentId>,
    need: Vec<ContentId>,
    handled: HashSet<[u8; 32]>,
    rounds: usize,
    /// Ids found so far, including repeats and waiting versions.
    differences: usize,
    heard: Millis,
}

/// Who says something next.
#[derive(Debug)]
enum Turn {
    /// This host, its first message.
    First,
    /// The peer.
    Theirs,
    /// This host, in answer to the peer.
    Next(Box<Initiator>),
}

/// What a step of a session came to.
enum Step {
    /// Items in these ranges are to be loaded first.
    Needs(Vec<Range<usize>>),
    Say(Vec<u8>),
    /// There is nothing more to say.
    Over,
    /// More ids were found than are noted at once.
    TooMuch,
}

impl Session {
    pub(crate) fn ids_noted(&self) -> usize {
        self.have.len() + self.need.len()
    }

    /// What it takes in memory beside its own place and those ids, about.
    pub(crate) fn memory(&self) -> usize {
        let round = match &self.turn {
            Turn::Next(round) => round.bytes(),
            Turn::First | Turn::Theirs => 0,
        };
        self.collection.len() + round
    }

    /// Whether this host has something to say and waits for the items it takes.
    fn is_waiting(&self) -> bool {
        !matches!(self.turn, Turn::Theirs)
    }

    /// What is said next, of which no more than `most` ids are noted.
    fn step(&mut self, items: &ItemRuns, most: usize, waiting: &WaitingSet) -> Step {
        loop {
            let step = match &mut self.turn {
                Turn::Theirs => return Step::Over,
                Turn::First => {
                    return match initiate(items) {
                        Ok(message) => Step::Say(message),
                        Err(not_loaded) => Step::Needs(not_loaded.ranges),
                    };
                }
                Turn::Next(round) => round.step(items),
            };
            let (mut found, next) = match step {
                InitiatorStep::Needs(ranges) => return Step::Needs(ranges),
                InitiatorStep::Found(found) => (found, None),
                InitiatorStep::Done { found, next } => (found, Some(next)),
            };
            // Waiting versions are in no sum. If they counted against the limit, every session
            // would stop at the same ids.
            self.differences += found.have.len() + found.need.len();
            found
                .need
                .retain(|id| !waiting.contains(&ContentId::from_digest(*id)));
            match (self.note(found, most), next) {
                (false, _) => return Step::TooMuch,
                (true, None) => {}
                (true, Some(Some(next))) => return Step::Say(next),
                (true, Some(None)) => return Step::Over,
            }
        }
    }

    /// Notes what a round found, each id once, as long as it is no more than `most` in
    /// all. False where more was found.
    fn note(&mut self, found: Found, most: usize) -> bool {
        for (ids, list) in [(found.have, &mut self.have), (found.need, &mut self.need)] {
            for id in ids {
                if self.handled.contains(&id) {
                    continue;
                }
                if self.handled.len() >= most {
                    return false;
                }
                self.handled.insert(id);
                list.push(ContentId::from_digest(id));
            }
        }
        true
    }
}

impl Peer {
    /// When something is due for this peer.
    pub(crate) fn next_wake(&self, config: &EngineConfig) -> Option<Millis> {
        if !self.is_open() {
            return self.held_until.into_iter().chain(self.look_due()).min();
        }
        let sessions = self
            .sessions
            .iter()
            .filter(|session| !session.is_waiting())
            .map(|session| session.heard + config.silence);
        let wants = self
            .wants
            .waiting_since()
            .map(|since| since + config.silence);
        sessions
            .chain(wants)
            .chain(self.held_until)
            .chain(self.offers.held_until)
            .chain(self.owes_level_hello.then_some(self.level_hello_due))
            .chain(self.serving.due())
            .chain([self.next_hello_wake(config)])
            .min()
    }
}

impl Engine {
    /// Begins the sessions a peer's hello called for, as far as items are at hand. Not yet
    /// of a collection while what the last session found there is asked for or still to be
    /// sent: that would be found once more. Nor of any while `sys.*` isn't here yet.
    pub(crate) fn begin_sessions(&mut self, id: PeerId, now: Millis) {
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        if peer.to_begin.is_empty()
            || peer.sessions.len() >= self.config.sessions_per_peer
            || peer.ids_noted() >= self.config.ids_per_peer
        {
            return;
        }
        let is_to_be_sent = |name: &str| peer.offers.noted.includes(name);
        // What the peer is still to be sent of `sys.*` is here, and holds up nothing else.
        let sys_first = peer
            .sessions
            .iter()
            .any(|session| is_system(&session.collection))
            || peer
                .to_begin
                .iter()
                .any(|name| is_system(name) && !is_to_be_sent(name))
            || peer.wants.noted().collections().any(is_system);
        let places = self
            .config
            .sessions_per_peer
            .saturating_sub(peer.sessions.len());
        let names = peer
            .to_begin
            .iter()
            .filter(|name| !sys_first || is_system(name))
            .filter(|name| !peer.wants.noted().includes(name) && !is_to_be_sent(name));
        let names: Vec<String> = names.take(places).cloned().collect();
        let depth = peer.depth;
        for name in names {
            let session = Session {
                id: self.next_request(),
                collection: name.clone(),
                depth,
                turn: Turn::First,
                have: Vec::new(),
                need: Vec::new(),
                handled: HashSet::new(),
                rounds: 0,
                differences: 0,
                heard: now,
            };
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.to_begin.remove(&name);
            }
            self.step_session(id, session, now);
        }
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.count_names();
        }
    }

    /// The answer to a `reconcile`; `None` where the peer doesn't hold the collection.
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
        session.heard = now;
        let Some(message) = message else {
            return self.end_session(id, session, now);
        };
        self.compared(id, message.len());
        match Initiator::new(message, FrameLimit::SYNC) {
            Ok(round) => {
                session.turn = Turn::Next(Box::new(round));
                self.step_session(id, session, now);
            }
            Err(_) => {
                self.count(Count::Limited("reconciled_malformed"));
                self.end_session(id, session, now);
            }
        }
    }

    /// Goes on with the session in which a peer waited for items of a collection.
    pub(crate) fn go_on_asking(&mut self, id: PeerId, collection: &str, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let waits = |it: &Session| it.is_waiting() && it.collection == collection;
        if let Some(at) = peer.sessions.iter().position(waits) {
            let session = peer.sessions.swap_remove(at);
            self.step_session(id, session, now);
        }
    }

    /// Says what this host says next in a session, once the items it takes are loaded.
    fn step_session(&mut self, id: PeerId, mut session: Session, now: Millis) {
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        let most = self.config.ids_per_peer.saturating_sub(peer.ids_noted());
        let key = (session.collection.clone(), session.depth);
        let items = self.item_sets.get(&key, &self.collections, now);
        let step = items.map_or(Step::Needs(Vec::new()), |items| {
            session.step(items, most, &self.waiting)
        });
        let differences = session
            .differences
            .min(session.ids_noted() + self.waiting.len());
        let rounds_left =
            session.rounds < self.config.rounds_per_session + differences / IDS_PER_EXTRA_ROUND;
        match step {
            Step::Needs(ranges) => {
                let most = self.config.runs_per_read;
                self.item_sets.wait(&key, id, &ranges, most);
            }
            Step::Say(message) if rounds_left => {
                session.rounds += 1;
                session.turn = Turn::Theirs;
                session.heard = now;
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
            Step::Over => return self.end_session(id, session, now),
            Step::Say(_) | Step::TooMuch => {
                self.count(Count::Limited("session"));
                let collection = session.collection.clone();
                self.end_session(id, session, now);
                // The next session starts once these ids have arrived, or else after a hello.
                let due = now + self.config.silence;
                if let Some(peer) = self.peers.get_mut(&id) {
                    peer.hello_by(due);
                    if peer.wants.noted().includes(&collection) {
                        peer.to_begin.insert(collection);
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
        let is_on_its_way = self.is_read_back
            && self.node < peer.did
            && !is_access_collection(&Text::from(session.collection.as_str()));
        if is_on_its_way || !self.taking.asks_for(&session.collection) {
            need.clear();
        }
        if self.taking.may_discard(&session.collection) {
            need.retain(|id| !peer.unconfirmed.includes(id));
        }
        let is_in_set = |held: &HeldVersion| held.whole || session.depth == Depth::Full;
        for needed in &need {
            // What waits here, or is about to land, isn't needed.
            let is_here = self.waiting.contains(needed)
                || self.intake.overlay.version(needed).is_some_and(is_in_set);
            if !is_here && !self.refusals.knows(peer.did, *needed) {
                peer.wants.push(*needed, &session.collection);
            }
        }
        let lacking = session.have.into_iter().rev();
        peer.offers.add(lacking, &session.collection);
        // After a reversed session, a hello with differing sums would restart the peer's, forever.
        if self.node < peer.did && !peer.owes_level_hello {
            peer.owes_level_hello = true;
            peer.level_hello_due = now + self.config.level_hello_every;
        }
    }

    /// Once nothing is in flight with a peer after a session, tells it where things stand (05 §6.3
    /// step 3); and now and then before, since some of the collections may be level long before
    /// others are.
    pub(crate) fn say_if_level(&mut self, id: PeerId, now: Millis) {
        let taking_in = self.intake.takes_of(id) > 0;
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.owes_level_hello) else {
            return;
        };
        let is_over = !taking_in && peer.is_quiet();
        let is_due = peer.level_hello_due <= now && peer.unsent <= self.config.offer_bytes;
        if !is_over && !is_due {
            return;
        }
        peer.owes_level_hello = !is_over;
        peer.level_hello_due = now + self.config.level_hello_every;
        self.say_hello(id, true, now);
    }

    /// Gives up sessions and wants that heard nothing for a while (05 §6.3). What
    /// this host holds up is not the peer's silence: while messages of its wait here, or
    /// are being taken in, the answer may be among them (04 §7.2).
    pub(crate) fn give_up_silent(&mut self, id: PeerId, now: Millis) {
        let Some(before) = now.checked_sub(self.config.silence) else {
            return;
        };
        let takes_in = self.intake.takes_of(id) > 0;
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if !peer.inbox.is_empty() || takes_in {
            peer.wants.restart_timeouts(now);
            for session in &mut peer.sessions {
                session.heard = now;
            }
            return;
        }
        peer.wants.expire(before);
        let (kept, silent): (Vec<Session>, Vec<Session>) = peer
            .sessions
            .drain(..)
            .partition(|session| session.is_waiting() || session.heard > before);
        peer.sessions = kept;
        for session in silent {
            self.end_session(id, session, now);
        }
        self.to_pump.insert(id);
    }
}
