//! A test host that drives an engine over in-memory stores, with fault injection and optional
//! random reordering of effects.

mod faults;
mod moves;

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::{
    CpuAccount, Effect, Engine, EngineConfig, Event, FileEffect, FileEvent, JobId, Lane, Metric,
    Millis, PeerId, PeerMessage, SpaceOptions, StorageGrant, StoreFailure, Validator,
};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::{Extent, Holds, Message, PushUpdate, Stored};
use minca_sync::shallow::Depth;
use minca_sync::who::verify_who_note;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rows::IngestPolicy;

pub use moves::Output;

use super::files::FakeFileStore;
use super::rows::Rows;

/// The time at which notes in `who` messages are validated, in Unix seconds.
const NOTE_CHECK_TIME: u64 = 1_780_000_000;

/// A host of one space.
pub struct Host {
    pub engine: Engine,
    pub node: Did,
    pub rows: Rows,
    pub files: FakeFileStore,
    pub space: Constitution,
    pub now: Millis,
    /// Messages sent to peers and not yet taken, in order.
    pub sent: Vec<(PeerId, Vec<u8>)>,
    /// Number of messages that were sent ahead of the ordinary ones.
    pub priority_messages: usize,
    pub closed: Vec<(PeerId, u16)>,
    pub throttled: Vec<PeerId>,
    /// CPU microseconds that the engine reported, by address. The payer has the address 0.
    pub cpu_micros: BTreeMap<u64, u64>,
    pub metrics: Vec<Metric>,
    pub handled_bytes: usize,
    pub handled_by_peer: BTreeMap<PeerId, usize>,
    pub abandoned: bool,
    /// The read key that the engine last reported.
    pub read_key: Option<Did>,
    /// The most versions judged in one event.
    pub max_judged: usize,
    /// The most bodies requested in one read.
    pub max_bodies_read: usize,
    /// Number of immediate wake-ups with which the engine resumed work after yielding.
    pub resumes: usize,
    /// Number of store reads.
    pub reads: usize,
    /// Number of times a collection's runs were read.
    pub runs_read: usize,
    /// The ids that were read to send versions, including the lookups of their records.
    pub ids_read: usize,
    pub commits: usize,
    /// Versions inserted by the largest commit.
    pub largest_commit: usize,
    /// The lane of each validation job, in order.
    pub lanes: Vec<Lane>,
    /// Effects that have not been executed yet.
    pending_effects: Vec<Effect>,
    /// Results of executed effects that have not been delivered to the engine yet.
    undelivered: Vec<Event>,
    /// Number of upcoming commits that fail with `failure`.
    pub failing_commits: usize,
    pub failure: StoreFailure,
    /// Whether a commit that fails as `Unavailable` is applied anyway.
    pub persist_on_failure: bool,
    /// Whether every commit fails unless it only deletes.
    pub is_disk_full: bool,
    /// Number of upcoming reads that fail.
    pub failing_reads: usize,
    /// Number of upcoming validation jobs that fail.
    pub failing_validations: usize,
    /// Fails one in this many reads and commits at random. Requires `shuffle`.
    pub fail_one_in: Option<u32>,
    /// A version that makes every commit containing it fail with a conflict.
    pub conflicting: Option<ContentId>,
    /// Set when a commit was applied but reported as failed.
    pub in_doubt: bool,
    /// What fits under the ceiling.
    pub room: StorageGrant,
    /// The options for the next restart. The ceiling also applies from the next validation.
    pub options: SpaceOptions,
    /// What the front-end of each recorded peer has been sent, in order.
    outputs: BTreeMap<PeerId, Vec<Output>>,
    has_partial_peer: bool,
    rng: Option<StdRng>,
    validator: Validator,
}

impl Host {
    pub fn new(node: Did, space: &Constitution) -> Host {
        Host::with_config(node, space, EngineConfig::default())
    }

