//! Scrubs a space's row, its metadata backup and the markers of its store writers.

use std::collections::BTreeSet;

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{self, Value};
use store::{KeptSpace, NewSpace, Store};

use super::Scrubber;
use super::report::{InconsistencyKind, RepairSource};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::HostBucket;
use crate::metadata::{SpaceMetadata, Writers};

impl Scrubber<'_> {
    pub(super) async fn check_metadata(&mut self, row: &KeptSpace) -> Result<(), BackupError> {
        let store = self.store;
        let bucket = self.bucket;
        let space = self.space;
        // The caller must have read `row` before the metadata backup is read here. A new backup is
        // written to the bucket first, and its revision is recorded in the row afterwards. With
        // this read order, a concurrent backup thus cannot make the bucket's copy appear older than
        // the revision in `row`.
        let read = self.report_failure(read_backup(bucket, space).await)?;
        let is_read = read.is_some();
        let backup = read.flatten();
        if is_row_damaged(space, row, backup.as_ref()) {
            let source = match intact_metadata(store, space, row, backup.as_ref()).await? {
                Some(_) => RepairSource::Bucket,
                None => RepairSource::Unrepairable,
            };
            self.report.add(InconsistencyKind::Constitution, source);
        }
        let is_outdated = match backup {
            Some(backup) if row.is_referenced => backup.revision < row.backup_revision,
            // The space is no longer referenced, so its backup should be gone. A restore would host
            // the space again from a leftover backup.
            Some(backup) => backup.revision < row.revision && row.backup_revision == row.revision,
            None => row.is_referenced && is_read,
        };
        if is_outdated {
            self.report
                .add(InconsistencyKind::MissingMetadata, RepairSource::Store);
        }
        let lacks_rows = if self.checked.unchanged_data {
            store.lacks_counted_rows(space)
        } else {
            store.lacks_rows(space)
        };
        if row.is_damaged || lacks_rows.await? {
            self.report
                .add(InconsistencyKind::Totals, RepairSource::Bucket);
        }
        self.check_writers().await?;
        self.pace(0).await;
        Ok(())
    }

    /// Reports the store writers that lack a marker, and those whose objects may be older than the
    /// space's tombstone. Without a marker, a restore would not recognize a writer's objects as the
    /// host's own.
    async fn check_writers(&mut self) -> Result<(), BackupError> {
        let store = self.store;
        let space = self.space;
        if self.checked.markers && store.tombstones(&[*space]).await?.is_empty() {
            return Ok(());
        }
        // Read the segment rows before listing the writer markers. A store writer's marker is
        // written before its first segment, so the listing then has the marker for every segment
        // that was read. In the opposite order, a concurrent flush could make a marker appear to be
        // missing.
        let segments = store.segment_keys(space).await?;
        let mut used: BTreeSet<_> = segments.iter().map(|segment| segment.writer).collect();
        let writers = Writers::read(store, self.bucket, space).await?;
        used.retain(|writer| writers.unmarked.contains(writer));
        for writer in used {
            self.report.add(
                InconsistencyKind::MissingMarker { writer },
                RepairSource::Store,
            );
        }
        for (found, source) in [
            (writers.deleted, RepairSource::Store),
            (writers.undecided, RepairSource::Unrepairable),
        ] {
            for writer in found {
                self.report
                    .add(InconsistencyKind::DeletedWriter { writer }, source);
            }
        }
        Ok(())
    }
}

/// Reads a space's metadata backup. Returns `None` if it is missing or damaged.
pub(super) async fn read_backup(
    bucket: &HostBucket,
    space: &ContentId,
) -> Result<Option<SpaceMetadata>, BucketError> {
    let read = || async {
        match bucket.get_metadata(space).await {
            Err(BucketError::NotFound | BucketError::InvalidDocument(_)) => Ok(None),
            backup => backup.map(Some),
        }
    };
    bucket.read_object(read).await
}

/// Whether the constitution or the read key in the database is damaged.
fn is_row_damaged(space: &ContentId, row: &KeptSpace, backup: Option<&SpaceMetadata>) -> bool {
    let read_key = row.read_key.as_deref().map(Did::parse).transpose();
    let current = backup
        .filter(|backup| backup.revision == row.revision && backup.revision == row.backup_revision);
    parse_constitution(*space, &row.constitution).is_none()
        || !read_key.is_ok_and(|key| current.is_none_or(|backup| backup.read_key == key))
}

/// Recovers a space's constitution and read key from the database and the backup. The constitution
/// is any copy whose hash is the space's id. The read key is the backup's, unless the row is newer.
/// Returns `None` if either has no intact copy.
pub(super) async fn intact_metadata(
    store: &Store,
    space: &ContentId,
    row: &KeptSpace,
    backup: Option<&SpaceMetadata>,
) -> Result<Option<NewSpace>, BackupError> {
    let mut copies = store.constitution_copies(space).await?;
    copies.push(row.constitution.clone());
    copies.extend(backup.map(|backup| backup.constitution.clone()));
    let constitution = copies
        .iter()
        .find_map(|copy| parse_constitution(*space, copy));
    let read_key = match backup {
        Some(backup) if backup.revision >= row.revision => Some(backup.read_key),
        _ => row.read_key.as_deref().map(Did::parse).transpose().ok(),
    };
    Ok(constitution
        .zip(read_key)
        .map(|(constitution, read_key)| NewSpace {
            space: *space,
            constitution: constitution.canonical(),
            read_key,
        }))
}

/// Parses a stored constitution, which omits its id, and verifies it against `space`.
pub(crate) fn parse_constitution(space: ContentId, canonical: &[u8]) -> Option<Constitution> {
    let Ok(Value::Object(mut object)) = json::from_slice(canonical, json::MAX_MESSAGE_DEPTH) else {
        return None;
    };
    object.insert("id", space.to_string());
    Constitution::check(Value::Object(object)).ok()
}
