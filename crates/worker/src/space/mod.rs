//! The task that drives one open space's engine.
//!
//! It receives peers' input over a bounded channel, feeds the engine one event at a time, and
//! executes the resulting effects. Work in flight is polled by this task, so ending the task drops
//! it.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::rows::{IngestPolicy, StoredVersion};
use engine::{Engine, Event, MemoryEstimate, Metric, Millis, PeerId, PeerMessage};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use link::LinkSender;
use link::{ConnectionId, ToFront, consume_budget_for};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use store::{HostingState, Lease};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant};

use crate::connection::{AuthenticatedPeer, Barrier};
use crate::memory::{MemoryShare, Pressure, Usage};
use crate::metrics::WorkerMetrics;
use crate::shards::ShardGuard;
use crate::shared::Shared;

mod bucket_reader;
mod effects;
mod file_effects;
mod loader;
mod pull;
mod restore;
mod sockets;
mod stall;
mod trace;

use bucket_reader::{BucketEvent, BucketReader};
use file_effects::FileEffects;
use loader::LoadedSpace;
pub(crate) use loader::{open_and_run, parse_constitution};
use sockets::{Admission, Sockets};
use stall::StallGauge;
use trace::WriteTrace;

/// When the queue is full, connections wait, which applies backpressure to their sockets.
const QUEUE_CAPACITY: usize = 64;

/// Estimated memory overhead of a space's task and of each connection.
const TASK_BYTES: usize = 16 << 10;
const CONNECTION_BYTES: usize = 4 << 10;

/// The minimum cost of an event for cooperative yielding, in bytes.
const MIN_EVENT_WEIGHT: usize = 4 << 10;

/// How often an active space reports its memory usage.
const REPORT_INTERVAL: Millis = 100;

/// How long a space may take to finish its work in flight before it closes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// A message to a space's task.
#[derive(Debug)]
pub(crate) enum Input {
    Join(AuthenticatedPeer),
    /// `bytes` is the message's length on the wire.
    Message {
        connection: ConnectionId,
        message: PeerMessage,
        bytes: usize,
        span: tracing::Span,
    },
    /// Dropped once the connection's earlier messages are handled.
    Barrier(ConnectionId, Barrier),
    /// `bytes` were written to the socket.
    Credit {
        connection: ConnectionId,
        bytes: usize,
    },
    /// The socket closed.
    Leave {
        connection: ConnectionId,
    },
    /// Restores the space if it needs it. `done` is dropped on failure.
    Restore {
        done: oneshot::Sender<()>,
    },
    /// Disconnects all peers and closes the space, if `cause` makes the task's state stale.
    Disconnect {
        cause: DisconnectCause,
        done: oneshot::Sender<()>,
    },
}

/// A change to a space's database row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisconnectCause {
    /// The bucket has versions that must be restored first.
    RestoreNeeded,
    /// The current read key.
    ReadKey(Option<Did>),
    /// The current state; `None` if the space is no longer hosted.
    HostingState(Option<HostingState>),
}

/// The cost of an event for cooperative yielding, in bytes.
fn event_weight(event: &Event) -> usize {
    match event {
        Event::Message { bytes, .. } => MIN_EVENT_WEIGHT.max(*bytes),
        Event::VersionsRead {
            versions: Ok(versions),
            ..
        } => {
            MIN_EVENT_WEIGHT
                + versions
                    .iter()
                    .map(StoredVersion::stored_bytes)
                    .sum::<usize>()
        }
        _ => MIN_EVENT_WEIGHT,
    }
}

pub(crate) fn channel() -> (mpsc::Sender<Input>, mpsc::Receiver<Input>) {
    mpsc::channel(QUEUE_CAPACITY)
}

/// One open space.
pub(crate) struct SpaceTask {
    shared: Arc<Shared>,
    space: ContentId,
    /// The key that a joining peer of a private space must have proved.
    read_key: Option<Did>,
    policy: IngestPolicy,
    lease: Lease,
    guard: ShardGuard,
    engine: Engine,
    inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
    in_flight: FuturesUnordered<BoxFuture<'static, Event>>,
    /// Whether the commit in flight changes passes.
    is_committing_passes: bool,
    sockets: Sockets,
    idle_since: Option<Instant>,
    bucket_reader: BucketReader,
    /// Notified when the restore succeeds, and dropped if it fails.
    restore_waiters: Vec<oneshot::Sender<()>>,
    barriers: Vec<(PeerId, Barrier)>,
    file_effects: FileEffects,
    stall: StallGauge,
    trace: WriteTrace,
    /// When a peer last joined or sent a message.
    last_active: Millis,
    memory: MemoryShare,
    /// When memory usage was last reported.
    reported_at: Millis,
    is_report_stale: bool,
}