    pub fn with_config(node: Did, space: &Constitution, config: EngineConfig) -> Host {
        let rows = Rows {
            first_read_key: space.read_key().copied(),
            ..Rows::default()
        };
        Host {
            engine: rows.engine(node, space, config),
            node,
            rows,
            files: FakeFileStore::default(),
            space: space.clone(),
            now: 1_000,
            sent: Vec::new(),
            priority_messages: 0,
            closed: Vec::new(),
            throttled: Vec::new(),
            cpu_micros: BTreeMap::new(),
            metrics: Vec::new(),
            handled_bytes: 0,
            handled_by_peer: BTreeMap::new(),
            abandoned: false,
            read_key: None,
            max_judged: 0,
            max_bodies_read: 0,
            resumes: 0,
            reads: 0,
            runs_read: 0,
            ids_read: 0,
            commits: 0,
            largest_commit: 0,
            lanes: Vec::new(),
            pending_effects: Vec::new(),
            undelivered: Vec::new(),
            failing_commits: 0,
            failure: StoreFailure::Unavailable,
            persist_on_failure: false,
            is_disk_full: false,
            failing_reads: 0,
            failing_validations: 0,
            fail_one_in: None,
            conflicting: None,
            in_doubt: false,
            room: StorageGrant::All,
            options: SpaceOptions::default(),
            outputs: BTreeMap::new(),
            has_partial_peer: false,
            rng: None,
            validator: Validator::default(),
        }
    }

    /// Executes effects and delivers their results in random order from now on.
    pub fn shuffle(&mut self, seed: u64) {
        self.rng = Some(StdRng::seed_from_u64(seed));
    }

