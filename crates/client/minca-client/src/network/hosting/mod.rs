//! The client side of hosting (08 §4): the host API, the account registry with its hosts,
//! memberships and links, and the passes in the carry spaces.

pub(crate) mod account_spaces;
pub(crate) mod api;
pub(crate) mod dropped_addresses;
pub(crate) mod links;
pub(crate) mod memberships;
pub(crate) mod passes;
pub(crate) mod registry;
pub(crate) mod retirements;
pub(crate) mod trial;
