//! How commands reach the admin API of a running host. The `api` crate implements the server side.

pub mod access;
pub mod client;
