//! Holds candidates from validation to commit: queued, in the current round, in the open group, or
//! in the commit in flight. A failed commit moves them all back to the queue.

use std::collections::HashMap;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::files::file_refs;
use minca_record::placement::{PlacedVersion, RecordRow as PlacedRecord, VersionForm, place};
use minca_record::version::VersionParts;

use super::batch::BatchBuilder;
use super::candidates::{BatchId, Candidate, CandidateQueue};
use super::overlay::{GroupNumber, Overlay, View};
use super::round::Round;
use crate::event::{JobId, PeerId, Principal};
use rows::{Batch, RecordRow, RowQuery, RowSet, VersionMeta, VersionRow};

#[derive(Debug, Default)]
enum RoundState {
    #[default]
    Idle,
    Reading(JobId, Vec<Candidate>),
    Ready(Round),
}

/// The work that follows the commit of a group.
#[derive(Debug, Default)]
pub(super) struct FollowUp {
    /// Versions to acknowledge: new ones and duplicates.
    pub(super) stored: Vec<Candidate>,
    /// Refusals that rest on uncommitted access changes.
    pub(super) refused: Vec<(Candidate, &'static str)>,
    /// The inbound batch of each version that was added to the waiting set.
    pub(super) deferred: Vec<BatchId>,
    /// Rows found in the store although their commit was reported as failed.
    recovered: Vec<VersionRow>,
}

impl FollowUp {
    fn is_empty(&self) -> bool {
        self.stored.is_empty()
            && self.refused.is_empty()
            && self.deferred.is_empty()
            && self.recovered.is_empty()
    }
}

/// A closed group, from the start of its commit until its follow-up.
#[derive(Debug)]
pub(crate) struct Commit {
    job: JobId,
    number: GroupNumber,
    batch: Arc<Batch>,
    follow_up: FollowUp,
}

impl Commit {
    pub(crate) fn batch(&self) -> &Batch {
        &self.batch
    }

    /// The versions to acknowledge.
    pub(crate) fn stored(&self) -> &[Candidate] {
        &self.follow_up.stored
    }

    /// The rows that this commit adds to the sums.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &VersionRow> {
        self.batch.inserts.iter().chain(&self.follow_up.recovered)
    }

    pub(crate) fn changes_access(&self) -> bool {
        self.rows().any(VersionRow::is_access_change)
    }

    pub(super) fn into_follow_up(self) -> FollowUp {
        self.follow_up
    }
}

/// The candidates of one space and their uncommitted rows.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    queue: CandidateQueue,
    round: RoundState,
    overlay: Overlay,
    /// The writes and follow-up of the open group.
    batch: BatchBuilder,
    follow_up: FollowUp,
    last_closed: GroupNumber,
    last_committed: GroupNumber,
    in_flight: Option<Commit>,
    /// Rows of commits that were reported as failed, until they are judged again. They may be
    /// stored, because the connection can break between a commit and its response.
    in_doubt: HashMap<ContentId, VersionRow>,
}

impl Pipeline {
    pub(crate) fn in_flight(&self) -> Option<&Commit> {
        self.in_flight.as_ref()
    }

    /// A version that was placed recently, and may not be committed yet.
    pub(crate) fn placed(&self, id: &ContentId) -> Option<&VersionMeta> {
        self.overlay.version(id)
    }

    /// Whether a failed commit may have stored rows that are not in the sums.
    pub(crate) fn has_rows_in_doubt(&self) -> bool {
        !self.in_doubt.is_empty() || !self.follow_up.recovered.is_empty()
    }

    /// Rows that a read may return although they are not in the sums yet.
    pub(crate) fn unsummed_rows(&self) -> impl Iterator<Item = &VersionRow> {
        let in_flight = self.in_flight.iter().flat_map(Commit::rows);
        in_flight
            .chain(self.in_doubt.values())
            .chain(&self.follow_up.recovered)
    }

    /// Whether the open group has anything to write or follow up.
    pub(crate) fn has_open_group(&self) -> bool {
        !self.batch.is_empty() || !self.follow_up.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
            && matches!(self.round, RoundState::Idle)
            && self.in_flight.is_none()
            && !self.has_open_group()
    }

    pub(super) fn enqueue(&mut self, principal: Principal, peer: PeerId, batch: Vec<Candidate>) {
        self.queue.push(principal, peer, batch);
    }

    /// Puts candidates at the front of the queue, in order.
    pub(super) fn requeue(&mut self, candidates: impl DoubleEndedIterator<Item = Candidate>) {
        for candidate in candidates.rev() {
            self.queue.push_front(candidate);
        }
    }

    /// Moves the queued deletions to the front, and returns their number.
    pub(super) fn put_deletions_first(&mut self) -> usize {
        let (deletions, others): (Vec<_>, Vec<_>) =
            std::iter::from_fn(|| self.queue.pop()).partition(Candidate::is_deletion);
        let count = deletions.len();
        self.requeue(deletions.into_iter().chain(others));
        count
    }

