//! A multipart upload that is assembled in a staged file and cannot be resumed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};

use super::location::Location;
use super::staging::{PublishMode, StagedFile};
use super::{blocking, publish_staged};

/// An upload in progress. Each part's offset is the total length of the earlier parts, so writes
/// can finish in any order. Dropping an incomplete upload removes its file.
#[derive(Debug)]
pub(super) struct FolderUpload {
    key: Path,
    location: Location,
    /// `None` once completed or aborted.
    staged: Option<Arc<StagedFile>>,
    next_offset: u64,
    written: Arc<AtomicU64>,
}

impl FolderUpload {
    pub(super) fn new(key: Path, location: Location, staged: StagedFile) -> Self {
        Self {
            key,
            location,
            staged: Some(Arc::new(staged)),
            next_offset: 0,
            written: Arc::new(AtomicU64::new(0)),
        }
    }

    fn take_staged(&mut self) -> Result<Arc<StagedFile>> {
        self.staged
            .take()
            .ok_or_else(|| super::map_io_error(&self.key, upload_closed_error()))
    }
}

#[async_trait]
impl MultipartUpload for FolderUpload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let start = self.next_offset;
        let length = payload.content_length() as u64;
        self.next_offset += length;
        let staged = self.staged.clone();
        let written = Arc::clone(&self.written);
        let key = self.key.clone();
        Box::pin(async move {
            blocking(&key, move || {
                let staged = staged.ok_or_else(upload_closed_error)?;
                staged.write_at(&payload, start)?;
                written.fetch_add(length, Ordering::AcqRel);
                Ok(())
            })
            .await
        })
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let staged = self.take_staged()?;
        let is_complete = self.written.load(Ordering::Acquire) == self.next_offset;
        let location = self.location.clone();
        blocking(&self.key, move || {
            if !is_complete {
                return Err(io::Error::other(
                    "a part of the upload has not been written",
                ));
            }
            publish_staged(&staged, &location, PublishMode::Replace)
        })
        .await
    }

    async fn abort(&mut self) -> Result<()> {
        let staged = self.take_staged()?;
        blocking(&self.key, move || {
            drop(staged);
            Ok(())
        })
        .await
    }
}

impl Drop for FolderUpload {
    fn drop(&mut self) {
        let Some(staged) = self.staged.take() else {
            return;
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn_blocking(move || drop(staged)));
        }
    }
}

fn upload_closed_error() -> io::Error {
    io::Error::other("the upload has been completed or aborted")
}
