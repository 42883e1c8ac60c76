//! What was refused from whom, so that it is not asked of that peer again.
//!
//! Never by id alone: a stranger's mangled copy has the genuine version's id
//! (02 §9.5).

use std::collections::{HashMap, VecDeque};

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::Engine;
use crate::event::Count;

/// A bounded memory of (peer, id); the oldest is forgotten first.
#[derive(Debug)]
pub(crate) struct Refusals {
    most: usize,
    order: VecDeque<(Did, ContentId)>,
    known: HashMap<(Did, ContentId), &'static str>,
}

impl Refusals {
    pub(crate) fn new(most: usize) -> Refusals {
        Refusals {
            most,
            order: VecDeque::new(),
            known: HashMap::new(),
        }
    }

    /// Remembers one more. True where there was no room, and an older one was forgotten for it.
    pub(crate) fn remember(&mut self, peer: Did, id: ContentId, reason: &'static str) -> bool {
        if self.most == 0 || self.known.insert((peer, id), reason).is_some() {
            return false;
        }
        self.order.push_back((peer, id));
        if self.order.len() <= self.most {
            return false;
        }
        let oldest = self.order.pop_front();
        oldest.is_some_and(|oldest| self.known.remove(&oldest).is_some())
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn knows(&self, peer: Did, id: ContentId) -> bool {
        self.known.contains_key(&(peer, id))
    }

    pub(crate) fn reason(&self, peer: Did, id: ContentId) -> Option<&'static str> {
        self.known.get(&(peer, id)).copied()
    }
}

impl Engine {
    /// Remembers that a version was refused from a peer.
    pub(crate) fn remember_refused(&mut self, peer: Did, id: ContentId, reason: &'static str) {
        self.waiting.note_refusal(id, reason);
        if self.refusals.remember(peer, id, reason) {
            self.count(Count::Limited("refusals"));
        }
    }
}
