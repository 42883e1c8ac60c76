//! Responding to `reconcile` and `want` (05 §6.4).
//!
//! The peer's next message waits for the response, except for the `want`s of a slowed peer.
//! `confirmation` and `gaps` describe the requests that are left open on purpose.

use std::collections::VecDeque;

use minca_sync::message::{
    Reconcile, RequestId, Want, write_not_held, write_reconciled, write_unreadable, write_versions,
};
use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep};
use minca_sync::shallow::Depth;

use super::first_downloads::Round;
use super::history_offers::is_history;
use super::item_cache::SetKey;
use super::{ItemSets, MessageSizes, PeerSync, versions_message};
use crate::connection::PeerIo;
use crate::event::Millis;
use crate::ingest::Ingest;
use crate::reads::{Lookup, StoreReads};
use rows::StoredVersion;

/// The `want`s of a slowed peer that may wait. The reference client has no more in flight.
const MAX_SLOWED_WANTS: usize = 64;

/// The age at which a client is about to give up on a request. It does so after 30 s.
const REQUEST_LIFETIME: Millis = 25_000;

/// The `want`s of a slowed peer, which are answered one at a time.
#[derive(Debug, Default)]
pub(super) struct SlowedWants {
    /// With their times of arrival.
    queue: VecDeque<(Want, Millis)>,
    /// When the one that is being read arrived.
    reading_since: Option<Millis>,
}

impl SlowedWants {
    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        self.queue
            .iter()
            .map(|(want, _)| size_of_val(&*want.ids))
            .sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.reading_since.is_none()
    }

    fn drop_expired(&mut self, now: Millis) {
        self.queue.retain(|(_, at)| now < at + REQUEST_LIFETIME);
    }

    /// Starts the next read, unless one is in flight or the socket is behind.
    pub(super) fn poll(
        &mut self,
        is_backlogged: bool,
        io: &mut PeerIo<'_>,
        reads: &mut StoreReads,
    ) {
        self.drop_expired(io.now());
        if self.reading_since.is_none()
            && !is_backlogged
            && let Some((want, arrived_at)) = self.queue.pop_front()
        {
            self.reading_since = Some(arrived_at);
            reads.start(Lookup::Want(io.id(), want), io.principal(), io.out());
        }
    }
}

/// The response that the peer is waiting for.
#[derive(Debug)]
pub(super) enum Response {
    None,
    /// The versions for a `want` are being read.
    Versions,
    /// A `reconcile` is blocked on items.
    Reconcile(Box<PendingReconcile>),
}

#[derive(Debug)]
pub(super) struct PendingReconcile {
    id: RequestId,
    key: SetKey,
    responder: Responder,
    round: Round,
    /// Length of the request in bytes.
    bytes: usize,
}

impl Response {
    /// Approximate heap memory in bytes.
    pub(super) fn memory(&self) -> usize {
        match self {
            Response::Reconcile(pending) => pending.key.0.len() + pending.responder.memory_usage(),
            Response::None | Response::Versions => 0,
        }
    }
}

impl PeerSync {
    /// Whether a response is pending, for which the peer's next message must wait.
    pub(crate) fn is_responding(&self) -> bool {
        !matches!(self.response, Response::None)
    }

    /// Starts the store read for a `want`.
    pub(crate) fn on_want(&mut self, want: Want, io: &mut PeerIo<'_>, reads: &mut StoreReads) {
        if want.ids.is_empty() {
            return io.send(|buffer| write_versions(buffer, Some(want.id), []));
        }
        io.wake();
        self.first_downloads.note_activity(io.now());
        let slowed = &mut self.slowed_wants;
        if io.is_slowed() || !slowed.is_empty() {
            slowed.drop_expired(io.now());
            if slowed.queue.len() < MAX_SLOWED_WANTS {
                slowed.queue.push_back((want, io.now()));
            }
            return;
        }
        self.response = Response::Versions;
        reads.start(Lookup::Want(io.id(), want), io.principal(), io.out());
    }

