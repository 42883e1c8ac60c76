//! The queue of version ids to request from one peer, and the `want`s in flight (05 §6.3).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_sync::message::{MAX_IDS, RequestId, write_want};

use crate::Engine;
use crate::config::EngineConfig;
use crate::event::{Millis, PeerId};
use crate::id_set::IdSet;
use crate::pipeline::claimed_id;

/// Missing dependencies remembered per peer. Reconciliation finds any others.
const MAX_DEPENDENCIES: usize = 1_000;

/// Missing dependencies requested at once. Few, since the peer is often sending them anyway.
const DEPENDENCIES_IN_FLIGHT: usize = 32;

/// Timed-out `want`s whose answers are still accepted: a large version on a slow link takes
/// longer than the timeout on every attempt.
const MAX_EXPIRED: usize = 16;

/// The batch size to try after `failed` versions were too much for one message.
pub(crate) fn reduced_batch_size(failed: usize) -> usize {
    (failed / 8).max(1)
}

#[derive(Debug)]
struct Want {
    id: RequestId,
    collection: Arc<str>,
    /// The requested ids, with their positions in the queue.
    ids: Vec<(u64, ContentId)>,
    /// The timeout runs from this time.
    since: Millis,
}

/// Requests to one peer.
#[derive(Debug)]
pub(crate) struct WantQueue {
    /// Ids by position, so the remainder of a partial answer keeps its place.
    queue: BTreeMap<u64, ContentId>,
    next_position: u64,
    in_flight: Vec<Want>,
    expired: VecDeque<Want>,
    /// All ids queued or in flight.
    ids: IdSet,
    /// Ids that the peer's waiting versions lacked on arrival, oldest first.
    dependencies: VecDeque<ContentId>,
    /// Ids per `want`. Doubles with each complete answer of at most 1 MiB.
    batch_size: usize,
}

