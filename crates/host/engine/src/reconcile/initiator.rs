//! Reconciling as the initiator (05 §6.3): starts sessions, and turns their results into wants and
//! offers.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use minca_record::requirement::ACCESS_COLLECTIONS;
use minca_sync::message::{Hello, ReconcileReply, Reconciled, is_system, write_reconcile};
use minca_sync::negentropy::{FrameLimit, Initiator};
use minca_sync::shallow::Depth;

use super::history_offers::is_history;
use super::priority::Priority;
use super::session::{Session, Step};
use super::{ItemSets, PeerSync};
use crate::connection::{PeerIo, RESPONSE_TIMEOUT};
use crate::event::Millis;
use crate::ingest::Ingest;
use crate::memory;

/// Maximum collections reconciled concurrently with one peer, as initiator.
const SESSIONS_PER_PEER: usize = 64;

/// While this many sessions are in their first round, a message of ids or versions waits until it
/// is full. Each small collection would otherwise cost a message, and a read or a commit.
const SESSIONS_TO_GATHER: usize = 8;

/// The active sessions with one peer, and the collections waiting for a session.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    active: Vec<Session>,
    /// In starting order.
    queued: BTreeSet<(Priority, Arc<str>)>,
    /// The collections in `queued`.
    queued_names: HashSet<Arc<str>>,
    /// The memory of the queue, in bytes.
    name_bytes: usize,
    /// During a restore, the queued collections of which the peer has nothing to upload.
    download_only: BTreeSet<Arc<str>>,
}

impl Sessions {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.queued.is_empty()
    }

    pub(super) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// Whether a session for an access collection is active.
    pub(super) fn is_comparing_history(&self) -> bool {
        self.active
            .iter()
            .any(|session| is_history(session.collection()))
    }

    /// Whether a session for an access collection is active or queued.
    pub(super) fn includes_history(&self) -> bool {
        ACCESS_COLLECTIONS.iter().any(|name| self.includes(name))
    }

    /// Whether many sessions are likely to end within one round trip.
    pub(super) fn expects_results(&self) -> bool {
        let starting = self
            .active
            .iter()
            .filter(|session| session.is_in_first_round());
        starting.count() >= SESSIONS_TO_GATHER
    }

    pub(super) fn is_active(&self, collection: &str) -> bool {
        self.active
            .iter()
            .any(|session| session.collection() == collection)
    }

    /// Whether a session for the collection is active or queued.
    pub(super) fn includes(&self, collection: &str) -> bool {
        self.queued_names.contains(collection) || self.is_active(collection)
    }

    pub(super) fn enqueue(&mut self, collection: String, sets: &ItemSets) {
        let name = Arc::<str>::from(collection);
        if self.queued_names.insert(Arc::clone(&name)) {
            self.name_bytes += memory::QUEUED_NAME + name.len();
            self.queued.insert((sets.priority(&name), name));
        }
    }

    pub(super) fn replace_queue(&mut self, collections: Vec<String>, sets: &ItemSets) {
        self.queued = BTreeSet::new();
        self.queued_names = HashSet::new();
        self.download_only = BTreeSet::new();
        self.name_bytes = 0;
        for collection in collections {
            self.enqueue(collection, sets);
        }
    }

    fn dequeue(&mut self, entry: &(Priority, Arc<str>)) {
        let (_, name) = entry;
        self.queued.remove(entry);
        self.queued_names.remove(name);
        self.download_only.remove(name);
        self.name_bytes -= memory::QUEUED_NAME + name.len();
        if self.queued.is_empty() {
            self.queued_names = HashSet::new();
        }
    }

    /// Lets the queued collections that the peer's `hello` omits start during a restore.
    pub(super) fn allow_downloads(&mut self, hello: &Hello) {
        let names = self.queued_names.iter();
        let omitted = names.filter(|name| !hello.sums.contains_key(&***name));
        self.download_only = omitted.cloned().collect();
    }

    /// Lets a queued collection of which the peer has nothing start during a restore.
    pub(super) fn allow_download(&mut self, collection: &str) {
        self.download_only
            .extend(self.queued_names.get(collection).cloned());
    }

    /// The start of each running reply timeout.
    pub(super) fn awaited_since(&self) -> impl Iterator<Item = Millis> {
        self.active.iter().filter_map(Session::awaited_since)
    }

    pub(super) fn tracked_ids(&self) -> usize {
        self.active.iter().map(Session::tracked_ids).sum()
    }

    pub(super) fn memory(&self) -> usize {
        self.name_bytes + self.active.iter().map(Session::memory).sum::<usize>()
    }

    fn take(&mut self, matches: impl Fn(&Session) -> bool) -> Option<Session> {
        let index = self.active.iter().position(matches)?;
        Some(self.active.swap_remove(index))
    }
}

