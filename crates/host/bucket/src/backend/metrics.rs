//! Metrics and spans for every request to the object store.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::{self, BoxStream, StreamExt};
use instrumentation::{Metric, OperationMetrics, Registry, child_span};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use prometheus::{IntCounter, IntCounterVec};
use tokio::time::timeout;

use super::ObjectBackend;

/// The metrics of a [`Bucket`](crate::Bucket). Clones share their values.
#[derive(Clone, Debug)]
pub struct BucketMetrics {
    operations: OperationMetrics,
    bytes_read: IntCounter,
    bytes_written: IntCounter,
    stalled_writes: Arc<AtomicU64>,
}

/// A write of up to [`SMALL_WRITE_BYTES`] counts as stalled after this time. A larger one may only
/// be slow.
const STALL_TIME: Duration = Duration::from_secs(15);
const SMALL_WRITE_BYTES: u64 = 1 << 20;

const OPERATIONS: [&str; 7] = ["get", "head", "put", "list", "delete", "copy", "multipart"];

impl BucketMetrics {
    /// Creates and registers the metrics. Fails if a name is already registered.
    pub fn register(registry: &Registry) -> prometheus::Result<BucketMetrics> {
        let operations = OperationMetrics::register(
            registry,
            (
                "minca_host_bucket_operations_total",
                "Object store operations, after the client's own retries. A missing object or a \
                 failed precondition is not an error.",
            ),
            (
                "minca_host_bucket_operation_duration_seconds",
                "Duration of object store operations, until the first response.",
            ),
            &OPERATIONS,
        )?;
        let bytes = IntCounterVec::register(
            registry,
            "minca_host_bucket_bytes_total",
            "Bytes of objects read from and written to the bucket.",
            &[("direction", &["read", "write"])],
        )?;
        Ok(BucketMetrics {
            operations,
            bytes_read: bytes.with_label_values(&["read"]),
            bytes_written: bytes.with_label_values(&["write"]),
            stalled_writes: Arc::default(),
        })
    }

    /// The number of requests that have failed, or that their caller stopped waiting for. It
    /// includes the small writes that have stalled, because those take minutes to fail.
    pub fn failures(&self) -> u64 {
        let count =
            |name| self.operations.count(name, "error") + self.operations.count(name, "cancelled");
        let ended: u64 = OPERATIONS.into_iter().map(count).sum();
        ended + self.stalled_writes.load(Ordering::Relaxed)
    }
}

/// Forwards to `inner`. Object keys contain space ids, so spans omit them.
#[derive(Debug)]
pub(crate) struct InstrumentedBackend {
    pub(crate) inner: Arc<dyn ObjectBackend>,
    pub(crate) metrics: BucketMetrics,
}

/// Whether the object store is working, even if the response is negative.
fn is_healthy<T>(operation: &str, result: &Result<T>) -> bool {
    match result {
        // On a write or a listing, `NotFound` means that the bucket itself is missing.
        Err(Error::NotFound { .. }) => !matches!(operation, "put" | "list"),
        Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) | Ok(_) => true,
        Err(_) => false,
    }
}

impl InstrumentedBackend {
    async fn observe<T>(
        &self,
        operation: &'static str,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let span = child_span!("bucket", operation);
        let is_ok = |result: &Result<T>| is_healthy(operation, result);
        let operations = &self.metrics.operations;
        operations.observe(operation, span, request, is_ok).await
    }

    /// Times a stream until its first item, because the consumer sets the pace from then on.
    fn observe_stream<T: Send + 'static>(
        &self,
        operation: &'static str,
        mut items: BoxStream<'static, Result<T>>,
    ) -> BoxStream<'static, Result<T>> {
        let operations = self.metrics.operations.clone();
        let observed = async move {
            let timer = operations.start(operation, child_span!("bucket", operation));
            let Some(first) = items.next().await else {
                timer.finish(true);
                return stream::empty().boxed();
            };
            timer.finish(is_healthy(operation, &first));
            let rest = items.inspect(move |item| {
                if !is_healthy(operation, item) {
                    operations.count_error(operation);
                }
            });
            stream::iter([first]).chain(rest).boxed()
        };
        stream::once(observed).flatten().boxed()
    }
}

impl fmt::Display for InstrumentedBackend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, formatter)
    }
}

