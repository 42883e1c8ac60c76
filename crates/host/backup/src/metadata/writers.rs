//! Store writers and their markers (05 §16.2, 08 §14.4).
//!
//! A space gets a new store writer when another worker takes over its shard. A marker in the bucket
//! identifies the writer as the host's own, and the host deletes only its own writers' objects. The
//! marker also has the space's revision, which tells whether the writer's objects are older than a
//! tombstone.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use futures::stream::BoxStream;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use store::{Lease, Store, StoreWriter};

use super::leftovers::Leftovers;
use super::{encode_document, parse_document};
use crate::error::{BackupError, BucketError};
use crate::host_bucket::{DeletionKind, HostBucket, ReadOutcome};
use crate::keys::{self, WriterId};
use crate::progress::{RestorePhase, RestoreProgress};

const MAX_MARKER_BYTES: u64 = 4_096;

/// Returns the space's store writer for the current lease term, writing the writer's marker first
/// if necessary.
///
/// `new_writer_id` is 16 random bytes, used if the term has no store writer yet. `now` is in Unix
/// seconds.
///
/// # Errors
/// The store or the bucket failed, or the lease has expired.
pub async fn store_writer(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    new_writer_id: WriterId,
    now: u64,
) -> Result<WriterId, BackupError> {
    let writer = ensure_marked_writer(store, bucket, lease, space, new_writer_id, now).await?;
    Ok(writer.id)
}

/// Like [`store_writer`], but also returns the writer's segment counter.
pub(crate) async fn ensure_marked_writer(
    store: &Store,
    bucket: &HostBucket,
    lease: &Lease,
    space: &ContentId,
    new_writer_id: WriterId,
    now: u64,
) -> Result<StoreWriter, BackupError> {
    let writer = store.store_writer(lease, space, new_writer_id).await?;
    if !writer.announced {
        let revision = store.space_revision(space).await?;
        bucket
            .put_writer_marker(space, &writer.id, now, revision)
            .await?;
        store.mark_writer_announced(lease, space, writer.id).await?;
    }
    Ok(writer)
}

/// The store writers that this host has used for a space.
#[derive(Debug, Default)]
pub struct Writers {
    /// The writers whose objects belong to the space. Each has a marker or is recorded in the
    /// database.
    pub own: BTreeSet<WriterId>,
    /// The writers in `own` whose marker is missing from the bucket's listing.
    pub unmarked: BTreeSet<WriterId>,
    /// The writers whose marker is older than the space's tombstone. Their objects are deleted
    /// data.
    pub deleted: BTreeSet<WriterId>,
    /// The writers whose marker is unreadable, if the space has a tombstone. Their objects may or
    /// may not be deleted data, so a repair neither uses nor deletes them.
    pub undecided: BTreeSet<WriterId>,
    /// Whether the space was hosted again after its deletion. The proof is a writer marker whose
    /// revision is at least that of the space's tombstone.
    pub is_hosted_again: bool,
    /// The unknown writers whose objects an erasure of the space has left.
    leftovers: Leftovers,
}

impl Writers {
    /// Lists and classifies a space's store writers. The markers' contents are read only if the
    /// space has a tombstone.
    ///
    /// # Errors
    /// The store or the bucket failed.
    pub async fn read(
        store: &Store,
        bucket: &HostBucket,
        space: &ContentId,
    ) -> Result<Writers, BackupError> {
        let own = bucket.marked_writers(space).await?.into_keys().collect();
        let mut writers = Writers {
            own,
            ..Writers::default()
        };
        let mut in_use: BTreeSet<_> = store.store_writers(space).await?.into_iter().collect();
        writers.unmarked = &in_use - &writers.own;
        writers.own.extend(&in_use);

        let Some(tombstone) = store.tombstones(&[*space]).await?.remove(space) else {
            return Ok(writers);
        };

        writers.leftovers = bucket.leftovers(space).await?;
        in_use.extend(
            store
                .segment_keys(space)
                .await?
                .iter()
                .map(|segment| segment.writer),
        );

        for writer in &writers.own - &in_use {
            let key = keys::writer_marker(space, &writer);
            let parse = |bytes: bytes::Bytes| {
                Some(parse_document(&bytes).ok()?.get("rev").map(Value::as_u64))
            };
            match bucket
                .objects()
                .get_parsed(&key, MAX_MARKER_BYTES, parse)
                .await?
            {
                // Markers that an archive import wrote have no revision. Such a writer still counts
                // as the host's own.
                ReadOutcome::Valid(None) => {}
                ReadOutcome::Valid(Some(Some(revision))) if revision >= tombstone => {
                    writers.is_hosted_again = true
                }
                ReadOutcome::Valid(Some(Some(_))) => {
                    writers.deleted.insert(writer);
                }
                _ => {
                    writers.undecided.insert(writer);
                }
            }
        }

        writers.own.retain(|writer| {
            !writers.deleted.contains(writer) && !writers.undecided.contains(writer)
        });
        Ok(writers)
    }

