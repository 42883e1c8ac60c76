//! The worker's half of one connection: what a peer sends is parsed here, in
//! order, and handed to its space's task.
//!
//! How much may wait here is bounded by the link's window; while the space's
//! task is busy this waits for it, no bytes are given back to the front-end, and
//! the socket is not read. The task that hears the link never waits for any of it.

use std::num::NonZero;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;

use bytes::Bytes;
use engine::PeerMessage;
use link::channel::LinkSender;
use link::{ConnectionId, ToFront, worked_on};
use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::close::Close;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::{Message, limit_passed};
use prometheus::IntCounterVec;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc};

use crate::metrics::WorkerMetrics;
use crate::space::Input;
use crate::yielding::{GiveWay, YieldingThreads};

/// A message over this is parsed on a thread that yields to those that serve sockets.
const PARSED_ASIDE: usize = 32 << 10;
/// A message over this is parsed only a few at once: it takes many times its size.
const BIG: usize = 1 << 20;
/// How many of those at once, at most (04 §7.2); and on no more than half of the cores, as one
/// can take a second of them, in which everybody else's messages wait.
const BIG_AT_ONCE: usize = 4;
/// Messages that may wait for a connection's task. It holds a full link window of the smallest
/// sync messages, so a burst gets backpressure instead of a close.
const MESSAGES_WAITING: usize = link::INBOUND_WINDOW / 64;

/// Where long messages are parsed, and room for those that take many times their size then.
#[derive(Debug)]
pub(crate) struct Parsers {
    threads: Arc<YieldingThreads>,
    places: Semaphore,
    limited: IntCounterVec,
}

impl Parsers {
    pub(crate) fn new(threads: Arc<YieldingThreads>, metrics: &WorkerMetrics) -> Parsers {
        Parsers {
            threads,
            places: Semaphore::new(big_at_once()),
            limited: metrics.limited.clone(),
        }
    }

    /// A place for one, once there is one.
    async fn place(&self) -> Option<SemaphorePermit<'_>> {
        if let Ok(place) = self.places.try_acquire() {
            return Some(place);
        }
        self.count("big-messages");
        self.places.acquire().await.ok()
    }

    fn count(&self, limit: &str) {
        self.limited.with_label_values(&[limit]).inc();
    }
}

fn big_at_once() -> usize {
    let cores = available_parallelism().map_or(1, NonZero::get);
    (cores / 2).clamp(1, BIG_AT_ONCE)
}

/// What the task that hears the link keeps of a connection.
#[derive(Debug)]
pub(crate) struct Connection {
    messages: mpsc::Sender<Inbound>,
    room: Arc<Room>,
}

#[derive(Debug)]
enum Inbound {
    Message(Bytes),
    Oversized,
}

/// Bytes the socket took that the engine has not been told of.
#[derive(Debug, Default)]
struct Room {
    bytes: AtomicUsize,
    came: Notify,
}

/// A peer that proved itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proven {
    pub(crate) connection: ConnectionId,
    pub(crate) did: Did,
    pub(crate) read_key: Option<Did>,
    pub(crate) address: u64,
}

impl Connection {
    /// Starts a connection's task, which first has its peer join.
    pub(crate) fn start(
        proven: Proven,
        space: mpsc::Sender<Input>,
        to_front: LinkSender<ToFront>,
        parsers: Arc<Parsers>,
    ) -> Connection {
        let (messages, waiting) = mpsc::channel(MESSAGES_WAITING);
        let room = Arc::new(Room::default());
        let room_came = Arc::clone(&room);
        tokio::spawn(async move {
            let connection = proven.connection;
            if run(proven, waiting, room_came, space, parsers).await == Ended::ByHost {
                // Nobody else would ever tell the peer.
                let code = Close::InternalError.code();
                let _ = to_front.send(ToFront::Close { connection, code }).await;
            }
        });
        Connection { messages, room }
    }

    /// Takes a message; false where more wait than the window allows.
    pub(crate) fn message(&self, bytes: Bytes) -> bool {
        // A task that is gone closes its connection itself.
        !matches!(
            self.messages.try_send(Inbound::Message(bytes)),
            Err(TrySendError::Full(_))
        )
    }

    /// Reports a message that the front-end dropped for its size.
    pub(crate) fn oversized(&self) {
        let _ = self.messages.try_send(Inbound::Oversized);
    }

    /// The socket took so many bytes.
    pub(crate) fn took(&self, bytes: usize) {
        self.room.bytes.fetch_add(bytes, Ordering::AcqRel);
        self.room.came.notify_one();
    }
}

/// Why a connection's task is over.
#[derive(PartialEq, Eq)]
enum Ended {
    /// The socket is gone.
    ByPeer,
    /// The space's task is gone, or a message could not be parsed.
    ByHost,
}

