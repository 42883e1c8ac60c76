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
use engine::rows::{FileToFetch, FilesToFetch, Found, OpenedSpace, StoredVersion, Wanted};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;
use tokio::time::timeout;

use crate::failure::unavailable;
use crate::lease::fenced_unless;
use crate::{
    Backlog, BatchError, Behind, CarriedSpace, Door, DroppedFile, FileUpload, KeptFile, Lease,
    LostSpace, NewSpace, Replacement, SegmentKey, SegmentRow, Shard, SpaceBatch, Store, StoreError,
    StoreWriter, Tally, UnlistedSpace,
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

    async fn carry(&self, lease: &Lease, space: &NewSpace) -> Result<CarriedSpace, StoreError> {
        self.within(spaces::carry(&self.pool, self.shards, lease, space))
            .await
    }

    async fn stop_carrying(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        self.within(spaces::stop_carrying(&self.pool, self.shards, lease, space))
            .await
    }

    async fn carried(
        &self,
        after: Option<ContentId>,
        limit: usize,
    ) -> Result<Vec<CarriedSpace>, StoreError> {
        self.within(spaces::carried(&self.pool, after, limit)).await
    }

    async fn door(&self, space: &ContentId) -> Result<Option<Door>, StoreError> {
        self.within(spaces::door(&self.pool, space)).await
    }

    async fn open(&self, space: &ContentId) -> Result<Option<OpenedSpace>, StoreError> {
        self.within(read::open(&self.pool, space)).await
    }

    async fn read(&self, space: &ContentId, wanted: &Wanted) -> Result<Found, StoreError> {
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

    async fn carry_lost(
        &self,
        lease: &Lease,
        spaces: &[LostSpace],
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

    async fn note_dropped_bodies(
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

    async fn spaces_to_list(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<UnlistedSpace>, StoreError> {
        self.within(listing::spaces_to_list(&self.pool, shard, limit))
            .await
    }

    async fn unlisted(&self, space: &ContentId) -> Result<Option<UnlistedSpace>, StoreError> {
        self.within(listing::unlisted(&self.pool, space)).await
    }

    async fn mark_listed(
        &self,
        lease: &Lease,
        space: &ContentId,
        revision: u64,
    ) -> Result<(), StoreError> {
        self.within(listing::mark_listed(&self.pool, lease, space, revision))
            .await
    }

    async fn spaces_to_segment(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        self.within(segments::spaces_to_segment(&self.pool, shard, limit))
            .await
    }

    async fn behind(&self, shards: &[Shard], most_files: usize) -> Result<Behind, StoreError> {
        self.within(behind::behind(&self.pool, shards, most_files))
            .await
    }

    async fn unsegmented(
        &self,
        space: &ContentId,
        max_bytes: usize,
    ) -> Result<Vec<StoredVersion>, StoreError> {
        self.within(segments::unsegmented(&self.pool, space, max_bytes))
            .await
    }

    async fn backlog(&self, space: &ContentId) -> Result<Option<Backlog>, StoreError> {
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

    async fn none_to_segment(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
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
        replacement: &Replacement,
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

    async fn delete_some(&self, lease: &Lease, space: &ContentId) -> Result<bool, StoreError> {
        self.within(deleting::delete_some(&self.pool, lease, space))
            .await
    }

    async fn end_deleting(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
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
        after: Option<&FileToFetch>,
        limit: usize,
    ) -> Result<FilesToFetch, StoreError> {
        self.within(files::to_fetch(&self.pool, space, after, limit))
            .await
    }

    async fn withheld(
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
        file: &NamedFile,
    ) -> Result<Option<FileUpload>, StoreError> {
        self.within(files::upload(&self.pool, space, file)).await
    }

    async fn begin_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Result<bool, StoreError> {
        self.within(files::begin(&self.pool, lease, space, file, writer, upload))
            .await
    }

    async fn note_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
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

    async fn keep_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
    ) -> Result<bool, StoreError> {
        self.within(files::keep(&self.pool, lease, space, file, writer))
            .await
    }

    async fn kept_file(
        &self,
        space: &ContentId,
        id: &FileId,
    ) -> Result<Option<KeptFile>, StoreError> {
        self.within(files::kept(&self.pool, space, id)).await
    }

    async fn kept_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Result<Vec<KeptFile>, StoreError> {
        self.within(files::kept_files(&self.pool, space, after, limit))
            .await
    }

    async fn lose_file(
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

    async fn end_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[NamedFile],
    ) -> Result<(), StoreError> {
        self.within(files::end_deleting(&self.pool, lease, space, files))
            .await
    }

    async fn bytes_taken(&self, space: &ContentId) -> Result<u64, StoreError> {
        self.within(read::bytes_taken(&self.pool, space)).await
    }

    async fn removed_versions(&self, space: &ContentId) -> Result<Vec<ContentId>, StoreError> {
        self.within(compacting::removed_versions(&self.pool, space))
            .await
    }

    async fn tally(&self, space: &ContentId) -> Result<Option<Tally>, StoreError> {
        self.within(proving::tally(&self.pool, space)).await
    }

    async fn segment_again(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Result<(), StoreError> {
        self.within(proving::segment_again(&self.pool, lease, space, versions))
            .await
    }

    async fn set_aside(&self, lease: &Lease, space: &ContentId) -> Result<(), StoreError> {
        self.within(proving::set_aside(&self.pool, self.shards, lease, space))
            .await
    }

    async fn spaces_to_prove(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<(ContentId, Duration)>, StoreError> {
        self.within(proving::spaces_to_prove(&self.pool, shard, limit))
            .await
    }

    async fn mark_proven(
        &self,
        lease: &Lease,
        space: &ContentId,
        is_whole: bool,
    ) -> Result<(), StoreError> {
        self.within(proving::mark_proven(&self.pool, lease, space, is_whole))
            .await
    }

    async fn host_fact(&self, name: &str) -> Result<Option<String>, StoreError> {
        self.within(facts::host_fact(&self.pool, name)).await
    }

    async fn keep_host_fact(&self, name: &str, value: &str) -> Result<String, StoreError> {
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
