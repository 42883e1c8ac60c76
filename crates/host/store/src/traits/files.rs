//! Files that whole versions reference (05 §16.6).

use async_trait::async_trait;
use engine::rows::{PendingFile, PendingFiles};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};

use crate::error::StoreResult;
use crate::model::{DroppedFile, FetchingSpace, FileUpload, Lease, Shard, StoredFile};

/// The upload, lookup and deletion of files. Commits maintain the references: dropping a version's
/// body also drops its references.
#[async_trait]
pub trait FileStore: Send + Sync {
    /// At most `limit` files to fetch, continuing after `after`. They are in descending order of
    /// the time they became wanted, then id, then size.
    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&PendingFile>,
        limit: usize,
    ) -> StoreResult<PendingFiles>;

    /// At most `limit` hosted spaces with files to fetch, continuing after `after`. The space that
    /// has waited longest comes first, and spaces that await a restore are omitted.
    async fn spaces_with_files_to_fetch(
        &self,
        shard: Shard,
        after: Option<FetchingSpace>,
        limit: usize,
    ) -> StoreResult<Vec<FetchingSpace>>;

    /// At most `limit` versions after `after`, in commit order, whose files are not fetched because
    /// the version did not stand when it was committed.
    async fn withheld_versions(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// The progress of a file's upload. `None` if none was started or the file is no longer wanted.
    async fn file_upload(
        &self,
        space: &ContentId,
        file: &FileRef,
    ) -> StoreResult<Option<FileUpload>>;

    /// Records the start of an upload, replacing any earlier one, which the caller must have
    /// aborted. The size must have been verified against the id. False, with no change, if the file
    /// is no longer wanted.
    async fn begin_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> StoreResult<bool>;

    /// Records an uploaded part, which then counts toward the space's size. False if the file is no
    /// longer wanted or `upload` is not the recorded upload.
    async fn record_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> StoreResult<bool>;

    /// Records that a file and its chunk list are complete in the bucket. The whole file then
    /// counts toward the space's size, and other sizes of its id are no longer fetched. False if
    /// the file is unreferenced or being deleted, in which case it is queued for deletion.
    async fn finish_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
    ) -> StoreResult<bool>;

    /// Looks up a stored file that a whole version references. Takes the same time if there is
    /// none.
    async fn stored_file(&self, space: &ContentId, id: &FileId) -> StoreResult<Option<StoredFile>>;

    /// At most `limit` stored files with ids after `after`, ordered by id.
    async fn stored_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> StoreResult<Vec<StoredFile>>;

    /// Records that a stored file is missing or damaged in the bucket. Its objects are deleted, and
    /// then it is fetched again.
    async fn mark_file_lost(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> StoreResult<()>;

    /// At most `limit` spaces with files that are lost or were dropped by `cutoff` (seconds since
    /// 1970), oldest first.
    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> StoreResult<Vec<ContentId>>;

    /// Starts deleting at most `limit` files dropped by `cutoff`, oldest first. Unfinished
    /// deletions are returned again. For a space that is being deleted, this covers every file with
    /// objects in the bucket.
    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> StoreResult<Vec<DroppedFile>>;

    /// Records that files were deleted from the bucket. A file that was referenced again in the
    /// meantime is fetched again; one that was uploaded again is deleted again.
    async fn finish_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[FileRef],
    ) -> StoreResult<()>;
}
