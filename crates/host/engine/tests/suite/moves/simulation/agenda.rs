//! The simulated clock, and the steps that are scheduled on it.

use std::collections::BTreeMap;

use engine::Millis;
use link::{ConnectionId, ToFront, ToWorker};

use super::device::DeviceInput;
use super::front::FrontInput;
use super::scenario::Action;
use super::store::Commit;
use super::worker::WorkerInput;

/// Something that happens at one instant. Devices and workers are identified by their index.
#[derive(Debug)]
pub enum Step {
    Scenario(Action),
    Device(usize, DeviceInput),
    Front(FrontInput),
    Worker(usize, WorkerInput),
    /// A link message arrives at the connection's worker.
    Uplink(ConnectionId, ToWorker),
    /// A link message arrives at the front-end.
    Downlink(ConnectionId, ToFront),
    /// A commit arrives at the store.
    Commit(Commit),
}

/// A step's place in the agenda. Postponed steps keep their order, because `first_due` is
/// unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot {
    due: Millis,
    first_due: Millis,
    sequence: u64,
}

#[derive(Default)]
pub struct Agenda {
    now: Millis,
    steps: BTreeMap<Slot, Box<Step>>,
    sequence: u64,
}

impl Agenda {
    pub fn now(&self) -> Millis {
        self.now
    }

    pub fn at(&mut self, time: Millis, step: Step) {
        self.sequence += 1;
        let due = time.max(self.now);
        let slot = Slot {
            due,
            first_due: due,
            sequence: self.sequence,
        };
        self.steps.insert(slot, Box::new(step));
    }

    pub fn after(&mut self, delay: Millis, step: Step) {
        self.at(self.now + delay, step);
    }

    /// Puts back a step that cannot happen before `due`.
    pub fn postpone(&mut self, slot: Slot, due: Millis, step: Step) {
        self.steps.insert(Slot { due, ..slot }, Box::new(step));
    }

    /// Advances to the next step and takes it. If none is due by `limit`, advances to `limit`.
    pub fn advance(&mut self, limit: Millis) -> Option<(Slot, Step)> {
        let first = self.steps.first_entry();
        let Some(entry) = first.filter(|entry| entry.key().due <= limit) else {
            self.now = limit;
            return None;
        };
        let (slot, step) = entry.remove_entry();
        self.now = slot.due;
        Some((slot, *step))
    }
}
