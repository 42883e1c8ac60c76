//! Validated versions, and the fair queue in which they wait to be judged.
//!
//! One peer's live write does not wait behind another's bulk upload. Access changes and deletes get
//! every second slot, however long the queue is.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use limits::FairScheduler;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::version::Version;

use crate::event::{Lane, Millis, PeerId, Principal};
use crate::limits::PeerScheduler;
use crate::validator::ValidatedVersion;

/// Identifies an inbound batch. Increases in arrival order.
pub(crate) type BatchId = u64;

/// The origin of a version, recorded on arrival because the peer may disconnect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    /// The connection that receives the acknowledgement.
    pub(crate) peer: PeerId,
    /// The session under which a refusal is cached.
    pub(crate) did: Did,
    /// [`Principal::Account`] if the sender is a current member.
    pub(crate) principal: Principal,
    /// See [`Interests::checks_files`](crate::Interests::checks_files).
    pub(crate) checks_files: bool,
}

impl Sender {
    /// Whether its versions may exceed the allowance for outsiders.
    pub(super) fn is_trusted(&self) -> bool {
        self.peer == PeerId::BUCKET || matches!(self.principal, Principal::Account(_))
    }

    /// The host itself, as [`PeerId::BUCKET`] or [`PeerId::WAITING`].
    pub(super) fn host(peer: PeerId, did: Did) -> Sender {
        Sender {
            peer,
            did,
            principal: Principal::HOST,
            checks_files: false,
        }
    }
}

/// A validated version (02 §9 steps 1–6) that has not been committed yet.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(super) validated: Arc<ValidatedVersion>,
    pub(crate) sender: Sender,
    /// `None` for an embargoed version, which is judged again only to release its files.
    pub(crate) batch: Option<BatchId>,
    pub(crate) received_at: Millis,
    /// Approximate canonical size, for the limits of the waiting set.
    pub(super) bytes: usize,
    /// The row read included its record's first version, if that is stored.
    pub(super) has_first: bool,
}

impl Candidate {
    pub(super) fn new(
        validated: ValidatedVersion,
        sender: Sender,
        batch: Option<BatchId>,
        received_at: Millis,
    ) -> Candidate {
        Candidate {
            bytes: validated.bytes(),
            validated: Arc::new(validated),
            sender,
            batch,
            received_at,
            has_first: false,
        }
    }

    pub(crate) fn id(&self) -> ContentId {
        self.version().id()
    }

    pub(crate) fn is_access_change(&self) -> bool {
        self.validated.event.is_some()
    }

    pub(super) fn version(&self) -> &Version {
        &self.validated.checked.version
    }

    pub(super) fn is_embargoed(&self) -> bool {
        self.batch.is_none()
    }

    /// Whether it deletes an ordinary record.
    pub(super) fn is_deletion(&self) -> bool {
        self.version().deleted() && !self.is_access_change()
    }

    fn lane(&self) -> Lane {
        if self.is_access_change() || self.version().deleted() {
            Lane::Change
        } else {
            Lane::Bulk
        }
    }
}

/// Each peer's candidates stay in arrival order.
#[derive(Debug, Default)]
pub(super) struct CandidateQueue {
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
    pub(super) fn is_empty(&self) -> bool {
        self.retries.is_empty() && self.lanes.is_empty()
    }

    /// Appends a peer's candidates.
    pub(super) fn push(&mut self, principal: Principal, peer: PeerId, candidates: Vec<Candidate>) {
        let Some(first) = candidates.first().map(Candidate::lane) else {
            return;
        };
        let queue = self.by_peer.entry(peer).or_default();
        let is_first = queue.is_empty();
        queue.extend(candidates);
        if is_first {
            self.enqueue(first, principal, peer);
        }
    }

    pub(super) fn push_front(&mut self, candidate: Candidate) {
        self.retries.push_front(candidate);
    }

    /// Adds a candidate behind the other retries.
    pub(super) fn push_retry(&mut self, candidate: Candidate) {
        self.retries.push_back(candidate);
    }

    pub(super) fn pop(&mut self) -> Option<Candidate> {
        if let Some(candidate) = self.retries.pop_front() {
            return Some(candidate);
        }
        let lane = self.lanes.dequeue()?;
        let (principal, peer) = self.peers(lane).dequeue()?;
        let queue = self.by_peer.get_mut(&peer)?;
        let candidate = queue.pop_front();
        let next = queue.front().map(Candidate::lane);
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
