//! Answering a peer (05 §6.4): `reconcile` and `want`.
//!
//! The peer's next message waits for the answer. `confirmation` describes the only requests that
//! are left open.

use minca_record::version::join;
use minca_sync::message::{
    Reconcile, RequestId, Want, write_not_held, write_reconciled, write_unreadable, write_versions,
};
use minca_sync::negentropy::{FrameLimit, Responder, ResponderStep};

use crate::Engine;
use crate::event::{Count, JobId, Millis, PeerId, StoreFailure};
use crate::item_sets::SetKey;
use crate::reads::ReadFor;
use crate::rows::StoredVersion;

/// The first Negentropy message of a peer with no items: an empty id list up to infinity (05 §3.4).
const NO_ITEMS: [u8; 5] = [0x61, 0, 0, 2, 0];

/// A `reconcile` that is being answered.
#[derive(Debug)]
pub(crate) struct Answering {
    id: RequestId,
    key: SetKey,
    responder: Responder,
    /// Length of what the peer said.
    bytes: usize,
}

impl Answering {
    /// What it takes in memory, about.
    pub(crate) fn memory(&self) -> usize {
        self.key.0.len() + self.responder.bytes()
    }
}

impl Engine {
    /// Answers a `want`, once the versions are read.
    pub(crate) fn answer_want(&mut self, id: PeerId, want: Want) {
        if want.ids.is_empty() {
            self.send(id, |out| write_versions(out, Some(want.id), []));
            return;
        }
        self.set_answering(id, true);
        self.read(ReadFor::Want { peer: id, want });
    }

    /// Answers a `reconcile`, once the items it takes are loaded.
    pub(crate) fn answer_reconcile(&mut self, id: PeerId, reconcile: Reconcile, now: Millis) {
        let collection = reconcile.collection.unwrap_or_default().into_string();
        if !self.taking.holds().includes(&collection) {
            self.send(id, |out| write_not_held(out, reconcile.id));
            return;
        }
        let message = reconcile.message.unwrap_or_default();
        let bytes = message.len();
        let may_have_writes = message != NO_ITEMS;
        let Ok(responder) = Responder::new(message, FrameLimit::SYNC) else {
            self.compared(id, bytes);
            self.count(Count::Limited("reconcile_malformed"));
            self.send(id, |out| write_unreadable(out, reconcile.id));
            return;
        };
        let peer = self.peers.get(&id);
        let sent_oversized =
            peer.is_some_and(|peer| self.oversized_senders.get(&peer.did).is_some());
        if may_have_writes && (sent_oversized || self.taking.may_discard(&collection)) {
            self.compared(id, bytes);
            return self.reverse_session(id, reconcile.id, collection);
        }
        let answering = Answering {
            id: reconcile.id,
            key: (collection, reconcile.depth),
            responder,
            bytes,
        };
        self.set_answering(id, true);
        self.step_answer(id, Box::new(answering), now);
    }

    /// Goes on with the answer to a peer that waited for items of a collection.
    pub(crate) fn go_on_answering(&mut self, id: PeerId, collection: &str, now: Millis) {
        let waiting = self.peers.get_mut(&id).map(|peer| &mut peer.reconciling);
        let answering = waiting.and_then(|waiting| waiting.take_if(|it| it.key.0 == collection));
        if let Some(answering) = answering {
            self.step_answer(id, answering, now);
        }
    }

    fn step_answer(&mut self, id: PeerId, mut answering: Box<Answering>, now: Millis) {
        let key = &answering.key;
        let items = self.item_sets.get(key, &self.collections, now);
        let needs = match items.map(|items| answering.responder.step(items)) {
            Some(ResponderStep::Done(message)) => {
                self.compared(id, answering.bytes + message.len());
                self.send(id, |out| write_reconciled(out, answering.id, &message));
                self.set_answering(id, false);
                return;
            }
            Some(ResponderStep::Needs(ranges)) => ranges,
            None => Vec::new(),
        };
        self.item_sets
            .wait(key, id, &needs, self.config.runs_per_read);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.reconciling = Some(answering);
        }
    }

    /// Versions came that a peer asked for or lacks.
    pub(crate) fn versions_came(
        &mut self,
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
        now: Millis,
    ) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(versions) = self.worked(versions, now) else {
            self.put_off(read);
            return;
        };
        match read {
            ReadFor::Want { peer, want } => {
                let bytes: Vec<Vec<u8>> = versions.iter().map(wire_form).collect();
                self.served(peer, bytes.len(), bytes.iter().map(Vec::len).sum());
                let collection = versions.first().map(|it| it.collection.as_str());
                let request = (!self.defer_want(peer, want.id, collection)).then_some(want.id);
                self.send(peer, |out| {
                    write_versions(out, request, bytes.iter().map(Vec::as_slice))
                });
                self.set_answering(peer, false);
            }
            ReadFor::Offer { peer, ids } => self.offer(peer, ids, &versions),
            _ => {}
        }
    }

    fn set_answering(&mut self, id: PeerId, answering: bool) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.answering = answering;
            self.to_pump.insert(id);
        }
    }
}

/// A stored version as it goes over the wire.
pub(crate) fn wire_form(version: &StoredVersion) -> Vec<u8> {
    join(
        &version.envelope,
        version.proof.as_deref(),
        version.body.as_deref(),
    )
}
