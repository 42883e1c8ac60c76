//! The unit of fairness: an account, or an address for peers without a known account.
//!
//! Extra devices give an account no extra share. Anonymous peers behind one address split that
//! address's share, and members' devices use none of it.

use std::collections::HashMap;

use minca_record::did::Did;

use crate::Engine;
use crate::event::PeerId;
use limits::FairScheduler;

/// The owner of a CPU budget and of a share in fair queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Principal {
    /// All devices of an account that the space's history names.
    Account(Did),
    /// All other peers from one address, by its id in
    /// [`Event::PeerJoined`](crate::Event::PeerJoined).
    Address(u64),
}

impl Principal {
    /// The host's own work.
    pub const HOST: Principal = Principal::Address(0);
}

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

impl Engine {
    pub(crate) fn principal(&self, id: PeerId) -> Principal {
        let Some(peer) = self.peers.get(&id) else {
            return Principal::HOST;
        };
        let accounts = peer.account.into_iter().chain([peer.did]);
        let named = accounts
            .into_iter()
            .find(|account| self.names_account(account));
        named.map_or(Principal::Address(peer.address), Principal::Account)
    }

    /// Whether the space's history names the peer's account or key (03 §3.4).
    pub fn is_named(&self, peer: PeerId) -> bool {
        matches!(self.principal(peer), Principal::Account(_))
    }
}
