//! Creating, sharing and validating invites (03 §7). Only members use this module.
//!
//! An invite is a signed invitation plus, for a role invite, a secret. It is shared either in full
//! (`encoding`) or as a short link to a copy that is sealed and stored on relays (`short_link`,
//! `sealed`).

pub(crate) mod draft;
pub(crate) mod encoding;
pub(crate) mod error;
pub(crate) mod invitation;
pub(crate) mod sealed;
pub(crate) mod short_link;

/// The maximum length of an invitation's `role`, in UTF-16 code units.
pub const MAX_INVITE_ROLE_LEN: usize = 64;
