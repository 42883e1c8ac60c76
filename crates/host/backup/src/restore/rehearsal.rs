//! Reads everything that a restore would read, and writes nothing.

use std::collections::{BTreeSet, HashMap, HashSet};

use billing::document::BucketSecret;
use futures::{StreamExt, TryStreamExt, stream};
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, file_refs};
use minca_record::version::Version;
use store::RecordKind;

use crate::error::BucketError;
use crate::host_bucket::{FailedObjects, HostBucket, failed_object};
use crate::progress::{RestorePhase, RestoreProgress};
use crate::records::RecordPass;
use crate::segments::{SegmentBudget, parse_segment};

/// The maximum number of times that a space's segments are listed. The listing is repeated if a
/// listed segment is gone, because a running host may have compacted it.
const MAX_LISTINGS: usize = 5;

/// The result of a rehearsal: counts of what a restore would recover, and of what it could not
/// read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RehearsalReport {
    /// Spaces with a readable metadata backup.
    pub spaces: u64,
    /// The number of distinct versions in all spaces. Versions in a corrupt segment are not
    /// counted.
    pub versions: u64,
    /// The files of all spaces that have a matching chunk list. The files' contents are not read.
    pub files: u64,
    /// The total size of the files counted in `files`, in bytes.
    pub file_bytes: u64,
    /// Subscriptions that can be decrypted.
    pub subscriptions: u64,
    /// Ledger entries that can be decrypted.
    pub ledger_entries: u64,
    /// Reminder addresses that can be decrypted.
    pub recipients: u64,
    /// The number of metadata backups and host records that are damaged or have a newer format.
    pub unreadable_documents: u64,
    /// Segments that are damaged or have a newer format.
    pub unreadable_segments: u64,
    /// Files whose chunk list does not match their id or size.
    pub damaged_files: u64,
    /// Files that a version references and the bucket lacks. They were lost, or never uploaded.
    pub absent_files: u64,
    /// Spaces without any readable version. Nothing was ever written to them, their first flush is
    /// still pending, or their segments were lost.
    pub empty_spaces: u64,
    /// The number of spaces that have a writer marker but no metadata backup. Either the space is
    /// retained, or its metadata backup was lost. Such a space is restored when it is hosted again.
    /// This report's counts of versions and files include these spaces.
    pub unlisted_spaces: u64,
    /// The objects whose requests fail. The other counts leave out what they hold.
    pub failed: FailedObjects,
}

impl RehearsalReport {
    /// Returns the result of a read, or `None` after it has recorded that the object fails.
    fn record_failure<T>(
        &mut self,
        read: Result<T, BucketError>,
    ) -> Result<Option<T>, BucketError> {
        let Err(BucketError::ObjectFailed(failure)) = &read else {
            return read.map(Some);
        };
        self.failed.add(failed_object(failure));
        Ok(None)
    }
}

/// The files that a space's versions name. A segment keeps a superseded version whole until it is
/// compacted, which may be long after the version's files were deleted.
#[derive(Default)]
struct NamedFiles {
    /// The highest `seq` of each record, by the hash of its key.
    latest: HashMap<ContentId, u64>,
    /// Each file with the record and the `seq` that name it. A retained version has the highest.
    files: HashSet<(FileId, ContentId, u64)>,
}

impl NamedFiles {
    fn add(&mut self, version: &Version) {
        let record = ContentId::of(version.key().as_bytes());
        let latest = self.latest.entry(record).or_default();
        *latest = version.seq().max(*latest);

        if !version.is_stub() {
            let seq = if version.retain() {
                u64::MAX
            } else {
                version.seq()
            };
            let files = file_refs(version).into_iter();
            self.files.extend(files.map(|file| (file.id, record, seq)));
        }
    }

    /// The files of the versions that are current or retained.
    fn into_kept(self) -> HashSet<FileId> {
        self.files
            .into_iter()
            .filter(|(_, record, seq)| Some(seq) >= self.latest.get(record))
            .map(|(file, _, _)| file)
            .collect()
    }
}

