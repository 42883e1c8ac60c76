//! The fair queue of validated versions waiting to be judged.
//!
//! One peer's live write does not wait behind another's bulk upload. Access changes and deletes get
//! every second slot, however long the queue is.

use std::collections::{HashMap, VecDeque};

use crate::event::{Lane, PeerId};
use crate::pipeline::Candidate;
use crate::principal::{PeerScheduler, Principal};
use limits::FairScheduler;

/// Each peer's candidates stay in arrival order.
#[derive(Debug, Default)]
pub(crate) struct CandidateQueue {
    /// Candidates to judge again. They precede all others.
    retries: VecDeque<Candidate>,
    lanes: FairScheduler<Lane>,
    /// Peers whose next candidate is an access change or a delete.
    changes: PeerScheduler,
    others: PeerScheduler,
    /// Has no empty entries.
    by_peer: HashMap<PeerId, VecDeque<Candidate>>,
}

impl CandidateQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.retries.is_empty() && self.lanes.is_empty()
    }

    /// Appends a peer's candidates.
    pub(crate) fn push(&mut self, principal: Principal, peer: PeerId, candidates: Vec<Candidate>) {
        let Some(first) = candidates.first().map(lane_of) else {
            return;
        };
        let queue = self.by_peer.entry(peer).or_default();
        let is_first = queue.is_empty();
        queue.extend(candidates);
        if is_first {
            self.enqueue(first, principal, peer);
        }
    }

    pub(crate) fn push_front(&mut self, candidate: Candidate) {
        self.retries.push_front(candidate);
    }

    pub(crate) fn pop(&mut self) -> Option<Candidate> {
        if let Some(candidate) = self.retries.pop_front() {
            return Some(candidate);
        }
        let lane = self.lanes.dequeue()?;
        let (principal, peer) = self.peers(lane).dequeue()?;
        let queue = self.by_peer.get_mut(&peer)?;
        let candidate = queue.pop_front();
        let next = queue.front().map(lane_of);
        if next.is_none() {
            self.by_peer.remove(&peer);
        }
        self.peers(lane)
            .charge(principal, peer, 1, next == Some(lane));
        let has_more = !self.peers(lane).is_empty();
        self.lanes.charge(lane, 1, has_more);
        if let Some(next) = next.filter(|next| *next != lane) {
            self.enqueue(next, principal, peer);
        }
        candidate
    }

    fn peers(&mut self, lane: Lane) -> &mut PeerScheduler {
        match lane {
            Lane::Change => &mut self.changes,
            Lane::Live | Lane::Bulk => &mut self.others,
        }
    }

    fn enqueue(&mut self, lane: Lane, principal: Principal, peer: PeerId) {
        let peers = self.peers(lane);
        let is_first = peers.is_empty();
        peers.enqueue(principal, peer);
        if is_first {
            self.lanes.enqueue(lane);
        }
    }
}

fn lane_of(candidate: &Candidate) -> Lane {
    match candidate.validated.event.is_some() || candidate.version().deleted() {
        true => Lane::Change,
        false => Lane::Bulk,
    }
}