    /// Whether the writer's objects must not be restored.
    pub fn is_excluded(&self, writer: &WriterId) -> bool {
        self.deleted.contains(writer)
            || self.undecided.contains(writer)
            || self.leftovers.contains_key(writer)
    }

    /// Whether a segment is another client's, and was written after any erasure of the space.
    pub fn may_pull(&self, writer: &WriterId, counter: u64) -> bool {
        let erased_up_to = self.leftovers.get(writer);
        let known = [&self.own, &self.deleted, &self.undecided];
        known.iter().all(|writers| !writers.contains(writer))
            && erased_up_to.is_none_or(|erased| counter > *erased)
    }
}

/// The modification time of each space's newest writer marker.
///
/// To save memory, the map's key is a prefix of the space's id. Spaces with the same prefix share a
/// time, so use the times only to order work.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MarkerTimes(BTreeMap<[u8; 8], u64>);

impl MarkerTimes {
    /// Removes and returns a space's time in Unix seconds. Returns 0 if the space has none.
    pub(crate) fn take(&mut self, space: &ContentId) -> u64 {
        self.0.remove(&Self::key(space)).unwrap_or(0)
    }

    fn key(space: &ContentId) -> [u8; 8] {
        std::array::from_fn(|index| space.digest()[index])
    }
}

impl HostBucket {
    /// Writes the marker that identifies a store writer as the host's own. Call this before writing
    /// the writer's first segment (08 §14.4). `timestamp` is in Unix seconds. `revision` is the
    /// space's revision, if the space has a row.
    pub async fn put_writer_marker(
        &self,
        space: &ContentId,
        writer: &WriterId,
        timestamp: u64,
        revision: Option<u64>,
    ) -> Result<(), BucketError> {
        let key = keys::writer_marker(space, writer);
        let marker = encode_writer_marker(timestamp, revision);
        // If a marker arrives after the space's deletion, only its revision identifies it as
        // deleted data.
        if revision.is_some() {
            self.put_hedged(&key, marker).await
        } else {
            self.put(&key, marker).await
        }
    }

    /// The modification time of each space's newest writer marker, in Unix seconds. Counts the
    /// markers in `progress`.
    pub async fn latest_marker_times(
        &self,
        progress: &RestoreProgress,
    ) -> Result<MarkerTimes, BucketError> {
        progress.begin(RestorePhase::WriterMarkers);
        let mut times = MarkerTimes::default();
        let mut markers = self.writer_markers();
        while let Some((space, timestamp)) = markers.try_next().await? {
            let last = times.0.entry(MarkerTimes::key(&space)).or_default();
            *last = timestamp.max(*last);
            progress.add(1);
        }
        Ok(times)
    }

    /// The space and modification time (Unix seconds) of every writer marker.
    pub(crate) fn writer_markers(
        &self,
    ) -> BoxStream<'static, Result<(ContentId, u64), BucketError>> {
        self.objects().list_parsed(keys::WRITERS, |key, object| {
            let (space, name) = key.split_once('/')?;
            keys::parse_writer_marker(name)?;
            let timestamp = u64::try_from(object.last_modified.timestamp()).unwrap_or_default();
            Some((ContentId::parse(space).ok()?, timestamp))
        })
    }

    /// Returns the space's store writers that have a marker, each with the marker's modification
    /// time in Unix seconds.
    pub async fn marked_writers(
        &self,
        space: &ContentId,
    ) -> Result<BTreeMap<WriterId, u64>, BucketError> {
        let markers = self
            .objects()
            .list_parsed(&keys::writer_markers(space), |key, marker| {
                let timestamp = u64::try_from(marker.last_modified.timestamp()).unwrap_or_default();
                Some((keys::parse_writer_marker(key)?, timestamp))
            });
        markers.try_collect().await
    }

    /// Deletes the markers of store writers that have no objects left.
    pub async fn delete_writer_markers(
        &self,
        space: &ContentId,
        writers: impl IntoIterator<Item = &WriterId>,
    ) -> Result<(), BucketError> {
        let markers: Vec<String> = writers
            .into_iter()
            .map(|writer| keys::writer_marker(space, writer))
            .collect();
        let count = markers.len();
        self.delete_all(markers.into_iter(), &keys::writer_markers(space))
            .await?;
        self.deletions().record(DeletionKind::WriterMarker, count);
        Ok(())
    }
}

/// Encodes a writer marker. `timestamp` is in Unix seconds.
pub(crate) fn encode_writer_marker(timestamp: u64, revision: Option<u64>) -> Vec<u8> {
    let mut record = Object::new();
    record.insert("v", super::DOCUMENT_FORMAT);
    record.insert("at", timestamp);
    let Some(revision) = revision else {
        return record.canonical();
    };
    record.insert("rev", revision);
    encode_document(record)
}
