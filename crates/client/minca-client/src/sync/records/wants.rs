//! Requests missing versions from one peer with `want` messages (05 §6.4).

use std::collections::{HashMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_sync::message::{MAX_IDS, RequestId, write_want};

use crate::sync::context::Context;
use crate::sync::gatekeeper::claimed_id;

/// Maximum unanswered `want`s per peer. Each covers one collection.
const MAX_IN_FLIGHT: usize = 64;

/// No new `want` is sent while this many ids are in flight.
const MAX_IDS_IN_FLIGHT: usize = 4 * MAX_IDS;

/// A version to request, and its collection.
pub(in crate::sync) type Wanted = (Box<str>, ContentId);

/// An unanswered `want`.
#[derive(Debug)]
struct Request {
    collection: Box<str>,
    ids: Vec<ContentId>,
    sent_at: u64,
}

/// The versions to request from one peer, queued or in flight.
#[derive(Debug, Default)]
pub(super) struct Wants {
    in_flight: HashMap<RequestId, Request>,
    queue: VecDeque<Wanted>,
    /// All ids in `in_flight` and `queue`.
    ids: HashSet<ContentId>,
}

impl Wants {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.queue.is_empty()
    }

    /// Returns whether a request for `collection` is queued or in flight.
    pub(super) fn has_collection(&self, collection: &str) -> bool {
        let in_flight = self.in_flight.values().map(|request| &request.collection);
        let queued = self.queue.iter().map(|(collection, _)| collection);
        in_flight.chain(queued).any(|name| **name == *collection)
    }

    /// Queues versions, except those already wanted, and sends requests up to the in-flight limits.
    pub(super) fn request(&mut self, wanted: impl IntoIterator<Item = Wanted>, cx: &mut Context) {
        for (collection, id) in wanted {
            if self.ids.insert(id) {
                self.queue.push_back((collection, id));
            }
        }
        self.send_queued(cx);
    }

    /// Sends queued requests up to the in-flight limits.
    pub(super) fn send_queued(&mut self, cx: &mut Context) {
        while self.has_capacity()
            && let Some((collection, first)) = self.queue.pop_front()
        {
            let mut ids = vec![first];
            while ids.len() < MAX_IDS
                && self
                    .queue
                    .front()
                    .is_some_and(|(next, _)| *next == collection)
            {
                ids.extend(self.queue.pop_front().map(|(_, id)| id));
            }
            let id = cx.request(|out, id| write_want(out, id, &ids));
            let sent_at = cx.now;
            self.in_flight.insert(
                id,
                Request {
                    collection,
                    ids,
                    sent_at,
                },
            );
        }
    }

    /// Completes a request and removes the versions that it did not ask for from `batch`. Returns
    /// the versions to request again, or `None` if the request is unknown.
    pub(super) fn on_response(
        &mut self,
        id: RequestId,
        batch: &mut Vec<Value>,
    ) -> Option<Vec<Wanted>> {
        let request = self.remove(id)?;
        let requested: HashSet<ContentId> = request.ids.iter().copied().collect();
        let mut received = HashSet::new();
        batch.retain(|entry| {
            let id = entry.as_object().and_then(claimed_id);
            let id = id.filter(|id| requested.contains(id));
            received.extend(id);
            id.is_some()
        });
        // A response may be partial. Request the rest again as long as responses make progress.
        if received.is_empty() {
            return Some(Vec::new());
        }
        let rest = request.ids.into_iter().filter(|id| !received.contains(id));
        Some(rest.map(|id| (request.collection.clone(), id)).collect())
    }

    /// Aborts the requests that have timed out, and returns their collections.
    pub(super) fn expire(&mut self, cx: &Context) -> Vec<Box<str>> {
        let expired = self
            .in_flight
            .iter()
            .filter(|(_, request)| cx.is_expired(request.sent_at));
        let expired: Vec<RequestId> = expired.map(|(id, _)| *id).collect();
        let requests = expired.into_iter().filter_map(|id| self.remove(id));
        requests.map(|request| request.collection).collect()
    }

    fn has_capacity(&self) -> bool {
        let ids_in_flight = self.in_flight.values().map(|request| request.ids.len());
        self.in_flight.len() < MAX_IN_FLIGHT && ids_in_flight.sum::<usize>() < MAX_IDS_IN_FLIGHT
    }

    fn remove(&mut self, id: RequestId) -> Option<Request> {
        let request = self.in_flight.remove(&id)?;
        for id in &request.ids {
            self.ids.remove(id);
        }
        Some(request)
    }
}