#[async_trait]
impl ObjectStore for InstrumentedBackend {
    async fn put_opts(&self, path: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let bytes = data.content_length() as u64;
        let mut request = pin!(self.observe("put", self.inner.put_opts(path, data, opts)));
        let result = match timeout(STALL_TIME, &mut request).await {
            Ok(result) => result?,
            Err(_) => {
                if bytes <= SMALL_WRITE_BYTES {
                    self.metrics.stalled_writes.fetch_add(1, Ordering::Relaxed);
                }
                request.await?
            }
        };
        self.metrics.bytes_written.inc_by(bytes);
        Ok(result)
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let request = self.inner.put_multipart_opts(path, opts);
        self.observe("multipart", request).await
    }

    async fn get_opts(&self, path: &Path, opts: GetOptions) -> Result<GetResult> {
        if opts.head {
            return self.observe("head", self.inner.get_opts(path, opts)).await;
        }
        let result = self.observe("get", self.inner.get_opts(path, opts)).await?;
        let bytes = result.range.end.saturating_sub(result.range.start);
        self.metrics.bytes_read.inc_by(bytes);
        Ok(result)
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.observe_stream("delete", self.inner.delete_stream(paths))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.observe_stream("list", self.inner.list(prefix))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let request = self.inner.list_with_delimiter(prefix);
        self.observe("list", request).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, opts: CopyOptions) -> Result<()> {
        let request = self.inner.copy_opts(from, to, opts);
        self.observe("copy", request).await
    }
}

#[async_trait]
impl MultipartStore for InstrumentedBackend {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        let request = self.inner.create_multipart(path);
        self.observe("multipart", request).await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        data: PutPayload,
    ) -> Result<PartId> {
        let bytes = data.content_length() as u64;
        let request = self.inner.put_part(path, id, index, data);
        let part = self.observe("multipart", request).await?;
        self.metrics.bytes_written.inc_by(bytes);
        Ok(part)
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        let request = self.inner.complete_multipart(path, id, parts);
        self.observe("multipart", request).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        let request = self.inner.abort_multipart(path, id);
        self.observe("multipart", request).await
    }
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;
    use object_store::memory::InMemory;
    use object_store::throttle::{ThrottleConfig, ThrottledStore};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_small_write_counts_as_a_failure_while_it_stalls_and_still_finishes() {
        let config = ThrottleConfig {
            wait_put_per_call: 3 * STALL_TIME,
            ..ThrottleConfig::default()
        };
        let objects = InstrumentedBackend {
            inner: Arc::new(ThrottledStore::new(InMemory::new(), config)),
            metrics: BucketMetrics::register(&Registry::new()).unwrap(),
        };
        let path = Path::from("a");
        for (bytes, failures) in [(SMALL_WRITE_BYTES + 1, 0), (1, 1)] {
            let mut put = pin!(objects.put(&path, vec![0_u8; bytes as usize].into()));
            timeout(2 * STALL_TIME, &mut put).await.unwrap_err();
            assert_eq!(objects.metrics.failures(), failures);
            put.await.unwrap();
        }
    }

    #[tokio::test]
    async fn missing_objects_are_ok_and_late_listing_failures_are_errors() {
        let objects = InstrumentedBackend {
            inner: Arc::new(InMemory::new()),
            metrics: BucketMetrics::register(&Registry::new()).unwrap(),
        };
        let path = Path::from("a");
        let metrics = &objects.metrics;
        objects.put(&path, "12345".into()).await.unwrap();
        objects.get_range(&path, 1..3).await.unwrap();
        objects.delete(&path).await.unwrap();
        objects.head(&path).await.unwrap_err();
        assert_eq!(objects.list(None).count().await, 0);
        for operation in ["put", "get", "delete", "head", "list"] {
            assert_eq!(metrics.operations.count(operation, "ok"), 1, "{operation}");
        }
        assert_eq!(metrics.bytes_written.get(), 5);
        assert_eq!(metrics.bytes_read.get(), 2);

        let store = "test";
        let source = "the second page failed".into();
        let pages = stream::iter([Ok(()), Err(Error::Generic { store, source })]).boxed();
        assert_eq!(objects.observe_stream("list", pages).count().await, 2);
        assert_eq!(metrics.operations.count("list", "error"), 1);
    }
}
