//! A worker: the real [`Engine`], and the glue between it, the link and the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{
    Effect, Engine, EngineConfig, Event, FileEffect, FileEvent, Millis, PeerId, SpaceOptions,
    StorageGrant, Ticket,
};
use link::{ConnectionId, Parking, SocketId, Stamp, ToFront, ToWorker, interests_digest};
use minca_record::did::Did;
use minca_sync::close::Close;
use minca_sync::peer_state::WHO_TIMEOUT_MS;
use rand::RngExt;

use super::agenda::Step;
use super::checks::{Milestone, Violation};
use super::fixture::FOUNDER;
use super::front::device_at;
use super::store::Commit;
use super::world::{Context, Fault};
use crate::support::files::FakeFileStore;
use crate::support::host::parse_message;

/// How long a space must be quiet before its sockets are parked.
pub const QUIET_PERIOD: Millis = 60_000;
/// How often the stamps of parked sockets are compared again.
pub const RECHECK_INTERVAL: Millis = 240_000;

/// Inputs with an `opening` concern the engine with that number, and are dropped if it has closed.
#[derive(Debug)]
pub enum WorkerInput {
    /// An asynchronous effect runs.
    Execute {
        opening: u64,
        effect: Effect,
    },
    /// The result of a read or a commit arrives.
    Complete {
        opening: u64,
        event: Event,
    },
    Tick,
    /// The stamp of a `Watch` has been read from the store.
    Compare(ConnectionId),
    Recheck {
        term: u64,
    },
    /// The worker notices that this term is over.
    Resign {
        term: u64,
    },
    RoomFreed,
    LinkLost(ConnectionId),
}

struct Peer {
    socket: SocketId,
    session: Did,
    read_key: Option<Did>,
    address: u64,
    admitted_at: Millis,
}

/// A parked socket.
struct Watcher {
    device: usize,
    stamp: Stamp,
    is_admitted: bool,
    /// Whether the worker has sent a `Wake`, which may have been lost.
    is_woken: bool,
}

#[derive(Default)]
pub struct Worker {
    index: usize,
    /// The term in which the worker believes that it owns the shard.
    term: Option<u64>,
    is_handing_over: bool,
    engine: Option<Engine>,
    /// The number of engines that the worker has opened.
    opening: u64,
    tick_at: Option<Millis>,
    files: FakeFileStore,
    peers: BTreeMap<ConnectionId, Peer>,
    watchers: BTreeMap<ConnectionId, Watcher>,
    pub frozen_until: Millis,
}

impl Worker {
    pub fn new(index: usize) -> Worker {
        Worker {
            index,
            ..Worker::default()
        }
    }

    /// Takes over the shard in the store's current term.
    pub fn acquire(&mut self, context: &mut Context<'_>) {
        self.resign(context);
        let term = context.store.term();
        self.term = Some(term);
        self.schedule(RECHECK_INTERVAL, WorkerInput::Recheck { term }, context);
    }

    /// Finishes the commits in flight, and then detaches every socket.
    pub fn hand_over(&mut self, context: &mut Context<'_>) {
        self.is_handing_over = true;
        self.settle(context);
    }

    /// Loses all state. The worker restarts at once, without the shard.
    pub fn crash(&mut self, context: &mut Context<'_>) {
        for connection in context.active_connections() {
            if context.link(connection).worker == self.index {
                context.fail_link(connection);
            }
        }
        *self = Worker {
            opening: self.opening,
            ..Worker::new(self.index)
        };
    }

    fn resign(&mut self, context: &mut Context<'_>) {
        self.term = None;
        self.is_handing_over = false;
        self.engine = None;
        let peers = std::mem::take(&mut self.peers).into_keys();
        for connection in peers.chain(std::mem::take(&mut self.watchers).into_keys()) {
            context.send_to_front(ToFront::Detach { connection });
        }
    }

    fn has_valid_lease(&self, context: &Context<'_>) -> bool {
        self.term == Some(context.store.term())
    }

