//! Syncs the account itself: its registry, its passes and links at each host, and its departures
//! from spaces.

mod departures;
mod links;
mod sync;

pub(crate) use departures::{Departures, departure_obstacles, require_confirmation, resign};
pub(crate) use links::{Links, close_invite, relays};
pub(crate) use sync::AccountSync;
