//! Deleting from the bucket what no version names any more.

use minca_record::content_id::ContentId;
use minca_record::files::NamedFile;
use store::{Lease, Store};

use super::FilePlace;
use crate::bucket::Bucket;
use crate::flush::FlushError;

/// Files deleted in one step: with their chunk lists, as many objects as one request takes.
const AT_ONCE: usize = 500;

/// Deletes files of a space dropped no later than `cutoff` (seconds since 1970), and aborts their uploads.
/// False once there was nothing to delete. Cut short anywhere, it is called again.
///
/// # Errors
/// The store or the bucket did not answer, or the lease is over.
pub async fn delete_dropped_files(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    cutoff: u64,
) -> Result<bool, FlushError> {
    let dropped = store
        .begin_deleting_files(lease, space, cutoff, AT_ONCE)
        .await?;
    if dropped.is_empty() {
        return Ok(false);
    }
    let mut places = Vec::with_capacity(dropped.len());
    for file in &dropped {
        let place = FilePlace {
            space: *space,
            writer: file.writer,
            file: file.named.id,
        };
        if let Some(upload) = &file.upload {
            bucket.give_up_file(&place, upload).await?;
        }
        places.push(place);
    }
    bucket.delete_files(&places).await?;
    let gone: Vec<NamedFile> = dropped.iter().map(|file| file.named).collect();
    store.end_deleting_files(lease, space, &gone).await?;
    Ok(true)
}
