//! Wrappers around a real store and object store that fail at a chosen call.

use std::sync::Arc;
use std::sync::Mutex;

use async_trait::async_trait;
use bucket::ObjectBackend;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetRange, GetResult, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult,
};
use store::{Middleware, Next, Operation, OperationKind, StoreError, StoreResult};

/// Whether a call fails before or after it takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultTiming {
    Before,
    After,
}

/// Selects the call that fails. Calls to the store and the object store share one counter.
#[derive(Debug, Default)]
pub(crate) struct FaultInjector {
    fault: Mutex<Option<(usize, FaultTiming)>>,
    /// The current and the peak load. `None` unless reads are measured.
    reads: Mutex<Option<(ReadLoad, ReadLoad)>>,
}

/// The reads that are in flight.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadLoad {
    pub(crate) requests: u64,
    /// The total length of the requested ranges.
    pub(crate) bytes: u64,
}

impl FaultInjector {
    /// Lets `step` calls pass, then fails one.
    pub(crate) fn fail_at(&self, step: usize, timing: FaultTiming) {
        *self.fault.lock().unwrap() = Some((step, timing));
    }

    /// Runs `work` with a latency on every read. Returns its result and the peak load.
    pub(crate) async fn measure_reads<T>(&self, work: impl Future<Output = T>) -> (T, ReadLoad) {
        *self.reads.lock().unwrap() = Some(Default::default());
        let result = work.await;
        (result, self.reads.lock().unwrap().take().unwrap().1)
    }

    async fn delay_read(&self, bytes: u64) {
        match &mut *self.reads.lock().unwrap() {
            Some((current, peak)) => {
                current.requests += 1;
                current.bytes += bytes;
                peak.requests = peak.requests.max(current.requests);
                peak.bytes = peak.bytes.max(current.bytes);
            }
            None => return,
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        if let Some((current, _)) = &mut *self.reads.lock().unwrap() {
            current.requests -= 1;
            current.bytes -= bytes;
        }
    }

    /// Counts a call and returns its fault, if it should fail.
    pub(crate) fn step(&self) -> Option<FaultTiming> {
        let mut remaining = self.fault.lock().unwrap();
        match *remaining {
            Some((0, timing)) => {
                *remaining = None;
                Some(timing)
            }
            Some((steps, timing)) => {
                *remaining = Some((steps - 1, timing));
                None
            }
            None => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct FaultyBackend {
    pub(crate) objects: Arc<dyn ObjectBackend>,
    pub(crate) faults: Arc<FaultInjector>,
}

fn object_store_failed() -> object_store::Error {
    object_store::Error::Generic {
        store: "faulty",
        source: "injected failure".into(),
    }
}

impl std::fmt::Display for FaultyBackend {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("faulty")
    }
}

#[async_trait]
impl ObjectStore for FaultyBackend {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        self.call(self.objects.put_opts(path, payload, options))
            .await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        let bytes = match &options.range {
            Some(GetRange::Bounded(range)) => range.end - range.start,
            _ => 0,
        };
        self.faults.delay_read(bytes).await;
        self.objects.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        all: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        let objects = Arc::clone(&self.objects);
        let faults = Arc::clone(&self.faults);
        all.then(move |path| {
            let objects = Arc::clone(&objects);
            let fault = faults.step();
            async move {
                let path = path?;
                // Deleting a missing object fails on some providers, but still counts as a step.
                let deleted = match fault {
                    Some(FaultTiming::Before) => Ok(()),
                    _ => objects.delete(&path).await,
                };
                fault.map_or(Ok(()), |_| Err(object_store_failed()))?;
                deleted.map(|()| path)
            }
        })
        .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, object_store::Result<ObjectMeta>> {
        self.objects.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> object_store::Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(
        &self,
        from: &Path,
        to: &Path,
        options: CopyOptions,
    ) -> object_store::Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

impl FaultyBackend {
    async fn call<T>(
        &self,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> object_store::Result<T> {
        match self.faults.step() {
            None => call.await,
            Some(FaultTiming::Before) => Err(object_store_failed()),
            Some(FaultTiming::After) => {
                call.await?;
                Err(object_store_failed())
            }
        }
    }
}

#[async_trait]
impl MultipartStore for FaultyBackend {
    async fn create_multipart(&self, path: &Path) -> object_store::Result<MultipartId> {
        self.call(self.objects.create_multipart(path)).await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> object_store::Result<PartId> {
        self.call(self.objects.put_part(path, id, index, bytes))
            .await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> object_store::Result<PutResult> {
        self.call(self.objects.complete_multipart(path, id, parts))
            .await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> object_store::Result<()> {
        self.call(self.objects.abort_multipart(path, id)).await
    }
}

/// Injects faults into the store operations that flush, compaction and deletion use.
pub(crate) struct FaultMiddleware(pub(crate) Arc<FaultInjector>);

#[async_trait::async_trait]
impl Middleware for FaultMiddleware {
    async fn call(&self, operation: Operation, next: Next<'_>) -> StoreResult<()> {
        let may_fail = match operation.kind {
            Some(OperationKind::Read) => operation.name == "unflushed_versions",
            Some(OperationKind::Lease | OperationKind::Commit) | None => false,
            Some(OperationKind::Backup | OperationKind::Space) => true,
        };
        let failed = || StoreError::Unavailable("injected failure".to_owned());
        match may_fail.then(|| self.0.step()).flatten() {
            None => next.await,
            Some(FaultTiming::Before) => Err(failed()),
            Some(FaultTiming::After) => {
                next.await?;
                Err(failed())
            }
        }
    }
}
