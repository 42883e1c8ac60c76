//! The writes that a member's device makes on its own after its replica has changed.

use std::fmt;

use clock::UnixTime;
use minca_record::version::Version;

use super::{Replica, WriteError};
use crate::storage::local_store::JournalError;

/// The result of [`Replica::maintain`].
#[derive(Debug, Default)]
pub struct Maintenance {
    /// The new versions, in order.
    pub written: Vec<Version>,
    /// The outcomes that the user should see.
    pub events: Vec<MaintenanceEvent>,
}

/// An outcome of [`Replica::maintain`]. Its `Display` form is a sentence for the user.
#[derive(Debug)]
pub enum MaintenanceEvent {
    /// The member key could not be published, or the space key could not be shared.
    KeyNotShared(WriteError),
}

impl fmt::Display for MaintenanceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MaintenanceEvent::KeyNotShared(error) => write!(f, "Could not share the key: {error}"),
        }
    }
}

impl Replica {
    /// Publishes the member key and shares the current space key with readers that lack it.
    ///
    /// # Errors
    /// [`JournalError`]. Other failures are reported as events, since a later call retries them.
    pub fn maintain(&mut self, now: UnixTime) -> Result<Maintenance, JournalError> {
        let mut outcome = Maintenance::default();
        if self.needs_key_rotation() {
            return Ok(outcome);
        }
        let shared = self.publish_member_key(now).and_then(|published| {
            outcome.written.extend(published);
            self.share_key(now)
        });
        match shared {
            Ok(shared) => outcome.written.extend(shared),
            Err(WriteError::Journal(error)) => return Err(error),
            Err(error) => outcome.events.push(MaintenanceEvent::KeyNotShared(error)),
        }
        Ok(outcome)
    }
}
