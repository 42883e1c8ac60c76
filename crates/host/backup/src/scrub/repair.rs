//! Repairs the inconsistencies that a scrub found.
//!
//! A repair only adds, so it is harmless if the reads behind a finding were wrong. It deletes in two
//! cases: a faulty segment once it has read the replacement back, and objects that are older than
//! their space's tombstone.

use std::collections::HashSet;

use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{Lease, SegmentKey, SegmentReplacement, Store, StoreError, StoredFile};

use super::metadata::{intact_metadata, read_backup};
use super::report::{InconsistencyKind, RepairSource, ScrubReport};
use super::{ScrubThrottle, Scrubber};
use crate::error::BackupError;
use crate::host_bucket::HostBucket;
use crate::keys::{FileLocation, WriterId};
use crate::metadata::{SpaceMetadata, Writers};
use crate::segments::flush_space;

/// Versions queued for flushing per store call.
const REQUEUE_BATCH_SIZE: usize = 10_000;

/// The repair of one space. No flush, compaction or deletion of the space may run meanwhile.
pub struct Repair<'a> {
    /// The database.
    pub store: &'a Store,
    /// The backup.
    pub bucket: &'a HostBucket,
    /// The lease of the space's shard.
    pub lease: &'a Lease,
    /// The space.
    pub space: &'a ContentId,
    /// 16 random bytes, used if the lease term has no store writer yet.
    pub new_writer_id: WriterId,
    /// The current time, in Unix seconds.
    pub now: u64,
    /// The target size of a segment, in bytes.
    pub segment_bytes: usize,
}

/// What a repair did, and what is left to the space's worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairOutcome {
    /// Whether anything was attempted, so that another check may have another result.
    pub is_attempted: bool,
    /// Whether rows are damaged, so that the space must be closed and quarantined.
    pub needs_rebuild: bool,
    /// Whether the space must be restored over its rows.
    pub needs_restore: bool,
}

