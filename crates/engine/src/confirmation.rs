//! Keeps a client from counting a write as kept that a quota made the host discard (05 §9).
//!
//! `stored` and matching sums are always true. But a client also confirms all its writes to a
//! collection when its own reconciliation or `want` for it completes, and counts as synced when
//! its last request ends in any way, `held: false` included. Only a reconciliation that times out
//! has no such effect.
//!
//! So where versions may be discarded, the host leaves the client's request open and reconciles
//! the collection itself, which also sends the client what it lacks. It then completes the
//! request, unless it had to discard something.

use minca_record::content_id::ContentId;
use minca_sync::message::{
    Holds, MAX_HELLO_COLLECTIONS, RequestId, write_not_held, write_versions,
};

use crate::Engine;
use crate::event::PeerId;
use crate::id_set::IdSet;

/// Discarded versions remembered per connection.
const MAX_DISCARDED: usize = 10_000;
/// Bytes of collection names, which the peer chooses, in either list.
const MAX_NAME_BYTES: usize = 256 << 10;
/// Approximate memory per entry of either list, without its name.
const ENTRY_BYTES: usize = 128;

/// A peer's request that was left open.
#[derive(Clone, Copy, Debug)]
enum Request {
    Reconcile(RequestId),
    Want(RequestId),
}

/// One peer's discarded versions and open requests.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed {
    discarded: IdSet,
    requests: Vec<(Request, String)>,
    request_name_bytes: usize,
}

impl Unconfirmed {
    /// Records a discarded version.
    pub(crate) fn discard(&mut self, id: ContentId, collection: &str) {
        if !self.is_full() {
            self.discarded.insert(id, collection);
        }
    }

    /// Records that a version is ingested after all, as when it comes back as a stub.
    pub(crate) fn accept(&mut self, id: &ContentId) {
        self.discarded.remove(id);
    }

    /// Whether a version may have been discarded, so that fetching it could repeat forever.
    pub(crate) fn includes(&self, id: &ContentId) -> bool {
        self.is_full() || self.discarded.collection(id).is_some()
    }

    /// Approximate memory use in bytes.
    pub(crate) fn bytes(&self) -> usize {
        (self.discarded.len() + self.requests.len()) * ENTRY_BYTES
            + self.discarded.name_bytes()
            + self.request_name_bytes
    }

    fn affects(&self, collection: &str) -> bool {
        self.is_full() || self.discarded.includes(collection)
    }

    fn is_full(&self) -> bool {
        self.discarded.len() >= MAX_DISCARDED || self.discarded.name_bytes() >= MAX_NAME_BYTES
    }

    /// Returns false if too many requests are open; the peer retries after its timeout.
    fn defer(&mut self, request: Request, collection: &str) -> bool {
        let name_bytes = self.request_name_bytes + collection.len();
        let fits = self.requests.len() < MAX_HELLO_COLLECTIONS && name_bytes <= MAX_NAME_BYTES;
        if fits {
            self.requests.push((request, collection.to_owned()));
            self.request_name_bytes = name_bytes;
        }
        fits
    }
}

impl Engine {
    /// Leaves a peer's `reconcile` open and queues a session in the other direction.
    pub(crate) fn reverse_session(&mut self, id: PeerId, request: RequestId, collection: String) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if peer
            .unconfirmed
            .defer(Request::Reconcile(request), &collection)
            && peer.sessions.iter().all(|it| it.collection != collection)
        {
            peer.queued_sessions.insert(collection);
            peer.count_names();
        }
    }

    /// Leaves a `want` open if completing it could confirm a discarded write, and returns whether
    /// it did. `collection` is that of the versions found, if any.
    ///
    /// 05 §4 requires an answer, so this applies only to a peer that holds part of the space:
    /// other peers never evict a write.
    pub(crate) fn defer_want(
        &mut self,
        id: PeerId,
        request: RequestId,
        collection: Option<&str>,
    ) -> bool {
        let peer = self.peers.get_mut(&id);
        let Some(peer) = peer.filter(|peer| matches!(peer.holds, Some(Holds::Only(_)))) else {
            return false;
        };
        let Some(collection) = collection else {
            return !peer.unconfirmed.discarded.is_empty();
        };
        let defers = self.filter.may_discard(collection)
            && (!peer.is_quiet() || peer.unconfirmed.affects(collection));
        if defers {
            peer.unconfirmed.defer(Request::Want(request), collection);
        }
        defers
    }

    /// Once the host's own sessions and transfers are over, completes a peer's open requests.
    /// Those for a collection with a discarded version are left to time out.
    pub(crate) fn complete_requests(&mut self, id: PeerId) {
        let is_ingesting = self.pipeline.batch_count(id) > 0;
        let peer = self.peers.get_mut(&id);
        let Some(peer) = peer.filter(|peer| peer.is_quiet() && !is_ingesting) else {
            return;
        };
        let mut requests = std::mem::take(&mut peer.unconfirmed.requests);
        peer.unconfirmed.request_name_bytes = 0;
        requests.retain(|(_, collection)| !peer.unconfirmed.affects(collection));
        for (request, _) in requests {
            self.send(id, |out| match request {
                Request::Reconcile(request) => write_not_held(out, request),
                Request::Want(request) => write_versions(out, Some(request), []),
            });
        }
    }
}
