//! Negentropy reconciliation sessions with one peer, as initiator and as responder (05 §6.3).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use hashlink::LinkedHashSet;
use minca_record::content_id::ContentId;
use minca_sync::item::Item;
use minca_sync::message::{
    Reconcile, ReconcileReply, Reconciled, RequestId, is_system, write_not_held, write_reconcile,
    write_reconciled, write_unreadable,
};
use minca_sync::negentropy::{
    FrameLimit, IdDiff, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems, initiate,
};
use minca_sync::shallow::Depth;

use crate::replica::protocol::context::Context;
use crate::storage::local_store::LocalStore;

/// Maximum concurrent sessions per peer.
const MAX_SESSIONS: usize = 64;

/// See [`Sessions::expects_results`].
const SESSIONS_TO_GATHER: usize = 8;

/// A session is aborted after this many rounds. Each round splits its ranges 16 ways or lists 900
/// ids.
const MAX_ROUNDS: u32 = 10_000;

/// A session is aborted once the running sessions have found this many missing versions, which the
/// peer can invent. The session's result is still requested, and a later session finds the rest.
const MAX_NEEDED_IDS: usize = 400_000;

/// No session starts while the names of the running sessions' collections have this many bytes.
const MAX_NAME_BYTES: usize = 1 << 20;

/// A host may leave a session open, reconcile in the other direction, and then answer "not held".
/// It also gives that answer when its own requests time out after 30 s, so a later one proves
/// nothing.
const CONCLUSIVE_NOT_HELD_MS: u64 = 25_000;

/// The differences that a session has found, oldest first.
#[derive(Debug, Default)]
pub(super) struct SessionResult {
    pub(super) collection: Box<str>,
    /// Versions that the peer lacks.
    pub(super) have: LinkedHashSet<ContentId>,
    /// Versions that this device lacks.
    pub(super) need: LinkedHashSet<ContentId>,
    /// This device's items, if the whole collection was compared. The peer has all but those in
    /// `have`.
    compared: Option<Arc<SortedItems>>,
    /// Whether the session failed or timed out, so that the differences may be incomplete.
    pub(super) is_aborted: bool,
}

impl SessionResult {
    /// Returns those of `ids` that the session found at the peer.
    pub(super) fn shared_among(
        &self,
        mut ids: Vec<ContentId>,
        store: &LocalStore,
    ) -> Vec<ContentId> {
        let Some(compared) = &self.compared else {
            return Vec::new();
        };
        let was_compared = |(timestamp, id)| {
            compared
                .as_slice()
                .binary_search(&Item { timestamp, id })
                .is_ok()
        };
        ids.retain(|id| {
            !self.have.contains(id)
                && store
                    .get(id)
                    .is_some_and(|version| was_compared(version.item()))
        });
        ids
    }
}

/// A session that this device initiated.
#[derive(Debug)]
struct Session {
    found: SessionResult,
    /// A snapshot of the collection from the start of the session.
    items: Arc<SortedItems>,
    rounds: u32,
    last_response_at: u64,
    /// The count of what had been sent to the peer when the session started.
    sent_before: u64,
}

impl Session {
    /// Whether a "not held" ends the session without a difference. The clock stands still during a
    /// suspend, so versions that may still be in transit also make that answer inconclusive.
    /// So does an unconfirmed write, because the answer confirms nothing.
    fn is_not_held_conclusive(&self, store: &LocalStore, cx: &Context) -> bool {
        let is_timely = cx.now < self.last_response_at + CONCLUSIVE_NOT_HELD_MS;
        let has_sent = cx.progress.counts().sent > self.sent_before;
        let may_be_in_transit = has_sent && cx.progress.awaits_acknowledgement();
        let unconfirmed = store
            .confirmations()
            .versions_not_at(&cx.peer, &self.found.collection);
        is_timely && !may_be_in_transit && unconfirmed.is_empty()
    }

    fn abort(mut self) -> SessionResult {
        self.found.is_aborted = true;
        self.found
    }
}

/// The sessions that this device initiates with one peer, queued or running.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    running: HashMap<RequestId, Session>,
    queue: VecDeque<Box<str>>,
}

impl Sessions {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.queue.is_empty()
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn is_running(&self, collection: &str) -> bool {
        self.running
            .values()
            .any(|session| *session.found.collection == *collection)
    }

    /// Returns whether many sessions are in their first round, and so are likely to end within one
    /// round trip.
    pub(super) fn expects_results(&self) -> bool {
        self.total(|session| usize::from(session.rounds == 1)) >= SESSIONS_TO_GATHER
    }

    /// Adds up a measure of the running sessions.
    fn total(&self, measure: impl Fn(&Session) -> usize) -> usize {
        self.running.values().map(measure).sum()
    }

    /// Replaces the collections that are waiting for a session.
    pub(super) fn set_queue(&mut self, collections: impl IntoIterator<Item = Box<str>>) {
        let (mut queue, mut others): (VecDeque<_>, _) =
            collections.into_iter().partition(|name| is_system(name));
        queue.append(&mut others);
        self.queue = queue;
    }

