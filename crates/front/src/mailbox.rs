//! What others have for a connection's task: the worker's messages, orders to close.
//!
//! Whoever puts something in never waits. What may lie here is bounded by the credits:
//! a worker that sends beyond them loses the connection.

use bytes::Bytes;
use link::{MAX_MESSAGE_BYTES, OUTBOUND_WINDOW};
use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// An order to end the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Close with this code, once what waits has gone out.
    CloseAfter(u16),
    /// Close with this code at once.
    CloseNow(u16),
    /// End it without a close.
    Drop,
}

#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    is_open: bool,
    is_detached: bool,
    order: Option<Order>,
    /// Bytes of the peer's messages the worker is done with.
    returned: usize,
    /// Whether the others wait for the peer's own allowance.
    is_held_up: bool,
    outgoing: VecDeque<Bytes>,
    /// Number of priority messages, which are at the front of `outgoing`.
    priority: usize,
    /// Bytes of `outgoing`, and of what was taken from it and not written yet.
    waiting: usize,
}

/// An emptied queue keeps room for so many messages.
const KEPT_SLOTS: usize = 8;

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Nothing is left half done in here, whatever panicked.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until something was put in since the last time this ended.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Releases the worker's messages, which must not overtake the welcome.
    pub(crate) fn open(&self) {
        self.lock().is_open = true;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.lock().is_open
    }

    /// Stops forwarding to the worker, and starts the grace period for its remaining output.
    pub(crate) fn detach(&self) {
        self.lock().is_detached = true;
        self.changed.notify_one();
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.lock().is_detached
    }

    /// The first order stands, but for a later [`Order::Drop`]: a close may take long.
    pub(crate) fn order(&self, order: Order) {
        let mut inner = self.lock();
        if inner.order.is_none() || order == Order::Drop {
            inner.order = Some(order);
        }
        drop(inner);
        self.changed.notify_one();
    }

    pub(crate) fn ordered(&self) -> Option<Order> {
        self.lock().order
    }

    /// Waits for [`Order::Drop`].
    pub(crate) async fn dropped(&self) {
        while self.ordered() != Some(Order::Drop) {
            self.changed().await;
        }
    }

    pub(crate) fn give_back(&self, bytes: usize) {
        let mut inner = self.lock();
        inner.returned = inner.returned.saturating_add(bytes);
        drop(inner);
        self.changed.notify_one();
    }

    /// Whether what the worker has of the peer's messages waits for the peer's own allowance.
    pub(crate) fn hold_up(&self, is_held_up: bool) {
        self.lock().is_held_up = is_held_up;
        self.changed.notify_one();
    }

    pub(crate) fn is_held_up(&self) -> bool {
        self.lock().is_held_up
    }

    pub(crate) fn take_returned(&self) -> usize {
        std::mem::take(&mut self.lock().returned)
    }

    /// Queues a message for the peer. `false` if that is more than the worker's window
    /// lets it send.
    pub(crate) fn send(&self, message: Bytes, has_priority: bool) -> bool {
        let mut inner = self.lock();
        if inner.order.is_some() {
            // It closes; nobody waits for this any more.
            return true;
        }
        inner.waiting += message.len();
        let within = inner.waiting <= OUTBOUND_WINDOW + MAX_MESSAGE_BYTES;
        if has_priority {
            let at = inner.priority;
            inner.outgoing.insert(at, message);
            inner.priority += 1;
        } else {
            inner.outgoing.push_back(message);
        }
        drop(inner);
        self.changed.notify_one();
        within
    }

    pub(crate) fn next_outgoing(&self) -> Option<Bytes> {
        let mut inner = self.lock();
        if !inner.is_open {
            return None;
        }
        let message = inner.outgoing.pop_front();
        inner.priority = inner.priority.saturating_sub(1);
        if inner.outgoing.is_empty() && inner.outgoing.capacity() > KEPT_SLOTS {
            inner.outgoing = VecDeque::new();
        }
        message
    }

    /// A message taken from the queue was written.
    pub(crate) fn written(&self, bytes: usize) {
        let mut inner = self.lock();
        inner.waiting = inner.waiting.saturating_sub(bytes);
    }

    /// Drops what waits, but for a message already taken.
    pub(crate) fn forget_outgoing(&self) {
        let mut inner = self.lock();
        let forgotten: usize = inner.outgoing.iter().map(Bytes::len).sum();
        inner.outgoing = VecDeque::new();
        inner.priority = 0;
        inner.waiting = inner.waiting.saturating_sub(forgotten);
    }

    /// Bytes that wait to be written.
    pub(crate) fn waiting(&self) -> usize {
        self.lock().waiting
    }
}