    /// Sends the result of a [`Lookup::Want`].
    pub(crate) fn on_want_read(
        &mut self,
        want: &Want,
        versions: &[StoredVersion],
        io: &mut PeerIo<'_>,
        ingest: &Ingest,
    ) {
        let arrived_at = self.slowed_wants.reading_since.take();
        if arrived_at.is_none() {
            self.response = Response::None;
        }
        // A client accepts unsolicited versions, but need not accept the answer to an expired
        // request.
        let is_expired = arrived_at.is_some_and(|at| at + REQUEST_LIFETIME <= io.now());
        let is_open = is_expired
            || self.leave_gap_open(want, versions.len(), io, ingest)
            || self.withhold_id(want, versions, io, ingest);

        let selected = self.select_versions(versions, io.now());
        if let Some(first) = versions.first() {
            // The peer requests the rest of a partial answer only if the answer names its request.
            let abandoned = if is_open {
                want.ids.len().saturating_sub(versions.len())
            } else {
                0
            };
            self.first_downloads.on_sent(&first.collection, abandoned);
        }
        // A `want` of Holdfast's client may cover several collections.
        for same in selected.chunk_by(|a, b| a.collection == b.collection) {
            self.first_downloads
                .on_sent(&same[0].collection, same.len());
        }

        if is_open {
            versions_message::send_unsolicited(&selected, io);
        } else {
            // Holdfast's client would request again what the answer's last message lacks.
            let may_split = !self.interests().checks_files;
            versions_message::send_answer(want, versions, selected, may_split, io);
        }
        self.first_downloads.note_activity(io.now());
        io.wake();
    }

    /// Leaves a `want` open if it is for a gap, and returns whether it did. `found` is the number
    /// of its versions that are stored.
    fn leave_gap_open(
        &mut self,
        want: &Want,
        found: usize,
        io: &mut PeerIo<'_>,
        ingest: &Ingest,
    ) -> bool {
        // Holdfast's client needs every answer, and never loops.
        if !self.infers_confirmations() {
            return false;
        }

        let is_partial_peer = self.hellos.is_partial_peer();
        // Even the first answer could cross a write that the host then discards.
        let could_confirm = found == 0 && is_partial_peer && ingest.filter().expects_discards();
        // A stored version is a gap too if the client refuses it.
        let may_loop = found == 0 || is_partial_peer;
        let is_gap = could_confirm || (may_loop && self.gaps.is_looping(want, found));

        if is_gap {
            io.out().record_limit("line_gap");
            if let Some(replaced) = self.gaps.leave_open(want) {
                io.send(|buffer| write_versions(buffer, Some(replaced), []));
            }
        }
        is_gap
    }

    /// Leaves a `want` open if completing it could confirm an unstored write, and returns whether
    /// it did. `versions` are those found for it.
    fn withhold_id(
        &mut self,
        want: &Want,
        versions: &[StoredVersion],
        io: &mut PeerIo<'_>,
        ingest: &Ingest,
    ) -> bool {
        // The peer asks for the rest of a partial answer, so this request is not its last. Older
        // clients do not ask, and need not where the host's own sessions send the rest.
        let is_partial = versions
            .last()
            .is_some_and(|last| want.ids.last() != Some(&last.id));
        if is_partial && !ingest.filter().expects_discards() {
            return false;
        }

        let collection = versions.first().map(|version| version.collection.as_str());
        let withholds = self.could_confirm(collection, ingest);
        if withholds {
            self.withheld.insert(want.id, collection, io);
        }
        withholds
    }

    /// Responds to a `reconcile` as soon as the items it needs are loaded. If the host must control
    /// the transfer, it leaves the request open and reconciles in the other direction instead.
    pub(crate) fn on_reconcile(
        &mut self,
        reconcile: Reconcile,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
        sizes: &mut MessageSizes,
    ) {
        self.hellos.has_shallow_request |= reconcile.depth == Depth::Shallow;
        let id = reconcile.id;
        let filter = ingest.filter();
        let collection = reconcile.collection.unwrap_or_default().into_string();
        if !filter.holds().includes(&collection) {
            return io.send(|buffer| write_not_held(buffer, id));
        }

        let message = reconcile.message.unwrap_or_default();
        let bytes = message.len();
        // The request follows an outdated hello. The host's own sessions cover every difference.
        if self.hellos.is_silent() {
            return io.charge(self.config.costs.round(bytes));
        }

        let round = self.first_downloads.classify(id, &collection, &message);
        let Ok(responder) = Responder::new(message, FrameLimit::SYNC) else {
            io.charge(self.config.costs.round(bytes));
            io.out().record_limit("reconcile_malformed");
            return io.send(|buffer| write_unreadable(buffer, id));
        };

        let needs_control = sizes.sent_oversized(&io.did()) || filter.may_discard(&collection);
        let reverses = match round {
            _ if self.awaits_history(&collection) => true,
            // The answer to the last `want` could cross a write that the host then discards.
            Round::FirstDownload if self.infers_confirmations() => filter.may_discard(&collection),
            Round::FirstDownload => self.discards.affects(&collection),
            Round::Repeat => true,
            // A partial copy reconciles again while it downloads, and would request every answer's
            // ids.
            Round::Other if self.hellos.is_partial_peer() && self.infers_confirmations() => true,
            // An answer would make the peer upload everything that is not restored yet.
            Round::Other => needs_control || ingest.restore_wait().may_supply(&collection),
        };

        // The open `want`s of a peer may leave it no slot for a download.
        if reverses || self.has_gap() || self.withheld.fills_slots() {
            io.charge(self.config.costs.round(bytes));
            if !self.first_downloads.postpone(id, &collection) {
                self.reverse_session(id, &collection, sets);
            }
            if round == Round::FirstDownload {
                self.sessions.allow_download(&collection);
            }
            return;
        }

        if round == Round::Other {
            self.first_downloads.forget(&collection);
        }
        self.response = Response::Reconcile(Box::new(PendingReconcile {
            id,
            key: (collection.clone(), reconcile.depth),
            responder,
            round,
            bytes,
        }));
        io.wake();
        self.resume_response(&collection, io, sets, ingest);
    }

