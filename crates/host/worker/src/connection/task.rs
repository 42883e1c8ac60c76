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
            disconnected: CancellationToken::new(),
        };
        let handle = Connection {
            messages,
            credit: Arc::clone(&task.credit),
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
        };
        let _ = self.send(Input::Leave { connection }).await;
        result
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
