//! Negentropy reconciliation sessions and the `want` requests that follow them (05 §6.3, §6.4).

use minca_record::did::Did;
use minca_sync::message::{
    MAX_IDS, Reconcile, ReconcileReply, Reconciled, RequestId, write_not_held, write_reconcile,
    write_reconciled, write_unreadable, write_versions, write_want,
};
use minca_sync::negentropy::{
    FrameLimit, IdDiff, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;

use super::peer::{PendingWant, Session};
use super::{Event, SyncMachine, batches};
use crate::storage::local_store::LocalStore;

/// Maximum concurrent sessions per peer.
const MAX_SESSIONS: usize = 64;

/// Maximum unanswered `want`s per peer. Each covers one collection.
const MAX_WANTS: usize = 64;

/// No new `want` is sent while this many ids are in flight.
const MAX_WANTED_IDS: usize = 4 * MAX_IDS;

/// A session is aborted after this many rounds. Each round splits its ranges 16 ways or lists 900
/// ids.
const MAX_ROUNDS: u32 = 10_000;

/// Timeout for a response to a session round or a `want`.
const RESPONSE_TIMEOUT_MS: u64 = 30_000;

impl SyncMachine {
    /// Starts queued sessions up to the concurrency limit. `sys.*` collections go first because the
    /// others depend on them.
    pub(super) fn start_sessions(&mut self, peer_did: Did, store: &mut LocalStore) {
        while let Some(peer) = self.peers.get_mut(&peer_did) {
            if peer.sessions.len() >= MAX_SESSIONS {
                return;
            }
            let Some(collection) = peer.next_collection(self.now) else {
                return;
            };
            let items = store.items(&collection);
            // All items are in memory, so this never needs to load any.
            let Ok(message) = initiate(&*items) else {
                continue;
            };
            self.last_request_id += 1;
            let id = RequestId::from(self.last_request_id);
            peer.in_progress.insert(collection.clone());
            let mut payload = Vec::new();
            write_reconcile(&mut payload, id, &collection, Depth::Full, &message);
            let session = Session {
                collection,
                items,
                rounds: 1,
                have: Default::default(),
                need: Default::default(),
                last_response_at: self.now,
            };
            peer.sessions.insert(id, session);
            self.send(peer_did, payload);
        }
    }

    /// Handles the peer's response to a reconciliation round.
    pub(super) fn on_reconciled(
        &mut self,
        from: Did,
        response: Reconciled,
        store: &mut LocalStore,
    ) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&from) else {
            return;
        };
        let Some(mut session) = peer.sessions.remove(&response.id) else {
            return;
        };
        session.last_response_at = now;
        let message = match response.reply {
            ReconcileReply::NotHeld => return self.end_session(from, session, store),
            ReconcileReply::Message(message) => message,
            ReconcileReply::Unreadable => return self.fail_session(from, session, store),
        };
        let Some((found, next)) = run_initiator(message, &session.items) else {
            return self.fail_session(from, session, store);
        };
        session.have.add_all(found.have);
        session.need.add_all(found.need);
        let Some(next) = next else {
            return self.end_session(from, session, store);
        };
        session.rounds += 1;
        if session.rounds > MAX_ROUNDS {
            return self.fail_session(from, session, store);
        }
        let mut payload = Vec::new();
        write_reconcile(
            &mut payload,
            response.id,
            &session.collection,
            Depth::Full,
            &next,
        );
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.sessions.insert(response.id, session);
        }
        self.send(from, payload);
    }

    /// Responds to a round of a session that the peer initiated. Every round gets a response.
    pub(super) fn on_reconcile(&mut self, from: Did, round: Reconcile, store: &mut LocalStore) {
        let mut payload = Vec::new();
        let collection = round
            .collection
            .filter(|collection| self.holds.includes(collection));
        match (collection, round.message) {
            (None, _) => write_not_held(&mut payload, round.id),
            (Some(_), None) => write_unreadable(&mut payload, round.id),
            (Some(collection), Some(message)) => {
                match run_responder(message, &store.items(&collection)) {
                    Some(response) => write_reconciled(&mut payload, round.id, &response),
                    None => write_unreadable(&mut payload, round.id),
                }
            }
        }
        self.send(from, payload);
    }

    fn fail_session(&mut self, peer_did: Did, session: Session, store: &mut LocalStore) {
        let collection = session.collection.clone();
        self.emit(Event::Aborted {
            peer: peer_did,
            collection,
        });
        self.end_session(peer_did, session, store);
    }

    /// Sends and requests the differences found, newest first, even if the session failed.
    fn end_session(&mut self, peer_did: Did, session: Session, store: &mut LocalStore) {
        let Some(peer) = self.peers.get_mut(&peer_did) else {
            return;
        };
        let have: Vec<_> = session
            .have
            .order
            .iter()
            .filter_map(|id| store.get(id).cloned())
            .collect();
        if !have.is_empty() {
            peer.last_transfer_at = self.now;
        }
        let mut payloads = Vec::new();
        for (ids, batch) in batches::split_newest_first(&have, self.max_batch_bytes) {
            for id in ids {
                peer.unacknowledged.insert(id, session.collection.clone());
            }
            let mut payload = Vec::new();
            write_versions(&mut payload, None, batch.iter().map(Vec::as_slice));
            payloads.push(payload);
        }
        let need = session.need.order.iter().rev().copied();
        let need: Vec<_> = need
            .filter(|id| !store.contains(id) && !self.pending.contains(id) && !peer.was_refused(id))
            .collect();
        peer.queue_wants(&session.collection, need);
        for payload in payloads {
            self.send(peer_did, payload);
        }
        self.send_wants(peer_did);
        self.finish_collections(peer_did, store);
        self.start_sessions(peer_did, store);
    }

    /// Sends queued `want`s up to the in-flight limits.
    pub(super) fn send_wants(&mut self, peer_did: Did) {
        while let Some(peer) = self.peers.get_mut(&peer_did) {
            if peer.wants.len() >= MAX_WANTS || peer.ids_in_flight() >= MAX_WANTED_IDS {
                return;
            }
            let Some((collection, ids)) = peer.next_want(MAX_IDS) else {
                return;
            };
            self.last_request_id += 1;
            let id = RequestId::from(self.last_request_id);
            let mut payload = Vec::new();
            write_want(&mut payload, id, &ids);
            peer.wants.insert(
                id,
                PendingWant {
                    collection,
                    ids,
                    sent_at: self.now,
                },
            );
            self.send(peer_did, payload);
        }
    }

    /// Marks collections as level once their session and requests have finished. After the last
    /// one, sends a single hello that needs no reply.
    pub(super) fn finish_collections(&mut self, peer_did: Did, store: &mut LocalStore) {
        let Some(peer) = self.peers.get_mut(&peer_did) else {
            return;
        };
        let done: Vec<Box<str>> = peer
            .in_progress
            .iter()
            .filter(|collection| peer.is_done_with(collection))
            .cloned()
            .collect();
        for collection in &done {
            peer.in_progress.remove(collection);
            peer.differing.remove(collection);
        }
        let is_last =
            !done.is_empty() && peer.in_progress.is_empty() && peer.session_queue.is_empty();
        for collection in done {
            self.emit(Event::Level {
                peer: peer_did,
                collection,
            });
        }
        if is_last {
            self.queue_hello(peer_did, store, true);
        }
    }

    /// Aborts sessions, `want`s and downloads that have timed out.
    pub(super) fn expire_requests(&mut self, peer_did: Did, store: &mut LocalStore) {
        let now = self.now;
        let Some(peer) = self.peers.get_mut(&peer_did) else {
            return;
        };
        let is_expired = |since: u64| now.saturating_sub(since) >= RESPONSE_TIMEOUT_MS;
        let sessions: Vec<RequestId> = peer
            .sessions
            .iter()
            .filter(|(_, session)| is_expired(session.last_response_at))
            .map(|(id, _)| *id)
            .collect();
        let wants: Vec<RequestId> = peer
            .wants
            .iter()
            .filter(|(_, want)| is_expired(want.sent_at))
            .map(|(id, _)| *id)
            .collect();
        let expired_sessions: Vec<Session> = sessions
            .iter()
            .filter_map(|id| peer.sessions.remove(id))
            .collect();
        let mut aborted = Vec::new();
        for want in wants.iter().filter_map(|id| peer.wants.remove(id)) {
            for id in &want.ids {
                peer.wanted_ids.remove(id);
            }
            aborted.push(want.collection);
        }
        for collection in aborted {
            self.emit(Event::Aborted {
                peer: peer_did,
                collection,
            });
        }
        for session in expired_sessions {
            self.fail_session(peer_did, session, store);
        }
        self.expire_downloads(peer_did, is_expired);
        self.send_wants(peer_did);
        self.finish_collections(peer_did, store);
        self.start_sessions(peer_did, store);
    }
}

/// Runs one round as the initiator. Returns the differences and the next message, or `None` if the
/// response is malformed.
fn run_initiator(message: Vec<u8>, items: &SortedItems) -> Option<(IdDiff, Option<Vec<u8>>)> {
    let mut round = Initiator::new(message, FrameLimit::SYNC).ok()?;
    let mut total = IdDiff::default();
    loop {
        let (found, next) = match round.step(items) {
            // An in-memory set never needs to load items.
            InitiatorStep::NeedsItems(_) => return None,
            InitiatorStep::Found(found) => (found, None),
            InitiatorStep::Done { diff: found, next } => (found, Some(next)),
        };
        total.have.extend(found.have);
        total.need.extend(found.need);
        if let Some(next) = next {
            return Some((total, next));
        }
    }
}

/// Runs one round as the responder. Returns `None` if the message is malformed.
fn run_responder(message: Vec<u8>, items: &SortedItems) -> Option<Vec<u8>> {
    match Responder::new(message, FrameLimit::SYNC).ok()?.step(items) {
        ResponderStep::NeedsItems(_) => None,
        ResponderStep::Done(response) => Some(response),
    }
}
