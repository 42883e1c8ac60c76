//! For whom a peer's work is done: turns go round by account, so that nobody has more of them
//! for having more devices, and by address among those of whom no account is known.
//!
//! Many people can be behind one address. They share its turn, each in its own; a member's
//! devices take none of it.

use std::collections::HashMap;

use minca_record::did::Did;

use crate::Engine;
use crate::event::PeerId;
use crate::turns::Turns;

/// Who shares a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Party {
    /// All devices of an account that the space's history names.
    Account(Did),
    /// All others that come from one address, by the number that stands for it
    /// ([`Event::PeerJoined`](crate::Event::PeerJoined)).
    Address(u64),
}

impl Party {
    /// Nobody who pays: the host does it for itself.
    pub const HOST: Party = Party::Address(0);
}

/// Peers who take turns: their parties do, and in each its peers. As in [`Turns`], whoever
/// is taken out is told what that cost.
#[derive(Debug, Default)]
pub struct PeerTurns {
    parties: Turns<Party>,
    /// Only where somebody wants a turn.
    peers: HashMap<Party, Turns<PeerId>>,
}

impl PeerTurns {
    /// Whether nobody wants a turn.
    pub fn is_empty(&self) -> bool {
        self.parties.is_empty()
    }

    /// Puts a peer in line who isn't.
    pub fn join(&mut self, party: Party, peer: PeerId) {
        let peers = self.peers.entry(party).or_default();
        let is_first = peers.is_empty();
        peers.join(peer);
        if is_first {
            self.parties.join(party);
        }
    }

    /// Takes whoever is next out of line; [`PeerTurns::gave`] is to follow.
    pub fn take_next(&mut self) -> Option<(Party, PeerId)> {
        let party = self.parties.take_next()?;
        let peer = self.peers.get_mut(&party)?.take_next()?;
        Some((party, peer))
    }

    /// What the turn cost that a peer had, and whether it wants another.
    pub fn gave(&mut self, party: Party, peer: PeerId, cost: u64, wants_more: bool) {
        let Some(peers) = self.peers.get_mut(&party) else {
            return;
        };
        peers.gave(peer, cost, wants_more);
        let has_more = !peers.is_empty();
        if !has_more {
            self.peers.remove(&party);
        }
        self.parties.gave(party, cost, has_more);
    }
}

impl Engine {
    /// For whom a peer's work is done.
    pub(crate) fn party(&self, id: PeerId) -> Party {
        let Some(peer) = self.peers.get(&id) else {
            return Party::HOST;
        };
        let accounts = peer.shown.into_iter().chain([peer.did]);
        let named = accounts.into_iter().find(|account| self.names(account));
        named.map_or(Party::Address(peer.address), Party::Account)
    }

    /// Whether a peer is somebody the space's history names (03 §3.4), by the note it showed
    /// or by its own key.
    pub fn is_named(&self, peer: PeerId) -> bool {
        matches!(self.party(peer), Party::Account(_))
    }
}
