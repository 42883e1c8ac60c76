//! Hierarchical fair queueing by cost. Capacity is shared first between lanes, then between payers,
//! then spaces, then principals (accounts or addresses), and finally peers. A submitter with little
//! work is served promptly, and a submitter without competition gets all the capacity.

use std::collections::{BTreeMap, HashMap, VecDeque};

use engine::{Lane, PeerId, PeerScheduler, Principal};
use limits::FairScheduler;
use minca_record::content_id::ContentId;

use super::payer_index::{PayerId, PayerIndex};

/// The origin and priority of a queued item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Submitter {
    pub(crate) lane: Lane,
    pub(crate) space: ContentId,
    pub(crate) principal: Principal,
    pub(crate) peer: PeerId,
}

impl Submitter {
    /// A peer's work in the lowest-priority lane.
    pub(crate) fn bulk(space: ContentId, principal: Principal, peer: PeerId) -> Submitter {
        Submitter {
            lane: Lane::Bulk,
            space,
            principal,
            peer,
        }
    }

    /// The host's own background work for `space`.
    pub(crate) fn host(space: ContentId) -> Submitter {
        Submitter::bulk(space, Principal::HOST, PeerId::BUCKET)
    }
}

/// A queue that shares service fairly between submitters, according to the cost of their items.
/// Costs may be in any unit that all items share, and an item costs at least 1.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    lanes: FairScheduler<Lane>,
    index: PayerIndex,
    payers: BTreeMap<Lane, FairScheduler<PayerId>>,
    /// The spaces with waiting items, by lane and payer. The maps `spaces`, `peers` and `waiting`
    /// keep no empty entries.
    spaces: HashMap<(Lane, PayerId), FairScheduler<ContentId>>,
    peers: HashMap<(Lane, ContentId), PeerScheduler>,
    waiting: HashMap<Submitter, VecDeque<(T, u64)>>,
}

impl<T> FairQueue<T> {
    pub(crate) fn new(index: PayerIndex) -> FairQueue<T> {
        FairQueue {
            lanes: FairScheduler::default(),
            index,
            payers: BTreeMap::new(),
            spaces: HashMap::new(),
            peers: HashMap::new(),
            waiting: HashMap::new(),
        }
    }

    /// Adds an item. Items from the same submitter are popped in the order in which they were
    /// pushed.
    pub(crate) fn push(&mut self, from: Submitter, item: T, cost: u64) {
        let Submitter {
            lane,
            space,
            principal,
            peer,
        } = from;
        let waiting = self.waiting.entry(from).or_default();
        waiting.push_back((item, cost.max(1)));
        if waiting.len() > 1 {
            return;
        }
        let peers = self.peers.entry((lane, space)).or_default();
        let is_first_peer = peers.is_empty();
        peers.enqueue(principal, peer);
        if !is_first_peer {
            return;
        }
        let payer = self.index.payer_of(space);
        let spaces = self.spaces.entry((lane, payer)).or_default();
        let is_first_space = spaces.is_empty();
        spaces.enqueue(space);
        if !is_first_space {
            return;
        }
        let payers = self.payers.entry(lane).or_default();
        let is_first_payer = payers.is_empty();
        payers.enqueue(payer);
        if is_first_payer {
            self.lanes.enqueue(lane);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let lane = self.lanes.dequeue()?;
        let payers = self.payers.get_mut(&lane)?;
        let payer = payers.dequeue()?;
        let spaces = self.spaces.get_mut(&(lane, payer))?;
        let space = spaces.dequeue()?;
        let peers = self.peers.get_mut(&(lane, space))?;
        let (principal, peer) = peers.dequeue()?;
        let from = Submitter {
            lane,
            space,
            principal,
            peer,
        };
        let waiting = self.waiting.get_mut(&from)?;
        let (item, cost) = waiting.pop_front()?;

        let has_more = !waiting.is_empty();
        if !has_more {
            self.waiting.remove(&from);
        }
        peers.charge(principal, peer, cost, has_more);
        let has_more = !peers.is_empty();
        if !has_more {
            self.peers.remove(&(lane, space));
        }
        spaces.charge(space, cost, has_more);
        let has_more = !spaces.is_empty();
        if !has_more {
            self.spaces.remove(&(lane, payer));
        }
        payers.charge(payer, cost, has_more);
        let has_more = !payers.is_empty();
        self.lanes.charge(lane, cost, has_more);
        Some(item)
    }
}

#[cfg(test)]
mod tests;
