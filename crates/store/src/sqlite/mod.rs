//! [`Store`] over one SQLite file: one process, no services.
//!
//! One connection writes, so transactions never wait for one another inside
//! SQLite; a few read beside it, each statement on a snapshot of its own (WAL).
//! Every step is a single statement or a single transaction, so what it gives
//! back was so at one moment.

mod arrays;
mod attaching;
mod audit;
mod behind;
mod clock;
mod cluster;
mod commit;
mod compacting;
mod control;
mod deleting;
mod error;
mod facts;
mod files;
mod giving_up;
mod holding;
mod lease;
mod listing;
mod maintenance;
mod narrowing;
mod open;
mod passes;
#[cfg(test)]
mod plans;
mod proving;
mod rate_limits;
mod read;
mod reader;
mod reasons;
mod recovery;
mod requests;
mod restoring;
mod room;
mod rows;
mod runs;
mod segments;
mod spaces;
mod subscriptions;
mod suspending;

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engine::rows::{OpenedSpace, PendingFile, PendingFiles, RowQuery, RowSet, StoredVersion};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use sqlx::SqlitePool;

use crate::cluster::notifications::Notifier;
use crate::lease::fenced_unless;
use crate::{
    BackedUpSpace, BackupLag, BatchError, DroppedFile, FileUpload, FlushBacklog, HostedSpace,
    Lease, NewSpace, PendingMetadata, ReadPolicy, RollbackDetector, SegmentKey, SegmentReplacement,
    SegmentRow, Shard, SpaceBatch, SpaceCounters, Store, StoreError, StoreWriter, StoredFile,
};

pub use open::{DATABASE_FILE, LOCK_FILE, OpenError, is_folder_locked, lock_folder};
pub use reader::SqliteReader;

/// The one shard of a SQLite store: there is one process to own it.
const SHARD: Shard = Shard(0);

/// Where entries live: a SQLite file in a data folder.
#[derive(Clone)]
pub struct SqliteStore {
    /// One connection.
    writer: SqlitePool,
    /// One that deletes versions, see [`lease::begin_removing`].
    remover: SqlitePool,
    readers: SqlitePool,
    /// Locked for as long as the store exists, so that no second one opens the folder. `None` of who only
    /// reads beside that one.
    lock: Option<Arc<File>>,
    detector: Arc<RollbackDetector>,
    notifier: Notifier,
    maintenance: Arc<tokio::sync::RwLock<()>>,
    /// Set in the handle of the leader's jobs.
    leader: Option<crate::LeaderLease>,
}

#[async_trait]
impl Store for SqliteStore {
    fn control(&self) -> &dyn crate::ControlStore {
        self
    }

    fn shards(&self) -> u32 {
        1
    }

    fn shard_of(&self, _space: &ContentId) -> Shard {
        SHARD
    }

    async fn renew_lease(&self, lease: &Lease, lasts: Duration) -> Result<(), StoreError> {
        fenced_unless(cluster::renew(&self.writer, lease, lasts).await?)
    }

    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError> {
        fenced_unless(cluster::release(self, lease).await?)
    }

    async fn host_space(&self, lease: &Lease, space: &NewSpace) -> Result<HostedSpace, StoreError> {
        spaces::carry(&self.writer, lease, space).await
    }

    async fn unhost_space(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        spaces::stop_carrying(&self.writer, lease, space).await
    }

    async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<HostedSpace>, StoreError> {
        spaces::carried(&self.readers, after, limit).await
    }

    async fn read_policy(&self, space: &ContentId) -> Result<Option<ReadPolicy>, StoreError> {
        spaces::door(&self.readers, space).await
    }

    async fn open_space(&self, space: &ContentId) -> Result<Option<OpenedSpace>, StoreError> {
        read::open(&self.readers, space).await
    }

    async fn read(&self, space: &ContentId, wanted: &RowQuery) -> Result<RowSet, StoreError> {
        read::read(&self.readers, space, wanted).await
    }

    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> Result<Vec<Vec<Run>>, StoreError> {
        runs::read(&self.readers, space, collections, depth).await
    }

    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> Result<Vec<Vec<Item>>, StoreError> {
        runs::items(&self.readers, space, collection, depth, spans).await
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError> {
        read::versions(&self.readers, space, ids, max_bytes).await
    }

    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> Result<Vec<Result<(), BatchError>>, StoreError> {
        commit::commit(&self.writer, &self.detector, lease, batches).await
    }

    async fn schedule_restores(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
        also_held: bool,
    ) -> Result<u64, StoreError> {
        restoring::carry_lost(&self.writer, lease, spaces, also_held).await
    }

    async fn spaces_to_restore(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        restoring::spaces_to_restore(&self.readers, shard, limit).await
    }

    async fn record_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError> {
        restoring::note_dropped_bodies(&self.writer, lease, space, versions).await
    }

    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        restoring::mark_restored(&self.writer, lease, space).await
    }

    async fn pending_metadata_backups(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<PendingMetadata>, StoreError> {
        listing::spaces_to_list(&self.readers, shard, limit).await
    }

    async fn pending_metadata_backup(
        &self,
        space: &ContentId,
    ) -> Result<Option<PendingMetadata>, StoreError> {
        listing::unlisted(&self.readers, space).await
    }

    async fn mark_metadata_backed_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> Result<(), StoreError> {
        listing::mark_listed(&self.writer, lease, space, revision).await
    }

    async fn spaces_to_flush(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        segments::spaces_to_segment(&self.readers, shard, limit).await
    }

    async fn backup_lag(
        &self,
        shards: &[Shard],
        most_files: usize,
    ) -> Result<BackupLag, StoreError> {
        behind::behind(&self.readers, shards, most_files).await
    }

    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError> {
        segments::unsegmented(&self.readers, space, max_bytes).await
    }

    async fn flush_backlog(&self, space: &ContentId) -> Result<Option<FlushBacklog>, StoreError> {
        segments::backlog(&self.readers, space).await
    }

    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        fresh: [u8; 16],
    ) -> Result<StoreWriter, StoreError> {
        segments::store_writer(&self.writer, lease, space, fresh).await
    }

    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> Result<(), StoreError> {
        segments::mark_writer_announced(&self.writer, lease, space, writer).await
    }

    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> Result<(), StoreError> {
        segments::record_segment(&self.writer, lease, space, segment).await
    }

