//! An object store wrapper that counts requests the way an S3 provider bills them.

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

/// Number of objects per S3 listing page or batch delete.
const OBJECTS_PER_REQUEST: usize = 1_000;

/// Request counts by type, as S3 bills them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub puts: u64,
    pub gets: u64,
    /// Listing pages.
    pub lists: u64,
    /// Batch deletes.
    pub deletes: u64,
    pub bytes_written: u64,
    pub bytes_read: u64,
}

impl RequestCounts {
    pub fn total(&self) -> u64 {
        self.puts + self.gets + self.lists + self.deletes
    }
}

/// Wraps an object store and counts its requests. Clones share their counts.
#[derive(Debug)]
pub struct MeteredBucket<S: ?Sized> {
    inner: Arc<S>,
    requests: Arc<Mutex<RequestCounts>>,
    gets: Arc<Mutex<Concurrency>>,
}

#[derive(Debug, Default)]
struct Concurrency {
    current: usize,
    peak: usize,
}

impl<S: ?Sized> Clone for MeteredBucket<S> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            requests: self.requests.clone(),
            gets: self.gets.clone(),
        }
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> MeteredBucket<S> {
    pub fn new(inner: Arc<S>) -> Self {
        MeteredBucket {
            inner,
            requests: Arc::default(),
            gets: Arc::default(),
        }
    }

    /// The requests made during the next `period`. Resets the counts.
    pub async fn during(&self, period: std::time::Duration) -> RequestCounts {
        self.take();
        tokio::time::sleep(period).await;
        self.take()
    }

    /// Returns the counts and resets them.
    pub fn take(&self) -> RequestCounts {
        std::mem::take(&mut *self.requests.lock().unwrap())
    }

    /// The peak number of concurrent GETs.
    pub fn max_concurrent_gets(&self) -> usize {
        self.gets.lock().unwrap().peak
    }

    fn record(&self, record: impl FnOnce(&mut RequestCounts)) {
        record(&mut self.requests.lock().unwrap());
    }

    /// Counts one request per page of `stream`.
    fn count_pages<T: 'static>(
        &self,
        stream: BoxStream<'static, Result<T>>,
        update: fn(&mut RequestCounts),
    ) -> BoxStream<'static, Result<T>> {
        let bucket = self.clone();
        stream
            .enumerate()
            .map(move |(index, entry)| {
                if index.is_multiple_of(OBJECTS_PER_REQUEST) {
                    bucket.record(update);
                }
                entry
            })
            .boxed()
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> std::fmt::Display for MeteredBucket<S> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "metered {}", self.inner)
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> ObjectStore for MeteredBucket<S> {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.record(|requests| {
            requests.puts += 1;
            requests.bytes_written += payload.content_length() as u64;
        });
        self.inner.put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.record(|requests| requests.puts += 1);
        self.inner.put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.record(|requests| requests.gets += 1);
        {
            let mut gets = self.gets.lock().unwrap();
            gets.current += 1;
            gets.peak = gets.peak.max(gets.current);
        }
        // Yield, so that concurrently issued GETs overlap even if the inner store never blocks.
        tokio::task::yield_now().await;
        let result = self.inner.get_opts(path, options).await;
        self.gets.lock().unwrap().current -= 1;
        let result = result?;
        self.record(|requests| requests.bytes_read += result.range.end - result.range.start);
        Ok(result)
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let paths = self.count_pages(paths, |requests| requests.deletes += 1);
        self.inner.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        // An empty listing is a page too.
        self.record(|requests| requests.lists += 1);
        let bucket = self.clone();
        let listed = self.inner.list(prefix).enumerate();
        listed
            .map(move |(index, entry)| {
                if index > 0 && index.is_multiple_of(OBJECTS_PER_REQUEST) {
                    bucket.record(|requests| requests.lists += 1);
                }
                entry
            })
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.record(|requests| requests.lists += 1);
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.record(|requests| requests.puts += 1);
        self.inner.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> MultipartStore for MeteredBucket<S> {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.record(|requests| requests.puts += 1);
        self.inner.create_multipart(path).await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.record(|requests| {
            requests.puts += 1;
            requests.bytes_written += bytes.content_length() as u64;
        });
        self.inner.put_part(path, id, index, bytes).await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.record(|requests| requests.puts += 1);
        self.inner.complete_multipart(path, id, parts).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.record(|requests| requests.deletes += 1);
        self.inner.abort_multipart(path, id).await
    }
}
