//! Each step of a store, with something done around it.

use std::time::Duration;

use async_trait::async_trait;
use engine::rows::{FileToFetch, FilesToFetch, Found, OpenedSpace, StoredVersion, Wanted};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use minca_sync::item::Item;
use minca_sync::run::{Run, Span};
use minca_sync::shallow::Depth;

use super::{Answer, Around, Step, StoreAround};
use crate::{
    Backlog, BatchError, Behind, CarriedSpace, Door, DroppedFile, FileUpload, KeptFile, Lease,
    LostSpace, NewSpace, Replacement, SegmentKey, SegmentRow, Shard, SpaceBatch, Store,
    StoreWriter, Tally, UnlistedSpace,
};

#[async_trait]
impl<A: Around> Store for StoreAround<A> {
    fn control(&self) -> &dyn crate::ControlStore {
        self.store.control()
    }

    fn shards(&self) -> u32 {
        self.store.shards()
    }

    fn shard_of(&self, space: &ContentId) -> Shard {
        self.store.shard_of(space)
    }

    async fn renew_lease(&self, lease: &Lease, lasts: Duration) -> Answer<()> {
        let step = self.store.renew_lease(lease, lasts);
        self.around.around(Step::lease("renew_lease"), step).await
    }

    async fn release_lease(&self, lease: &Lease) -> Answer<()> {
        let step = self.store.release_lease(lease);
        self.around.around(Step::lease("release_lease"), step).await
    }

    async fn carry(&self, lease: &Lease, space: &NewSpace) -> Answer<CarriedSpace> {
        self.around
            .around(Step::space("carry"), self.store.carry(lease, space))
            .await
    }

    async fn stop_carrying(&self, lease: &Lease, space: &ContentId) -> Answer<bool> {
        let step = self.store.stop_carrying(lease, space);
        self.around.around(Step::space("stop_carrying"), step).await
    }

    async fn carried(&self, after: Option<ContentId>, limit: usize) -> Answer<Vec<CarriedSpace>> {
        self.around
            .around(Step::read("carried"), self.store.carried(after, limit))
            .await
    }

    async fn door(&self, space: &ContentId) -> Answer<Option<Door>> {
        self.around
            .around(Step::read("door"), self.store.door(space))
            .await
    }

    async fn open(&self, space: &ContentId) -> Answer<Option<OpenedSpace>> {
        self.around
            .around(Step::read("open"), self.store.open(space))
            .await
    }

    async fn read(&self, space: &ContentId, wanted: &Wanted) -> Answer<Found> {
        self.around
            .around(Step::read("read"), self.store.read(space, wanted))
            .await
    }

    async fn runs(
        &self,
        space: &ContentId,
        collections: &[String],
        depth: Depth,
    ) -> Answer<Vec<Vec<Run>>> {
        self.around
            .around(
                Step::read("runs"),
                self.store.runs(space, collections, depth),
            )
            .await
    }

    async fn items(
        &self,
        space: &ContentId,
        collection: &str,
        depth: Depth,
        spans: &[Span],
    ) -> Answer<Vec<Vec<Item>>> {
        let step = self.store.items(space, collection, depth, spans);
        self.around.around(Step::read("items"), step).await
    }

    async fn versions(
        &self,
        space: &ContentId,
        ids: &[ContentId],
        max_bytes: usize,
    ) -> Answer<Vec<StoredVersion>> {
        let step = self.store.versions(space, ids, max_bytes);
        self.around.around(Step::read("versions"), step).await
    }

    async fn bytes_taken(&self, space: &ContentId) -> Answer<u64> {
        let step = self.store.bytes_taken(space);
        self.around.around(Step::read("bytes_taken"), step).await
    }

    async fn commit(
        &self,
        lease: &Lease,
        batches: &[SpaceBatch],
    ) -> Answer<Vec<Result<(), BatchError>>> {
        self.around
            .around(Step::commit("commit"), self.store.commit(lease, batches))
            .await
    }

