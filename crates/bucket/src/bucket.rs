//! The [`Bucket`] handle: segments, writer and purge markers, and basic object operations.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::json::{self, Object, Value};
use minca_record::segment::SegmentName;
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use store::{RecoveryStore, SegmentKey};

use crate::backend::ObjectBackend;
use crate::checkpoint::Checkpointer;
use crate::deletion_log::{DeletionKind, DeletionLog};
use crate::error::BucketError;
use crate::folder::FolderStore;
use crate::keys::{self, WriterId};
use crate::metrics::{BucketMetrics, InstrumentedBackend};
use crate::segment_entry::parse_segment;

/// Larger objects are never valid segments and are not read into memory.
pub const MAX_SEGMENT_BYTES: u64 = 256 * 1024 * 1024;

/// Total reads of an object before corruption is attributed to storage instead of transit.
pub(crate) const READ_ATTEMPTS: usize = 3;

/// Format version shared by all of the host's documents (08 §14.1, §14.4).
pub(crate) const DOCUMENT_FORMAT: u64 = 1;

/// A blob store as specified in 05 §16, under an optional key prefix.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectBackend>,
    prefix: Path,
    checkpointer: Option<Arc<Checkpointer>>,
    deletions: DeletionLog,
    folder: Option<Arc<FolderStore>>,
}

/// A segment found in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// The store writer that wrote it.
    pub writer: [u8; 16],
    /// The object name, which includes the counter.
    pub name: SegmentName,
    /// Size in bytes.
    pub bytes: u64,
    /// Modification time in Unix seconds, as reported by the bucket. Use only to order reads.
    pub modified_at: i64,
}

impl From<&ListedSegment> for SegmentKey {
    fn from(segment: &ListedSegment) -> SegmentKey {
        SegmentKey {
            writer: segment.writer,
            counter: segment.name.counter,
            name: segment.name.to_string(),
        }
    }
}

impl Bucket {
    /// Creates a bucket whose keys start with `prefix` and a `/`. An empty prefix uses the root.
    pub fn new(store: Arc<dyn ObjectBackend>, prefix: &str) -> Result<Self, BucketError> {
        let prefix = Path::parse(prefix).map_err(|_| BucketError::InvalidPrefix)?;
        Ok(Self {
            store,
            prefix,
            checkpointer: None,
            deletions: DeletionLog::default(),
            folder: None,
        })
    }

    /// Precedes every deletion, and every write of a segment, space or subscription, with a
    /// checkpoint. They fail once `store` was rolled back; its detector must be armed. `is_shared`
    /// says whether other processes write to the same database.
    #[must_use]
    pub fn with_checkpoints(mut self, store: Arc<dyn RecoveryStore>, is_shared: bool) -> Self {
        self.checkpointer = Some(Arc::new(Checkpointer::new(store, is_shared)));
        self
    }

    /// Call between reading rows and changing the bucket based on them.
    pub(crate) async fn checkpoint(&self) -> Result<(), BucketError> {
        match &self.checkpointer {
            Some(checkpointer) => Box::pin(checkpointer.advance(self)).await,
            None => Ok(()),
        }
    }

    /// Creates a bucket that occupies a whole folder.
    pub fn in_folder(folder: Arc<FolderStore>) -> Result<Self, BucketError> {
        let mut bucket = Self::new(Arc::clone(&folder) as Arc<dyn ObjectBackend>, "")?;
        bucket.folder = Some(folder);
        Ok(bucket)
    }

