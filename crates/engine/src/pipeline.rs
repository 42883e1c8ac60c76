//! The ingest pipeline, from a peer's message to committed rows (05 §8, 02 §9).
//!
//! An **inbound batch** is one message's versions. Batches of one peer keep their order; those of
//! different peers run concurrently. After validation the versions are **candidates**. A round of
//! candidates is judged after one read of the rows they refer to. Accepted versions join the open
//! **group**, which is committed after the previous group.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_record::requirement::is_access_collection;
use minca_record::version::{Version, VersionError};

use crate::candidates::CandidateQueue;
use crate::cpu_limiter::Requester;
use crate::event::{JobId, Millis, PeerId};
use crate::overlay::{BatchBuilder, GroupNumber, Overlay};
use crate::round::{Round, RoundState};
use crate::rows::{Batch, RowQuery, RowSet, VersionRow};
use crate::validator::ValidatedVersion;
use crate::waiting::WaitingSet;

/// Identifies an inbound batch. Increases in arrival order.
pub(crate) type BatchId = u64;

/// A validated version (02 §9 steps 1–6) that has not been committed yet.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) validated: Arc<ValidatedVersion>,
    /// The row read included its record's first version, if that is stored.
    pub(crate) has_first: bool,
    /// The connection that receives the acknowledgement.
    pub(crate) peer: PeerId,
    /// The session under which a refusal is cached.
    pub(crate) did: Did,
    pub(crate) requester: Requester,
    /// `None` for a withheld version.
    pub(crate) batch: Option<BatchId>,
    /// Approximate canonical size, for the limits of the waiting set.
    pub(crate) bytes: usize,
    pub(crate) received_at: Millis,
    /// It is already stored, and is judged again only to release its files.
    pub(crate) is_withheld: bool,
}

impl Candidate {
    /// A version whose files were withheld, to be judged again for them.
    pub(crate) fn withheld(
        validated: Arc<ValidatedVersion>,
        node: Did,
        received_at: Millis,
    ) -> Candidate {
        Candidate {
            bytes: canonical_bytes(&validated.checked.version),
            validated,
            has_first: false,
            peer: PeerId::BUCKET,
            did: node,
            requester: Requester::HOST,
            batch: None,
            received_at,
            is_withheld: true,
        }
    }

    pub(crate) fn version(&self) -> &Version {
        &self.validated.checked.version
    }

    pub(crate) fn id(&self) -> ContentId {
        self.version().id()
    }
}

/// One message's versions, from arrival until the last is stored, waiting or refused.
#[derive(Debug)]
pub(crate) struct InboundBatch {
    pub(crate) peer: PeerId,
    pub(crate) did: Did,
    requester: Requester,
    /// Length of the message, returned as credit when the batch is finished.
    pub(crate) bytes: usize,
    pub(crate) received_at: Millis,
    /// The ids that its versions claim, while they are being validated.
    claimed: Vec<Option<ContentId>>,
    /// Validated versions that are not yet queued; `None` during validation.
    validated: Option<Vec<Candidate>>,
    /// Candidates that are not yet stored, waiting or refused.
    remaining: usize,
}

/// The sender of a validated batch, and its invalid versions.
pub(crate) struct ValidationReport {
    /// Recorded on arrival, because the peer may have left since.
    pub(crate) requester: Requester,
    pub(crate) peer: PeerId,
    pub(crate) did: Did,
    /// Each with the id it claimed, if that was well-formed.
    pub(crate) refused: Vec<(Option<ContentId>, VersionError)>,
}