impl SpaceTask {
    /// Boxed, because each future that the task is moved through would otherwise reserve its size.
    pub(crate) fn new(
        shared: Arc<Shared>,
        space: ContentId,
        guard: ShardGuard,
        opened: LoadedSpace,
        memory: MemoryShare,
        inputs: mpsc::Receiver<Input>,
        to_front: LinkSender<ToFront>,
    ) -> Box<SpaceTask> {
        let LoadedSpace {
            sums,
            waiting,
            judge,
            read_key,
            needs_restore,
            has_pending_files,
            policy,
        } = opened;
        let config = Arc::clone(&shared.config.engine);
        let sockets = Sockets::new(
            shared.config.peers_per_space,
            shared.config.replacements_per_minute,
        );
        let bucket_reader = BucketReader::new(needs_restore, shared.config.pull_interval);
        shared
            .open_spaces
            .set_state(space, HostingState { read_key, policy });
        let mut engine = Engine::new(shared.node, sums, judge, read_key, policy, config);
        engine.load_waiting(waiting);
        if has_pending_files {
            engine.fetch_pending_files();
        }
        if needs_restore {
            engine.begin_restore();
        }
        Box::new(SpaceTask {
            lease: guard.lease(),
            guard,
            last_active: shared.now(),
            stall: StallGauge::new(&shared.metrics),
            trace: WriteTrace::default(),
            memory,
            reported_at: 0,
            is_report_stale: false,
            shared,
            space,
            read_key,
            policy,
            engine,
            inputs,
            to_front,
            in_flight: FuturesUnordered::new(),
            is_committing_passes: false,
            sockets,
            idle_since: (!needs_restore).then(Instant::now),
            bucket_reader,
            restore_waiters: Vec::new(),
            barriers: Vec::new(),
            file_effects: FileEffects::default(),
        })
    }

    /// Runs until the space is idle or must close. Returns the receiver, which may contain a late
    /// join.
    pub(crate) async fn run(
        mut self: Box<Self>,
        mut joining: VecDeque<Input>,
    ) -> mpsc::Receiver<Input> {
        if self.bucket_reader.needs_restore() && !self.restore_access(&mut joining).await {
            return self.inputs;
        }
        let has_peers = |input: &Input| !matches!(input, Input::Restore { .. });
        let is_restored = !self.bucket_reader.needs_restore();
        let has_peers = joining.iter().any(has_peers) || !self.inputs.is_empty();
        if is_restored && !has_peers {
            for request in joining {
                self.handle_input(request).await;
            }
            return self.inputs;
        }
        let mut just_ticked = false;
        loop {
            self.barriers
                .retain(|(peer, _)| self.engine.has_pending_messages(*peer));
            let wake = self.wake_at();
            // Alternate between due timers and other events, so that neither starves.
            let is_due = wake.is_some_and(|at| at <= Instant::now());
            let event = if let Some(first) = joining.pop_front() {
                self.handle_input(first).await
            } else if is_due && !just_ticked {
                just_ticked = true;
                Some(Event::Tick)
            } else {
                just_ticked = false;
                tokio::select! {
                    biased;
                    () = self.guard.closing() => {
                        self.finish_work(|task| task.engine.is_ingesting()).await;
                        // Peers redial and reach the next owner.
                        self.disconnect_all(Close::ShuttingDown.code()).await;
                        return self.inputs;
                    }
                    pressure = self.memory.pressure() => match pressure {
                        Pressure::Close if self.is_idle() && self.inputs.is_empty() => {
                            self.memory.count_reclaim("evict");
                            return self.inputs;
                        }
                        Pressure::Close => {
                            self.report_memory();
                            None
                        }
                        Pressure::Shrink => {
                            self.memory.count_reclaim("shrink");
                            Some(Event::ReleaseMemory)
                        }
                        Pressure::Exhausted(is_exhausted) => Some(Event::MemoryPressure(is_exhausted)),
                    },
                    Some(event) = self.in_flight.next(), if !self.in_flight.is_empty() => Some(event),
                    event = self.bucket_reader.next(&self.shared, self.space, self.lease) => match event {
                        BucketEvent::Versions(versions) => Some(Event::Restore { versions, bytes: 0 }),
                        BucketEvent::AccessRestored => None,
                        BucketEvent::Restored => {
                            let event = self.finish_restore();
                            if self.is_idle() && self.inputs.is_empty() {
                                return self.inputs;
                            }
                            Some(event)
                        }
                        BucketEvent::RestoreFailed => {
                            self.restore_waiters.clear();
                            if self.engine.is_idle() && self.inputs.is_empty() {
                                return self.inputs;
                            }
                            None
                        }
                    },
                    input = self.inputs.recv() => match input {
                        Some(Input::Disconnect { cause, done }) => {
                            let Some(close) = self.close_reason(cause) else {
                                let _ = done.send(());
                                continue;
                            };
                            // `carry:closed` takes effect before it is acknowledged.
                            self.finish_work(|task| task.is_committing_passes).await;
                            self.disconnect_all(close.code()).await;
                            let _ = done.send(());
                            return self.inputs;
                        }
                        Some(input) => self.handle_input(input).await,
                        None => {
                            self.finish_work(|task| !task.engine.is_idle()).await;
                            return self.inputs;
                        }
                    },
                    () = sleep_until(wake) => {
                        if self.may_close() {
                            return self.inputs;
                        }
                        Some(Event::Tick)
                    }
                }
            };
            let Some(event) = event else {
                continue;
            };
            consume_budget_for(event_weight(&event)).await;
            if self.handle(event).await == Next::End {
                return self.inputs;
            }
        }
    }

