//! Requests missing versions from one peer with `want` messages (05 §6.4).

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_sync::message::{MAX_IDS, RequestId, is_system, write_want};

use crate::replica::protocol::context::Context;
use crate::replica::protocol::gatekeeper::claimed_id;

/// Maximum unanswered `want`s per peer.
const MAX_IN_FLIGHT: usize = 64;

/// No new `want` is sent while this many ids are in flight.
const MAX_IDS_IN_FLIGHT: usize = 4 * MAX_IDS;

/// Memory limit for the queued requests of one peer, which holds about 450,000 ids. The requests in
/// flight have the same limit, because the peer chooses the length of a collection's name.
const MAX_BYTES: usize = 64 << 20;

/// An upper estimate of the memory per id.
const ID_BYTES: usize = 128;

/// The charge per request, without its ids and its collection's name. It exceeds the real memory,
/// to limit the number of requests that [`Wants::has_collection`] scans.
const REQUEST_BYTES: usize = 4_096;

/// A collection, and versions in it to request.
pub(in crate::replica::protocol) type Wanted = (Arc<str>, Vec<ContentId>);

/// At most [`MAX_IDS`] ids of one collection. Several small requests share a `want`.
#[derive(Debug)]
struct Request {
    collection: Arc<str>,
    ids: Vec<ContentId>,
}

impl Request {
    fn memory(&self) -> usize {
        REQUEST_BYTES + self.collection.len() + self.ids.len() * ID_BYTES
    }
}

/// The versions to request from one peer, queued or in flight.
#[derive(Debug, Default)]
pub(super) struct Wants {
    /// The requests of each unanswered `want`, and the time it was sent.
    in_flight: HashMap<RequestId, (Vec<Request>, u64)>,
    /// The ids of the latest requests that have timed out. A late answer is accepted, because its
    /// versions would otherwise cross the link again.
    expired: VecDeque<(RequestId, Vec<ContentId>)>,
    queue: VecDeque<Request>,
    queued_bytes: usize,
    /// All ids in `in_flight` and `queue`.
    ids: HashSet<ContentId>,
}