/// The rows of one commit, and the work that follows it.
#[derive(Debug, Default)]
pub(crate) struct Group {
    pub(crate) batch: BatchBuilder,
    /// Versions to acknowledge: new ones and duplicates.
    pub(crate) stored: Vec<Candidate>,
    /// Rows found in the store although their commit was reported as failed.
    pub(crate) recovered: Vec<VersionRow>,
    /// Refusals that rest on uncommitted access changes. They are judged again if the commit fails.
    pub(crate) refused: Vec<(Candidate, &'static str)>,
    /// The inbound batch of each version that was added to the waiting set.
    pub(crate) deferred: Vec<BatchId>,
}

impl Group {
    fn is_empty(&self) -> bool {
        self.batch.is_empty()
            && self.stored.is_empty()
            && self.recovered.is_empty()
            && self.refused.is_empty()
            && self.deferred.is_empty()
    }
}

/// A group whose commit is in flight.
#[derive(Debug)]
pub(crate) struct InFlightCommit {
    pub(crate) job: JobId,
    number: GroupNumber,
    pub(crate) batch: Arc<Batch>,
    pub(crate) stored: Vec<Candidate>,
    pub(crate) recovered: Vec<VersionRow>,
    pub(crate) refused: Vec<(Candidate, &'static str)>,
    pub(crate) deferred: Vec<BatchId>,
}

impl InFlightCommit {
    /// The rows that this commit adds to the sums.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &VersionRow> {
        self.batch.inserts.iter().chain(&self.recovered)
    }
}

/// All versions between arrival and commit.
#[derive(Debug)]
pub(crate) struct Pipeline {
    next_batch: BatchId,
    batches: BTreeMap<BatchId, InboundBatch>,
    /// Each peer's batches, oldest first.
    by_peer: BTreeMap<PeerId, Vec<BatchId>>,
    /// The batch of each `Verify` in flight.
    verifying: BTreeMap<JobId, BatchId>,
    candidates: CandidateQueue,
    /// The current round of candidates.
    pub(crate) judging: Option<RoundState>,
    pub(crate) overlay: Overlay,
    /// The open group.
    pub(crate) group: Group,
    pub(crate) group_number: GroupNumber,
    last_committed: GroupNumber,
    pub(crate) in_flight: Option<InFlightCommit>,
    /// Rows of commits that were reported as failed, until they are judged again. They may be
    /// stored, because the connection can break between a commit and its response.
    in_doubt: HashMap<ContentId, VersionRow>,
    /// Total length of the messages being ingested.
    pub(crate) bytes: usize,
}

impl Pipeline {
    pub(crate) fn new() -> Pipeline {
        Pipeline {
            next_batch: 0,
            batches: BTreeMap::new(),
            by_peer: BTreeMap::new(),
            verifying: BTreeMap::new(),
            candidates: CandidateQueue::default(),
            judging: None,
            overlay: Overlay::default(),
            group: Group::default(),
            group_number: 1,
            last_committed: 0,
            in_flight: None,
            in_doubt: HashMap::new(),
            bytes: 0,
        }
    }

    /// Registers an inbound batch. `job` identifies its `Verify`.
    pub(crate) fn begin(
        &mut self,
        job: JobId,
        from: (PeerId, Did, Requester),
        versions: &[Value],
        bytes: usize,
        received_at: Millis,
    ) {
        let (peer, did, requester) = from;
        let claimed = versions.iter().map(claimed_id).collect();
        let id = self.next_batch;
        self.next_batch += 1;
        let batch = InboundBatch {
            peer,
            did,
            requester,
            bytes,
            received_at,
            claimed,
            validated: None,
            remaining: 0,
        };
        self.batches.insert(id, batch);
        self.by_peer.entry(peer).or_default().push(id);
        self.verifying.insert(job, id);
        self.bytes += bytes;
    }

    /// The number of a peer's messages that are being ingested.
    pub(crate) fn batch_count(&self, peer: PeerId) -> usize {
        self.by_peer.get(&peer).map_or(0, Vec::len)
    }

    /// Applies the result of a `Verify`. `None` if the job is unknown.
    pub(crate) fn verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        waiting: &WaitingSet,
    ) -> Option<ValidationReport> {
        let id = self.verifying.remove(&job)?;
        let batch = self.batches.get_mut(&id)?;
        let mut passed = Vec::with_capacity(outcomes.len());
        let mut refused = Vec::new();
        let claimed = std::mem::take(&mut batch.claimed);
        for (outcome, claimed) in outcomes.into_iter().zip(claimed) {
            match outcome {
                Ok(validated) => passed.push(Candidate {
                    bytes: canonical_bytes(&validated.checked.version),
                    validated: Arc::new(validated),
                    has_first: false,
                    peer: batch.peer,
                    did: batch.did,
                    requester: batch.requester,
                    batch: Some(id),
                    received_at: batch.received_at,
                    is_withheld: false,
                }),
                Err(refusal) => refused.push((claimed, refusal)),
            }
        }
        if batch.peer == PeerId::WAITING {
            for candidate in &mut passed {
                if let Some(sender) = waiting.sender(&candidate.id()) {
                    candidate.peer = sender.peer;
                    candidate.did = sender.did;
                    candidate.requester = sender.payer;
                }
            }
        }
        batch.remaining = passed.len();
        batch.validated = Some(passed);
        Some(ValidationReport {
            requester: batch.requester,
            peer: batch.peer,
            did: batch.did,
            refused,
        })
    }

