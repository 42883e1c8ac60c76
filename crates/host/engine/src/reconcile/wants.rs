//! The queue of version ids to request from one peer, and the `want`s in flight (05 §6.3).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::message::{MAX_IDS, RequestId, Versions, write_want};

use super::PeerSync;
use super::id_set::IdSet;
use super::priority::Priority;
use crate::claims;
use crate::config::EngineConfig;
use crate::connection::PeerIo;
use crate::event::Millis;

/// Maximum unanswered `want`s per peer.
const WANTS_IN_FLIGHT: usize = 64;

/// A `want` is full once the names of its further collections have this many bytes. The peer
/// chooses their length, and a timed-out `want` keeps them.
const MAX_NAME_BYTES: usize = 16 << 10;

/// Missing dependencies remembered per peer. Reconciliation finds any others.
const MAX_DEPENDENCIES: usize = 1_000;

/// Missing dependencies requested at once. Few, since the peer is often sending them anyway.
const DEPENDENCIES_IN_FLIGHT: usize = 32;

/// The ids of the timed-out `want`s whose answers are still accepted: a large version on a slow
/// link takes longer than the timeout on every attempt.
const MAX_EXPIRED_IDS: usize = 16 * MAX_IDS;

/// Timed-out `want`s still count as in flight for this long, which an answer of 1 MiB needs at
/// 32 kbit/s. Further `want`s would only queue more answers than the host remembers requests.
const LATE_ANSWER_TIME: Millis = 270_000;

const MAX_OVERSIZED_SENDERS: usize = 64;

/// Keeps the peers of a space under the message size limit, across their reconnects.
///
/// Older clients answer a `want` in one message whatever its size, and a message over the limit
/// closes the socket. Asking for as many versions again would fail forever.
#[derive(Debug)]
pub(crate) struct MessageSizes {
    /// The batch size that a new connection starts with.
    ids_per_want: usize,
    max_ids_per_want: usize,
    /// Sessions that exceeded the limit. The host fetches their versions itself, since it cannot
    /// bound the messages of a client that initiates.
    oversized_senders: Cache<Did, ()>,
}

impl MessageSizes {
    pub(crate) fn new(config: &EngineConfig) -> MessageSizes {
        MessageSizes {
            ids_per_want: config.ids_per_request,
            max_ids_per_want: config.ids_per_request,
            oversized_senders: Cache::new(MAX_OVERSIZED_SENDERS),
        }
    }

    pub(crate) fn on_oversized(&mut self, session: Did) {
        let reduced = reduced_batch_size(self.max_ids_per_want);
        self.ids_per_want = self.ids_per_want.min(reduced);
        self.oversized_senders.insert(session, (), 1);
    }

    /// Reduces the batch size if a connection ended with `want`s unanswered.
    pub(crate) fn on_disconnect(&mut self, peer: &PeerSync) {
        if let Some(oldest) = peer.wants.in_flight.first() {
            self.ids_per_want = reduced_batch_size(oldest.ids.len());
        }
    }

    pub(super) fn ids_per_want(&self) -> usize {
        self.ids_per_want
    }

    pub(super) fn sent_oversized(&mut self, session: &Did) -> bool {
        self.oversized_senders.get(session).is_some()
    }
}

/// The batch size to try after a batch of `failed` versions did not fit in one message.
fn reduced_batch_size(failed: usize) -> usize {
    (failed / 8).max(1)
}

/// A place in the queue: by priority, then in order of arrival.
type Position = (Priority, u64);

#[derive(Debug)]
struct Want {
    id: RequestId,
    /// The requested ids, with their positions in the queue and their collections.
    ids: Vec<(Position, ContentId, Arc<str>)>,
    /// The timeout runs from this time.
    since: Millis,
}

/// Requests to one peer.
#[derive(Debug)]
pub(super) struct WantQueue {
    /// Ids by position, so that the remainder of a partial answer keeps its place.
    queue: BTreeMap<Position, ContentId>,
    next_position: u64,
    in_flight: Vec<Want>,
    expired: VecDeque<Want>,
    /// Until when `expired` counts as in flight.
    late_until: Option<Millis>,
    /// All ids queued or in flight.
    ids: IdSet,
    /// Ids that the peer's waiting versions lacked on arrival, oldest first.
    dependencies: VecDeque<ContentId>,
    /// Ids per `want`. Doubles with each complete answer of at most 1 MiB.
    batch_size: usize,
}

impl WantQueue {
    pub(super) fn new(batch_size: usize) -> WantQueue {
        WantQueue {
            queue: BTreeMap::new(),
            next_position: 0,
            in_flight: Vec::new(),
            expired: VecDeque::new(),
            late_until: None,
            ids: IdSet::default(),
            dependencies: VecDeque::new(),
            batch_size,
        }
    }

    pub(super) fn clear(&mut self) {
        *self = WantQueue::new(self.batch_size);
    }

    pub(super) fn ids(&self) -> &IdSet {
        &self.ids
    }

    /// Queues an id unless it is queued or in flight.
    pub(super) fn push(&mut self, id: ContentId, collection: &str, priority: Priority) {
        if self.ids.insert(id, collection) {
            self.queue.insert((priority, self.next_position), id);
            self.next_position += 1;
        }
    }

    /// Remembers ids to request if they are still missing once the peer is quiet (05 §8).
    pub(super) fn note_dependencies(&mut self, ids: Vec<ContentId>) {
        self.dependencies.extend(ids);
        let excess = self.dependencies.len().saturating_sub(MAX_DEPENDENCIES);
        self.dependencies.drain(..excess);
    }

