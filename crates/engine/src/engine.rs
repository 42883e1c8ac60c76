//! The engine's state and event dispatch.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::envelope::write_sync;
use minca_sync::message::{Message, RequestId};
use minca_sync::shallow::Sums;

use crate::collections::Collections;
use crate::config::EngineConfig;
use crate::cpu_limiter::{CpuLimiter, Requester};
use crate::event::{Effect, Event, JobId, Metric, Millis, PeerId, PeerMessage};
use crate::files::{Fetcher, WithheldScan};
use crate::filter::IngestFilter;
use crate::item_cache::{ItemCache, SetKey};
use crate::judge::Judge;
use crate::loading::Turn;
use crate::peer::Peer;
use crate::pipeline::{BatchId, Pipeline};
use crate::presence::{BarredSessions, Presence};
use crate::principal::PeerScheduler;
use crate::reads::ReadPurpose;
use crate::refusals::Refusals;
use crate::round::{Round, RoundState};
use crate::rows::{IngestPolicy, RowSet};
use crate::waiting::{self, WaitingSet};
use crate::wants::reduced_batch_size;
use limits::Backoff;
use limits::Cache;

/// One open space. See the crate's documentation.
#[derive(Debug)]
pub struct Engine {
    pub(crate) config: Arc<EngineConfig>,
    /// The host's DID, which also decides which side initiates sessions.
    pub(crate) node: Did,
    pub(crate) judge: Judge,
    pub(crate) filter: IngestFilter,
    /// The stored read key of a private space.
    pub(crate) read_key: Option<Did>,
    /// `read_key` may differ from the history's: the space was just opened, or a commit failed.
    pub(crate) is_read_key_in_doubt: bool,
    /// A commit with a read key was reported as failed but may have succeeded.
    pub(crate) is_stored_read_key_unsure: bool,
    pub(crate) barred: BarredSessions,
    /// Boxed, because a B-tree node has eleven slots and most spaces have one peer.
    pub(crate) peers: BTreeMap<PeerId, Box<Peer>>,
    pub(crate) cpu: CpuLimiter,
    pub(crate) collections: Collections,
    pub(crate) item_sets: ItemCache,
    pub(crate) pipeline: Pipeline,
    pub(crate) fetcher: Fetcher,
    pub(crate) withheld: WithheldScan,
    pub(crate) waiting: WaitingSet,
    /// Ids per `want` that a new connection starts with.
    want_size: usize,
    /// Sessions that exceeded the message size limit. The host fetches their versions itself,
    /// since it cannot bound the messages of a client that initiates.
    pub(crate) oversized_senders: Cache<Did, ()>,
    /// Sizes of ingested bucket batches. They are reported once the versions they unblocked are
    /// stored, since the driver then checks its progress.
    bucket_batches: Vec<usize>,
    pub(crate) refusals: Refusals,
    /// The purpose of each read in flight.
    pub(crate) reads: HashMap<JobId, ReadPurpose>,
    /// Peers whose items have been loaded.
    pub(crate) resumable: VecDeque<(PeerId, SetKey)>,
    /// Reads to retry after the backoff.
    pub(crate) failed_reads: Vec<ReadPurpose>,
    /// The current group size limit. Shrinks after a conflict.
    pub(crate) versions_per_group: usize,
    /// A successful commit whose access changes are still being replayed. It counts as in flight.
    pub(crate) to_follow_up: Option<JobId>,
    /// Peers whose read access must be re-evaluated.
    pub(crate) pending_access_checks: BTreeSet<PeerId>,
    /// When a version was last pushed live.
    pub(crate) last_live: Option<Millis>,
    /// The number of access changes awaiting replay, per requester.
    pub(crate) to_replay: BTreeMap<Requester, u64>,
    /// Replaying or judging was interrupted to yield the thread.
    has_yielded: bool,
    /// The earliest timer of any peer.
    peers_wake: Option<Millis>,
    /// A timer changed although no effect was produced.
    pub(crate) is_wake_stale: bool,
    /// The space is being restored from the bucket.
    pub(crate) is_restoring: bool,
    pub(crate) is_under_pressure: bool,
    /// A version that conflicted in a commit of its own. It is dropped if that happens again.
    pub(crate) unfit: Option<ContentId>,
    /// Reads and commits can fail independently.
    pub(crate) read_backoff: Backoff,
    pub(crate) commit_backoff: Backoff,
    pub(crate) upload_backoff: Backoff,
    pub(crate) turn_of: Turn,
    /// Peers to poll before the current event ends.
    pub(crate) to_poll: BTreeSet<PeerId>,
    /// Peers waiting for ingest capacity.
    pub(crate) ingest_queue: PeerScheduler,
    /// The peer that holds the current ingest slot.
    pub(crate) turn: Option<PeerId>,
    /// Rotation offset for hellos that cannot list every collection.
    pub(crate) hello_from: usize,
    pub(crate) effects: Vec<Effect>,
    next_job: u64,
    next_request: u32,
}

