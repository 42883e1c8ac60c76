//! The engine's interface to its driver: events in, effects out.

mod files;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;
use minca_record::json::Value;
use minca_record::note::Note;
use minca_record::version::VersionError;
use minca_sync::item::Item;
use minca_sync::message::Message;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

pub use files::{FileEffect, FileEvent, FileFrame, FileRead, UploadOutcome};

use crate::ticket::{Interests, Ticket};
use crate::validator::ValidatedVersion;
use rows::{Batch, RowQuery, RowSet, StoredVersion};

pub use limits::Millis;

/// Identifies one connection. The driver assigns the ids and never reuses one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PeerId(pub u64);

impl PeerId {
    /// The source of versions restored from the bucket. It is not a connection and is never sent
    /// anything.
    pub const BUCKET: PeerId = PeerId(u64::MAX);

    /// The source of waiting versions that are read from the store for another attempt.
    pub(crate) const WAITING: PeerId = PeerId(u64::MAX - 1);
}

/// The owner of a CPU budget and of a share in fair queues.
///
/// Extra devices give an account no extra share. Anonymous peers behind one address split that
/// address's share, and members' devices use none of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Principal {
    /// All devices of a member.
    Account(Did),
    /// All other peers from one address, by its id in
    /// [`Event::PeerJoined`].
    Address(u64),
}

impl Principal {
    /// The host's own work.
    pub const HOST: Principal = Principal::Address(0);

    pub(crate) fn cpu_account(self) -> CpuAccount {
        match self {
            Principal::Account(_) => CpuAccount::Payer,
            Principal::Address(address) => CpuAccount::Address(address),
        }
    }
}

/// Whom the driver charges for CPU time across spaces. Strangers cannot use up the members' share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CpuAccount {
    /// The space's payer, for the work of its members.
    Payer,
    /// A client address, for the work of all other peers.
    Address(u64),
}

/// Which versions of a message fit, with their files, under the ceiling of one of the space's
/// payers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StorageGrant {
    /// All of them.
    #[default]
    All,
    /// Only some. The versions of a record fit together or not at all, because a stub on its own
    /// would supersede the stored body.
    Only {
        /// The keys of the records that fit.
        records: BTreeSet<String>,
        /// Whether the [small changes](ValidatedVersion::is_small_change) of other records fit.
        changes: bool,
    },
}

impl StorageGrant {
    /// Only small changes fit.
    pub const CHANGES: StorageGrant = StorageGrant::Only {
        records: BTreeSet::new(),
        changes: true,
    };
    /// No version fits.
    pub const NOTHING: StorageGrant = StorageGrant::Only {
        records: BTreeSet::new(),
        changes: false,
    };
}

/// Correlates an effect with the event that reports its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct JobId(pub u64);

