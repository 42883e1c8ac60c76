//! Compares segments with the stored versions, in both directions.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use engine::Validator;
use minca_record::content_id::ContentId;
use minca_record::json::{self, MAX_MESSAGE_DEPTH};
use minca_record::segment::{SegmentName, SegmentWriter, segment_versions};
use minca_record::version::{Version, VersionParts};
use rows::StoredVersion;
use store::{KeptSpace, QuarantineCursor, SegmentKey, SegmentRow, StoreError};

use super::checker::join_check;
use super::report::{InconsistencyKind, RepairSource, SegmentFault};
use super::{ScrubPosition, Scrubber};
use crate::error::{BackupError, BucketError};
use crate::keys::WriterId;
use crate::segments::{SegmentEntry, UnrecordedSegments, encode_version, unrecorded_segments};

/// Ids per store query.
const PAGE_SIZE: usize = 10_000;

/// The number of pages of version ids that one call of `check_coverage` holds in memory. They take
/// about 20 MB.
const COVERAGE_PAGES: usize = 25;

/// The result of comparing a segment in the bucket with the versions that the database lists for
/// it.
#[derive(Default)]
pub(super) struct SegmentComparison {
    pub(super) fault: Option<SegmentFault>,
    /// The versions listed for the segment whose database rows are intact.
    pub(super) intact: HashSet<ContentId>,
    /// The versions listed for the segment that have no database row, although they were not
    /// stripped.
    pub(super) absent: HashSet<ContentId>,
    /// The versions listed for the segment whose database rows are damaged.
    pub(super) damaged: HashSet<ContentId>,
    /// The versions of which the segment has a sufficient copy. If the version's database row is
    /// intact, the copy must have everything that the row has. Otherwise the copy must pass
    /// validation.
    pub(super) backed_up: HashSet<ContentId>,
}

