//! The parts of the binary: configuration, host key, logs, metrics, the host as a
//! whole, what its operator asks of it.

pub mod admin;
pub mod admin_access;
pub mod admin_client;
pub mod bucket_check;
pub mod bucket_pause;
mod bucket_writer;
pub mod carry;
mod clock;
pub mod config;
pub mod data_folder;
pub mod database;
pub mod doctor;
pub mod explain;
pub mod export;
pub mod health;
pub mod host_key;
pub mod import;
pub mod load;
pub mod metrics_server;
pub mod open_bucket;
pub mod ownership;
pub mod plural;
pub mod pretty_json;
mod private_file;
pub mod replay;
pub mod restore;
pub mod roles;
pub mod telemetry;
pub mod verify;

pub use api::space_file;
