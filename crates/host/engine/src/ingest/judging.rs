//! Runs rounds of candidates through the gatekeeper and applies its decisions.
//!
//! Replaying and judging run on the engine's thread, so both stop after `replay_steps` steps.

use minca_record::content_id::ContentId;
use minca_record::files::file_refs;

use super::Ingest;
use super::candidates::Candidate;
use super::commit::DeletionGroup;
use super::gatekeeper::decide;
use super::round::Round;
use crate::access::Decision;
use crate::access::Judge;
use crate::event::{Effect, JobId, Metric, Millis, PeerId, Verdict};
use crate::limits::CpuLimiter;
use crate::outbox::Outbox;
use crate::reads::{Read, StoreReads};
use rows::{RowSet, WaitingRow};

/// The result of [`Ingest::judge_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Advance the replay and call again.
    Continue,
    /// The step budget is used up. Call again after other events have been handled.
    Yield,
    /// Nothing can be judged until an effect completes.
    Blocked,
}

/// Receives the sender of a version that must wait, and the dependencies to request from it.
/// Returns whether the sender is still connected and has read access.
type OnDeferred<'a> = dyn FnMut(PeerId, Vec<ContentId>) -> bool + 'a;

impl Ingest {
    /// Advances the replay and charges the senders of its changes. Returns whether it caught up.
    pub(crate) fn replay(&mut self, judge: &mut Judge, cpu: &mut CpuLimiter) -> bool {
        let spent_before = judge.spent();
        let is_done = judge.advance(self.config.replay_steps);
        let micros = self.config.costs.steps(judge.spent() - spent_before);
        let total: u64 = self.unreplayed.values().sum();
        for (principal, changes) in &self.unreplayed {
            cpu.charge(*principal, micros * changes / total);
        }
        if is_done {
            self.unreplayed.clear();
        }
        is_done
    }

    /// Judges the current round if its rows have been read, and otherwise starts the next.
    pub(crate) fn judge_next(
        &mut self,
        judge: &mut Judge,
        cpu: &mut CpuLimiter,
        reads: &mut StoreReads,
        now: Millis,
        out: &mut Outbox,
        on_deferred: &mut OnDeferred<'_>,
    ) -> Progress {
        if let Some(round) = self.pipeline.take_round() {
            return self.judge_round(round, judge, cpu, out, on_deferred);
        }

        if !reads.is_ready() || !self.commits.is_ready() {
            return Progress::Blocked;
        }

        if self.commits.deletion_group == Some(DeletionGroup::Complete) {
            if self.pipeline.has_open_group() {
                return Progress::Blocked;
            }
            self.commits.deletion_group = None;
        }

        let mut group_size = self.commits.group_size(&self.config, now);
        if self.is_collecting_deletions() && !self.pipeline.is_reading() {
            group_size = group_size.min(self.pipeline.put_deletions_first());
            if group_size <= self.pipeline.follow_up().stored.len() {
                self.commits.deletion_group = Some(DeletionGroup::Complete);
                return Progress::Continue;
            }
        }

        let max_bodies = self.config.first_bodies_per_read;
        let may_need_first = |collection: &str| judge.may_want_first(collection);
        let round = self
            .pipeline
            .plan_round(group_size, max_bodies, may_need_first);
        let Some((candidates, query)) = round else {
            return Progress::Blocked;
        };

        if query.is_empty() {
            self.pipeline
                .set_round(Round::new(candidates, RowSet::default()));
        } else {
            let job = reads.track(Read::Round, out);
            self.pipeline.start_read(job, candidates);
            out.push(Effect::ReadRows { job, query });
        }
        Progress::Continue
    }

    /// Applies the result of a [`Read::Round`]; `None` if it failed.
    pub(crate) fn on_round_read(&mut self, job: JobId, rows: Option<RowSet>) {
        self.pipeline.finish_read(job, rows);
    }

    fn judge_round(
        &mut self,
        mut round: Round,
        judge: &mut Judge,
        cpu: &mut CpuLimiter,
        out: &mut Outbox,
        on_deferred: &mut OnDeferred<'_>,
    ) -> Progress {
        let step_limit = judge.spent().saturating_add(self.config.replay_steps);
        while let Some(candidate) = round.pop() {
            if self.is_collecting_deletions() && !self.pipeline.frees_body(&candidate, round.rows())
            {
                self.pipeline.postpone(candidate);
                continue;
            }

            let principal = candidate.sender.principal;
            let spent_before = judge.spent();
            let view = self.pipeline.view(round.rows());
            let is_new_change =
                candidate.is_access_change() && view.version(&candidate.id()).is_none();
            let screened =
                is_new_change.then(|| self.outsiders.screen(&candidate, judge, &self.waiting));
            let decision = screened
                .flatten()
                .unwrap_or_else(|| decide(&candidate, &view, &round, judge));
            let decision = self
                .outsiders
                .review(&candidate, decision, judge, &self.waiting);

            let steps = judge.spent() - spent_before;
            cpu.charge(principal, self.config.costs.steps(steps));
            if candidate.is_access_change() {
                *self.unreplayed.entry(principal).or_default() += 1;
            }

            match decision {
                Decision::AwaitReplay => {
                    round.push_front(candidate);
                    self.pipeline.set_round(round);
                    return Progress::Continue;
                }
                Decision::NeedsFirstBody => {
                    round.push_front(candidate);
                    self.pipeline.requeue(round.into_candidates().into_iter());
                    return Progress::Continue;
                }
                _ => self.apply(decision, candidate, round.rows(), judge, out, on_deferred),
            }

            if judge.spent() >= step_limit && !round.is_empty() {
                self.pipeline.set_round(round);
                return Progress::Yield;
            }
        }

        if self.is_collecting_deletions() {
            self.commits.deletion_group = Some(DeletionGroup::Complete);
        }
        Progress::Continue
    }

