//! Repairs the inconsistencies that a scrub found.
//!
//! A repair normally only adds data, so it is harmless if a finding came from a faulty read. It
//! deletes only two things: a faulty segment, after reading the replacement back, and objects that
//! are older than their space's tombstone.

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
use crate::metadata::{SpaceMetadata, Writers, ensure_metadata_merged};
use crate::segments::flush_space;

/// Versions queued for flushing per store call.
const REQUEUE_BATCH_SIZE: usize = 10_000;

/// The repair of one space. No flush, compaction or deletion of the space may run meanwhile.
pub struct Repair<'a> {
    /// The database.
    pub store: &'a Store,
    /// The bucket that holds the space's backup and files.
    pub bucket: &'a HostBucket,
    /// The lease of the space's shard.
    pub lease: &'a Lease,
    /// The space to repair.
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
    /// Whether any repair was attempted, so that another scrub pass may find something different.
    pub is_attempted: bool,
    /// Whether rows are damaged, so that the space must be closed and quarantined.
    pub needs_rebuild: bool,
    /// Whether the space must be restored from the bucket, keeping its existing rows.
    pub needs_restore: bool,
}

impl Repair<'_> {
    /// Repairs each finding in `report`. If one repair fails in the bucket, the failure is logged
    /// and the other repairs continue.
    ///
    /// # Errors
    /// The store failed, or the lease has expired.
    pub async fn apply(&self, report: &ScrubReport) -> Result<RepairOutcome, StoreError> {
        let mut outcome = RepairOutcome::default();
        let mut unbacked = Vec::new();
        let mut faulty = Vec::new();

        for found in &report.inconsistencies {
            match (&found.kind, found.repair_source) {
                (kind, _) if kind.is_row_damage() => outcome.needs_rebuild = true,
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
                    log_unless_fatal(Box::pin(self.repair_object(kind)).await)?;
                }
            }
        }

        if !unbacked.is_empty() || !faulty.is_empty() {
            outcome.is_attempted = true;
            log_unless_fatal(Box::pin(self.rewrite(unbacked, &faulty)).await)?;
        }

        if report.redundant_segments > 0 {
            self.store
                .request_compaction(self.lease, self.space)
                .await?;
        }
        Ok(outcome)
    }

    /// Queues `files`, which no version references, for deletion after the same delay as any other
    /// unreferenced file. Call this only after a scrub pass that found no inconsistency. Otherwise
    /// the database may have lost a version that references one of the files, and that file would
    /// be deleted wrongly.
    ///
    /// # Errors
    /// The store failed, or the lease has expired.
    pub async fn drop_orphans(&self, files: &[StoredFile]) -> Result<(), StoreError> {
        for file in files {
            // Record the file as uploaded. Because no version references the file, the database
            // then queues it for deletion.
            self.store
                .finish_file_upload(self.lease, self.space, &file.file_ref, file.writer)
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
            InconsistencyKind::Constitution => self.repair_space_row().await?,
            InconsistencyKind::MissingMetadata => self.repair_metadata_backup().await?,
            InconsistencyKind::MissingMarker { writer } => {
                let revision = store.space_revision(space).await?;
                bucket
                    .put_writer_marker(space, &writer, now, revision)
                    .await?;
            }
            InconsistencyKind::DeletedWriter { writer } => self.delete_writer(writer).await?,
            InconsistencyKind::File { file, .. } => {
                self.ensure_chunk_list(&file).await?;
            }
            InconsistencyKind::FileNotInStore { file } if self.ensure_chunk_list(&file).await? => {
                store
                    .finish_file_upload(lease, space, &file.file_ref, file.writer)
                    .await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Restores the constitution and the read key in the space's database row from intact copies.
    async fn repair_space_row(&self) -> Result<(), BackupError> {
        let row = self
            .store
            .kept_space(self.space)
            .await?
            .ok_or(StoreError::NotHosted)?;
        let backup = read_backup(self.bucket, self.space).await?;
        if let Some(intact) = intact_metadata(self.store, self.space, &row, backup.as_ref()).await?
        {
            self.store
                .restore_metadata(self.lease, &intact, row.revision)
                .await?;
        }
        Ok(())
    }

    /// Rewrites the space's metadata backup from its database row.
    async fn repair_metadata_backup(&self) -> Result<(), BackupError> {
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

        ensure_metadata_merged(store, space).await?;
        bucket.write_metadata(&metadata, row.is_referenced).await?;
        // Also queue the space for the background job that backs up metadata. The write above could
        // race with a change of the shard's owner, and only that job handles such a race.
        Ok(store.mark_metadata_backed_up(lease, space, 0).await?)
    }

    /// Recomputes and writes a file's chunk list if the list is missing or invalid. Returns false
    /// if that is impossible because the file's content is damaged too.
    async fn ensure_chunk_list(&self, file: &StoredFile) -> Result<bool, BackupError> {
        let location = FileLocation::from_stored(self.space, file);
        let size = file.file_ref.size;
        if self.bucket.chunk_list(&location, size).await?.is_some() {
            return Ok(true);
        }
        let Some(list) = self.bucket.compute_chunk_list(&location, size).await? else {
            return Ok(false);
        };
        self.bucket.put_chunk_list(&location, &list).await?;
        Ok(true)
    }

    /// Deletes the objects that a store writer wrote before the space was deleted. The writer's
    /// marker is deleted last, because a retry needs it to recognize the objects as deleted data.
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
            .map(|file| file.location)
            .collect();
        files.retain(|file| file.writer == writer);
        bucket.delete_files(&files).await?;
        Ok(bucket.delete_writer_markers(space, [&writer]).await?)
    }

    /// Writes `versions` and the versions of the `faulty` segments to new segments. Then deletes
    /// each faulty segment whose versions all have an intact row and a verified copy in a new
    /// segment.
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
        scrubber
            .remove_backed_up(&mut unverified, |key| !earlier.contains(key))
            .await?;
        replaceable.retain(|(_, ids)| ids.is_disjoint(&unverified));
        let replacement = SegmentReplacement {
            old: replaceable.into_iter().map(|(key, _)| key).collect(),
            ..SegmentReplacement::default()
        };

        // Delete the faulty segments from the bucket before deleting their database rows. Only the
        // row tells which versions a corrupt segment held. If a crash left such a segment without
        // its row, a later scrub could not tell that the segment is safe to delete.
        let own = Writers::read(store, bucket, space).await?.own;
        let mut objects = replacement.old.clone();
        objects.retain(|segment| own.contains(&segment.writer));
        bucket.delete_segments(space, &objects).await?;
        Ok(store.replace_segments(lease, space, &replacement).await?)
    }

    /// Flushes the versions that are queued now. Does not wait for versions that are committed
    /// later, so that it ends even in a busy space.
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

/// Logs and ignores an error that affects only one repair, because the next pass finds the problem
/// again. Returns any other database error.
fn log_unless_fatal(result: Result<(), BackupError>) -> Result<(), StoreError> {
    match result {
        Err(BackupError::Store(error)) if !matches!(error, StoreError::Corrupt(_)) => {
            return Err(error);
        }
        Err(error) => tracing::warn!(%error, "a repair failed"),
        Ok(()) => {}
    }
    Ok(())
}
