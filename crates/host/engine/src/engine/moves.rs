//! Lets the peers' sockets outlive this engine: keeps their tickets current, and offers to park
//! them.

use minca_record::did::Did;

use super::Engine;
use crate::access::PeerRank;
use crate::connection::encode;
use crate::event::{Effect, Millis, ParkingOffer, PeerId};
use crate::outbox::Outbox;
use crate::parking::stamp;
use crate::ticket::Ticket;

/// A space whose access history and collections take more memory than this keeps its peers, because
/// opening it again would noticeably delay the next write. This is about 100 access changes.
const MAX_PARKED_HISTORY_BYTES: usize = 256 << 10;

/// A space with more collections keeps its peers, because the store checks stamps in bulk.
const MAX_PARKED_COLLECTIONS: usize = 64;

/// The largest hello that a front-end keeps for a parked socket, outside its memory budget.
const MAX_REPLY_BYTES: usize = 4 << 10;

impl Engine {
    /// Records that a peer has gained read access. Until then, nothing that it does counts as
    /// activity, because a removed member's app redials for as long as it runs.
    pub(super) fn on_new_reader(&mut self, now: Millis) {
        self.out.push_first(Effect::WakeParked);
        self.ingest.restore_wait_mut().on_new_reader(now);
        self.quiet.restart(now);
    }

    /// Like [`Engine::joining_rank`], for a peer that presents a ticket.
    pub fn reattaching_rank(
        &mut self,
        session: &Did,
        read_key: Option<Did>,
        ticket: &Ticket,
        now: Millis,
    ) -> Option<PeerRank> {
        let rank = self.joining_rank(session, read_key, now)?;
        let mut accounts = ticket.who.account().into_iter().chain([*session]);
        let member_rank = accounts.find_map(|account| self.member_rank(account));
        Some(member_rank.unwrap_or(rank))
    }

    /// The rank of the devices of `account`, or `None` if it is not a current member.
    pub fn member_rank(&mut self, account: Did) -> Option<PeerRank> {
        let is_member = self.judge.check_member(&account);
        is_member.then_some(PeerRank::Member(account))
    }

    /// The account that a connected peer has proved, or else its session key. `None` while the peer
    /// is on probation, or its `who` is awaited or being checked.
    pub fn identity(&self, peer: PeerId, now: Millis) -> Option<Did> {
        self.peers.get(peer)?.connection.presence().identity(now)
    }

    /// Withdraws and issues tickets. Call at the end of an event.
    pub(super) fn update_tickets(&mut self) {
        self.peers.finish_event(|id, peer| {
            let presence = peer.connection.presence();
            let can_move = presence.is_settled()
                && peer.sync.is_between_exchanges()
                && peer.downloads.is_empty()
                && !self.fetcher.awaits(id);
            let ticket = |out: &Outbox| Ticket {
                who: presence.who(),
                interests: peer.sync.interests().clone(),
                last_request: out.last_request(),
            };
            peer.tickets.update(id, can_move, ticket, &mut self.out);
        });
    }

    /// Offers to park all peers that may read, or none. A peer that stayed attached could write
    /// without warning, and the parked peers would then receive the write later than a push.
    pub(super) fn offer_parking(&mut self, now: Millis) {
        if !self.quiet.take_due(now) || self.peers.is_empty() {
            return;
        }
        // A front-end may decline, so the offer is repeated.
        self.quiet.restart(now);
        if let Some(offers) = self.parking_offers() {
            for (peer, offer) in offers {
                self.out.push(Effect::Park { peer, offer });
            }
        }
    }

    fn parking_offers(&mut self) -> Option<Vec<(PeerId, Box<ParkingOffer>)>> {
        let can_park = self.ingest.is_settled()
            && self.judge.is_settled()
            && !self.access.is_key_in_doubt()
            && self.fetcher.is_finished()
            && self.history_memory() <= MAX_PARKED_HISTORY_BYTES
            && self.sets.collection_sums().len() <= MAX_PARKED_COLLECTIONS;
        if !can_park {
            return None;
        }

        let filter = self.ingest.filter();
        let stamp = stamp(
            self.sets.collection_sums(),
            self.access.read_key(),
            filter.policy(),
        );

        let mut offers = Vec::new();
        for (id, peer) in self.peers.iter_mut() {
            if !peer.connection.is_open() {
                continue;
            }
            let is_quiet = peer.tickets.is_issued()
                && peer.inbox.is_empty()
                && !peer.sync.owes_hello()
                && !peer.connection.is_slowed();
            let interests = peer.sync.interests().clone();
            let reply = encode(&self.host, |buffer| {
                self.sets
                    .write_reply(buffer, filter.holds(), interests.depth);
            });
            if !is_quiet || reply.len() > MAX_REPLY_BYTES {
                return None;
            }

            offers.push((
                id,
                Box::new(ParkingOffer {
                    stamp,
                    interests,
                    reply,
                    is_silent: peer.sync.has_gap(),
                }),
            ));
        }
        Some(offers)
    }
}