    async fn carry_lost(
        &self,
        lease: &Lease,
        spaces: &[LostSpace],
        also_held: bool,
    ) -> Answer<u64> {
        let step = self.store.carry_lost(lease, spaces, also_held);
        self.around.around(Step::space("carry_lost"), step).await
    }

    async fn spaces_to_restore(&self, shard: Shard, limit: usize) -> Answer<Vec<ContentId>> {
        let step = self.store.spaces_to_restore(shard, limit);
        self.around
            .around(Step::read("spaces_to_restore"), step)
            .await
    }

    async fn note_dropped_bodies(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Answer<()> {
        let step = self.store.note_dropped_bodies(lease, space, versions);
        self.around
            .around(Step::segment("note_dropped_bodies"), step)
            .await
    }

    async fn mark_restored(&self, lease: &Lease, space: &ContentId) -> Answer<()> {
        let step = self.store.mark_restored(lease, space);
        self.around.around(Step::space("mark_restored"), step).await
    }

    async fn spaces_to_list(&self, shard: Shard, limit: usize) -> Answer<Vec<UnlistedSpace>> {
        let step = self.store.spaces_to_list(shard, limit);
        self.around.around(Step::read("spaces_to_list"), step).await
    }

    async fn unlisted(&self, space: &ContentId) -> Answer<Option<UnlistedSpace>> {
        let step = self.store.unlisted(space);
        self.around.around(Step::read("unlisted"), step).await
    }

    async fn mark_listed(&self, lease: &Lease, space: &ContentId, revision: u64) -> Answer<()> {
        let step = self.store.mark_listed(lease, space, revision);
        self.around.around(Step::space("mark_listed"), step).await
    }

    async fn spaces_to_segment(&self, shard: Shard, limit: usize) -> Answer<Vec<ContentId>> {
        let step = self.store.spaces_to_segment(shard, limit);
        self.around
            .around(Step::read("spaces_to_segment"), step)
            .await
    }

    async fn behind(&self, shards: &[Shard], most_files: usize) -> Answer<Behind> {
        self.around
            .around(Step::read("behind"), self.store.behind(shards, most_files))
            .await
    }

    async fn unsegmented(&self, space: &ContentId, max_bytes: usize) -> Answer<Vec<StoredVersion>> {
        let step = self.store.unsegmented(space, max_bytes);
        self.around.around(Step::read("unsegmented"), step).await
    }

    async fn backlog(&self, space: &ContentId) -> Answer<Option<Backlog>> {
        let step = self.store.backlog(space);
        self.around.around(Step::read("backlog"), step).await
    }

    async fn store_writer(
        &self,
        lease: &Lease,
        space: &ContentId,
        fresh: [u8; 16],
    ) -> Answer<StoreWriter> {
        let step = self.store.store_writer(lease, space, fresh);
        self.around
            .around(Step::segment("store_writer"), step)
            .await
    }

    async fn mark_writer_announced(
        &self,
        lease: &Lease,
        space: &ContentId,
        writer: [u8; 16],
    ) -> Answer<()> {
        let step = self.store.mark_writer_announced(lease, space, writer);
        self.around
            .around(Step::segment("mark_writer_announced"), step)
            .await
    }

    async fn record_segment(
        &self,
        lease: &Lease,
        space: &ContentId,
        segment: &SegmentRow,
    ) -> Answer<()> {
        let step = self.store.record_segment(lease, space, segment);
        self.around
            .around(Step::segment("record_segment"), step)
            .await
    }

    async fn none_to_segment(&self, lease: &Lease, space: &ContentId) -> Answer<()> {
        let step = self.store.none_to_segment(lease, space);
        self.around
            .around(Step::segment("none_to_segment"), step)
            .await
    }

    async fn segments(&self, space: &ContentId) -> Answer<Vec<SegmentRow>> {
        self.around
            .around(Step::read("segments"), self.store.segments(space))
            .await
    }

    async fn segment_keys(&self, space: &ContentId) -> Answer<Vec<SegmentKey>> {
        self.around
            .around(Step::read("segment_keys"), self.store.segment_keys(space))
            .await
    }

    async fn spaces_to_compact(
        &self,
        shard: Shard,
        waited: Duration,
        limit: usize,
    ) -> Answer<Vec<ContentId>> {
        let step = self.store.spaces_to_compact(shard, waited, limit);
        self.around
            .around(Step::read("spaces_to_compact"), step)
            .await
    }

    async fn removed_versions(&self, space: &ContentId) -> Answer<Vec<ContentId>> {
        let step = self.store.removed_versions(space);
        self.around
            .around(Step::read("removed_versions"), step)
            .await
    }

    async fn dropped_bodies(&self, space: &ContentId) -> Answer<Vec<ContentId>> {
        let step = self.store.dropped_bodies(space);
        self.around.around(Step::read("dropped_bodies"), step).await
    }

    async fn replace_segments(
        &self,
        lease: &Lease,
        space: &ContentId,
        replacement: &Replacement,
    ) -> Answer<()> {
        let step = self.store.replace_segments(lease, space, replacement);
        self.around
            .around(Step::segment("replace_segments"), step)
            .await
    }

    async fn store_writers(&self, space: &ContentId) -> Answer<Vec<[u8; 16]>> {
        self.around
            .around(Step::read("store_writers"), self.store.store_writers(space))
            .await
    }

    async fn replaced_segments(&self, space: &ContentId) -> Answer<Vec<SegmentKey>> {
        let step = self.store.replaced_segments(space);
        self.around
            .around(Step::read("replaced_segments"), step)
            .await
    }

    async fn mark_compacted(&self, lease: &Lease, space: &ContentId) -> Answer<()> {
        let step = self.store.mark_compacted(lease, space);
        self.around
            .around(Step::segment("mark_compacted"), step)
            .await
    }

    async fn begin_deleting(&self, lease: &Lease, space: &ContentId) -> Answer<bool> {
        let step = self.store.begin_deleting(lease, space);
        self.around
            .around(Step::space("begin_deleting"), step)
            .await
    }

    async fn spaces_to_delete(&self, shard: Shard, limit: usize) -> Answer<Vec<ContentId>> {
        let step = self.store.spaces_to_delete(shard, limit);
        self.around
            .around(Step::read("spaces_to_delete"), step)
            .await
    }

    async fn delete_some(&self, lease: &Lease, space: &ContentId) -> Answer<bool> {
        let step = self.store.delete_some(lease, space);
        self.around.around(Step::space("delete_some"), step).await
    }

    async fn end_deleting(&self, lease: &Lease, space: &ContentId) -> Answer<()> {
        let step = self.store.end_deleting(lease, space);
        self.around.around(Step::space("end_deleting"), step).await
    }

    async fn files_to_fetch(
        &self,
        space: &ContentId,
        after: Option<&FileToFetch>,
        limit: usize,
    ) -> Answer<FilesToFetch> {
        let step = self.store.files_to_fetch(space, after, limit);
        self.around.around(Step::read("files_to_fetch"), step).await
    }

    async fn withheld(
        &self,
        space: &ContentId,
        after: Option<&ContentId>,
        limit: usize,
    ) -> Answer<Vec<ContentId>> {
        let withheld = self.store.withheld(space, after, limit);
        self.around.around(Step::read("withheld"), withheld).await
    }

    async fn file_upload(&self, space: &ContentId, file: &NamedFile) -> Answer<Option<FileUpload>> {
        let step = self.store.file_upload(space, file);
        self.around.around(Step::read("file_upload"), step).await
    }

    async fn begin_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
        upload: Option<&str>,
    ) -> Answer<bool> {
        let step = self.store.begin_file(lease, space, file, writer, upload);
        self.around.around(Step::segment("begin_file"), step).await
    }

