//! The subcommands of `holdfast`. The `cli` module lists them.
//!
//! Each module has the command's clap arguments and a `run` function. If `run` returns `false`, the
//! command failed and has already printed why.

pub mod admin;
pub mod bucket;
pub mod carry;
pub mod config;
pub mod doctor;
pub mod explain;
pub mod export;
pub(crate) mod failed_objects;
mod freed_pages;
pub mod health;
pub mod import;
pub mod key;
mod local_host;
pub mod migrate;
mod offline;
pub mod output;
pub mod restore;
pub mod serve;
mod storage_checks;
mod systemd;
#[cfg(feature = "client")]
pub mod try_out;
pub mod verify;