    fn is_collecting_deletions(&self) -> bool {
        self.commits.deletion_group == Some(DeletionGroup::Collecting)
    }

    fn apply(
        &mut self,
        decision: Decision,
        candidate: Candidate,
        rows: &RowSet,
        judge: &mut Judge,
        out: &mut Outbox,
        on_deferred: &mut OnDeferred<'_>,
    ) {
        self.pipeline.settle_doubt(candidate.id(), rows);
        let is_in_bucket =
            self.restore_wait.is_running() && candidate.sender.peer == PeerId::BUCKET;
        match decision {
            Decision::Duplicate => {
                out.record(Metric::Judged(Verdict::Duplicate));
                // The judge may not know this version, if its commit succeeded but reported
                // failure.
                judge.observe(&candidate.validated);
            }
            Decision::Store(verdict) => {
                if let Some(verdict) = verdict {
                    out.record(Metric::Judged(verdict));
                }
                self.pipeline.place(&candidate, rows, true, is_in_bucket);
            }
            Decision::Withdrawn(reason) => {
                out.record(Metric::Judged(Verdict::Withdrawn));
                out.record(Metric::Withdrawn(reason));
                // A version that does not stand must not use anyone's file quota (05 §16.6).
                self.pipeline.place(&candidate, rows, false, is_in_bucket);
            }
            Decision::Released => {
                let files = file_refs(candidate.version());
                self.pipeline.batch().release(candidate.id(), files);
                self.embargoed.judged();
            }
            Decision::Embargoed => return self.embargoed.judged(),
            Decision::Later(missing, reason) => {
                out.record(Metric::Judged(Verdict::Later));
                out.record(Metric::Later(reason));
                return self.defer(&candidate, missing, judge, out, on_deferred);
            }
            Decision::Refused(reason) if judge.has_uncommitted() => {
                return self.pipeline.follow_up().refused.push((candidate, reason));
            }
            Decision::Refused(reason) => return self.refuse(&candidate, reason, out),
            Decision::AwaitReplay | Decision::NeedsFirstBody => return,
        }

        self.pipeline.follow_up().stored.push(candidate);
    }

    /// Adds a version to the waiting set. `missing` holds its absent `prev` and `genesis`.
    fn defer(
        &mut self,
        candidate: &Candidate,
        mut missing: Vec<ContentId>,
        judge: &mut Judge,
        out: &mut Outbox,
        on_deferred: &mut OnDeferred<'_>,
    ) {
        let sender = candidate.sender;
        let version = candidate.version();
        missing.extend(judge.unknown_changes(version.seen()));
        missing.dedup();
        let absent = missing.iter().filter(|id| !self.waiting.contains(id));
        // A resend suggests that an earlier attempt to fetch the chain was interrupted.
        let resent = Some(candidate.id()).filter(|id| self.waiting.is_end_of_chain(id));
        if on_deferred(sender.peer, absent.copied().chain(resent).collect()) {
            self.waiting_senders.insert(sender.peer);
        }

        let root = candidate.validated.checked.root;
        let refusal =
            |id: &ContentId| Some((*id, (*self.refusals.peek(&(sender.did, *id))?).into()));
        let row = WaitingRow {
            id: version.id(),
            root,
            invite: candidate.validated.invite().filter(|_| !judge.names(&root)),
            record_seq: (!candidate.is_access_change()).then(|| version.seq()),
            bytes: candidate.bytes,
            refused: missing.iter().find_map(refusal),
            missing,
        };

        let is_former_member = judge.names(&root) && !judge.check_member(&root);
        let is_named = judge.names_author(&row) && (sender.is_trusted() || !is_former_member);
        let evicted = self
            .waiting
            .insert(row, sender, is_named, || version.encode());
        (0..evicted).for_each(|_| out.record_limit("waiting"));

        // Holding the message until the commit gives backpressure.
        self.pipeline.follow_up().deferred.extend(candidate.batch);
    }
}
