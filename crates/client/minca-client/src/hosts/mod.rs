//! The client side of hosting (08 §4): the host API, the account registry with its hosts,
//! memberships and links, and the passes in the carry spaces.

pub mod account_spaces;
pub mod api;
pub(crate) mod links;
pub(crate) mod memberships;
pub mod passes;
pub mod registry;
pub(crate) mod retirements;
pub mod trial;