    /// Starts queued sessions up to the concurrency limit and returns their collections.
    /// `is_ingesting_system` returns whether the peer is still ingesting `sys.*` versions.
    pub(super) fn start(
        &mut self,
        is_ingesting_system: impl Fn() -> bool,
        store: &mut LocalStore,
        cx: &mut Context,
    ) -> Vec<Box<str>> {
        let mut started = Vec::new();
        // The host serves the requests that arrive together with one read.
        if self.running.len() > MAX_SESSIONS / 2 && self.expects_results() {
            return started;
        }
        while self.running.len() < MAX_SESSIONS
            && self.total(|session| session.found.collection.len()) < MAX_NAME_BYTES
            && let Some(collection) = self.dequeue(&is_ingesting_system)
        {
            let items = store.items(&collection);
            // All items are in memory, so this never needs to load any.
            let Ok(message) = initiate(&*items) else {
                continue;
            };

            let id =
                cx.request(|out, id| write_reconcile(out, id, &collection, Depth::Full, &message));
            started.push(collection.clone());
            let session = Session {
                found: SessionResult {
                    collection,
                    ..SessionResult::default()
                },
                items,
                rounds: 1,
                last_response_at: cx.now,
                sent_before: cx.progress.counts().sent,
            };
            self.running.insert(id, session);
        }
        started
    }

    /// Dequeues the next collection to reconcile, `sys.*` first.
    ///
    /// Other collections wait until the `sys.*` sessions have finished and the peer has ingested
    /// their versions. Otherwise their versions could overflow the peer's pending buffer.
    fn dequeue(&mut self, is_ingesting_system: impl Fn() -> bool) -> Option<Box<str>> {
        if let Some(name) = self.queue.pop_front_if(|name| is_system(name)) {
            return Some(name);
        }
        if self.queue.is_empty()
            || self
                .running
                .values()
                .any(|session| is_system(&session.found.collection))
            || is_ingesting_system()
        {
            return None;
        }
        self.queue.pop_front()
    }

    /// Handles the peer's response to a round. Sends the next round, or returns the result if the
    /// session has ended.
    pub(super) fn on_response(
        &mut self,
        response: Reconciled,
        store: &LocalStore,
        cx: &mut Context,
    ) -> Option<SessionResult> {
        let id = response.id;
        let mut session = self.running.remove(&id)?;

        let round = match response.reply {
            ReconcileReply::NotHeld if session.is_not_held_conclusive(store, cx) => {
                return Some(session.found);
            }
            ReconcileReply::NotHeld | ReconcileReply::Unreadable => None,
            ReconcileReply::Message(message) => {
                let round = run_initiator(message.clone(), &session.items);
                let next = round.as_ref().and_then(|(_, next)| next.as_deref());
                if cx.progress.note_round(&message, next.unwrap_or_default()) {
                    cx.progress.note_answer(cx.now);
                }
                round
            }
        };

        let Some((found, next)) = round else {
            return Some(session.abort());
        };
        add_new(&mut session.found.have, found.have);
        add_new(&mut session.found.need, found.need);

        let Some(next) = next else {
            session.found.compared = Some(session.items);
            return Some(session.found);
        };

        session.rounds += 1;
        let needed = session.found.need.len() + self.total(|other| other.found.need.len());
        if session.rounds > MAX_ROUNDS || needed > MAX_NEEDED_IDS {
            return Some(session.abort());
        }

        session.last_response_at = cx.now;
        cx.send(|out| write_reconcile(out, id, &session.found.collection, Depth::Full, &next));
        self.running.insert(id, session);
        None
    }

    /// Aborts the sessions that have timed out and returns their partial results.
    pub(super) fn expire(&mut self, cx: &Context) -> Vec<SessionResult> {
        self.running
            .extract_if(|_, session| cx.is_expired(session.last_response_at))
            .map(|(_, session)| session.abort())
            .collect()
    }
}

/// Appends the digests that `ids` lacks. The others keep their places.
fn add_new(ids: &mut LinkedHashSet<ContentId>, digests: Vec<[u8; 32]>) {
    for digest in digests {
        ids.replace(ContentId::from_digest(digest));
    }
}

/// Responds to a round of a session that the peer initiated. Every round gets a response.
pub(in crate::replica::protocol) fn respond_to_round(
    round: Reconcile,
    store: &mut LocalStore,
    cx: &mut Context,
) {
    let id = round.id;
    let Some(collection) = round.collection.filter(|name| cx.holds.includes(name)) else {
        return cx.send(|out| write_not_held(out, id));
    };
    let respond = |message: &Vec<u8>| run_responder(message.clone(), &store.items(&collection));
    let response = round.message.as_ref().and_then(respond);
    match round.message.zip(response) {
        Some((message, response)) => {
            cx.progress.note_round(&message, &response);
            cx.send(|out| write_reconciled(out, id, &response));
        }
        None => cx.send(|out| write_unreadable(out, id)),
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
