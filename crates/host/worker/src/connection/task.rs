//! The task of one connection: parses a peer's messages in order and forwards them to the space's
//! task.
//!
//! The link's flow-control window limits how many messages are queued for a connection. While the
//! space is busy, the worker returns no credit, so the front-end stops reading the socket. The
//! router therefore never has to wait for a connection.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use engine::{PeerId, PeerMessage, Principal};
use futures::channel::mpsc as queue;
use futures::{FutureExt, StreamExt};
use instrumentation::span;
use link::{ConnectionId, LinkSender, ToFront};
use minca_record::content_id::ContentId;
use minca_sync::close::Close;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{Instrument, Span};

use super::parser::{ParseError, Parser, UNRESERVED_BYTES};
use crate::scheduling::Submitter;
use crate::space::{AuthenticatedPeer, Barrier, Input};

/// The most messages that may wait for a connection's task. The queue can hold a full link window
/// of the smallest sync messages, so a burst causes backpressure instead of closing the socket.
const QUEUE_CAPACITY: usize = link::INBOUND_WINDOW / 64;

/// The router's handle to a connection's task.
#[derive(Debug)]
pub(super) struct Connection {
    /// The queue to the connection's task. It is a `futures` channel, because a tokio channel would
    /// keep 1.5 KB allocated even while empty.
    messages: queue::Sender<InboundMessage>,
    credit: Arc<PendingCredit>,
    queued_bytes: Arc<AtomicUsize>,
    _connected: DropGuard,
}

#[derive(Debug)]
enum InboundMessage {
    Message(Bytes),
    Oversized,
}

/// Bytes written to the socket but not yet reported to the engine.
#[derive(Debug, Default)]
struct PendingCredit {
    bytes: AtomicUsize,
    added: Notify,
}

impl Connection {
    /// Starts the connection's task, which begins by joining the space.
    pub(super) fn start(
        authenticated: AuthenticatedPeer,
        space_id: ContentId,
        space: mpsc::Sender<Input>,
        to_front: LinkSender<ToFront>,
        parser: Arc<Parser>,
    ) -> Connection {
        let (messages, inbound) = queue::channel(QUEUE_CAPACITY);
        let connection = authenticated.connection;
        let principal = Principal::Address(authenticated.address);
        let task = Task {
            connection,
            from: Submitter::bulk(space_id, principal, PeerId(connection.0)),
            space,
            to_front,
            parser,
            credit: Arc::default(),
            queued_bytes: Arc::default(),
            disconnected: CancellationToken::new(),
        };
        let handle = Connection {
            messages,
            credit: Arc::clone(&task.credit),
            queued_bytes: Arc::clone(&task.queued_bytes),
            _connected: task.disconnected.clone().drop_guard(),
        };

        tokio::spawn(async move {
            if let Err(close) = task.run(authenticated, inbound).await {
                let code = close.code();
                let _ = task
                    .to_front
                    .send(ToFront::Close { connection, code })
                    .await;
            }
        });
        handle
    }

    /// Queues a message from the peer. Returns false if the queue is full, which means that the
    /// front-end exceeded the link window.
    pub(super) fn try_enqueue(&mut self, bytes: Bytes) -> bool {
        self.queued_bytes.fetch_add(bytes.len(), Ordering::AcqRel);

        // Ignore a closed queue: the task has ended, and has closed the connection itself.
        let result = self.messages.try_send(InboundMessage::Message(bytes));
        !result.is_err_and(|error| error.is_full())
    }

    /// Tells the connection's task that the front-end dropped a message from the peer because it
    /// was too large.
    pub(super) fn report_oversized(&mut self) {
        let _ = self.messages.try_send(InboundMessage::Oversized);
    }

    /// Records that `bytes` were written to the socket.
    pub(super) fn add_credit(&self, bytes: usize) {
        self.credit.bytes.fetch_add(bytes, Ordering::AcqRel);
        self.credit.added.notify_one();
    }
}

struct Task {
    connection: ConnectionId,
    from: Submitter,
    space: mpsc::Sender<Input>,
    to_front: LinkSender<ToFront>,
    parser: Arc<Parser>,
    credit: Arc<PendingCredit>,
    /// The length of the messages that have not reached the space yet.
    queued_bytes: Arc<AtomicUsize>,
    disconnected: CancellationToken,
}

impl Task {
    /// Runs until the peer disconnects, or fails with the reason to close its socket.
    async fn run(
        &self,
        authenticated: AuthenticatedPeer,
        inbound: queue::Receiver<InboundMessage>,
    ) -> Result<(), Close> {
        let connection = self.connection;
        self.send(Input::Join(authenticated)).await?;
        // Forward credit concurrently with messages. While a message waits for the engine, the
        // engine may need credit to make progress.
        let result = tokio::select! {
            biased;
            () = self.space.closed() => Err(Close::InternalError),
            result = self.forward_credit() => result,
            result = AssertUnwindSafe(self.forward_messages(inbound)).catch_unwind() => {
                result.unwrap_or(Err(Close::InternalError))
            }
            () = self.wait_for_unreserved_messages() => Ok(()),
        };
        let _ = self.send(Input::Leave { connection }).await;
        result
    }

