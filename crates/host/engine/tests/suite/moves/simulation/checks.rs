//! The guarantees that the simulation checks, and the record of what a run has exercised.

use std::collections::{BTreeMap, BTreeSet};

use engine::Millis;
use link::SocketId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use rows::Batch;

use super::fixture::{DEVICES, Fixture};
use super::store::Store;

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A device received a version that was committed with or after its account's removal.
    ReachedRemovedMember { device: usize, version: ContentId },
    /// A worker refused or disconnected a device of a current member.
    MemberRefused { device: usize },
    /// A device counted a write as kept, although the store never had it.
    FalseConfirmation { device: usize, version: ContentId },
    /// A write that reached the front-end was never stored.
    WriteLost { device: usize, version: ContentId },
    /// A socket stayed open, although one of its requests will never be answered.
    LostReply { device: usize },
    /// A socket stayed open, although its `who` was sent and never checked.
    LostWho { device: usize },
    /// The space changed, and its owner did not try to wake a parked socket.
    MissedWake { device: usize },
    /// After the last failure, a member's device did not become connected and level.
    NotLevel { device: usize },
    /// After the last failure, a removed member's device stayed connected.
    NotClosed { device: usize },
}

/// Something that the seeds must exercise, so that the checks cannot pass vacuously.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Milestone {
    Reattached,
    ReattachedAfterKeyChange,
    RemovedMemberPresentedTicket,
    WriteResent,
    WriteDeliveredAfterExit,
    WriteResentAfterExit,
    DeliveredWithoutTicket,
    WriteDiscarded,
    GapRequested,
    ClosedInDoubt,
    ClosedWithoutOwner,
    TicketOvertaken,
    Parked,
    HelloAnsweredByFront,
    WokenByWorker,
    WokenByDevice,
    WokenByRecheck,
    WatchedByNewOwner,
    CommitFenced,
    ConfirmedByStored,
    ConfirmedByHello,
    ConfirmedByRequest,
}

impl Milestone {
    pub const ALL: [Milestone; 22] = [
        Milestone::Reattached,
        Milestone::ReattachedAfterKeyChange,
        Milestone::RemovedMemberPresentedTicket,
        Milestone::WriteResent,
        Milestone::WriteDeliveredAfterExit,
        Milestone::WriteResentAfterExit,
        Milestone::DeliveredWithoutTicket,
        Milestone::WriteDiscarded,
        Milestone::GapRequested,
        Milestone::ClosedInDoubt,
        Milestone::ClosedWithoutOwner,
        Milestone::TicketOvertaken,
        Milestone::Parked,
        Milestone::HelloAnsweredByFront,
        Milestone::WokenByWorker,
        Milestone::WokenByDevice,
        Milestone::WokenByRecheck,
        Milestone::WatchedByNewOwner,
        Milestone::CommitFenced,
        Milestone::ConfirmedByStored,
        Milestone::ConfirmedByHello,
        Milestone::ConfirmedByRequest,
    ];
}

/// How often each milestone was reached.
pub type Coverage = BTreeMap<Milestone, u64>;

/// A write that arrived at the front-end.
struct Write {
    device: usize,
    socket: SocketId,
    version: ContentId,
}

/// What the checks know about one device.
#[derive(Default)]
struct DeviceFacts {
    /// The versions that were committed with or after the removal of the device's account.
    secrets: BTreeSet<ContentId>,
    /// Whether the founder has made the account's removal. An engine may act on a removal shortly
    /// before it commits it.
    was_removed: bool,
    /// Whether a stall or a freeze made a `who` miss its deadline. The protocol then treats the
    /// device as a view-only link, with or without a move (04 §6.3).
    had_late_who: bool,
}

/// Observes a run from the outside, and keeps its first violation.
pub struct Checks<'a> {
    fixture: &'a Fixture,
    violation: Option<Violation>,
    coverage: Coverage,
    devices: [DeviceFacts; DEVICES],
    /// Includes the versions that wait for a dependency, and those that a rollback has undone.
    ever_stored: BTreeSet<ContentId>,
    discarded: BTreeSet<ContentId>,
    /// The last time at which an engine may have left a request open because of the ceiling.
    ceiling_until: Option<Millis>,
    identified: Vec<SocketId>,
    writes: Vec<Write>,
}