impl Repair<'_> {
    /// Repairs each finding. A repair that the bucket refuses is logged and blocks no other.
    ///
    /// # Errors
    /// The store failed, or the lease has expired.
    pub async fn apply(&self, report: &ScrubReport) -> Result<RepairOutcome, StoreError> {
        let mut outcome = RepairOutcome::default();
        let mut unbacked = Vec::new();
        let mut faulty = Vec::new();
        for found in &report.inconsistencies {
            match (&found.kind, found.repair_source) {
                (kind, _) if kind.is_about_rows() => outcome.needs_rebuild = true,
                (InconsistencyKind::File { file, .. }, RepairSource::Devices) => {
                    let lost = self
                        .store
                        .mark_file_lost(self.lease, self.space, &file.file_ref.id);
                    outcome.is_attempted |= lost.await?;
                }
                (_, RepairSource::Devices | RepairSource::Unrepairable) => {}
                (
                    InconsistencyKind::SegmentNotInStore { .. } | InconsistencyKind::Quarantined,
                    _,
                ) => {
                    outcome.needs_restore = true;
                }
                (InconsistencyKind::NotInBucket { version }, _) => unbacked.push(*version),
                (InconsistencyKind::Segment { segment, .. }, _) => faulty.push(segment),
                (kind, _) => {
                    outcome.is_attempted = true;
                    tolerate(Box::pin(self.repair_object(kind)).await)?;
                }
            }
        }
        if !unbacked.is_empty() || !faulty.is_empty() {
            outcome.is_attempted = true;
            tolerate(Box::pin(self.rewrite(unbacked, &faulty)).await)?;
        }
        if report.redundant_segments > 0 {
            self.store
                .request_compaction(self.lease, self.space)
                .await?;
        }
        Ok(outcome)
    }

    /// Queues files that no version references for deletion after the usual delay. Call it only after a
    /// pass that found nothing, because a missing version may reference any file.
    ///
    /// # Errors
    /// The store failed, or the lease has expired.
    pub async fn drop_orphans(&self, files: &[StoredFile]) -> Result<(), StoreError> {
        for file in files {
            // Recording an unreferenced file marks it as dropped.
            (self
                .store
                .finish_file_upload(self.lease, self.space, &file.file_ref, file.writer))
            .await?;
        }
        Ok(())
    }

    async fn repair_object(&self, kind: &InconsistencyKind) -> Result<(), BackupError> {
        let Repair {
            store,
            bucket,
            lease,
            space,
            now,
            ..
        } = *self;
        match *kind {
            InconsistencyKind::Constitution | InconsistencyKind::MissingMetadata => {
                self.repair_metadata(*kind == InconsistencyKind::Constitution)
                    .await?;
            }
            InconsistencyKind::MissingMarker { writer } => {
                let revision = store.space_revision(space).await?;
                bucket
                    .put_writer_marker(space, &writer, now, revision)
                    .await?;
            }
            InconsistencyKind::DeletedWriter { writer } => self.delete_writer(writer).await?,
            InconsistencyKind::File { file, .. } => drop(self.ensure_chunk_list(&file).await?),
            InconsistencyKind::FileNotInStore { file } if self.ensure_chunk_list(&file).await? => {
                store
                    .finish_file_upload(lease, space, &file.file_ref, file.writer)
                    .await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Copies the constitution and the read key to the row, or else from the row to the bucket.
    async fn repair_metadata(&self, is_row_damaged: bool) -> Result<(), BackupError> {
        let Repair {
            store,
            bucket,
            lease,
            space,
            ..
        } = *self;
        let row = store
            .kept_space(space)
            .await?
            .ok_or(StoreError::NotHosted)?;
        if is_row_damaged {
            let backup = read_backup(bucket, space).await?;
            if let Some(intact) = intact_metadata(store, space, &row, backup.as_ref()).await? {
                store.restore_metadata(lease, &intact, row.revision).await?;
            }
            return Ok(());
        }
        let Ok(read_key) = row.read_key.as_deref().map(Did::parse).transpose() else {
            return Ok(());
        };
        let metadata = SpaceMetadata {
            space: *space,
            constitution: row.constitution,
            read_key,
            revision: row.revision,
            by_operator: row.by_operator,
        };
        bucket.write_metadata(&metadata, row.is_referenced).await?;
        // The metadata job writes it again, and handles a write that overlaps a change of owner.
        Ok(store.mark_metadata_backed_up(lease, space, 0).await?)
    }

    /// Writes a file's chunk list if it is missing or invalid. False if the content is not intact either.
    async fn ensure_chunk_list(&self, file: &StoredFile) -> Result<bool, BackupError> {
        let location = FileLocation::from_stored(self.space, file);
        let size = file.file_ref.size;
        if let Ok(Some(_)) = self.bucket.chunk_list(&location, size).await {
            return Ok(true);
        }
        let Some(list) = self.bucket.compute_chunk_list(&location, size).await? else {
            return Ok(false);
        };
        self.bucket.put_chunk_list(&location, &list).await?;
        Ok(true)
    }

    /// Deletes the objects that a store writer wrote before the space was deleted. The marker goes last,
    /// because it is the evidence.
    async fn delete_writer(&self, writer: WriterId) -> Result<(), BackupError> {
        let bucket = self.bucket;
        let space = self.space;
        let mut segments: Vec<_> = bucket
            .list_segments(space)
            .await?
            .iter()
            .map(SegmentKey::from)
            .collect();
        segments.retain(|segment| segment.writer == writer);
        bucket.delete_segments(space, &segments).await?;
        let mut files: Vec<_> = bucket
            .list_files(space)
            .await?
            .iter()
            .map(|it| it.location)
            .collect();
        files.retain(|file| file.writer == writer);
        bucket.delete_files(&files).await?;
        Ok(bucket.delete_writer_markers(space, [&writer]).await?)
    }

    /// Flushes `versions` and those of the `faulty` segments. Then deletes each of those segments whose
    /// versions all have an intact row and a verified copy in a new segment.
    async fn rewrite(
        &self,
        mut versions: Vec<ContentId>,
        faulty: &[&SegmentKey],
    ) -> Result<(), BackupError> {
        let Repair {
            store,
            bucket,
            lease,
            space,
            ..
        } = *self;
        let earlier: HashSet<SegmentKey> = store.segment_keys(space).await?.into_iter().collect();
        let mut scrubber = Scrubber::new(store, bucket, space, ScrubThrottle::unlimited());
        let mut replaceable = Vec::new();
        for key in faulty {
            if let Some(row) = store.segment_row(space, key).await? {
                let found = scrubber.compare(&row).await?;
                versions.extend(&found.intact);
                if found.absent.is_empty() && found.damaged.is_empty() {
                    replaceable.push(((*key).clone(), found.intact));
                }
            }
        }
        for batch in versions.chunks(REQUEUE_BATCH_SIZE) {
            store.requeue_for_flush(lease, space, batch).await?;
        }
        self.flush().await?;
        let mut unverified = replaceable
            .iter()
            .flat_map(|(_, ids)| ids)
            .copied()
            .collect();
        (scrubber.remove_backed_up(&mut unverified, |key| !earlier.contains(key))).await?;
        replaceable.retain(|(_, ids)| ids.is_disjoint(&unverified));
        let replacement = SegmentReplacement {
            old: replaceable.into_iter().map(|(key, _)| key).collect(),
            ..SegmentReplacement::default()
        };
        // The objects go first, because nothing could tell what a corrupt one without a row held.
        let own = Writers::read(store, bucket, space).await?.own;
        let mut objects = replacement.old.clone();
        objects.retain(|segment| own.contains(&segment.writer));
        bucket.delete_segments(space, &objects).await?;
        Ok(store.replace_segments(lease, space, &replacement).await?)
    }

    /// Flushes the versions that are queued now. Commits that arrive later do not prolong it.
    async fn flush(&self) -> Result<(), BackupError> {
        let Repair {
            store,
            bucket,
            lease,
            space,
            new_writer_id,
            now,
            segment_bytes,
        } = *self;
        let last = store
            .flush_backlog(space)
            .await?
            .map(|backlog| backlog.last);
        loop {
            let flushed = flush_space(
                store,
                bucket,
                lease,
                space,
                new_writer_id,
                now,
                segment_bytes,
            )
            .await?;
            if !flushed.has_more || flushed.next > last {
                return Ok(());
            }
        }
    }
}

/// Logs a failure that concerns only one repair. The next check finds what is left.
fn tolerate(result: Result<(), BackupError>) -> Result<(), StoreError> {
    match result {
        Err(BackupError::Store(error)) if !matches!(error, StoreError::Corrupt(_)) => {
            return Err(error);
        }
        Err(error) => tracing::warn!(%error, "a repair failed"),
        Ok(()) => {}
    }
    Ok(())
}
