//! What goes into an engine and what comes out of it.

use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::version::Refusal;
use minca_sync::item::Item;
use minca_sync::message::Message;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use crate::files::{FileEffect, FileEvent};
use crate::party::Party;
use crate::rows::{Batch, Found, StoredVersion, Wanted};
use crate::vetting::Vetted;

/// Milliseconds on a clock that never goes back. Where it starts is the driver's.
pub type Millis = u64;

/// A connected peer: one socket, numbered by the driver and never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerId(pub u64);

impl PeerId {
    /// Who versions come from that were read back from the bucket. No connection has its
    /// number, and nothing is said to it.
    pub const BUCKET: PeerId = PeerId(u64::MAX);

    /// The source of waiting versions that are read from the store for another attempt.
    pub(crate) const WAITING: PeerId = PeerId(u64::MAX - 1);
}

/// Something asked of the driver, answered by the event that names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct JobId(pub u64);

/// What happened.
#[derive(Debug)]
pub enum Event {
    /// A peer proved itself and was admitted (04 §5.3 step 9). Sockets of one address have
    /// the same number there, which says nothing else of it.
    PeerJoined {
        peer: PeerId,
        did: Did,
        address: u64,
    },
    /// Its socket is gone; everything with it is forgotten (05 §6.1).
    PeerLeft { peer: PeerId },
    /// It said this. `bytes` is the message's length, given back by [`Effect::Handled`].
    Message {
        peer: PeerId,
        message: PeerMessage,
        bytes: usize,
    },
    /// These were read back from the bucket, from where they are taken in like a peer's:
    /// judged, and stored where they may be. [`Effect::Handled`] of [`PeerId::BUCKET`] says when
    /// each is stored, waits or is refused.
    ReadBack { versions: Vec<Value>, bytes: usize },
    /// All that the bucket had of the space is read back
    /// ([`Engine::begin_reading_back`](crate::Engine::begin_reading_back)).
    IsWhole,
    /// The answer to [`Effect::CheckWho`]: the account its note showed, if it showed one.
    WhoChecked { peer: PeerId, shown: Option<Did> },
    /// Its socket took this many bytes of what [`Effect::Send`] gave it.
    Room { peer: PeerId, bytes: usize },
    /// The answer to [`Effect::Verify`], one outcome a version, in their order; and how many
    /// notes were checked for it ([`Vetter::notes_checked`](crate::Vetter::notes_checked)).
    Verified {
        job: JobId,
        outcomes: Vec<Result<Vetted, Refusal>>,
        notes: u64,
    },
    /// The answer to [`Effect::Read`].
    Found {
        job: JobId,
        found: Result<Found, StoreFailure>,
    },
    /// The answer to [`Effect::ReadRuns`]: each collection's, in the order asked.
    Runs {
        job: JobId,
        runs: Result<Vec<Vec<Run>>, StoreFailure>,
    },
    /// The answer to [`Effect::ReadItems`]: each span's, in the order asked.
    Items {
        job: JobId,
        items: Result<Vec<Vec<Item>>, StoreFailure>,
    },
    /// The answer to [`Effect::ReadVersions`].
    Versions {
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
    },
    /// The answer to [`Effect::ReadBytes`].
    Bytes {
        job: JobId,
        bytes: Result<u64, StoreFailure>,
    },
    /// The answer to [`Effect::Commit`].
    Committed {
        job: JobId,
        outcome: Result<(), StoreFailure>,
    },
    /// Something became of a file.
    File(FileEvent),
    /// Others need memory: what this space holds and can have again is given back.
    GiveBack,
    /// There is no memory left for more, or there is again. While there is none, this space
    /// takes in one message of versions at a time and keeps no items beyond their use.
    Short(bool),
    /// So much was done for an address, in all spaces, that nothing more is to be until then.
    HoldUp { address: u64, until: Millis },
    /// Time went by: [`crate::Engine::next_wake`] has come.
    Tick,
}

/// A peer's message, taken out of its envelope (04 §9).
#[derive(Debug)]
pub enum PeerMessage {
    /// A sync message that passed its checks (05 §4).
    Sync(Message),
    /// `who`, with its payload (04 §6.4).
    Who(Value),
    /// A live message: dropped (04 §9.2).
    Live,
    /// A well-formed message that means nothing here.
    Ignored,
    /// Not a well-formed data message: dropped and counted (04 §7.2).
    Malformed,
    /// A message over the size limit. The socket is being closed.
    Oversized,
}

