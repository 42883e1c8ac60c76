//! The object stores behind a [`Bucket`](crate::Bucket): a local folder or a cloud provider,
//! optionally wrapped in metrics and a write guard.

mod folder;
mod guarded;
mod metrics;
pub mod remote;

use std::any::Any;

use object_store::ObjectStore;
use object_store::multipart::MultipartStore;

pub use folder::{FolderStore, KeyError, OpenFolderError};
pub(crate) use guarded::GuardedBackend;
pub use guarded::WriteGuard;
pub use metrics::BucketMetrics;
pub(crate) use metrics::InstrumentedBackend;

/// An object store whose multipart uploads have ids, so that another process can resume them.
pub trait ObjectBackend: ObjectStore + MultipartStore {
    /// This store, if it is a folder.
    fn as_folder(&self) -> Option<&FolderStore>;
}

impl<T: ObjectStore + MultipartStore> ObjectBackend for T {
    fn as_folder(&self) -> Option<&FolderStore> {
        (self as &dyn Any).downcast_ref()
    }
}
