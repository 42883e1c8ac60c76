//! Hierarchical fair queueing by cost: across lanes, then spaces, then accounts or addresses, then
//! peers. A light user is served promptly, and a sole user gets all the capacity.

use std::collections::{BTreeMap, HashMap, VecDeque};

use engine::{Lane, Party, PeerId, PeerTurns, Turns};
use minca_record::content_id::ContentId;

/// The origin and priority of a queued item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Submitter {
    pub(crate) lane: Lane,
    pub(crate) space: ContentId,
    pub(crate) party: Party,
    pub(crate) peer: PeerId,
}

impl Submitter {
    /// The host's own background work for `space`.
    pub(crate) fn host(space: ContentId) -> Submitter {
        Submitter {
            lane: Lane::Bulk,
            space,
            party: Party::HOST,
            peer: PeerId::BUCKET,
        }
    }
}

/// Costs may be in any one unit. An item costs at least 1.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    lanes: Turns<Lane>,
    spaces: BTreeMap<Lane, Turns<ContentId>>,
    /// Neither this map nor `waiting` keeps empty entries.
    peers: HashMap<(Lane, ContentId), PeerTurns>,
    waiting: HashMap<Submitter, VecDeque<(T, u64)>>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue {
            lanes: Turns::default(),
            spaces: BTreeMap::new(),
            peers: HashMap::new(),
            waiting: HashMap::new(),
        }
    }
}

impl<T> FairQueue<T> {
    /// Items of one submitter keep their order.
    pub(crate) fn push(&mut self, from: Submitter, item: T, cost: u64) {
        let Submitter {
            lane,
            space,
            party,
            peer,
        } = from;
        let waiting = self.waiting.entry(from).or_default();
        waiting.push_back((item, cost.max(1)));
        if waiting.len() > 1 {
            return;
        }
        let peers = self.peers.entry((lane, space)).or_default();
        let is_first_peer = peers.is_empty();
        peers.join(party, peer);
        if !is_first_peer {
            return;
        }
        let spaces = self.spaces.entry(lane).or_default();
        let is_first_space = spaces.is_empty();
        spaces.join(space);
        if is_first_space {
            self.lanes.join(lane);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let lane = self.lanes.take_next()?;
        let spaces = self.spaces.get_mut(&lane)?;
        let space = spaces.take_next()?;
        let peers = self.peers.get_mut(&(lane, space))?;
        let (party, peer) = peers.take_next()?;
        let from = Submitter {
            lane,
            space,
            party,
            peer,
        };
        let waiting = self.waiting.get_mut(&from)?;
        let (item, cost) = waiting.pop_front()?;

        let has_more = !waiting.is_empty();
        if !has_more {
            self.waiting.remove(&from);
        }
        peers.gave(party, peer, cost, has_more);
        let has_more = !peers.is_empty();
        if !has_more {
            self.peers.remove(&(lane, space));
        }
        spaces.gave(space, cost, has_more);
        let has_more = !spaces.is_empty();
        self.lanes.gave(lane, cost, has_more);
        Some(item)
    }
}

#[cfg(test)]
mod tests;
