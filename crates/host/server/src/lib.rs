//! Assembles a host process from its settings.
//!
//! - [`config`]: the settings.
//! - [`storage`]: opens the database, the bucket and the host key, and checks that they match.
//! - [`certificate`]: keeps the public port's certificate current.
//! - [`telemetry`]: logs, traces and the metrics port.
//! - [`status`]: checks whether devices can use this process.
//! - [`admin_access`]: the token and address of the admin API.
//! - `mail_store`: the mailbox's storage in the database.
//! - [`roles`]: starts and stops the front-end and the worker.

pub mod admin_access;
pub mod applied_settings;
pub mod certificate;
pub mod config;
mod mail_store;
pub mod random;
pub mod roles;
mod shared_check;
pub mod shared_settings;
pub mod status;
pub mod storage;
pub mod telemetry;
mod upgrade_check;
