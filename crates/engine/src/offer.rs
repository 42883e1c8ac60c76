//! Sends a peer the versions that a session found it lacks (05 §6.3).
//!
//! Versions go newest first. Those of one record share a message, so the receiver never has to wait
//! for a first version.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use minca_sync::message::write_versions;

use crate::Engine;
use crate::cpu_limiter::CPU_LIMIT;
use crate::event::{Metric, Millis, PeerId};
use crate::peer::Peer;
use crate::reads::ReadPurpose;
use crate::responder::wire_form;
use crate::rows::{RowSet, StoredVersion};

/// Ids per record lookup. Versions are grouped only within one lookup.
const IDS_PER_GROUPING: usize = 4_000;

impl Engine {
    /// Starts the next read for a peer's offers. One message may be in flight even if live writes
    /// keep the backlog filled.
    pub(crate) fn offer_more(&mut self, id: PeerId, now: Millis) {
        let has_none =
            |peer: &Peer| peer.offers.is_empty() || peer.offers.throttled_until.is_some();
        if self.peers.get(&id).is_none_or(|peer| has_none(peer)) {
            return;
        }
        let free_at = self.cpu.free_at(&self.requester(id));
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        if free_at > now {
            peer.offers.throttled_until = Some(free_at);
            self.record(Metric::Limited(CPU_LIMIT));
            return;
        }
        let most = match peer.offers.backlog {
            0 => self.config.max_backlog_bytes,
            _ => self.config.offer_bytes,
        };
        if peer.offers.reading || peer.backlog > most {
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

    fn read_grouping(&mut self, id: PeerId, ids: Vec<ContentId>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.offers.reading = true;
        self.read(ReadPurpose::Grouping { peer: id, ids });
    }

    /// Groups ids by record, at the position of each record's newest version.
    pub(crate) fn group_offers(&mut self, id: PeerId, ids: Vec<ContentId>, found: &RowSet) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let mut order: Vec<Vec<ContentId>> = Vec::new();
        let mut place: HashMap<&str, usize> = HashMap::new();
        for id in ids {
            let Some(held) = found.versions.get(&id) else {
                peer.offers.ids.remove(&id);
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
        self.charge_serving(id, found.versions.len(), 0);
        self.to_poll.insert(id);
    }

    fn read_offer(&mut self, id: PeerId, ids: Vec<ContentId>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.offers.reading = true;
        self.read(ReadPurpose::Offer { peer: id, ids });
    }

    /// Sends one message of versions and requeues those that did not fit.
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
            peer.offers.ids.remove(id);
        }
        if !left.is_empty() {
            peer.offers.put_back(left.to_vec());
        }
        self.to_poll.insert(id);
        if !versions.is_empty() {
            let bytes: Vec<Vec<u8>> = versions.iter().map(wire_form).collect();
            self.charge_serving(id, bytes.len(), bytes.iter().map(Vec::len).sum());
            self.send(id, |out| {
                write_versions(out, None, bytes.iter().map(Vec::as_slice))
            });
            if let Some(peer) = self.peers.get_mut(&id) {
                peer.offers.backlog = peer.backlog;
            }
        }
    }
}
