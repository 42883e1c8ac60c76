//! Restores a space from the bucket after database loss (05 §16.4, 08 §15).
//!
//! The engine judges restored versions as it judges those from a peer. The access history is
//! restored first, and then the other versions. A version may depend on one in a later segment, so
//! the segments are read repeatedly until a repetition stores nothing new. Fully ingested segments
//! are recorded and not read again. The space's files are adopted from one listing of the bucket,
//! and a scrub verifies them after the restore.
//!
//! If the restore is part of a rebuild, the intact versions in the space's quarantined rows are
//! ingested too.
//!
//! Peers are admitted once the access history is restored, while the other versions are still being
//! restored.

use std::collections::HashSet;
use std::pin::pin;

use backup::{
    BackupError, ListedSegment, ReadAttempts, SegmentEntry, Writers, adopt_files, failed_object,
    forget_missing_segments, parse_segment,
};
use bucket::BucketError;
use futures::StreamExt;
use minca_record::content_id::ContentId;
use minca_record::json::{self, Text, Value};
use minca_record::requirement::{ACCESS_COLLECTIONS, is_access_collection};
use rows::StoredVersion;
use store::{DeferredPart, QuarantineCursor, SegmentKey, Shard, Store, StoreError};
use tokio::time::Duration;

use super::feed::{IngestOutcome, SegmentFeed, sort_by_write_time};
use crate::scheduling::{Submitter, estimate_micros};

/// When a listed segment turns out to be missing, a restore lists the bucket again. This is the
/// most listings that it uses for the access history, and again for the other versions.
const MAX_LISTINGS: usize = 5;
const LISTING_INTERVAL: Duration = Duration::from_secs(1);

/// The most segments that are read at once while the access history is restored. Peers cannot join
/// until that is done, so the reads run concurrently to hide the latency of each request.
const MAX_CONCURRENT_READS: usize = 8;
/// Segments are read concurrently only if none is larger than this, which bounds memory.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// Which of a segment's versions to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RestoreScope {
    /// Only the access history.
    Access,
    All,
}

/// Counts of listed segments that could not be read.
#[derive(Debug, Default)]
struct UnreadableSegments {
    missing: u64,
    /// The number of segments whose content does not match their name or cannot be parsed.
    damaged: u64,
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the space's task has ended")]
    Cancelled,
}

impl From<BackupError> for RestoreError {
    fn from(error: BackupError) -> RestoreError {
        match error {
            BackupError::Store(error) => error.into(),
            BackupError::Bucket(error) => error.into(),
        }
    }
}

/// Restores a space from the bucket. If `restore_scope` is `Access`, the access history is restored
/// before the other versions; otherwise that phase is skipped. Returns false on failure, in which
/// case a later call resumes the restore.
pub(super) async fn restore(feed: &SegmentFeed, restore_scope: RestoreScope) -> bool {
    match restore_or_defer(feed, restore_scope).await {
        Ok(()) => true,
        Err(error) => {
            // Log only bucket errors, because the store monitor already logs store errors.
            if let RestoreError::Bucket(error) = &error {
                tracing::error!(%error, "a space could not be restored from the bucket");
            }
            false
        }
    }
}

/// Defers the space if one of its objects keeps failing, so that the host's restore can end
/// without it.
async fn restore_or_defer(feed: &SegmentFeed, scope: RestoreScope) -> Result<(), RestoreError> {
    let SegmentFeed { source, space, .. } = feed;
    let mut attempts = ReadAttempts::new(&source.bucket);
    let error = loop {
        let error = match Box::pin(try_restore(feed, scope)).await {
            Err(RestoreError::Bucket(error)) => error,
            result => return result,
        };
        if let Err(error) = attempts.retry_after(error).await {
            break error;
        }
    };

    if let BucketError::ObjectFailed(failure) = &error {
        let object = failed_object(failure);
        let part = DeferredPart::Contents;
        source
            .store
            .defer_space(&feed.lease, space, part, &object)
            .await?;
    }
    Err(error.into())
}

