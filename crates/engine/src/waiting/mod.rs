//! Versions that arrive before their dependencies (02 §9.5, 05 §8).
//!
//! Clients send newest first and timestamps need not follow dependencies, so a whole history
//! can arrive before any of it can be judged. Such versions are committed to a separate table,
//! unacknowledged, and pass through ingest again once their dependencies are stored. Each
//! version therefore crosses the network once, and survives its sender's disconnect.

mod rows;
mod set;

use minca_access::Kind;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json;

pub use rows::{WaitingRow, WaitingWrites};
pub(crate) use set::WaitingSet;

use crate::Engine;
use crate::cpu_limiter::Requester;
use crate::event::{Lane, Metric, Millis, PeerId, Verdict};
use crate::pipeline::{Candidate, InFlightCommit};
use crate::reads::ReadPurpose;
use crate::rows::{IngestMode, RowSet};

/// Bytes of waiting versions read for one retry, plus at most one version.
const RETRY_BYTES: usize = 1 << 20;

/// The reason that versions of a space's members cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// A version they depend on has not arrived. Normal during an upload.
    Missing,
    /// This host refused a version they depend on.
    Refused,
}

/// The last peer to send a waiting version. It receives the acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) peer: PeerId,
    pub(crate) did: Did,
    pub(crate) payer: Requester,
}

/// The empty waiting set of a space, given the configured limit in bytes.
pub(crate) fn for_space(limit: usize, mode: IngestMode, is_private: bool) -> WaitingSet {
    let limit = match mode {
        // Waiting must not be a way around a carry space's size limit.
        IngestMode::SystemOnly {
            max_bytes: most_bytes,
            ..
        } => limit.min(most_bytes.try_into().unwrap_or(limit)),
        _ => limit,
    };
    // Strangers can send versions to a public space only.
    WaitingSet::new(limit, if is_private { limit } else { limit / 8 })
}

impl Engine {
    /// Loads the waiting versions of a space that was just opened. Call before the first event.
    pub fn load_waiting(&mut self, rows: Vec<WaitingRow>) {
        let ids = WaitingRow::outside_dependencies(&rows);
        for row in rows {
            let is_named = self.judge.names_author(&row);
            self.waiting.restore(row, is_named);
        }
        if !ids.is_empty() {
            self.read(ReadPurpose::Dependencies { ids });
        }
    }

    /// The number of waiting versions, and the bytes they are charged as.
    pub fn waiting_usage(&self) -> (usize, usize) {
        (self.waiting.len(), self.waiting.cost())
    }

    /// Whether versions of accounts that the access history names are stuck, and why.
    pub fn stall(&self) -> Option<Stall> {
        self.waiting.stall()
    }

    /// Adds a version to the waiting set. `missing` holds its absent `prev` and `genesis`.
    pub(crate) fn defer(
        &mut self,
        candidate: Candidate,
        mut missing: Vec<ContentId>,
        reason: &'static str,
    ) {
        self.record(Metric::Judged(Verdict::Later));
        self.record(Metric::Later(reason));
        let Candidate {
            peer,
            did,
            requester: payer,
            ..
        } = candidate;
        let version = candidate.version();
        missing.extend(self.judge.unknown_changes(version.seen()));
        missing.dedup();
        if let Some(sender) = self.peers.get_mut(&peer).filter(|peer| peer.is_open()) {
            sender.sent_waiting = true;
            let absent = missing.iter().filter(|id| !self.waiting.contains(id));
            sender.wants.note_dependencies(absent.copied());
        }
        let event = candidate.validated.event.as_ref();
        let refusal = |id: &ContentId| Some((*id, self.refusals.reason(did, *id)?.into()));
        let row = WaitingRow {
            id: version.id(),
            root: candidate.validated.checked.root,
            invite: event.and_then(|event| match &event.as_ref().ok()?.kind {
                Kind::Assign { via_invite, .. } => {
                    via_invite.filter(|_| !self.judge.names(&candidate.validated.checked.root))
                }
                _ => None,
            }),
            record_seq: event.is_none().then(|| version.seq()),
            bytes: candidate.bytes,
            refused: missing.iter().find_map(refusal),
            missing,
        };
        let is_named = self.judge.names_author(&row);
        let sender = Sender { peer, did, payer };
        for _ in 0..self
            .waiting
            .insert(row, sender, is_named, || version.canonical())
        {
            self.record(Metric::Limited("waiting"));
        }
        // Holding the message until the commit gives backpressure.
        self.pipeline.group.deferred.extend(candidate.batch);
    }

    /// Updates the waiting set after a commit.
    pub(crate) fn resolve_waiting(&mut self, commit: &InFlightCommit, access_changed: bool) {
        for candidate in &commit.stored {
            // After a crash a version can be both waiting and stored.
            if self.waiting.settle(&candidate.id(), candidate.bytes) {
                self.waiting.resolve(candidate.id());
            }
        }
        for row in commit.rows() {
            self.waiting.resolve(row.id);
        }
        if access_changed {
            self.waiting.promote(|row| self.judge.names_author(row));
        }
    }

    /// Between two commits: starts the next retry and adds the set's changes to the next batch.
    pub(crate) fn advance_waiting(&mut self) {
        let ids = self
            .waiting
            .start_retry(self.config.versions_per_commit, RETRY_BYTES);
        if !ids.is_empty() {
            self.read(ReadPurpose::Retry { ids });
        }
        self.pipeline
            .group
            .batch
            .set_waiting(self.waiting.take_writes());
    }

    /// Ingests the versions read for a retry, in the order of `ids`.
    pub(crate) fn retry_waiting(&mut self, ids: &[ContentId], found: &RowSet, now: Millis) {
        let stored = ids.iter().filter_map(|id| found.waiting.get(id));
        let versions =
            stored.filter_map(|bytes| json::from_slice(bytes, json::MAX_MESSAGE_DEPTH).ok());
        let bytes = found.waiting.values().map(Vec::len).sum();
        self.verify(PeerId::WAITING, versions.collect(), Lane::Bulk, bytes, now);
    }

    /// Ends a retry, and resumes the peers that were paused for it.
    pub(crate) fn finish_retry(&mut self) {
        self.waiting.finish_retry();
        let senders = self.peers.iter().filter(|(_, peer)| peer.sent_waiting);
        self.to_poll.extend(senders.map(|(id, _)| *id));
    }
}
