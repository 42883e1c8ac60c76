//! Tracks each message of versions from its arrival until its last version is finished.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::content_id::ContentId;
use minca_record::json::Value;
use minca_record::version::VersionError;

use super::candidates::{BatchId, Candidate, Sender};
use super::waiting::WaitingSet;
use crate::claims;
use crate::event::{JobId, Millis, PeerId, Principal};
use crate::validator::ValidatedVersion;

/// The id that an invalid version claimed, if that was well-formed, and the reason for refusing it.
pub(super) type Invalid = (Option<ContentId>, &'static str);

#[derive(Debug)]
struct InboundBatch {
    sender: Sender,
    /// Length of the message, returned as credit when the batch is finished.
    bytes: usize,
    /// The credit for later messages that were finished first, in bytes.
    later_credit: usize,
    received_at: Millis,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Being validated. Holds the id that each version claims.
    Validating(Vec<Option<ContentId>>),
    /// Waiting for the sender's earlier batches to be validated.
    Validated(Vec<Candidate>),
    /// Holds the number of candidates that are not yet stored, waiting or refused.
    Judging(usize),
}

/// The messages being ingested. They are validated concurrently and released in arrival order.
#[derive(Debug, Default)]
pub(super) struct InboundBatches {
    next_id: BatchId,
    batches: BTreeMap<BatchId, InboundBatch>,
    /// Each peer's batches, oldest first.
    by_peer: BTreeMap<PeerId, Vec<BatchId>>,
    by_job: BTreeMap<JobId, BatchId>,
    bytes: usize,
}

impl InboundBatches {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Total length of the messages.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn count(&self, peer: PeerId) -> usize {
        self.by_peer.get(&peer).map_or(0, Vec::len)
    }

    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// The sender of the message whose `Verify` is `job`.
    pub(super) fn peer_of(&self, job: JobId) -> Option<PeerId> {
        Some(self.batches.get(self.by_job.get(&job)?)?.sender.peer)
    }

    /// Registers a message. `job` identifies its `Verify`.
    pub(super) fn insert(
        &mut self,
        job: JobId,
        sender: Sender,
        versions: &[Value],
        bytes: usize,
        received_at: Millis,
    ) {
        let claimed = versions
            .iter()
            .map(|version| claims::id(version.as_object()?));
        let batch = InboundBatch {
            sender,
            bytes,
            later_credit: 0,
            received_at,
            stage: Stage::Validating(claimed.collect()),
        };
        let id = self.next_id;
        self.next_id += 1;
        self.batches.insert(id, batch);
        self.by_peer.entry(sender.peer).or_default().push(id);
        self.by_job.insert(job, id);
        self.bytes += bytes;
    }

    /// Applies the result of a `Verify`, and returns the batch's sender and invalid versions.
    /// Retried versions are attributed to the peers that originally sent them.
    pub(super) fn on_verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        discarded: &BTreeSet<usize>,
        waiting: &WaitingSet,
    ) -> Option<(Sender, Vec<Invalid>)> {
        let id = self.by_job.remove(&job)?;
        let batch = self.batches.get_mut(&id)?;
        let Stage::Validating(claimed) = &batch.stage else {
            return None;
        };
        let mut candidates = Vec::with_capacity(outcomes.len());
        let mut invalid = Vec::new();
        for (index, (outcome, claimed)) in outcomes.into_iter().zip(claimed).enumerate() {
            match outcome {
                Ok(_) if discarded.contains(&index) => {}
                Ok(validated) => {
                    let sender = match batch.sender.peer {
                        PeerId::WAITING => waiting.sender(&validated.checked.version.id()),
                        _ => None,
                    };
                    let sender = sender.unwrap_or(batch.sender);
                    candidates.push(Candidate::new(
                        validated,
                        sender,
                        Some(id),
                        batch.received_at,
                    ));
                }
                Err(error) => invalid.push((*claimed, error.reason())),
            }
        }
        batch.stage = Stage::Validated(candidates);
        Some((batch.sender, invalid))
    }

    /// Passes a peer's validated batches to `enqueue` in order, stopping at one that is still being
    /// validated. Returns the batches that had no valid version.
    pub(super) fn release_validated(
        &mut self,
        peer: PeerId,
        mut enqueue: impl FnMut(Principal, Vec<Candidate>),
    ) -> Vec<BatchId> {
        let mut empty = Vec::new();
        for id in self.by_peer.get(&peer).into_iter().flatten() {
            let Some(batch) = self.batches.get_mut(id) else {
                continue;
            };
            match &mut batch.stage {
                Stage::Validating(_) => break,
                Stage::Validated(candidates) if candidates.is_empty() => empty.push(*id),
                Stage::Validated(candidates) => {
                    let candidates = std::mem::take(candidates);
                    batch.stage = Stage::Judging(candidates.len());
                    enqueue(batch.sender.principal, candidates);
                }
                Stage::Judging(_) => {}
            }
        }
        empty
    }

    /// Counts one version of a batch as finished. Returns whether it was the last.
    pub(super) fn complete_one(&mut self, id: BatchId) -> bool {
        let stage = self.batches.get_mut(&id).map(|batch| &mut batch.stage);
        let Some(Stage::Judging(remaining)) = stage else {
            return false;
        };
        *remaining = remaining.saturating_sub(1);
        *remaining == 0
    }

    /// Adds `bytes` to the credit of the peer's last batch, or of its last batch before `before`.
    /// Returns false if there is no such batch.
    pub(super) fn defer_credit(
        &mut self,
        peer: PeerId,
        before: Option<BatchId>,
        bytes: usize,
    ) -> bool {
        let mut ids = self.by_peer.get(&peer).into_iter().flatten();
        let earlier = ids.rfind(|id| before.is_none_or(|before| **id < before));
        let Some(batch) = earlier.and_then(|id| self.batches.get_mut(id)) else {
            return false;
        };
        batch.later_credit += bytes;
        true
    }

    /// Removes a batch, and returns its peer and its credit in bytes.
    pub(super) fn remove(&mut self, id: BatchId) -> Option<(PeerId, usize)> {
        let InboundBatch {
            sender,
            bytes,
            later_credit,
            ..
        } = self.batches.remove(&id)?;
        self.bytes -= bytes;
        if let Some(ids) = self.by_peer.get_mut(&sender.peer) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_peer.remove(&sender.peer);
            }
        }
        Some((sender.peer, bytes + later_credit))
    }
}