    /// Records this handle's requests in `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: BucketMetrics) -> Self {
        let inner = self.store;
        let store = Arc::new(InstrumentedBackend { inner, metrics });
        Self { store, ..self }
    }

    /// Records this handle's deletions in `deletions`.
    #[must_use]
    pub fn with_deletion_log(self, deletions: DeletionLog) -> Self {
        Self { deletions, ..self }
    }

    /// Where deletions are recorded.
    pub fn deletions(&self) -> &DeletionLog {
        &self.deletions
    }

    /// Removes a folder bucket's uploads that have been idle for a week at `now` (Unix seconds).
    /// Cloud providers do this with a lifecycle rule.
    pub async fn expire_uploads(&self, now: u64) -> Result<(), BucketError> {
        if let Some(folder) = &self.folder {
            let expired = folder.expire_uploads(now).await;
            let count = expired.map_err(|error| BucketError::from_request(error, &self.prefix))?;
            self.deletions.record(DeletionKind::Upload, count);
        }
        Ok(())
    }

    /// Writes a segment under its store writer's prefix and returns its name. The name depends only
    /// on the counter and the content, so the write is idempotent (05 §16.3).
    pub async fn put_segment(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        counter: u64,
        bytes: impl Into<Bytes>,
    ) -> Result<SegmentName, BucketError> {
        let bytes = bytes.into();
        let name = SegmentName::new(counter, &bytes);
        self.checkpoint().await?;
        self.put(&keys::segment(space, writer, &name.to_string()), bytes)
            .await?;
        Ok(name)
    }

    /// Reads a segment. Fails with [`BucketError::CorruptSegment`] if the content does not match
    /// the hash in the name, even after retries (05 §16.4).
    pub async fn get_segment(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        name: &SegmentName,
    ) -> Result<Bytes, BucketError> {
        let key = keys::segment(space, writer, &name.to_string());
        for _ in 0..READ_ATTEMPTS {
            let bytes = self.get(&key, MAX_SEGMENT_BYTES).await?;
            if let Some(bytes) = bytes.filter(|bytes| name.matches(bytes)) {
                return Ok(bytes);
            }
        }
        Err(BucketError::CorruptSegment)
    }

    /// Lists a space's segments, sorted by writer and name. Ignores other objects.
    pub async fn list_segments(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ListedSegment>, BucketError> {
        let prefix = self.path(&keys::space(space));
        let found: Vec<ObjectMeta> = self.list(&keys::space(space)).try_collect().await?;
        let segments = found
            .iter()
            .filter_map(|object| parse_segment_key(&prefix, object));
        let mut segments: Vec<ListedSegment> = segments.collect();
        segments.sort_by_key(|segment| (segment.writer, segment.name.to_string()));
        Ok(segments)
    }

    /// Deletes segments, ignoring missing ones.
    pub async fn delete_segments(
        &self,
        space: &ContentId,
        segments: &[SegmentKey],
    ) -> Result<(), BucketError> {
        let count = segments.len();
        let segments = segments
            .iter()
            .map(|segment| keys::segment(space, &segment.writer, &segment.name));
        self.delete_all(segments, &keys::space(space)).await?;
        self.deletions.record(DeletionKind::Segment, count);
        Ok(())
    }

    /// Reads every segment of a space.
    ///
    /// # Errors
    /// [`BucketError::CorruptSegment`] if one is corrupt or has an unknown format, or any bucket
    /// error.
    pub async fn check_segments(&self, space: &ContentId) -> Result<(), BucketError> {
        for segment in self.list_segments(space).await? {
            let bytes = self
                .get_segment(space, &segment.writer, &segment.name)
                .await?;
            parse_segment(&bytes).ok_or(BucketError::CorruptSegment)?;
        }
        Ok(())
    }

    /// The space's store writers that have a writer marker, which identifies them as the host's
    /// own. Values are the markers' modification times in Unix seconds.
    pub async fn marked_writers(
        &self,
        space: &ContentId,
    ) -> Result<BTreeMap<WriterId, u64>, BucketError> {
        let markers = self.list_parsed(&keys::writer_markers(space), |key, marker| {
            let timestamp = u64::try_from(marker.last_modified.timestamp()).unwrap_or_default();
            Some((keys::parse_writer_marker(key)?, timestamp))
        });
        markers.try_collect().await
    }

    /// Deletes the markers of store writers that have no objects left.
    pub async fn delete_writer_markers(
        &self,
        space: &ContentId,
        writers: impl IntoIterator<Item = &[u8; 16]>,
    ) -> Result<(), BucketError> {
        let markers = writers
            .into_iter()
            .map(|writer| keys::writer_marker(space, writer));
        let markers: Vec<String> = markers.collect();
        let count = markers.len();
        self.delete_all(markers.into_iter(), &keys::writer_markers(space))
            .await?;
        self.deletions.record(DeletionKind::WriterMarker, count);
        Ok(())
    }

    /// Writes a purge marker, which records that all of the space's data from `writers` is being
    /// deleted (08 §16 step 3). `timestamp` is in Unix seconds.
    pub async fn put_purge_marker(
        &self,
        space: &ContentId,
        writers: impl Iterator<Item = &[u8; 16]>,
        timestamp: u64,
    ) -> Result<(), BucketError> {
        let writers: Vec<Value> = writers.map(|writer| hex::encode(writer).into()).collect();
        let mut record = Object::new();
        record.insert("v", json_number(DOCUMENT_FORMAT));
        record.insert("at", json_number(timestamp));
        record.insert("why", "removed");
        record.insert("writers", writers);
        self.checkpoint().await?;
        self.put(&keys::purge_marker(space), record.canonical())
            .await
    }

    /// Whether a space has a purge marker that parses and lists all of its store writers.
    pub async fn may_resume_purge(&self, space: &ContentId) -> Result<bool, BucketError> {
        let marker = match self
            .get(&keys::purge_marker(space), MAX_SEGMENT_BYTES)
            .await
        {
            Err(BucketError::NotFound) => return Ok(false),
            marker => marker?,
        };
        let purged = marker.and_then(|bytes| purged_writers(&bytes));
        let writers = self.marked_writers(space).await?;
        Ok(purged.is_some_and(|purged| writers.keys().all(|writer| purged.contains(writer))))
    }

    /// The spaces that have a purge marker.
    pub async fn pending_purges(&self) -> Result<Vec<ContentId>, BucketError> {
        self.spaces_with_document(keys::PURGE).try_collect().await
    }

    /// Deletes a space's purge marker.
    pub async fn delete_purge_marker(&self, space: &ContentId) -> Result<(), BucketError> {
        self.delete(&keys::purge_marker(space)).await
    }

    /// Marks a store writer as the host's own. Must precede its first segment (08 §14.4).
    /// `timestamp` is in Unix seconds.
    pub async fn put_writer_marker(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        timestamp: u64,
    ) -> Result<(), BucketError> {
        self.put(
            &keys::writer_marker(space, writer),
            encode_writer_marker(timestamp),
        )
        .await
    }

    /// The modification time of each space's newest writer marker, in Unix seconds.
    pub async fn latest_marker_times(&self) -> Result<HashMap<ContentId, u64>, BucketError> {
        let mut last: HashMap<ContentId, u64> = HashMap::new();
        let mut markers = self.writer_markers();
        while let Some((space, timestamp)) = markers.try_next().await? {
            let last = last.entry(space).or_default();
            *last = timestamp.max(*last);
        }
        Ok(last)
    }

    /// The space and modification time (Unix seconds) of every writer marker.
    fn writer_markers(&self) -> BoxStream<'static, Result<(ContentId, u64), BucketError>> {
        self.list_parsed(keys::WRITERS, |key, object| {
            let (space, name) = key.split_once('/')?;
            keys::parse_writer_marker(name)?;
            let timestamp = u64::try_from(object.last_modified.timestamp()).unwrap_or_default();
            Some((ContentId::parse(space).ok()?, timestamp))
        })
    }

    /// Whether no host has stored data here. Foreign objects do not count. Segments and files need
    /// no listing, because a host writes a writer marker first.
    ///
    /// # Errors
    /// The bucket cannot be listed.
    pub async fn is_empty(&self) -> Result<bool, BucketError> {
        Ok(self.hosted_space_ids().try_next().await?.is_none()
            && self.writer_markers().try_next().await?.is_none()
            && !self.has_subscriptions().await?
            && self.pending_purges().await?.is_empty())
    }

    pub(crate) fn store(&self) -> &dyn ObjectBackend {
        &*self.store
    }

    /// Converts a key to an object path, preserving percent signs (08 §14.1). Only characters that
    /// are illegal in paths are escaped, and the host's keys contain none.
    pub(crate) fn path(&self, key: &str) -> Path {
        key.split('/')
            .map(|part| PathPart::parse(part).unwrap_or_else(|_| PathPart::from(part)))
            .fold(self.prefix.clone(), Path::join)
    }

    pub(crate) async fn put(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), BucketError> {
        let path = self.path(key);
        let payload = PutPayload::from_bytes(bytes.into());
        let put = self.store.put(&path, payload).await;
        put.map(drop).map_err(|error| match error {
            // For a write, this refers to the bucket itself.
            object_store::Error::NotFound { .. } => {
                BucketError::Unavailable(crate::error::describe(&error, &path))
            }
            error => BucketError::from_request(error, &path),
        })
    }

    /// Saves a copy of an unreadable document that is about to be replaced.
    pub(crate) async fn quarantine(&self, key: &str) -> Result<(), BucketError> {
        let bytes = self.get(key, MAX_SEGMENT_BYTES).await?;
        let bytes = bytes.ok_or(BucketError::InvalidDocument("larger than 256 MiB"))?;
        let copy = format!("{}/{}", keys::QUARANTINE, ContentId::of(&bytes));
        self.put(&copy, bytes).await?;
        tracing::warn!(
            "replacing an unreadable document in the bucket; a copy is in host/quarantine/"
        );
        Ok(())
    }

    /// Reads an object. Returns `None` if it exceeds `max_bytes`.
    pub(crate) async fn get(
        &self,
        key: &str,
        max_bytes: u64,
    ) -> Result<Option<Bytes>, BucketError> {
        let path = self.path(key);
        let found = self
            .store
            .get(&path)
            .await
            .map_err(|error| BucketError::from_request(error, &path))?;
        if found.meta.size > max_bytes {
            return Ok(None);
        }
        let bytes = found
            .bytes()
            .await
            .map_err(|error| BucketError::from_request(error, &path))?;
        Ok(Some(bytes))
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let path = self.path(key);
        if !key.starts_with(keys::PROBE) {
            self.checkpoint().await?;
        }
        let deleted = self.store.delete(&path).await;
        match deleted.map_err(|error| BucketError::from_request(error, &path)) {
            Err(BucketError::NotFound) => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes objects below `folder`, in bulk if the provider supports it. Ignores missing
    /// objects.
    pub(crate) async fn delete_all(
        &self,
        keys: impl Iterator<Item = String>,
        folder: &str,
    ) -> Result<(), BucketError> {
        let paths: Vec<_> = keys.map(|key| Ok(self.path(&key))).collect();
        if !paths.is_empty() {
            self.checkpoint().await?;
        }
        let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = deleted.next().await {
            match result.map_err(|error| BucketError::from_request(error, &self.path(folder))) {
                Ok(_) | Err(BucketError::NotFound) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Lists the objects below `folder` that `parse` recognizes by their key relative to `folder`.
    /// Other programs leave objects in buckets, so `parse` must match the whole key.
    pub(crate) fn list_parsed<T: Send + 'static>(
        &self,
        folder: &str,
        parse: fn(&str, &ObjectMeta) -> Option<T>,
    ) -> BoxStream<'static, Result<T, BucketError>> {
        let prefix = format!("{}/", self.path(folder));
        let parsed = self.list(folder).try_filter_map(move |object| {
            let key = object.location.as_ref().strip_prefix(&prefix);
            futures::future::ok(key.and_then(|key| parse(key, &object)))
        });
        parsed.boxed()
    }

    /// The spaces that have a document directly in `folder`.
    pub(crate) fn spaces_with_document(
        &self,
        folder: &str,
    ) -> BoxStream<'static, Result<ContentId, BucketError>> {
        self.list_parsed(folder, |key, _| keys::parse_space_document(key))
    }

    pub(crate) fn list(&self, key: &str) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        let path = self.path(key);
        let listed = self.store.list(Some(&path));
        listed
            .map_err(move |error| BucketError::from_request(error, &path))
            .boxed()
    }
}

