//! Per-peer sync state: reconciliation sessions, requests in flight and unacknowledged versions.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_sync::message::{Holds, RequestId, is_system};
use minca_sync::negentropy::SortedItems;

use super::files::{Downloads, Probes, Uploads};

/// Maximum number of refused version ids remembered per peer.
const MAX_REFUSED: usize = 10_000;

/// After this long without a `stored`, the peer is assumed to have finished ingesting what it was
/// sent.
const ACK_TIMEOUT_MS: u64 = 5_000;

/// A reconciliation session that this device initiated.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) collection: Box<str>,
    /// A snapshot of the collection from the start of the session.
    pub(super) items: Arc<SortedItems>,
    pub(super) rounds: u32,
    /// The differences found so far, oldest first.
    pub(super) have: OrderedIds,
    pub(super) need: OrderedIds,
    /// When the peer last responded.
    pub(super) last_response_at: u64,
}

/// A set of ids that preserves insertion order.
#[derive(Debug, Default)]
pub(super) struct OrderedIds {
    pub(super) order: Vec<ContentId>,
    known: HashSet<ContentId>,
}

impl OrderedIds {
    pub(super) fn add_all(&mut self, ids: impl IntoIterator<Item = [u8; 32]>) {
        for id in ids.into_iter().map(ContentId::from_digest) {
            if self.known.insert(id) {
                self.order.push(id);
            }
        }
    }
}

/// An unanswered `want`.
#[derive(Debug)]
pub(super) struct PendingWant {
    pub(super) collection: Box<str>,
    pub(super) ids: Vec<ContentId>,
    pub(super) sent_at: u64,
}

/// The sync state for one peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The collections that the peer holds. `None` before its first hello.
    pub(super) holds: Option<Holds>,
    /// Collections that are known to differ.
    pub(super) differing: BTreeSet<Box<str>>,
    /// Differing collections whose session has not started.
    pub(super) session_queue: VecDeque<Box<str>>,
    pub(super) sessions: HashMap<RequestId, Session>,
    pub(super) wants: HashMap<RequestId, PendingWant>,
    /// Ids to request, in order, with their collections.
    pub(super) want_queue: VecDeque<(Box<str>, ContentId)>,
    /// All ids in `wants` and `want_queue`.
    pub(super) wanted_ids: HashSet<ContentId>,
    /// Collections whose session, or the requests that follow it, have not finished.
    pub(super) in_progress: BTreeSet<Box<str>>,
    /// Versions sent but not yet acknowledged, with their collections.
    pub(super) unacknowledged: BTreeMap<ContentId, Box<str>>,
    /// When versions were last sent after a session, or last acknowledged.
    pub(super) last_transfer_at: u64,
    pub(super) downloads: Downloads,
    pub(super) probes: Probes,
    pub(super) uploads: Uploads,
    refused: HashSet<ContentId>,
}

impl Peer {
    /// Returns whether the peer holds the collection. Assumes that it does before its first hello.
    pub(super) fn holds(&self, collection: &str) -> bool {
        self.holds
            .as_ref()
            .is_none_or(|holds| holds.includes(collection))
    }

    /// Returns whether no session or request is in flight or queued.
    pub(super) fn is_idle(&self) -> bool {
        self.sessions.is_empty()
            && self.wants.is_empty()
            && self.want_queue.is_empty()
            && self.session_queue.is_empty()
    }

    /// Dequeues the next collection to reconcile, `sys.*` first.
    ///
    /// Other collections wait until the `sys.*` sessions have finished and the peer has ingested
    /// their versions. Otherwise their versions could overflow the peer's pending buffer.
    pub(super) fn next_collection(&mut self, now: u64) -> Option<Box<str>> {
        if let Some(index) = self.session_queue.iter().position(|name| is_system(name)) {
            return self.session_queue.remove(index);
        }
        if self.session_queue.is_empty() {
            return None;
        }
        let mut running = self.sessions.values();
        let mut unacknowledged = self.unacknowledged.values();
        let is_ingesting = now.saturating_sub(self.last_transfer_at) < ACK_TIMEOUT_MS;
        if running.any(|session| is_system(&session.collection))
            || is_ingesting && unacknowledged.any(|collection| is_system(collection))
        {
            return None;
        }
        self.session_queue.pop_front()
    }

    /// Returns the number of ids in unanswered `want`s.
    pub(super) fn ids_in_flight(&self) -> usize {
        self.wants.values().map(|want| want.ids.len()).sum()
    }

    /// Queues ids to request, skipping those already wanted or previously refused from this peer.
    pub(super) fn queue_wants(
        &mut self,
        collection: &str,
        ids: impl IntoIterator<Item = ContentId>,
    ) {
        for id in ids {
            if !self.refused.contains(&id) && self.wanted_ids.insert(id) {
                self.want_queue.push_back((collection.into(), id));
            }
        }
    }

    /// Dequeues up to `max_ids` ids of a single collection.
    pub(super) fn next_want(&mut self, max_ids: usize) -> Option<(Box<str>, Vec<ContentId>)> {
        let (collection, first) = self.want_queue.pop_front()?;
        let mut ids = vec![first];
        while ids.len() < max_ids
            && self
                .want_queue
                .front()
                .is_some_and(|(next, _)| *next == collection)
        {
            ids.extend(self.want_queue.pop_front().map(|(_, id)| id));
        }
        Some((collection, ids))
    }

    /// Returns whether the collection has no session or request left.
    pub(super) fn is_done_with(&self, collection: &str) -> bool {
        !self
            .sessions
            .values()
            .any(|session| *session.collection == *collection)
            && !self
                .wants
                .values()
                .any(|want| *want.collection == *collection)
            && !self
                .want_queue
                .iter()
                .any(|(other, _)| **other == *collection)
    }

    /// Records that a version from this peer was refused, so that it is not requested again.
    pub(super) fn mark_refused(&mut self, id: ContentId) {
        if self.refused.len() < MAX_REFUSED {
            self.refused.insert(id);
        }
    }

    pub(super) fn was_refused(&self, id: &ContentId) -> bool {
        self.refused.contains(id)
    }
}