/// Capacity of [`Engine::oversized_senders`].
const OVERSIZED_SENDERS: usize = 64;

/// How long after a live push another is expected.
const LIVE_WINDOW: Millis = 1_000;

impl Engine {
    /// Opens a space from its stored state.
    ///
    /// `node` is the host's DID, `sums` has every stored collection, and `read_key` is the stored
    /// read key of a private space.
    pub fn new(
        node: Did,
        sums: Vec<(String, Sums)>,
        judge: Judge,
        read_key: Option<Did>,
        policy: IngestPolicy,
        config: impl Into<Arc<EngineConfig>>,
    ) -> Engine {
        let config = config.into();
        Engine {
            node,
            judge,
            filter: IngestFilter::new(policy),
            read_key,
            is_read_key_in_doubt: true,
            is_stored_read_key_unsure: false,
            barred: BarredSessions::default(),
            peers: BTreeMap::new(),
            cpu: CpuLimiter::per_minute(config.cpu_micros_per_minute),
            collections: Collections::new(sums),
            item_sets: ItemCache::default(),
            pipeline: Pipeline::new(),
            fetcher: Fetcher::default(),
            withheld: WithheldScan::default(),
            waiting: waiting::for_space(config.waiting_bytes, policy.mode, read_key.is_some()),
            want_size: config.ids_per_request,
            oversized_senders: Cache::new(OVERSIZED_SENDERS),
            bucket_batches: Vec::new(),
            refusals: Refusals::new(config.refusal_cache_size),
            reads: HashMap::new(),
            resumable: VecDeque::new(),
            failed_reads: Vec::new(),
            versions_per_group: config.versions_per_commit,
            to_follow_up: None,
            pending_access_checks: BTreeSet::new(),
            last_live: None,
            to_replay: BTreeMap::new(),
            has_yielded: false,
            peers_wake: None,
            is_wake_stale: false,
            is_restoring: false,
            is_under_pressure: false,
            unfit: None,
            read_backoff: Backoff::new(config.retry_initial, config.retry_max),
            commit_backoff: Backoff::new(config.retry_initial, config.retry_max),
            upload_backoff: Backoff::new(config.upload_retry_initial, config.upload_retry_max),
            turn_of: Turn::default(),
            to_poll: BTreeSet::new(),
            ingest_queue: PeerScheduler::default(),
            turn: None,
            hello_from: 0,
            effects: Vec::new(),
            next_job: 0,
            next_request: 0,
            config,
        }
    }

