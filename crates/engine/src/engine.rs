//! The engine itself: its state, and which part handles which event.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::envelope::write_sync;
use minca_sync::message::{Message, RequestId};
use minca_sync::shallow::Sums;

use crate::allowance::{Allowances, Payer};
use crate::backoff::Backoff;
use crate::collections::Collections;
use crate::config::EngineConfig;
use crate::event::{Count, Effect, Event, JobId, Millis, PeerId, PeerMessage};
use crate::files::{Fetching, Withheld};
use crate::intake::{Intake, TakeId};
use crate::item_sets::{ItemSets, SetKey};
use crate::judging::{Judging, ToJudge};
use crate::loading::Turn;
use crate::party::PeerTurns;
use crate::peer::Peer;
use crate::presence::{BarredSessions, Presence};
use crate::reads::ReadFor;
use crate::refusals::Refusals;
use crate::remembered::Remembered;
use crate::rows::{Found, Terms};
use crate::standing::Judge;
use crate::taking::Taking;
use crate::waiting::{self, WaitingSet};
use crate::wants::reduced_batch_size;

/// One open space. See the crate's documentation.
#[derive(Debug)]
pub struct Engine {
    pub(crate) config: Arc<EngineConfig>,
    /// The host's DID: its name among peers, and what decides who initiates.
    pub(crate) node: Did,
    pub(crate) judge: Judge,
    /// What is taken in of the space.
    pub(crate) taking: Taking,
    /// The key readers of a private space prove, as stored.
    pub(crate) read_key: Option<Did>,
    /// It may not be the one that the history makes the current one: the space was just
    /// opened, or a commit failed that may have been to change it.
    pub(crate) is_read_key_in_doubt: bool,
    /// A commit that was to write a read key seemed to fail and may have landed: the stored one
    /// may be another, until one is written.
    pub(crate) is_stored_read_key_unsure: bool,
    pub(crate) barred: BarredSessions,
    /// Boxed, since a map takes room for eleven at once and most spaces have one peer.
    pub(crate) peers: BTreeMap<PeerId, Box<Peer>>,
    pub(crate) allowances: Allowances,
    pub(crate) collections: Collections,
    pub(crate) item_sets: ItemSets,
    pub(crate) intake: Intake,
    pub(crate) fetching: Fetching,
    pub(crate) withheld: Withheld,
    pub(crate) waiting: WaitingSet,
    /// Ids per `want` that a new connection starts with.
    want_size: usize,
    /// Sessions that exceeded the message size limit. The host fetches their versions itself,
    /// since it cannot bound the messages of a client that initiates.
    pub(crate) oversized_senders: Remembered<Did, ()>,
    /// Sizes of ingested bucket batches. They are reported once the versions they unblocked are
    /// stored, since the driver then checks its progress.
    bucket_batches: Vec<usize>,
    pub(crate) refusals: Refusals,
    /// What a read under way is for.
    pub(crate) reads: HashMap<JobId, ReadFor>,
    /// Peers who waited for items of a collection that came.
    pub(crate) came: VecDeque<(PeerId, SetKey)>,
    /// Reads that failed, to be made again.
    pub(crate) failed_reads: Vec<ReadFor>,
    /// How many versions go in one group; fewer after one did not fit.
    pub(crate) versions_per_group: usize,
    /// A commit that landed with access changes that the replay isn't done with: it counts as
    /// landing until then.
    pub(crate) to_follow_up: Option<JobId>,
    /// Peers to whom something happened by which they may be sent more or less.
    pub(crate) to_look_at: BTreeSet<PeerId>,
    /// When a version was last pushed live.
    pub(crate) last_live: Option<Millis>,
    /// Whose access changes the replay isn't done with, and how many.
    pub(crate) to_replay: BTreeMap<Payer, u64>,
    /// There is more to replay or to judge; others have their turn first.
    is_behind: bool,
    /// When something is due for a peer next.
    peers_wake: Option<Millis>,
    /// That has changed, though there is nothing to do.
    pub(crate) is_wake_stale: bool,
    /// More of the space is being read back from the bucket.
    pub(crate) is_read_back: bool,
    /// The process has no memory left for more.
    pub(crate) is_short: bool,
    /// A version that did not fit when it stood alone; the next time it is dropped.
    pub(crate) unfit: Option<ContentId>,
    /// A store that can't read may still write, and the other way round.
    pub(crate) reading: Backoff,
    pub(crate) committing: Backoff,
    /// Putting files in the bucket.
    pub(crate) keeping_files: Backoff,
    pub(crate) turn_of: Turn,
    /// Peers with something to go on with once this event is handled.
    pub(crate) to_pump: BTreeSet<PeerId>,
    /// Peers whose next message waits for room in the intake, in turn.
    pub(crate) in_line: PeerTurns,
    /// Whose turn it is.
    pub(crate) turn: Option<PeerId>,
    /// Where the next hello goes on that can't name every collection.
    pub(crate) hello_from: usize,
    pub(crate) effects: Vec<Effect>,
    next_job: u64,
    next_request: u32,
}

