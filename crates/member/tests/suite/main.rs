//! Integration tests of the client library and its commands.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod access_changes;
mod access_commands;
mod access_warnings;
mod cli;
mod commands;
mod demo_steps;
mod fake_host;
mod file_commands;
mod file_priority;
mod gatekeeping;
mod group;
mod host_api;
mod host_commands;
mod host_recovery;
mod host_vectors;
mod replicas_in_memory;
mod subscription_host;
mod tls;
mod websocket;