async fn try_restore(feed: &SegmentFeed, restore_scope: RestoreScope) -> Result<(), RestoreError> {
    let mut segments = Segments::list(feed).await?;
    if restore_scope == RestoreScope::Access {
        let UnreadableSegments { missing, damaged } = segments.read(RestoreScope::Access).await?;
        // Admit peers before the restore ends only if every segment was read. An unreadable segment
        // may contain a member's removal, and without that removal the host could admit the removed
        // member. The next phase of the restore tries to read the segment again.
        if missing + damaged == 0 {
            feed.report_access_restored().await;
        }
    }

    let UnreadableSegments { missing, damaged } = segments.read(RestoreScope::All).await?;
    let SegmentFeed { source, space, .. } = feed;
    let lost = missing + damaged;
    if lost > 0 {
        tracing::error!(
            segments = lost,
            "segments are missing or damaged; devices may still have their versions"
        );
        source.segments_lost.inc_by(lost);
        segments.unrestorable.push(Store::LOST_SEGMENTS.to_owned());
    }

    // A slow or unreadable file must not keep devices from relying on the versions.
    feed.report_versions_restored().await;

    let store = &*source.store;
    forget_missing_segments(store, &source.bucket, &feed.lease, space, segments.unlisted).await?;
    adopt_files(store, &source.bucket, &feed.lease, space).await?;
    if lost > 0
        && store
            .kept_space(space)
            .await?
            .is_some_and(|row| row.schedule.started_at.is_none())
    {
        // The failed reads may have been transient. Begin a scrub, which restores any of those
        // segments that it can read.
        let started_at = store.database_clock().await? + 1;
        store.begin_scrub(space, started_at, None, u64::MAX).await?;
    }

    // Marking the space as restored must be the restore's last database write. Once the space is
    // marked, the restore never runs again, so a later write would be lost for good if this task
    // were cancelled before making it.
    store
        .mark_restored(&feed.lease, space, &segments.unrestorable)
        .await?;
    source.file_copies.trigger(*space);
    source.scrubs.trigger(*space);
    // Flush any stored versions that no recorded segment covers.
    source.flush_queue.record_commit(*space, 0);
    if let Ok(true) = are_all_restored(store, feed.lease.shard).await {
        tracing::info!("all spaces are restored");
    }
    Ok(())
}