async fn run(
    proven: Proven,
    mut messages: mpsc::Receiver<Inbound>,
    room: Arc<Room>,
    space: mpsc::Sender<Input>,
    parsers: Arc<Parsers>,
) -> Ended {
    let connection = proven.connection;
    let mut input = Input::Join(proven);
    let ended = loop {
        if space.send(input).await.is_err() {
            return Ended::ByHost;
        }
        input = tokio::select! {
            biased;
            () = space.closed() => return Ended::ByHost,
            () = room.came.notified() => {
                Input::Room { connection, bytes: room.bytes.swap(0, Ordering::AcqRel) }
            }
            inbound = messages.recv() => match inbound {
                None => break Ended::ByPeer,
                Some(Inbound::Oversized) => {
                    Input::Message { connection, message: PeerMessage::Oversized, bytes: 0 }
                }
                Some(Inbound::Message(bytes)) => {
                    let length = bytes.len();
                    worked_on(length.min(PARSED_ASIDE)).await;
                    match parse(bytes, &parsers).await {
                        Some(message) => Input::Message { connection, message, bytes: length },
                        None => break Ended::ByHost,
                    }
                }
            }
        };
    };
    // The space's task may be gone, and everyone of it with it.
    let _ = space.send(Input::Leave { connection }).await;
    ended
}

/// Reads a message, and counts the limit it goes over. `None` if that panics.
async fn parse(bytes: Bytes, parsers: &Parsers) -> Option<PeerMessage> {
    let (message, limit) = match bytes.len() <= PARSED_ASIDE {
        true => catch_unwind(|| read(&bytes, || {})).ok()?,
        false => parse_aside(bytes, parsers).await?,
    };
    if let Some(limit) = limit {
        parsers.count(limit);
    }
    Some(message)
}

async fn parse_aside(bytes: Bytes, parsers: &Parsers) -> Option<Read> {
    let _place = match bytes.len() > BIG {
        true => Some(parsers.place().await?),
        false => None,
    };
    let mut give_way = GiveWay::default();
    let read = move || read(&bytes, || give_way.between_steps());
    parsers.threads.compute(read).await
}

/// A message, and the limit it went over.
type Read = (PeerMessage, Option<&'static str>);

/// A data message, taken out of its envelope (04 §9) and checked (05 §4).
fn read(bytes: &[u8], between_steps: impl FnMut()) -> Read {
    let envelope = match Envelope::read_in_steps(Frame::Binary(bytes), between_steps) {
        Ok(Some(envelope)) => envelope,
        Ok(None) => return (PeerMessage::Ignored, None),
        Err(_) => return (PeerMessage::Malformed, None),
    };
    let message = match envelope.kind {
        Kind::Sync => {
            let limit = limit_passed(&envelope.payload);
            return (read_sync(envelope.payload), limit);
        }
        Kind::Who => PeerMessage::Who(envelope.payload),
        Kind::Live => PeerMessage::Live,
        Kind::Other(_) => PeerMessage::Ignored,
    };
    (message, None)
}

fn read_sync(payload: Value) -> PeerMessage {
    match Message::read(payload) {
        Ok(Message::Versions(mut message)) => {
            // Nothing else is ever taken in, and to free it may take long.
            message.versions.retain(|entry| entry.as_object().is_some());
            PeerMessage::Sync(Message::Versions(message))
        }
        Ok(message) => PeerMessage::Sync(message),
        // Dropped and never answered: it is no part of this version's sync.
        Err(_) => PeerMessage::Ignored,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_long_message_is_read_in_steps() {
        let entries = vec!["{}"; PARSED_ASIDE].join(",");
        let message = format!(
            r#"{{"type":"sync","payload":{{"v":8,"type":"versions","versions":[{entries}]}}}}"#
        );
        let mut steps = 0;
        let (read, limit) = read(message.as_bytes(), || steps += 1);
        assert!(matches!(read, PeerMessage::Sync(Message::Versions(_))));
        assert_eq!(limit, Some("versions"));
        assert!(steps > 10, "{steps}");
    }

    #[tokio::test]
    async fn a_few_big_messages_are_parsed_at_once_and_the_next_waits() {
        let metrics = WorkerMetrics::register(&prometheus::Registry::new()).unwrap();
        let threads = Arc::new(YieldingThreads::start().unwrap());
        let big = Parsers::new(threads, &metrics);
        let mut places = Vec::new();
        for _ in 0..big_at_once() {
            places.push(big.place().await);
        }
        let waited = || metrics.limited.with_label_values(&["big-messages"]).get();
        // As large as may be without being big.
        parse(vec![b' '; BIG].into(), &big).await.unwrap();
        assert_eq!(waited(), 0);
        let next = parse(vec![b' '; BIG + 1].into(), &big);
        tokio::pin!(next);
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(waited(), 1);
        places.pop();
        next.await.unwrap();
    }
}