/// An input to [`Engine::handle`](crate::Engine::handle).
#[derive(Debug)]
pub enum Event {
    /// A peer was authenticated and admitted (04 §5.3 step 9). `address` is an opaque id shared by
    /// all connections from one client address.
    PeerJoined {
        peer: PeerId,
        did: Did,
        /// The read key that the peer proved; `None` in a public space.
        read_key: Option<Did>,
        address: u64,
        /// The ticket from the previous engine of the peer's socket; `None` after a handshake.
        ticket: Option<Box<Ticket>>,
    },
    /// A peer was refused because the space is full. This postpones parking, which would free a
    /// slot for that peer's next dial.
    PeerRefused,
    /// A peer disconnected. Its state is dropped (05 §6.1).
    PeerLeft { peer: PeerId },
    /// A peer sent a message of `bytes` bytes, which [`Effect::Handled`] returns as credit.
    Message {
        peer: PeerId,
        message: PeerMessage,
        bytes: usize,
    },
    /// The driver has started to restore the space from the bucket. This event precedes the first
    /// peer.
    ///
    /// Pushed writes are still stored. For up to a minute, peers are asked only for access changes
    /// and missing dependencies. Peers are asked for files after [`Event::RestoreComplete`].
    RestoreStarted,
    /// Versions restored from the bucket, to be ingested like a peer's. [`Effect::Handled`] for
    /// [`PeerId::BUCKET`] follows once each is stored, waiting or refused.
    Restore { versions: Vec<Value>, bytes: usize },
    /// The restore has supplied all versions, and continues with the files.
    VersionsRestored,
    /// Ends the restore that [`Event::RestoreStarted`] announced.
    RestoreComplete,
    /// The result of [`Effect::CheckWho`]: the note, if it is valid.
    WhoChecked {
        peer: PeerId,
        note: Option<Box<Note>>,
    },
    /// The peer's socket accepted `bytes` bytes of the messages sent to it.
    Credit { peer: PeerId, bytes: usize },
    /// The driver started or stopped limiting the rate at which it sends to a peer. It may delay a
    /// slowed peer's reads for minutes, so that peer gets no pushes, and its `want`s do not hold
    /// back its writes.
    Slowed { peer: PeerId, is_slowed: bool },
    /// The result of [`Effect::Verify`]: one outcome per version, in order, and the value of
    /// [`Validator::take_notes_checked`](crate::Validator::take_notes_checked).
    Verified {
        job: JobId,
        outcomes: Vec<Result<ValidatedVersion, VersionError>>,
        notes_checked: u64,
        /// The others are discarded without confirmation.
        room: StorageGrant,
        /// The current value of [`SpaceOptions::ceiling`](crate::SpaceOptions::ceiling).
        ceiling: Option<u64>,
    },
    /// The store may have new pending files or embargoed versions.
    RescanFiles,
    /// There is more room than when something last did not fit.
    RoomFreed,
    /// The result of [`Effect::ReadRows`].
    RowsRead {
        job: JobId,
        rows: Result<RowSet, StoreFailure>,
    },
    /// The result of [`Effect::ReadRuns`]: one list per collection, in request order.
    RunsRead {
        job: JobId,
        runs: Result<Vec<Vec<Run>>, StoreFailure>,
    },
    /// The result of [`Effect::ReadItems`]: one list per span, in request order.
    ItemsRead {
        job: JobId,
        items: Result<Vec<Vec<Item>>, StoreFailure>,
    },
    /// The result of [`Effect::ReadVersions`].
    VersionsRead {
        job: JobId,
        versions: Result<Vec<StoredVersion>, StoreFailure>,
    },
    /// The result of [`Effect::Commit`].
    Committed {
        job: JobId,
        outcome: Result<(), StoreFailure>,
    },
    /// The result of a [`FileEffect`].
    File(FileEvent),
    /// Asks the engine to free its reclaimable memory.
    ReleaseMemory,
    /// Memory pressure started or ended. Under pressure, the engine ingests one message at a time
    /// and caches no idle items.
    MemoryPressure(bool),
    /// An account is over its share of the CPU across all spaces, and must wait until `until`.
    Throttle { account: CpuAccount, until: Millis },
    /// The time returned by [`Engine::next_wake`](crate::Engine::next_wake) has been reached.
    Tick,
}

/// A peer's message without its envelope (04 §9).
#[derive(Debug)]
pub enum PeerMessage {
    /// A sync message that passed its checks (05 §4).
    Sync(Message),
    /// `who`, with its payload (04 §6.4).
    Who(Value),
    /// A live message, which a host drops (04 §9.2).
    Live,
    /// A well-formed message that is irrelevant to a host.
    Ignored,
    /// A sync message whose `v` is this number instead of ours. It gets no answer (05 §4).
    UnknownVersion(u64),
    /// A malformed message, which is dropped and counted (04 §7.2).
    Malformed,
    /// A message over the size limit. The socket is being closed.
    Oversized,
}

/// Why a store operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFailure {
    /// A transient failure; retry later. A commit may have succeeded nevertheless.
    Unavailable,
    /// The batch contradicts the stored rows. Nothing was written.
    Conflict,
    /// The disk has room only for a batch that [only deletes](rows::Batch::only_deletes). Nothing
    /// was written.
    Full,
    /// This process no longer owns the space, or the space is no longer hosted.
    NotOwner,
}

