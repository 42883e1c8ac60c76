//! Reads everything that a restore would read, and writes nothing.

use std::collections::{BTreeSet, HashSet};

use futures::{StreamExt, TryStreamExt, stream};
use minca_hosting::document::BucketSecret;
use minca_record::content_id::ContentId;
use minca_record::files::file_refs;
use minca_record::version::Version;
use store::RecordKind;

use crate::error::BucketError;
use crate::host_bucket::HostBucket;
use crate::progress::{RestorePhase, RestoreProgress};
use crate::records::RecordPass;
use crate::segments::{SegmentBudget, parse_segment};

/// The maximum number of times that a space's segments are listed. The listing is repeated if a
/// listed segment is gone, because a running host may have compacted it.
const MAX_LISTINGS: usize = 5;

/// The result of a rehearsal: counts of what a restore would recover, and of what it could not
/// read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
        let purges = stream::iter(self.pending_purges().await?).map(|space| async move {
            let may_resume = self.may_resume_purge(&space).await;
            may_resume.map(|may_resume| (space, may_resume))
        });
        let mut purges = purges.buffer_unordered(self.concurrent_reads());
        while let Some((space, may_resume)) = purges.try_next().await? {
            progress.add(1);
            if may_resume {
                ids.remove(&space);
            }
        }

        progress.begin(RestorePhase::Spaces);
        let mut total = RehearsalReport::default();
        let budget = &SegmentBudget::new();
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
        }

        progress.begin(RestorePhase::Records(RecordKind::Subscription));
        let records = Box::pin(RecordPass::rehearse(self, secret)).await?;
        total.subscriptions = records.counts(RecordKind::Subscription).backed_up;
        total.ledger_entries = records.counts(RecordKind::LedgerEntry).backed_up;
        total.recipients = records.counts(RecordKind::Recipient).backed_up;
        total.unreadable_documents += records.total(|counts| counts.damaged);
        Ok(total)
    }

    async fn rehearse_space(
        &self,
        space: &ContentId,
        budget: &SegmentBudget,
    ) -> Result<RehearsalReport, BucketError> {
        let mut found = RehearsalReport::default();
        let mut versions = HashSet::new();
        match self.get_metadata(space).await {
            Ok(_) => found.spaces = 1,
            Err(BucketError::NotFound) => found.unlisted_spaces = 1,
            Err(BucketError::InvalidDocument(_)) => found.unreadable_documents = 1,
            Err(error) => return Err(error),
        }

        let mut referenced = HashSet::new();
        let mut reserved = None;
        for _ in 0..MAX_LISTINGS {
            let mut missing = 0;
            found.unreadable_segments = 0;
            let segments = self.list_segments(space).await?;
            if reserved.is_none() {
                // The reservation covers the whole space, because the sets of ids grow with it.
                let bytes = segments.iter().map(|segment| segment.bytes).sum();
                reserved = budget.reserve(bytes).await;
            }

            for segment in segments {
                let entries = match self
                    .get_segment(space, &segment.writer, &segment.name)
                    .await
                {
                    Ok(bytes) => parse_segment(&bytes),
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
                    if !version.is_stub() {
                        referenced.extend(file_refs(&version).iter().map(|file| file.id));
                    }
                }
            }

            if missing == 0 {
                break;
            }
        }

        // Skip a file that lacks its chunk list or its content, because its upload may still be in
        // progress.
        let listed = self.list_files(space).await?;
        for file in listed.iter().filter(|file| file.has_list && file.size > 0) {
            referenced.remove(&file.location.file);
            if self.chunk_list(&file.location, file.size).await?.is_some() {
                found.files += 1;
                found.file_bytes += file.size;
            } else {
                found.damaged_files += 1;
            }
        }

        found.absent_files = referenced.len() as u64;
        found.empty_spaces = u64::from(versions.is_empty());
        found.versions = versions.len() as u64;
        Ok(found)
    }
}
