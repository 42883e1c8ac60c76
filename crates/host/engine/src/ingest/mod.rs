//! The write path, from a message of versions to committed rows (02 §9, 05 §8).
//!
//! ```text
//! message ─▶ filter ─▶ inbound ─▶ candidates ─▶ round ─▶ gatekeeper ─▶ open group ─▶ commit
//!                      (Verify)   (fair queue)  (ReadRows)    │        (overlay)    (Commit)
//!                         ▲                                   ▼
//!                         └─── dependencies stored ─────── waiting
//! ```
//!
//! An **inbound batch** is one message's versions. After validation they are **candidates**. A
//! **round** of candidates is judged after one read of the rows they refer to. Accepted versions
//! join the open **group**, which is committed after the previous group.
//!
//! Invariants:
//!
//! - One peer's versions are judged in arrival order. Different peers are fairly queued.
//! - At most one round and one commit are in flight. Later versions join the next.
//! - Judging runs ahead of the store, on the overlay. Nothing is acknowledged, summed or forwarded
//!   until [`Ingest::finish_commit`] has returned its commit.
//! - When a commit fails, everything judged on the overlay is judged again, in order. A refusal
//!   that rests on an uncommitted access change takes effect only after that change is committed.
//! - A failed commit may have succeeded. Its rows are *in doubt* until judging finds or misses them
//!   in the store, so that each row is summed exactly once.
//! - A message's bytes are returned as credit only when each of its versions is committed, durably
//!   waiting or refused. This is the backpressure on writers.
//! - Credit never overtakes an earlier message of versions from the same peer. A front-end relies
//!   on this order when it drops its oldest messages.

mod batch;
mod candidates;
mod commit;
mod embargoed;
mod filter;
mod gatekeeper;
mod inbound;
mod judging;
mod limits;
mod outsiders;
mod overlay;
mod pipeline;
mod restore;
mod round;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ::limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Value};
use minca_record::version::VersionError;
use minca_sync::message::{Holds, prepare_batch};

pub(crate) use candidates::{BatchId, Candidate, Sender};
use commit::CommitControl;
use embargoed::EmbargoedScan;
pub(crate) use filter::IngestFilter;
use inbound::InboundBatches;
pub(crate) use judging::Progress;
use outsiders::{OVER_ALLOWANCE, Outsiders};
pub(crate) use pipeline::{Commit, Pipeline};
use restore::RestoreWait;
pub(crate) use waiting::WaitingSet;

use crate::access::Judge;
use crate::claims;
use crate::config::EngineConfig;
use crate::event::{Effect, JobId, Lane, Metric, Millis, PeerId, Principal, StoreFailure, Verdict};
use crate::limits::CpuLimiter;
use crate::memory::{self, MemoryEstimate};
use crate::outbox::Outbox;
use crate::reads::{Lookup, StoreReads};
use crate::validator::ValidatedVersion;
use rows::{IngestPolicy, RowSet, StoredVersion, WaitingRow};

/// Which messages of versions the pipeline can start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capacity {
    Free,
    /// Only messages of access changes and deletes.
    Reserve,
    Full,
}

/// All versions of one space between their arrival and their commit.
#[derive(Debug)]
pub(crate) struct Ingest {
    config: Arc<EngineConfig>,
    host: Did,
    filter: IngestFilter,
    inbound: InboundBatches,
    pipeline: Pipeline,
    commits: CommitControl,
    waiting: WaitingSet,
    embargoed: EmbargoedScan,
    outsiders: Outsiders,
    /// The memory that the access history and the collections need once everything is committed.
    history_memory: usize,
    /// Refused versions, so that they are not requested from the same session again. The key
    /// includes the session because a stranger's corrupted copy has the id of the genuine version
    /// (02 §9.5).
    refusals: Cache<(Did, ContentId), &'static str>,
    /// Connected peers that have sent a version which had to wait.
    waiting_senders: BTreeSet<PeerId>,
    /// The number of access changes awaiting replay, per principal.
    unreplayed: BTreeMap<Principal, u64>,
    /// Sizes of finished batches from the bucket that the driver has not been told about.
    restored_batches: Vec<usize>,
    restore_wait: RestoreWait,
    /// No further message is started while more bytes than this are being ingested.
    max_bytes: usize,
}