    pub fn event(&mut self, event: Event) {
        if let Event::Message {
            message: PeerMessage::Sync(Message::Hello(hello)),
            ..
        } = &event
        {
            self.has_partial_peer |= hello.holds != Holds::All;
        }

        let mut effects = Vec::new();
        self.engine.handle(self.now, event, &mut effects);
        let judged = effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Metric(Metric::Judged(_))));
        self.max_judged = self.max_judged.max(judged.count());

        for effect in effects {
            self.record_output(&effect);
            match effect {
                Effect::Send { peer, message } => {
                    self.check_sent(&message);
                    self.sent.push((peer, message.to_vec()));
                }
                Effect::SendPriority { peer, message } => {
                    self.priority_messages += 1;
                    self.sent.push((peer, message.to_vec()));
                }
                Effect::Handled { peer, bytes } => {
                    self.handled_bytes += bytes;
                    *self.handled_by_peer.entry(peer).or_default() += bytes;
                }
                Effect::Throttled { peer, is_throttled } => {
                    if is_throttled {
                        self.throttled.push(peer)
                    } else {
                        self.throttled.retain(|throttled| *throttled != peer)
                    }
                }
                Effect::CpuUsed { account, micros } => {
                    let address = match account {
                        CpuAccount::Address(address) => address,
                        CpuAccount::Payer => 0,
                    };
                    *self.cpu_micros.entry(address).or_default() += micros;
                }
                Effect::Close { peer, code } => self.closed.push((peer, code)),
                Effect::Metric(metric) => self.metrics.push(metric),
                Effect::ReportMissingRows
                | Effect::Ticket { .. }
                | Effect::Park { .. }
                | Effect::FileStored(_)
                | Effect::WakeParked => {}
                Effect::Abandon => self.abandoned = true,
                Effect::ReadKeyChanged(read_key) => {
                    assert_eq!(
                        self.rows.read_key,
                        Some(read_key),
                        "reported before its commit"
                    );
                    self.read_key = Some(read_key);
                }
                Effect::File(effect) if self.files.try_apply(&effect) => {}
                other => {
                    if let Effect::Verify { lane, .. } = other {
                        self.lanes.push(lane);
                    }
                    self.pending_effects.push(other);
                }
            }
        }
    }

    /// Whether a commit result has not been delivered to the engine yet.
    fn has_undelivered_commit(&self) -> bool {
        let is_commit = |event: &Event| matches!(event, Event::Committed { .. });
        self.undelivered.iter().any(is_commit)
    }

    /// Asserts that only committed versions are acknowledged, forwarded or included in sums.
    fn check_sent(&self, message: &[u8]) {
        match parse_message(message) {
            PeerMessage::Sync(Message::File(_) | Message::FileDone(_)) => {
                panic!("file messages must be sent with priority")
            }
            PeerMessage::Sync(Message::Stored(stored)) => {
                for id in &stored.ids {
                    assert!(
                        self.rows.versions.contains_key(id),
                        "acknowledged before its commit"
                    );
                }
            }
            PeerMessage::Sync(Message::PushUpdate(push)) => {
                let id = testkit::signer::version_id(&push.version);
                assert!(
                    self.rows.versions.contains_key(&id),
                    "forwarded before its commit"
                );
            }
            PeerMessage::Sync(Message::Hello(hello))
                if !self.in_doubt && !self.has_undelivered_commit() =>
            {
                let mut sums = self.rows.sums();
                sums.retain(|name, _| hello.holds.includes(name));
                // Some peers are sent only the collections that they hold.
                if hello.extent == Extent::WHOLE && !self.has_partial_peer {
                    assert_eq!(hello.sums.len(), sums.len());
                }
                for (name, sum) in &hello.sums {
                    let committed = Depth::ALL.map(|depth| sums[&**name].at(depth).fingerprint());
                    assert!(committed.map(Some).contains(sum), "an uncommitted sum");
                }
            }
            _ => {}
        }
    }

    /// Executes one effect or delivers one result. Returns false if there is nothing to do.
    pub fn step(&mut self) -> bool {
        let Some(rng) = &mut self.rng else {
            if self.pending_effects.is_empty() {
                return false;
            }
            let event = self.execute(0);
            self.event(event);
            return true;
        };
        let count = self.pending_effects.len() + self.undelivered.len();
        if count == 0 {
            return false;
        }
        let index = rng.random_range(0..count);
        if index < self.pending_effects.len() {
            let event = self.execute(index);
            self.undelivered.push(event);
        } else {
            let event = self.undelivered.remove(index - self.pending_effects.len());
            self.event(event);
        }
        true
    }

    /// Whether any pending effect satisfies `matches`.
    pub fn has_pending(&self, matches: impl Fn(&Effect) -> bool) -> bool {
        self.pending_effects.iter().any(matches)
    }

    /// Executes effects until only those that satisfy `matches` remain.
    pub fn run_except(&mut self, matches: impl Fn(&Effect) -> bool) {
        while let Some(index) = self
            .pending_effects
            .iter()
            .position(|effect| !matches(effect))
        {
            let event = self.execute(index);
            self.event(event);
        }
    }

    fn execute(&mut self, index: usize) -> Event {
        let effect = self.pending_effects.remove(index);
        if let Some(event) = self.inject_read_failure(&effect) {
            return event;
        }

        match effect {
            Effect::Verify { job, .. } if self.failing_validations > 0 => {
                self.failing_validations -= 1;
                let outcomes = Vec::new();
                Event::Verified {
                    job,
                    outcomes,
                    notes_checked: 0,
                    room: self.room.clone(),
                    ceiling: self.options.ceiling,
                }
            }
            Effect::Verify {
                job,
                versions,
                in_carry_space,
                ..
            } => {
                let space = self.space.id();
                let validate = if in_carry_space {
                    Validator::validate_in_carry_space
                } else {
                    Validator::validate
                };
                let outcomes = versions.into_iter();
                let outcomes =
                    outcomes.map(|version| validate(&mut self.validator, version, space));
                Event::Verified {
                    job,
                    outcomes: outcomes.collect(),
                    notes_checked: self.validator.take_notes_checked(),
                    room: self.room.clone(),
                    ceiling: self.options.ceiling,
                }
            }
            Effect::CheckWho {
                peer,
                session,
                payload,
            } => {
                let note = verify_who_note(&payload, &session, NOTE_CHECK_TIME);
                let note = note.map(Box::new);
                Event::WhoChecked { peer, note }
            }
            Effect::Commit { job, batch } => self.commit(job, &batch),
            Effect::File(FileEffect::ReadEmbargoed {
                job,
                after,
                max,
                max_bytes,
            }) => {
                let ids = self.files.embargoed(after, max);
                let versions = Ok(self.rows.versions(&ids, max_bytes));
                Event::File(FileEvent::EmbargoedRead { job, versions })
            }
            Effect::File(effect) => Event::File(self.files.execute(&self.node, effect)),
            read => {
                match &read {
                    Effect::ReadRows { query, .. } => {
                        self.max_bodies_read = self.max_bodies_read.max(query.bodies.len());
                        self.ids_read += query.chains.len();
                    }
                    Effect::ReadVersions { ids, .. } => self.ids_read += ids.len(),
                    Effect::ReadRuns { collections, .. } => self.runs_read += collections.len(),
                    _ => {}
                }
                self.rows.execute_read(read)
            }
        }
    }

    fn commit(&mut self, job: JobId, batch: &Arc<rows::Batch>) -> Event {
        self.commits += 1;
        self.largest_commit = self.largest_commit.max(batch.inserts.len());
        if batch
            .inserts
            .iter()
            .any(|row| Some(row.id) == self.conflicting)
        {
            return Event::Committed {
                job,
                outcome: Err(StoreFailure::Conflict),
            };
        }
        if self.is_disk_full && !batch.only_deletes() {
            return Event::Committed {
                job,
                outcome: Err(StoreFailure::Full),
            };
        }
        if self.failing_commits > 0 || self.fails_randomly() {
            self.failing_commits = self.failing_commits.saturating_sub(1);
            if self.persist_on_failure && self.failure == StoreFailure::Unavailable {
                self.write(batch);
                self.in_doubt = true;
            }
            return Event::Committed {
                job,
                outcome: Err(self.failure),
            };
        }
        self.write(batch);
        Event::Committed {
            job,
            outcome: Ok(()),
        }
    }

    fn write(&mut self, batch: &rows::Batch) {
        self.rows.commit(batch).expect("a consistent batch");
        self.files.commit(batch);
    }

    /// Runs for `duration`, in steps of 50 ms.
    pub fn run_for(&mut self, duration: Millis) {
        for _ in 0..duration / 50 {
            while self.step() {}
            self.now += 50;
            self.event(Event::Tick);
        }
    }

    /// Runs until the engine is idle, advancing time to timers that are due within a minute.
    pub fn settle(&mut self) {
        let mut waited = 0;
        while waited < 100 {
            while self.step() {}
            if self.engine.is_idle() || self.engine.next_wake().is_none() {
                return;
            }
            let wake = self.engine.next_wake().expect("a timer is set");
            if wake > self.now + 60_000 {
                return;
            }
            match wake {
                0 => self.resumes += 1,
                _ => waited += 1,
            }
            self.now = self.now.max(wake);
            self.event(Event::Tick);
        }
    }

    /// Restarts the engine on the committed rows, dropping all peers and pending effects.
    pub fn restart(&mut self, node: Did, config: EngineConfig) {
        self.restart_with_policy(IngestPolicy::default(), node, config);
    }

    /// Restarts the engine as on a host with subscriptions, where a ceiling may apply at any
    /// moment.
    pub fn restart_expecting_discards(&mut self, config: EngineConfig) {
        self.options.expects_discards = true;
        self.restart(self.node, config);
    }

    /// Like `restart`, with the given ingest policy.
    pub fn restart_with_policy(&mut self, policy: IngestPolicy, node: Did, config: EngineConfig) {
        self.engine = self
            .rows
            .engine_with(policy, self.options, node, &self.space, config);
        self.pending_effects.clear();
        self.undelivered.clear();
        self.sent.clear();
        self.files.is_watching_budget = false;
        self.in_doubt = false;
        // A key change may have been committed without being reported.
        self.read_key = self.rows.read_key;
    }

    pub fn join(&mut self, peer: u64, did: Did) {
        self.join_from(peer, peer, did);
    }

    /// Connects a peer that sends a sync message without effect, and can then be asked for files.
    pub fn join_as_source(&mut self, peer: u64, did: Did) {
        self.join(peer, did);
        self.receive_sync(peer, Message::Stored(Stored { ids: Vec::new() }));
    }

    /// Connects a peer from an address that other peers may share.
    pub fn join_from(&mut self, address: u64, peer: u64, did: Did) {
        self.event(Event::PeerJoined {
            peer: PeerId(peer),
            did,
            read_key: self.current_read_key(),
            address,
            ticket: None,
        });
    }

    fn current_read_key(&self) -> Option<Did> {
        self.read_key.or(self.rows.first_read_key)
    }

    /// Whether a session that proves the current read key would be refused.
    pub fn is_barred(&mut self, session: &Did) -> bool {
        let read_key = self.current_read_key();
        self.engine
            .joining_rank(session, read_key, self.now)
            .is_none()
    }

    /// Connects a peer that proved `read_key`, and returns false if the engine refuses it.
    pub fn join_with_key(&mut self, peer: u64, did: Did, read_key: Did) -> bool {
        let read_key = Some(read_key);
        let is_admitted = self.engine.joining_rank(&did, read_key, self.now).is_some();
        if is_admitted {
            self.event(Event::PeerJoined {
                peer: PeerId(peer),
                did,
                read_key,
                address: peer,
                ticket: None,
            });
        }
        is_admitted
    }

    /// Delivers a raw wire message from a peer.
    pub fn receive(&mut self, peer: u64, message: &[u8]) {
        self.event(Event::Message {
            peer: PeerId(peer),
            message: parse_message(message),
            bytes: message.len(),
        });
    }

    /// Number of times a limit was hit.
    pub fn limit_hits(&self, limit: &'static str) -> usize {
        let metrics = self.metrics.iter();
        metrics
            .filter(|metric| **metric == Metric::Limited(limit))
            .count()
    }

    /// Delivers a sync message from a peer. It counts as one byte of credit.
    pub fn receive_sync(&mut self, peer: u64, message: Message) {
        self.event(Event::Message {
            peer: PeerId(peer),
            message: PeerMessage::Sync(message),
            bytes: 1,
        });
    }

    /// Delivers a live push from a peer.
    pub fn push(&mut self, peer: u64, version: &Object) {
        let version = version.clone();
        self.receive_sync(peer, Message::PushUpdate(PushUpdate { version }));
    }

    /// Delivers one unsolicited `versions` message from a peer.
    pub fn receive_versions(&mut self, peer: u64, versions: &[Object]) {
        let versions = versions.iter().cloned().map(Value::Object).collect();
        self.receive_sync(
            peer,
            Message::Versions(minca_sync::message::Versions { id: None, versions }),
        );
    }

    /// Takes all messages sent to a peer and returns their credit to the engine.
    pub fn take_sent(&mut self, peer: u64) -> Vec<PeerMessage> {
        let (taken, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.sent)
            .into_iter()
            .partition(|(to, _)| to.0 == peer);
        self.sent = others;
        for (to, message) in &taken {
            self.event(Event::Credit {
                peer: *to,
                bytes: message.len(),
            });
        }
        taken
            .iter()
            .map(|(_, message)| parse_message(message))
            .collect()
    }

    /// Takes the next message sent to a peer and returns its credit to the engine.
    pub fn take_next(&mut self, peer: u64) -> Option<PeerMessage> {
        let index = self.sent.iter().position(|(to, _)| to.0 == peer)?;
        let (to, message) = self.sent.remove(index);
        let bytes = message.len();
        self.event(Event::Credit { peer: to, bytes });
        Some(parse_message(&message))
    }

    /// Takes all messages sent to a peer and returns the ids that they acknowledge.
    pub fn acknowledged(&mut self, peer: u64) -> Vec<ContentId> {
        let mut ids = Vec::new();
        for message in self.take_sent(peer) {
            if let PeerMessage::Sync(Message::Stored(stored)) = message {
                ids.extend(stored.ids);
            }
        }
        ids
    }
}

