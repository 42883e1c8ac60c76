//! A host's persistent state: the data folder, the database, the bucket and the host key.
//!
//! Both `serve` and the offline commands open it through these modules.

pub mod bucket;
mod bucket_writer;
pub mod data_folder;
pub mod database;
mod error;
pub mod host_key;
pub mod leases;
pub mod ownership;
pub mod recovery;
pub mod volume;

pub(crate) use error::is_store_outage;
pub use error::{OwnershipError, StorageError};