impl Ingest {
    pub(crate) fn new(
        host: Did,
        policy: IngestPolicy,
        is_private: bool,
        config: Arc<EngineConfig>,
    ) -> Ingest {
        Ingest {
            host,
            filter: IngestFilter::new(policy),
            inbound: InboundBatches::default(),
            pipeline: Pipeline::default(),
            commits: CommitControl::new(&config),
            waiting: WaitingSet::new(config.waiting_bytes, is_private),
            embargoed: EmbargoedScan::default(),
            outsiders: Outsiders::default(),
            history_memory: 0,
            refusals: Cache::new(config.refusal_cache_size),
            waiting_senders: BTreeSet::new(),
            unreplayed: BTreeMap::new(),
            restored_batches: Vec::new(),
            restore_wait: RestoreWait::default(),
            max_bytes: config.ingest_bytes,
            config,
        }
    }

    pub(crate) fn filter(&self) -> &IngestFilter {
        &self.filter
    }

    pub(crate) fn pipeline(&self) -> &Pipeline {
        &self.pipeline
    }

    pub(crate) fn waiting(&self) -> &WaitingSet {
        &self.waiting
    }

    pub(crate) fn was_refused(&self, session: Did, id: ContentId) -> bool {
        let reason = self.refusals.peek(&(session, id));
        reason.is_some_and(|reason| {
            *reason != OVER_ALLOWANCE || !self.waiting.is_needed_by_member(&id)
        })
    }

    pub(crate) fn load_outsider_bytes(&mut self, bytes: u64) {
        self.outsiders.set_used(bytes);
    }

    pub(crate) fn set_ceiling(&mut self, ceiling: Option<u64>) {
        let allowance = self.outsiders.set_ceiling(ceiling);
        self.waiting
            .set_allowance(ceiling.map(|_| allowance as usize));
    }

    pub(crate) fn expect_discards(&mut self) {
        self.filter.expect_discards();
    }

    pub(crate) fn inbound_bytes(&self) -> usize {
        self.inbound.bytes()
    }

    /// The sender of the message whose `Verify` is `job`.
    pub(crate) fn sender_of(&self, job: JobId) -> Option<PeerId> {
        self.inbound.peer_of(job)
    }

    /// The number of a peer's messages that are being ingested.
    pub(crate) fn batch_count(&self, peer: PeerId) -> usize {
        self.inbound.count(peer)
    }

    pub(crate) fn is_ingesting_from(&self, peer: PeerId) -> bool {
        self.batch_count(peer) > 0
    }

    /// Whether versions that this peer sent earlier may be about to leave the waiting set.
    pub(crate) fn is_retrying_for(&self, peer: PeerId) -> bool {
        self.waiting.is_draining() && self.waiting_senders.contains(&peer)
    }

    pub(crate) fn capacity(&self) -> Capacity {
        match self.inbound.bytes().saturating_sub(self.max_bytes) {
            0 => Capacity::Free,
            excess if excess <= self.config.change_reserve_bytes => Capacity::Reserve,
            _ => Capacity::Full,
        }
    }

    /// Whether the pipeline can still accept messages from a disconnecting peer, which cannot wait
    /// for capacity.
    pub(crate) fn has_overflow_capacity(&self) -> bool {
        self.inbound.bytes() <= 2 * self.config.ingest_bytes
    }

    /// Whether any version is being validated, judged or committed.
    pub(crate) fn is_busy(&self) -> bool {
        !self.inbound.is_empty() || !self.pipeline.is_empty()
    }

