//! The library behind the `holdfast` binary: configuration, start-up of the server roles, telemetry
//! and the operator's commands.

pub mod admin;
pub mod admin_access;
pub mod admin_client;
pub mod bucket_check;
pub mod bucket_pause;
mod bucket_writer;
pub mod carry;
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
