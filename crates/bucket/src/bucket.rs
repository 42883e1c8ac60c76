//! A bucket as the host sees it: segments, and the host's own documents.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use minca_record::hex;
use minca_record::json::{Object, Value};
use minca_record::segment::SegmentName;
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use store::{RecoveryStore, SegmentKey};

use crate::checkpoint::Checkpointer;
use crate::error::BucketError;
use crate::keys::{self, WriterId};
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
        let segments = segments
            .iter()
            .map(|it| keys::segment(space, &it.writer, &it.name));
        self.delete_all(segments, &keys::space(space)).await
    }

    /// The store writers of a space marked as the host's own, and when each was; in
    /// seconds since 1970, as far as the bucket tells.
    pub async fn marked_writers(
        &self,
        space: &ContentId,
    ) -> Result<BTreeMap<WriterId, u64>, BucketError> {
        let mut own = BTreeMap::new();
        let mut marks = self.list(&keys::writer_records(space));
        while let Some(mark) = marks.try_next().await? {
            let at = u64::try_from(mark.last_modified.timestamp()).unwrap_or_default();
            if let Some(writer) = mark.location.filename().and_then(keys::writer_of_record) {
                own.insert(writer, at);
            }
        }
        Ok(own)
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
        self.delete_all(marks, &keys::writer_records(space)).await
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

    /// The spaces of which there is such a note.
    pub async fn purges(&self) -> Result<Vec<ContentId>, BucketError> {
        let notes: Vec<ObjectMeta> = self.list(keys::PURGE).try_collect().await?;
        let names = notes.iter().filter_map(|note| note.location.filename());
        Ok(names.filter_map(keys::space_of_document).collect())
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
        let prefix = self.path(keys::WRITERS);
        let mut marks = self.list(keys::WRITERS);
        while let Some(mark) = marks.try_next().await? {
            let space = mark.location.prefix_match(&prefix);
            let space = space.and_then(|mut parts| ContentId::parse(parts.next()?.as_ref()).ok());
            let at = u64::try_from(mark.last_modified.timestamp()).unwrap_or_default();
            if let Some(space) = space {
                let last = last.entry(space).or_default();
                *last = at.max(*last);
            }
        }
        Ok(last)
    }

    /// Whether there is nothing in the bucket but what a probe may have left.
    pub async fn is_empty(&self) -> Result<bool, BucketError> {
        let probes = self.path(keys::PROBE);
        let mut objects = self.store.list(Some(&self.prefix));
        while let Some(object) = objects.next().await {
            let object = object.map_err(|error| BucketError::of(error, &self.prefix))?;
            if !object.location.prefix_matches(&probes)
                && object.location != self.path(crate::OWNER_KEY)
            {
                return Ok(false);
            }
        }
        Ok(true)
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
        put.map(drop).map_err(|error| BucketError::of(error, &path))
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

    pub(crate) fn list(&self, key: &str) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        let path = self.path(key);
        let listed = self.store.list(Some(&path));
        listed
            .map_err(move |error| BucketError::of(error, &path))
            .boxed()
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