    /// The close code for all peers, or `None` if the task already reflects the change.
    fn close_reason(&self, cause: DisconnectCause) -> Option<Close> {
        match cause {
            DisconnectCause::HostingState(None) => Some(Close::NotAReader),
            DisconnectCause::RestoreNeeded => Some(Close::TryAgainLater),
            DisconnectCause::ReadKey(read_key) => {
                (read_key != self.read_key).then_some(Close::NotAReader)
            }
            DisconnectCause::HostingState(Some(state)) => {
                let is_current = self.hosting_state().is_equivalent(&state);
                (!is_current).then_some(Close::TryAgainLater)
            }
        }
    }

    fn hosting_state(&self) -> HostingState {
        HostingState {
            read_key: self.read_key,
            policy: self.policy,
        }
    }

    /// Drives the work in flight, without taking input, while `is_busy` holds and for at most
    /// [`FINISH_TIMEOUT`], so that peers need not send it again.
    async fn finish_work(&mut self, is_busy: fn(&SpaceTask) -> bool) -> Next {
        let end = Instant::now() + FINISH_TIMEOUT;
        while is_busy(self) && Instant::now() < end {
            let wake = self.wake_at().map_or(end, |at| at.min(end));
            let event = tokio::select! {
                biased;
                Some(event) = self.in_flight.next(), if !self.in_flight.is_empty() => event,
                () = self.guard.revoked() => return Next::End,
                () = sleep_until(Some(wake)) => Event::Tick,
            };
            if self.handle(event).await == Next::End {
                return Next::End;
            }
        }
        Next::Continue
    }

    /// The earliest timer deadline.
    fn wake_at(&self) -> Option<Instant> {
        let engine = self
            .engine
            .next_wake()
            .map(|millis| self.shared.to_instant(millis));
        let idle = self
            .idle_since
            .map(|since| since + self.shared.config.idle_timeout);
        let report = self
            .is_report_stale
            .then(|| self.shared.to_instant(self.reported_at + REPORT_INTERVAL));
        [engine, idle, report].into_iter().flatten().min()
    }

    fn may_close(&self) -> bool {
        let idle_timeout = self.shared.config.idle_timeout;
        self.inputs.is_empty()
            && self
                .idle_since
                .is_some_and(|since| since.elapsed() >= idle_timeout)
    }

    /// Handles an input and returns its engine event, if any.
    async fn handle_input(&mut self, input: Input) -> Option<Event> {
        if matches!(input, Input::Join(_) | Input::Message { .. }) {
            self.last_active = self.shared.now();
        }
        if matches!(input, Input::Join(_) | Input::Restore { .. }) {
            self.bucket_reader.retry_now();
        }
        match input {
            Input::Join(authenticated) => self.join(authenticated).await,
            Input::Message {
                connection,
                message,
                bytes,
                span,
            } => {
                self.trace.received(span);
                Some(Event::Message {
                    peer: to_peer_id(connection),
                    message,
                    bytes,
                })
            }
            Input::Barrier(connection, barrier) => {
                self.barriers.push((to_peer_id(connection), barrier));
                None
            }
            Input::Credit { connection, bytes } => Some(Event::Credit {
                peer: to_peer_id(connection),
                bytes,
            }),
            Input::Leave { connection } => {
                self.sockets.remove(connection);
                Some(Event::PeerLeft {
                    peer: to_peer_id(connection),
                })
            }
            Input::Restore { done } => {
                match self.bucket_reader.needs_restore() {
                    true => self.restore_waiters.push(done),
                    false => drop(done.send(())),
                }
                None
            }
            Input::Disconnect { .. } => None,
        }
    }

