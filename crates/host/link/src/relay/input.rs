//! A device's messages on their way to a worker: those not yet sent, and those not yet credited.

use std::collections::VecDeque;

use bytes::Bytes;
use minca_sync::envelope::{Envelope, Kind};
use minca_sync::frame::Frame;
use minca_sync::message::{Hello, Message, RequestId, WantFile, stated_version};

use crate::parking::{Parking, interests_digest};
use crate::{INBOUND_WINDOW, Window};

/// The most sent messages that are kept for resending. The window bounds their bytes, and this
/// bounds their overhead.
const MAX_KEPT_MESSAGES: usize = INBOUND_WINDOW / MESSAGE_OVERHEAD;

/// The credited bytes above which the oldest sent messages are dropped. A writer that always has a
/// message in flight would otherwise keep messages that were handled long ago.
const MAX_CREDITED_BYTES: usize = 64 << 10;

/// The size of the largest message that a front-end parses.
const MAX_PARSED_BYTES: usize = 64 << 10;

/// The size above which a message is no `want-file` of an honest client.
const MAX_WANT_FILE_BYTES: usize = 512;

/// The memory that a queued message uses in addition to its bytes.
const MESSAGE_OVERHEAD: usize = 128;

/// What a message means to a front-end that has no worker to pass it to.
pub(super) enum Meaning {
    Hello(Hello),
    /// Versions that the host did not request. Receiving them twice is harmless.
    Write,
    /// An answer to the host's `want`, or a message that is too large to parse here.
    PossibleWrite,
    Who,
    WantFile(WantFile),
    /// An acknowledgement or a live message, which a host drops.
    Ignored,
    /// Any other message.
    Other,
}

impl Meaning {
    pub(super) fn of(message: &[u8]) -> Meaning {
        if message.len() > MAX_PARSED_BYTES {
            return Meaning::PossibleWrite;
        }
        let Some(envelope) = parse_envelope(message) else {
            return Meaning::Other;
        };
        match envelope.kind {
            Kind::Sync => match Message::from_json(envelope.payload) {
                Ok(Message::Hello(hello)) => Meaning::Hello(hello),
                Ok(Message::PushUpdate(_)) => Meaning::Write,
                Ok(Message::Versions(versions)) if versions.id.is_none() => Meaning::Write,
                Ok(Message::Versions(_)) => Meaning::PossibleWrite,
                Ok(Message::WantFile(want)) => Meaning::WantFile(want),
                Ok(Message::Stored(_)) => Meaning::Ignored,
                _ => Meaning::Other,
            },
            Kind::Live => Meaning::Ignored,
            Kind::Who => Meaning::Who,
            Kind::Other(_) => Meaning::Other,
        }
    }

    /// Whether the message may contain versions.
    pub(super) fn may_write(&self) -> bool {
        matches!(self, Meaning::Write | Meaning::PossibleWrite)
    }
}

fn parse_envelope(message: &[u8]) -> Option<Envelope> {
    if message.len() > MAX_PARSED_BYTES {
        return None;
    }
    Envelope::parse(Frame::Binary(message)).ok()?
}

/// Parses a small data message. `None` if it is not a valid sync message.
pub(super) fn parse_sync(message: &[u8]) -> Option<Message> {
    let envelope = parse_envelope(message).filter(|envelope| envelope.kind == Kind::Sync)?;
    Message::from_json(envelope.payload).ok()
}

/// The `v` of a sync message. `None` for any other message.
pub(super) fn sync_version(message: &[u8]) -> Option<u64> {
    stated_version(message).or_else(|| {
        let envelope = parse_envelope(message).filter(|envelope| envelope.kind == Kind::Sync)?;
        envelope.payload.as_object()?.get("v")?.as_u64()
    })
}

/// Parses a `want-file`, without the cost of parsing any other message.
pub(super) fn parse_want_file(message: &[u8]) -> Option<WantFile> {
    if message.len() > MAX_WANT_FILE_BYTES {
        return None;
    }
    memchr::memmem::find(message, br#""want-file""#)?;
    match parse_sync(message)? {
        Message::WantFile(want) => Some(want),
        _ => None,
    }
}

/// Whether `hello` tells the host nothing new: the device's interests are the same, and it is
/// level on every collection that both sides hold (05 §6.2).
pub(super) fn is_unchanged(hello: &Hello, parking: &Parking) -> bool {
    let Some(Message::Hello(own)) = parse_sync(&parking.reply) else {
        return false;
    };
    let both_hold = |name: &str| hello.holds.includes(name) && own.holds.includes(name);
    let theirs = hello.sums.iter().filter(|(name, _)| both_hold(name));
    let ours = own.sums.iter().filter(|(name, _)| both_hold(name));
    theirs.eq(ours)
        && interests_digest(&hello.holds, hello.depth, hello.checks_files) == parking.interests
}

/// Why a message is queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The socket was attached when the message arrived, so the message was not parsed.
    Unparsed,
    /// A hello. `is_unchanged` if the front-end may answer it while the socket is parked.
    Hello { is_unchanged: bool, is_reply: bool },
    /// A `want-file` with this id.
    WantFile(RequestId),
    /// A message that only a worker can handle, and that may contain a write.
    Worker,
}

