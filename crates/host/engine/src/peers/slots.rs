//! The fair queue of peers whose next message waits for ingest capacity.

use std::collections::BTreeSet;

use crate::event::{PeerId, Principal};
use crate::limits::PeerScheduler;

/// Grants slots of one message each, weighted by message size.
#[derive(Debug, Default)]
pub(crate) struct IngestSlots {
    scheduler: PeerScheduler,
    queued: BTreeSet<PeerId>,
    /// The peer that was last granted a slot, until it has used it.
    holder: Option<PeerId>,
}

impl IngestSlots {
    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Grants a slot to the next peer. `message_bytes` gives the size of a peer's next message.
    pub(crate) fn grant(&mut self, message_bytes: impl Fn(PeerId) -> usize) -> Option<PeerId> {
        let (principal, peer) = self.scheduler.dequeue()?;
        self.scheduler
            .charge(principal, peer, 1 + message_bytes(peer) as u64, false);
        self.queued.remove(&peer);
        self.holder = Some(peer);
        self.holder
    }

    /// Ends the current slot.
    pub(crate) fn release(&mut self) {
        self.holder = None;
    }

    /// Whether a peer can start a message without overtaking the queue.
    pub(super) fn is_available_to(&self, peer: PeerId) -> bool {
        !self.has_queued() || self.holder == Some(peer)
    }

    /// Queues a peer, unless it is queued already.
    pub(super) fn enqueue(&mut self, principal: Principal, peer: PeerId) {
        if self.queued.insert(peer) {
            self.scheduler.enqueue(principal, peer);
        }
    }
}
