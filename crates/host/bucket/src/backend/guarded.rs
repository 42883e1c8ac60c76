//! Consults a [`WriteGuard`] before every request that changes the object store.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

use super::ObjectBackend;
use crate::error::BucketError;

/// Decides whether a [`Bucket`](crate::Bucket) may be changed.
pub trait WriteGuard: fmt::Debug + Send + Sync + 'static {
    /// Runs before each write, copy and deletion, so it should usually answer from memory. If it
    /// fails, the request is not sent, and fails with the same error.
    fn permit_write(&self) -> BoxFuture<'_, Result<(), BucketError>>;
}

/// Forwards reads to `inner`, and the changes that `guard` permits.
#[derive(Clone, Debug)]
pub(crate) struct GuardedBackend {
    inner: Arc<dyn ObjectBackend>,
    guard: Arc<dyn WriteGuard>,
}

impl GuardedBackend {
    pub(crate) fn new(inner: Arc<dyn ObjectBackend>, guard: Arc<dyn WriteGuard>) -> Self {
        Self { inner, guard }
    }

    /// Asks the guard. [`BucketError::from_request`] unwraps the guard's error again.
    async fn permit(&self) -> Result<()> {
        let permitted = self.guard.permit_write().await;
        permitted.map_err(|refusal| Error::Generic {
            store: "guarded",
            source: Box::new(refusal),
        })
    }
}

impl fmt::Display for GuardedBackend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, formatter)
    }
}

#[async_trait]
impl ObjectStore for GuardedBackend {
    async fn put_opts(&self, path: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        self.permit().await?;
        self.inner.put_opts(path, data, opts).await
    }

    /// Asks the guard only at the start of the upload. Only the probes use this kind of upload;
    /// files use [`MultipartStore`].
    async fn put_multipart_opts(
        &self,
        path: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.permit().await?;
        self.inner.put_multipart_opts(path, opts).await
    }

    async fn get_opts(&self, path: &Path, opts: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(path, opts).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let backend = self.clone();
        let deleted = async move {
            let permitted = backend.permit().await;
            permitted.map(|()| backend.inner.delete_stream(paths))
        };
        stream::once(deleted).try_flatten().boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, opts: CopyOptions) -> Result<()> {
        self.permit().await?;
        self.inner.copy_opts(from, to, opts).await
    }
}

#[async_trait]
impl MultipartStore for GuardedBackend {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.permit().await?;
        self.inner.create_multipart(path).await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        data: PutPayload,
    ) -> Result<PartId> {
        self.permit().await?;
        self.inner.put_part(path, id, index, data).await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.permit().await?;
        self.inner.complete_multipart(path, id, parts).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.permit().await?;
        self.inner.abort_multipart(path, id).await
    }
}
