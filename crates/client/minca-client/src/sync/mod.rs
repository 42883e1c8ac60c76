//! Decides what to exchange with which host, and when. Each module depends only on those above it:
//!
//! - `sessions` keeps a replica connected to one of its hosts.
//! - `space` syncs one space's records and files.
//! - `account` syncs the registry, the passes, the links and the departures.
//! - `driver` runs those syncs, once or in the background.

pub(crate) mod account;
pub(crate) mod driver;
pub(crate) mod sessions;
pub(crate) mod space;
