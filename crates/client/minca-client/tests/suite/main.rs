//! Integration tests of the client library and its commands.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod client;
mod collection;
mod commands;
mod demo;
mod folder;
mod guide;
mod host_vectors;
mod library;
mod member_order;
mod memory;
mod replica;
mod support;
mod tutorial;
