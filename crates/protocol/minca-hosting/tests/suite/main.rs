//! Integration tests for the `hosting` crate: protocol vectors, examples and property tests.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod allowances;
mod attachments;
mod billing;
mod calls;
mod carry_spaces;
mod commitments;
mod description;
mod documents;
mod migration;
mod parsers;
mod quota;
mod reminders;
mod retention;
mod self_funded;
mod shared_space_limit;
mod subscriptions;
mod vectors;
mod wallet;