/// Capacity of [`Engine::oversized_senders`].
const OVERSIZED_SENDERS: usize = 64;

/// After a live push, the next is expected for so long.
const LIVE_LASTS: Millis = 1_000;

impl Engine {
    /// Opens a space at a host: `node` is the host's DID, `sums` the count and sum of
    /// every collection stored, `judge` who says what stands, by the access versions
    /// stored, `read_key` what readers of a private space prove, as stored, `terms` what is taken
    /// in of it.
    pub fn new(
        node: Did,
        sums: Vec<(String, Sums)>,
        judge: Judge,
        read_key: Option<Did>,
        terms: Terms,
        config: impl Into<Arc<EngineConfig>>,
    ) -> Engine {
        let config = config.into();
        Engine {
            node,
            judge,
            taking: Taking::new(terms),
            read_key,
            is_read_key_in_doubt: true,
            is_stored_read_key_unsure: false,
            barred: BarredSessions::default(),
            peers: BTreeMap::new(),
            allowances: Allowances::per_minute(config.work_per_minute),
            collections: Collections::new(sums),
            item_sets: ItemSets::default(),
            intake: Intake::new(),
            fetching: Fetching::default(),
            withheld: Withheld::default(),
            waiting: waiting::for_space(config.waiting_bytes, terms.takes, read_key.is_some()),
            want_size: config.ids_per_request,
            oversized_senders: Remembered::new(OVERSIZED_SENDERS),
            bucket_batches: Vec::new(),
            refusals: Refusals::new(config.refusals),
            reads: HashMap::new(),
            came: VecDeque::new(),
            failed_reads: Vec::new(),
            versions_per_group: config.versions_per_commit,
            to_follow_up: None,
            to_look_at: BTreeSet::new(),
            last_live: None,
            to_replay: BTreeMap::new(),
            is_behind: false,
            peers_wake: None,
            is_wake_stale: false,
            is_read_back: false,
            is_short: false,
            unfit: None,
            reading: Backoff::new(config.retry_first, config.retry_most),
            committing: Backoff::new(config.retry_first, config.retry_most),
            keeping_files: Backoff::new(config.file_retry_first, config.file_retry_most),
            turn_of: Turn::default(),
            to_pump: BTreeSet::new(),
            in_line: PeerTurns::default(),
            turn: None,
            hello_from: 0,
            effects: Vec::new(),
            next_job: 0,
            next_request: 0,
            config,
        }
    }

    /// Takes one event in. What is to be done is added to `effects`, in order.
    pub fn handle(&mut self, now: Millis, event: Event, effects: &mut Vec<Effect>) {
        let is_room = matches!(event, Event::Room { .. });
        self.allowances.passed(now);
        match event {
            Event::PeerJoined { peer, did, address } => self.peer_joined(peer, did, address, now),
            Event::PeerLeft { peer } => self.peer_left(peer, now),
            Event::Message {
                peer,
                message,
                bytes,
            } => self.message_came(peer, message, bytes, now),
            Event::ReadBack { versions, bytes } => self.read_back(versions, bytes, now),
            Event::IsWhole => self.is_whole(now),
            Event::WhoChecked { peer, shown } => self.who_checked(peer, shown),
            Event::Room { peer, bytes } => self.room_came(peer, bytes),
            Event::Verified {
                job,
                outcomes,
                notes,
            } => self.verified(job, outcomes, notes),
            Event::Found { job, found } => self.found(job, found, now),
            Event::Runs { job, runs } => self.runs_came(job, runs, now),
            Event::Items { job, items } => self.items_came(job, items, now),
            Event::Versions { job, versions } => self.versions_came(job, versions, now),
            Event::Bytes { job, bytes } => self.bytes_counted(job, bytes, now),
            Event::Committed { job, outcome } => self.committed(job, outcome, now),
            Event::File(event) => self.file_event(event, now),
            Event::GiveBack => self.give_back(now),
            Event::Short(is_short) => self.is_short = is_short,
            Event::HoldUp { address, until } => self.allowances.hold_up(address, until),
            Event::Tick => self.tick(now),
        }
        self.go_on(now);
        self.tell_what_was_done();
        // Room comes from every peer after each push. Where nothing followed, all that is
        // due is due when it was, and the peers needn't be gone through.
        let is_wake_stale = std::mem::take(&mut self.is_wake_stale);
        if is_room && self.effects.is_empty() && !is_wake_stale {
            debug_assert_eq!(self.peers_wake, self.next_of_peers());
        } else {
            self.peers_wake = self.next_of_peers();
        }
        effects.append(&mut self.effects);
    }

