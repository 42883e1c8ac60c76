//! The [`Engine`]: owns the components, routes each event to one of them, and then runs whatever
//! that unblocked. The crate documentation walks through this loop.

mod commits;
mod messages;
mod moves;
mod results;

use std::sync::Arc;

use minca_record::content_id::ContentId;
use minca_record::did::Did;

use crate::access::{Judge, PeerRank, ReadAccess, Roster};
use crate::config::{EngineConfig, SpaceOptions};
use crate::event::{Effect, Event, Millis, PeerId, Principal};
use crate::files::Fetcher;
use crate::ingest::{Capacity, Ingest};
use crate::limits::CpuLimiter;
use crate::memory::{self, MemoryEstimate};
use crate::outbox::Outbox;
use crate::parking::QuietTimer;
use crate::peers::{IngestSlots, Peers};
use crate::reads::StoreReads;
use crate::reconcile::{ItemSets, MessageSizes};
use rows::OpenedSpace;

/// The state machine of one open space. See the [crate documentation](crate).
#[derive(Debug)]
pub struct Engine {
    config: Arc<EngineConfig>,
    host: Did,
    judge: Judge,
    access: ReadAccess,
    ingest: Ingest,
    sets: ItemSets,
    sizes: MessageSizes,
    fetcher: Fetcher,
    peers: Peers,
    slots: IngestSlots,
    cpu: CpuLimiter,
    reads: StoreReads,
    out: Outbox,
    quiet: QuietTimer,
    /// Replaying or judging was interrupted to yield the thread.
    has_yielded: bool,
}

impl Engine {
    /// Opens a space from its stored state. `host` is the host's DID, and `judge` has loaded the
    /// stored access changes.
    pub fn new(
        host: Did,
        stored: OpenedSpace,
        judge: Judge,
        options: SpaceOptions,
        config: impl Into<Arc<EngineConfig>>,
    ) -> Engine {
        let config = config.into();
        let mut reads = StoreReads::new(&config);
        let mut out = Outbox::default();
        let is_private = stored.read_key.is_some();
        let mut ingest = Ingest::new(host, stored.policy, is_private, Arc::clone(&config));
        ingest.set_ceiling(options.ceiling);
        if options.expects_discards {
            ingest.expect_discards();
        }
        ingest.load_outsider_bytes(stored.outsider_bytes);
        ingest.load_waiting(stored.waiting, &judge, &mut reads, &mut out);

        let mut engine = Engine {
            host,
            judge,
            access: ReadAccess::new(stored.read_key),
            ingest,
            sets: ItemSets::new(stored.sums, Arc::clone(&config)),
            sizes: MessageSizes::new(&config),
            fetcher: Fetcher::new(Arc::clone(&config)),
            peers: Peers::new(host, Arc::clone(&config)),
            slots: IngestSlots::default(),
            cpu: CpuLimiter::per_minute(config.cpu_micros_per_minute),
            reads,
            out,
            quiet: QuietTimer::new(options.quiet_period),
            has_yielded: false,
            config,
        };

        if stored.has_pending_files {
            engine.rescan_files();
        }
        engine
    }

    /// Whether the access history names more than one account.
    pub fn is_shared(&self) -> bool {
        self.judge.is_shared()
    }

    fn rescan_files(&mut self) {
        self.fetcher.rescan();
        self.ingest.rescan_embargoed();
    }

    /// Handles one event and appends the resulting effects to `effects`, in order.
    pub fn handle(&mut self, now: Millis, event: Event, effects: &mut Vec<Effect>) {
        self.cpu.set_time(now);
        self.dispatch(event, now);
        self.make_progress(now);
        self.cpu.report(&mut self.out);
        self.update_tickets();
        self.offer_parking(now);
        self.out.flush(effects);
    }

