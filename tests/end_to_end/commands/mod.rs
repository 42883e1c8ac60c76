//! The operator's commands.

pub mod admin;
pub mod doctor;
pub mod explain;
pub mod export_import;
pub mod load;
pub mod operator;
pub mod verify;
