//! Side effects and non-fatal failures of [`Member`](super::Member) calls.

use std::fmt;

use minca_record::content_id::ContentId;

use super::MemberError;
use crate::replica::{MaintenanceEvent, WriteError};

/// An event for the user, from [`Member::take_notices`](super::Member::take_notices). Its `Display`
/// form is a sentence that may quote untrusted text.
#[derive(Debug)]
pub enum Notice {
    /// A copy of this device used its key, so it switched to a new one.
    DeviceKeyReplaced,
    /// The account joined a space with this role.
    Joined(String),
    /// The invite has not reached this device, so the join is still pending.
    InviteNotSynced,
    /// The space's history does not allow the join, for example because the invite is closed.
    JoinFailed(WriteError),
    /// The result of key maintenance or a fork proof.
    Maintenance(MaintenanceEvent),
    /// A short link expired or its key was replaced, so it was closed.
    LinkEnded,
    /// Another device of the account created or joined this space.
    SpaceAdded(ContentId),
    /// Another device of the account left this space.
    SpaceLeft(ContentId),
    /// A step failed without failing the call. Unless the call was forced, the next sync retries it.
    Failed(MemberError),
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::DeviceKeyReplaced => f.write_str(
                "A copy of this device used the same key; this device now uses a new one.",
            ),
            Notice::Joined(role) => write!(f, "Joined as {role}"),
            Notice::InviteNotSynced => {
                f.write_str("The invite has not synced yet; a later sync will complete the join.")
            }
            Notice::JoinFailed(error) => write!(f, "Could not join: {error}"),
            Notice::Maintenance(event) => event.fmt(f),
            Notice::LinkEnded => {
                f.write_str("Closed an invite link that expired or had an earlier key.")
            }
            Notice::SpaceAdded(space) => write!(f, "Added the account's space {space}"),
            Notice::SpaceLeft(space) => {
                write!(
                    f,
                    "Left the space {space}, as another device of the account did"
                )
            }
            Notice::Failed(error) => write!(f, "Warning: {error}"),
        }
    }
}