impl PeerSync {
    /// Starts queued sessions, smallest collection first. A collection waits while its previous
    /// differences are in transit, because a new session would find them again. It also waits for
    /// the `sys.*` collections that it depends on, and for a restore.
    pub(super) fn start_sessions(
        &mut self,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let Sessions {
            active,
            queued,
            download_only,
            ..
        } = &self.sessions;
        let slots = SESSIONS_PER_PEER.saturating_sub(active.len());
        // Sessions that start together share a read.
        let is_busy = slots < SESSIONS_PER_PEER / 2 && self.sessions.expects_results();
        if queued.is_empty()
            || slots == 0
            || is_busy
            || self.tracked_ids() >= self.config.ids_per_peer
        {
            return;
        }
        let wanted = self.wants.ids();
        let offered = self.offers.ids();
        // Outbound `sys.*` versions are already stored here, so they block nothing.
        let is_system_pending = active.iter().any(|session| is_system(session.collection()))
            || queued
                .iter()
                .take_while(|(_, name)| is_system(name))
                .any(|(_, name)| !offered.includes(name))
            || wanted.collections().any(is_system);
        // The queue has the `sys.*` collections first.
        let unblocked = queued
            .iter()
            .take_while(|(_, name)| !is_system_pending || is_system(name));
        let startable = unblocked.filter(|(_, name)| {
            !wanted.includes(name)
                && !offered.includes(name)
                && (!ingest.restore_wait().postpones(name) || download_only.contains(name))
        });
        for entry in startable.take(slots).cloned().collect::<Vec<_>>() {
            self.sessions.dequeue(&entry);
            let key = (entry.1.to_string(), self.hellos.depth());
            let session = Session::new(io.out().next_request(), key);
            self.step_session(session, io, sets, ingest);
        }
    }

    /// Handles the peer's reply in a session.
    pub(crate) fn on_reconciled(
        &mut self,
        reconciled: Reconciled,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let Some(mut session) = self.sessions.take(|session| session.id() == reconciled.id) else {
            return;
        };
        if let ReconcileReply::Message(message) = reconciled.reply {
            io.charge(self.config.costs.round(message.len()));
            if let Ok(reply) = Initiator::new(message, FrameLimit::SYNC) {
                session.on_reply(reply);
                return self.step_session(session, io, sets, ingest);
            }
            io.out().record_limit("reconciled_malformed");
        }
        self.end_session(session, io, sets, ingest);
    }

    /// Continues the response and the session that were blocked on the items of `collection`.
    pub(crate) fn resume(
        &mut self,
        collection: &str,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        self.resume_response(collection, io, sets, ingest);
        let is_blocked = |session: &Session| {
            session.awaited_since().is_none() && session.collection() == collection
        };
        if let Some(session) = self.sessions.take(is_blocked) {
            self.step_session(session, io, sets, ingest);
        }
        io.wake();
    }

