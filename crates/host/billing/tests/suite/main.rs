//! Integration tests for the `billing` crate: examples, property tests and the simulation.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test")]

mod allowances;
mod attachments;
mod commitments;
mod documents;
mod ledger;
mod migration;
mod quota;
mod reminders;
mod retention;
mod self_funded;
mod shared_space_limit;
mod simulation;
mod subscriptions;
mod wallet;
