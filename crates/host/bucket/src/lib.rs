//! A client for an object store or a folder (05 §16), built on `object_store`. The `backup` crate
//! decides what is stored in it.
//!
//! - `backend` has the object stores, [`FolderStore`] and [`RemoteBucket`].
//! - `client` has the [`Bucket`] handle, and `error` classifies its failures.
//! - `spelling` relates the names of objects in a folder to those in object storage.
//! - `placeholder` lets a listing report the entries that no key can address.
//! - `checks` tests a provider ([`Bucket::probe`], [`Bucket::check`]).

mod backend;
mod checks;
mod client;
mod error;
mod placeholder;
mod spelling;

pub use backend::remote::{self, RemoteBucket};
pub use backend::{
    BucketMetrics, FolderStore, KeyError, ObjectBackend, OpenFolderError, WriteGuard,
};
pub use checks::{Check, CheckError, PROBE_PREFIX, ProbeError, ProbeStep};
pub use client::{Bucket, ListedName, PART_BYTES, READ_ATTEMPTS, ReadOutcome};
pub use error::{BucketError, Failure};
pub use placeholder::Obstacle;
pub use spelling::possible_keys;