/// Why the store did not do what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFailure {
    /// It can't now; worth trying again.
    Unavailable,
    /// The batch contradicts what is stored; nothing of it was written.
    DoesNotFit,
    /// This host no longer owns the space, or no longer holds it.
    Lost,
}

/// What the driver is to do.
#[derive(Debug)]
pub enum Effect {
    /// Check these (02 §9 steps 1–6) off this thread, in turns with what others sent.
    /// It takes so many `micros`, about. What arrives in an account's carry space
    /// is checked for more ([`Vetter::vet_in_carry_space`](crate::Vetter::vet_in_carry_space)).
    Verify {
        job: JobId,
        party: Party,
        peer: PeerId,
        lane: Lane,
        in_carry_space: bool,
        versions: Vec<Value>,
        micros: u64,
    },
    /// So many microseconds were spent on those who come from an address. Where others are served
    /// too, [`Event::HoldUp`] may follow.
    Worked { address: u64, micros: u64 },
    /// Check the note in a `who` (04 §6.4), off this thread: good now, and for `session`.
    CheckWho {
        peer: PeerId,
        session: Did,
        payload: Value,
    },
    /// Read what is held of what a batch names.
    Read { job: JobId, wanted: Wanted },
    /// Read the runs of these collections, all of one moment.
    ReadRuns {
        job: JobId,
        collections: Vec<String>,
        depth: Depth,
    },
    /// Read the items of a collection that are in these spans.
    ReadItems {
        job: JobId,
        collection: String,
        depth: Depth,
        spans: Vec<Span>,
    },
    /// Read versions for a peer, in the order asked, up to `max_bytes` (at least one that is held); in
    /// turns with what others ask for.
    ReadVersions {
        job: JobId,
        party: Party,
        peer: PeerId,
        ids: Vec<ContentId>,
        max_bytes: usize,
    },
    /// Read how many bytes of versions are stored, as [`VersionRow::stored_bytes`] counts them.
    ///
    /// [`VersionRow::stored_bytes`]: crate::rows::VersionRow::stored_bytes
    ReadBytes { job: JobId },
    /// Write this, whole or not at all.
    Commit { job: JobId, batch: Arc<Batch> },
    /// Do something with a file.
    File(FileEffect),
    /// Send this to a peer: a whole data message.
    Send { peer: PeerId, message: Bytes },
    /// Like [`Effect::Send`], but ahead of any ordinary messages still queued for the socket.
    SendPriority { peer: PeerId, message: Bytes },
    /// The engine is done with so many bytes of what the peer sent.
    Handled { peer: PeerId, bytes: usize },
    /// From now on what the peer said next waits since it, or others at whose expense it is served
    /// too, asked for more than they may; or doesn't wait any more.
    HeldUp { peer: PeerId, is_held_up: bool },
    /// Close the peer's socket with this code (04 §4).
    Close { peer: PeerId, code: u16 },
    /// Count this.
    Count(Count),
    /// Readers of this private space prove this key from now on (04 §6.3).
    ReadKey(Did),
    /// This host lost the space: close every peer and drop the engine.
    Abandon,
}

/// How urgent it is to check some versions. Each lane has a share that no other can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Nothing but access changes and deletes, by what they say of themselves.
    Change,
    /// Pushed as it was written.
    Live,
    /// Everything else.
    Bulk,
}

/// Something to count; never names what it was about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// A version was judged.
    Answer(Answer),
    /// A version was refused for this reason (02 §9).
    Refused(&'static str),
    /// A version waits for this reason.
    Later(&'static str),
    /// A version was stored and counts for nothing, for this reason.
    Withdrawn(&'static str),
    /// From a version's message to its `stored`, in milliseconds.
    Acknowledged(Millis),
    /// Something a peer sent went over a limit of that name.
    Limited(&'static str),
    /// Something became of a file that is fetched.
    File(&'static str),
    /// A commit failed and what it held is judged again.
    CommitFailed,
    /// A version could not be stored though it was judged well, and was dropped.
    Unplaceable,
}

/// The four answers of 02 §9.5, and what is taken in without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Stands,
    Withdrawn,
    /// A stub stored as its record's history, which only its body can settle.
    Unsettled,
    Later,
    Refused,
    Held,
}