    /// The store has files of the space that are to be fetched, or versions that may name such.
    pub fn fetch_wanted_files(&mut self) {
        self.fetching.look_again();
        self.withheld.judge_all(0);
    }

    /// The space is read back from the bucket until [`Event::IsWhole`]. Peers who are here
    /// meanwhile are served what there is, and what they write is taken in. Nobody is asked for
    /// what is on its way from there anyway, be it versions or files; access changes are asked for
    /// all the same, and what somebody's version follows.
    pub fn begin_reading_back(&mut self) {
        self.is_read_back = true;
    }

    /// Whether a copy of a version that came from the bucket was refused, as far as that is
    /// remembered.
    pub fn was_refused(&self, id: &ContentId) -> bool {
        self.refusals.knows(self.node, *id)
    }

    /// When [`Event::Tick`] is due next; at once, while there is more to replay, to judge
    /// or to say.
    pub fn next_wake(&self) -> Option<Millis> {
        if self.is_behind || !self.came.is_empty() {
            return Some(0);
        }
        let others = [
            self.peers_wake,
            self.allowances.next_wake(),
            self.reading.until(),
            self.committing.until(),
            self.keeping_files.until(),
            self.fetching
                .next_wake(self.config.silence, self.config.file_chunk_time),
            self.item_sets.idle_at(self.config.items_idle),
            // A store that can't read now says itself when it is asked again.
            self.withheld.due().filter(|_| self.reading.is_over()),
        ];
        others.into_iter().flatten().min()
    }

    fn next_of_peers(&self) -> Option<Millis> {
        let peers = self.peers.values();
        peers.filter_map(|peer| peer.next_wake(&self.config)).min()
    }

    /// Whether nothing is under way and no peer is here, so the space can be closed.
    pub fn is_idle(&self) -> bool {
        self.peers.is_empty()
            && self.intake.is_idle()
            && self.waiting.is_idle()
            && !self.fetching.is_keeping()
    }

    /// Whether received versions are still being validated or committed.
    pub fn is_ingesting(&self) -> bool {
        !self.intake.is_idle()
    }

    /// Ids noted of all peers: found in sessions, to be asked for, to be sent.
    pub fn ids_noted(&self) -> usize {
        self.peers.values().map(|peer| peer.ids_noted()).sum()
    }

    /// Bytes of items and their runs in memory, about.
    pub fn items_bytes(&self) -> usize {
        self.item_sets.bytes()
    }

    /// Whether the space's history names an account (03 §3.4).
    pub fn names(&self, account: &Did) -> bool {
        self.judge.names(account)
    }

    /// How many peers are here.
    pub fn peers(&self) -> usize {
        self.peers.len()
    }

