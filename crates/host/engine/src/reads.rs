//! Tracks store reads, and retries them after a backoff that all components share.

use std::collections::HashMap;

use limits::Backoff;
use minca_record::content_id::ContentId;
use minca_sync::message::Want;
use minca_sync::shallow::Depth;

use crate::config::EngineConfig;
use crate::event::{Effect, JobId, Millis, PeerId, Principal, StoreFailure};
use crate::outbox::Outbox;
use rows::RowQuery;

/// Initial backoff after a store failure.
pub(crate) const RETRY_INITIAL: Millis = 250;

/// Maximum backoff after a store failure.
pub(crate) const RETRY_MAX: Millis = 5_000;

/// The purpose of a read in flight, by which the engine routes its result.
#[derive(Debug)]
pub(crate) enum Read {
    /// The rows for a round of candidates.
    Round,
    /// The runs of these collections.
    Runs(Vec<String>, Depth),
    /// Some of the items of these collections, each with its number of spans.
    Items(Vec<(String, usize)>, Depth),
    Lookup(Lookup),
}

/// A read that is repeated unchanged if it fails. The other reads depend on state that may change
/// during the backoff, so their owners plan them again.
#[derive(Debug)]
pub(crate) enum Lookup {
    /// Waiting versions that are due for another attempt.
    Retry(Vec<ContentId>),
    /// Dependencies of waiting versions, which may have been stored before the space was opened.
    Dependencies(Vec<ContentId>),
    /// Versions that a peer requested.
    Want(PeerId, Want),
    /// The records of versions that a peer lacks.
    Grouping(PeerId, Vec<ContentId>),
    /// Versions that a peer lacks.
    Offer(PeerId, Vec<ContentId>),
}

impl Lookup {
    /// The peer that it serves, if any.
    pub(crate) fn peer(&self) -> Option<PeerId> {
        match self {
            Lookup::Retry(_) | Lookup::Dependencies(_) => None,
            Lookup::Want(peer, _) | Lookup::Grouping(peer, _) | Lookup::Offer(peer, _) => {
                Some(*peer)
            }
        }
    }
}

/// The reads of one space.
#[derive(Debug)]
pub(crate) struct StoreReads {
    in_flight: HashMap<JobId, Read>,
    postponed: Vec<Lookup>,
    backoff: Backoff,
    response_bytes: usize,
    offer_bytes: usize,
}

impl StoreReads {
    pub(crate) fn new(config: &EngineConfig) -> StoreReads {
        StoreReads {
            in_flight: HashMap::new(),
            postponed: Vec::new(),
            backoff: Backoff::new(RETRY_INITIAL, RETRY_MAX),
            response_bytes: config.response_bytes,
            offer_bytes: config.offer_bytes,
        }
    }

    /// False during the backoff after a failed read.
    pub(crate) fn is_ready(&self) -> bool {
        self.backoff.is_ready()
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.backoff.retry_at()
    }

    /// Registers a read whose effect the caller emits.
    pub(crate) fn track(&mut self, read: Read, out: &mut Outbox) -> JobId {
        let job = out.next_job();
        self.in_flight.insert(job, read);
        job
    }

    /// Starts a lookup on behalf of `principal`, or postpones it during the backoff.
    pub(crate) fn start(&mut self, lookup: Lookup, principal: Principal, out: &mut Outbox) {
        if !self.is_ready() {
            return self.postpone(lookup);
        }
        let job = out.next_job();
        let versions = |peer: &PeerId, ids: &[ContentId], max_bytes| Effect::ReadVersions {
            job,
            principal,
            peer: *peer,
            ids: ids.to_vec(),
            max_bytes,
        };
        let mut query = RowQuery::default();
        out.push(match &lookup {
            Lookup::Retry(ids) => {
                query.waiting.clone_from(ids);
                Effect::ReadRows { job, query }
            }
            Lookup::Grouping(_, ids) => {
                query.chains.clone_from(ids);
                Effect::ReadRows { job, query }
            }
            Lookup::Dependencies(ids) => {
                query.versions.clone_from(ids);
                Effect::ReadRows { job, query }
            }
            Lookup::Want(peer, want) => versions(peer, &want.ids, self.response_bytes),
            Lookup::Offer(peer, ids) => versions(peer, ids, self.offer_bytes),
        });
        self.in_flight.insert(job, Read::Lookup(lookup));
    }

    /// Takes the read that `job` identifies.
    pub(crate) fn finish(&mut self, job: JobId) -> Option<Read> {
        self.in_flight.remove(&job)
    }

    /// Unwraps the result of a read, and starts the backoff if it failed.
    pub(crate) fn check<T>(
        &mut self,
        result: Result<T, StoreFailure>,
        now: Millis,
        out: &mut Outbox,
    ) -> Option<T> {
        match result {
            Ok(_) => self.backoff.reset(),
            Err(StoreFailure::NotOwner) => out.push(Effect::Abandon),
            Err(StoreFailure::Unavailable | StoreFailure::Conflict | StoreFailure::Full) => {
                self.backoff.record_failure(now);
            }
        }
        result.ok()
    }

    pub(crate) fn postpone(&mut self, lookup: Lookup) {
        self.postponed.push(lookup);
    }

    /// If the backoff has just ended, returns the lookups to start again.
    pub(crate) fn tick(&mut self, now: Millis) -> Option<Vec<Lookup>> {
        let has_ended = self.backoff.expire(now);
        has_ended.then(|| std::mem::take(&mut self.postponed))
    }

    pub(crate) fn remove_peer(&mut self, peer: PeerId) {
        self.postponed.retain(|lookup| lookup.peer() != Some(peer));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::fixtures::{PEER, effects};

    #[test]
    fn lookups_wait_for_the_backoff_unless_their_peer_leaves() {
        let config = EngineConfig::default();
        let mut reads = StoreReads::new(&config);
        let out = &mut Outbox::default();
        reads.check::<()>(Err(StoreFailure::Unavailable), 0, out);
        reads.start(Lookup::Retry(Vec::new()), Principal::HOST, out);
        reads.start(Lookup::Offer(PEER, Vec::new()), Principal::HOST, out);
        assert!(effects(out).is_empty());

        reads.remove_peer(PEER);
        assert!(reads.tick(RETRY_INITIAL - 1).is_none());
        let due = reads.tick(RETRY_INITIAL);
        assert_matches!(due.as_deref(), Some([Lookup::Retry(_)]));
    }
}
