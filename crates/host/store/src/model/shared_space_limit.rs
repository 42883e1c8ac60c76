//! The counts and state of the shared-space limit (08 §17).

use billing::shared_space_limit::{Activity, SharedSpaceLimit};
use minca_record::content_id::ContentId;

/// An event that changes which accounts and sessions count as a space's writers or readers, for the
/// shared-space limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserEvent {
    /// The space's id.
    pub space: ContentId,
    /// A keyed hash that identifies the account or session within the space.
    pub hash: [u8; 16],
    /// The kind of change.
    pub action: UserAction,
}

/// The kinds of [`UserEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserAction {
    /// A client's session was admitted to the space, and counts as a reader.
    Read,
    /// A member's version was committed.
    Write,
    /// A member's version was committed, but the version is dated before the period in which the
    /// shared-space limit counts writers. The event is ignored while clients are still uploading
    /// the old versions of a newly hosted space.
    WriteHistory,
    /// The account is not a member, so it no longer counts as a writer.
    Remove,
}

/// A space's usage and limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedSpaceStatus {
    /// The space's id.
    pub space: ContentId,
    /// The space's writers, readers and size. All are zero for an unknown space.
    pub activity: Activity,
    /// The state of the space's limit, if the space is or recently was over the shared-space limit.
    pub limit: Option<SharedSpaceLimit>,
}