    /// Sends a session's next message as soon as the items it needs are loaded.
    fn step_session(
        &mut self,
        mut session: Session,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let max_ids = self.config.ids_per_peer.saturating_sub(self.tracked_ids());
        let max_rounds = self.config.rounds_per_session;
        let now = io.now();
        let step = match sets.get(session.key(), now) {
            Some(items) => session.step(items, max_ids, max_rounds, ingest.waiting(), now),
            None => Step::Needs(Vec::new()),
        };
        match step {
            Step::Needs(ranges) => sets.wait(session.key(), io.id(), &ranges),
            Step::Send(message) => {
                let id = session.id();
                let (collection, depth) = session.key();
                io.send(|buffer| write_reconcile(buffer, id, collection, *depth, &message));
            }
            Step::Done => return self.end_session(session, io, sets, ingest),
            Step::Overflow => {
                io.out().record_limit("session");
                let collection = session.collection().to_owned();
                self.end_session(session, io, sets, ingest);
                // The next session starts once these ids have arrived, or else after a hello.
                self.hello_by(now + RESPONSE_TIMEOUT);
                if self.wants.ids().includes(&collection) {
                    self.sessions.enqueue(collection, sets);
                }
                return;
            }
        }
        self.sessions.active.push(session);
    }

    /// Ends a session. Offers go out newest first. Requests go out oldest first, which usually is
    /// dependency order.
    fn end_session(&mut self, session: Session, io: &PeerIo<'_>, sets: &ItemSets, ingest: &Ingest) {
        self.wants.note_dependencies(session.stalled_versions());
        let waiting = session.waiting_versions().to_vec();
        let ((collection, depth), mut have, mut need) = session.into_differences();
        // The peer may have sent these on an earlier connection, and is not asked for them again.
        for id in waiting.iter().chain(&need) {
            if ingest.waiting().contains(id) || ingest.was_refused(io.did(), *id) {
                self.unstored.insert(*id, &collection);
            }
        }
        if !ingest.filter().holds().includes(&collection) {
            need.clear();
        }
        if ingest.filter().may_discard(&collection) {
            need.retain(|id| !self.discards.includes(id));
        }
        let priority = Priority::of(&collection, need.len() as u64);
        for id in need {
            // Versions that are waiting or about to be committed need no request.
            let placed = ingest.pipeline().placed(&id);
            let is_placed = placed.is_some_and(|placed| placed.whole || depth == Depth::Full);
            if !is_placed && !ingest.waiting().contains(&id) && !ingest.was_refused(io.did(), id) {
                self.wants.push(id, &collection, priority);
            }
        }
        // Holdfast's client takes in a history in any order, and accepts the keys of every version.
        if self.interests().checks_files {
            self.offers.add(have.into_iter().rev(), &collection);
        } else if is_history(&collection) {
            self.offers.add_history(have, &collection);
        } else {
            let access_changes = sets.collections().access_changes();
            let queued = self.offers.ids();
            self.refusals
                .delay_repeats(&collection, &mut have, queued, access_changes, io.now());
            self.offers.add(have.into_iter().rev(), &collection);
        }
        // After a reversed session, a hello with differing sums would make the peer start another
        // session, in an endless loop.
        if io.host_initiates() {
            self.hellos.schedule_level_hello(io.now());
        }
    }

    /// Times out sessions and wants (05 §6.3). Timeouts restart while the host has unhandled input
    /// from the peer, which may contain the reply (04 §7.2).
    pub(super) fn expire_requests(
        &mut self,
        has_input: bool,
        io: &mut PeerIo<'_>,
        sets: &ItemSets,
        ingest: &Ingest,
    ) {
        let now = io.now();
        let Some(cutoff) = now.checked_sub(RESPONSE_TIMEOUT) else {
            return;
        };
        if has_input || ingest.is_ingesting_from(io.id()) {
            self.wants.restart_timeouts(now);
            for session in &mut self.sessions.active {
                session.restart_timeout(now);
            }
            return;
        }
        self.wants.expire(cutoff, now);
        let is_expired =
            |session: &mut Session| session.awaited_since().is_some_and(|at| at <= cutoff);
        let expired: Vec<_> = self.sessions.active.extract_if(.., is_expired).collect();
        for session in expired {
            self.end_session(session, io, sets, ingest);
        }
        io.wake();
    }
}
