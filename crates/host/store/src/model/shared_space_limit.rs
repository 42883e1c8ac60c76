//! The counts and state of the shared-space limit (08 §17).

use minca_hosting::shared_space_limit::{Activity, SharedSpaceLimit};
use minca_record::content_id::ContentId;

/// A change to the writers or readers of a space.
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
    /// A session was admitted.
    Read,
    /// A member's version was committed.
    Write,
    /// A member's version was committed, but is dated before the period in which writers are counted. The
    /// event is ignored while a new space is still uploading its history.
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