/// An action for the driver to perform.
#[derive(Debug)]
pub enum Effect {
    /// Validate versions (02 §9 steps 1–6) on another thread, fairly queued. `micros` is the
    /// estimated cost. If `in_carry_space`, use
    /// [`Validator::validate_in_carry_space`](crate::Validator::validate_in_carry_space). If
    /// `is_new`, reserve storage for them.
    Verify {
        job: JobId,
        principal: Principal,
        peer: PeerId,
        lane: Lane,
        in_carry_space: bool,
        is_new: bool,
        /// The sender's [`Interests::checks_files`]. If it is set, the versions need no room for
        /// their files.
        checks_files: bool,
        versions: Vec<Value>,
        micros: u64,
    },
    /// Reports estimated CPU time spent on an account. The driver may respond with
    /// [`Event::Throttle`].
    CpuUsed { account: CpuAccount, micros: u64 },
    /// Check on another thread that the note in a `who` is currently valid for `session` (04 §6.4).
    CheckWho {
        peer: PeerId,
        session: Did,
        payload: Value,
    },
    /// Read version and record rows.
    ReadRows { job: JobId, query: RowQuery },
    /// Read the runs of these collections from one snapshot.
    ReadRuns {
        job: JobId,
        collections: Vec<String>,
        depth: Depth,
    },
    /// Read the items within these spans of each collection.
    ReadItems {
        job: JobId,
        spans: Vec<(String, Vec<Span>)>,
        depth: Depth,
    },
    /// Read versions for a peer in request order, fairly queued. Stop at `max_bytes`, but return at
    /// least one if any is stored.
    ReadVersions {
        job: JobId,
        principal: Principal,
        peer: PeerId,
        ids: Vec<ContentId>,
        max_bytes: usize,
    },
    /// Write the batch atomically.
    Commit { job: JobId, batch: Arc<Batch> },
    /// Perform a file operation.
    File(FileEffect),
    /// Send a complete data message to a peer.
    Send { peer: PeerId, message: Bytes },
    /// Like [`Effect::Send`], but ahead of any ordinary messages still queued for the socket.
    SendPriority { peer: PeerId, message: Bytes },
    /// The engine has finished with `bytes` bytes of the peer's messages.
    Handled { peer: PeerId, bytes: usize },
    /// The peer's messages started or stopped waiting for a rate limit.
    Throttled { peer: PeerId, is_throttled: bool },
    /// Close the peer's socket with this code (04 §4).
    Close { peer: PeerId, code: u16 },
    /// Give the peer's front-end a [`Ticket`], or withdraw it with `None`. `number`
    /// counts from 1 for each peer.
    ///
    /// A ticket must not overtake the messages sent before it. A withdrawal must not be overtaken
    /// by any later message or credit.
    Ticket {
        peer: PeerId,
        number: u64,
        ticket: Option<Bytes>,
    },
    /// Offer the peer's front-end to park the socket. If the front-end accepts, the peer leaves.
    Park {
        peer: PeerId,
        offer: Box<ParkingOffer>,
    },
    /// Wake the space's parked sockets, because a peer has gained read access and may be about to
    /// write.
    WakeParked,
    /// Tell the peers' front-ends that this file can now be served.
    FileStored(FileId),
    /// Record a metric.
    Metric(Metric),
    /// Readers of this private space must prove this key from now on (04 §6.3).
    ReadKeyChanged(Did),
    /// A read returned fewer versions than the sums count: have the space checked and repaired.
    ReportMissingRows,
    /// This process lost the space, or its rows are damaged: close every connection and drop the
    /// engine.
    Abandon,
}

/// What a front-end needs to answer a parked peer's hellos.
#[derive(Debug)]
pub struct ParkingOffer {
    /// The space's [`stamp`](crate::stamp). The reply is valid only while the stamp stays the same.
    pub stamp: [u8; 16],
    /// What the peer's last hello said.
    pub interests: Interests,
    /// The host's reply to a hello, as a complete data message.
    pub reply: Bytes,
    /// Whether the peer's unchanged hellos get no reply. A reply would make the peer ask again for
    /// a version that it cannot get.
    pub is_silent: bool,
}

/// The priority class of validation work. Each lane has a guaranteed share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Only versions that claim to be access changes or deletes.
    Change,
    /// A write pushed as it happened.
    Live,
    /// Everything else.
    Bulk,
}

/// A metric sample. It never identifies a space, peer or version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// A version was judged.
    Judged(Verdict),
    /// A version was refused for this reason (02 §9).
    Refused(&'static str),
    /// A version waits for this reason.
    Later(&'static str),
    /// A version was stored as withdrawn, for this reason.
    Withdrawn(&'static str),
    /// Milliseconds from a message's arrival to its `stored`.
    AckLatency(Millis),
    /// A peer hit the limit with this label.
    Limited(&'static str),
    /// The outcome of fetching a file.
    File(&'static str),
    /// A commit failed, and its versions are judged again.
    CommitFailed,
    /// An accepted version conflicted with the store repeatedly and was dropped.
    VersionDropped,
}

/// The result of judging a version: one of the four answers of 02 §9.5, or a case that needs none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Stored, and takes effect.
    Stands,
    /// Stored, but has no effect.
    Withdrawn,
    /// A stub stored as its record's history, which only its body can settle.
    Unsettled,
    /// Waits for a dependency.
    Later,
    /// Not stored.
    Refused,
    /// Already stored.
    Duplicate,
}
