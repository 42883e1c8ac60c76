//! Charges a space's outgoing messages to its payers. Once the payers' allowance is used up, each
//! connection's messages are held, in order, until the minimum rate allows them to be sent.
//!
//! Only small messages have to wait here. Messages with versions or file data have already waited
//! for the minimum rate when that data was read. The engine stops answering most requests of a peer
//! whose held messages pile up. The held messages count as the space's memory.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use link::{ConnectionId, ToFront};

use crate::accounts::{Membership, PeerMeter, SpaceAccount, Urgency};

/// How one connection is charged, and its outgoing messages that wait for the minimum rate.
struct Output {
    meter: Arc<PeerMeter>,
    /// The share of sockets that the front-end counts the connection against, in a public space.
    share: Membership,
    /// Whether the connection was last reported to the engine as slowed.
    is_slowed: bool,
    /// The messages that wait for the minimum rate, each with its size in bytes. While this queue
    /// is not empty, `Egress::payments` contains a future that waits until the rate allows more
    /// bytes for this connection.
    held: VecDeque<(ToFront, u64)>,
}

/// Meters the outgoing messages of one space, and holds those that must wait for the minimum rate.
pub(super) struct Egress {
    account: Arc<SpaceAccount>,
    outputs: HashMap<ConnectionId, Output>,
    payments: FuturesUnordered<BoxFuture<'static, ConnectionId>>,
    /// The memory of all held messages, in bytes.
    held_memory: usize,
}

impl Egress {
    pub(super) fn new(account: Arc<SpaceAccount>) -> Egress {
        Egress {
            account,
            outputs: HashMap::new(),
            payments: FuturesUnordered::new(),
            held_memory: 0,
        }
    }

    /// The approximate memory of the messages that wait for the minimum rate, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.held_memory
    }

    pub(super) fn add(&mut self, connection: ConnectionId) {
        let output = Output {
            meter: Arc::new(PeerMeter::new(Arc::clone(&self.account))),
            share: Membership::NonMember,
            is_slowed: false,
            held: VecDeque::new(),
        };
        self.outputs.insert(connection, output);
    }

    /// Records a connection's share of sockets, and returns whether it has changed.
    pub(super) fn set_share(&mut self, connection: ConnectionId, share: Membership) -> bool {
        let output = self.outputs.get_mut(&connection);
        output.is_some_and(|output| std::mem::replace(&mut output.share, share) != share)
    }

    /// Records whether a connection is slowed, and returns whether that has changed.
    pub(super) fn set_slowed(&mut self, connection: ConnectionId, is_slowed: bool) -> bool {
        let output = self.outputs.get_mut(&connection);
        output
            .is_some_and(|output| std::mem::replace(&mut output.is_slowed, is_slowed) != is_slowed)
    }

    /// Drops a closed connection's held messages, and ends its waits for the minimum rate.
    pub(super) fn remove(&mut self, connection: ConnectionId) {
        if let Some(output) = self.outputs.remove(&connection) {
            output.meter.close();
            let held = output.held.iter().map(|(_, bytes)| memory_of(*bytes));
            self.held_memory -= held.sum::<usize>();
        }
    }

    /// Returns the connection's meter, or `None` if the connection has closed.
    pub(super) fn meter(&self, connection: ConnectionId) -> Option<&Arc<PeerMeter>> {
        Some(&self.outputs.get(&connection)?.meter)
    }

    /// Charges a message of `bytes` bytes, and returns the message if it may be sent now. Otherwise
    /// the message is held until [`Egress::released`] returns it, or dropped if the connection has
    /// closed.
    pub(super) fn pass(
        &mut self,
        connection: ConnectionId,
        message: ToFront,
        bytes: u64,
    ) -> Option<ToFront> {
        let output = self.outputs.get_mut(&connection)?;
        if output.held.is_empty() && output.meter.try_send(bytes) {
            return Some(message);
        }
        output.held.push_back((message, bytes));
        self.held_memory += memory_of(bytes);
        if output.held.len() == 1 {
            self.payments.push(output.pay(connection));
        }
        None
    }

    /// Returns a message that costs nothing, unless it must wait behind the connection's held
    /// messages.
    pub(super) fn follow(&mut self, connection: ConnectionId, message: ToFront) -> Option<ToFront> {
        let output = self.outputs.get_mut(&connection)?;
        if output.held.is_empty() {
            return Some(message);
        }
        output.held.push_back((message, 0));
        self.held_memory += memory_of(0);
        None
    }

    /// Waits until held messages may be sent, and returns them. Cancel-safe.
    pub(super) async fn released(&mut self) -> Vec<ToFront> {
        let Some(connection) = self.payments.next().await else {
            return std::future::pending().await;
        };
        let Some(output) = self.outputs.get_mut(&connection) else {
            return Vec::new();
        };
        let Output { meter, held, .. } = output;
        let mut released = Vec::new();
        while let Some((message, bytes)) = held.pop_front_if(|(_, bytes)| meter.try_send(*bytes)) {
            self.held_memory -= memory_of(bytes);
            released.push(message);
        }

        if !held.is_empty() {
            self.payments.push(output.pay(connection));
        }
        released
    }
}

/// The memory of a held message of `bytes` bytes.
fn memory_of(bytes: u64) -> usize {
    bytes as usize + size_of::<(ToFront, u64)>()
}

impl Output {
    /// Returns a future that waits until the minimum rate has admitted the held messages, and
    /// resolves to `connection`.
    fn pay(&self, connection: ConnectionId) -> BoxFuture<'static, ConnectionId> {
        let meter = Arc::clone(&self.meter);
        let bytes: u64 = self.held.iter().map(|(_, bytes)| bytes).sum();
        Box::pin(async move {
            meter
                .pay(bytes.saturating_sub(meter.credit()), Urgency::Urgent)
                .await;
            connection
        })
    }
}
