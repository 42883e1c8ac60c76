//! Reading from the store for somebody, and again where that failed.

use minca_record::content_id::ContentId;
use minca_sync::message::Want;
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::event::{Effect, JobId, Millis, PeerId, StoreFailure};
use crate::item_sets::SetKey;
use crate::rows::{Found, Wanted};

/// The purpose of a store read.
#[derive(Debug)]
pub(crate) enum ReadFor {
    /// Rows that candidates name.
    Judging,
    /// Waiting versions that are due for another attempt.
    Retry { ids: Vec<ContentId> },
    /// Dependencies of waiting versions, which may have been stored before the space was opened.
    Dependencies { ids: Vec<ContentId> },
    /// The runs of collections.
    Runs {
        collections: Vec<String>,
        depth: Depth,
    },
    /// Some of a collection's items.
    Items { key: SetKey },
    /// Versions a peer asked for.
    Want { peer: PeerId, want: Want },
    /// The records of versions a peer lacks.
    Grouping { peer: PeerId, ids: Vec<ContentId> },
    /// Versions a peer lacks.
    Offer { peer: PeerId, ids: Vec<ContentId> },
    /// How many bytes of versions there are.
    Bytes,
}

impl ReadFor {
    /// Whom it is for, if for one peer.
    pub(crate) fn peer(&self) -> Option<PeerId> {
        match self {
            ReadFor::Judging
            | ReadFor::Retry { .. }
            | ReadFor::Dependencies { .. }
            | ReadFor::Runs { .. }
            | ReadFor::Items { .. }
            | ReadFor::Bytes => None,
            ReadFor::Want { peer, .. }
            | ReadFor::Grouping { peer, .. }
            | ReadFor::Offer { peer, .. } => Some(*peer),
        }
    }
}

impl Engine {
    /// Handles the result of an [`Effect::Read`].
    pub(crate) fn found(&mut self, job: JobId, found: Result<Found, StoreFailure>, now: Millis) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(found) = self.worked(found, now) else {
            match read {
                ReadFor::Judging => self.intake.read_done(job, None),
                read => self.put_off(read),
            }
            return;
        };
        match read {
            ReadFor::Judging => self.intake.read_done(job, Some(found)),
            ReadFor::Grouping { peer, ids } => self.group_offers(peer, ids, &found),
            ReadFor::Retry { ids } => self.retry_waiting(&ids, &found, now),
            ReadFor::Dependencies { .. } => {
                for id in found.versions.into_keys() {
                    self.waiting.resolve(id);
                }
            }
            ReadFor::Runs { .. }
            | ReadFor::Items { .. }
            | ReadFor::Want { .. }
            | ReadFor::Offer { .. }
            | ReadFor::Bytes => {}
        }
    }

    /// What a read gave; after a failure nothing is read for a while.
    pub(crate) fn worked<T>(&mut self, answer: Result<T, StoreFailure>, now: Millis) -> Option<T> {
        match answer {
            Ok(value) => {
                self.reading.worked();
                Some(value)
            }
            Err(StoreFailure::Lost) => {
                self.effects.push(Effect::Abandon);
                None
            }
            Err(StoreFailure::Unavailable | StoreFailure::DoesNotFit) => {
                self.reading.failed(now);
                None
            }
        }
    }

    /// Has something read; later, while nothing is read because that failed.
    pub(crate) fn read(&mut self, read: ReadFor) {
        if !self.reading.is_over() {
            self.put_off(read);
            return;
        }
        let job = self.next_job();
        let Some(effect) = self.effect_of(job, &read) else {
            return;
        };
        self.reads.insert(job, read);
        self.effects.push(effect);
    }

    /// Has a read wait until the store is tried again, if anybody still needs it.
    pub(crate) fn put_off(&mut self, read: ReadFor) {
        let is_gone = |peer| !self.peers.contains_key(&peer);
        if read.peer().is_some_and(is_gone) {
            return;
        }
        self.failed_reads.push(read);
    }

    fn effect_of(&mut self, job: JobId, read: &ReadFor) -> Option<Effect> {
        let versions = |peer, ids: &[ContentId], max_bytes| Effect::ReadVersions {
            job,
            party: self.party(peer),
            peer,
            ids: ids.to_vec(),
            max_bytes,
        };
        match read {
            ReadFor::Judging => None,
            ReadFor::Runs { collections, depth } => Some(Effect::ReadRuns {
                job,
                collections: collections.clone(),
                depth: *depth,
            }),
            ReadFor::Items { key } => Some(Effect::ReadItems {
                job,
                collection: key.0.clone(),
                depth: key.1,
                spans: self.item_sets.load(key, job),
            }),
            ReadFor::Want { peer, want } => {
                Some(versions(*peer, &want.ids, self.config.answer_bytes))
            }
            ReadFor::Retry { ids } => Some(Effect::Read {
                job,
                wanted: Wanted {
                    waiting: ids.clone(),
                    ..Wanted::default()
                },
            }),
            ReadFor::Grouping { ids, .. } | ReadFor::Dependencies { ids } => Some(Effect::Read {
                job,
                wanted: Wanted {
                    versions: ids.clone(),
                    ..Wanted::default()
                },
            }),
            ReadFor::Offer { peer, ids } => Some(versions(*peer, ids, self.config.offer_bytes)),
            ReadFor::Bytes => Some(Effect::ReadBytes { job }),
        }
    }
}