    pub fn receive(&mut self, message: ToWorker, context: &mut Context<'_>) {
        match message {
            ToWorker::Admit { connection, .. } | ToWorker::Watch { connection, .. }
                if self.is_handing_over || !self.has_valid_lease(context) =>
            {
                context.send_to_front(ToFront::NotOwner { connection });
            }
            ToWorker::Admit {
                connection,
                peer: session,
                read_key,
                address,
                socket,
                ticket,
                ..
            } => {
                let peer = Peer {
                    socket,
                    session,
                    read_key,
                    address,
                    admitted_at: context.now(),
                };
                self.admit(connection, peer, ticket, context);
            }
            ToWorker::Watch {
                connection,
                stamp,
                address,
                ..
            } => {
                let watcher = Watcher {
                    device: device_at(address),
                    stamp,
                    is_admitted: false,
                    is_woken: false,
                };
                self.watchers.insert(connection, watcher);
                self.schedule_io(WorkerInput::Compare(connection), context);
            }
            // A space that is closing takes no more input.
            ToWorker::Message { .. } if self.is_handing_over => {}
            ToWorker::Message { connection, bytes } if self.peers.contains_key(&connection) => {
                let peer = PeerId(connection.0);
                let message = parse_message(&bytes);
                let bytes = bytes.len();
                let event = Event::Message {
                    peer,
                    message,
                    bytes,
                };
                self.feed(event, context);
            }
            ToWorker::Credit { connection, bytes } if self.peers.contains_key(&connection) => {
                let peer = PeerId(connection.0);
                let bytes = bytes as usize;
                self.feed(Event::Credit { peer, bytes }, context);
            }
            ToWorker::Closed { connection } => {
                context.link(connection).closed_at = Some(context.now());
                self.remove(connection, context);
            }
            _ => {}
        }
        self.settle(context);
    }

    pub fn handle(&mut self, input: WorkerInput, context: &mut Context<'_>) {
        match input {
            WorkerInput::Execute { opening, .. } | WorkerInput::Complete { opening, .. }
                if opening != self.opening || self.engine.is_none() => {}
            WorkerInput::Recheck { term } | WorkerInput::Resign { term }
                if self.term != Some(term) => {}
            WorkerInput::Execute { effect, .. } => self.execute(effect, context),
            WorkerInput::Complete { event, .. } => self.complete(event, context),
            WorkerInput::Tick => {
                if self.tick_at.take_if(|at| *at <= context.now()).is_some() {
                    self.feed(Event::Tick, context);
                }
            }
            WorkerInput::Compare(connection) => self.answer_watch(connection, context),
            WorkerInput::Recheck { term } => {
                self.recheck(context);
                self.schedule(RECHECK_INTERVAL, WorkerInput::Recheck { term }, context);
            }
            WorkerInput::Resign { .. } => self.resign(context),
            WorkerInput::RoomFreed => {
                context.checks.on_room_freed(context.now());
                self.feed(Event::RoomFreed, context);
            }
            WorkerInput::LinkLost(connection) => self.remove(connection, context),
        }
        self.settle(context);
    }

    fn admit(
        &mut self,
        connection: ConnectionId,
        mut peer: Peer,
        mut ticket: Option<Bytes>,
        context: &mut Context<'_>,
    ) {
        let device = device_at(peer.address);
        let is_reattaching = ticket.is_some();
        if is_reattaching {
            self.wake_all(context);
        }

        ticket.take_if(|ticket| ticket.is_empty());
        if let Some(ticket) = &mut ticket {
            if context.checks.is_removed(device, &context.store) {
                context
                    .checks
                    .reach(Milestone::RemovedMemberPresentedTicket);
                if context.fault == Some(Fault::NoAccessCheck) {
                    pass_as_founder(&mut peer, ticket, context);
                }
            } else if peer.read_key != context.store.read_key() {
                context.checks.reach(Milestone::ReattachedAfterKeyChange);
            }
        }

        let ticket = ticket.map(|bytes| Ticket::decode(&bytes).expect("a readable ticket"));
        let now = context.now();
        let engine = self.open(context);
        let rank = match &ticket {
            Some(ticket) => engine.reattaching_rank(&peer.session, peer.read_key, ticket, now),
            None => engine.joining_rank(&peer.session, peer.read_key, now),
        };
        if rank.is_none() {
            context
                .checks
                .on_refused(device, peer.read_key, &context.store);
            let code = Close::NotAReader.code();
            return context.send_to_front(ToFront::Refused { connection, code });
        }

        let is_replaced = |other: &Peer| {
            other.socket == peer.socket || (!is_reattaching && other.session == peer.session)
        };
        let older = self.peers.range(..connection);
        let replaced = older.filter(|(_, other)| is_replaced(other));
        for connection in replaced.map(|(id, _)| *id).collect::<Vec<_>>() {
            let code = Close::Replaced.code();
            context.send_to_front(ToFront::Close { connection, code });
            self.remove(connection, context);
        }

        context.send_to_front(ToFront::Admitted { connection });
        let joined = Event::PeerJoined {
            peer: PeerId(connection.0),
            did: peer.session,
            read_key: peer.read_key,
            address: peer.address,
            ticket: ticket.map(Box::new),
        };
        self.peers.insert(connection, peer);
        self.feed(joined, context);
    }

