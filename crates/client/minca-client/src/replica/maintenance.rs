//! The writes that a member's device makes on its own after its replica has changed.

use std::fmt;

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::version::Version;

use super::{Replica, WriteError, forks};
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
    /// The space key was changed, because a former member had it or its change was malformed.
    KeyChanged,
    /// The space key needs a change, which failed.
    KeyNotChanged(WriteError),
    /// A fork was proven, which withdraws the line's versions from that position on.
    ForkProven {
        /// The key that signed the line.
        writer: Did,
        /// The line's collection.
        collection: Box<str>,
        /// The first withdrawn position.
        from: u64,
    },
    /// A fork was found, but its proof could not be written.
    ForkNotProven(WriteError),
}

impl fmt::Display for MaintenanceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MaintenanceEvent::KeyNotShared(error) => write!(f, "Could not share the key: {error}"),
            MaintenanceEvent::KeyChanged => f.write_str("Changed the space's key"),
            MaintenanceEvent::KeyNotChanged(error) => {
                write!(f, "Could not change the space's key: {error}")
            }
            MaintenanceEvent::ForkProven {
                writer,
                collection,
                from,
            } => write!(
                f,
                "The key {writer} signed conflicting versions, so its versions in {collection} from \
                 position {from} no longer count"
            ),
            MaintenanceEvent::ForkNotProven(error) => write!(f, "Could not prove a fork: {error}"),
        }
    }
}

impl Maintenance {
    /// Adds the result of one task. Returns whether the task wrote anything.
    fn add(
        &mut self,
        result: Result<impl IntoIterator<Item = Version>, WriteError>,
        failure: fn(WriteError) -> MaintenanceEvent,
    ) -> Result<bool, JournalError> {
        let count_before = self.written.len();
        match result {
            Ok(written) => self.written.extend(written),
            Err(WriteError::Journal(error)) => return Err(error),
            Err(error) => self.events.push(failure(error)),
        }
        Ok(self.written.len() > count_before)
    }
}

impl Replica {
    /// Does a member's upkeep, as far as the account is allowed to: publishes the member key, proves
    /// forks (03 §6.5), changes an [exposed](Replica::is_key_exposed) or malformed space key (03
    /// §9.3), and shares the key with readers that lack it. Call this after every sync.
    ///
    /// # Errors
    /// [`JournalError`]. Other failures are reported as events, since a later call retries them.
    #[doc(hidden)]
    pub fn maintain(&mut self, now: UnixTime) -> Result<Maintenance, JournalError> {
        let mut outcome = Maintenance::default();
        let account = self.device.account().did();
        if self.needs_key_rotation() || !self.gatekeeper().history().is_member(&account) {
            return Ok(outcome);
        }
        outcome.add(self.publish_member_key(now), MaintenanceEvent::KeyNotShared)?;
        // Proofs come first, because they can strike assignments and key changes.
        for fork in forks::find_unproven(self) {
            let proof = self.write(fork.proof, now).map(Some);
            if outcome.add(proof, MaintenanceEvent::ForkNotProven)? {
                outcome.events.push(MaintenanceEvent::ForkProven {
                    writer: fork.writer,
                    collection: fork.collection,
                    from: fork.from,
                });
            }
        }
        if outcome.add(
            self.change_key_if_needed(now),
            MaintenanceEvent::KeyNotChanged,
        )? {
            outcome.events.push(MaintenanceEvent::KeyChanged);
        }
        outcome.add(self.share_key(now), MaintenanceEvent::KeyNotShared)?;
        Ok(outcome)
    }
}
