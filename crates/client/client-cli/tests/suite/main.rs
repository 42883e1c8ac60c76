//! Tests of the `holdfast member` and `holdfast try` commands, mostly against fake hosts.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod access;
mod access_warnings;
mod basic;
mod demo;
mod files;
mod folders;
mod host_recovery;
mod hosts;
mod lost_edits;
mod moves;
mod own_copy;
mod partial_hosts;
mod reductions;
mod registry;
mod restore;
mod support;
mod units;
mod verification;