    /// Queues a candidate again, behind those that [`Self::put_deletions_first`] has passed.
    pub(super) fn postpone(&mut self, candidate: Candidate) {
        self.queue.push_retry(candidate);
    }

    /// Whether a candidate is a deletion that can be placed now, and that drops a stored body.
    pub(super) fn frees_body(&self, candidate: &Candidate, rows: &RowSet) -> bool {
        let version = candidate.version();
        let view = self.view(rows);
        let record = view.record(version.key());
        let current = record.and_then(|record| view.version(&record.current));
        let record = current.map(|current| PlacedRecord {
            current: current.placed(),
            first: record.and_then(|record| record.first),
        });
        let placement = place(record.as_ref(), &PlacedVersion::from(version), None);
        candidate.is_deletion()
            && placement.drop_body.is_some()
            && version.prev().is_some_and(|id| view.version(&id).is_some())
    }

    pub(super) fn is_reading(&self) -> bool {
        matches!(self.round, RoundState::Reading(..))
    }

    /// Takes as many candidates as fit in a group of `group_size`, and builds the query for their
    /// rows. It includes up to `max_bodies` bodies of first versions, for collections where
    /// `may_need_first`. `None` if a round is in progress or there is nothing to take.
    pub(super) fn plan_round(
        &mut self,
        group_size: usize,
        max_bodies: usize,
        may_need_first: impl Fn(&str) -> bool,
    ) -> Option<(Vec<Candidate>, RowQuery)> {
        let max = group_size.saturating_sub(self.follow_up.stored.len());
        if !matches!(self.round, RoundState::Idle) || self.queue.is_empty() || max == 0 {
            return None;
        }
        self.overlay.prune(self.last_committed);
        let mut candidates = Vec::new();
        let mut query = RowQuery::default();
        while candidates.len() < max
            && let Some(mut candidate) = self.queue.pop()
        {
            candidate.has_first = may_need_first(candidate.version().collection());
            if let Some(first) = self.first_to_read(&candidate)
                && !query.bodies.contains(&first)
            {
                if query.bodies.len() >= max_bodies.max(1) {
                    self.queue.push_front(candidate);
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
        let needs_first = candidate.has_first && version.body().is_some();
        let first = version.genesis().filter(|_| needs_first)?;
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
        // Stubs are exempt, because a few bytes of input would make the host read a large body.
        if !version.is_stub() {
            query.checked.push(version.id());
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

    pub(super) fn start_read(&mut self, job: JobId, candidates: Vec<Candidate>) {
        self.round = RoundState::Reading(job, candidates);
    }

    /// Applies the result of a round's row read. `None` means it failed, and requeues the
    /// candidates. Ignored if the round was cancelled.
    pub(super) fn finish_read(&mut self, job: JobId, rows: Option<RowSet>) {
        if matches!(self.round, RoundState::Reading(reading, _) if reading == job) {
            let candidates = self.cancel_round();
            match rows {
                Some(rows) => self.set_round(Round::new(candidates, rows)),
                None => self.requeue(candidates.into_iter()),
            }
        }
    }

    pub(super) fn set_round(&mut self, round: Round) {
        self.round = RoundState::Ready(round);
    }

    /// Takes the current round if its rows have been read.
    pub(super) fn take_round(&mut self) -> Option<Round> {
        match std::mem::take(&mut self.round) {
            RoundState::Ready(round) => Some(round),
            other => {
                self.round = other;
                None
            }
        }
    }

    fn cancel_round(&mut self) -> Vec<Candidate> {
        match std::mem::take(&mut self.round) {
            RoundState::Idle => Vec::new(),
            RoundState::Reading(_, candidates) => candidates,
            RoundState::Ready(round) => round.into_candidates(),
        }
    }

    pub(super) fn view<'a>(&'a self, rows: &'a RowSet) -> View<'a> {
        View::new(&self.overlay, rows)
    }

    /// Resolves a row whose commit had an unknown outcome. If `rows` contains it, the commit
    /// succeeded after all, and the open group takes over the follow-up.
    pub(super) fn settle_doubt(&mut self, id: ContentId, rows: &RowSet) {
        if let Some(row) = self.in_doubt.remove(&id)
            && self.overlay.version(&id).is_none()
            && rows.versions.contains_key(&id)
        {
            self.follow_up.recovered.push(row);
        }
    }

    /// The writes of the open group.
    pub(super) fn batch(&mut self) -> &mut BatchBuilder {
        &mut self.batch
    }

    /// The follow-up of the open group.
    pub(super) fn follow_up(&mut self) -> &mut FollowUp {
        &mut self.follow_up
    }

    /// Places a version (05 §10.1), on the overlay and in the open group's batch. Its files are
    /// embargoed unless it `stands`.
    pub(super) fn place(
        &mut self,
        candidate: &Candidate,
        rows: &RowSet,
        stands: bool,
        is_in_bucket: bool,
    ) {
        let version = candidate.version();
        let id = version.id();
        let view = self.view(rows);
        let stored = view.version(&id).cloned();
        let record = view.record(version.key());
        let old_current = record.map(|record| record.current);
        let old_first = record.and_then(|record| record.first);
        let current = old_current.and_then(|id| view.version(&id)).cloned();
        let placed_record = current.as_ref().map(|current| PlacedRecord {
            current: current.placed(),
            first: old_first,
        });
        let stored_form = stored.as_ref().map(|stored| stored.placed().form);
        let arriving = PlacedVersion::from(version);
        let placement = place(placed_record.as_ref(), &arriving, stored_form);

        let group = self.last_closed + 1;
        let mut becomes_whole = false;
        match (placement.store_as, stored) {
            (Some(form), None) => {
                let row = version_row(candidate, form);
                self.overlay.put_version(group, row.meta());
                self.overlay.put_first(group, &candidate.validated);
                self.batch.insert(row);
                if is_in_bucket {
                    self.batch.mark_in_bucket(id);
                }
                becomes_whole = form == VersionForm::Whole;
            }
            (Some(VersionForm::Whole), Some(mut stub)) => {
                if let Some(body) = version.body_json() {
                    self.batch.add_body(id, body.to_vec());
                    stub.whole = true;
                    self.overlay.put_version(group, stub);
                    becomes_whole = true;
                }
            }
            (Some(VersionForm::Stub), Some(stored)) => self.demote(group, stored),
            (None, _) => {}
        }
        if becomes_whole {
            match file_refs(version) {
                files if files.is_empty() => {}
                files if stands => self.batch.add_files(id, files),
                _ => self.batch.embargo(id),
            }
        }
        if let Some(current) = current.filter(|current| Some(current.id) == placement.drop_body) {
            self.demote(group, current);
        }
        if placement.set_current || placement.set_first.is_some() {
            let row = RecordRow {
                key: version.key().to_owned(),
                current: old_current.filter(|_| !placement.set_current).unwrap_or(id),
                first: placement.set_first.or(old_first),
            };
            self.overlay.put_record(group, row.clone());
            self.batch.put_record(row);
        }
    }

    /// Turns a whole version into a stub.
    fn demote(&mut self, group: GroupNumber, mut version: VersionMeta) {
        self.batch.drop_body(version.id);
        version.whole = false;
        self.overlay.put_version(group, version);
    }

    /// Closes the open group and returns its batch. No commit may be in flight.
    pub(super) fn start_commit(&mut self, job: JobId) -> Arc<Batch> {
        let batch = Arc::new(self.batch.take());
        self.last_closed += 1;
        self.in_flight = Some(Commit {
            job,
            number: self.last_closed,
            batch: Arc::clone(&batch),
            follow_up: std::mem::take(&mut self.follow_up),
        });
        batch
    }

    /// Takes the commit `job`, which succeeded.
    pub(super) fn finish_commit(&mut self, job: JobId) -> Option<Commit> {
        let commit = self.in_flight.take_if(|commit| commit.job == job)?;
        self.last_committed = commit.number;
        Some(commit)
    }

    /// Drops the versions of the commit in flight, so that [`Self::roll_back`] does not retry them.
    pub(super) fn discard_in_flight(&mut self) {
        if let Some(commit) = &mut self.in_flight {
            commit.follow_up.stored.clear();
            commit.batch = Arc::default();
        }
    }

    /// After a failed commit, requeues everything that was judged on the overlay, in order. This
    /// includes the current round, whose query omitted the overlay's rows.
    pub(super) fn roll_back(&mut self) {
        let mut open = std::mem::take(&mut self.follow_up);
        let mut in_doubt = open.recovered;
        let mut candidates = Vec::new();
        if let Some(failed) = self.in_flight.take() {
            in_doubt.extend(failed.rows().cloned());
            let failed = failed.follow_up;
            open.deferred.extend(failed.deferred);
            candidates = failed.stored;
            candidates.extend(failed.refused.into_iter().map(|(candidate, _)| candidate));
        }
        candidates.extend(open.stored);
        candidates.extend(open.refused.into_iter().map(|(candidate, _)| candidate));
        candidates.extend(self.cancel_round());
        self.requeue(candidates.into_iter());
        self.in_doubt
            .extend(in_doubt.into_iter().map(|row| (row.id, row)));
        // Deferred versions stay in the waiting set, whose writes go with the next commit.
        self.follow_up.deferred = open.deferred;
        self.batch = BatchBuilder::default();
        self.overlay.clear();
    }
}

/// The row for a version, without the body if it is stored as a stub.
fn version_row(candidate: &Candidate, form: VersionForm) -> VersionRow {
    let version = &candidate.validated.checked.version;
    let parts = VersionParts::split(version);
    VersionRow {
        id: version.id(),
        collection: version.collection().to_owned(),
        timestamp: version.item().0,
        key: version.key().to_owned(),
        seq: version.seq(),
        genesis: version.genesis(),
        root: candidate.validated.checked.root,
        retain: version.retain(),
        deleted: version.deleted(),
        envelope: parts.envelope,
        proof: parts.proof,
        body: parts.body.filter(|_| form == VersionForm::Whole),
    }
}
