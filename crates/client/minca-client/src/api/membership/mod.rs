//! The calls that change who is in a space: inviting, joining, taking access away and leaving.

mod invites;
mod joining;
mod reductions;

pub use invites::{Closing, CreatedInvite, DEFAULT_LINK_LIFETIME};
pub(crate) use invites::{Invites, identify_invite};
pub(crate) use joining::Joining;
pub use joining::resolve_invite;
pub(crate) use reductions::Reductions;
