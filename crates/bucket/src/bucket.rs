//! A bucket as the host sees it: segments, and the host's own documents.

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

use crate::came::parse_segment;
use crate::checkpoint::Checkpointer;
use crate::deletion_log::{DeletionKind, DeletionLog};
use crate::error::BucketError;
use crate::folder::FolderStore;
use crate::keys::{self, WriterId};
use crate::metrics::{BucketMetrics, InstrumentedObjects};
use crate::objects::Objects;

/// No segment of ours is larger; a larger object is not read into memory.
pub const MAX_SEGMENT_BYTES: u64 = 256 * 1024 * 1024;

/// What came damaged is read so often in all before it counts as damaged where it lies.
pub(crate) const READS: usize = 3;

/// The documents' own format, theirs all (08 §14.1, §14.4).
pub(crate) const DOCUMENT_FORMAT: u64 = 1;

/// A blob store of part 05 §16, below an optional prefix.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<dyn Objects>,
    prefix: Path,
    checkpointer: Option<Arc<Checkpointer>>,
    deletions: DeletionLog,
    folder: Option<Arc<FolderStore>>,
}

/// A segment found in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// The store writer it is of.
    pub writer: [u8; 16],
    /// Its name, which holds its counter.
    pub name: SegmentName,
    /// How long it is.
    pub bytes: u64,
    /// When it was written, in seconds since 1970, as far as the bucket tells: good for an
    /// order to read in and no more.
    pub written: i64,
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
    /// The bucket in `store` whose keys all begin with `prefix` and a `/`; an
    /// empty prefix is none.
    pub fn new(store: Arc<dyn Objects>, prefix: &str) -> Result<Self, BucketError> {
        let prefix = Path::parse(prefix).map_err(|_| BucketError::Prefix)?;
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

    /// A bucket that takes up a whole folder.
    pub fn in_folder(folder: Arc<FolderStore>) -> Result<Self, BucketError> {
        let mut bucket = Self::new(Arc::clone(&folder) as Arc<dyn Objects>, "")?;
        bucket.folder = Some(folder);
        Ok(bucket)
    }

    /// Records this handle's requests in `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: BucketMetrics) -> Self {
        let inner = self.store;
        let store = Arc::new(InstrumentedObjects { inner, metrics });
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

    /// Removes a folder bucket's uploads that have been idle for a week at `now` (seconds since 1970).
    /// Cloud providers do this by a lifecycle rule.
    pub async fn expire_uploads(&self, now: u64) -> Result<(), BucketError> {
        if let Some(folder) = &self.folder {
            let expired = folder.expire_uploads(now).await;
            let count = expired.map_err(|error| BucketError::of(error, &self.prefix))?;
            self.deletions.record(DeletionKind::Upload, count);
        }
        Ok(())
    }

    /// Puts a segment under its store writer's prefix, and gives its name: the same
    /// for the same counter and bytes, so putting it again changes nothing (05 §16.3).
    pub async fn put_segment(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        counter: u64,
        bytes: impl Into<Bytes>,
    ) -> Result<SegmentName, BucketError> {
        let bytes = bytes.into();
        let name = SegmentName::of(counter, &bytes);
        self.checkpoint().await?;
        self.put(&keys::segment(space, writer, &name.to_string()), bytes)
            .await?;
        Ok(name)
    }

    /// A segment's bytes. [`BucketError::BadSegment`] where they are not what its
    /// name was made of, read again too: a reader takes no others (05 §16.4).
    pub async fn get_segment(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        name: &SegmentName,
    ) -> Result<Bytes, BucketError> {
        let key = keys::segment(space, writer, &name.to_string());
        for _ in 0..READS {
            let bytes = self.get(&key, MAX_SEGMENT_BYTES).await?;
            if let Some(bytes) = bytes.filter(|bytes| name.is_of(bytes)) {
                return Ok(bytes);
            }
        }
        Err(BucketError::BadSegment)
    }

    /// All segments under a space's prefix, by writer and name. What isn't a
    /// segment of a store writer is left out.
    pub async fn list_segments(
        &self,
        space: &ContentId,
    ) -> Result<Vec<ListedSegment>, BucketError> {
        let prefix = self.path(&keys::space(space));
        let found: Vec<ObjectMeta> = self.list(&keys::space(space)).try_collect().await?;
        let segments = found.iter().filter_map(|object| read_key(&prefix, object));
        let mut segments: Vec<ListedSegment> = segments.collect();
        segments.sort_by_key(|segment| (segment.writer, segment.name.to_string()));
        Ok(segments)
    }

    /// Deletes segments. One that isn't there is no error.
    pub async fn delete_segments(
        &self,
        space: &ContentId,
        segments: &[SegmentKey],
    ) -> Result<(), BucketError> {
        let count = segments.len();
        let segments = segments
            .iter()
            .map(|it| keys::segment(space, &it.writer, &it.name));
        self.delete_all(segments, &keys::space(space)).await?;
        self.deletions.record(DeletionKind::Segment, count);
        Ok(())
    }

    /// Reads every segment of a space.
    ///
    /// # Errors
    /// [`BucketError::BadSegment`] if one is damaged or has an unknown format, or the bucket's failure.
    pub async fn check_segments(&self, space: &ContentId) -> Result<(), BucketError> {
        for segment in self.list_segments(space).await? {
            let bytes = self
                .get_segment(space, &segment.writer, &segment.name)
                .await?;
            parse_segment(&bytes).ok_or(BucketError::BadSegment)?;
        }
        Ok(())
    }

    /// The store writers of a space marked as the host's own, and when each was; in
    /// seconds since 1970, as far as the bucket tells.
    pub async fn marked_writers(
        &self,
        space: &ContentId,
    ) -> Result<BTreeMap<WriterId, u64>, BucketError> {
        let marks = self.list_parsed(&keys::writer_records(space), |key, mark| {
            let at = u64::try_from(mark.last_modified.timestamp()).unwrap_or_default();
            Some((keys::writer_of_record(key)?, at))
        });
        marks.try_collect().await
    }

    /// Takes the marks of store writers away that have nothing left in the bucket.
    pub async fn delete_writer_records(
        &self,
        space: &ContentId,
        writers: impl IntoIterator<Item = &[u8; 16]>,
    ) -> Result<(), BucketError> {
        let marks = writers
            .into_iter()
            .map(|writer| keys::writer_record(space, writer));
        let marks: Vec<String> = marks.collect();
        let count = marks.len();
        self.delete_all(marks.into_iter(), &keys::writer_records(space))
            .await?;
        self.deletions.record(DeletionKind::WriterMarker, count);
        Ok(())
    }

    /// Notes that everything of a space is being deleted that these store writers wrote (08 §16
    /// step 3). `at` in seconds since 1970.
    pub async fn put_purge_record(
        &self,
        space: &ContentId,
        writers: impl Iterator<Item = &[u8; 16]>,
        at: u64,
    ) -> Result<(), BucketError> {
        let writers: Vec<Value> = writers.map(|it| hex::encode(it).into()).collect();
        let mut record = Object::new();
        record.insert("v", whole(DOCUMENT_FORMAT));
        record.insert("at", whole(at));
        record.insert("why", "removed");
        record.insert("writers", writers);
        self.checkpoint().await?;
        self.put(&keys::purge_record(space), record.canonical())
            .await
    }

    /// Whether a space has a purge marker that parses and lists all of its store writers.
    pub async fn may_resume_purge(&self, space: &ContentId) -> Result<bool, BucketError> {
        let marker = match self
            .get(&keys::purge_record(space), MAX_SEGMENT_BYTES)
            .await
        {
            Err(BucketError::NotFound) => return Ok(false),
            marker => marker?,
        };
        let purged = marker.and_then(|bytes| purged_writers(&bytes));
        let writers = self.marked_writers(space).await?;
        Ok(purged.is_some_and(|purged| writers.keys().all(|it| purged.contains(it))))
    }

    /// The spaces of which there is such a note.
    pub async fn purges(&self) -> Result<Vec<ContentId>, BucketError> {
        self.documented_spaces(keys::PURGE).try_collect().await
    }

    /// Takes that note away.
    pub async fn delete_purge_record(&self, space: &ContentId) -> Result<(), BucketError> {
        self.delete(&keys::purge_record(space)).await
    }

    /// Notes, before its first segment, that a store writer is the host's own (08
    /// §14.4). `at` in seconds since 1970.
    pub async fn put_writer_record(
        &self,
        space: &ContentId,
        writer: &[u8; 16],
        at: u64,
    ) -> Result<(), BucketError> {
        self.put(&keys::writer_record(space, writer), writer_document(at))
            .await
    }

    /// When each space was last begun to be written to, by the marks of the host's own store
    /// writers; in seconds since 1970, as far as the bucket tells.
    pub async fn last_written(&self) -> Result<HashMap<ContentId, u64>, BucketError> {
        let mut last: HashMap<ContentId, u64> = HashMap::new();
        let mut marks = self.writer_records();
        while let Some((space, at)) = marks.try_next().await? {
            let last = last.entry(space).or_default();
            *last = at.max(*last);
        }
        Ok(last)
    }

    /// The space and modification time (Unix seconds) of every writer record.
    fn writer_records(&self) -> BoxStream<'static, Result<(ContentId, u64), BucketError>> {
        self.list_parsed(keys::WRITERS, |key, object| {
            let (space, name) = key.split_once('/')?;
            keys::writer_of_record(name)?;
            let at = u64::try_from(object.last_modified.timestamp()).unwrap_or_default();
            Some((ContentId::parse(space).ok()?, at))
        })
    }

    /// Whether no host has stored data here. Foreign objects do not count. Segments and files need
    /// no listing, because a host writes a writer record first.
    ///
    /// # Errors
    /// The bucket cannot be listed.
    pub async fn is_empty(&self) -> Result<bool, BucketError> {
        Ok(self.carried_spaces().try_next().await?.is_none()
            && self.writer_records().try_next().await?.is_none()
            && !self.has_subscriptions().await?
            && self.purges().await?.is_empty())
    }

    pub(crate) fn store(&self) -> &dyn Objects {
        &*self.store
    }

    /// A key of ours as a path of the store, percent signs as they are (08 §14.1). Only
    /// what no path may hold is escaped, and no key of ours has any of it.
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
            error => BucketError::of(error, &path),
        })
    }

    /// Saves a copy of an unreadable document that is about to be replaced.
    pub(crate) async fn quarantine(&self, key: &str) -> Result<(), BucketError> {
        let bytes = self.get(key, MAX_SEGMENT_BYTES).await?;
        let bytes = bytes.ok_or(BucketError::BadDocument("larger than 256 MiB"))?;
        let copy = format!("{}/{}", keys::QUARANTINE, ContentId::of(&bytes));
        self.put(&copy, bytes).await?;
        tracing::warn!(
            "replacing an unreadable document in the bucket; a copy is in host/quarantine/"
        );
        Ok(())
    }

    /// An object's bytes; `None` if there are more than `at_most`.
    pub(crate) async fn get(&self, key: &str, at_most: u64) -> Result<Option<Bytes>, BucketError> {
        let path = self.path(key);
        let found = self
            .store
            .get(&path)
            .await
            .map_err(|error| BucketError::of(error, &path))?;
        if found.meta.size > at_most {
            return Ok(None);
        }
        let bytes = found
            .bytes()
            .await
            .map_err(|error| BucketError::of(error, &path))?;
        Ok(Some(bytes))
    }

    /// Deletes an object; one that isn't there is no error.
    pub(crate) async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let path = self.path(key);
        if !key.starts_with(keys::PROBE) {
            self.checkpoint().await?;
        }
        let deleted = self.store.delete(&path).await;
        match deleted.map_err(|error| BucketError::of(error, &path)) {
            Err(BucketError::NotFound) => Ok(()),
            deleted => deleted,
        }
    }

    /// Deletes objects below `folder`, many in one request where the vendor can; one that
    /// isn't there is no error.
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
        while let Some(one) = deleted.next().await {
            match one.map_err(|error| BucketError::of(error, &self.path(folder))) {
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
    pub(crate) fn documented_spaces(
        &self,
        folder: &str,
    ) -> BoxStream<'static, Result<ContentId, BucketError>> {
        self.list_parsed(folder, |key, _| keys::space_of_document(key))
    }

    pub(crate) fn list(&self, key: &str) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        let path = self.path(key);
        let listed = self.store.list(Some(&path));
        listed
            .map_err(move |error| BucketError::of(error, &path))
            .boxed()
    }
}

/// The store writers that a purge marker lists; `None` if it is damaged or has an unknown format.
fn purged_writers(marker: &[u8]) -> Option<Vec<WriterId>> {
    let marker = json::read(marker, json::GREATEST_DEPTH)
        .ok()?
        .into_object()?;
    match (marker.get("v")?.whole_number()?, marker.get("writers")?) {
        (DOCUMENT_FORMAT, Value::Array(writers)) => writers
            .iter()
            .map(|it| hex::decode_exact(it.as_str()?))
            .collect(),
        _ => None,
    }
}

/// The mark of a store writer of the host's own, made `at` so many seconds since 1970.
pub(crate) fn writer_document(at: u64) -> Vec<u8> {
    let mut record = Object::new();
    record.insert("v", whole(DOCUMENT_FORMAT));
    record.insert("at", whole(at));
    record.canonical()
}

/// A whole number as our documents hold it.
pub(crate) fn whole(number: u64) -> Value {
    Value::from(number)
}

fn read_key(prefix: &Path, object: &ObjectMeta) -> Option<ListedSegment> {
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
        written: object.last_modified.timestamp(),
    })
}
