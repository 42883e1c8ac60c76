//! Decides for how long a restore keeps peers from uploading what the bucket may supply.

use minca_record::requirement::ACCESS_COLLECTIONS;

use crate::event::Millis;

/// The longest wait for the bucket. It covers one retry of a failed restore, and ends before the 60
/// s after which Holdfast's client gives up on a sync.
const MAX_WAIT: Millis = 50_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    NotRunning,
    /// No peer has had to wait yet.
    Started,
    /// Peers wait for the bucket until this time.
    Waiting(Millis),
    /// The restore is still running, but peers no longer wait for it.
    Overdue,
}

/// The state of a space's restore. All peers share one deadline, so a redial does not extend the
/// wait.
#[derive(Debug, Default)]
pub(crate) struct RestoreWait {
    state: State,
    /// Whether only the files remain to be restored.
    has_versions: bool,
}

impl RestoreWait {
    pub(crate) fn start(&mut self) {
        self.state = State::Started;
        self.has_versions = false;
    }

    pub(crate) fn finish_versions(&mut self) {
        self.has_versions = true;
    }

    pub(crate) fn finish(&mut self) {
        self.state = State::NotRunning;
    }

    /// Sets the deadline when the first peer gains read access.
    pub(crate) fn on_new_reader(&mut self, now: Millis) {
        if self.state == State::Started {
            self.state = State::Waiting(now + MAX_WAIT);
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state != State::NotRunning
    }

    pub(crate) fn is_loading_versions(&self) -> bool {
        self.is_running() && !self.has_versions
    }

    /// Whether the bucket may still supply versions of `collection`. The driver restores the access
    /// history before it admits a peer.
    pub(crate) fn may_supply(&self, collection: &str) -> bool {
        self.is_loading_versions() && !ACCESS_COLLECTIONS.contains(&collection)
    }

    /// Whether uploads to `collection` must wait for the bucket.
    pub(crate) fn postpones(&self, collection: &str) -> bool {
        self.state != State::Overdue && self.may_supply(collection)
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        match self.state {
            State::Waiting(deadline) => Some(deadline),
            State::NotRunning | State::Started | State::Overdue => None,
        }
    }

    /// Ends the wait if its deadline has passed, and returns whether it did.
    pub(crate) fn expire(&mut self, now: Millis) -> bool {
        let is_due = self.next_wake().is_some_and(|deadline| deadline <= now);
        if is_due {
            self.state = State::Overdue;
        }
        is_due
    }
}