impl Scrubber<'_> {
    /// Compares the first recorded segment at or after `from` with the database's versions, and
    /// returns the next position.
    pub(super) async fn check_segment(
        &mut self,
        from: (WriterId, u64),
    ) -> Result<Option<ScrubPosition>, BackupError> {
        let Some(row) = self.store.next_segment(self.space, from).await? else {
            return Ok(None);
        };

        self.report.segments += 1;
        let key = SegmentKey::from(&row);
        let found = self.compare(&row).await?;

        let mut lost = &(&found.absent | &found.damaged) - &found.backed_up;
        self.remove_backed_up(&mut lost, |other| *other != key)
            .await?;
        let mut unbacked = &found.intact - &found.backed_up;
        self.remove_unflushed(&mut unbacked).await?;

        // Search the other segments for copies of the versions that this segment does not back up.
        // Skip the search if this segment is faulty and can be replaced, because writing its
        // versions again is cheaper. Even an intact segment can fail to back up a version: it may
        // have only a stub, if the body arrived after the flush.
        if found.fault.is_none() || !lost.is_empty() {
            self.remove_backed_up(&mut unbacked, |other| *other != key)
                .await?;
        }

        let source = |is_lost, source| {
            if is_lost {
                RepairSource::Devices
            } else {
                source
            }
        };
        for version in found.absent {
            let source = source(lost.contains(&version), RepairSource::Bucket);
            self.report
                .add(InconsistencyKind::NotInStore { version }, source);
        }
        for version in unbacked {
            self.report.add(
                InconsistencyKind::NotInBucket { version },
                RepairSource::Store,
            );
        }
        if let Some(fault) = found.fault {
            let kind = InconsistencyKind::Segment {
                segment: key,
                fault,
            };
            self.report
                .add(kind, source(!lost.is_empty(), RepairSource::Store));
        }

        Ok(Some(ScrubPosition::Segments(row.writer, row.counter + 1)))
    }

    /// Reports the versions that are neither recorded for a segment nor queued for a flush. Checks
    /// a bounded number of ids, starting after `after`.
    pub(super) async fn check_coverage(
        &mut self,
        after: Option<[u8; 32]>,
    ) -> Result<Option<ScrubPosition>, BackupError> {
        let store = self.store;
        let space = self.space;
        let mut unlisted = HashSet::new();
        let mut after = after.map(ContentId::from_digest);
        for _ in 0..COVERAGE_PAGES {
            let page = store.version_ids(space, after, PAGE_SIZE).await?;
            after = page.get(PAGE_SIZE - 1).copied();
            unlisted.extend(page);
            if after.is_none() {
                break;
            }
        }

        // Read the flush queue before the segments. A concurrent flush moves a version from the
        // queue to a segment, so the opposite order could miss it in both.
        self.remove_unflushed(&mut unlisted).await?;
        let mut from = ([0; 16], 0);
        while !unlisted.is_empty()
            && let Some(row) = store.next_segment(space, from).await?
        {
            for id in &row.versions {
                unlisted.remove(id);
            }
            from = (row.writer, row.counter + 1);
            self.pace(0).await;
        }

        let unlisted: Vec<_> = unlisted.into_iter().collect();
        let mut remaining = &unlisted[..];
        while let Some(page) = self.next_page(&mut remaining).await? {
            for stored in page.iter().filter(|stored| !stored.is_damaged()) {
                let kind = InconsistencyKind::NotInBucket { version: stored.id };
                self.report.add(kind, RepairSource::Store);
            }
        }

        Ok(after.map(|id| ScrubPosition::Coverage(Some(*id.digest()))))
    }

    /// Reports versions that the space lacks, but that exist in its quarantined rows or in segments
    /// that the database does not record.
    pub(super) async fn check_unrestored(&mut self, row: &KeptSpace) -> Result<(), BackupError> {
        let store = self.store;
        let space = self.space;
        let unrecorded = if self.checked.segments {
            UnrecordedSegments::default()
        } else {
            unrecorded_segments(store, self.bucket, space).await?
        };
        self.report.redundant_segments = unrecorded.redundant;

        // A restore normally recovers the versions of an unrecorded segment from the bucket. But if
        // the last restore could not ingest the segment, another restore would fail too, so only a
        // device can supply those versions.
        let unrestorable = row.unrestorable_segments.as_ref();
        for segment in unrecorded.newer {
            let source = match unrestorable {
                Some(names) if names.contains(&segment.name) => RepairSource::Devices,
                _ => RepairSource::Bucket,
            };
            self.report
                .add(InconsistencyKind::SegmentNotInStore { segment }, source);
        }

        for segment in unrecorded.unreadable {
            // An unreadable segment can be replaced only if its contents are known and still
            // available. So a segment row from before a rebuild must list its versions, and the
            // database must have all of them intact.
            let mut source = RepairSource::Devices;
            if let Some(former) = store.segment_row(space, &segment).await? {
                let found = self.compare(&former).await?;
                if found.absent.is_empty() && found.damaged.is_empty() {
                    source = RepairSource::Store;
                }
            }
            let fault = SegmentFault::Corrupt;
            self.report
                .add(InconsistencyKind::Segment { segment, fault }, source);
        }

        let mut cursor = QuarantineCursor::default();
        while let Some(versions) = store.next_quarantined(space, &mut cursor).await? {
            if !versions.is_empty() {
                let source = unrestorable.map_or(RepairSource::Store, |_| RepairSource::Devices);
                self.report.add(InconsistencyKind::Quarantined, source);
                break;
            }
        }

        if store.has_fewer_versions_than_before(space).await? {
            self.report
                .add(InconsistencyKind::LostVersions, RepairSource::Devices);
        }

        self.pace(0).await;
        Ok(())
    }

    async fn remove_unflushed(&self, versions: &mut HashSet<ContentId>) -> Result<(), StoreError> {
        let ids: Vec<_> = versions.iter().copied().collect();
        for page in ids.chunks(PAGE_SIZE) {
            for id in self.store.unflushed_among(self.space, page).await? {
                versions.remove(&id);
            }
        }
        Ok(())
    }

    /// Removes from `versions` each version that a recorded segment backs up. Reads only the
    /// segments that `is_candidate` accepts and whose rows list one of `versions`.
    pub(super) async fn remove_backed_up(
        &mut self,
        versions: &mut HashSet<ContentId>,
        is_candidate: impl Fn(&SegmentKey) -> bool,
    ) -> Result<(), BackupError> {
        if versions.is_empty() {
            return Ok(());
        }
        for key in self.store.segment_keys(self.space).await? {
            if !versions.is_empty()
                && is_candidate(&key)
                && let Some(row) = self.store.segment_row(self.space, &key).await?
                && row.versions.iter().any(|id| versions.contains(id))
            {
                let found = self.compare(&row).await?;
                versions.retain(|id| !found.backed_up.contains(id));
            }
        }
        Ok(())
    }

    /// Reads a segment from the bucket and its versions from the database, and compares them.
    pub(super) async fn compare(
        &mut self,
        row: &SegmentRow,
    ) -> Result<SegmentComparison, BackupError> {
        let segment = self.fetch(row).await?;
        let mut stored = Vec::new();
        let mut remaining = &row.versions[..];
        while let Some(page) = self.next_page(&mut remaining).await? {
            stored.extend(page);
        }
        let space = *self.space;
        let compared = row.clone();
        let check = move || compare(space, &compared, &stored, segment);
        let mut found = join_check(self.resources.spawn(check).await).await?;
        if !found.absent.is_empty() {
            for stripped in self.store.removed_versions(self.space).await? {
                found.absent.remove(&stripped);
            }
        }
        self.pace(2 * row.bytes).await;
        Ok(found)
    }

    async fn fetch(&self, row: &SegmentRow) -> Result<Result<Bytes, SegmentFault>, BucketError> {
        let Some(name) = SegmentName::parse(&row.name) else {
            return Ok(Err(SegmentFault::Missing));
        };
        match self
            .bucket
            .get_segment(self.space, &row.writer, &name)
            .await
        {
            Err(BucketError::NotFound) => Ok(Err(SegmentFault::Missing)),
            Err(BucketError::CorruptSegment) => Ok(Err(SegmentFault::Corrupt)),
            bytes => bytes.map(Ok),
        }
    }
}

