//! A cache of refused versions, so that they are not requested from the same peer again.
//!
//! The key includes the peer, because a stranger's corrupted copy has the id of the genuine version
//! (02 §9.5).

use std::collections::{HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::Engine;
use crate::event::Metric;

/// Evicts the oldest entry first.
#[derive(Debug)]
pub(crate) struct Refusals {
    capacity: usize,
    order: VecDeque<(Did, ContentId)>,
    known: HashMap<(Did, ContentId), &'static str>,
}

impl Refusals {
    pub(crate) fn new(capacity: usize) -> Refusals {
        Refusals {
            capacity,
            order: VecDeque::new(),
            known: HashMap::new(),
        }
    }

    /// Returns whether an older entry was evicted.
    pub(crate) fn insert(&mut self, peer: Did, id: ContentId, reason: &'static str) -> bool {
        if self.capacity == 0 || self.known.insert((peer, id), reason).is_some() {
            return false;
        }
        self.order.push_back((peer, id));
        if self.order.len() <= self.capacity {
            return false;
        }
        let oldest = self.order.pop_front();
        oldest.is_some_and(|oldest| self.known.remove(&oldest).is_some())
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn contains(&self, peer: Did, id: ContentId) -> bool {
        self.known.contains_key(&(peer, id))
    }

    pub(crate) fn reason(&self, peer: Did, id: ContentId) -> Option<&'static str> {
        self.known.get(&(peer, id)).copied()
    }
}

impl Engine {
    pub(crate) fn cache_refusal(&mut self, peer: Did, id: ContentId, reason: &'static str) {
        self.waiting.note_refusal(id, reason);
        if self.refusals.insert(peer, id, reason) {
            self.record(Metric::Limited("refusals"));
        }
    }
}
