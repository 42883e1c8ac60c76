//! A Minca client library and the `holdfast member` commands built on it.
//!
//! The central type is [`replica::Replica`], one device's copy of a space. It combines the
//! [`local_store`], the [`gatekeeper`] and the [`sync`] state machine. [`client::Connection`]
//! connects a replica to a host, and [`folder::MemberFolder`] persists accounts and spaces. [`raw`]
//! is a low-level client for testing hosts.

pub mod access;
pub mod client;
pub mod commands;
pub mod cutoff;
pub mod demo;
pub mod demo_output;
pub mod entry;
pub mod files;
pub mod folder;
pub mod forks;
pub mod gatekeeper;
pub mod hosts;
pub mod identity;
pub mod local_store;
pub mod randomness;
pub mod raw;
pub mod replica;
pub mod space;
pub mod sync;
pub mod write;
