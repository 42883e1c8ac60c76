//! Integration tests: protocol vectors, differential tests and property tests.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod examples;
mod file_vectors;
mod handshake_vectors;
mod hello_pages;
mod item_runs;
mod message_properties;
mod message_vectors;
mod negentropy_differential;
mod negentropy_vectors;
mod network_properties;
mod network_vectors;
mod plain_stored;
mod relay;
mod shallow;
mod stored_items;
mod sums;
mod vectors;
mod version_field;