/// The store writers that a purge marker lists; `None` if it is corrupt or has an unknown format.
fn purged_writers(marker: &[u8]) -> Option<Vec<WriterId>> {
    let marker = json::from_slice(marker, json::MAX_PARSE_DEPTH)
        .ok()?
        .into_object()?;
    match (marker.get("v")?.as_u64()?, marker.get("writers")?) {
        (DOCUMENT_FORMAT, Value::Array(writers)) => writers
            .iter()
            .map(|writer| hex::decode_exact(writer.as_str()?))
            .collect(),
        _ => None,
    }
}

/// Encodes a writer marker. `timestamp` is in Unix seconds.
pub(crate) fn encode_writer_marker(timestamp: u64) -> Vec<u8> {
    let mut record = Object::new();
    record.insert("v", json_number(DOCUMENT_FORMAT));
    record.insert("at", json_number(timestamp));
    record.canonical()
}

pub(crate) fn json_number(number: u64) -> Value {
    Value::from(number)
}

fn parse_segment_key(prefix: &Path, object: &ObjectMeta) -> Option<ListedSegment> {
    let mut parts = object.location.prefix_match(prefix)?;
    let (writer, name) = (parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    let id: WriterId = hex::decode_exact(writer.as_ref())?;
    Some(ListedSegment {
        writer: id,
        name: SegmentName::parse(name.as_ref())?,
        bytes: object.size,
        modified_at: object.last_modified.timestamp(),
    })
}
