//! Uploads in-memory data as a multipart object, for probes and conformance checks.

use bytes::Bytes;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStore, ObjectStoreExt, Result};

use crate::files::FILE_PART_BYTES;

/// A part size that every provider accepts. Only the last part may be smaller.
pub(crate) const PART_BYTES: usize = FILE_PART_BYTES as usize;

/// Uploads an object from `parts`. Aborts the upload if one fails.
pub(crate) async fn put_parts(
    store: &dyn ObjectStore,
    path: &Path,
    parts: impl IntoIterator<Item = Bytes>,
) -> Result<()> {
    let mut upload = store.put_multipart(path).await?;
    let result = put_all(&mut *upload, parts).await;
    if result.is_err() {
        // Best effort: report the original failure, which likely affects the abort too.
        let _ = upload.abort().await;
    }
    result
}

async fn put_all(
    upload: &mut dyn MultipartUpload,
    parts: impl IntoIterator<Item = Bytes>,
) -> Result<()> {
    for part in parts {
        upload.put_part(part.into()).await?;
    }
    upload.complete().await?;
    Ok(())
}
