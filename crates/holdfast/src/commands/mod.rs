//! The subcommands of `holdfast`, one module each. The binary's `cli` module lists them.

pub mod admin;
pub mod bucket;
pub mod carry;
pub mod doctor;
pub mod explain;
pub mod export;
pub mod health;
pub mod import;
pub mod load;
pub mod output;
pub mod pretty_json;
pub mod replay;
pub mod serve;
pub mod try_out;
pub mod verify;
