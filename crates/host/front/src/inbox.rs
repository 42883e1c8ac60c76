//! A connection task's inbox: the worker's messages and close commands.
//!
//! Senders never block. Link credits bound the queue, and a worker that exceeds them loses the
//! connection.

use bytes::Bytes;
use link::{MAX_MESSAGE_BYTES, OUTBOUND_WINDOW, Signal};
use minca_sync::message::is_file_message;
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Tells a connection's task to end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CloseCommand {
    /// Close with this code after writing queued output.
    AfterOutput(u16),
    /// Close with this code, discarding queued output.
    Immediate(u16),
    /// Drop the socket without a close frame.
    Drop,
}

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    is_open: bool,
    command: Option<CloseCommand>,
    /// Inbound credit returned by the worker, in bytes.
    credit: usize,
    /// The connection's other signals, in order.
    signals: Vec<Signal>,
    /// Whether the worker is rate limiting the peer.
    is_throttled: bool,
    /// The payer that the worker named last.
    payer: Option<u64>,
    /// Whether the socket has yet to be counted against `payer`.
    is_payer_new: bool,
    outgoing: VecDeque<Bytes>,
    /// Number of priority messages, which are at the front of `outgoing`.
    priority_count: usize,
    /// Bytes in `outgoing`, plus the message being written.
    unsent_bytes: usize,
    /// Bytes that the link has reserved for messages that are still arriving from the worker.
    arriving_bytes: usize,
}

impl Inner {
    fn push(&mut self, message: Bytes, has_priority: bool) {
        self.unsent_bytes += message.len();
        if has_priority {
            self.outgoing.insert(self.priority_count, message);
            self.priority_count += 1;
        } else {
            self.outgoing.push_back(message);
        }
    }
}

/// Maximum capacity retained by an empty queue.
const MAX_IDLE_CAPACITY: usize = 8;

/// A smaller reservation of the link does not wake the socket's task. Its message has few
/// fragments, and wakes the task once it is complete.
const MIN_WAKING_RESERVATION: usize = 64 << 10;

impl Inbox {
    /// Waits for a change since the previous call returned.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Releases the worker's messages, which must not overtake the welcome.
    pub(crate) fn open(&self) {
        self.inner.lock().is_open = true;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.inner.lock().is_open
    }

    /// The first command wins, except that [`CloseCommand::Drop`] overrides any earlier one.
    pub(crate) fn close(&self, command: CloseCommand) {
        let mut inner = self.inner.lock();
        if inner.command.is_none() || command == CloseCommand::Drop {
            inner.command = Some(command);
        }
        drop(inner);
        self.changed.notify_one();
    }

    pub(crate) fn close_command(&self) -> Option<CloseCommand> {
        self.inner.lock().command
    }

    /// Waits for [`CloseCommand::Drop`].
    pub(crate) async fn dropped(&self) {
        while self.close_command() != Some(CloseCommand::Drop) {
            self.changed().await;
        }
    }

    /// Queues a signal for the socket's relay.
    pub(crate) fn signal(&self, signal: Signal) {
        let mut inner = self.inner.lock();
        match signal {
            Signal::Credit(bytes) => inner.credit = inner.credit.saturating_add(bytes),
            signal => inner.signals.push(signal),
        }
        drop(inner);
        self.changed.notify_one();
    }

    pub(crate) fn set_throttled(&self, is_throttled: bool) {
        self.inner.lock().is_throttled = is_throttled;
        self.changed.notify_one();
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.inner.lock().is_throttled
    }

    pub(crate) fn set_payer(&self, payer: u64) {
        let mut inner = self.inner.lock();
        inner.payer = Some(payer);
        inner.is_payer_new = true;
        drop(inner);
        self.changed.notify_one();
    }

    pub(crate) fn payer(&self) -> Option<u64> {
        self.inner.lock().payer
    }

    /// The payer, if the worker has named one since the previous call.
    pub(crate) fn take_payer(&self) -> Option<u64> {
        let mut inner = self.inner.lock();
        let is_new = std::mem::take(&mut inner.is_payer_new);
        inner.payer.filter(|_| is_new)
    }

    /// Takes all signals at once, so that credit is never seen without the withdrawal before it.
    pub(crate) fn take_signals(&self) -> impl Iterator<Item = Signal> + use<> {
        let mut inner = self.inner.lock();
        let credit = Some(std::mem::take(&mut inner.credit)).filter(|bytes| *bytes > 0);
        let signals = std::mem::take(&mut inner.signals);
        credit.map(Signal::Credit).into_iter().chain(signals)
    }

    /// Queues a worker's message for the peer. `false` if the worker exceeded its window.
    pub(crate) fn send(&self, message: Bytes, has_priority: bool) -> bool {
        let mut inner = self.inner.lock();
        if inner.command.is_some() {
            // The socket is closing, so discard the message.
            return true;
        }
        if has_priority && !is_file_message(&message) {
            let now = Instant::now().into_std();
            inner.signals.push(Signal::FileDone(message.clone(), now));
        }
        inner.push(message, has_priority);
        let is_within_window = inner.unsent_bytes <= OUTBOUND_WINDOW + MAX_MESSAGE_BYTES;
        drop(inner);
        self.changed.notify_one();
        is_within_window
    }

    /// Queues the front-end's own answer with priority, even if the socket is closing. Only the
    /// socket's task may call this, because it wakes nobody.
    pub(crate) fn answer(&self, message: Bytes) {
        self.inner.lock().push(message, true);
    }

    pub(crate) fn next_outgoing(&self) -> Option<Bytes> {
        let mut inner = self.inner.lock();
        if !inner.is_open {
            return None;
        }
        let message = inner.outgoing.pop_front();
        inner.priority_count = inner.priority_count.saturating_sub(1);
        if inner.outgoing.is_empty() && inner.outgoing.capacity() > MAX_IDLE_CAPACITY {
            inner.outgoing = VecDeque::new();
        }
        message
    }

    /// Records that a dequeued message was written.
    pub(crate) fn record_written(&self, bytes: usize) {
        let mut inner = self.inner.lock();
        inner.unsent_bytes = inner.unsent_bytes.saturating_sub(bytes);
    }

    /// Discards queued messages, except one already being written.
    pub(crate) fn discard_outgoing(&self) {
        let mut inner = self.inner.lock();
        let discarded: usize = inner.outgoing.iter().map(Bytes::len).sum();
        inner.outgoing = VecDeque::new();
        inner.priority_count = 0;
        inner.unsent_bytes = inner.unsent_bytes.saturating_sub(discarded);
    }

    /// Records the bytes that the link has reserved for this socket's incomplete messages.
    pub(crate) fn set_arriving_bytes(&self, bytes: usize) {
        self.inner.lock().arriving_bytes = bytes;
        if bytes >= MIN_WAKING_RESERVATION {
            self.changed.notify_one();
        }
    }

    /// The memory of the socket's output in bytes, including what is still arriving.
    pub(crate) fn output_bytes(&self) -> usize {
        let inner = self.inner.lock();
        inner.unsent_bytes + inner.arriving_bytes
    }

    /// Bytes not yet written.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.inner.lock().unsent_bytes
    }
}