    /// Handles one event and appends the resulting effects to `effects`, in order.
    pub fn handle(&mut self, now: Millis, event: Event, effects: &mut Vec<Effect>) {
        let is_room = matches!(event, Event::Credit { .. });
        self.cpu.set_time(now);
        match event {
            Event::PeerJoined { peer, did, address } => self.peer_joined(peer, did, address, now),
            Event::PeerLeft { peer } => self.peer_left(peer, now),
            Event::Message {
                peer,
                message,
                bytes,
            } => self.on_message(peer, message, bytes, now),
            Event::Restore { versions, bytes } => self.ingest_restored(versions, bytes, now),
            Event::RestoreComplete => self.finish_restore(now),
            Event::WhoChecked {
                peer,
                account: shown,
            } => self.who_checked(peer, shown),
            Event::Credit { peer, bytes } => self.on_credit(peer, bytes),
            Event::Verified {
                job,
                outcomes,
                notes_checked: notes,
            } => self.on_verified(job, outcomes, notes),
            Event::RowsRead { job, rows: found } => self.on_rows_read(job, found, now),
            Event::RunsRead { job, runs } => self.on_runs_read(job, runs, now),
            Event::ItemsRead { job, items } => self.on_items_read(job, items, now),
            Event::VersionsRead { job, versions } => self.on_versions_read(job, versions, now),
            Event::UsageRead { job, bytes } => self.on_usage_read(job, bytes, now),
            Event::Committed { job, outcome } => self.committed(job, outcome, now),
            Event::File(event) => self.file_event(event, now),
            Event::ReleaseMemory => self.release_memory(now),
            Event::MemoryPressure(is_short) => self.is_under_pressure = is_short,
            Event::ThrottleAddress { address, until } => self.cpu.throttle_address(address, until),
            Event::Tick => self.tick(now),
        }
        self.make_progress(now);
        self.report_cpu_usage();
        // Every peer returns credit after each push. If that caused nothing, the timers are
        // unchanged and the scan over all peers can be skipped.
        let is_wake_stale = std::mem::take(&mut self.is_wake_stale);
        if is_room && self.effects.is_empty() && !is_wake_stale {
            debug_assert_eq!(self.peers_wake, self.next_of_peers());
        } else {
            self.peers_wake = self.next_of_peers();
        }
        effects.append(&mut self.effects);
    }

    /// Tells the engine that the store has pending files or withheld versions.
    pub fn fetch_pending_files(&mut self) {
        self.fetcher.rescan();
        self.withheld.schedule(0);
    }

    /// Enters restore mode, until [`Event::RestoreComplete`].
    ///
    /// Peers are still served and their writes are ingested. The host does not request versions or
    /// files that the bucket is about to supply, except access changes and missing dependencies.
    pub fn begin_restore(&mut self) {
        self.is_restoring = true;
    }

    /// Whether the refusal cache contains a version restored from the bucket.
    pub fn was_refused(&self, id: &ContentId) -> bool {
        self.refusals.contains(self.node, *id)
    }

    /// When [`Event::Tick`] is next due. Returns 0 if the engine yielded with work left.
    pub fn next_wake(&self) -> Option<Millis> {
        if self.has_yielded || !self.resumable.is_empty() {
            return Some(0);
        }
        let others = [
            self.peers_wake,
            self.cpu.next_wake(),
            self.read_backoff.retry_at(),
            self.commit_backoff.retry_at(),
            self.upload_backoff.retry_at(),
            self.fetcher
                .next_wake(self.config.response_timeout, self.config.chunk_timeout),
            self.item_sets.expires_at(self.config.item_cache_ttl),
            // During a read backoff, the backoff's own timer applies.
            self.withheld.due().filter(|_| self.read_backoff.is_ready()),
        ];
        others.into_iter().flatten().min()
    }

    fn next_of_peers(&self) -> Option<Millis> {
        let peers = self.peers.values();
        peers.filter_map(|peer| peer.next_wake(&self.config)).min()
    }

    /// Whether the space can be closed: it has no peers and no work in flight.
    pub fn is_idle(&self) -> bool {
        self.peers.is_empty()
            && self.pipeline.is_idle()
            && self.waiting.is_idle()
            && !self.fetcher.is_uploading()
    }

    /// Whether received versions are still being validated or committed.
    pub fn is_ingesting(&self) -> bool {
        !self.pipeline.is_idle()
    }

    /// The number of ids tracked for all peers in sessions, wants and offers.
    pub fn tracked_ids(&self) -> usize {
        self.peers.values().map(|peer| peer.tracked_ids()).sum()
    }

    /// Approximate size of the item cache in bytes.
    pub fn item_cache_bytes(&self) -> usize {
        self.item_sets.bytes()
    }

    /// Whether the space's history names an account (03 §3.4).
    pub fn names_account(&self, account: &Did) -> bool {
        self.judge.names(account)
    }