/// Whether no space in any shard needs a restore. The search starts with the shard `first`, which
/// should be the likeliest to contain such a space, so that most calls take one query.
async fn are_all_restored(store: &Store, first: Shard) -> Result<bool, StoreError> {
    for offset in 0..store.shards() {
        let shard = Shard((first.0 + offset) % store.shards());
        if !store.spaces_to_restore(shard, 1).await?.is_empty()
            || !store.deferred_spaces(shard, 1).await?.is_empty()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The segments that remain to be restored.
struct Segments<'a> {
    feed: &'a SegmentFeed,
    pending: Vec<ListedSegment>,
    /// The store writer and sequence number of each segment that the database records.
    known: HashSet<([u8; 16], u64)>,
    /// The segments that the database records but the bucket does not list, for example because
    /// they were compacted after the database was backed up.
    unlisted: HashSet<SegmentKey>,
    /// The ids of the versions that were stripped from the space. The restore must skip these
    /// versions, which stay in the bucket's segments until compaction rewrites those segments.
    removed: HashSet<ContentId>,
    /// The names of the segments that were read, but whose versions could not all be stored.
    unrestorable: Vec<String>,
}

impl<'a> Segments<'a> {
    /// Lists the space's segments in the bucket that the database does not record yet.
    async fn list(feed: &'a SegmentFeed) -> Result<Segments<'a>, RestoreError> {
        let mut pending = feed.source.bucket.list_segments(&feed.space).await?;
        let writers = Writers::read(&feed.source.store, &feed.source.bucket, &feed.space).await?;
        pending.retain(|segment| !writers.is_excluded(&segment.writer));
        let known = feed.source.store.segment_keys(&feed.space).await?;
        let positions = known.iter().map(|key| (key.writer, key.counter)).collect();
        let mut unlisted: HashSet<SegmentKey> = known.into_iter().collect();
        pending.retain(|segment| !unlisted.remove(&SegmentKey::from(segment)));
        let removed = feed
            .source
            .store
            .removed_before_rebuild(&feed.space)
            .await?;
        Ok(Segments {
            removed: removed.into_iter().collect(),
            feed,
            pending,
            known: positions,
            unlisted,
            unrestorable: Vec::new(),
        })
    }

    /// Ingests the versions in `scope`. If a listed segment is missing, lists the bucket again:
    /// compaction may have moved its versions to a segment that is newer than the listing.
    async fn read(&mut self, scope: RestoreScope) -> Result<UnreadableSegments, RestoreError> {
        let mut listings = 1;
        loop {
            let faults = self.read_listed(scope).await?;
            if faults.missing == 0 || listings == MAX_LISTINGS {
                return Ok(faults);
            }
            tokio::time::sleep(LISTING_INTERVAL).await;
            listings += 1;
            *self = Segments::list(self.feed).await?;
        }
    }

    async fn read_listed(
        &mut self,
        scope: RestoreScope,
    ) -> Result<UnreadableSegments, RestoreError> {
        let feed = self.feed;
        sort_by_write_time(&mut self.pending);
        let are_small = self
            .pending
            .iter()
            .all(|segment| segment.bytes <= SMALL_SEGMENT_BYTES);
        let concurrency = match scope {
            RestoreScope::Access if are_small => MAX_CONCURRENT_READS,
            RestoreScope::Access | RestoreScope::All => 1,
        };

        // Pair each segment with the number of its versions that were in the store after the loop
        // last read it. A higher number after the next read means that the restore is making
        // progress.
        let pending = std::mem::take(&mut self.pending).into_iter();
        let mut incomplete: Vec<(ListedSegment, usize)> =
            pending.map(|segment| (segment, 0)).collect();
        let mut faults = UnreadableSegments::default();
        let mut unstored = 0;

        loop {
            let mut made_progress = false;
            let fetches = futures::stream::iter(std::mem::take(&mut incomplete));
            let fetches = fetches.map(async |(segment, before)| {
                let read = fetch_segment(feed, &segment, scope).await;
                (segment, before, read)
            });
            let mut fetches = pin!(fetches.buffered(concurrency));
            while let Some((segment, before, read)) = fetches.next().await {
                let SegmentContents {
                    mut versions,
                    is_complete,
                } = match read {
                    Ok(read) => read,
                    Err(BucketError::NotFound) => {
                        faults.missing += 1;
                        self.pending.push(segment);
                        continue;
                    }
                    Err(BucketError::CorruptSegment) => {
                        faults.damaged += 1;
                        self.pending.push(segment);
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };

                let count = versions.len();
                let skipped = self.take_removed(&mut versions);
                let ingested = feed.ingest(versions).await?;
                let mut ingested = ingested.ok_or(RestoreError::Cancelled)?;
                // Record in the database that the segment contains the stripped versions, although
                // they were not stored. Compaction then knows that the segment has data to drop,
                // and rewrites it without them.
                ingested.stored.extend(skipped);

                made_progress |= ingested.stored.len() > before;
                if ingested.stored.len() < count {
                    incomplete.push((segment, ingested.stored.len()));
                } else if is_complete {
                    self.record_ingested(&segment, ingested).await?;
                } else {
                    self.pending.push(segment);
                }
            }

            made_progress |= self.read_quarantined(scope, &mut unstored).await?;
            if (incomplete.is_empty() && unstored == 0) || !made_progress {
                self.unrestorable = incomplete
                    .iter()
                    .map(|(segment, _)| segment.name.to_string())
                    .collect();
                self.pending
                    .extend(incomplete.into_iter().map(|(segment, _)| segment));
                return Ok(faults);
            }
        }
    }

    /// Ingests the versions in `scope` that only the space's quarantined copies have. Returns
    /// whether any version was stored, and sets `missing` to the number of versions that could not
    /// be stored.
    async fn read_quarantined(
        &self,
        scope: RestoreScope,
        missing: &mut usize,
    ) -> Result<bool, RestoreError> {
        let SegmentFeed { source, space, .. } = self.feed;
        let mut cursor = QuarantineCursor::default();
        let mut has_stored = false;
        *missing = 0;
        while let Some(mut batch) = source.store.next_quarantined(space, &mut cursor).await? {
            batch.retain(|version| !self.removed.contains(&version.id));
            batch.retain(|version| {
                scope == RestoreScope::All || ACCESS_COLLECTIONS.contains(&&*version.collection)
            });

            let cost = estimate_micros(batch.iter().map(StoredVersion::stored_bytes).sum());
            let parse = move || {
                let parse = |version: &StoredVersion| {
                    json::from_slice(&version.encode(), json::MAX_PARSE_DEPTH).ok()
                };
                batch.iter().filter_map(parse).collect()
            };

            let versions = source.pool.run(Submitter::host(*space), cost, parse).await;
            let ingested = self.feed.ingest(versions.unwrap_or_default()).await?;
            let ingested = ingested.ok_or(RestoreError::Cancelled)?;
            // A version that is stored without its body does not count as progress. Every
            // repetition of the restore's loop would ingest it again, so the loop would never end.
            has_stored |= ingested.stored.len() > ingested.dropped.len();
            *missing += ingested.missing.len();
        }
        Ok(has_stored)
    }

    /// Takes the stripped versions out of `versions`, and returns their ids.
    fn take_removed(&self, versions: &mut Vec<Value>) -> Vec<ContentId> {
        let mut skipped = Vec::new();
        if !self.removed.is_empty() {
            versions.retain(|version| {
                let id = SegmentEntry::from_json(version).map(|entry| entry.id);
                let removed = id.filter(|id| self.removed.contains(id));
                skipped.extend(removed);
                removed.is_none()
            });
        }
        skipped
    }

    /// Records a fully ingested segment in the database, unless a recorded segment has the same
    /// store writer and sequence number. Such a duplicate arises when a flush uploads a segment but
    /// fails to record it. The duplicate stays in the bucket unchanged, and the versions that were
    /// restored from it are flushed again.
    async fn record_ingested(
        &mut self,
        segment: &ListedSegment,
        ingested: IngestOutcome,
    ) -> Result<(), RestoreError> {
        if !self.known.insert((segment.writer, segment.name.counter)) {
            return Ok(());
        }
        let SegmentFeed { space, lease, .. } = self.feed;
        let store = &self.feed.source.store;
        if !ingested.dropped.is_empty() {
            let recorded = store.record_dropped_bodies(lease, space, &ingested.dropped);
            recorded.await?;
        }
        self.feed.record_segment(segment, ingested).await?;
        Ok(())
    }
}

struct SegmentContents {
    versions: Vec<Value>,
    /// Whether `versions` contains every version of the segment. It is false if some were filtered
    /// out because only the access history is being restored.
    is_complete: bool,
}

async fn fetch_segment(
    feed: &SegmentFeed,
    segment: &ListedSegment,
    scope: RestoreScope,
) -> Result<SegmentContents, BucketError> {
    let SegmentFeed { source, space, .. } = feed;
    let read = source
        .bucket
        .get_segment(space, &segment.writer, &segment.name);
    let bytes = read.await?;

    let cost = estimate_micros(bytes.len());
    let parse = move || {
        let mut versions = parse_segment(&bytes).ok_or(BucketError::CorruptSegment)?;
        let count = versions.len();
        if scope == RestoreScope::Access {
            versions.retain(is_access_version);
        }
        let is_complete = versions.len() == count;
        Ok(SegmentContents {
            versions,
            is_complete,
        })
    };

    let parsed = source.pool.run(Submitter::host(*space), cost, parse);
    parsed.await.ok_or(BucketError::CorruptSegment)?
}

fn is_access_version(version: &Value) -> bool {
    let collection = version
        .as_object()
        .and_then(|object| object.get("collection"));
    let collection: Option<&Text> = collection.and_then(Value::as_text);
    collection.is_some_and(is_access_collection)
}