/// Parses a wire message as a worker does.
pub fn parse_message(bytes: &[u8]) -> PeerMessage {
    let Ok(Some(envelope)) = Envelope::parse(Frame::Binary(bytes)) else {
        return PeerMessage::Malformed;
    };
    match envelope.kind {
        Kind::Sync => {
            Message::from_json(envelope.payload).map_or(PeerMessage::Ignored, PeerMessage::Sync)
        }
        Kind::Who => PeerMessage::Who(envelope.payload),
        Kind::Live => PeerMessage::Live,
        Kind::Other(_) => PeerMessage::Ignored,
    }
}

/// Exchanges messages between two connected hosts until both are idle.
pub fn sync_pair(a: &mut Host, b: &mut Host) {
    for _ in 0..10_000 {
        let mut progressed = a.step() | b.step();
        progressed |= deliver(a, b);
        progressed |= deliver(b, a);
        if !progressed {
            return;
        }
    }
    panic!("the two hosts never became idle");
}

/// Delivers one host's messages to the other. Each is the other's only peer, with id 1.
fn deliver(from: &mut Host, to: &mut Host) -> bool {
    let sent = std::mem::take(&mut from.sent);
    for (peer, message) in &sent {
        from.event(Event::Credit {
            peer: *peer,
            bytes: message.len(),
        });
        to.event(Event::Message {
            peer: PeerId(1),
            message: parse_message(message),
            bytes: message.len(),
        });
    }
    !sent.is_empty()
}

/// Exchanges messages between connected hosts until all are idle. A host's peer id is its index in
/// `hosts`.
pub fn sync_all(hosts: &mut [Host]) {
    for _ in 0..10_000 {
        let mut progressed = false;
        for from in 0..hosts.len() {
            progressed |= hosts[from].step();
            for (peer, message) in std::mem::take(&mut hosts[from].sent) {
                progressed = true;
                let bytes = message.len();
                hosts[from].event(Event::Credit { peer, bytes });
                let to = usize::try_from(peer.0).expect("small");
                hosts[to].receive(from as u64, &message);
            }
        }
        if !progressed {
            return;
        }
    }
    panic!("the hosts never became idle");
}