fn compare(
    space: ContentId,
    row: &SegmentRow,
    stored: &[StoredVersion],
    segment: Result<Bytes, SegmentFault>,
) -> SegmentComparison {
    let (damaged, intact): (Vec<_>, Vec<_>) =
        stored.iter().partition(|version| version.is_damaged());
    let mut found = SegmentComparison {
        intact: intact.iter().map(|version| version.id).collect(),
        damaged: damaged.iter().map(|version| version.id).collect(),
        ..SegmentComparison::default()
    };
    let mut unseen: HashSet<ContentId> = row.versions.iter().copied().collect();
    found.absent = &(&unseen - &found.intact) - &found.damaged;

    let bytes = match segment {
        Ok(bytes) => bytes,
        Err(fault) => {
            return SegmentComparison {
                fault: Some(fault),
                ..found
            };
        }
    };
    found.fault = (bytes.len() as u64 != row.bytes).then_some(SegmentFault::Length);

    // Fast path: if encoding the stored versions reproduces the segment exactly, the segment need
    // not be parsed.
    let mut expected = SegmentWriter::in_format_of(&bytes);
    for version in &intact {
        expected.push(&encode_version(version));
    }
    if found.intact == unseen && expected.finish() == bytes {
        found.backed_up = unseen;
        return found;
    }

    let intact: HashMap<_, _> = intact
        .into_iter()
        .map(|version| (version.id, version))
        .collect();
    let mut validator = Validator::default();
    for copy in segment_versions(&bytes) {
        let Some(id) = SegmentEntry::from_json(&copy).map(|entry| entry.id) else {
            continue;
        };
        unseen.remove(&id);
        let is_sufficient = match intact.get(&id) {
            Some(stored) => Version::from_json(copy).is_ok_and(|copy| is_backup_of(&copy, stored)),
            None => validator.validate(copy, space).is_ok(),
        };
        if is_sufficient {
            found.backed_up.insert(id);
        }
    }

    if !unseen.is_empty() {
        found.fault = Some(SegmentFault::Versions);
    }
    found
}

/// Whether `copy` has everything that `stored` has. The order of a body's members is not signed, so
/// it may differ (02 §3.1).
fn is_backup_of(copy: &Version, stored: &StoredVersion) -> bool {
    let parts = VersionParts::split(copy);
    if parts.envelope != stored.envelope || parts.proof != stored.proof {
        return false;
    }
    let Some(body) = &stored.body else {
        // The database has only a stub, so any copy is sufficient. The copy may still have a body,
        // if the version was superseded after the flush.
        return true;
    };
    parts.body.as_ref() == Some(body)
        || json::from_slice(body, MAX_MESSAGE_DEPTH).is_ok_and(|body| copy.body() == Some(&body))
}