    /// Queues a peer's validated batches in order, stopping at one that is still being validated.
    /// Returns the batches that had no valid version.
    pub(crate) fn enqueue_validated(&mut self, peer: PeerId) -> Vec<BatchId> {
        let mut done = Vec::new();
        for id in self.by_peer.get(&peer).into_iter().flatten() {
            let Some(batch) = self.batches.get_mut(id) else {
                continue;
            };
            match batch.validated.as_mut() {
                None => break,
                Some(_) if batch.remaining == 0 => done.push(*id),
                Some(checked) => {
                    self.candidates
                        .push(batch.requester.principal, peer, std::mem::take(checked));
                }
            }
        }
        done
    }

    /// Counts one version of a batch as finished. Returns whether it was the last.
    pub(crate) fn complete_one(&mut self, batch: BatchId) -> bool {
        let Some(batch) = self.batches.get_mut(&batch) else {
            return false;
        };
        batch.remaining = batch.remaining.saturating_sub(1);
        batch.remaining == 0
    }

    pub(crate) fn remove_batch(&mut self, id: BatchId) -> Option<InboundBatch> {
        let batch = self.batches.remove(&id)?;
        self.bytes -= batch.bytes;
        if let Some(batches) = self.by_peer.get_mut(&batch.peer) {
            batches.retain(|other| *other != id);
            if batches.is_empty() {
                self.by_peer.remove(&batch.peer);
            }
        }
        Some(batch)
    }

    /// Puts candidates back at the front of the queue, in order.
    pub(crate) fn requeue(&mut self, candidates: Vec<Candidate>) {
        for candidate in candidates.into_iter().rev() {
            self.candidates.push_front(candidate);
        }
    }

    /// Applies the result of a round's row read. `None` means it failed, and requeues the
    /// candidates. Ignored if the round was cancelled.
    pub(crate) fn finish_read(&mut self, job: JobId, rows: Option<RowSet>) {
        let is_match =
            |judging: &mut RoundState| matches!(judging, RoundState::Reading(it, _) if *it == job);
        let Some(RoundState::Reading(_, candidates)) = self.judging.take_if(is_match) else {
            return;
        };
        match rows {
            Some(rows) => self.judging = Some(RoundState::Ready(Round::new(candidates, rows))),
            None => self.requeue(candidates),
        }
    }

    /// Takes the current round if its rows have been read.
    pub(crate) fn take_round(&mut self) -> Option<Round> {
        match self.judging.take()? {
            RoundState::Ready(round) => Some(round),
            reading @ RoundState::Reading(..) => {
                self.judging = Some(reading);
                None
            }
        }
    }

    /// Takes up to `max` candidates and builds the query for their rows. It includes up to
    /// `max_bodies` bodies of first versions, for collections where `may_want_first`. `None` if a
    /// round is in progress or the queue is empty.
    pub(crate) fn next_round(
        &mut self,
        max: usize,
        max_bodies: usize,
        may_want_first: impl Fn(&str) -> bool,
    ) -> Option<(Vec<Candidate>, RowQuery)> {
        if self.judging.is_some() || self.candidates.is_empty() || max == 0 {
            return None;
        }
        self.overlay.prune(self.last_committed);
        let mut candidates = Vec::new();
        let mut query = RowQuery::default();
        while candidates.len() < max
            && let Some(mut candidate) = self.candidates.pop()
        {
            candidate.has_first = may_want_first(candidate.version().collection());
            if let Some(first) = self.first_to_read(&candidate)
                && !query.bodies.contains(&first)
            {
                if query.bodies.len() >= max_bodies.max(1) {
                    self.candidates.push_front(candidate);
                    break;
                }
                query.bodies.push(first);
            }
            self.add_to_query(&candidate, &mut query);
            candidates.push(candidate);
        }
        query.versions.sort_unstable();
        query.versions.dedup();
        query.records.sort_unstable();
        query.records.dedup();
        Some((candidates, query))
    }

    /// The first version whose body is needed to judge a candidate, unless it is on the overlay.
    fn first_to_read(&self, candidate: &Candidate) -> Option<ContentId> {
        let version = candidate.version();
        let is_measured = candidate.has_first && version.body().is_some();
        let first = version.genesis().filter(|_| is_measured)?;
        self.overlay.first(&first).is_none().then_some(first)
    }

    /// Adds the rows that a candidate refers to and that are not on the overlay.
    fn add_to_query(&self, candidate: &Candidate, query: &mut RowQuery) {
        let version = candidate.version();
        let ids = [Some(version.id()), version.prev(), version.genesis()];
        for id in ids.into_iter().flatten() {
            if self.overlay.version(&id).is_none() {
                query.versions.push(id);
            }
        }
        match self.overlay.record(version.key()) {
            None => query.records.push(version.key().to_owned()),
            // The record's row can outlive its current version on the overlay, if another of its
            // versions was placed later.
            Some(row) if self.overlay.version(&row.current).is_none() => {
                query.versions.push(row.current);
            }
            Some(_) => {}
        }
    }

