//! The peer-to-peer wire protocol: part 05 §2–§8 and the message formats of part 04.
//!
#![doc = include_str!("../README.md")]
//!
//! # Contents
//!
//! - [`handshake`] authenticates a connection.
//! - [`envelope`] wraps every message after the handshake.
//! - [`message`] parses and serializes the sync messages.
//! - [`negentropy`] reconciles sets of [items](item) by comparing their [sums](sum).
//! - [`files`] transfers files in chunks.
//! - [`relay`] parses and serializes the messages of a relay's mailbox.

#![warn(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc
)]

pub mod close;
pub mod envelope;
pub mod files;
pub mod frame;
pub mod handshake;
pub mod item;
pub mod live;
pub mod message;
pub mod negentropy;
pub mod peer_state;
pub mod relay;
pub mod request;
pub mod shallow;
pub mod who;

pub use negentropy::{run, sum};
