//! The task of one open space: it drives an engine.
//!
//! It hears its peers over a bounded channel, hands the engine one event after
//! the other, and carries out what comes of it: checks in the pool, reads and
//! commits in the store, messages over the link. Whatever is under way is a
//! future polled here, so that nothing outlives the task and nothing is queued
//! without a bound.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::rows::{StoredVersion, Terms};
use engine::{Count, Engine, Event, Memory, Millis, PeerId, PeerMessage};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use link::LinkSender;
use link::{ConnectionId, ToFront, consume_budget_for};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::close::Close;
use store::{HeldAs, Lease};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant};

use crate::budget::Taken;
use crate::connection::{Barrier, Proven};
use crate::memory::{Share, Told};
use crate::metrics::WorkerMetrics;
use crate::opening::Opened;
use crate::shards::ShardGuard;
use crate::shared::Shared;
use crate::sockets::{Admission, Sockets};

mod carrying_out;
mod filing;
mod from_bucket;
mod pulling;
mod reading_back;
mod stall;

use filing::Filing;
use from_bucket::{FromBucket, News};
use stall::StallGauge;

/// What may wait for a space's task. Beyond it a connection's task waits, and
/// with it that connection's socket.
const INPUTS_WAITING: usize = 64;

/// What a space's task takes in memory, and the worker's part of a connection.
const TASK: usize = 16 << 10;
const CONNECTION: usize = 4 << 10;

/// What an event counts towards the task's turn at least: as bytes that came.
const AN_EVENT: usize = 4 << 10;

/// Milliseconds after which a space in use says anew what it takes.
const SAID_EVERY: Millis = 100;

/// How long a space may take to finish its work in flight before it closes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// What a space's task is told.
#[derive(Debug)]
pub(crate) enum Input {
    /// A peer proved itself on this read key (`None` in a public space).
    Join(Proven),
    /// It said this; `bytes` is its length.
    Message {
        connection: ConnectionId,
        message: PeerMessage,
        bytes: usize,
    },
    /// To be dropped once its earlier messages are handled.
    Barrier(ConnectionId, Barrier),
    /// Its socket took so many bytes.
    Room {
        connection: ConnectionId,
        bytes: usize,
    },
    /// Its socket is gone.
    Leave { connection: ConnectionId },
    /// Nobody comes, but the space is to be read back from the bucket if it is lost; told
    /// when that is done.
    ReadBack { done: oneshot::Sender<()> },
    /// The space's row changed: these are let go.
    LetGo {
        who: LetGo,
        done: oneshot::Sender<()>,
    },
}

/// Whom a change of a space's row lets go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LetGo {
    /// There is more of it in the bucket, to be read first.
    ToReadBack,
    /// This is the read key now; who was let in on another goes.
    AllButOn(Option<Did>),
    /// It is held so now, or no more.
    UnlessHeldAs(Option<HeldAs>),
}

/// What handling an event counts towards the task's turn, in bytes.
fn weight_of(event: &Event) -> usize {
    match event {
        Event::Message { bytes, .. } => AN_EVENT.max(*bytes),
        Event::Versions {
            versions: Ok(versions),
            ..
        } => {
            AN_EVENT
                + versions
                    .iter()
                    .map(StoredVersion::stored_bytes)
                    .sum::<usize>()
        }
        _ => AN_EVENT,
    }
}

/// Opens a space's task's channel.
pub(crate) fn channel() -> (mpsc::Sender<Input>, mpsc::Receiver<Input>) {
    mpsc::channel(INPUTS_WAITING)
}

/// One open space.
pub(crate) struct SpaceTask {
    shared: Arc<Shared>,
    space: ContentId,
    /// The read key peers of a private space must have been let in on.
    read_key: Option<Did>,
    /// What is taken in of it, as the store said.
    terms: Terms,
    /// What it is written under.
    lease: Lease,
    guard: ShardGuard,
    engine: Engine,
    inputs: mpsc::Receiver<Input>,
    to_front: LinkSender<ToFront>,
    under_way: FuturesUnordered<BoxFuture<'static, Event>>,
    /// Whether the commit in flight changes passes.
    is_committing_passes: bool,
    sockets: Sockets,
    idle_since: Option<Instant>,
    from_bucket: FromBucket,
    /// Told when the space is back from the bucket; dropped where that failed.
    to_tell: Vec<oneshot::Sender<()>>,
    barriers: Vec<(PeerId, Barrier)>,
    filing: Filing,
    stall: StallGauge,
    /// When a peer last came or said something.
    heard: Millis,
    memory: Share,
    /// When it last said what it takes, and whether something happened since.
    said_at: Millis,
    is_unsaid: bool,
}

