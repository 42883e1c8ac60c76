//! [`Store`] over Postgres: several processes, one database.
//!
//! Every step is a single statement or a single transaction, so what it gives back was so
//! at one moment. A round trip costs more than a row, so statements take arrays and a
//! group commit is a few statements, however many batches it holds.

mod attaching;
mod audit;
mod behind;
mod clock;
mod cluster;
mod collection_name;
mod commit;
mod compacting;
mod connect;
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
mod migrate;
mod narrowing;
mod notifications;
mod open;
mod options;
mod passes;
mod pool;
mod proving;
mod rate_limits;
mod read;
mod reader;
mod reasons;
mod recovery;
mod requests;
mod restoring;
mod room;
mod runs;
mod segments;
mod spaces;
mod subscriptions;
mod suspending;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engine::rows::{OpenedSpace, PendingFile, PendingFiles, RowQuery, RowSet, StoredVersion};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use tokio::time::timeout;

use crate::failure::unavailable;
use crate::lease::fenced_unless;
use crate::{
    BackedUpSpace, BackupLag, BatchError, DroppedFile, FileUpload, FlushBacklog, HostedSpace,
    Lease, NewSpace, PendingMetadata, ReadPolicy, SegmentKey, SegmentReplacement, SegmentRow,
    Shard, SpaceBatch, SpaceCounters, Store, StoreError, StoreWriter, StoredFile,
};

pub use connect::has_password;
pub use migrate::{DEFAULT_SHARDS, Migrated, migrate};
pub use open::OpenError;
pub use options::{PostgresOptions, RESERVED_CONNECTIONS};
pub use reader::PostgresReader;

use lease::shard_of;
use pool::Pool;

/// Where entries live: a Postgres database, which several processes may have open.
#[derive(Clone)]
pub struct PostgresStore {
    pool: Arc<Pool>,
    notifications: Arc<notifications::Notifications>,
    /// No step takes longer.
    longest_step: Duration,
    /// Into how many shards the database is divided, for good.
    shards: u32,
    maintenance: Arc<tokio::sync::RwLock<()>>,
    /// Set in the handle of the leader's jobs.
    leader: Option<crate::LeaderLease>,
}

impl PostgresStore {
    /// Gives up on a step that Postgres says nothing about. It ends each statement before
    /// that itself: what ran it is gone, or the way there is.
    async fn within<T>(
        &self,
        step: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let answer = timeout(self.longest_step, step).await;
        let answer = answer.unwrap_or_else(|_| Err(unavailable(error::NO_ANSWER)));
        answer.inspect_err(|error| self.pool.evict_if_demoted(error))
    }
}