    async fn note_file_part(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        upload: &str,
        index: u32,
        tag: &str,
    ) -> Answer<bool> {
        self.around
            .around(
                Step::segment("note_file_part"),
                self.store
                    .note_file_part(lease, space, file, upload, index, tag),
            )
            .await
    }

    async fn keep_file(
        &self,
        lease: &Lease,
        space: &ContentId,
        file: &NamedFile,
        writer: [u8; 16],
    ) -> Answer<bool> {
        let step = self.store.keep_file(lease, space, file, writer);
        self.around.around(Step::segment("keep_file"), step).await
    }

    async fn kept_file(&self, space: &ContentId, id: &FileId) -> Answer<Option<KeptFile>> {
        self.around
            .around(Step::read("kept_file"), self.store.kept_file(space, id))
            .await
    }

    async fn kept_files(
        &self,
        space: &ContentId,
        after: Option<FileId>,
        limit: usize,
    ) -> Answer<Vec<KeptFile>> {
        let step = self.store.kept_files(space, after, limit);
        self.around.around(Step::read("kept_files"), step).await
    }

    async fn lose_file(&self, lease: &Lease, space: &ContentId, id: &FileId) -> Answer<()> {
        let step = self.store.lose_file(lease, space, id);
        self.around.around(Step::segment("lose_file"), step).await
    }