impl SpaceTask {
    /// Boxed: what runs it would take its size several times otherwise, once for each place that it
    /// is moved through.
    pub(crate) fn new(
        shared: Arc<Shared>,
        space: ContentId,
        guard: ShardGuard,
        opened: Opened,
        memory: Share,
        inputs: mpsc::Receiver<Input>,
        to_front: LinkSender<ToFront>,
    ) -> Box<SpaceTask> {
        let Opened {
            sums,
            waiting,
            judge,
            read_key,
            is_lost,
            wants_files,
            terms,
        } = opened;
        let config = Arc::clone(&shared.config.engine);
        let sockets = Sockets::new(
            shared.config.peers_per_space,
            shared.config.replacements_per_minute,
        );
        let from_bucket = FromBucket::new(is_lost, shared.config.pull_every);
        shared
            .open_spaces
            .set_state(space, HeldAs { read_key, terms });
        let mut engine = Engine::new(shared.node, sums, judge, read_key, terms, config);
        engine.restore_waiting(waiting);
        if wants_files {
            engine.fetch_wanted_files();
        }
        if is_lost {
            engine.begin_reading_back();
        }
        Box::new(SpaceTask {
            lease: guard.lease(),
            guard,
            heard: shared.now(),
            stall: StallGauge::new(&shared.metrics),
            memory,
            said_at: 0,
            is_unsaid: false,
            shared,
            space,
            read_key,
            terms,
            engine,
            inputs,
            to_front,
            under_way: FuturesUnordered::new(),
            is_committing_passes: false,
            sockets,
            idle_since: (!is_lost).then(Instant::now),
            from_bucket,
            to_tell: Vec::new(),
            barriers: Vec::new(),
            filing: Filing::default(),
        })
    }