    /// Removes and returns the noted dependencies that satisfy `matches`.
    pub(super) fn take_dependencies(
        &mut self,
        matches: impl Fn(&ContentId) -> bool,
    ) -> Vec<ContentId> {
        let (taken, kept): (Vec<_>, Vec<_>) = self.dependencies.drain(..).partition(matches);
        self.dependencies = kept.into();
        taken
    }

    /// Queues a few of the noted dependencies for which `is_needed` still holds.
    pub(super) fn queue_dependencies(&mut self, is_needed: impl Fn(ContentId) -> bool) {
        while self.ids.len() < DEPENDENCIES_IN_FLIGHT
            && let Some(dependency) = self.dependencies.pop_front()
        {
            if is_needed(dependency) {
                // The collection of an id in `seen` is unknown, and a `want` does not name one.
                self.push(dependency, "", Priority::HIGHEST);
            }
        }
    }

    /// Sends as many `want`s as may be in flight. With `only_full`, fewer ids than a batch wait.
    pub(super) fn send(&mut self, only_full: bool, io: &mut PeerIo<'_>, config: &EngineConfig) {
        let size = self.batch_size.min(config.ids_per_request);
        while self.can_send(config)
            && (!only_full || self.queue.len() >= size)
            && io.backlog() <= config.max_backlog_bytes
        {
            let request = io.out().next_request();
            let ids = self.next_want(request, size, io.now());
            io.send(|buffer| write_want(buffer, request, &ids));
        }
    }

    /// Whether the peer may still answer a `want` that has timed out.
    pub(super) fn has_expired(&self) -> bool {
        !self.expired.is_empty()
    }

    /// The earliest time from which a timeout runs.
    pub(super) fn waiting_since(&self) -> Option<Millis> {
        self.in_flight.first().map(|want| want.since)
    }

    pub(super) fn restart_timeouts(&mut self, now: Millis) {
        for want in &mut self.in_flight {
            want.since = now;
        }
        self.late_until = self.late_until.map(|_| now + LATE_ANSWER_TIME);
    }

    /// When the timed-out `want`s stop delaying the queued ids.
    pub(super) fn late_until(&self) -> Option<Millis> {
        self.late_until.filter(|_| !self.queue.is_empty())
    }

    /// Stops waiting for `want`s unanswered since `before`. Reconciliation finds their ids again.
    pub(super) fn expire(&mut self, before: Millis, now: Millis) {
        self.late_until.take_if(|until| *until <= now);
        for want in self.in_flight.extract_if(.., |want| want.since <= before) {
            for (_, id, _) in &want.ids {
                self.ids.remove(id);
            }
            // Answers come in order, so the oldest requests are the ones to keep.
            let kept: usize = self.expired.iter().map(|want| want.ids.len()).sum();
            if self.expired.len() < WANTS_IN_FLIGHT && kept < MAX_EXPIRED_IDS {
                self.late_until = Some(now + LATE_ANSWER_TIME);
                self.expired.push_back(want);
            }
        }
    }

    /// Filters an answer down to the requested versions. An answer holds about 1 MiB, so the
    /// ids after the last one received are queued again, unless it was empty (05 §6.3).
    fn answered(
        &mut self,
        request: RequestId,
        mut versions: Vec<Value>,
        bytes: usize,
        now: Millis,
    ) -> Vec<Value> {
        let Some(want) = self.take(request) else {
            return Vec::new();
        };
        let mut requested: HashMap<_, _> = want.ids.iter().map(|(_, id, _)| *id).zip(1..).collect();
        let mut covered = 0;
        versions.retain(|version| {
            let position = version
                .as_object()
                .and_then(claims::id)
                .and_then(|id| requested.remove(&id));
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
        for (position, id, collection) in want.ids.into_iter().skip(covered) {
            if self.ids.insert(id, &collection) {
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
        for (_, id, _) in &want.ids {
            self.ids.remove(id);
        }
        Some(want)
    }

    fn can_send(&self, config: &EngineConfig) -> bool {
        let late = self.expired.iter().filter(|_| self.late_until.is_some());
        let late_ids: usize = late.clone().map(|want| want.ids.len()).sum();
        !self.queue.is_empty()
            && self.in_flight.len() + late.count() < WANTS_IN_FLIGHT
            && self.ids.len() - self.queue.len() + late_ids < config.ids_in_flight
    }

    /// Moves up to `size` leading ids into a new `want`. The `sys.*` ids get their own, so that the
    /// sessions that wait for them do not wait for other versions too.
    fn next_want(&mut self, request: RequestId, size: usize, now: Millis) -> Vec<ContentId> {
        let is_urgent = |(priority, _): &Position| *priority == Priority::HIGHEST;
        let kind = self.queue.keys().next().map(is_urgent);
        let mut ids: Vec<(_, _, Arc<str>)> = Vec::new();
        let mut name_bytes = 0;
        while ids.len() < size.max(1)
            && name_bytes < MAX_NAME_BYTES
            && let Some(first) = self.queue.first_entry()
            && Some(is_urgent(first.key())) == kind
        {
            let (position, id) = first.remove_entry();
            let collection = self.ids.collection(&id).cloned().unwrap_or_default();
            if ids.last().is_some_and(|(_, _, last)| *last != collection) {
                name_bytes += collection.len();
            }
            ids.push((position, id, collection));
        }
        let requested = ids.iter().map(|(_, id, _)| *id).collect();
        self.in_flight.push(Want {
            id: request,
            ids,
            since: now,
        });
        requested
    }
}

impl PeerSync {
    /// Returns the versions of a message to ingest. A response to a `want` is filtered down to the
    /// requested versions.
    pub(crate) fn on_versions(
        &mut self,
        message: Versions,
        bytes: usize,
        now: Millis,
    ) -> Vec<Value> {
        match message.id {
            Some(request) => self.wants.answered(request, message.versions, bytes, now),
            None => message.versions,
        }
    }
}