#[async_trait]
impl Store for PostgresStore {
    fn control(&self) -> &dyn crate::ControlStore {
        self
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn shard_of(&self, space: &ContentId) -> Shard {
        shard_of(space, self.shards)
    }

    async fn renew_lease(&self, lease: &Lease, lasts: Duration) -> Result<(), StoreError> {
        let renewal = cluster::renew(&self.pool, lease, lasts);
        fenced_unless(self.within(renewal).await?)
    }

    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError> {
        fenced_unless(self.within(cluster::release(&self.pool, &[*lease])).await?)
    }

    async fn host_space(&self, lease: &Lease, space: &NewSpace) -> Result<HostedSpace, StoreError> {
        self.within(spaces::carry(&self.pool, self.shards, lease, space))
            .await
    }

    async fn unhost_space(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        self.within(spaces::stop_carrying(&self.pool, self.shards, lease, space))
            .await
    }

    async fn hosted_spaces(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<HostedSpace>, StoreError> {
        self.within(spaces::carried(&self.pool, after, limit)).await
    }

    async fn read_policy(&self, space: &ContentId) -> Result<Option<ReadPolicy>, StoreError> {
        self.within(spaces::door(&self.pool, space)).await
    }

    async fn open_space(&self, space: &ContentId) -> Result<Option<OpenedSpace>, StoreError> {
        self.within(read::open(&self.pool, space)).await
    }

    async fn read(&self, space: &ContentId, wanted: &RowQuery) -> Result<RowSet, StoreError> {
        self.within(read::read(&self.pool, space, wanted)).await
    }

    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> Result<Vec<Vec<Run>>, StoreError> {
        self.within(runs::read(&self.pool, space, collections, depth))
            .await
    }

    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> Result<Vec<Vec<Item>>, StoreError> {
        self.within(runs::items(&self.pool, space, collection, depth, spans))
            .await
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError> {
        self.within(read::versions(&self.pool, space, ids, max_bytes))
            .await
    }

    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> Result<Vec<Result<(), BatchError>>, StoreError> {
        self.within(commit::commit(&self.pool, lease, batches))
            .await
    }

    async fn schedule_restores(
        &self,
        lease: &Lease,
        spaces: &[BackedUpSpace],
        also_held: bool,
    ) -> Result<u64, StoreError> {
        self.within(restoring::carry_lost(
            &self.pool,
            self.shards,
            lease,
            spaces,
            also_held,
        ))
        .await
    }

    async fn spaces_to_restore(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(restoring::spaces_to_restore(&self.pool, shard, limit))
            .await
    }

    async fn record_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError> {
        let noted = restoring::note_dropped_bodies(&self.pool, lease, space, versions);
        self.within(noted).await
    }

    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        self.within(restoring::mark_restored(&self.pool, lease, space))
            .await
    }

    async fn pending_metadata_backups(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<PendingMetadata>, StoreError> {
        self.within(listing::spaces_to_list(&self.pool, shard, limit))
            .await
    }

    async fn pending_metadata_backup(
        &self,
        space: &ContentId,
    ) -> Result<Option<PendingMetadata>, StoreError> {
        self.within(listing::unlisted(&self.pool, space)).await
    }

    async fn mark_metadata_backed_up(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> Result<(), StoreError> {
        self.within(listing::mark_listed(&self.pool, lease, space, revision))
            .await
    }

    async fn spaces_to_flush(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(segments::spaces_to_segment(&self.pool, shard, limit))
            .await
    }

    async fn backup_lag(
        &self,
        shards: &[Shard],
        most_files: usize,
    ) -> Result<BackupLag, StoreError> {
        self.within(behind::behind(&self.pool, shards, most_files))
            .await
    }

    async fn unflushed_versions(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError> {
        self.within(segments::unsegmented(&self.pool, space, max_bytes))
            .await
    }

    async fn flush_backlog(&self, space: &ContentId) -> Result<Option<FlushBacklog>, StoreError> {
        self.within(segments::backlog(&self.pool, space)).await
    }

    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        fresh: [u8; 16],
    ) -> Result<StoreWriter, StoreError> {
        self.within(segments::store_writer(&self.pool, lease, space, fresh))
            .await
    }

    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> Result<(), StoreError> {
        self.within(segments::mark_writer_announced(
            &self.pool, lease, space, writer,
        ))
        .await
    }

    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> Result<(), StoreError> {
        self.within(segments::record_segment(&self.pool, lease, space, segment))
            .await
    }

    async fn refresh_flush_state(
        &self,
        lease: &Lease,
        space: &ContentId,
    ) -> Result<(), StoreError> {
        self.within(segments::note_what_waits(&self.pool, lease, space))
            .await
    }

    async fn store_writers(&self, space: &ContentId) -> Result<Vec<[u8; 16]>, StoreError> {
        self.within(segments::store_writers(&self.pool, space))
            .await
    }

    async fn segments(&self, space: &ContentId) -> Result<Vec<SegmentRow>, StoreError> {
        self.within(segments::segments(&self.pool, space)).await
    }

    async fn segment_keys(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError> {
        self.within(segments::segment_keys(&self.pool, space)).await
    }

    async fn spaces_to_compact(
        &self,
        shard: Shard,
        waited: Duration,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(compacting::spaces_to_compact(
            &self.pool, shard, waited, limit,
        ))
        .await
    }

    async fn dropped_bodies(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        self.within(compacting::dropped_bodies(&self.pool, space))
            .await
    }

    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &SegmentReplacement,
    ) -> Result<(), StoreError> {
        let step = compacting::replace_segments(&self.pool, lease, space, replacement);
        self.within(step).await
    }

    async fn replaced_segments(&self, space: &ContentId) -> Result<Vec<SegmentKey>, StoreError> {
        self.within(compacting::replaced_segments(&self.pool, space))
            .await
    }

    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        self.within(compacting::mark_compacted(&self.pool, lease, space))
            .await
    }

    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        self.within(deleting::begin_deleting(&self.pool, lease, space))
            .await
    }

    async fn spaces_to_delete(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(deleting::spaces_to_delete(&self.pool, shard, limit))
            .await
    }

    async fn delete_rows(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        self.within(deleting::delete_some(&self.pool, lease, space))
            .await
    }

    async fn finish_deleting(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        self.within(deleting::end_deleting(
            &self.pool,
            self.shards,
            lease,
            space,
        ))
        .await
    }

    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&PendingFile>,
        limit: usize,
    ) -> Result<PendingFiles, StoreError> {
        self.within(files::to_fetch(&self.pool, space, after, limit))
            .await
    }

    async fn withheld_versions(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(files::withheld(&self.pool, space, after, limit))
            .await
    }

    async fn file_upload(
        &self,
        space: &ContentId,
        file: &FileRef,
    ) -> Result<Option<FileUpload>, StoreError> {
        self.within(files::upload(&self.pool, space, file)).await
    }

    async fn begin_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Result<bool, StoreError> {
        self.within(files::begin(&self.pool, lease, space, file, writer, upload))
            .await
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
        self.within(files::note_part(
            &self.pool,
            lease,
            space,
            file,
            upload,
            (index, tag),
        ))
        .await
    }

    async fn finish_file_upload(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &FileRef,
        writer: [u8; 16],
    ) -> Result<bool, StoreError> {
        self.within(files::keep(&self.pool, lease, space, file, writer))
            .await
    }

    async fn stored_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> Result<Option<StoredFile>, StoreError> {
        self.within(files::kept(&self.pool, space, id)).await
    }

    async fn stored_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<StoredFile>, StoreError> {
        self.within(files::kept_files(&self.pool, space, after, limit))
            .await
    }

    async fn mark_file_lost(
        &self,
        lease: &Lease,
        space: &ContentId,
        id: &FileId,
    ) -> Result<(), StoreError> {
        self.within(files::lose(&self.pool, lease, space, id)).await
    }

    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        let step = files::spaces_with_dropped_files(&self.pool, shard, cutoff, limit);
        self.within(step).await
    }

    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> Result<Vec<DroppedFile>, StoreError> {
        let step = files::begin_deleting(&self.pool, lease, space, cutoff, limit);
        self.within(step).await
    }

