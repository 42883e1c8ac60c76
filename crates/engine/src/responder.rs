//! Responding to `reconcile` and `want` (05 §6.4).
//!
//! The peer's next message waits for the response. `confirmation` describes the only requests that
//! are left open.

use minca_record::version::join;
use minca_sync::message::{
    Reconcile, RequestId, Want, write_not_held, write_reconciled, write_unreadable, write_versions,
};
use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep};

use crate::Engine;
use crate::event::{JobId, Metric, Millis, PeerId, StoreFailure};
use crate::item_cache::SetKey;
use crate::reads::ReadPurpose;
use crate::rows::StoredVersion;

/// The first Negentropy message of a peer with no items: an empty id list up to infinity (05 §3.4).
const NO_ITEMS: [u8; 5] = [0x61, 0, 0, 2, 0];

/// A `reconcile` whose response is being computed.
#[derive(Debug)]
pub(crate) struct PendingReconcile {
    id: RequestId,
    key: SetKey,
    responder: Responder,
    /// Length of the request in bytes.
    bytes: usize,
}

impl PendingReconcile {
    /// Approximate memory use in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.key.0.len() + self.responder.memory_usage()
    }
}

impl Engine {
    /// Starts the store read for a `want`.
    pub(crate) fn answer_want(&mut self, id: PeerId, want: Want) {
        if want.ids.is_empty() {
            self.send(id, |out| write_versions(out, Some(want.id), []));
            return;
        }
        self.set_answering(id, true);
        self.read(ReadPurpose::Want { peer: id, want });
    }

    /// Responds to a `reconcile` as soon as the items it needs are loaded.
    pub(crate) fn answer_reconcile(&mut self, id: PeerId, reconcile: Reconcile, now: Millis) {
        let collection = reconcile.collection.unwrap_or_default().into_string();
        if !self.filter.holds().includes(&collection) {
            self.send(id, |out| write_not_held(out, reconcile.id));
            return;
        }
        let message = reconcile.message.unwrap_or_default();
        let bytes = message.len();
        let may_have_writes = message != NO_ITEMS;
        let Ok(responder) = Responder::new(message, FrameLimit::SYNC) else {
            self.charge_round(id, bytes);
            self.record(Metric::Limited("reconcile_malformed"));
            self.send(id, |out| write_unreadable(out, reconcile.id));
            return;
        };
        let peer = self.peers.get(&id);
        let sent_oversized =
            peer.is_some_and(|peer| self.oversized_senders.get(&peer.did).is_some());
        if may_have_writes && (sent_oversized || self.filter.may_discard(&collection)) {
            self.charge_round(id, bytes);
            return self.reverse_session(id, reconcile.id, collection);
        }
        let answering = PendingReconcile {
            id: reconcile.id,
            key: (collection, reconcile.depth),
            responder,
            bytes,
        };
        self.set_answering(id, true);
        self.step_response(id, Box::new(answering), now);
    }

    /// Resumes a response that was waiting for the items of `collection`.
    pub(crate) fn resume_response(&mut self, id: PeerId, collection: &str, now: Millis) {
        let waiting = self.peers.get_mut(&id).map(|peer| &mut peer.reconciling);
        let answering = waiting.and_then(|waiting| waiting.take_if(|it| it.key.0 == collection));
        if let Some(answering) = answering {
            self.step_response(id, answering, now);
        }
    }

    fn step_response(&mut self, id: PeerId, mut answering: Box<PendingReconcile>, now: Millis) {
        let key = &answering.key;
        let items = self.item_sets.get(key, &self.collections, now);
        let needs = match items.map(|items| answering.responder.step(items)) {
            Some(ResponderStep::Done(message)) => {
                self.charge_round(id, answering.bytes + message.len());
                self.send(id, |out| write_reconciled(out, answering.id, &message));
                self.set_answering(id, false);
                return;
            }
            Some(ResponderStep::NeedsItems(ranges)) => ranges,
            None => Vec::new(),
        };
        self.item_sets
            .wait(key, id, &needs, self.config.runs_per_read);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.reconciling = Some(answering);
        }
    }

    /// Sends the versions read for a `want` or an offer.
    pub(crate) fn on_versions_read(
        &mut self,
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
        now: Millis,
    ) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(versions) = self.check_read(versions, now) else {
            self.postpone(read);
            return;
        };
        match read {
            ReadPurpose::Want { peer, want } => {
                let bytes: Vec<Vec<u8>> = versions.iter().map(wire_form).collect();
                self.charge_serving(peer, bytes.len(), bytes.iter().map(Vec::len).sum());
                let collection = versions.first().map(|it| it.collection.as_str());
                let request = (!self.defer_want(peer, want.id, collection)).then_some(want.id);
                self.send(peer, |out| {
                    write_versions(out, request, bytes.iter().map(Vec::as_slice))
                });
                self.set_answering(peer, false);
            }
            ReadPurpose::Offer { peer, ids } => self.offer(peer, ids, &versions),
            _ => {}
        }
    }

    fn set_answering(&mut self, id: PeerId, answering: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.answering = answering;
            self.to_poll.insert(id);
        }
    }
}

/// Reassembles a stored version into its wire format.
pub(crate) fn wire_form(version: &StoredVersion) -> Vec<u8> {
    join(
        &version.envelope,
        version.proof.as_deref(),
        version.body.as_deref(),
    )
}
