//! Commands that show or change a space's access history (part 03).
//!
//! A command makes its change through a [`minca_client::SpaceHandle`], and prints it with
//! [`change::AccessChange`].

mod change;
pub(super) mod collections;
pub(super) mod invites;
pub(super) mod keys;
pub(super) mod membership;
pub(super) mod reduction;
pub(super) mod relays_and_keepers;
pub(super) mod roles;
pub(super) mod show;
mod warnings;