    /// Whether nothing will be stored until a peer sends more versions.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_busy()
            && !self.restore_wait.is_running()
            && self.waiting.is_idle()
            && self.embargoed.is_idle()
    }

    pub(crate) fn restore_wait(&self) -> &RestoreWait {
        &self.restore_wait
    }

    pub(crate) fn restore_wait_mut(&mut self) -> &mut RestoreWait {
        &mut self.restore_wait
    }

    /// Under memory pressure, only one message is ingested at a time.
    pub(crate) fn set_memory_pressure(&mut self, is_high: bool) {
        self.max_bytes = if is_high { 0 } else { self.config.ingest_bytes };
    }

    pub(crate) fn release_memory(&mut self) {
        self.waiting.evict_strangers();
    }

    pub(crate) fn memory(&self) -> MemoryEstimate {
        MemoryEstimate {
            bytes: self.refusals.weight() * memory::REFUSAL
                + self.inbound.bytes() * memory::PARSED_BYTE
                + self.waiting.memory(),
            reclaimable: self.waiting.strangers_memory(),
        }
    }

    pub(crate) fn next_wake(&self, reads: &StoreReads) -> Option<Millis> {
        // During a read backoff, the backoff's own timer applies.
        let scan = self.embargoed.due().filter(|_| reads.is_ready());
        scan.into_iter().chain(self.commits.retry_at()).min()
    }

    pub(crate) fn tick(&mut self, now: Millis) {
        self.commits.tick(now);
    }

    pub(crate) fn remove_peer(&mut self, peer: PeerId) {
        self.waiting_senders.remove(&peer);
    }

    /// Orders a peer's versions and drops those that the ingest policy excludes. `on_received` gets
    /// the id and collection of each version that a storage limit may yet discard.
    pub(crate) fn apply_policy(
        &self,
        versions: Vec<Value>,
        out: &mut Outbox,
        on_received: impl FnMut(ContentId, &str),
    ) -> Vec<Value> {
        let mut versions = prepare_batch(versions, &Holds::All);
        self.filter.retain(&mut versions, out, on_received);
        versions.into_iter().map(Value::Object).collect()
    }

    /// Ingests versions from the bucket. They bypass the policy, because they were accepted before.
    pub(crate) fn restore(
        &mut self,
        versions: Vec<Value>,
        bytes: usize,
        now: Millis,
        out: &mut Outbox,
    ) {
        let versions = prepare_batch(versions, &Holds::All);
        let versions = versions.into_iter().map(Value::Object).collect();
        let sender = Sender::host(PeerId::BUCKET, self.host);
        self.submit(sender, versions, Lane::Bulk, bytes, now, out);
    }

    /// Starts validating the versions of a message of `bytes` bytes, and returns the microseconds
    /// to charge for that. A message of only access changes and deletes gets priority over `lane`.
    pub(crate) fn submit(
        &mut self,
        sender: Sender,
        versions: Vec<Value>,
        lane: Lane,
        bytes: usize,
        now: Millis,
        out: &mut Outbox,
    ) -> u64 {
        if versions.is_empty() {
            self.return_credit(sender.peer, None, bytes, out);
            return 0;
        }
        if lane == Lane::Live {
            self.commits.on_live_write(now);
        }
        let job = out.next_job();
        let count = versions.len();
        self.inbound.insert(job, sender, &versions, bytes, now);
        let is_from_peer = !matches!(sender.peer, PeerId::BUCKET | PeerId::WAITING);
        out.push(Effect::Verify {
            job,
            principal: sender.principal,
            peer: sender.peer,
            lane: if claims::are_all_changes(&versions) {
                Lane::Change
            } else {
                lane
            },
            in_carry_space: is_from_peer && self.filter.is_only_carry_space(),
            is_new: is_from_peer,
            checks_files: sender.checks_files,
            versions,
            micros: self.config.costs.validation_time(count, bytes),
        });
        self.config.costs.validation(count, bytes)
    }

    /// Refuses the invalid versions of a batch, drops those at the `discarded` positions, and
    /// queues the others to be judged.
    pub(crate) fn on_verified(
        &mut self,
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        discarded: &BTreeSet<usize>,
        notes_checked: u64,
        cpu: &mut CpuLimiter,
        out: &mut Outbox,
    ) {
        discarded.iter().for_each(|_| out.record_limit("ceiling"));
        let verified = self
            .inbound
            .on_verified(job, outcomes, discarded, &self.waiting);
        let Some((sender, invalid)) = verified else {
            return;
        };
        cpu.charge(sender.principal, self.config.costs.notes(notes_checked));
        for (id, reason) in invalid {
            self.record_refusal(sender.did, id, reason, out);
        }
        let enqueue =
            |principal, candidates| self.pipeline.enqueue(principal, sender.peer, candidates);
        for batch in self.inbound.release_validated(sender.peer, enqueue) {
            self.finish_batch(batch, out);
        }
    }

    /// Loads the waiting versions of a space that was just opened.
    pub(crate) fn load_waiting(
        &mut self,
        rows: Vec<WaitingRow>,
        judge: &Judge,
        reads: &mut StoreReads,
        out: &mut Outbox,
    ) {
        let ids = WaitingRow::outside_dependencies(&rows);
        for row in rows {
            let is_named = judge.names_author(&row);
            self.waiting.restore(row, is_named);
        }
        if !ids.is_empty() {
            reads.start(Lookup::Dependencies(ids), Principal::HOST, out);
        }
    }

    /// Applies the result of a [`Lookup::Dependencies`].
    pub(crate) fn on_dependencies_read(&mut self, rows: RowSet) {
        for id in rows.versions.into_keys() {
            self.waiting.resolve(id);
        }
    }

    /// Ingests the waiting versions of a [`Lookup::Retry`], in the order of `ids`.
    pub(crate) fn on_retry_read(
        &mut self,
        ids: &[ContentId],
        rows: &RowSet,
        now: Millis,
        out: &mut Outbox,
    ) {
        let stored = ids.iter().filter_map(|id| rows.waiting.get(id));
        let parse = |bytes: &Vec<u8>| json::from_slice(bytes, json::MAX_MESSAGE_DEPTH).ok();
        let versions = stored.filter_map(parse).collect();
        let bytes = rows.waiting.values().map(Vec::len).sum();
        let sender = Sender::host(PeerId::WAITING, self.host);
        self.submit(sender, versions, Lane::Bulk, bytes, now, out);
    }

    /// Schedules all embargoed versions to be judged again immediately.
    pub(crate) fn rescan_embargoed(&mut self) {
        self.embargoed.schedule(0);
    }

    /// Starts reading the next page of embargoed versions, if it is due.
    pub(crate) fn poll_embargoed(
        &mut self,
        judge: &Judge,
        reads: &StoreReads,
        now: Millis,
        out: &mut Outbox,
    ) {
        if reads.is_ready() && judge.is_settled() {
            self.embargoed.poll(self.config.offer_bytes, now, out);
        }
    }

    /// Queues a page of embargoed versions to be judged against the current rows.
    pub(crate) fn on_embargoed_read(
        &mut self,
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
        reads: &mut StoreReads,
        now: Millis,
        out: &mut Outbox,
    ) {
        if self.embargoed.is_reading(job) {
            let page = self.embargoed.on_page(reads.check(versions, now, out), now);
            let sender = Sender::host(PeerId::BUCKET, self.host);
            let candidate = |version| Candidate::new(version, sender, None, now);
            self.pipeline.requeue(page.into_iter().map(candidate));
        }
    }

    /// Reports finished batches from the bucket, once the waiting versions that they unblocked are
    /// stored too. The driver checks the progress of a restore when it gets the report.
    pub(crate) fn report_restored(&mut self, out: &mut Outbox) {
        if !self.waiting.is_draining() {
            for bytes in self.restored_batches.drain(..) {
                let peer = PeerId::BUCKET;
                out.push(Effect::Handled { peer, bytes });
            }
        }
    }

    /// Drops a candidate and caches the refusal for its sender (02 §9.5).
    fn refuse(&mut self, candidate: &Candidate, reason: &'static str, out: &mut Outbox) {
        self.waiting.settle(&candidate.id(), candidate.bytes);
        self.record_refusal(candidate.sender.did, Some(candidate.id()), reason, out);
        self.complete_version(candidate.batch, out);
    }

    fn record_refusal(
        &mut self,
        session: Did,
        id: Option<ContentId>,
        reason: &'static str,
        out: &mut Outbox,
    ) {
        out.record(Metric::Judged(Verdict::Refused));
        out.record(Metric::Refused(reason));
        if let Some(id) = id {
            self.waiting.note_refusal(id, reason);
            if self.refusals.insert((session, id), reason, 1) {
                out.record_limit("refusals");
            }
        }
    }

    /// Completes one version of an inbound batch, and the batch with its last version.
    fn complete_version(&mut self, batch: Option<BatchId>, out: &mut Outbox) {
        if let Some(batch) = batch
            && self.inbound.complete_one(batch)
        {
            self.finish_batch(batch, out);
        }
    }

    fn finish_batch(&mut self, batch: BatchId, out: &mut Outbox) {
        if let Some((peer, bytes)) = self.inbound.remove(batch) {
            self.return_credit(peer, Some(batch), bytes, out);
            out.wake(peer);
        }
    }

    /// Returns the credit for a finished message once the peer's earlier batches are finished.
    /// `batch` is the message's own batch. A message without a batch follows all of them.
    pub(crate) fn return_credit(
        &mut self,
        peer: PeerId,
        batch: Option<BatchId>,
        bytes: usize,
        out: &mut Outbox,
    ) {
        match peer {
            PeerId::WAITING => {
                self.waiting.finish_retry();
                self.waiting_senders.iter().for_each(|peer| out.wake(*peer));
            }
            PeerId::BUCKET => self.restored_batches.push(bytes),
            _ => {
                if !self.inbound.defer_credit(peer, batch, bytes) {
                    out.push(Effect::Handled { peer, bytes });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
