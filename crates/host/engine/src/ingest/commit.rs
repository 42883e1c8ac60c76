//! Starts commits, completes them, and recovers when they fail.

use std::sync::Arc;

use limits::Backoff;
use minca_record::content_id::ContentId;
use minca_record::did::Did;

use super::Ingest;
use super::pipeline::Commit;
use crate::access::Judge;
use crate::config::EngineConfig;
use crate::event::{Effect, JobId, Metric, Millis, Principal, StoreFailure, Verdict};
use crate::outbox::Outbox;
use crate::reads::{Lookup, RETRY_INITIAL, RETRY_MAX, StoreReads};
use rows::{Batch, UnbilledBytes};

/// How long the space counts as receiving live writes after the last push.
const LIVE_WINDOW: Millis = 1_000;

/// Bytes of waiting versions read for one retry, plus at most one version.
const RETRY_BYTES: usize = 1 << 20;

/// The progress of a group that has only deletions. While the disk is full, every second group is
/// one, so that deletions pass the writes that wait for room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeletionGroup {
    /// Its round is being read or judged. Nothing else is committed meanwhile.
    Collecting,
    /// It takes no further candidates.
    Complete,
    InFlight,
}

/// Decides when the next commit may start and how many versions it may have.
#[derive(Debug)]
pub(super) struct CommitControl {
    /// Separate from the read backoff, because reads and commits can fail independently.
    backoff: Backoff,
    /// Shrinks after a conflict and doubles with each success.
    max_versions: usize,
    last_live_write: Option<Millis>,
    /// A version that conflicted in a commit of its own. It is dropped if that happens again.
    suspect: Option<ContentId>,
    /// A successful commit whose access changes are still being replayed. It counts as in flight.
    awaiting_replay: Option<JobId>,
    pub(super) deletion_group: Option<DeletionGroup>,
}

impl CommitControl {
    pub(super) fn new(config: &EngineConfig) -> CommitControl {
        CommitControl {
            backoff: Backoff::new(RETRY_INITIAL, RETRY_MAX),
            max_versions: config.versions_per_commit,
            last_live_write: None,
            suspect: None,
            awaiting_replay: None,
            deletion_group: None,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.backoff.is_ready()
    }

    pub(super) fn retry_at(&self) -> Option<Millis> {
        self.backoff.retry_at()
    }

    pub(super) fn tick(&mut self, now: Millis) {
        self.backoff.expire(now);
    }

    pub(super) fn on_live_write(&mut self, now: Millis) {
        self.last_live_write = Some(now);
    }

    /// The size limit of the open group, which is lower while peers push live writes.
    pub(super) fn group_size(&self, config: &EngineConfig, now: Millis) -> usize {
        match self.last_live_write {
            Some(last) if now < last + LIVE_WINDOW => {
                self.max_versions.min(config.versions_per_live_commit)
            }
            _ => self.max_versions,
        }
    }
}

impl Ingest {
    /// Whether no commit is in flight, no backoff is running, and no deletions are being collected.
    pub(crate) fn can_commit(&self) -> bool {
        self.commits.is_ready()
            && self.pipeline.in_flight().is_none()
            && self.commits.deletion_group != Some(DeletionGroup::Collecting)
    }

    /// Between two commits: starts retrying the waiting versions that are due, and adds the waiting
    /// set's changes to the open group.
    pub(crate) fn prepare_commit(&mut self, reads: &mut StoreReads, out: &mut Outbox) {
        let ids = self
            .waiting
            .start_retry(self.config.versions_per_commit, RETRY_BYTES);
        if !ids.is_empty() {
            reads.start(Lookup::Retry(ids), Principal::HOST, out);
        }
        self.pipeline
            .batch()
            .set_waiting(self.waiting.take_writes());
    }

    /// Makes the open group write a new read key.
    pub(crate) fn set_read_key(&mut self, read_key: Did) {
        self.pipeline.batch().set_read_key(read_key);
    }

    /// Closes the open group, unless it is empty, and returns the batch to write. The batch itself
    /// is empty if the group has only duplicates. The replay must have caught up.
    pub(crate) fn start_commit(
        &mut self,
        judge: &mut Judge,
        out: &mut Outbox,
    ) -> Option<(JobId, Arc<Batch>)> {
        if !self.pipeline.has_open_group() {
            return None;
        }
        let read_keys = judge.uncommitted_read_keys();
        self.pipeline.batch().list_read_keys(read_keys);
        self.outsiders.count_replayed(judge);
        self.pipeline.batch().set_unbilled(UnbilledBytes {
            waiting: self.waiting.members_cost() as u64,
            outsiders: self.outsiders.used(),
        });
        self.commits.deletion_group = self.commits.deletion_group.map(|_| DeletionGroup::InFlight);
        let job = out.next_job();
        let batch = self.pipeline.start_commit(job);
        for change in batch.inserts.iter().filter(|row| row.is_access_change()) {
            match judge.withdrawal_reason(&change.id) {
                None => out.record(Metric::Judged(Verdict::Stands)),
                Some(reason) => {
                    out.record(Metric::Judged(Verdict::Withdrawn));
                    out.record(Metric::Withdrawn(reason));
                }
            }
        }
        Some((job, batch))
    }

