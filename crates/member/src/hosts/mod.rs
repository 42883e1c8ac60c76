//! The client side of hosting (08 §4): the host API, the account's registry of hosts, and the
//! passes in its carry spaces.

pub mod account_spaces;
pub mod api;
pub mod passes;
pub mod registry;
pub mod trial;