    async fn spaces_with_dropped_files(
        &self,
        shard: Shard,
        cutoff: u64,
        limit: usize,
    ) -> Answer<Vec<ContentId>> {
        let step = self.store.spaces_with_dropped_files(shard, cutoff, limit);
        self.around
            .around(Step::read("spaces_with_dropped_files"), step)
            .await
    }

    async fn begin_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        cutoff: u64,
        limit: usize,
    ) -> Answer<Vec<DroppedFile>> {
        let step = self.store.begin_deleting_files(lease, space, cutoff, limit);
        self.around
            .around(Step::segment("begin_deleting_files"), step)
            .await
    }

    async fn end_deleting_files(
        &self,
        lease: &Lease,
        space: &ContentId,
        files: &[NamedFile],
    ) -> Answer<()> {
        let step = self.store.end_deleting_files(lease, space, files);
        self.around
            .around(Step::segment("end_deleting_files"), step)
            .await
    }

    async fn tally(&self, space: &ContentId) -> Answer<Option<Tally>> {
        self.around
            .around(Step::read("tally"), self.store.tally(space))
            .await
    }

    async fn segment_again(
        &self,
        lease: &Lease,
        space: &ContentId,
        versions: &[ContentId],
    ) -> Answer<()> {
        let step = self.store.segment_again(lease, space, versions);
        self.around
            .around(Step::segment("segment_again"), step)
            .await
    }

    async fn set_aside(&self, lease: &Lease, space: &ContentId) -> Answer<()> {
        self.around
            .around(Step::space("set_aside"), self.store.set_aside(lease, space))
            .await
    }

    async fn spaces_to_prove(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Answer<Vec<(ContentId, Duration)>> {
        let step = self.store.spaces_to_prove(shard, limit);
        self.around
            .around(Step::read("spaces_to_prove"), step)
            .await
    }

    async fn mark_proven(&self, lease: &Lease, space: &ContentId, is_whole: bool) -> Answer<()> {
        let step = self.store.mark_proven(lease, space, is_whole);
        self.around.around(Step::space("mark_proven"), step).await
    }

    async fn host_fact(&self, name: &str) -> Answer<Option<String>> {
        self.around
            .around(Step::read("host_fact"), self.store.host_fact(name))
            .await
    }

    async fn keep_host_fact(&self, name: &str, value: &str) -> Answer<String> {
        let step = self.store.keep_host_fact(name, value);
        self.around
            .around(Step::space("keep_host_fact"), step)
            .await
    }

    async fn probe(&self) -> Answer<()> {
        self.around
            .around(Step::commit("probe"), self.store.probe())
            .await
    }

    async fn close(&self) {
        self.store.close().await;
    }
}
