//! Adds `Content-MD5` to uploads, for a bucket that demands it, as S3 does under Object Lock.
//!
//! Some servers reject the newer checksum headers, and hashing costs CPU time. The header is
//! therefore sent only after it has turned a rejected upload into a successful one.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::TryStreamExt;
use md5::{Digest, Md5};
use object_store::client::{HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService};

/// Wraps the HTTP client of one bucket.
#[derive(Debug)]
pub(super) struct ContentMd5<S> {
    inner: S,
    is_required: AtomicBool,
}

impl<S: HttpService> ContentMd5<S> {
    pub(super) fn new(inner: S) -> ContentMd5<S> {
        ContentMd5 {
            inner,
            is_required: AtomicBool::new(false),
        }
    }

    async fn call_with_digest(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut chunks = HttpResponseBody::new(request.body().clone()).bytes_stream();
        let mut digest = Md5::new();
        while let Some(chunk) = chunks.try_next().await? {
            digest.update(&chunk);
        }
        if let Ok(value) = data_encoding::BASE64.encode(&digest.finalize()).parse() {
            request.headers_mut().insert("content-md5", value);
        }
        self.inner.call(request).await
    }
}

#[async_trait]
impl<S: HttpService> HttpService for ContentMd5<S> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() != "PUT" {
            return self.inner.call(request).await;
        }
        if self.is_required.load(Ordering::Relaxed) {
            return self.call_with_digest(request).await;
        }
        let response = self.inner.call(request.clone()).await?;
        if response.status() == 400
            && let Ok(second) = self.call_with_digest(request).await
            && second.status().is_success()
        {
            self.is_required.store(true, Ordering::Relaxed);
            return Ok(second);
        }
        Ok(response)
    }
}
