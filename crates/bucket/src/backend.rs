//! The storage backend trait behind a [`Bucket`](crate::Bucket).

use object_store::ObjectStore;
use object_store::multipart::MultipartStore;

/// An object store whose multipart uploads have ids, so that another process can resume them.
pub trait ObjectBackend: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> ObjectBackend for T {}