impl Wants {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.queue.is_empty()
    }

    /// Returns whether a request for `collection` is queued or in flight.
    pub(super) fn has_collection(&self, collection: &str) -> bool {
        let mut requests = self.requests_in_flight().chain(&self.queue);
        requests.any(|request| *request.collection == *collection)
    }

    /// Queues versions, except those already wanted, and sends requests up to the in-flight limits.
    ///
    /// Returns whether the queue overflowed. It then drops its first requests. Those are for the
    /// newest versions, which may depend on the others.
    pub(super) fn request(
        &mut self,
        wanted: impl IntoIterator<Item = Wanted>,
        cx: &mut Context,
    ) -> bool {
        let mut has_overflowed = false;
        for (collection, mut ids) in wanted {
            ids.retain(|id| self.ids.insert(*id));
            self.enqueue(&collection, ids);
            while self.queued_bytes > MAX_BYTES
                && let Some(dropped) = self.dequeue()
            {
                self.forget(&dropped);
                has_overflowed = true;
            }
        }
        self.send_queued(cx);
        has_overflowed
    }

    fn enqueue(&mut self, collection: &Arc<str>, mut ids: Vec<ContentId>) {
        if let Some(last) = self
            .queue
            .pop_back_if(|last| last.collection == *collection)
        {
            self.queued_bytes -= last.memory();
            ids.splice(..0, last.ids);
        }
        for ids in ids.chunks(MAX_IDS) {
            let request = Request {
                collection: Arc::clone(collection),
                ids: ids.to_vec(),
            };
            self.queued_bytes += request.memory();
            self.queue.push_back(request);
        }
    }

    fn dequeue(&mut self) -> Option<Request> {
        let request = self.queue.pop_front()?;
        self.queued_bytes -= request.memory();
        Some(request)
    }

    /// Sends queued requests up to the in-flight limits.
    pub(super) fn send_queued(&mut self, cx: &mut Context) {
        while self.has_capacity()
            && let Some(first) = self.dequeue()
        {
            let requests = self.fill_want(first);
            let id = cx.request(|out, id| write_want(out, id, &ids_of(&requests)));
            self.in_flight.insert(id, (requests, cx.now));
        }
    }

    /// Returns `first`, and dequeues the requests that fit in the same `want`. A host serves `sys.*`
    /// versions first, so those share a `want` with no others.
    fn fill_want(&mut self, first: Request) -> Vec<Request> {
        let is_urgent = is_system(&first.collection);
        let mut count = first.ids.len();
        let mut bytes = first.memory();
        let mut requests = vec![first];
        while let Some(next) = self.queue.front()
            && count + next.ids.len() <= MAX_IDS
            && bytes + next.memory() <= MAX_BYTES / MAX_IN_FLIGHT
            && is_system(&next.collection) == is_urgent
        {
            count += next.ids.len();
            bytes += next.memory();
            requests.extend(self.dequeue());
        }
        requests
    }

    /// Completes a request and removes the versions that it did not ask for from `batch`. Returns
    /// the versions to request again, or `None` if the request is unknown.
    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        batch: &mut Vec<Value>,
    ) -> Option<Vec<Wanted>> {
        let Some((requests, _)) = self.in_flight.remove(&id) else {
            let index = self.expired.iter().position(|(late, _)| *late == id)?;
            retain_requested(batch, &self.expired.remove(index)?.1);
            // The request's collection is aborted, so the next session finds the rest.
            return Some(Vec::new());
        };
        for request in &requests {
            self.forget(request);
        }
        let received = retain_requested(batch, &ids_of(&requests));
        // A response may be partial. Request the rest again as long as responses make progress.
        if received.is_empty() {
            return Some(Vec::new());
        }
        let rest = requests.into_iter().map(|mut request| {
            request.ids.retain(|id| !received.contains(id));
            (request.collection, request.ids)
        });
        Some(rest.collect())
    }

    /// Aborts the requests that have timed out, and returns their collections.
    pub(super) fn expire(&mut self, cx: &Context) -> Vec<Box<str>> {
        let expired = self
            .in_flight
            .extract_if(|_, (_, sent_at)| cx.is_expired(*sent_at));
        let expired: Vec<_> = expired.collect();
        let mut collections = Vec::new();
        for (id, (requests, _)) in expired {
            for request in &requests {
                self.forget(request);
                collections.push(Box::from(&*request.collection));
            }
            if self.expired.len() == MAX_IN_FLIGHT {
                self.expired.pop_front();
            }
            self.expired.push_back((id, ids_of(&requests)));
        }
        collections
    }

    fn requests_in_flight(&self) -> impl Iterator<Item = &Request> {
        self.in_flight.values().flat_map(|(requests, _)| requests)
    }

    fn has_capacity(&self) -> bool {
        let id_counts = self.requests_in_flight().map(|request| request.ids.len());
        let sizes = self.requests_in_flight().map(Request::memory);
        self.in_flight.len() < MAX_IN_FLIGHT
            && id_counts.sum::<usize>() < MAX_IDS_IN_FLIGHT
            && sizes.sum::<usize>() < MAX_BYTES
    }

    fn forget(&mut self, request: &Request) {
        for id in &request.ids {
            self.ids.remove(id);
        }
    }
}

fn ids_of(requests: &[Request]) -> Vec<ContentId> {
    let ids = requests.iter().flat_map(|request| &request.ids);
    ids.copied().collect()
}

/// Removes the versions that are not among `ids` from `batch`, and returns the ids of the others.
fn retain_requested(batch: &mut Vec<Value>, ids: &[ContentId]) -> HashSet<ContentId> {
    let requested: HashSet<&ContentId> = ids.iter().collect();
    let mut received = HashSet::new();
    batch.retain(|entry| {
        let id = entry.as_object().and_then(claimed_id);
        let id = id.filter(|id| requested.contains(id));
        received.extend(id);
        id.is_some()
    });
    received
}

#[cfg(test)]
mod tests {
    use minca_sync::message::Holds;

    use super::*;
    use crate::model::identity::Account;
    use crate::replica::protocol::context::Outbox;
    use crate::replica::protocol::pending::PendingBuffer;
    use crate::replica::protocol::progress::Progress;
    use crate::storage::files::MemoryFileStore;

    #[test]
    fn a_full_queue_drops_its_first_requests() {
        let did = Account::from_seed([1; 16]).did();
        let mut cx = Context {
            peer: did,
            local: did,
            now: 0,
            holds: &Holds::All,
            max_batch_bytes: 0,
            pending: &PendingBuffer::default(),
            files: &mut MemoryFileStore::default(),
            progress: &mut Progress::default(),
            outbox: &mut Outbox::default(),
        };
        let collection: Arc<str> = "x".repeat(1 << 20).into();
        let ids: Vec<ContentId> = (0..20_000_u32)
            .map(|number| ContentId::of(&number.to_be_bytes()))
            .collect();
        let mut wants = Wants::default();
        assert!(wants.request([(collection, ids.clone())], &mut cx));
        assert!(wants.queued_bytes <= MAX_BYTES);
        assert!(!wants.ids.contains(&ids[0]));
        assert!(wants.ids.contains(&ids[19_999]));
    }
}
