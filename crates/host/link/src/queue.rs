//! A session's send queue: control messages first, then round robin over connections, with large
//! messages split into fragments.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;

use crate::{MAX_MESSAGE_BYTES, ToFront, ToWorker};

/// Bytes that a connection may send per round, and the fragment size on the network.
pub(crate) const QUANTUM: usize = 16 << 10;
/// Bytes charged per message in addition to its payload.
const OVERHEAD: usize = 128;

/// A message, or a fragment of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame<M> {
    pub(crate) message: M,
    /// Payload bytes that follow in later frames.
    pub(crate) remaining: usize,
}

/// The order in which a session sends its queued messages. Each lane keeps its own order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Like `Control`, but not part of a connection.
    Lookup,
    /// Overtakes the data of all connections.
    Control,
    /// Overtakes the ordinary data of its own connection.
    Priority,
    /// Overtakes nothing.
    Ordinary,
}

/// A message in either direction.
pub trait Message: Clone {
    /// The lane in which the message is queued.
    fn lane(&self) -> Lane;
    /// The peer's message that this message carries, which the link may split into fragments.
    fn payload(&mut self) -> Option<&mut Bytes>;
}

impl Message for ToWorker {
    fn lane(&self) -> Lane {
        match self {
            Self::Lookup { .. } => Lane::Lookup,
            Self::Admit { .. } | Self::Watch { .. } | Self::Credit { .. } => Lane::Control,
            Self::Message { .. } | Self::Oversized { .. } | Self::Closed { .. } => Lane::Ordinary,
        }
    }

    fn payload(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Message { bytes, .. } => Some(bytes),
            _ => None,
        }
    }
}

impl Message for ToFront {
    fn lane(&self) -> Lane {
        match self {
            Self::ReadPolicy { .. } => Lane::Lookup,
            Self::Admitted { .. }
            | Self::Refused { .. }
            | Self::Limited { .. }
            | Self::NotOwner { .. }
            | Self::Credit { .. }
            | Self::Payer { .. }
            | Self::Throttled { .. }
            | Self::Ticket { ticket: None, .. }
            | Self::Wake { .. } => Lane::Control,
            Self::SendPriority { .. } => Lane::Priority,
            Self::Send { .. }
            | Self::Close { .. }
            | Self::Detach { .. }
            | Self::Ticket { .. }
            | Self::FileStored { .. }
            | Self::Park { .. } => Lane::Ordinary,
        }
    }

    fn payload(&mut self) -> Option<&mut Bytes> {
        match self {
            Self::Send { bytes, .. } | Self::SendPriority { bytes, .. } => Some(bytes),
            _ => None,
        }
    }
}

/// An unbounded queue. The caller limits its size using [`bytes`](Self::bytes) and
/// [`len`](Self::len).
pub(crate) struct SendQueue<M> {
    control: VecDeque<(Option<u64>, M)>,
    /// Only connections with queued data have an entry.
    flows: HashMap<u64, Flow<M>>,
    round: VecDeque<u64>,
    /// Bytes that the first connection in `round` has sent in this round.
    spent: usize,
    bytes: usize,
    len: usize,
}

/// Each message is stored with its cost, which is released with its last fragment.
struct Flow<M> {
    priority: VecDeque<(M, usize)>,
    ordinary: VecDeque<(M, usize)>,
    bytes: usize,
}

fn cost(message: &mut impl Message) -> usize {
    OVERHEAD + message.payload().map_or(0, |payload| payload.len())
}

impl<M: Message> SendQueue<M> {
    pub(crate) fn new() -> Self {
        Self {
            control: VecDeque::new(),
            flows: HashMap::new(),
            round: VecDeque::new(),
            spent: 0,
            bytes: 0,
            len: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, id: u64, mut message: M) {
        let cost = cost(&mut message);
        self.bytes += cost;
        self.len += 1;
        match message.lane() {
            Lane::Lookup => self.control.push_back((None, message)),
            Lane::Control => self.control.push_back((Some(id), message)),
            Lane::Priority => self.charge(id, cost).priority.push_back((message, cost)),
            Lane::Ordinary => self.charge(id, cost).ordinary.push_back((message, cost)),
        }
    }

    fn charge(&mut self, id: u64, cost: usize) -> &mut Flow<M> {
        let flow = self.flows.entry(id).or_insert_with(|| {
            self.round.push_back(id);
            Flow {
                priority: VecDeque::new(),
                ordinary: VecDeque::new(),
                bytes: 0,
            }
        });
        flow.bytes += cost;
        flow
    }

    /// The next frame, with at most `max_payload` bytes of payload.
    pub(crate) fn pop(&mut self, max_payload: usize) -> Option<Frame<M>> {
        if let Some((_, message)) = self.control.pop_front() {
            self.bytes -= OVERHEAD;
            self.len -= 1;
            return Some(Frame {
                message,
                remaining: 0,
            });
        }
        let id = *self.round.front()?;
        let flow = self.flows.get_mut(&id)?;
        let lane = if flow.priority.is_empty() {
            &mut flow.ordinary
        } else {
            &mut flow.priority
        };
        let (mut message, charged) = lane.pop_front()?;
        let remaining = (cost(&mut message) - OVERHEAD).saturating_sub(max_payload);
        if remaining > 0 {
            let mut rest = message.clone();
            *rest.payload()? = message.payload()?.split_off(max_payload);
            lane.push_front((rest, charged));
        } else {
            flow.bytes -= charged;
            self.bytes -= charged;
            self.len -= 1;
        }
        self.spent += cost(&mut message);
        if flow.bytes == 0 {
            self.flows.remove(&id);
            self.round.pop_front();
            self.spent = 0;
        } else if self.spent >= QUANTUM {
            self.round.rotate_left(1);
            self.spent = 0;
        }
        Some(Frame { message, remaining })
    }

    /// A connection's queued bytes, excluding control messages.
    pub(crate) fn data_bytes(&self, id: u64) -> usize {
        self.flows.get(&id).map_or(0, |flow| flow.bytes)
    }

    /// Drops all queued messages of a connection.
    pub(crate) fn discard(&mut self, id: u64) {
        let before = self.control.len();
        self.control.retain(|(owner, _)| *owner != Some(id));
        let removed = before - self.control.len();
        self.bytes -= removed * OVERHEAD;
        self.len -= removed;
        if let Some(flow) = self.flows.remove(&id) {
            self.round.retain(|other| *other != id);
            self.bytes -= flow.bytes;
            self.len -= flow.priority.len() + flow.ordinary.len();
        }
    }
}

/// Joins one connection's fragments. Holds no allocation between messages.
#[derive(Default)]
pub(crate) struct Reassembler {
    priority: Vec<u8>,
    ordinary: Vec<u8>,
}

impl Reassembler {
    /// The bytes reserved for incomplete messages. A first fragment reserves its whole message.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.priority.capacity() + self.ordinary.capacity()
    }

    /// Returns the message if `frame` completes it.
    pub(crate) fn push<M: Message>(&mut self, mut frame: Frame<M>) -> Option<M> {
        let buffer = match frame.message.lane() {
            Lane::Priority => &mut self.priority,
            _ => &mut self.ordinary,
        };
        if let Some(payload) = frame.message.payload()
            && (frame.remaining > 0 || !buffer.is_empty())
        {
            buffer.reserve_exact(payload.len() + frame.remaining.min(MAX_MESSAGE_BYTES));
            buffer.extend_from_slice(payload);
            if frame.remaining > 0 {
                return None;
            }
            *payload = std::mem::take(buffer).into();
        }
        Some(frame.message)
    }
}