    fn dispatch(&mut self, event: Event, now: Millis) {
        match event {
            Event::PeerJoined {
                peer,
                did,
                read_key,
                address,
                ticket,
            } => self.on_joined(peer, did, read_key, address, ticket, now),
            Event::PeerRefused => self.quiet.restart(now),
            Event::PeerLeft { peer } => self.on_left(peer, now),
            Event::Message {
                peer,
                message,
                bytes,
            } => self.on_message(peer, message, bytes, now),
            Event::Credit { peer, bytes } => self.on_credit(peer, bytes, now),
            Event::Slowed { peer, is_slowed } => {
                if let Some(peer) = self.peers.get_mut(peer) {
                    peer.connection.set_slowed(is_slowed);
                }
            }
            Event::WhoChecked { peer, note } => self.on_who_checked(peer, note.as_deref()),
            Event::Verified {
                job,
                outcomes,
                notes_checked,
                room,
                ceiling,
            } => {
                self.ingest.set_ceiling(ceiling);
                self.on_verified(job, outcomes, notes_checked, room);
            }
            Event::RescanFiles => self.rescan_files(),
            Event::RoomFreed => {
                self.fetcher.rescan();
                self.resume_uploads(now);
            }
            Event::RowsRead { job, rows } => self.on_rows_read(job, rows, now),
            Event::RunsRead { job, runs } => self.on_runs_read(job, runs, now),
            Event::ItemsRead { job, items } => self.on_items_read(job, items, now),
            Event::VersionsRead { job, versions } => self.on_versions_read(job, versions, now),
            Event::Committed { job, outcome } => self.on_committed(job, outcome, now),
            Event::File(event) => self.on_file_event(event, now),
            Event::RestoreStarted => self.ingest.restore_wait_mut().start(),
            Event::Restore { versions, bytes } => {
                self.ingest.restore(versions, bytes, now, &mut self.out)
            }
            Event::VersionsRestored => {
                self.ingest.restore_wait_mut().finish_versions();
                self.stop_waiting_for_bucket(now);
            }
            Event::RestoreComplete => {
                self.ingest.restore_wait_mut().finish();
                self.fetcher.rescan();
                self.stop_waiting_for_bucket(now);
            }
            Event::ReleaseMemory => {
                self.sets.release_memory(now);
                self.ingest.release_memory();
            }
            Event::MemoryPressure(is_high) => {
                self.sets.set_memory_pressure(is_high);
                self.ingest.set_memory_pressure(is_high);
            }
            Event::Throttle { account, until } => self.cpu.throttle(account, until),
            Event::Tick => self.tick(now),
        }
    }

    /// Runs all work that the event unblocked.
    fn make_progress(&mut self, now: Millis) {
        self.has_yielded = false;
        self.apply_access_changes(now);
        self.resume_reconciling(now);

        loop {
            while let Some(peer) = self.next_to_poll() {
                self.poll_peer(peer, now);
                self.slots.release();
            }
            if !self.has_yielded {
                self.has_yielded = !self.judge_candidates(now);
            }
            if !self.start_commit(now) && !self.out.has_woken() && !self.can_grant_slot() {
                break;
            }
        }

        let reads = &mut self.reads;
        let out = &mut self.out;
        self.ingest.report_restored(out);
        self.sets.poll(self.ingest.pipeline(), reads, out);
        // A restore finds most files in the bucket.
        if !self.ingest.restore_wait().is_running() {
            self.fetcher
                .poll(self.ingest.filter(), reads, &mut self.peers, now, out);
        }
        self.ingest.poll_embargoed(&self.judge, reads, now, out);
    }

    /// The next peer to poll. Woken peers come first, then peers whose CPU budget has refilled,
    /// then the next peer to get an ingest slot.
    fn next_to_poll(&mut self) -> Option<PeerId> {
        if let Some(id) = self.out.next_woken() {
            return Some(id);
        }
        if let Some(id) = self.cpu.dequeue() {
            if let Some(peer) = self.peers.get_mut(id) {
                peer.inbox.on_budget(id, &mut self.out);
            }
            return Some(id);
        }
        if !self.can_grant_slot() {
            return None;
        }
        self.slots
            .grant(|id| self.peers.get(id).map_or(0, |peer| peer.inbox.next_bytes()))
    }

    fn can_grant_slot(&self) -> bool {
        self.slots.has_queued() && self.ingest.capacity() == Capacity::Free
    }

    /// Starts the sessions that a restore has postponed, and announces the restored versions.
    fn stop_waiting_for_bucket(&mut self, now: Millis) {
        self.peers.hello_by(now);
        for id in self.peers.ids() {
            self.out.wake(id);
        }
    }

    fn tick(&mut self, now: Millis) {
        if self.ingest.restore_wait_mut().expire(now) {
            self.stop_waiting_for_bucket(now);
        }
        self.ingest.tick(now);
        if let Some(postponed) = self.reads.tick(now) {
            for lookup in postponed {
                let principal = lookup
                    .peer()
                    .map_or(Principal::HOST, |id| self.principal(id));
                self.reads.start(lookup, principal, &mut self.out);
            }
            self.fetcher.wake();
        }
        self.fetcher
            .tick(|id| self.peers.has_input(id), now, &mut self.out);
        self.sets.tick(now);
        self.tick_peers(now);
    }

    fn principal(&self, id: PeerId) -> Principal {
        let peer = self.peers.get(id);
        peer.map_or(Principal::HOST, |peer| {
            peer.connection.principal(&self.judge)
        })
    }

