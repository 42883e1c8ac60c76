//! Prevents a client from treating a write as stored when a quota made the host discard it (05 §9).
//!
//! `stored` and matching sums are always accurate. But a client also confirms all its writes to a
//! collection when its own reconciliation or `want` for it completes, and counts as synced when its
//! last request ends in any way, `held: false` included. Only a reconciliation that times out has
//! no such effect.
//!
//! So where versions may be discarded, the host leaves the client's request open and reconciles
//! the collection itself, which also sends the client what it lacks. It then completes the
//! request, unless it had to discard something. A client that has nothing of the collection needs
//! no such protection until it writes (`first_downloads`).

use minca_record::content_id::ContentId;
use minca_sync::message::{MAX_HELLO_COLLECTIONS, RequestId, write_not_held, write_versions};

use super::id_set::IdSet;
use crate::connection::PeerIo;

/// Discarded versions remembered per connection.
const MAX_DISCARDED: usize = 10_000;
/// Maximum bytes of peer-chosen collection names in each list of [`Unconfirmed`].
const MAX_NAME_BYTES: usize = 256 << 10;
/// Approximate memory per entry of either list, without its name.
const ENTRY_BYTES: usize = 128;

/// A peer's request that was left open.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Reconcile(RequestId),
    Want(RequestId),
}

/// One peer's discarded versions and open requests.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    discarded: IdSet,
    requests: Vec<(Request, String)>,
    request_name_bytes: usize,
}

impl Unconfirmed {
    /// Records whether a version was discarded. One that was discarded earlier may be accepted
    /// later, as a stub.
    pub(super) fn record(&mut self, id: ContentId, collection: &str, is_discarded: bool) {
        if !is_discarded {
            self.discarded.remove(&id);
        } else if !self.is_full() {
            self.discarded.insert(id, collection);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.discarded.is_empty() && self.requests.is_empty()
    }

    pub(super) fn has_discarded(&self) -> bool {
        !self.discarded.is_empty()
    }

    /// Completes the open requests, once the host's own sessions and transfers are over. Those for
    /// a collection with a discarded version are left to time out.
    pub(super) fn complete_requests(&mut self, io: &mut PeerIo<'_>) {
        self.request_name_bytes = 0;
        for (request, collection) in std::mem::take(&mut self.requests) {
            if !self.affects(&collection) {
                io.send(|buffer| match request {
                    Request::Reconcile(request) => write_not_held(buffer, request),
                    Request::Want(request) => write_versions(buffer, Some(request), []),
                });
            }
        }
    }

    /// Whether a version may have been discarded, so that fetching it could repeat forever.
    pub(super) fn includes(&self, id: &ContentId) -> bool {
        self.is_full() || self.discarded.collection(id).is_some()
    }

    /// Approximate memory use in bytes.
    pub(super) fn memory(&self) -> usize {
        (self.discarded.len() + self.requests.len()) * ENTRY_BYTES
            + self.discarded.name_bytes()
            + self.request_name_bytes
    }

    /// Whether a version of this collection may have been discarded.
    pub(super) fn affects(&self, collection: &str) -> bool {
        self.is_full() || self.discarded.includes(collection)
    }

    fn is_full(&self) -> bool {
        self.discarded.len() >= MAX_DISCARDED || self.discarded.name_bytes() >= MAX_NAME_BYTES
    }

    /// Returns false if too many requests are open; the peer retries after its timeout.
    pub(super) fn defer(&mut self, request: Request, collection: &str) -> bool {
        let name_bytes = self.request_name_bytes + collection.len();
        let fits = self.requests.len() < MAX_HELLO_COLLECTIONS && name_bytes <= MAX_NAME_BYTES;
        if fits {
            self.requests.push((request, collection.to_owned()));
            self.request_name_bytes = name_bytes;
        }
        fits
    }
}