impl WantQueue {
    pub(crate) fn new(batch_size: usize) -> WantQueue {
        WantQueue {
            queue: BTreeMap::new(),
            next_position: 0,
            in_flight: Vec::new(),
            expired: VecDeque::new(),
            ids: IdSet::default(),
            dependencies: VecDeque::new(),
            batch_size,
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = WantQueue::new(self.batch_size);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn ids(&self) -> &IdSet {
        &self.ids
    }

    /// Queues an id unless it is queued or in flight.
    pub(crate) fn push(&mut self, id: ContentId, collection: &str) {
        if self.ids.insert(id, collection) {
            self.queue.insert(self.next_position, id);
            self.next_position += 1;
        }
    }

    /// Remembers ids to request if they are still missing once the peer is quiet (05 §8).
    pub(crate) fn note_dependencies(&mut self, ids: impl Iterator<Item = ContentId>) {
        self.dependencies.extend(ids);
        let excess = self.dependencies.len().saturating_sub(MAX_DEPENDENCIES);
        self.dependencies.drain(..excess);
    }

    /// The batch size for the next connection, if this one ends with `want`s unanswered.
    ///
    /// Older clients answer a `want` in one message whatever its size, and a message over the
    /// limit closes the socket. Asking for as many again would fail forever.
    pub(crate) fn next_batch_size(&self) -> Option<usize> {
        let oldest = self.in_flight.first()?;
        Some(reduced_batch_size(oldest.ids.len()))
    }

    /// The earliest time from which a timeout runs.
    pub(crate) fn waiting_since(&self) -> Option<Millis> {
        self.in_flight.first().map(|want| want.since)
    }

    pub(crate) fn restart_timeouts(&mut self, now: Millis) {
        for want in &mut self.in_flight {
            want.since = now;
        }
    }

    /// Stops waiting for `want`s unanswered since `before`. Reconciliation finds their ids again.
    pub(crate) fn expire(&mut self, before: Millis) {
        for want in self.in_flight.extract_if(.., |want| want.since <= before) {
            for (_, id) in &want.ids {
                self.ids.remove(id);
            }
            // Answers come in order, so the oldest requests are the ones to keep.
            if self.expired.len() < MAX_EXPIRED {
                self.expired.push_back(want);
            }
        }
    }

    /// Filters an answer down to the requested versions. An answer holds about 1 MiB, so the
    /// ids after the last one received are queued again, unless it was empty (05 §6.3).
    pub(crate) fn answered(
        &mut self,
        request: RequestId,
        mut versions: Vec<Value>,
        bytes: usize,
        now: Millis,
    ) -> Vec<Value> {
        let Some(want) = self.take(request) else {
            return Vec::new();
        };
        let mut requested: HashMap<_, _> = want.ids.iter().map(|(_, id)| *id).zip(1..).collect();
        let mut covered = 0;
        versions.retain(|version| {
            let position = claimed_id(version).and_then(|id| requested.remove(&id));
            covered = covered.max(position.unwrap_or(0));
            position.is_some()
        });
        if covered == 0 {
            return versions;
        }
        // The other answers were queued behind this one.
        self.restart_timeouts(now);
        if covered == want.ids.len() && bytes <= 1 << 20 {
            self.batch_size = self.batch_size.max(2 * covered).min(MAX_IDS);
        }
        for (position, id) in want.ids.into_iter().skip(covered) {
            if self.ids.insert(id, &want.collection) {
                self.queue.insert(position, id);
            }
        }
        versions
    }

    fn take(&mut self, request: RequestId) -> Option<Want> {
        let is_match = |want: &Want| want.id == request;
        let Some(index) = self.in_flight.iter().position(is_match) else {
            return self.expired.remove(self.expired.iter().position(is_match)?);
        };
        let want = self.in_flight.remove(index);
        for (_, id) in &want.ids {
            self.ids.remove(id);
        }
        Some(want)
    }

    fn can_send(&self, config: &EngineConfig) -> bool {
        !self.queue.is_empty()
            && self.in_flight.len() < config.wants_in_flight
            && self.ids.len() - self.queue.len() < config.ids_in_flight
    }

    /// Moves the leading ids of one collection into a new `want`.
    fn next_want(&mut self, id: RequestId, max_ids: usize, now: Millis) -> Option<Vec<ContentId>> {
        let collection = Arc::clone(self.ids.collection(self.queue.values().next()?)?);
        let mut ids = Vec::new();
        while ids.len() < self.batch_size.min(max_ids)
            && let Some(first) = self.queue.first_entry()
            && self.ids.collection(first.get()) == Some(&collection)
        {
            ids.push(first.remove_entry());
        }
        let requested = ids.iter().map(|(_, id)| *id).collect();
        self.in_flight.push(Want {
            id,
            collection,
            ids,
            since: now,
        });
        Some(requested)
    }
}

impl Engine {
    /// Sends a peer as many `want`s as may be in flight.
    pub(crate) fn send_wants(&mut self, id: PeerId, now: Millis) {
        self.queue_dependencies(id);
        while self.peers.get(&id).is_some_and(|peer| {
            peer.wants.can_send(&self.config) && peer.backlog <= self.config.max_backlog_bytes
        }) {
            let (request, max_ids) = (self.next_request(), self.config.ids_per_request);
            let peer = self.peers.get_mut(&id);
            let Some(ids) = peer.and_then(|peer| peer.wants.next_want(request, max_ids, now))
            else {
                return;
            };
            self.send(id, |out| write_want(out, request, &ids));
        }
    }

    /// Queues missing dependencies, once nothing in progress could still bring them.
    fn queue_dependencies(&mut self, id: PeerId) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if self.pipeline.batch_count(id) > 0 || !peer.sessions.is_empty() {
            return;
        }
        while peer.wants.ids.len() < DEPENDENCIES_IN_FLIGHT
            && let Some(dependency) = peer.wants.dependencies.pop_front()
        {
            if self.waiting.needs(&dependency) && !self.refusals.contains(peer.did, dependency) {
                // The collection of an id in `seen` is unknown, and a `want` does not name one.
                peer.wants.push(dependency, "");
            }
        }
    }
}
