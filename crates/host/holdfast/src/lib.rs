//! The library behind the `holdfast` binary.
//!
//! Each module depends only on those listed after it:
//!
//! - [`commands`]: one module per subcommand, with its arguments and output.
//! - [`roles`]: starts and stops the front-end and the worker of one process.
//! - [`admin`]: the token, address and client of the admin API.
//! - [`storage`]: opens the database, the bucket and the host key, and checks that they match.
//! - [`telemetry`]: logs, traces and the metrics port.
//! - [`config`]: the settings.

pub mod admin;
pub mod commands;
pub mod config;
mod random;
pub mod roles;
pub mod storage;
pub mod telemetry;
