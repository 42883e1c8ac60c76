//! A store and an object store that fail at a chosen call, real ones below them.

use std::sync::Arc;
use std::sync::Mutex;

use async_trait::async_trait;
use bucket::Objects;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult,
};
use store::{Answer, Around, Step, StepKind, StoreAround, StoreError};

/// Whether a call that fails has had its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    Before,
    After,
}

/// Which call fails, counted over both stores.
#[derive(Debug, Default)]
pub(crate) struct Faults(Mutex<Option<(usize, When)>>);

impl Faults {
    /// Lets `step` calls pass, then fails one.
    pub(crate) fn fail_at(&self, step: usize, when: When) {
        *self.0.lock().unwrap() = Some((step, when));
    }

    /// Counts a call; says how it fails if it does.
    pub(crate) fn step(&self) -> Option<When> {
        let mut left = self.0.lock().unwrap();
        match *left {
            Some((0, when)) => {
                *left = None;
                Some(when)
            }
            Some((steps, when)) => {
                *left = Some((steps - 1, when));
                None
            }
            None => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct FaultyObjects {
    pub(crate) objects: Arc<dyn Objects>,
    pub(crate) faults: Arc<Faults>,
}

fn object_store_failed() -> object_store::Error {
    object_store::Error::Generic {
        store: "faulty",
        source: "the call was cut short".into(),
    }
}

impl std::fmt::Display for FaultyObjects {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("faulty")
    }
}

#[async_trait]
impl ObjectStore for FaultyObjects {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<PutResult> {
        self.call(self.objects.put_opts(at, payload, options)).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> object_store::Result<Box<dyn MultipartUpload>> {
        self.objects.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> object_store::Result<GetResult> {
        self.objects.get_opts(at, options).await
    }

    fn delete_stream(
        &self,
        all: BoxStream<'static, object_store::Result<Path>>,
    ) -> BoxStream<'static, object_store::Result<Path>> {
        let (objects, faults) = (Arc::clone(&self.objects), Arc::clone(&self.faults));
        all.then(move |path| {
            let (objects, fault) = (Arc::clone(&objects), faults.step());
            async move {
                let path = path?;
                // One that isn't there is an error at some vendors, and a step all the same.
                let deleted = match fault {
                    Some(When::Before) => Ok(()),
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

impl FaultyObjects {
    async fn call<T>(
        &self,
        call: impl Future<Output = object_store::Result<T>>,
    ) -> object_store::Result<T> {
        match self.faults.step() {
            None => call.await,
            Some(When::Before) => Err(object_store_failed()),
            Some(When::After) => {
                call.await?;
                Err(object_store_failed())
            }
        }
    }
}

#[async_trait]
impl MultipartStore for FaultyObjects {
    async fn create_multipart(&self, at: &Path) -> object_store::Result<MultipartId> {
        self.call(self.objects.create_multipart(at)).await
    }

    async fn put_part(
        &self,
        at: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> object_store::Result<PartId> {
        self.call(self.objects.put_part(at, id, index, bytes)).await
    }

    async fn complete_multipart(
        &self,
        at: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> object_store::Result<PutResult> {
        self.call(self.objects.complete_multipart(at, id, parts))
            .await
    }

    async fn abort_multipart(&self, at: &Path, id: &MultipartId) -> object_store::Result<()> {
        self.call(self.objects.abort_multipart(at, id)).await
    }
}

/// What a flush, a compaction or a deletion calls fails where it is told to.
pub(crate) struct FaultySteps(pub(crate) Arc<Faults>);

/// A store whose steps fail as the bucket's calls do.
pub(crate) type FaultyStore = StoreAround<FaultySteps>;

impl Around for FaultySteps {
    async fn around<T: Send>(
        &self,
        step: Step,
        answer: impl Future<Output = Answer<T>> + Send,
    ) -> Answer<T> {
        let may_fail = match step.kind {
            StepKind::Read => step.name == "unsegmented",
            StepKind::Lease | StepKind::Commit => false,
            StepKind::Segment | StepKind::Space => true,
        };
        let failed = || StoreError::Unavailable("the call was cut short".to_owned());
        match may_fail.then(|| self.0.step()).flatten() {
            None => answer.await,
            Some(When::Before) => Err(failed()),
            Some(When::After) => {
                answer.await?;
                Err(failed())
            }
        }
    }
}