/// The messages that no worker has been sent yet, in order.
///
/// The queue can hold thousands of messages, so the queries that follow each one do not scan it.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    messages: VecDeque<(Bytes, Purpose)>,
    bytes: usize,
    hellos: usize,
    /// The number of messages with [`Purpose::Worker`].
    for_worker: usize,
}

impl Unsent {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The memory that the messages use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn purposes(&self) -> impl Iterator<Item = Purpose> {
        self.messages.iter().map(|(_, purpose)| *purpose)
    }

    pub(super) fn may_have_writes(&self) -> bool {
        self.for_worker > 0
    }

    pub(super) fn has_only_hellos(&self) -> bool {
        self.hellos == self.messages.len()
    }

    pub(super) fn first(&self) -> Option<&Bytes> {
        self.messages.front().map(|(message, _)| message)
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Bytes> {
        self.messages.iter().map(|(message, _)| message)
    }

    pub(super) fn push(&mut self, message: Bytes, purpose: Purpose) {
        self.bytes += message.len() + MESSAGE_OVERHEAD;
        self.messages.push_back((message, purpose));
        match purpose {
            Purpose::Hello { .. } => self.hellos += 1,
            Purpose::Worker => self.for_worker += 1,
            Purpose::Unparsed | Purpose::WantFile(_) => {}
        }
    }

    /// Removes the first message whose purpose satisfies `matches`.
    pub(super) fn take(&mut self, matches: impl Fn(Purpose) -> bool) -> Option<(Bytes, Purpose)> {
        let index = self.purposes().position(matches)?;
        let (message, purpose) = self.messages.remove(index)?;
        self.bytes -= message.len() + MESSAGE_OVERHEAD;
        match purpose {
            Purpose::Hello { .. } => self.hellos -= 1,
            Purpose::Worker => self.for_worker -= 1,
            Purpose::Unparsed | Purpose::WantFile(_) => {}
        }
        if self.messages.is_empty() && self.messages.capacity() > 4 {
            *self = Unsent::default();
        }
        Some((message, purpose))
    }

    pub(super) fn into_messages(self) -> impl Iterator<Item = Bytes> {
        self.messages.into_iter().map(|(message, _)| message)
    }
}

/// The messages that the worker may not have handled.
///
/// Credit is a byte count that returns out of order, so it does not identify a message. Every
/// message is therefore in doubt until nothing is outstanding. But credit never overtakes a write,
/// so the oldest message is not an unhandled write once the kept messages have credit for its
/// length.
#[derive(Debug)]
pub(super) struct Uncredited {
    window: Window,
    /// The latest of the messages since nothing was last outstanding.
    messages: VecDeque<Bytes>,
    /// The total length of `messages`.
    kept_bytes: usize,
    /// Whether `messages` has every message since nothing was last outstanding.
    is_complete: bool,
}

impl Default for Uncredited {
    fn default() -> Self {
        Uncredited {
            window: Window::new(INBOUND_WINDOW),
            messages: VecDeque::new(),
            kept_bytes: 0,
            is_complete: true,
        }
    }
}

impl Uncredited {
    pub(super) fn is_empty(&self) -> bool {
        self.window.outstanding() == 0
    }

    /// The memory that the messages use here or in the worker, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let kept = self.kept_bytes + self.messages.len() * MESSAGE_OVERHEAD;
        self.window.outstanding().max(kept)
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = &Bytes> {
        self.messages.iter()
    }

    pub(super) fn has_room_for(&self, message: &[u8]) -> bool {
        self.messages.len() < MAX_KEPT_MESSAGES && self.window.may_send(message.len())
    }

    pub(super) fn push(&mut self, message: &Bytes) {
        if message.is_empty() {
            // An empty message is never credited, and has no effect.
            return;
        }
        self.window.record_sent(message.len());
        self.kept_bytes += message.len();
        self.messages.push_back(message.clone());
    }

    pub(super) fn add_credit(&mut self, bytes: usize) {
        self.window.add_credit(bytes);
        if self.is_empty() {
            self.messages.clear();
            self.messages.shrink_to(4);
            self.kept_bytes = 0;
            self.is_complete = true;
            return;
        }
        while let Some(oldest) = self.messages.front()
            && let credited = self.kept_bytes.saturating_sub(self.window.outstanding())
            && credited > MAX_CREDITED_BYTES
            && credited >= oldest.len()
        {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.messages.pop_front() {
            self.kept_bytes -= oldest.len();
            self.is_complete = false;
        }
    }

    /// Whether an open socket may send the messages to the next worker. It may not if some were not
    /// kept, or if it is unsafe to send one twice: a second reply to a request could end the
    /// device's session early, and the note in a `who` may have expired.
    pub(super) fn is_repeatable(&self) -> bool {
        let is_repeatable = |message: &Bytes| match Meaning::of(message) {
            Meaning::Hello(_) | Meaning::Write | Meaning::Ignored => true,
            Meaning::PossibleWrite | Meaning::Who | Meaning::WantFile(_) | Meaning::Other => false,
        };
        self.is_complete && self.messages.iter().all(is_repeatable)
    }

    pub(super) fn into_messages(self) -> impl Iterator<Item = Bytes> {
        self.messages.into_iter()
    }
}