    /// Whether the open group is non-empty and no commit is in flight.
    pub(crate) fn can_commit(&self) -> bool {
        self.in_flight.is_none() && !self.group.is_empty()
    }

    /// Closes the open group and marks it as in flight.
    pub(crate) fn start_commit(&mut self, job: JobId) -> Option<&InFlightCommit> {
        if !self.can_commit() {
            return None;
        }
        let batch = Arc::new(self.group.batch.take());
        let stored = std::mem::take(&mut self.group.stored);
        let recovered = std::mem::take(&mut self.group.recovered);
        let refused = std::mem::take(&mut self.group.refused);
        let number = self.group_number;
        self.group_number += 1;
        Some(self.in_flight.insert(InFlightCommit {
            job,
            number,
            batch,
            stored,
            recovered,
            refused,
            deferred: std::mem::take(&mut self.group.deferred),
        }))
    }

    /// Takes the commit `job`, which succeeded.
    pub(crate) fn finish_commit(&mut self, job: JobId) -> Option<InFlightCommit> {
        let commit = self.in_flight.take_if(|commit| commit.job == job)?;
        self.last_committed = commit.number;
        Some(commit)
    }

    /// After a failed commit, requeues everything that was judged on the overlay, in order. This
    /// includes the current round, whose query omitted the overlay's rows.
    pub(crate) fn roll_back(&mut self) {
        let judging = match self.judging.take() {
            None => VecDeque::new(),
            Some(RoundState::Reading(_, candidates)) => candidates.into(),
            Some(RoundState::Ready(round)) => round.candidates,
        };
        let mut in_doubt = std::mem::take(&mut self.group.recovered);
        let mut commit = Vec::new();
        if let Some(failed) = self.in_flight.take() {
            in_doubt.extend(failed.rows().cloned());
            self.group.deferred.extend(failed.deferred);
            commit = failed.stored;
            commit.extend(failed.refused.into_iter().map(|(candidate, _)| candidate));
        }
        self.in_doubt
            .extend(in_doubt.into_iter().map(|row| (row.id, row)));
        self.group.batch = BatchBuilder::default();
        let mut grouped = std::mem::take(&mut self.group.stored);
        let refused = std::mem::take(&mut self.group.refused);
        grouped.extend(refused.into_iter().map(|(candidate, _)| candidate));
        for candidate in commit.into_iter().chain(grouped).chain(judging).rev() {
            self.candidates.push_front(candidate);
        }
        self.group_number += 1;
        self.overlay.clear();
    }

    /// Settles a row that is in doubt. If it `is_stored`, its commit succeeded after all, and the
    /// open group takes over the follow-up.
    pub(crate) fn settle_doubt(&mut self, id: ContentId, is_stored: bool) {
        if let Some(row) = self.in_doubt.remove(&id)
            && is_stored
        {
            self.group.recovered.push(row);
        }
    }

    /// Rows that may be stored but are not in the sums yet.
    pub(crate) fn rows_in_doubt(&self) -> impl Iterator<Item = &VersionRow> {
        self.in_doubt.values().chain(&self.group.recovered)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.batches.is_empty()
            && self.candidates.is_empty()
            && self.judging.is_none()
            && self.in_flight.is_none()
            && self.group.is_empty()
    }
}

/// The id that an unvalidated version claims, if it is well-formed.
pub(crate) fn claimed_id(version: &Value) -> Option<ContentId> {
    object_claimed_id(version.as_object()?)
}

/// Like [`claimed_id`], for a JSON object.
pub(crate) fn object_claimed_id(version: &Object) -> Option<ContentId> {
    ContentId::parse(version.get("id")?.as_str()?).ok()
}

/// Whether an unvalidated version claims to be an access change or a delete.
pub(crate) fn claims_a_change(version: &Value) -> bool {
    version.as_object().is_some_and(object_claims_a_change)
}

/// Like [`claims_a_change`], for a JSON object.
pub(crate) fn object_claims_a_change(version: &Object) -> bool {
    let collection = version.get("collection").and_then(Value::as_text);
    collection.is_some_and(is_access_collection)
        || version.get("deleted").and_then(Value::as_bool) == Some(true)
}

/// Approximate size of a version's canonical JSON.
fn canonical_bytes(version: &Version) -> usize {
    const ID_AND_SIGNATURE: usize = 180;
    version.signed_part().len() + version.body_canonical().map_or(0, <[u8]>::len) + ID_AND_SIGNATURE
}
