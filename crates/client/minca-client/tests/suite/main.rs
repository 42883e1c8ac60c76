//! Integration tests of the client library.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod client;
mod collection;
mod concurrent_joins;
mod concurrent_spaces;
mod folder;
mod group_size;
mod guide;
mod host_vectors;
mod in_memory;
mod invites;
mod library;
mod member_order;
mod members;
mod memory;
mod redials;
mod replaced_edits;
mod replica;
mod responsiveness;
mod restoring_host;
mod support;
mod sync_failures;
mod tutorial;