    /// The number of connected peers.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    /// Runs all work that the event unblocked.
    fn make_progress(&mut self, now: Millis) {
        self.has_yielded = false;
        self.catch_up(now);
        self.resume_reconciling(now);
        loop {
            while let Some(peer) = self.next_to_poll() {
                self.poll_peer(peer, now);
                self.turn = None;
            }
            if !self.has_yielded {
                self.judge_next(now);
            }
            let is_landing = self.commit_next(now);
            if !is_landing && self.to_poll.is_empty() && !self.has_ingest_slot() {
                break;
            }
        }
        if !self.waiting.is_draining() {
            let peer = PeerId::BUCKET;
            let batches = self.bucket_batches.drain(..);
            self.effects
                .extend(batches.map(|bytes| Effect::Handled { peer, bytes }));
        }
        self.read_for_sessions();
        self.fetch_files(now);
        self.read_withheld(now);
    }

    /// The next peer to poll: one with new input, one whose budget refilled, or the next to get an
    /// ingest slot.
    fn next_to_poll(&mut self) -> Option<PeerId> {
        if let Some(peer) = self.to_poll.pop_first() {
            return Some(peer);
        }
        if let Some(peer) = self.cpu.dequeue() {
            self.unthrottle(peer);
            return Some(peer);
        }
        if !self.has_ingest_slot() {
            return None;
        }
        let (party, id) = self.ingest_queue.dequeue()?;
        let mut bytes = 0;
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.in_line = false;
            bytes = peer.inbox.front().map_or(0, |(_, bytes)| *bytes);
        }
        self.ingest_queue.charge(party, id, 1 + bytes as u64, false);
        self.turn = Some(id);
        Some(id)
    }

    fn has_ingest_slot(&self) -> bool {
        !self.ingest_queue.is_empty() && self.pipeline.bytes <= self.ingest_limit()
    }

    fn peer_joined(&mut self, id: PeerId, did: Did, address: u64, now: Millis) {
        let presence = self.read_key.map(|read_key| Presence::new(read_key, now));
        let is_open = presence.is_none();
        let peer = Peer::new(did, address, presence, self.want_size, &self.config, now);
        self.peers.insert(id, Box::new(peer));
        self.introduce(id);
        if is_open {
            self.send_hello(id, false, now);
            self.to_poll.insert(id);
        }
        self.pending_access_checks.insert(id);
    }

    fn peer_left(&mut self, id: PeerId, now: Millis) {
        self.drain_inbox(id, now);
        self.stop_files_with(id);
        let payer = self.requester(id);
        if let Some(size) = self
            .peers
            .remove(&id)
            .and_then(|peer| peer.wants.next_batch_size())
        {
            self.want_size = size;
        }
        self.cpu.peer_left(id, payer, self.peers.is_empty());
        self.to_poll.remove(&id);
        self.failed_reads.retain(|read| read.peer() != Some(id));
    }

    fn on_message(&mut self, id: PeerId, message: PeerMessage, bytes: usize, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        // Messages that do not depend on earlier ones bypass the inbox.
        match message {
            PeerMessage::Malformed => return self.malformed(id, bytes),
            PeerMessage::Oversized => {
                let reduced = reduced_batch_size(self.config.ids_per_request);
                self.want_size = self.want_size.min(reduced);
                self.oversized_senders.insert(peer.did, (), 1);
                return;
            }
            PeerMessage::Live => self.record(Metric::Limited("live")),
            PeerMessage::Ignored => self.record(Metric::Limited("ignored")),
            PeerMessage::Sync(Message::WantFile(want)) => self.answer_file(id, want, now),
            PeerMessage::Sync(Message::File(message)) => self.on_file_bytes(id, message, now),
            PeerMessage::Sync(Message::FileDone(message)) => self.on_file_done(id, &message, now),
            PeerMessage::Sync(_) | PeerMessage::Who(_) => {
                peer.inbox.push_back((message, bytes));
                self.to_poll.insert(id);
                return;
            }
        }
        self.handled(id, bytes);
    }

    pub(crate) fn handled(&mut self, peer: PeerId, bytes: usize) {
        match peer {
            PeerId::WAITING => self.finish_retry(),
            PeerId::BUCKET => self.bucket_batches.push(bytes),
            _ => self.effects.push(Effect::Handled { peer, bytes }),
        }
    }

    fn on_credit(&mut self, id: PeerId, bytes: usize) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.backlog = peer.backlog.saturating_sub(bytes);
        peer.offers.backlog = peer.offers.backlog.saturating_sub(bytes);
        self.to_poll.insert(id);
    }

    /// Replays, judges and starts row reads until the step budget is used up.
    fn judge_next(&mut self, now: Millis) {
        loop {
            if !self.replay() {
                self.has_yielded = true;
                return;
            }
            self.catch_up(now);
            if let Some(to_judge) = self.pipeline.take_round() {
                if self.judge_batch(to_judge) {
                    continue;
                }
                self.has_yielded = true;
                return;
            }
            if !self.read_backoff.is_ready() || !self.commit_backoff.is_ready() {
                return;
            }
            // Candidates beyond the group's size limit wait for the next group.
            let most = self
                .versions_in_a_group(now)
                .saturating_sub(self.pipeline.group.stored.len());
            let most_bodies = self.config.first_bodies_per_read;
            let may_want_first = |collection: &str| self.judge.may_want_first(collection);
            let next = self.pipeline.next_round(most, most_bodies, may_want_first);
            let Some((candidates, wanted)) = next else {
                return;
            };
            if wanted.is_empty() {
                let to_judge = Round::new(candidates, RowSet::default());
                self.pipeline.judging = Some(RoundState::Ready(to_judge));
                continue;
            }
            let job = self.next_job();
            self.reads.insert(job, ReadPurpose::Judging);
            self.pipeline.judging = Some(RoundState::Reading(job, candidates));
            self.effects.push(Effect::ReadRows { job, query: wanted });
        }
    }

    fn versions_in_a_group(&self, now: Millis) -> usize {
        let is_beside_live = self.last_live.is_some_and(|last| now < last + LIVE_WINDOW);
        match is_beside_live {
            true => self
                .versions_per_group
                .min(self.config.versions_per_live_commit),
            false => self.versions_per_group,
        }
    }

    /// Completes one version of an inbound batch, and the batch with its last version.
    pub(crate) fn complete_version(&mut self, take: Option<BatchId>) {
        if let Some(take) = take
            && self.pipeline.complete_one(take)
        {
            self.finish_batch(take);
        }
    }

    pub(crate) fn finish_batch(&mut self, take: BatchId) {
        let Some(take) = self.pipeline.remove_batch(take) else {
            return;
        };
        self.handled(take.peer, take.bytes);
        self.to_poll.insert(take.peer);
    }

    fn tick(&mut self, now: Millis) {
        self.commit_backoff.expire(now);
        if self.read_backoff.expire(now) {
            for read in std::mem::take(&mut self.failed_reads) {
                self.read(read);
            }
            self.fetcher.is_dirty = true;
        }
        self.tick_files(now);
        let idle_at = self.item_sets.expires_at(self.config.item_cache_ttl);
        if idle_at.is_some_and(|at| at <= now) {
            self.item_sets.evict_unused(now);
        }
        let peers: Vec<PeerId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.tick_peer(peer, now);
        }
    }

    pub(crate) fn next_job(&mut self) -> JobId {
        self.next_job += 1;
        JobId(self.next_job)
    }

    /// A request id that is unique across peers until it wraps at 2^32.
    pub(crate) fn next_request(&mut self) -> RequestId {
        self.next_request = self.next_request.wrapping_add(1);
        RequestId::from(self.next_request)
    }

    /// A sync message in its envelope, from this host (04 §9).
    pub(crate) fn enveloped(&self, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        Bytes::from(write_sync(&self.node, write))
    }

    /// Sends a sync message to a peer.
    pub(crate) fn send(&mut self, peer: PeerId, write: impl FnOnce(&mut Vec<u8>)) {
        let message = self.enveloped(write);
        self.send_enveloped(peer, message);
    }

    /// Sends a message if the peer has read access.
    pub(crate) fn send_enveloped(&mut self, id: PeerId, message: Bytes) {
        if self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
            self.send_to_anyone(id, message);
        }
    }

    /// Sends a message regardless of read access.
    pub(crate) fn send_to_anyone(&mut self, id: PeerId, message: Bytes) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.backlog += message.len();
        self.effects.push(Effect::Send { peer: id, message });
    }
}