impl HostBucket {
    /// Reads what a restore would read, and reports what it would recover. Needs only read access
    /// to the bucket, and is safe while a host is running.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn rehearse_restore(
        &self,
        secret: &BucketSecret,
        progress: &RestoreProgress,
    ) -> Result<RehearsalReport, BucketError> {
        progress.begin(RestorePhase::Listing);
        let listed = super::listed_spaces(self).inspect_ok(|_| progress.add(1));
        let mut ids: BTreeSet<ContentId> = listed.try_collect().await?;

        progress.begin(RestorePhase::Deletions);
        let mut total = RehearsalReport::default();
        let purges = stream::iter(self.pending_purges().await?).map(|space| async move {
            (
                space,
                self.read_object(|| self.may_resume_purge(&space)).await,
            )
        });
        let mut purges = purges.buffer_unordered(self.concurrent_reads());
        while let Some((space, may_resume)) = purges.next().await {
            progress.add(1);
            if total.record_failure(may_resume)? == Some(true) {
                ids.remove(&space);
            }
        }

        progress.begin(RestorePhase::Spaces);
        let budget = &SegmentBudget::for_reads();
        let spaces =
            stream::iter(ids).map(|space| async move { self.rehearse_space(&space, budget).await });
        let mut spaces = spaces.buffer_unordered(self.concurrent_reads());
        while let Some(space) = spaces.try_next().await? {
            progress.add(1);
            total.unreadable_documents += space.unreadable_documents;
            total.unlisted_spaces += space.unlisted_spaces;
            total.spaces += space.spaces;
            total.versions += space.versions;
            total.files += space.files;
            total.file_bytes += space.file_bytes;
            total.unreadable_segments += space.unreadable_segments;
            total.damaged_files += space.damaged_files;
            total.absent_files += space.absent_files;
            total.empty_spaces += space.empty_spaces;
            total.failed.append(space.failed);
        }

        progress.begin(RestorePhase::Records(RecordKind::Subscription));
        let records = Box::pin(RecordPass::rehearse(self, secret)).await?;
        total.subscriptions = records.counts(RecordKind::Subscription).backed_up;
        total.ledger_entries = records.counts(RecordKind::LedgerEntry).backed_up;
        total.recipients = records.counts(RecordKind::Recipient).backed_up;
        total.unreadable_documents += records.total(|counts| counts.damaged);
        total.failed.append(records.failed_objects().clone());
        Ok(total)
    }

    pub(super) async fn rehearse_space(
        &self,
        space: &ContentId,
        budget: &SegmentBudget,
    ) -> Result<RehearsalReport, BucketError> {
        let mut found = RehearsalReport::default();
        let mut versions = HashSet::new();
        let metadata = self.read_object(|| self.get_metadata(space)).await;
        match found.record_failure(metadata) {
            Ok(document) => found.spaces = u64::from(document.is_some()),
            Err(BucketError::NotFound) => found.unlisted_spaces = 1,
            Err(BucketError::InvalidDocument(_)) => found.unreadable_documents = 1,
            Err(error) => return Err(error),
        }

        let mut files = NamedFiles::default();
        let mut reserved = None;
        for _ in 0..MAX_LISTINGS {
            let mut missing = 0;
            found.unreadable_segments = 0;
            let segments = self.read_object(|| self.list_segments(space)).await;
            let segments = found.record_failure(segments)?.unwrap_or_default();
            if reserved.is_none() {
                // The reservation covers the whole space, because the sets of ids grow with it.
                let bytes = segments.iter().map(|segment| segment.bytes).sum();
                reserved = budget.reserve(bytes).await.ok();
            }

            for segment in segments {
                let read = || self.get_segment(space, &segment.writer, &segment.name);
                let entries = match found.record_failure(self.read_object(read).await) {
                    Ok(Some(bytes)) => parse_segment(&bytes),
                    Ok(None) => continue,
                    Err(BucketError::CorruptSegment) => None,
                    Err(BucketError::NotFound) => {
                        missing += 1;
                        None
                    }
                    Err(error) => return Err(error),
                };
                found.unreadable_segments += u64::from(entries.is_none());
                for version in entries.into_iter().flatten().flat_map(Version::from_json) {
                    versions.insert(version.id());
                    files.add(&version);
                }
            }

            if missing == 0 {
                break;
            }
        }

        let mut referenced = files.into_kept();
        // Skip a file that lacks its chunk list or its content, because its upload may still be in
        // progress.
        let listed = self.read_object(|| self.list_files(space)).await;
        let listed = found.record_failure(listed)?.unwrap_or_default();
        for file in listed.iter().filter(|file| file.has_list && file.size > 0) {
            referenced.remove(&file.location.file);
            let read = || self.chunk_list(&file.location, file.size);
            match found.record_failure(self.read_object(read).await)? {
                Some(Some(_)) => {
                    found.files += 1;
                    found.file_bytes += file.size;
                }
                Some(None) => found.damaged_files += 1,
                None => {}
            }
        }

        if found.failed.count == 0 {
            found.absent_files = referenced.len() as u64;
            found.empty_spaces = u64::from(versions.is_empty());
        }
        found.versions = versions.len() as u64;
        Ok(found)
    }
}
