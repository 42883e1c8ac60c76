//! The writes that a member's device makes on its own after its replica has changed.

use std::fmt;

use clock::UnixTime;
use minca_record::did::Did;
use minca_record::files::FileRef;
use minca_record::version::Version;
use units::plural;

use super::{Replica, WriteError, forks, rescue};
use crate::storage::local_store::DatabaseError;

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
    /// This device wrote its account's content of these records again, because a fork or an access
    /// change had withdrawn or hidden it.
    Rescued {
        /// The record keys, sorted.
        keys: Vec<String>,
    },
    /// This device's writes to these records are [withdrawn](crate::LossCause::Withdrawn), and stay
    /// as lost edits until the user restores or dismisses them. This is reported once.
    WritesWithdrawn {
        /// The record keys, sorted.
        keys: Vec<String>,
    },
    /// Writes by another device of this account are [withdrawn](crate::LossCause::Withdrawn). This
    /// device keeps them as lost edits, and never restores them by itself. This is reported once.
    OtherDeviceWritesWithdrawn {
        /// The DID of the key that signed the writes.
        device_key: String,
        /// The record keys, sorted.
        keys: Vec<String>,
        /// The attached files that this device lacks.
        missing_files: Vec<FileRef>,
    },
    /// The content of these records is [hidden](crate::LossCause::Hidden), and this device keeps it
    /// as a lost edit. This is reported once.
    ContentKept {
        /// The record keys, sorted.
        keys: Vec<String>,
    },
    /// A withdrawn edit has replaced the content of these records, and this device has no copy.
    /// This is reported once.
    ContentMissing {
        /// The record keys, sorted.
        keys: Vec<String>,
    },
    /// An access change by this device no longer counts, and only the user can repeat it. This is
    /// reported once.
    AccessChangeWithdrawn {
        /// The change's collection, such as `sys.remove`.
        collection: Box<str>,
        /// The change's record key.
        key: String,
    },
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
            MaintenanceEvent::Rescued { keys } => write!(
                f,
                "Restored {} that a fork or an access change had hidden: {}",
                plural(keys.len(), "record"),
                list_keys(keys)
            ),
            MaintenanceEvent::WritesWithdrawn { keys } => write!(
                f,
                "This device's changes to {} do not count, because a fork or an access change withdrew them. They \
                 are kept as lost edits",
                plural(keys.len(), "record")
            ),
            MaintenanceEvent::OtherDeviceWritesWithdrawn {
                device_key,
                keys,
                missing_files,
            } => {
                write!(
                    f,
                    "The changes to {} by this account's device {device_key} do not count, because a fork or an \
                     access change withdrew them. They are kept as lost edits: {}",
                    plural(keys.len(), "record"),
                    list_keys(keys)
                )?;
                if missing_files.is_empty() {
                    return Ok(());
                }

                let ids: Vec<String> = missing_files
                    .iter()
                    .map(|file| file.id.to_string())
                    .collect();
                write!(f, ". Files missing on this device: {}", list_keys(&ids))
            }
            MaintenanceEvent::ContentKept { keys } => write!(
                f,
                "A withdrawn edit has replaced the content of {}. This device keeps that content as a lost edit",
                plural(keys.len(), "record")
            ),
            MaintenanceEvent::ContentMissing { keys } => write!(
                f,
                "A withdrawn edit left {} without content, which only another device may still have: {}",
                plural(keys.len(), "record"),
                keys.join(", ")
            ),
            MaintenanceEvent::AccessChangeWithdrawn { collection, key } => write!(
                f,
                "A fork or another access change withdrew this device's change {key} in {collection}: repeat it if \
                 necessary. A withdrawn join needs a new invite"
            ),
        }
    }
}

/// Returns the first few of `keys`, for a message.
pub(crate) fn list_keys(keys: &[String]) -> String {
    const MAX_LISTED: usize = 5;
    let more = if keys.len() > MAX_LISTED { ", …" } else { "" };
    keys[..keys.len().min(MAX_LISTED)].join(", ") + more
}

impl Maintenance {
    /// Adds the result of one task. Returns whether the task wrote anything.
    fn add(
        &mut self,
        result: Result<impl IntoIterator<Item = Version>, WriteError>,
        failure: fn(WriteError) -> MaintenanceEvent,
    ) -> Result<bool, DatabaseError> {
        let count_before = self.written.len();
        match result {
            Ok(written) => self.written.extend(written),
            Err(WriteError::Database(error)) => return Err(error),
            Err(error) => self.events.push(failure(error)),
        }
        Ok(self.written.len() > count_before)
    }
}

impl Replica {
    /// Does a member's upkeep, as far as the account is allowed to: publishes the member key,
    /// proves forks (03 §6.5), changes an [exposed](crate::replica::KeyExposure::is_key_exposed) or
    /// malformed space key (03 §9.3), shares the key with readers that lack it, and
    /// [rescues](MaintenanceEvent::Rescued) records. Call this whenever the replica is level with a
    /// host.
    ///
    /// The call stops early if the device key has forked.
    /// [`needs_key_rotation`](Replica::needs_key_rotation) is then true: replace the key, and call
    /// this again.
    ///
    /// # Errors
    /// [`DatabaseError`]. Other failures are reported as events, since a later call retries them.
    pub fn maintain(&mut self, now: UnixTime) -> Result<Maintenance, DatabaseError> {
        let mut outcome = Maintenance::default();
        let account = self.device.account().did();

        if self.trim_replaced() {
            self.request_push();
        }
        if self.needs_key_rotation() {
            return Ok(outcome);
        }
        if !self.gatekeeper().history().is_member(&account) {
            rescue::run(self, &mut outcome)?;
            return Ok(outcome);
        }

        outcome.add(
            self.key_writer().publish_member_key(now),
            MaintenanceEvent::KeyNotShared,
        )?;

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

        if forks::OwnForks::new(self).has_key(&self.device.did()) {
            self.require_key_rotation();
            return Ok(outcome);
        }

        self.maintain_keys(&mut outcome, now)?;

        // The rescue comes last, so that it encrypts with the new space key.
        rescue::run(self, &mut outcome)?;
        Ok(outcome)
    }

    /// Changes the space key if necessary, and shares it. Both steps examine every member, so they
    /// run only if their inputs have changed.
    fn maintain_keys(
        &mut self,
        outcome: &mut Maintenance,
        now: UnixTime,
    ) -> Result<(), DatabaseError> {
        if self.maintained_key_inputs == Some(self.keys().inputs()) {
            return Ok(());
        }

        let event_count = outcome.events.len();
        if outcome.add(
            self.reductions().change_key_if_needed(now),
            MaintenanceEvent::KeyNotChanged,
        )? {
            outcome.events.push(MaintenanceEvent::KeyChanged);
        }
        outcome.add(
            self.key_writer().share_key(now),
            MaintenanceEvent::KeyNotShared,
        )?;

        // The next call retries a failure. It also checks a key change, which can miss a departure
        // because it lists a limited number of heads.
        if outcome.events.len() == event_count {
            self.maintained_key_inputs = Some(self.keys().inputs());
        }
        Ok(())
    }
}