    /// Whether the peer is an app whose own requests for `collection` could get it access changes in
    /// the wrong order, or records before them.
    fn awaits_history(&self, collection: &str) -> bool {
        !self.interests().checks_files
            && (is_history(collection)
                || self.sessions.includes_history()
                || self.offers.has_history())
    }

    /// If the response to a `reconcile` waits for a read, adds the collections of the peer's `next`
    /// requests to that read.
    pub(crate) fn read_ahead<'a>(
        &self,
        next: impl Iterator<Item = &'a Reconcile>,
        io: &PeerIo<'_>,
        sets: &mut ItemSets,
    ) {
        if !self.is_responding() {
            return;
        }
        for request in next {
            if let Some(name) = &request.collection {
                sets.prefetch(&(name.to_string(), request.depth), io.id(), io.now());
            }
        }
    }

    /// Leaves the peer's `reconcile` open, and queues a session in the other direction.
    pub(super) fn reverse_session(
        &mut self,
        request: RequestId,
        collection: &str,
        sets: &ItemSets,
    ) {
        self.first_downloads.forget(collection);
        if self.reversals.insert(request, collection) && !self.sessions.is_active(collection) {
            self.sessions.enqueue(collection.to_owned(), sets);
        }
    }

    /// Ends the first downloads once the peer has stopped requesting versions. The timeout restarts
    /// while the peer may be waiting for the host.
    pub(super) fn expire_first_downloads(&mut self, has_input: bool, io: &mut PeerIo<'_>) {
        if self
            .first_downloads
            .idle_at()
            .is_none_or(|at| at > io.now())
        {
            return;
        }
        if has_input || self.is_responding() || !self.slowed_wants.is_empty() || !self.is_quiet() {
            self.first_downloads.note_activity(io.now());
        } else {
            self.first_downloads.on_idle();
            io.wake();
        }
    }

    /// Advances the pending `reconcile`, if it is for `collection`.
    pub(super) fn resume_response(
        &mut self,
        collection: &str,
        io: &mut PeerIo<'_>,
        sets: &mut ItemSets,
        ingest: &Ingest,
    ) {
        let could_confirm = self.could_confirm(Some(collection), ingest);
        let pending = match &mut self.response {
            Response::Reconcile(pending) if pending.key.0 == collection => pending,
            _ => return,
        };
        // The answers of a first download are followed by `want`s, so they complete nothing.
        if could_confirm && pending.round != Round::FirstDownload {
            let request = pending.id;
            io.charge(self.config.costs.round(pending.bytes));
            self.response = Response::None;
            return self.reverse_session(request, collection, sets);
        }

        let items = sets.get(&pending.key, io.now());
        match items.map(|items| pending.responder.step(items)) {
            None => sets.wait(&pending.key, io.id(), &[]),
            Some(ResponderStep::NeedsItems(ranges)) => sets.wait(&pending.key, io.id(), &ranges),
            Some(ResponderStep::Done(message)) => {
                io.charge(self.config.costs.round(pending.bytes + message.len()));
                io.send(|buffer| write_reconciled(buffer, pending.id, &message));
                if pending.round == Round::FirstDownload {
                    // A device with a thousand collections reconciles in either role.
                    let is_offered = io.host_initiates() || self.offers.ids().includes(collection);
                    self.first_downloads.on_answer(
                        pending.id,
                        collection,
                        &message,
                        is_offered,
                        io.now(),
                    );
                }
                self.response = Response::None;
            }
        }
    }
}