    /// Returns if the peer has disconnected, and there is no memory for its remaining messages.
    /// They were not acknowledged. A front-end keeps a connection until its writes are handled,
    /// unless the socket was evicted or broke the protocol.
    async fn wait_for_unreserved_messages(&self) {
        self.disconnected.cancelled().await;
        let bytes = self.queued_bytes.load(Ordering::Acquire);
        if let Some(_reservation) = self.parser.try_reserve_abandoned(bytes) {
            std::future::pending::<()>().await;
        }
    }

    async fn forward_credit(&self) -> Result<(), Close> {
        let connection = self.connection;
        loop {
            self.credit.added.notified().await;
            let bytes = self.credit.bytes.swap(0, Ordering::AcqRel);
            self.send(Input::Credit { connection, bytes }).await?;
        }
    }

    async fn forward_messages(
        &self,
        mut inbound: queue::Receiver<InboundMessage>,
    ) -> Result<(), Close> {
        let connection = self.connection;
        let forward = |message, bytes, span| {
            self.send(Input::Message {
                connection,
                message: Box::new(message),
                bytes,
                span,
            })
        };

        // The bytes of memory that the forwarded messages use beyond ordinary messages of the same
        // length. The count restarts whenever the space confirms, by dropping a `Barrier`, that it
        // has handled them.
        let mut excess = 0;
        while let Some(next) = inbound.next().await {
            let InboundMessage::Message(bytes) = next else {
                forward(PeerMessage::Oversized, 0, Span::none()).await?;
                continue;
            };

            let length = bytes.len();
            let span = span!(None, "receive", bytes = length);
            // Box the parser's future. Otherwise its state would be part of every connection's
            // task, and would take memory even while the connection is idle.
            let parsing = Box::pin(self.parser.parse(self.from, bytes, &self.disconnected));
            let parsed = match parsing.instrument(span!(&span, "parse")).await {
                Ok(parsed) => parsed,
                Err(ParseError::Disconnected) => break,
                Err(ParseError::Panicked) => return Err(Close::InternalError),
                Err(ParseError::TooLarge) => {
                    forward(PeerMessage::Oversized, 0, Span::none()).await?;
                    return Err(Close::TooBig);
                }
            };

            forward(parsed.message, length, span).await?;
            self.queued_bytes.fetch_sub(length, Ordering::AcqRel);
            excess += parsed.excess;
            if excess > UNRESERVED_BYTES {
                let (barrier, passed) = Barrier::new(parsed.reservation);
                self.send(Input::Barrier(connection, barrier)).await?;
                tokio::select! {
                    _ = passed => excess = 0,
                    () = self.disconnected.cancelled() => break,
                }
            }
        }
        Ok(())
    }

    async fn send(&self, input: Input) -> Result<(), Close> {
        self.space
            .send(input)
            .await
            .map_err(|_| Close::InternalError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::WorkerConfig;
    use crate::metrics::WorkerMetrics;
    use crate::scheduling::CpuPool;
    use link::SocketId;

    /// The number of messages that reach a busy space, of ten that a disconnected peer has left.
    async fn forwarded_with(parse_memory: usize) -> usize {
        let metrics = WorkerMetrics::for_test();
        let config = WorkerConfig {
            parse_memory,
            ..WorkerConfig::default()
        };
        let pool = CpuPool::start(1, Default::default(), &metrics).unwrap();
        let parser = Arc::new(Parser::new(Arc::new(pool), &config, &metrics));
        let (_front, worker) = link::pair();
        let (to_front, _from_front) = worker.split();
        let (space, mut inputs) = mpsc::channel(1);
        let peer = AuthenticatedPeer {
            connection: ConnectionId(1),
            did: testkit::signer::key(1).did(),
            read_key: None,
            address: 0,
            socket: SocketId(0),
            ticket: None,
        };

        let mut connection = Connection::start(peer, ContentId::of(b"a"), space, to_front, parser);
        for _ in 0..10 {
            assert!(connection.try_enqueue(vec![b' '; 1_000].into()));
        }
        drop(connection);

        let mut messages = 0;
        while let Some(input) = inputs.recv().await {
            messages += usize::from(matches!(input, Input::Message { .. }));
        }
        messages
    }

    #[tokio::test]
    async fn a_disconnected_peers_messages_are_kept_only_within_the_budget() {
        assert_eq!(forwarded_with(50_000).await, 10);
        assert_eq!(forwarded_with(49_999).await, 0);
    }
}
