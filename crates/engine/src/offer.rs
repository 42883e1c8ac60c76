//! Sending a peer what it lacks, after a session (05 §6.3).
//!
//! Newest first, and the versions of one record in one message: a reader takes
//! them in at once, and nothing of them waits for its first version.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use minca_sync::message::write_versions;

use crate::Engine;
use crate::allowance::WORK;
use crate::answer::wire_form;
use crate::event::{Count, Millis, PeerId};
use crate::peer::Peer;
use crate::reads::ReadFor;
use crate::rows::{Found, StoredVersion};

/// Ids whose records are looked up at once, and so kept together.
const IDS_PER_GROUPING: usize = 4_000;

impl Engine {
    /// Goes on sending a peer what it lacks, while it takes what it is sent. What others write
    /// meanwhile may keep its buffer filled: one message goes out beside that all the same.
    pub(crate) fn offer_more(&mut self, id: PeerId, now: Millis) {
        let has_none = |peer: &Peer| peer.offers.is_empty() || peer.offers.held_until.is_some();
        if self.peers.get(&id).is_none_or(|peer| has_none(peer)) {
            return;
        }
        let free_at = self.allowances.free_at(&self.payer(id));
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if free_at > now {
            peer.offers.held_until = Some(free_at);
            self.count(Count::Limited(WORK));
            return;
        }
        let most = match peer.offers.unsent {
            0 => self.config.unsent_bytes,
            _ => self.config.offer_bytes,
        };
        if peer.offers.reading || peer.unsent > most {
            return;
        }
        if !peer.offers.is_grouped() {
            let count = peer.offers.to_group.len().min(IDS_PER_GROUPING);
            let ids: Vec<ContentId> = peer.offers.to_group.drain(..count).collect();
            if !ids.is_empty() {
                self.read_grouping(id, ids);
            }
            return;
        }
        let ids = peer.offers.next_message(self.config.ids_per_request);
        self.read_offer(id, ids);
    }

    /// Has the records looked up that versions belong to.
    fn read_grouping(&mut self, id: PeerId, ids: Vec<ContentId>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.offers.reading = true;
        self.read(ReadFor::Grouping { peer: id, ids });
    }

    /// Puts the versions of one record together, in the place of its newest.
    pub(crate) fn group_offers(&mut self, id: PeerId, ids: Vec<ContentId>, found: &Found) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let mut order: Vec<Vec<ContentId>> = Vec::new();
        let mut place: HashMap<&str, usize> = HashMap::new();
        for id in ids {
            let Some(held) = found.versions.get(&id) else {
                peer.offers.noted.remove(&id);
                continue;
            };
            let at = *place.entry(&held.key).or_insert_with(|| {
                order.push(Vec::new());
                order.len() - 1
            });
            order[at].push(id);
        }
        peer.offers.reading = false;
        peer.offers.put(order);
        self.served(id, found.versions.len(), 0);
        self.to_pump.insert(id);
    }

    /// Has the versions of one message read.
    fn read_offer(&mut self, id: PeerId, ids: Vec<ContentId>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.offers.reading = true;
        self.read(ReadFor::Offer { peer: id, ids });
    }

    /// Sends a message of versions; those it had no room for go in the next.
    pub(crate) fn offer(&mut self, id: PeerId, ids: Vec<ContentId>, versions: &[StoredVersion]) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.offers.reading = false;
        let rest = match versions.last() {
            Some(last) => ids
                .iter()
                .position(|id| *id == last.id)
                .map_or(0, |at| at + 1),
            None => ids.len(),
        };
        let (sent, left) = ids.split_at(rest);
        for id in sent {
            peer.offers.noted.remove(id);
        }
        if !left.is_empty() {
            peer.offers.put_back(left.to_vec());
        }
        self.to_pump.insert(id);
        if !versions.is_empty() {
            let bytes: Vec<Vec<u8>> = versions.iter().map(wire_form).collect();
            self.served(id, bytes.len(), bytes.iter().map(Vec::len).sum());
            self.send(id, |out| {
                write_versions(out, None, bytes.iter().map(Vec::as_slice))
            });
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.offers.unsent = peer.unsent;
            }
        }
    }
}
