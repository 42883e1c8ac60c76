//! What needs a socket or a folder.

#![allow(clippy::unwrap_used, reason = "a test that finds an error fails")]

mod access_commands;
mod access_mistakes;
mod carrier;
mod changing_access;
mod club;
mod commands;
mod file_commands;
mod files_and_writes;
mod host_calls;
mod host_commands;
mod host_cuts;
mod host_vectors;
mod judging;
mod over_a_socket;
mod over_tls;
mod people;
mod running;
mod support;
mod trying_out;
