//! Selects what an incremental pass reads: the segments and files that are new, replaced or
//! missing, as the survey found them.

use std::collections::BTreeSet;

use minca_record::content_id::ContentId;
use store::{Store, StoreError, StoredFile};

use super::ScrubPosition;
use super::survey::UnchangedObjects;
use crate::host_bucket::HostBucket;
use crate::keys::{self, FileLocation, WriterId};

/// The changes to one space's objects since its last scrub.
pub(super) struct Changes {
    unchanged: UnchangedObjects,
    /// The store writer and counter of each recorded segment that must be read.
    segments: BTreeSet<(WriterId, u64)>,
}

impl Changes {
    pub(super) async fn load(
        store: &Store,
        bucket: &HostBucket,
        space: &ContentId,
    ) -> Result<Changes, StoreError> {
        let unchanged = UnchangedObjects::new(&store.space_listing(space).await?);
        let mut segments = BTreeSet::new();
        for segment in store.segment_keys(space).await? {
            let key = keys::segment(space, &segment.writer, &segment.name);
            if !unchanged.contains(bucket, &key) {
                segments.insert((segment.writer, segment.counter));
            }
        }
        Ok(Changes {
            unchanged,
            segments,
        })
    }

    /// Returns the first position at or after `position` that an incremental pass checks.
    pub(super) fn next_position(&self, position: ScrubPosition) -> ScrubPosition {
        let first_segment = |from| match self.segments.range(from..).next() {
            Some(&(writer, counter)) => ScrubPosition::Segments(writer, counter),
            None => ScrubPosition::Files(None),
        };
        match position {
            ScrubPosition::Versions(..) => ScrubPosition::Unrestored,
            ScrubPosition::Coverage(_) => first_segment(([0; 16], 0)),
            ScrubPosition::Segments(writer, counter) => first_segment((writer, counter)),
            other => other,
        }
    }

    /// Whether the content or the chunk list of a file has changed.
    pub(super) fn has_file(
        &self,
        bucket: &HostBucket,
        space: &ContentId,
        file: &StoredFile,
    ) -> bool {
        let location = FileLocation::from_stored(space, file);
        let objects = [keys::file(&location), keys::chunk_list(&location)];
        objects
            .iter()
            .any(|key| !self.unchanged.contains(bucket, key))
    }
}