    /// When [`Event::Tick`] is next due. Returns 0 if the engine yielded with work left.
    pub fn next_wake(&self) -> Option<Millis> {
        let timers = [
            self.has_yielded.then_some(0),
            self.peers.next_wake(),
            self.cpu.next_wake(),
            self.reads.next_wake(),
            self.ingest.next_wake(&self.reads),
            self.ingest.restore_wait().next_wake(),
            self.sets.next_wake(),
            self.fetcher.next_wake(),
            self.quiet.next_wake(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Whether the space can be closed: it has no peers and no work in flight.
    pub fn is_idle(&self) -> bool {
        self.peers.is_empty()
            && !self.ingest.is_busy()
            && self.ingest.waiting().is_idle()
            && !self.fetcher.is_uploading()
    }

    /// Whether received versions are still being validated or committed.
    pub fn is_ingesting(&self) -> bool {
        self.ingest.is_busy()
    }

    /// Whether a message from this peer, connected or not, is still queued or being ingested.
    pub fn has_pending_messages(&self, peer: PeerId) -> bool {
        self.peers.has_input(peer) || self.ingest.is_ingesting_from(peer)
    }

    /// The length of the messages whose versions are being ingested.
    pub fn ingesting_bytes(&self) -> usize {
        self.ingest.inbound_bytes()
    }

    /// Whether a connected peer has proved to be a device of a current member.
    pub fn is_member(&mut self, peer: PeerId) -> bool {
        let peer = self.peers.get(peer);
        peer.is_some_and(|peer| peer.connection.check_member(&mut self.judge))
    }

    /// The part of [`Engine::memory`] that the driver can free only by closing the space. That
    /// includes the file frames which wait for slow peers.
    pub fn resident_memory(&self) -> usize {
        self.history_memory() + self.ingest.waiting().memory() + self.peers.download_memory()
    }

    /// The memory of the access history and of the list of collections, which never shrink.
    fn history_memory(&self) -> usize {
        self.judge.resident_memory() + self.sets.collections_memory()
    }

    /// The number of connected peers.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    /// A connected peer's claim to its slot.
    pub fn rank(&mut self, peer: PeerId) -> PeerRank {
        let Some(peer) = self.peers.get(peer) else {
            return PeerRank::Reader;
        };
        let presence = peer.connection.presence();
        if presence.is_on_probation() {
            return PeerRank::Probation;
        }
        let account = presence.named_account(&self.judge);
        let member_rank = account.and_then(|account| self.member_rank(account));
        member_rank.unwrap_or(PeerRank::Reader)
    }

    /// The rank with which a session that proved `read_key` may join (04 §6.3). `None` if it must
    /// be refused: the key is not one of the space's, or the session was disconnected for lack of
    /// read access and has not regained it.
    pub fn joining_rank(
        &mut self,
        session: &Did,
        read_key: Option<Did>,
        now: Millis,
    ) -> Option<PeerRank> {
        self.access
            .joining_rank(session, read_key, &mut self.judge, now)
    }

    /// The number of access changes in the history. `None` while any of them is uncommitted or
    /// still being replayed.
    pub fn committed_access_changes(&self) -> Option<usize> {
        let is_committed = self.judge.is_settled() && !self.judge.has_uncommitted();
        is_committed.then(|| self.judge.change_count())
    }

    /// Whether `account` is a member. `None` under the same condition as
    /// [`Engine::committed_access_changes`].
    pub fn is_committed_member(&mut self, account: &Did) -> Option<bool> {
        self.committed_access_changes()?;
        Some(self.judge.is_member(account))
    }

    /// The space's present and former readers. `None` under the same condition as
    /// [`Engine::committed_access_changes`].
    pub fn committed_roster(&mut self) -> Option<Roster> {
        self.committed_access_changes()?;
        Some(self.judge.roster())
    }

    /// Whether the refusal cache contains a version restored from the bucket.
    pub fn was_refused(&self, id: &ContentId) -> bool {
        self.ingest.was_refused(self.host, *id)
    }

    /// The number of waiting versions, and the bytes they are charged as.
    pub fn waiting_usage(&self) -> (usize, usize) {
        (self.ingest.waiting().len(), self.ingest.waiting().cost())
    }

    /// The number of ids tracked for all peers in sessions, wants and offers.
    pub fn tracked_ids(&self) -> usize {
        self.peers.tracked_ids()
    }

    /// Approximate size of the item cache in bytes.
    pub fn item_cache_bytes(&self) -> usize {
        self.sets.cache_bytes()
    }

    /// Estimates the space's memory use, in time linear in the number of peers.
    pub fn memory(&self) -> MemoryEstimate {
        let ingest = self.ingest.memory();
        let sets = self.sets.memory();
        let pinned = self.judge.memory() + self.fetcher.memory() + self.peers.memory();
        MemoryEstimate {
            bytes: memory::ENGINE + pinned + ingest.bytes + sets.bytes,
            reclaimable: ingest.reclaimable + sets.reclaimable,
        }
    }
}
