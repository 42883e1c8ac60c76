//! Fair queueing across peers, in which extra devices give an account no extra share.

use std::collections::HashMap;

use limits::FairScheduler;

use crate::event::{PeerId, Principal};

/// A two-level [`FairScheduler`]: across principals, then across each principal's peers.
#[derive(Debug, Default)]
pub struct PeerScheduler {
    principals: FairScheduler<Principal>,
    /// Has no empty entries.
    peers: HashMap<Principal, FairScheduler<PeerId>>,
}

impl PeerScheduler {
    /// Whether no peer is queued.
    pub fn is_empty(&self) -> bool {
        self.principals.is_empty()
    }

    /// Queues a peer that is not already queued.
    pub fn enqueue(&mut self, principal: Principal, peer: PeerId) {
        let peers = self.peers.entry(principal).or_default();
        let is_first = peers.is_empty();
        peers.enqueue(peer);
        if is_first {
            self.principals.enqueue(principal);
        }
    }

    /// Removes the next peer. Must be followed by [`PeerScheduler::charge`].
    pub fn dequeue(&mut self) -> Option<(Principal, PeerId)> {
        let principal = self.principals.dequeue()?;
        let peer = self.peers.get_mut(&principal)?.dequeue()?;
        Some((principal, peer))
    }

    /// Records the cost of serving a dequeued peer, and queues it again if `requeue`.
    pub fn charge(&mut self, principal: Principal, peer: PeerId, cost: u64, requeue: bool) {
        let Some(peers) = self.peers.get_mut(&principal) else {
            return;
        };
        peers.charge(peer, cost, requeue);
        let has_more = !peers.is_empty();
        if !has_more {
            self.peers.remove(&principal);
        }
        self.principals.charge(principal, cost, has_more);
    }
}
