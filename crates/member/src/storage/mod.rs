//! A space's data on this device: its versions and its encrypted files.

pub mod files;
pub(crate) mod fs;
pub mod local_store;
