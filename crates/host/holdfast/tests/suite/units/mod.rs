//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

mod admin_render;
#[allow(dead_code, reason = "the crate uses the rest")]
#[path = "../../../src/commands/admin/amounts.rs"]
mod amounts;
mod cli;
mod doctor_database;
mod health;
mod verify_spaces;