    /// None does: segments are recorded in one transaction.
    async fn refresh_flush_state(&self, _: &Lease, _: &ContentId) -> Result<(), StoreError> {
        Ok(())
    }

    async fn store_writers(&self, space: &ContentId) -> Result<Vec<[u8; 16]>, StoreError> {
        segments::store_writers(&self.readers, space).await
    }

    async fn segments(&self, space: &ContentId) -> Result<Vec<SegmentRow>, StoreError> {
        segments::segments(&self.readers, space).await
    }

    async fn segment_keys(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError> {
        segments::segment_keys(&self.readers, space).await
    }

    async fn spaces_to_compact(
        &self,
        shard: Shard,
        waited: Duration,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        compacting::spaces_to_compact(&self.readers, shard, waited, limit).await
    }

    async fn dropped_bodies(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        compacting::dropped_bodies(&self.readers, space).await
    }

    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> Result<(), StoreError> {
        compacting::replace_segments(&self.writer, lease, space, replacement).await
    }

    async fn replaced_segments(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError> {
        compacting::replaced_segments(&self.readers, space).await
    }

    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        compacting::mark_compacted(&self.writer, lease, space).await
    }

    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        deleting::begin_deleting(&self.writer, lease, space).await
    }

    async fn spaces_to_delete(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        deleting::spaces_to_delete(&self.readers, shard, limit).await
    }

    async fn delete_rows(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        deleting::delete_some(&self.writer, &self.remover, lease, space).await
    }

    async fn finish_deleting(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        deleting::end_deleting(&self.writer, lease, space).await
    }

    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&PendingFile>,
        limit: usize,
    ) -> Result<PendingFiles, StoreError> {
        files::to_fetch(&self.readers, space, after, limit).await
    }

    async fn withheld_versions(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        files::withheld(&self.readers, space, after, limit).await
    }

    async fn file_upload(
        &self,
        space: &ContentId,
        file: &FileRef,
    ) -> Result<Option<FileUpload>, StoreError> {
        files::upload(&self.readers, space, file).await
    }

    async fn begin_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Result<bool, StoreError> {
        files::begin(&self.writer, lease, space, file, writer, upload).await
    }

    async fn record_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> Result<bool, StoreError> {
        files::note_part(&self.writer, lease, space, file, upload, (index, tag)).await
    }

    async fn finish_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
    ) -> Result<bool, StoreError> {
        files::keep(&self.writer, lease, space, file, writer).await
    }

    async fn stored_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> Result<Option<StoredFile>, StoreError> {
        files::kept(&self.readers, space, id).await
    }

    async fn stored_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<StoredFile>, StoreError> {
        files::kept_files(&self.readers, space, after, limit).await
    }

    async fn mark_file_lost(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> Result<(), StoreError> {
        files::lose(&self.writer, lease, space, id).await
    }

    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        files::spaces_with_dropped_files(&self.readers, shard, cutoff, limit).await
    }

    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<DroppedFile>, StoreError> {
        files::begin_deleting(&self.writer, lease, space, cutoff, limit).await
    }

    async fn finish_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[FileRef],
    ) -> Result<(), StoreError> {
        files::end_deleting(&self.writer, lease, space, files).await
    }

    async fn bytes_used(&self, space: &ContentId) -> Result<u64, StoreError> {
        read::bytes_taken(&self.readers, space).await
    }

    async fn removed_versions(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        compacting::removed_versions(&self.readers, space).await
    }

    async fn space_counters(&self, space: &ContentId) -> Result<Option<SpaceCounters>, StoreError> {
        proving::tally(&self.readers, space).await
    }

    async fn requeue_for_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError> {
        proving::segment_again(&self.writer, lease, space, versions).await
    }

    async fn quarantine(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        proving::set_aside(&self.writer, lease, space).await
    }

    async fn spaces_to_scrub(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<(ContentId, Duration)>, StoreError> {
        proving::spaces_to_prove(&self.readers, shard, limit).await
    }

    async fn mark_scrubbed(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_whole: bool,
    ) -> Result<(), StoreError> {
        proving::mark_proven(&self.writer, lease, space, is_whole).await
    }

    async fn host_property(&self, name: &str) -> Result<Option<String>, StoreError> {
        facts::host_fact(&self.readers, name).await
    }

    async fn init_host_property(&self, name: &str, value: &str) -> Result<String, StoreError> {
        facts::keep_host_fact(&self.writer, name, value).await
    }

    async fn probe(&self) -> Result<(), StoreError> {
        facts::probe(&self.writer).await
    }

    async fn close(&self) {
        // Readers first: the last connection to go folds the log into the file.
        self.readers.close().await;
        self.remover.close().await;
        self.writer.close().await;
        // The folder is free from here on, even while somebody still holds the store.
        if let Some(Err(error)) = self.lock.as_deref().map(File::unlock) {
            tracing::warn!(%error, "cannot unlock the data folder; the lock is released when the process exits");
        }
    }
}
