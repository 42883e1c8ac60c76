//! Store reads and their retries.

use minca_record::content_id::ContentId;
use minca_sync::message::Want;
use minca_sync::shallow::Depth;

use crate::Engine;
use crate::event::{Effect, JobId, Millis, PeerId, StoreFailure};
use crate::item_cache::SetKey;
use crate::rows::{RowQuery, RowSet};

/// The purpose of a store read.
#[derive(Debug)]
pub(crate) enum ReadPurpose {
    /// Rows that candidates refer to.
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
    /// Versions that a peer requested.
    Want { peer: PeerId, want: Want },
    /// The records of versions a peer lacks.
    Grouping { peer: PeerId, ids: Vec<ContentId> },
    /// Versions a peer lacks.
    Offer { peer: PeerId, ids: Vec<ContentId> },
    /// The total size of the stored versions.
    Usage,
}

impl ReadPurpose {
    /// The peer that the read serves, if it is only one.
    pub(crate) fn peer(&self) -> Option<PeerId> {
        match self {
            ReadPurpose::Judging
            | ReadPurpose::Retry { .. }
            | ReadPurpose::Dependencies { .. }
            | ReadPurpose::Runs { .. }
            | ReadPurpose::Items { .. }
            | ReadPurpose::Usage => None,
            ReadPurpose::Want { peer, .. }
            | ReadPurpose::Grouping { peer, .. }
            | ReadPurpose::Offer { peer, .. } => Some(*peer),
        }
    }
}

impl Engine {
    /// Handles the result of an [`Effect::ReadRows`].
    pub(crate) fn on_rows_read(
        &mut self,
        job: JobId,
        on_rows_read: Result<RowSet, StoreFailure>,
        now: Millis,
    ) {
        let Some(read) = self.reads.remove(&job) else {
            return;
        };
        let Some(found) = self.check_read(on_rows_read, now) else {
            match read {
                ReadPurpose::Judging => self.pipeline.finish_read(job, None),
                read => self.postpone(read),
            }
            return;
        };
        match read {
            ReadPurpose::Judging => self.pipeline.finish_read(job, Some(found)),
            ReadPurpose::Grouping { peer, ids } => self.group_offers(peer, ids, &found),
            ReadPurpose::Retry { ids } => self.retry_waiting(&ids, &found, now),
            ReadPurpose::Dependencies { .. } => {
                for id in found.versions.into_keys() {
                    self.waiting.resolve(id);
                }
            }
            ReadPurpose::Runs { .. }
            | ReadPurpose::Items { .. }
            | ReadPurpose::Want { .. }
            | ReadPurpose::Offer { .. }
            | ReadPurpose::Usage => {}
        }
    }

    /// Unwraps the result of a read, and starts the backoff if it failed.
    pub(crate) fn check_read<T>(
        &mut self,
        answer: Result<T, StoreFailure>,
        now: Millis,
    ) -> Option<T> {
        match answer {
            Ok(value) => {
                self.read_backoff.reset();
                Some(value)
            }
            Err(StoreFailure::NotOwner) => {
                self.effects.push(Effect::Abandon);
                None
            }
            Err(StoreFailure::Unavailable | StoreFailure::Conflict) => {
                self.read_backoff.record_failure(now);
                None
            }
        }
    }

    /// Starts a read, or postpones it during the backoff.
    pub(crate) fn read(&mut self, read: ReadPurpose) {
        if !self.read_backoff.is_ready() {
            self.postpone(read);
            return;
        }
        let job = self.next_job();
        let Some(effect) = self.read_effect(job, &read) else {
            return;
        };
        self.reads.insert(job, read);
        self.effects.push(effect);
    }

    /// Postpones a read until the backoff ends, unless its peer has left.
    pub(crate) fn postpone(&mut self, read: ReadPurpose) {
        let is_gone = |peer| !self.peers.contains_key(&peer);
        if read.peer().is_some_and(is_gone) {
            return;
        }
        self.failed_reads.push(read);
    }

    fn read_effect(&mut self, job: JobId, read: &ReadPurpose) -> Option<Effect> {
        let versions = |peer, ids: &[ContentId], max_bytes| Effect::ReadVersions {
            job,
            principal: self.principal(peer),
            peer,
            ids: ids.to_vec(),
            max_bytes,
        };
        match read {
            ReadPurpose::Judging => None,
            ReadPurpose::Runs { collections, depth } => Some(Effect::ReadRuns {
                job,
                collections: collections.clone(),
                depth: *depth,
            }),
            ReadPurpose::Items { key } => Some(Effect::ReadItems {
                job,
                collection: key.0.clone(),
                depth: key.1,
                spans: self.item_sets.start_load(key, job),
            }),
            ReadPurpose::Want { peer, want } => {
                Some(versions(*peer, &want.ids, self.config.response_bytes))
            }
            ReadPurpose::Retry { ids } => Some(Effect::ReadRows {
                job,
                query: RowQuery {
                    waiting: ids.clone(),
                    ..RowQuery::default()
                },
            }),
            ReadPurpose::Grouping { ids, .. } | ReadPurpose::Dependencies { ids } => {
                Some(Effect::ReadRows {
                    job,
                    query: RowQuery {
                        versions: ids.clone(),
                        ..RowQuery::default()
                    },
                })
            }
            ReadPurpose::Offer { peer, ids } => Some(versions(*peer, ids, self.config.offer_bytes)),
            ReadPurpose::Usage => Some(Effect::ReadUsage { job }),
        }
    }
}