    async fn finish_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[FileRef],
    ) -> Result<(), StoreError> {
        self.within(files::end_deleting(&self.pool, lease, space, files))
            .await
    }

    async fn bytes_used(&self, space: &ContentId) -> Result<u64, StoreError> {
        self.within(read::bytes_taken(&self.pool, space)).await
    }

    async fn removed_versions(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        self.within(compacting::removed_versions(&self.pool, space))
            .await
    }

    async fn space_counters(&self, space: &ContentId) -> Result<Option<SpaceCounters>, StoreError> {
        self.within(proving::tally(&self.pool, space)).await
    }

    async fn requeue_for_flush(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError> {
        self.within(proving::segment_again(&self.pool, lease, space, versions))
            .await
    }

    async fn quarantine(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        self.within(proving::set_aside(&self.pool, self.shards, lease, space))
            .await
    }

    async fn spaces_to_scrub(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<(ContentId, Duration)>, StoreError> {
        self.within(proving::spaces_to_prove(&self.pool, shard, limit))
            .await
    }

    async fn mark_scrubbed(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_whole: bool,
    ) -> Result<(), StoreError> {
        self.within(proving::mark_proven(&self.pool, lease, space, is_whole))
            .await
    }

    async fn host_property(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.within(facts::host_fact(&self.pool, name)).await
    }

    async fn init_host_property(&self, name: &str, value: &str) -> Result<String, StoreError> {
        self.within(facts::keep_host_fact(&self.pool, name, value))
            .await
    }

    async fn probe(&self) -> Result<(), StoreError> {
        self.within(facts::probe(&self.pool)).await
    }

    async fn close(&self) {
        self.notifications.close();
        self.pool.close().await;
    }
}