    /// Runs until nobody needs the space, or it is stopped. The receiver comes
    /// back so that a peer that came in the last moment is not lost.
    pub(crate) async fn run(
        mut self: Box<Self>,
        mut joining: VecDeque<Input>,
    ) -> mpsc::Receiver<Input> {
        if self.from_bucket.is_lost() && !self.read_access_back(&mut joining).await {
            return self.inputs;
        }
        let has_someone = |input: &Input| !matches!(input, Input::ReadBack { .. });
        let is_whole = !self.from_bucket.is_lost();
        let has_someone = joining.iter().any(has_someone) || !self.inputs.is_empty();
        if is_whole && !has_someone {
            for read_back in joining {
                self.event_of(read_back).await;
            }
            return self.inputs;
        }
        let mut just_ticked = false;
        loop {
            self.barriers
                .retain(|(peer, _)| self.engine.has_pending_messages(*peer));
            let wake = self.wake_at();
            // However much comes, what is due is not put off; and what is still due
            // after that does not keep out what comes.
            let is_due = wake.is_some_and(|at| at <= Instant::now());
            let event = if let Some(first) = joining.pop_front() {
                self.event_of(first).await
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
                        self.let_everyone_go(Close::ShuttingDown.code()).await;
                        return self.inputs;
                    }
                    told = self.memory.told() => match told {
                        Told::Close if self.is_idle() && self.inputs.is_empty() => {
                            self.memory.freed("closed");
                            return self.inputs;
                        }
                        Told::Close => {
                            self.say_what_it_takes();
                            None
                        }
                        Told::GiveBack => {
                            self.memory.freed("given-back");
                            Some(Event::GiveBack)
                        }
                        Told::Short(is_short) => Some(Event::Short(is_short)),
                    },
                    Some(event) = self.under_way.next(), if !self.under_way.is_empty() => Some(event),
                    news = self.from_bucket.next(&self.shared, self.space, self.lease) => match news {
                        News::Versions(versions) => Some(Event::ReadBack { versions, bytes: 0 }),
                        News::AccessIsBack => None,
                        News::AllIsBack => {
                            let event = self.all_is_back();
                            if self.is_idle() && self.inputs.is_empty() {
                                return self.inputs;
                            }
                            Some(event)
                        }
                        News::NotBack => {
                            self.to_tell.clear();
                            if self.engine.is_idle() && self.inputs.is_empty() {
                                return self.inputs;
                            }
                            None
                        }
                    },
                    input = self.inputs.recv() => match input {
                        Some(Input::LetGo { who, done }) => {
                            let Some(close) = self.lets_go(who) else {
                                let _ = done.send(());
                                continue;
                            };
                            // `carry:closed` takes effect before it is acknowledged.
                            self.finish_work(|task| task.is_committing_passes).await;
                            self.let_everyone_go(close.code()).await;
                            let _ = done.send(());
                            return self.inputs;
                        }
                        Some(input) => self.event_of(input).await,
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
            consume_budget_for(weight_of(&event)).await;
            if self.handle(event).await == Next::End {
                return self.inputs;
            }
        }
    }

    /// With what everybody is closed where the space's row changed so, if they are.
    fn lets_go(&self, who: LetGo) -> Option<Close> {
        match who {
            LetGo::UnlessHeldAs(None) => Some(Close::NotAReader),
            LetGo::ToReadBack => Some(Close::TryAgainLater),
            LetGo::AllButOn(read_key) => (read_key != self.read_key).then_some(Close::NotAReader),
            LetGo::UnlessHeldAs(Some(now)) => {
                let is_so = self.held_as().is_like(&now);
                (!is_so).then_some(Close::TryAgainLater)
            }
        }
    }

    fn held_as(&self) -> HeldAs {
        HeldAs {
            read_key: self.read_key,
            terms: self.terms,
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
                Some(event) = self.under_way.next(), if !self.under_way.is_empty() => event,
                () = self.guard.revoked() => return Next::End,
                () = sleep_until(Some(wake)) => Event::Tick,
            };
            if self.handle(event).await == Next::End {
                return Next::End;
            }
        }
        Next::GoOn
    }

    /// When there is something to do without anything having come.
    fn wake_at(&self) -> Option<Instant> {
        let engine = self
            .engine
            .next_wake()
            .map(|millis| self.shared.instant_of(millis));
        let idle = self
            .idle_since
            .map(|since| since + self.shared.config.idle_close);
        let unsaid = self
            .is_unsaid
            .then(|| self.shared.instant_of(self.said_at + SAID_EVERY));
        [engine, idle, unsaid].into_iter().flatten().min()
    }

    fn may_close(&self) -> bool {
        let idle_close = self.shared.config.idle_close;
        self.inputs.is_empty()
            && self
                .idle_since
                .is_some_and(|since| since.elapsed() >= idle_close)
    }

    /// What an input is to the engine; the link is told here who is in.
    async fn event_of(&mut self, input: Input) -> Option<Event> {
        if matches!(input, Input::Join(_) | Input::Message { .. }) {
            self.heard = self.shared.now();
        }
        if matches!(input, Input::Join(_) | Input::ReadBack { .. }) {
            self.from_bucket.try_again();
        }
        match input {
            Input::Join(proven) => self.join(proven).await,
            Input::Message {
                connection,
                message,
                bytes,
            } => Some(Event::Message {
                peer: peer_of(connection),
                message,
                bytes,
            }),
            Input::Barrier(connection, barrier) => {
                self.barriers.push((peer_of(connection), barrier));
                None
            }
            Input::Room { connection, bytes } => Some(Event::Room {
                peer: peer_of(connection),
                bytes,
            }),
            Input::Leave { connection } => {
                self.sockets.left(connection);
                Some(Event::PeerLeft {
                    peer: peer_of(connection),
                })
            }
            Input::ReadBack { done } => {
                match self.from_bucket.is_lost() {
                    true => self.to_tell.push(done),
                    false => drop(done.send(())),
                }
                None
            }
            Input::LetGo { .. } => None,
        }
    }

