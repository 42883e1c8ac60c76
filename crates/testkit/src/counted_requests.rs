//! An object store that counts what it is asked for, as a vendor's bill does, over one that
//! works.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartId, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};

/// Objects that S3 lists on a page, and deletes by one request.
const PER_REQUEST: usize = 1_000;

/// Requests by kind, as S3 counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    pub puts: u64,
    pub gets: u64,
    /// Pages of listings.
    pub lists: u64,
    /// Batches of deletions.
    pub deletes: u64,
    pub bytes_put: u64,
    pub bytes_got: u64,
}

impl Requests {
    pub fn all(&self) -> u64 {
        self.puts + self.gets + self.lists + self.deletes
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Counted<S: ?Sized> {
    objects: Arc<S>,
    requests: Arc<Mutex<Requests>>,
    /// Gets under way, and the most there were.
    gets: Arc<Mutex<(usize, usize)>>,
}

impl<S: ?Sized> Clone for Counted<S> {
    fn clone(&self) -> Self {
        Self {
            objects: self.objects.clone(),
            requests: self.requests.clone(),
            gets: self.gets.clone(),
        }
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> Counted<S> {
    pub fn new(objects: Arc<S>) -> Self {
        Counted {
            objects,
            requests: Arc::default(),
            gets: Arc::default(),
        }
    }

    /// The requests made during the next `period`. Resets the counts.
    pub async fn during(&self, period: std::time::Duration) -> Requests {
        self.take();
        tokio::time::sleep(period).await;
        self.take()
    }

    /// What was asked for since this was last called.
    pub fn take(&self) -> Requests {
        std::mem::take(&mut *self.requests.lock().unwrap())
    }

    /// The most gets that were under way at a time.
    pub fn most_gets_at_once(&self) -> usize {
        self.gets.lock().unwrap().1
    }

    fn count(&self, count: impl FnOnce(&mut Requests)) {
        count(&mut self.requests.lock().unwrap());
    }

    /// Counts a request for the first of each page of what goes by.
    fn by_pages<T: 'static>(
        &self,
        all: BoxStream<'static, Result<T>>,
        count: fn(&mut Requests),
    ) -> BoxStream<'static, Result<T>> {
        let counted = self.clone();
        all.enumerate()
            .map(move |(nth, one)| {
                if nth.is_multiple_of(PER_REQUEST) {
                    counted.count(count);
                }
                one
            })
            .boxed()
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> std::fmt::Display for Counted<S> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "counted {}", self.objects)
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> ObjectStore for Counted<S> {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.count(|requests| {
            requests.puts += 1;
            requests.bytes_put += payload.content_length() as u64;
        });
        self.objects.put_opts(at, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.count(|requests| requests.puts += 1);
        self.objects.put_multipart_opts(at, options).await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        self.count(|requests| requests.gets += 1);
        {
            let mut gets = self.gets.lock().unwrap();
            *gets = (gets.0 + 1, gets.1.max(gets.0 + 1));
        }
        // Whoever asks for several at once has them all under way now.
        tokio::task::yield_now().await;
        let got = self.objects.get_opts(at, options).await;
        self.gets.lock().unwrap().0 -= 1;
        let got = got?;
        self.count(|requests| requests.bytes_got += got.range.end - got.range.start);
        Ok(got)
    }

    fn delete_stream(
        &self,
        all: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let all = self.by_pages(all, |requests| requests.deletes += 1);
        self.objects.delete_stream(all)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        // An empty listing is a page too.
        self.count(|requests| requests.lists += 1);
        let counted = self.clone();
        let listed = self.objects.list(prefix).enumerate();
        listed
            .map(move |(nth, one)| {
                if nth > 0 && nth.is_multiple_of(PER_REQUEST) {
                    counted.count(|requests| requests.lists += 1);
                }
                one
            })
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.count(|requests| requests.lists += 1);
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.count(|requests| requests.puts += 1);
        self.objects.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> MultipartStore for Counted<S> {
    async fn create_multipart(&self, at: &Path) -> Result<MultipartId> {
        self.count(|requests| requests.puts += 1);
        self.objects.create_multipart(at).await
    }

    async fn put_part(
        &self,
        at: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.count(|requests| {
            requests.puts += 1;
            requests.bytes_put += bytes.content_length() as u64;
        });
        self.objects.put_part(at, id, index, bytes).await
    }

    async fn complete_multipart(
        &self,
        at: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.count(|requests| requests.puts += 1);
        self.objects.complete_multipart(at, id, parts).await
    }

    async fn abort_multipart(&self, at: &Path, id: &MultipartId) -> Result<()> {
        self.count(|requests| requests.deletes += 1);
        self.objects.abort_multipart(at, id).await
    }
}
