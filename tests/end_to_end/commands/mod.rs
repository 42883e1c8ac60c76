//! The operator's commands.

mod admin;
mod doctor;
mod explain;
mod export_import;
mod load;
mod operator;
mod verify;