    /// Admits a peer (04 §5.3 steps 7–9): the older socket of its DID goes, the
    /// welcome is released, and it is a peer, in one step.
    async fn join(&mut self, proven: Proven) -> Option<Event> {
        let Proven {
            connection,
            did,
            read_key,
            address,
        } = proven;
        if !self.is_admitting() {
            say(&self.to_front, ToFront::NotOwner { connection }).await;
            return None;
        }
        if read_key != self.read_key || self.engine.is_session_barred(&did) {
            say(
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
        let named = |connection| engine.is_named(peer_of(connection));
        let now = Instant::now();
        let admission = self.sockets.admit(did, connection, now, named);
        let over = match admission {
            Admission::Free | Admission::Replaces(_) => None,
            Admission::TooOften => Some("replacements"),
            Admission::InPlaceOf(_) | Admission::NoRoom => Some("peers"),
        };
        if let Some(limit) = over {
            self.metrics().count(Count::Limited(limit));
        }
        let gone = match admission {
            Admission::NoRoom | Admission::TooOften => {
                let code = Close::TryAgainLater.code();
                say(&self.to_front, ToFront::Refused { connection, code }).await;
                return None;
            }
            Admission::Free => None,
            Admission::Replaces(older) => Some((older, Close::Replaced)),
            Admission::InPlaceOf(other) => Some((other, Close::TryAgainLater)),
        };
        if let Some((connection, close)) = gone {
            let code = close.code();
            say(&self.to_front, ToFront::Close { connection, code }).await;
            self.handle(Event::PeerLeft {
                peer: peer_of(connection),
            })
            .await;
        }
        say(&self.to_front, ToFront::Admitted { connection }).await;
        Some(Event::PeerJoined {
            peer: peer_of(connection),
            did,
            address,
        })
    }

    async fn handle(&mut self, event: Event) -> Next {
        self.is_committing_passes &= !matches!(event, Event::Committed { .. });
        let mut effects = Vec::new();
        self.engine.handle(self.shared.now(), event, &mut effects);
        for effect in effects {
            if self.carry_out(effect).await == Next::End {
                return Next::End;
            }
        }
        self.stall.set(self.engine.stall());
        let was_idle = self.idle_since.is_some();
        self.idle_since = match (self.is_idle(), self.idle_since) {
            (true, None) => Some(Instant::now()),
            (true, since) => since,
            (false, _) => None,
        };
        let is_due = self.shared.now() >= self.said_at + SAID_EVERY;
        if is_due || was_idle != self.idle_since.is_some() || self.memory.is_asked() {
            self.say_what_it_takes();
        } else {
            self.is_unsaid = true;
        }
        Next::GoOn
    }

    fn is_admitting(&self) -> bool {
        let current = self.shared.guard_for(&self.space);
        current.is_some_and(|guard| guard.lease() == self.lease)
    }

    /// Whether nobody needs the space now.
    fn is_idle(&self) -> bool {
        self.engine.is_idle() && !self.from_bucket.is_lost()
    }

    fn say_what_it_takes(&mut self) {
        self.said_at = self.shared.now();
        self.is_unsaid = false;
        let Memory { bytes, spare } = self.engine.memory();
        self.memory.says(Taken {
            bytes: bytes + TASK + self.engine.peers() * CONNECTION,
            spare,
            is_idle: self.is_idle(),
            heard: self.heard,
        });
    }

    async fn let_everyone_go(&mut self, code: u16) {
        for connection in self.sockets.take_all() {
            say(&self.to_front, ToFront::Close { connection, code }).await;
        }
    }

    fn metrics(&self) -> &WorkerMetrics {
        &self.shared.metrics
    }
}

/// Whether the task goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    GoOn,
    End,
}

fn peer_of(connection: ConnectionId) -> PeerId {
    PeerId(connection.0)
}

fn connection_of(peer: PeerId) -> ConnectionId {
    ConnectionId(peer.0)
}

/// Sleeps until then; without a time, for ever (an hour at a time).
async fn sleep_until(at: Option<Instant>) {
    const FAR: Duration = Duration::from_secs(3_600);
    tokio::time::sleep_until(at.unwrap_or_else(|| Instant::now() + FAR)).await;
}

/// Says something to the front-end. One that is gone is noticed where it is heard.
async fn say(to_front: &LinkSender<ToFront>, message: ToFront) {
    let _ = to_front.send(message).await;
}