    /// Does whatever the event made possible.
    fn go_on(&mut self, now: Millis) {
        self.is_behind = false;
        self.catch_up(now);
        self.go_on_reconciling(now);
        loop {
            while let Some(peer) = self.next_to_pump() {
                self.pump(peer, now);
                self.turn = None;
            }
            if !self.is_behind {
                self.judge_next(now);
            }
            let is_landing = self.land_next(now);
            if !is_landing && self.to_pump.is_empty() && !self.someones_turn() {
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

    /// The next peer to go on with: one something happened to, or, while the intake
    /// has room, the one that waits for it longest.
    fn next_to_pump(&mut self) -> Option<PeerId> {
        if let Some(peer) = self.to_pump.pop_first() {
            return Some(peer);
        }
        if let Some(peer) = self.allowances.take_next() {
            self.let_go_on(peer);
            return Some(peer);
        }
        if !self.someones_turn() {
            return None;
        }
        let (party, id) = self.in_line.take_next()?;
        let mut bytes = 0;
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.in_line = false;
            bytes = peer.inbox.front().map_or(0, |(_, bytes)| *bytes);
        }
        self.in_line.gave(party, id, 1 + bytes as u64, false);
        self.turn = Some(id);
        Some(id)
    }

    fn someones_turn(&self) -> bool {
        !self.in_line.is_empty() && self.intake.bytes <= self.most_intake()
    }

    fn peer_joined(&mut self, id: PeerId, did: Did, address: u64, now: Millis) {
        let presence = self.read_key.map(|read_key| Presence::new(read_key, now));
        let is_open = presence.is_none();
        let peer = Peer::new(did, address, presence, self.want_size, &self.config, now);
        self.peers.insert(id, Box::new(peer));
        self.introduce(id);
        if is_open {
            self.say_hello(id, false, now);
            self.to_pump.insert(id);
        }
        self.to_look_at.insert(id);
    }

    fn peer_left(&mut self, id: PeerId, now: Millis) {
        self.drain_inbox(id, now);
        self.stop_files_with(id);
        let payer = self.payer(id);
        if let Some(size) = self
            .peers
            .remove(&id)
            .and_then(|peer| peer.wants.next_batch_size())
        {
            self.want_size = size;
        }
        self.allowances.peer_left(id, payer, self.peers.is_empty());
        self.to_pump.remove(&id);
        self.failed_reads.retain(|read| read.peer() != Some(id));
    }

    fn message_came(&mut self, id: PeerId, message: PeerMessage, bytes: usize, now: Millis) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        // What changes nothing need not wait for what was said before it.
        match message {
            PeerMessage::Malformed => return self.malformed(id, bytes),
            PeerMessage::Oversized => {
                let reduced = reduced_batch_size(self.config.ids_per_request);
                self.want_size = self.want_size.min(reduced);
                return self.oversized_senders.put(peer.did, (), 1);
            }
            PeerMessage::Live => self.count(Count::Limited("live")),
            PeerMessage::Ignored => self.count(Count::Limited("ignored")),
            PeerMessage::Sync(Message::WantFile(want)) => self.answer_file(id, want, now),
            PeerMessage::Sync(Message::File(message)) => self.file_came(id, message, now),
            PeerMessage::Sync(Message::FileDone(message)) => self.file_done(id, &message, now),
            PeerMessage::Sync(_) | PeerMessage::Who(_) => {
                peer.inbox.push_back((message, bytes));
                self.to_pump.insert(id);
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

    fn room_came(&mut self, id: PeerId, bytes: usize) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.unsent = peer.unsent.saturating_sub(bytes);
        peer.offers.unsent = peer.offers.unsent.saturating_sub(bytes);
        self.to_pump.insert(id);
    }

    /// Goes on with the replay, judges what rows are here for, and has those read that
    /// the next candidates name; as long as that takes little of the thread.
    fn judge_next(&mut self, now: Millis) {
        loop {
            if !self.replay() {
                self.is_behind = true;
                return;
            }
            self.catch_up(now);
            if let Some(to_judge) = self.intake.take_to_judge() {
                if self.judge_batch(to_judge) {
                    continue;
                }
                self.is_behind = true;
                return;
            }
            if !self.reading.is_over() || !self.committing.is_over() {
                return;
            }
            // A group takes no more than it may: what is judged beyond waits for the next.
            let most = self
                .versions_in_a_group(now)
                .saturating_sub(self.intake.group.stored.len());
            let most_bodies = self.config.first_bodies_per_read;
            let may_want_first = |collection: &str| self.judge.may_want_first(collection);
            let next = self.intake.next_to_judge(most, most_bodies, may_want_first);
            let Some((candidates, wanted)) = next else {
                return;
            };
            if wanted.is_empty() {
                let to_judge = ToJudge::new(candidates, Found::default());
                self.intake.judging = Some(Judging::Read(to_judge));
                continue;
            }
            let job = self.next_job();
            self.reads.insert(job, ReadFor::Judging);
            self.intake.judging = Some(Judging::Reading(job, candidates));
            self.effects.push(Effect::Read { job, wanted });
        }
    }

    fn versions_in_a_group(&self, now: Millis) -> usize {
        let is_beside_live = self.last_live.is_some_and(|last| now < last + LIVE_LASTS);
        match is_beside_live {
            true => self
                .versions_per_group
                .min(self.config.versions_beside_live),
            false => self.versions_per_group,
        }
    }

    /// One version of a take is done with; with the last, so is its message.
    pub(crate) fn one_of_take_done(&mut self, take: Option<TakeId>) {
        if let Some(take) = take
            && self.intake.one_done(take)
        {
            self.end_take(take);
        }
    }

    pub(crate) fn end_take(&mut self, take: TakeId) {
        let Some(take) = self.intake.end(take) else {
            return;
        };
        self.handled(take.peer, take.bytes);
        self.to_pump.insert(take.peer);
    }

    fn tick(&mut self, now: Millis) {
        self.committing.passed(now);
        if self.reading.passed(now) {
            for read in std::mem::take(&mut self.failed_reads) {
                self.read(read);
            }
            self.fetching.is_changed = true;
        }
        self.tick_files(now);
        let idle_at = self.item_sets.idle_at(self.config.items_idle);
        if idle_at.is_some_and(|at| at <= now) {
            self.item_sets.close(now);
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

    /// A number for a session or a request of this host's; fresh over all peers, until four thousand million.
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

    /// Sends a message of the space to a peer, if it may be sent any.
    pub(crate) fn send_enveloped(&mut self, id: PeerId, message: Bytes) {
        if self.peers.get(&id).is_some_and(|peer| peer.is_open()) {
            self.send_to_anyone(id, message);
        }
    }

    /// Sends what says nothing of the space.
    pub(crate) fn send_to_anyone(&mut self, id: PeerId, message: Bytes) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        peer.unsent += message.len();
        self.effects.push(Effect::Send { peer: id, message });
    }
}