    /// Keeps a successful commit in flight until [`Ingest::take_awaiting_replay`].
    pub(crate) fn await_replay(&mut self, job: JobId) {
        self.commits.awaiting_replay = Some(job);
    }

    pub(crate) fn take_awaiting_replay(&mut self) -> Option<JobId> {
        self.commits.awaiting_replay.take()
    }

    /// Takes a successful commit. The caller publishes it and then passes it to
    /// [`Ingest::release_commit`].
    pub(crate) fn finish_commit(&mut self, job: JobId, judge: &mut Judge) -> Option<Commit> {
        let commit = self.pipeline.finish_commit(job)?;
        self.commits.deletion_group = None;
        if !commit.batch().is_empty() {
            self.commits.backoff.reset();
            let doubled = self.commits.max_versions.saturating_mul(2);
            self.commits.max_versions = doubled.min(self.config.versions_per_commit);
        }
        for candidate in commit.stored() {
            judge.mark_committed(&candidate.validated);
        }
        Some(commit)
    }

    /// Wakes the versions that waited for a commit, and returns credit for its messages.
    pub(crate) fn release_commit(
        &mut self,
        commit: Commit,
        judge: &Judge,
        now: Millis,
        out: &mut Outbox,
    ) {
        for candidate in commit.stored() {
            // After a crash a version can be both waiting and stored.
            if self.waiting.settle(&candidate.id(), candidate.bytes) {
                self.waiting.resolve(candidate.id());
            }
        }
        for row in commit.rows() {
            self.waiting.resolve(row.id);
        }
        if commit.changes_access() {
            self.waiting.promote(
                |row| judge.names_author(row),
                |row| judge.was_found_removed(&row.root),
            );
            self.embargoed.access_changed(now);
        }
        let follow_up = commit.into_follow_up();
        for batch in follow_up.deferred {
            self.complete_version(Some(batch), out);
        }
        for candidate in follow_up.stored {
            self.complete_version(candidate.batch, out);
        }
        for (candidate, reason) in &follow_up.refused {
            self.refuse(candidate, reason, out);
        }
    }

    /// Discards all uncommitted placements and requeues their versions, unless this process has
    /// lost the space.
    pub(crate) fn on_commit_failed(
        &mut self,
        failure: StoreFailure,
        judge: &mut Judge,
        now: Millis,
        out: &mut Outbox,
    ) {
        if let Some(failed) = self.pipeline.in_flight() {
            self.waiting.requeue_writes(&failed.batch().waiting);
        }
        if failure == StoreFailure::NotOwner {
            return out.push(Effect::Abandon);
        }
        out.record(Metric::CommitFailed);
        // After a conflict the store is reachable, so back off only if the group cannot be split.
        if failure != StoreFailure::Conflict || !self.isolate_conflict(out) {
            self.commits.backoff.record_failure(now);
        }
        self.commits.deletion_group = match (failure, self.commits.deletion_group) {
            (StoreFailure::Full, None) => Some(DeletionGroup::Collecting),
            _ => None,
        };
        self.pipeline.roll_back();
        if judge.has_uncommitted() {
            // Files may have been embargoed because of changes that are never committed.
            self.embargoed.access_changed(now);
        }
        judge.roll_back();
        self.outsiders.roll_back();
        // The full replay that follows is not charged to anyone.
        self.unreplayed.clear();
    }

    /// Shrinks the group after a conflict until the offending version is alone. That version is
    /// retried once, since an earlier commit of it may have succeeded late, and then dropped.
    /// Returns false if the batch had no versions.
    fn isolate_conflict(&mut self, out: &mut Outbox) -> bool {
        let stored = self.pipeline.in_flight().map_or(&[][..], Commit::stored);
        if stored.is_empty() {
            return false;
        }
        self.commits.max_versions = (stored.len() / 4).max(1);
        if let [alone] = stored
            && self.commits.suspect.replace(alone.id()) == Some(alone.id())
        {
            let batch = alone.batch;
            self.pipeline.discard_in_flight();
            out.record(Metric::VersionDropped);
            self.complete_version(batch, out);
        }
        true
    }
}
