//! Bringing into the bucket what the store has and the bucket hasn't (05 §16.4 "Push").

use std::collections::BTreeMap;

use engine::rows::StoredVersion;
use minca_record::content_id::ContentId;
use minca_record::segment::SegmentName;
use store::{Lease, Replacement, SegmentKey, SegmentRow, Store, StoreError, StoreWriter};

use crate::bucket::Bucket;
use crate::error::BucketError;
use crate::keys::WriterId;
use crate::segmenter::{PackedSegment, Segmenter};

/// What one flush brought into the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    /// Segments written: one, or none where nothing waited.
    pub segments: u64,
    /// Versions in them.
    pub versions: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Whether there is more to write, taken in meanwhile or too much for one flush.
    pub more: bool,
}

/// Why a flush ended early. What it wrote before stays written; the next goes on.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// The store did not answer, or the lease is over.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The bucket did not take it.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// What is flushed, and by which right.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place<'a> {
    pub(crate) lease: &'a Lease,
    pub(crate) space: &'a ContentId,
}

/// Writes versions of a space that no segment holds yet into the bucket: one
/// segment of at most `segment_bytes` (or of one version), as the store writer of
/// the lease's term. Called again while there is [`Flushed::more`], it writes all.
///
/// `fresh` is the store writer's id if the term has none yet: 16 random bytes.
/// `now` is in seconds since 1970.
///
/// A segment is recorded in the store after it is in the bucket, so a crash in
/// between loses nothing: the versions are written again, under the same name
/// if they are the same and the term is, else beside (the duplicates are
/// harmless, and compaction's to remove).
pub async fn flush_space(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    fresh: [u8; 16],
    now: u64,
    segment_bytes: usize,
) -> Result<Flushed, FlushError> {
    let versions = store.unsegmented(space, segment_bytes).await?;
    if versions.is_empty() {
        store.none_to_segment(lease, space).await?;
        return Ok(Flushed::default());
    }
    let place = Place { lease, space };
    let writer = announced_writer(store, bucket, place, fresh, now).await?;

    let mut flushed = Flushed::default();
    if let Some(segment) = first_segment(&versions, segment_bytes) {
        drop(versions);
        write(store, bucket, place, &writer, segment, &mut flushed).await?;
    }
    flushed.more = store.backlog(space).await?.is_some();
    Ok(flushed)
}

/// As much as one segment takes. What is left over waits for the next, so that
/// a backlog makes no small segments but the last.
fn first_segment(versions: &[StoredVersion], segment_bytes: usize) -> Option<PackedSegment> {
    let mut segmenter = Segmenter::new(segment_bytes);
    for version in versions {
        if let Some(full) = segmenter.push(version) {
            return Some(full);
        }
    }
    segmenter.finish()
}

/// The store writer under which the host puts something of a space in the bucket now, marked
/// there as its own. `fresh` and `now` are as for [`flush_space`].
///
/// # Errors
/// [`FlushError`].
pub async fn store_writer(
    store: &dyn Store,
    bucket: &Bucket,
    lease: &Lease,
    space: &ContentId,
    fresh: [u8; 16],
    now: u64,
) -> Result<[u8; 16], FlushError> {
    let place = Place { lease, space };
    let writer = announced_writer(store, bucket, place, fresh, now).await?;
    Ok(writer.id)
}

/// The store writer of the lease's term, marked in the bucket as the host's own.
pub(crate) async fn announced_writer(
    store: &dyn Store,
    bucket: &Bucket,
    place: Place<'_>,
    fresh: [u8; 16],
    now: u64,
) -> Result<StoreWriter, FlushError> {
    let writer = store.store_writer(place.lease, place.space, fresh).await?;
    if !writer.announced {
        bucket
            .put_writer_record(place.space, &writer.id, now)
            .await?;
        store
            .mark_writer_announced(place.lease, place.space, writer.id)
            .await?;
    }
    Ok(writer)
}

/// The host's own store writers of a space: those marked in the bucket, and those that the
/// store knows of though no listing has their marks, yet or any more. With when each was
/// marked, or `now`; in seconds since 1970.
pub async fn own_writers(
    store: &dyn Store,
    bucket: &Bucket,
    space: &ContentId,
    now: u64,
) -> Result<BTreeMap<WriterId, u64>, FlushError> {
    let mut own = bucket.marked_writers(space).await?;
    for writer in store.store_writers(space).await? {
        own.entry(writer).or_insert(now);
    }
    Ok(own)
}

async fn write(
    store: &dyn Store,
    bucket: &Bucket,
    place: Place<'_>,
    writer: &StoreWriter,
    segment: PackedSegment,
    flushed: &mut Flushed,
) -> Result<(), FlushError> {
    let counter = writer.last_counter + 1;
    let row = put(store, bucket, place, writer, counter, segment).await?;
    store.record_segment(place.lease, place.space, &row).await?;
    flushed.segments += 1;
    flushed.versions += row.versions.len() as u64;
    flushed.bytes += row.bytes;
    Ok(())
}

/// Puts a segment in the bucket, and says what is to be noted of it.
///
/// Until that is noted it is on the store's list of segments to delete: where a put takes effect
/// and fails, and listings are late, nothing else tells that there is one.
pub(crate) async fn put(
    store: &dyn Store,
    bucket: &Bucket,
    Place { lease, space }: Place<'_>,
    writer: &StoreWriter,
    counter: u64,
    segment: PackedSegment,
) -> Result<SegmentRow, FlushError> {
    let row = SegmentRow {
        writer: writer.id,
        counter,
        name: SegmentName::of(counter, &segment.bytes).to_string(),
        bytes: segment.bytes.len() as u64,
        versions: segment.versions,
    };
    let unless_noted = Replacement {
        old: vec![SegmentKey::from(&row)],
        ..Replacement::default()
    };
    store.replace_segments(lease, space, &unless_noted).await?;
    bucket
        .put_segment(space, &writer.id, counter, segment.bytes)
        .await?;
    Ok(row)
}
