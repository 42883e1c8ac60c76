//! End-to-end tests of a complete host or cluster with real clients.
#![allow(clippy::unwrap_used, clippy::expect_used, unreachable_pub)]

mod cluster;
mod commands;
mod deployment;
mod durability;
mod files;
mod hosting;
mod mailbox;
mod minca;
mod scale;
mod support;
mod sync;
