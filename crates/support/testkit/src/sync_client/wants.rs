//! The ids that a device has requested on its socket, and those that it has yet to request.

use std::collections::{HashMap, HashSet, VecDeque};

use minca_record::content_id::ContentId;
use minca_sync::message::{MAX_IDS, RequestId};

use super::{Millis, is_stale};

const MAX_IN_FLIGHT: usize = 4;

pub(super) struct OpenWant {
    pub(super) collection: Box<str>,
    pub(super) ids: Vec<ContentId>,
    sent_at: Millis,
}

/// Like upstream's client, the queue accepts an id that is in flight or has already arrived.
#[derive(Default)]
pub(super) struct Wants {
    open: HashMap<RequestId, OpenWant>,
    /// An entry counts only while its id is in `queued`.
    order: VecDeque<ContentId>,
    /// The collection of each queued id.
    queued: HashMap<ContentId, Box<str>>,
}

impl Wants {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.queued.is_empty()
    }

    pub(super) fn has_collection(&self, collection: &str) -> bool {
        let open = self.open.values().map(|want| &want.collection);
        open.chain(self.queued.values())
            .any(|name| &**name == collection)
    }

    pub(super) fn contains(&self, id: &ContentId) -> bool {
        self.queued.contains_key(id) || self.open.values().any(|want| want.ids.contains(id))
    }

    /// The ids of a `want` that is still open.
    pub(super) fn requested_by(&self, request: RequestId) -> Option<HashSet<ContentId>> {
        Some(self.open.get(&request)?.ids.iter().copied().collect())
    }

    pub(super) fn push_back(&mut self, collection: &str, ids: &[ContentId]) {
        for id in ids {
            if self.queued.insert(*id, collection.into()).is_none() {
                self.order.push_back(*id);
            }
        }
    }

    pub(super) fn push_front(&mut self, collection: &str, ids: &[ContentId]) {
        for id in ids.iter().rev() {
            self.queued.insert(*id, collection.into());
            self.order.push_front(*id);
        }
    }

    pub(super) fn can_open(&self) -> bool {
        self.open.len() < MAX_IN_FLIGHT && !self.queued.is_empty()
    }

    /// Moves the next ids of one collection into a `want`, and returns them.
    pub(super) fn open(&mut self, request: RequestId, now: Millis) -> Vec<ContentId> {
        let first = self.order.iter().find_map(|id| self.queued.get(id));
        let collection = first.expect("the queue is not empty").clone();
        let mut ids = Vec::new();
        while ids.len() < MAX_IDS
            && let Some(id) = self
                .order
                .pop_front_if(|id| self.queued.get(id).is_none_or(|name| *name == collection))
        {
            if self.queued.remove(&id).is_some() {
                ids.push(id);
            }
        }
        let want = OpenWant {
            collection,
            ids: ids.clone(),
            sent_at: now,
        };
        self.open.insert(request, want);
        ids
    }

    pub(super) fn close(&mut self, request: RequestId) -> OpenWant {
        self.open.remove(&request).expect("the `want` is open")
    }

    /// Drops the stale requests, and returns whether there were any.
    pub(super) fn sweep(&mut self, now: Millis) -> bool {
        let count = self.open.len();
        self.open.retain(|_, want| !is_stale(want.sent_at, now));
        self.open.len() < count
    }
}
