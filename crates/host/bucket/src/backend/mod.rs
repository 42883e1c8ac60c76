//! The object stores behind a [`Bucket`](crate::Bucket): a local folder or a cloud provider,
//! optionally wrapped in metrics.

mod folder;
mod metrics;
pub mod remote;

use object_store::ObjectStore;
use object_store::multipart::MultipartStore;

pub use folder::{FolderStore, KeyError, OpenFolderError};
pub use metrics::BucketMetrics;
pub(crate) use metrics::InstrumentedBackend;

/// An object store whose multipart uploads have ids, so that another process can resume them.
pub trait ObjectBackend: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> ObjectBackend for T {}
