//! Helpers that run commands, and the fake hosts and fixtures of the library's tests.

pub(crate) mod cli;
pub(crate) mod group;

#[allow(dead_code, reason = "the library's tests use the rest")]
#[path = "../../../../minca-client/tests/suite/support/mod.rs"]
mod library;

pub(crate) use library::{clients, fake_host, folders, replicas, subscription_host};
