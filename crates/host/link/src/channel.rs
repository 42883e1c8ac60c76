//! The two ends of a link, which have the same types for every transport.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use tokio::sync::mpsc::{self, Permit};
use tokio::task::coop;

use crate::{ConnectionId, ToFront, ToWorker};

/// The other end was dropped, or the transport failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the link is down")]
pub struct LinkDown;

/// A message that could not be sent immediately.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrySendError<M> {
    /// The link has no capacity at the moment.
    #[error("the link's queue is full")]
    Full(M),
    /// The link is down.
    #[error("the link is down")]
    Down(M),
}

type Enqueue<M> = dyn Fn(M, Permit<'_, M>) + Send + Sync;
type Dispatch<M> = dyn Fn(M) + Send + Sync;

/// The sending half of an [`End`]. Clones share the link.
#[derive(Clone)]
pub struct LinkSender<M> {
    target: Target<M>,
}

/// The destination of a sender's messages. The callbacks run on the sending task. That saves a task
/// switch per message, and lets `Closed` take effect before `send` returns.
#[derive(Clone)]
enum Target<M> {
    Channel(mpsc::Sender<M>, Arc<Enqueue<M>>),
    Direct(Arc<Dispatch<M>>),
}

/// Reserved capacity for one message.
pub struct Slot<'a, M>(Reservation<'a, M>);

enum Reservation<'a, M> {
    Channel(Permit<'a, M>, &'a Enqueue<M>),
    Direct(&'a Dispatch<M>),
}

impl<M> Slot<'_, M> {
    /// Sends a message without waiting.
    pub fn send(self, message: M) {
        match self.0 {
            Reservation::Channel(permit, enqueue) => enqueue(message, permit),
            Reservation::Direct(dispatch) => dispatch(message),
        }
    }
}

impl<M> LinkSender<M> {
    /// A sender that waits for capacity in `channel`. `enqueue` may change or drop the message.
    pub(crate) fn new(
        channel: mpsc::Sender<M>,
        enqueue: impl Fn(M, Permit<'_, M>) + Send + Sync + 'static,
    ) -> Self {
        Self {
            target: Target::Channel(channel, Arc::new(enqueue)),
        }
    }

    /// A sender that is never full or down.
    pub(crate) fn direct(dispatch: impl Fn(M) + Send + Sync + 'static) -> Self {
        Self {
            target: Target::Direct(Arc::new(dispatch)),
        }
    }

    /// Sends a message, waiting while the link is full. Cancelling loses the message; use
    /// [`reserve`](Self::reserve) to avoid that.
    pub async fn send(&self, message: M) -> Result<(), LinkDown> {
        self.reserve().await.map(|slot| slot.send(message))
    }

    /// Waits for capacity for one message. Cancel safe.
    pub async fn reserve(&self) -> Result<Slot<'_, M>, LinkDown> {
        Ok(Slot(match &self.target {
            Target::Channel(channel, enqueue) => {
                Reservation::Channel(channel.reserve().await.map_err(|_| LinkDown)?, &**enqueue)
            }
            Target::Direct(dispatch) => {
                coop::consume_budget().await;
                Reservation::Direct(&**dispatch)
            }
        }))
    }

    /// Sends a message if there is capacity now.
    pub fn try_send(&self, message: M) -> Result<(), TrySendError<M>> {
        match &self.target {
            Target::Channel(channel, enqueue) => match channel.try_reserve() {
                Ok(permit) => enqueue(message, permit),
                Err(_) if channel.is_closed() => return Err(TrySendError::Down(message)),
                Err(_) => return Err(TrySendError::Full(message)),
            },
            Target::Direct(dispatch) => dispatch(message),
        }
        Ok(())
    }

    /// Whether the link is down.
    pub fn is_down(&self) -> bool {
        matches!(&self.target, Target::Channel(channel, _) if channel.is_closed())
    }
}

impl<M> fmt::Debug for LinkSender<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSender").finish_non_exhaustive()
    }
}

/// The result of [`LinkReceiver::next_event`].
#[derive(Debug, PartialEq, Eq)]
pub enum LinkEvent<M> {
    /// A complete message.
    Message(M),
    /// The memory that a front-end's link holds for a connection's incomplete messages has changed.
    Reserved {
        /// The messages' recipient.
        connection: ConnectionId,
        /// The new total.
        bytes: usize,
    },
}

/// The receiving half of an [`End`].
pub struct LinkReceiver<M>(Pin<Box<dyn Stream<Item = LinkEvent<M>> + Send + Sync>>);

impl<M> LinkReceiver<M> {
    /// The next message, or `None` once the link is down and drained. Cancel safe.
    pub async fn recv(&mut self) -> Option<M> {
        loop {
            if let LinkEvent::Message(message) = self.next_event().await? {
                return Some(message);
            }
        }
    }

    /// Like [`recv`](Self::recv), for a caller that charges the link's memory to a budget.
    pub async fn next_event(&mut self) -> Option<LinkEvent<M>> {
        coop::cooperative(self.0.next()).await
    }
}

impl<M> fmt::Debug for LinkReceiver<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkReceiver").finish_non_exhaustive()
    }
}

/// One end of a link, which sends `S` and receives `R`.
#[derive(Debug)]
pub struct End<S, R> {
    sender: LinkSender<S>,
    receiver: LinkReceiver<R>,
}

/// The front-end's end.
pub type FrontEnd = End<ToWorker, ToFront>;

/// The worker's end.
pub type WorkerEnd = End<ToFront, ToWorker>;

impl<S, R> End<S, R> {
    pub(crate) fn new(
        sender: LinkSender<S>,
        incoming: impl Stream<Item = R> + Send + Sync + 'static,
    ) -> Self
    where
        R: 'static,
    {
        Self::with_events(sender, incoming.map(LinkEvent::Message))
    }

    pub(crate) fn with_events(
        sender: LinkSender<S>,
        incoming: impl Stream<Item = LinkEvent<R>> + Send + Sync + 'static,
    ) -> Self {
        let receiver = LinkReceiver(Box::pin(incoming));
        Self { sender, receiver }
    }

    /// See [`LinkSender::send`].
    pub async fn send(&self, message: S) -> Result<(), LinkDown> {
        self.sender.send(message).await
    }

    /// See [`LinkSender::try_send`].
    pub fn try_send(&self, message: S) -> Result<(), TrySendError<S>> {
        self.sender.try_send(message)
    }

    /// See [`LinkReceiver::recv`].
    pub async fn recv(&mut self) -> Option<R> {
        self.receiver.recv().await
    }

    /// Splits the end for use by different tasks. Dropping a front-end's receiver, or all of its
    /// senders, ends the session.
    pub fn split(self) -> (LinkSender<S>, LinkReceiver<R>) {
        (self.sender, self.receiver)
    }
}

/// A bounded channel whose receiver is a stream.
pub(crate) fn stream_channel<M>(capacity: usize) -> (mpsc::Sender<M>, impl Stream<Item = M>) {
    let (sender, mut receiver) = mpsc::channel(capacity);
    (
        sender,
        futures::stream::poll_fn(move |cx| receiver.poll_recv(cx)),
    )
}