impl<'a> Checks<'a> {
    pub fn new(fixture: &'a Fixture) -> Checks<'a> {
        Checks {
            fixture,
            violation: None,
            coverage: Coverage::new(),
            devices: Default::default(),
            ever_stored: BTreeSet::new(),
            discarded: BTreeSet::new(),
            ceiling_until: None,
            identified: Vec::new(),
            writes: Vec::new(),
        }
    }

    pub fn report(&mut self, violation: Violation) {
        self.violation.get_or_insert(violation);
    }

    pub fn take_violation(&mut self) -> Option<Violation> {
        self.violation.take()
    }

    pub fn reach(&mut self, milestone: Milestone) {
        *self.coverage.entry(milestone).or_default() += 1;
    }

    pub fn into_coverage(self) -> Coverage {
        self.coverage
    }

    /// Whether the store now has the removal of the device's account.
    pub fn is_removed(&self, device: usize, store: &Store) -> bool {
        let removal = self.fixture.removal(device);
        removal.is_some_and(|id| store.contains(&id))
    }

    pub fn on_removal_written(&mut self, device: usize) {
        self.devices[device].was_removed = true;
    }

    pub fn on_committed(&mut self, batch: &Batch, store: &Store) {
        let inserted = batch.inserts.iter().map(|row| row.id);
        let waiting = batch.waiting.put.iter().map(|(row, _)| row.id);
        self.ever_stored.extend(inserted.clone().chain(waiting));
        for device in 0..DEVICES {
            if self.is_removed(device, store) {
                self.devices[device].secrets.extend(inserted.clone());
            }
        }
    }

    pub fn on_rolled_back(&mut self, store: &Store) {
        for facts in &mut self.devices {
            facts.secrets.retain(|id| store.contains(id));
        }
    }

    pub fn on_discarded(&mut self, version: ContentId) {
        self.reach(Milestone::WriteDiscarded);
        self.discarded.insert(version);
        self.ceiling_until = Some(Millis::MAX);
    }

    /// An engine that is told of free room forgets the open requests of all its peers.
    pub fn on_room_freed(&mut self, now: Millis) {
        self.ceiling_until = Some(now);
    }

    pub fn was_discarded(&self, version: &ContentId) -> bool {
        self.discarded.contains(version)
    }

    /// Whether an engine may have left a request unanswered on purpose, so as not to confirm a
    /// discarded write.
    pub fn may_be_left_open(&self, sent_at: Millis) -> bool {
        self.ceiling_until.is_some_and(|until| sent_at <= until)
    }

    pub fn on_identified(&mut self, socket: SocketId) {
        self.identified.push(socket);
    }

    pub fn is_identified(&self, socket: SocketId) -> bool {
        self.identified.contains(&socket)
    }

    pub fn on_late_who(&mut self, device: usize) {
        self.devices[device].had_late_who = true;
    }

    pub fn on_received(&mut self, device: usize, version: ContentId) {
        let facts = &self.devices[device];
        if facts.secrets.contains(&version) && !facts.had_late_who {
            self.report(Violation::ReachedRemovedMember { device, version });
        }
    }

    pub fn on_confirmed(&mut self, device: usize, version: ContentId) {
        if !self.ever_stored.contains(&version) {
            self.report(Violation::FalseConfirmation { device, version });
        }
    }

    /// A worker has refused or disconnected a device that proved `read_key`.
    pub fn on_refused(&mut self, device: usize, read_key: Option<Did>, store: &Store) {
        let facts = &self.devices[device];
        let is_key_rolled_back =
            self.fixture.key_position(read_key) > self.fixture.key_position(store.read_key());
        if !facts.was_removed && !facts.had_late_who && !is_key_rolled_back {
            self.report(Violation::MemberRefused { device });
        }
    }

    pub fn on_write_read(&mut self, device: usize, socket: SocketId, version: ContentId) {
        self.writes.push(Write {
            device,
            socket,
            version,
        });
    }

    /// The front-end has reached one of its bounds, so the socket's writes may be lost.
    pub fn on_abandoned(&mut self, socket: SocketId) {
        self.writes.retain(|write| write.socket != socket);
    }

    pub fn check_writes(&self) -> Result<(), Violation> {
        for write in &self.writes {
            let Write {
                device, version, ..
            } = *write;
            let may_be_lost = self.devices[device].was_removed || self.was_discarded(&version);
            if !may_be_lost && !self.ever_stored.contains(&version) {
                return Err(Violation::WriteLost { device, version });
            }
        }
        Ok(())
    }
}
