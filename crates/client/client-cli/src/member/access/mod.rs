//! Commands that show or change a space's access history (part 03).
//!
//! A command builds a change with [`minca_client::access`] and writes it through
//! [`editor::SpaceEditor`]. A change that takes access away is a call of [`minca_client::Members`] instead.

pub(super) mod collections;
mod editor;
pub(super) mod invites;
pub(super) mod keys;
pub(super) mod membership;
pub(super) mod reduction;
pub(super) mod relays_and_keepers;
pub(super) mod roles;
pub(super) mod show;
mod warnings;