    fn open(&mut self, context: &Context<'_>) -> &mut Engine {
        self.engine.get_or_insert_with(|| {
            self.opening += 1;
            let fixture = context.fixture;
            let rows = context.store.rows();
            let options = SpaceOptions {
                ceiling: None,
                expects_discards: context.profile.has_ceiling,
                quiet_period: Some(QUIET_PERIOD),
            };
            let policy = rows::IngestPolicy::default();
            let config = EngineConfig::default();
            rows.engine_with(policy, options, fixture.host, &fixture.space, config)
        })
    }

    fn remove(&mut self, connection: ConnectionId, context: &mut Context<'_>) {
        self.watchers.remove(&connection);
        if self.peers.remove(&connection).is_some() {
            let peer = PeerId(connection.0);
            self.feed(Event::PeerLeft { peer }, context);
        }
    }

    fn answer_watch(&mut self, connection: ConnectionId, context: &mut Context<'_>) {
        let has_valid_lease = self.has_valid_lease(context);
        let Some(watcher) = self
            .watchers
            .get_mut(&connection)
            .filter(|_| has_valid_lease)
        else {
            return;
        };
        if watcher.stamp == context.store.stamp() {
            watcher.is_admitted = true;
            context.send_to_front(ToFront::Admitted { connection });
        } else {
            watcher.is_woken = true;
            context.send_to_front(ToFront::Wake { connection });
        }
    }

    fn wake_all(&mut self, context: &mut Context<'_>) {
        for (&connection, watcher) in &mut self.watchers {
            watcher.is_woken = true;
            if context.now() >= context.wakes_lost_until {
                context.send_to_front(ToFront::Wake { connection });
            }
        }
    }

    fn recheck(&mut self, context: &mut Context<'_>) {
        if !self.has_valid_lease(context) {
            return;
        }
        let stamp = context.store.stamp();
        let is_committing = self.engine.as_ref().is_some_and(Engine::is_ingesting);
        for (&connection, watcher) in &self.watchers {
            if watcher.is_admitted && watcher.stamp != stamp {
                if !watcher.is_woken && !is_committing {
                    let device = watcher.device;
                    context.checks.report(Violation::MissedWake { device });
                }
                context.checks.reach(Milestone::WokenByRecheck);
                context.send_to_front(ToFront::Wake { connection });
            }
        }
    }

    /// Closes an idle engine, completes a handover, and sets the engine's timer.
    fn settle(&mut self, context: &mut Context<'_>) {
        self.engine.take_if(|engine| engine.is_idle());
        if self.is_handing_over && !self.engine.as_ref().is_some_and(Engine::is_ingesting) {
            self.resign(context);
        }
        if let Some(wake) = self.engine.as_ref().and_then(Engine::next_wake)
            && self.tick_at.is_none_or(|at| wake < at)
        {
            self.tick_at = Some(wake);
            let tick = Step::Worker(self.index, WorkerInput::Tick);
            context.agenda.at(wake, tick);
        }
    }

    fn feed(&mut self, event: Event, context: &mut Context<'_>) {
        for peer in self.peers.values() {
            if peer.admitted_at + WHO_TIMEOUT_MS <= context.now()
                && !context.checks.is_identified(peer.socket)
            {
                context.checks.on_late_who(device_at(peer.address));
            }
        }
        let mut effects = Vec::new();
        if let Some(engine) = &mut self.engine {
            engine.handle(context.now(), event, &mut effects);
        }
        for effect in effects {
            self.apply(effect, context);
        }
    }

