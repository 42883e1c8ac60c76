//! Persistent data: a space's versions and files on this device, and access to the directories that
//! other clients share.

pub(crate) mod change_stamp;
pub(crate) mod database;
pub(crate) mod directory;
mod entries;
mod error;
pub(crate) mod files;
pub(crate) mod local_store;
mod new_file;
pub(crate) mod probe;
pub(crate) mod registry;
pub(crate) mod salvage;
pub(crate) mod space_locks;
pub(crate) mod watchdog;
pub(crate) mod work_done;
pub(crate) mod writer;

pub use error::StorageError;
pub(crate) use error::Warnings;
