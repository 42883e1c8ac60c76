//! The `holdfast admin` commands, and the admin API types they exchange.

pub mod commands;

pub use api::admin::*;