    fn apply(&mut self, effect: Effect, context: &mut Context<'_>) {
        let opening = self.opening;
        match effect {
            Effect::Send { peer, message } => context.send_to_front(ToFront::Send {
                connection: ConnectionId(peer.0),
                bytes: message,
            }),
            Effect::Handled { peer, bytes } => context.send_to_front(ToFront::Credit {
                connection: ConnectionId(peer.0),
                bytes: bytes.try_into().unwrap(),
            }),
            Effect::Ticket {
                peer,
                number,
                ticket,
            } => context.send_to_front(ToFront::Ticket {
                connection: ConnectionId(peer.0),
                number,
                ticket,
            }),
            Effect::Park { peer, offer } => {
                let known = &offer.interests;
                let parking = Parking {
                    stamp: offer.stamp,
                    interests: interests_digest(&known.holds, known.depth, known.checks_files),
                    reply: offer.reply,
                    is_silent: offer.is_silent,
                    payer: 0,
                };
                context.send_to_front(ToFront::Park {
                    connection: ConnectionId(peer.0),
                    parking: Box::new(parking),
                });
            }
            Effect::Close { peer, code } => {
                let connection = ConnectionId(peer.0);
                let peer = &self.peers[&connection];
                context
                    .checks
                    .on_refused(device_at(peer.address), peer.read_key, &context.store);
                context.send_to_front(ToFront::Close { connection, code });
            }
            Effect::Commit { job, batch } => {
                let commit = Commit {
                    worker: self.index,
                    opening,
                    term: self.term.unwrap(),
                    job,
                    batch,
                };
                let delay = context.io_delay();
                context.agenda.after(delay, Step::Commit(commit));
            }
            Effect::WakeParked => self.wake_all(context),
            Effect::Abandon => self.resign(context),
            Effect::Metric(_)
            | Effect::FileStored(_)
            | Effect::CpuUsed { .. }
            | Effect::Throttled { .. }
            | Effect::ReadKeyChanged(_)
            | Effect::ReportMissingRows => {}
            Effect::File(effect) if self.files.try_apply(&effect) => {}
            effect => self.schedule_io(WorkerInput::Execute { opening, effect }, context),
        }
    }

    fn execute(&mut self, effect: Effect, context: &mut Context<'_>) {
        let fixture = context.fixture;
        match effect {
            Effect::Verify {
                job,
                versions,
                is_new,
                ..
            } => {
                let is_limited = is_new && context.store.is_full;
                let mut outcomes = Vec::new();
                for version in versions {
                    let version = fixture.validate(version);
                    if is_limited && !version.is_small_change() {
                        context.checks.on_discarded(version.checked.version.id());
                    }
                    outcomes.push(Ok(version));
                }

                let verified = Event::Verified {
                    job,
                    outcomes,
                    notes_checked: 0,
                    ceiling: None,
                    room: if is_limited {
                        StorageGrant::CHANGES
                    } else {
                        StorageGrant::All
                    },
                };
                self.feed(verified, context);
            }
            Effect::CheckWho {
                peer,
                session,
                payload,
            } => {
                if let Some(known) = self.peers.get(&ConnectionId(peer.0)) {
                    context.checks.on_identified(known.socket);
                }
                let note = fixture.check_who(&payload, &session, context.now());
                self.feed(Event::WhoChecked { peer, note }, context);
            }
            Effect::File(FileEffect::ReadEmbargoed { job, .. }) => {
                let versions = Ok(Vec::new());
                self.feed(
                    Event::File(FileEvent::EmbargoedRead { job, versions }),
                    context,
                );
            }
            Effect::File(effect) => {
                let event = self.files.execute(&fixture.host, effect);
                self.feed(Event::File(event), context);
            }
            read => {
                let opening = self.opening;
                let event = context.store.rows().execute_read(read);
                self.schedule_io(WorkerInput::Complete { opening, event }, context);
            }
        }
    }

    fn complete(&mut self, event: Event, context: &mut Context<'_>) {
        match event {
            Event::Committed { .. } => self.wake_all(context),
            // Reads for peers are denied to a former owner, which may not know of a removal.
            Event::RunsRead { .. } | Event::ItemsRead { .. } | Event::VersionsRead { .. }
                if !self.has_valid_lease(context) =>
            {
                return;
            }
            _ => {}
        }
        self.feed(event, context);
    }

    fn schedule(&self, delay: Millis, input: WorkerInput, context: &mut Context<'_>) {
        context.agenda.after(delay, Step::Worker(self.index, input));
    }

    fn schedule_io(&self, input: WorkerInput, context: &mut Context<'_>) {
        self.schedule(context.io_delay(), input, context);
    }
}

impl Context<'_> {
    /// The duration of a verification, or of one direction of a call to the store.
    pub fn io_delay(&mut self) -> Millis {
        self.rng.random_range(0..=self.profile.io_delay)
    }
}

/// Injects [`Fault::NoAccessCheck`]: the engine's check passes, whatever the history says of the
/// peer.
fn pass_as_founder(peer: &mut Peer, ticket: &mut Bytes, context: &Context<'_>) {
    let accounts = &context.fixture.accounts;
    let own = accounts[device_at(peer.address)].did.to_string();
    let founder = accounts[FOUNDER].did.to_string();
    *ticket = String::from_utf8_lossy(ticket)
        .replace(&own, &founder)
        .into();
    peer.read_key = context.store.read_key();
}