    /// Admits or refuses a peer (04 §5.3 steps 7–9). No other input is handled between closing the
    /// socket it displaces, releasing its welcome and adding it to the engine.
    async fn join(&mut self, authenticated: AuthenticatedPeer) -> Option<Event> {
        let AuthenticatedPeer {
            connection,
            did,
            read_key,
            address,
        } = authenticated;
        if !self.is_admitting() {
            send(&self.to_front, ToFront::NotOwner { connection }).await;
            return None;
        }
        if read_key != self.read_key || self.engine.is_session_barred(&did) {
            send(
                &self.to_front,
                ToFront::Refused {
                    connection,
                    code: Close::NotAReader.code(),
                },
            )
            .await;
            return None;
        }
        let engine = &self.engine;
        let is_member = |connection| engine.is_named(to_peer_id(connection));
        let now = Instant::now();
        let admission = self.sockets.admit(did, connection, now, is_member);
        let exceeded = match admission {
            Admission::Admitted | Admission::Replaces(_) => None,
            Admission::RateLimited => Some("replacements"),
            Admission::Evicts(_) | Admission::Full => Some("peers"),
        };
        if let Some(limit) = exceeded {
            self.metrics().count(Metric::Limited(limit));
        }
        let evicted = match admission {
            Admission::Full | Admission::RateLimited => {
                send(&self.to_front, ToFront::Limited { connection }).await;
                return None;
            }
            Admission::Admitted => None,
            Admission::Replaces(older) => Some((older, Close::Replaced)),
            Admission::Evicts(other) => Some((other, Close::TryAgainLater)),
        };
        if let Some((connection, close)) = evicted {
            let code = close.code();
            send(&self.to_front, ToFront::Close { connection, code }).await;
            self.handle(Event::PeerLeft {
                peer: to_peer_id(connection),
            })
            .await;
        }
        send(&self.to_front, ToFront::Admitted { connection }).await;
        Some(Event::PeerJoined {
            peer: to_peer_id(connection),
            did,
            address,
        })
    }

    async fn handle(&mut self, event: Event) -> Next {
        self.is_committing_passes &= !matches!(event, Event::Committed { .. });
        let _span = self.trace.before(&event);
        let mut effects = Vec::new();
        self.engine.handle(self.shared.now(), event, &mut effects);
        for effect in effects {
            if self.execute(effect).await == Next::End {
                return Next::End;
            }
        }
        self.trace.after(self.engine.is_ingesting());
        self.stall.set(self.engine.stall());
        let was_idle = self.idle_since.is_some();
        self.idle_since = match (self.is_idle(), self.idle_since) {
            (true, None) => Some(Instant::now()),
            (true, since) => since,
            (false, _) => None,
        };
        let is_due = self.shared.now() >= self.reported_at + REPORT_INTERVAL;
        if is_due || was_idle != self.idle_since.is_some() || self.memory.is_report_due() {
            self.report_memory();
        } else {
            self.is_report_stale = true;
        }
        Next::Continue
    }

    fn is_admitting(&self) -> bool {
        let current = self.shared.guard_for(&self.space);
        current.is_some_and(|guard| guard.lease() == self.lease)
    }

    fn is_idle(&self) -> bool {
        self.engine.is_idle() && !self.bucket_reader.needs_restore()
    }

    fn report_memory(&mut self) {
        self.reported_at = self.shared.now();
        self.is_report_stale = false;
        let MemoryEstimate { bytes, reclaimable } = self.engine.memory();
        self.memory.report(Usage {
            bytes: bytes + TASK_BYTES + self.engine.peer_count() * CONNECTION_BYTES,
            reclaimable,
            is_idle: self.is_idle(),
            last_active: self.last_active,
        });
    }

    async fn disconnect_all(&mut self, code: u16) {
        for connection in self.sockets.take_all() {
            send(&self.to_front, ToFront::Close { connection, code }).await;
        }
    }

    fn metrics(&self) -> &WorkerMetrics {
        &self.shared.metrics
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Continue,
    End,
}

fn to_peer_id(connection: ConnectionId) -> PeerId {
    PeerId(connection.0)
}

fn to_connection_id(peer: PeerId) -> ConnectionId {
    ConnectionId(peer.0)
}

/// Without a deadline, sleeps for an hour.
async fn sleep_until(at: Option<Instant>) {
    const FAR: Duration = Duration::from_secs(3_600);
    tokio::time::sleep_until(at.unwrap_or_else(|| Instant::now() + FAR)).await;
}

/// Ignores a closed link, which the router detects.
async fn send(to_front: &LinkSender<ToFront>, message: ToFront) {
    let _ = to_front.send(message).await;
}
