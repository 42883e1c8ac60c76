//! The [`Bucket`] handle and its object operations.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::ready;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::{Path, PathPart};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutOptions, PutPayload};

use crate::backend::remote::HedgedPut;
use crate::backend::{
    BucketMetrics, FolderStore, GuardedBackend, InstrumentedBackend, ObjectBackend, WriteGuard,
};
use crate::error::{BucketError, Failure};
use crate::placeholder::{self, Obstacle, is_placeholder};
use crate::spelling::{Spelling, possible_keys};

/// The size of every part of a multipart upload except the last, in bytes.
pub const PART_BYTES: u64 = 20 * minca_record::files::CHUNK_SIZE;

/// Total reads of an object before corruption is attributed to storage instead of transit.
pub const READ_ATTEMPTS: usize = 3;

/// Concurrent requests with which a listing looks for an object's second spelling.
const CONCURRENT_LOOKUPS: usize = 16;

/// The result of [`Bucket::get_parsed`].
pub enum ReadOutcome<T> {
    /// The parsed object.
    Valid(T),
    /// The object does not exist.
    Missing,
    /// The object was oversized or failed to parse on every attempt.
    Corrupt,
}

impl<T> ReadOutcome<T> {
    /// The better of two reads of one key. `self` wins a tie.
    fn or_better(self, other: Self, revision: impl Fn(&T) -> u64) -> Self {
        let rank = |outcome: &Self| match outcome {
            ReadOutcome::Missing => (0, 0),
            ReadOutcome::Corrupt => (1, 0),
            ReadOutcome::Valid(value) => (2, revision(value)),
        };
        if rank(&other) > rank(&self) {
            other
        } else {
            self
        }
    }
}

/// An entry of [`Bucket::list_names`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedName {
    /// The name as the storage has it, relative to the listed folder. See [`possible_keys`]. A part
    /// that a path cannot represent is escaped with backslashes.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// Why the entry cannot be read as an object. `None` for an object.
    pub obstacle: Option<Obstacle>,
}

/// A blob store as specified in 05 §16, under an optional key prefix.
///
/// A key with a character outside `a-z 0-9 . _ -` has one name in a folder and another in object
/// storage, and a copy of a bucket keeps the names of its source. The methods that take a key
/// therefore read, list and delete both spellings. A write uses the storage's own, *native*
/// spelling, and removes the object of the *foreign* one.
#[derive(Clone, Debug)]
pub struct Bucket {
    store: Arc<dyn ObjectBackend>,
    prefix: Path,
    /// The same objects as `store`, by the names that they have in the storage.
    verbatim: Arc<dyn ObjectBackend>,
    /// The same objects as `store`, through the client for bulk jobs. A folder has none.
    bulk: Option<Arc<dyn ObjectBackend>>,
    native: Spelling,
    folder: Option<FolderStore>,
    /// Guards the changes through `folder`. `store` and `verbatim` consult the guard themselves.
    guard: Option<Arc<dyn WriteGuard>>,
}

impl Bucket {
    /// Creates a bucket whose keys start with `prefix` and a `/`. An empty prefix uses the root.
    pub fn new(store: Arc<dyn ObjectBackend>, prefix: &str) -> Result<Self, BucketError> {
        let prefix = Path::parse(prefix).map_err(|_| BucketError::InvalidPrefix)?;
        let folder = store.as_folder().cloned();
        let (verbatim, native): (Arc<dyn ObjectBackend>, _) = match &folder {
            Some(folder) => (Arc::new(folder.verbatim()), Spelling::Encoded),
            None => (Arc::clone(&store), Spelling::Plain),
        };
        Ok(Self {
            store,
            prefix,
            verbatim,
            bulk: None,
            native,
            folder,
            guard: None,
        })
    }

    /// Creates a bucket that occupies a whole folder.
    pub fn in_folder(folder: Arc<FolderStore>) -> Result<Self, BucketError> {
        Self::new(folder, "")
    }

    pub(crate) fn with_bulk_store(self, bulk: Arc<dyn ObjectBackend>) -> Self {
        let bulk = Some(bulk);
        Self { bulk, ..self }
    }

    /// Returns a handle for bulk jobs, such as a restore or a scrub. If the provider limits the
    /// request rate, this handle's requests wait instead of failing. They fail only once the
    /// provider has accepted none of them for two minutes.
    ///
    /// A request can wait for ten minutes, so do not use this handle for a write that must not
    /// outlive a lease.
    #[must_use]
    pub fn for_bulk_jobs(&self) -> Self {
        let mut handle = self.clone();
        if let Some(bulk) = &self.bulk {
            handle.store = Arc::clone(bulk);
            handle.verbatim = Arc::clone(bulk);
        }
        handle
    }

    /// Records this handle's requests in `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: BucketMetrics) -> Self {
        self.wrapped(|inner| {
            let metrics = metrics.clone();
            Arc::new(InstrumentedBackend { inner, metrics })
        })
    }

    fn wrapped(self, wrap: impl Fn(Arc<dyn ObjectBackend>) -> Arc<dyn ObjectBackend>) -> Self {
        Self {
            store: wrap(self.store),
            verbatim: wrap(self.verbatim),
            bulk: self.bulk.map(wrap),
            ..self
        }
    }

    /// Makes every change through this handle, including those through [`Self::store`], depend on
    /// `guard`. Call this after [`Self::with_metrics`], so that a refusal does not count as a
    /// request.
    #[must_use]
    pub fn with_guard(self, guard: Arc<dyn WriteGuard>) -> Self {
        let guarded =
            self.wrapped(|inner| Arc::new(GuardedBackend::new(inner, Arc::clone(&guard))));
        Self {
            guard: Some(guard),
            ..guarded
        }
    }

    /// Removes a folder bucket's uploads that have been idle for a week at `now` (Unix seconds).
    /// Returns their number. Cloud providers do this with a lifecycle rule.
    pub async fn expire_uploads(&self, now: u64) -> Result<usize, BucketError> {
        let Some(folder) = &self.folder else {
            return Ok(0);
        };
        if let Some(guard) = &self.guard {
            guard.permit_write().await?;
        }
        let expired = folder.expire_uploads(now).await;
        expired.map_err(|error| BucketError::from_request(error, &self.prefix))
    }

    /// The backend, for requests that this type does not wrap. Its paths come from [`Self::path`].
    /// It finds only the native spelling of a key.
    pub fn store(&self) -> &dyn ObjectBackend {
        &*self.store
    }

    /// Converts a key to an object path, preserving percent signs (08 §14.1). Only characters that
    /// are illegal in paths are escaped, and the host's keys contain none.
    pub fn path(&self, key: &str) -> Path {
        join(self.prefix.clone(), key)
    }

    /// The path in `self.verbatim` of one spelling of `key`.
    fn verbatim_path(&self, key: &str, spelling: Spelling) -> Path {
        let prefix = join(Path::default(), &self.native.name(self.prefix.as_ref()));
        join(prefix, &spelling.name(key))
    }

    /// The path in `self.verbatim` of the foreign spelling of `key`. `None` if `key` has only one.
    fn foreign_path(&self, key: &str) -> Option<Path> {
        (Spelling::Encoded.name(key) != key).then(|| self.verbatim_path(key, self.native.other()))
    }

    /// Creates or replaces an object.
    pub async fn put(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), BucketError> {
        self.put_with(key, bytes.into(), PutOptions::default())
            .await
    }

    /// Like [`Bucket::put`], but sends a duplicate of a small request that gets no answer for a few
    /// seconds.
    ///
    /// One of the two requests may take effect after this call has returned. Use this method only
    /// if that is harmless, even after a later write or deletion of `key`.
    pub async fn put_hedged(&self, key: &str, bytes: impl Into<Bytes>) -> Result<(), BucketError> {
        self.put_with(key, bytes.into(), HedgedPut.into()).await
    }

    async fn put_with(
        &self,
        key: &str,
        bytes: Bytes,
        options: PutOptions,
    ) -> Result<(), BucketError> {
        let path = self.path(key);
        let payload = PutPayload::from_bytes(bytes);
        let put = self.store.put_opts(&path, payload, options).await;
        put.map_err(|error| match error {
            // On a write, `NotFound` means that the bucket itself is missing.
            object_store::Error::NotFound { .. } => {
                BucketError::Unavailable(Failure::of_request(&error, &path))
            }
            error => BucketError::from_request(error, &path),
        })?;
        // In a copy on the other kind of storage, the outdated object would take precedence.
        self.delete_foreign(key).await
    }

    /// Reads an object. Returns `None` if it exceeds `max_bytes`.
    pub async fn get(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>, BucketError> {
        let native = get(&*self.store, &self.path(key), max_bytes).await;
        match (native, self.foreign_path(key)) {
            (Err(BucketError::NotFound), Some(path)) => {
                get(&*self.verbatim, &path, max_bytes).await
            }
            (native, _) => native,
        }
    }

    /// Reads and parses an object, retrying in case it was corrupted in transit.
    pub async fn get_parsed<T>(
        &self,
        key: &str,
        max_bytes: u64,
        parse: impl Fn(Bytes) -> Option<T>,
    ) -> Result<ReadOutcome<T>, BucketError> {
        let native = get_parsed(&*self.store, &self.path(key), max_bytes, &parse).await?;
        match (native, self.foreign_path(key)) {
            (native @ (ReadOutcome::Missing | ReadOutcome::Corrupt), Some(path)) => {
                let foreign = get_parsed(&*self.verbatim, &path, max_bytes, &parse).await?;
                Ok(native.or_better(foreign, |_| 0))
            }
            (native, _) => Ok(native),
        }
    }

    /// Like [`Bucket::get_parsed`], for an object that changes. If a copy has left both spellings,
    /// returns the one with the higher `revision`.
    pub async fn get_latest<T>(
        &self,
        key: &str,
        max_bytes: u64,
        parse: impl Fn(Bytes) -> Option<T>,
        revision: fn(&T) -> u64,
    ) -> Result<ReadOutcome<T>, BucketError> {
        // In this order, because a concurrent write creates the native object and then removes the
        // foreign one.
        let foreign = match self.foreign_path(key) {
            Some(path) => get_parsed(&*self.verbatim, &path, max_bytes, &parse).await,
            None => Ok(ReadOutcome::Missing),
        };
        // If both reads fail, report the native key, because the foreign object rarely exists.
        let native = get_parsed(&*self.store, &self.path(key), max_bytes, &parse).await?;
        Ok(native.or_better(foreign?, revision))
    }

    /// Copies an object within the provider, so that a faulty read cannot affect the copy.
    ///
    /// # Errors
    /// [`BucketError::NotFound`] if `from` does not exist.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), BucketError> {
        let source = self.path(from);
        let copied = self.store.copy(&source, &self.path(to)).await;
        let copied = copied.map_err(|error| BucketError::from_request(error, &source));
        match (copied, self.foreign_path(from)) {
            (Err(BucketError::NotFound), Some(source)) => {
                let target = self.verbatim_path(to, self.native);
                let copied = self.verbatim.copy(&source, &target).await;
                copied.map_err(|error| BucketError::from_request(error, &source))?;
            }
            (copied, _) => copied?,
        }
        self.delete_foreign(to).await
    }

    /// Deletes an object. Succeeds if it does not exist.
    pub async fn delete(&self, key: &str) -> Result<(), BucketError> {
        self.delete_foreign(key).await?;
        delete(&*self.store, &self.path(key)).await
    }

    /// The metadata of an object, or `None` if it does not exist.
    pub async fn head(&self, key: &str) -> Result<Option<ObjectMeta>, BucketError> {
        head(self.store(), &self.path(key)).await
    }

    async fn delete_foreign(&self, key: &str) -> Result<(), BucketError> {
        // A versioned bucket would keep a delete marker even for an object that never existed.
        match self.foreign_path(key) {
            Some(path) if head(&*self.verbatim, &path).await?.is_some() => {
                delete(&*self.verbatim, &path).await
            }
            _ => Ok(()),
        }
    }

    /// Deletes objects below `folder`, in bulk if the provider supports it. Ignores missing
    /// objects.
    pub async fn delete_all(
        &self,
        keys: impl Iterator<Item = String>,
        folder: &str,
    ) -> Result<(), BucketError> {
        let keys: Vec<String> = keys.collect();
        if keys.is_empty() {
            return Ok(());
        }
        for key in &keys {
            self.delete_foreign(key).await?;
        }
        let paths: Vec<_> = keys.iter().map(|key| Ok(self.path(key))).collect();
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
    /// Other programs leave objects in buckets, so `parse` must match the whole key. An object
    /// that exists in both spellings is listed once.
    pub fn list_parsed<T: Send + 'static>(
        &self,
        folder: &str,
        parse: fn(&str, &ObjectMeta) -> Option<T>,
    ) -> BoxStream<'static, Result<T, BucketError>> {
        let mut listed = self.list_spelling(folder, self.native, parse);
        if self.foreign_path(folder).is_some() {
            let foreign = self.list_spelling(folder, self.native.other(), parse);
            listed = foreign.chain(listed).boxed();
        }
        listed
    }

    /// Lists the objects below one spelling of `folder`, except the foreign ones whose key also has
    /// a native object.
    fn list_spelling<T: Send + 'static>(
        &self,
        folder: &str,
        spelling: Spelling,
        parse: fn(&str, &ObjectMeta) -> Option<T>,
    ) -> BoxStream<'static, Result<T, BucketError>> {
        let listed = self.list_below(self.verbatim_path(folder, spelling));
        let listed = listed.try_filter(|(_, object)| ready(!is_placeholder(&object.location)));
        let bucket = self.clone();
        let folder = folder.to_owned();
        // Returns the parsed value and, for a foreign object, the path of the native one.
        let recognize = move |name: &str, object: &ObjectMeta| {
            possible_keys(name).find_map(|relative| {
                let value = parse(&relative, object)?;
                let key = format!("{folder}/{relative}");
                match bucket.foreign_path(&key) {
                    None => Some((value, None)),
                    Some(path) if path == object.location => Some((value, Some(bucket.path(&key)))),
                    // A name that mixes the spellings cannot be read under any key.
                    Some(_) => (bucket.verbatim_path(&key, bucket.native) == object.location)
                        .then_some((value, None)),
                }
            })
        };
        let store = Arc::clone(&self.store);
        let lookups = listed.map_ok(move |(name, object)| {
            let recognized = recognize(&name, &object);
            let store = Arc::clone(&store);
            async move {
                Ok(match recognized {
                    Some((_, Some(native))) if head(&*store, &native).await?.is_some() => None,
                    recognized => recognized.map(|(value, _)| value),
                })
            }
        });
        let values = lookups.try_buffered(CONCURRENT_LOOKUPS);
        values.try_filter_map(futures::future::ok).boxed()
    }

    /// Lists everything below `folder`, or the whole bucket if `folder` is empty. Unlike the other
    /// listings, this one includes the entries that cannot be read as objects, such as symbolic
    /// links.
    pub fn list_names(&self, folder: &str) -> BoxStream<'static, Result<ListedName, BucketError>> {
        let listed = self.list_below(self.verbatim_path(folder, self.native));
        let names = listed.map_ok(|(name, object)| {
            let (name, obstacle) = placeholder::split(&name);
            ListedName {
                name: name.to_owned(),
                size: object.size,
                obstacle,
            }
        });
        names.boxed()
    }

    /// Lists the objects and placeholders below a path of `self.verbatim`, with their names
    /// relative to that path.
    fn list_below(
        &self,
        path: Path,
    ) -> BoxStream<'static, Result<(String, ObjectMeta), BucketError>> {
        let prefix = if path.is_root() {
            String::new()
        } else {
            format!("{path}/")
        };
        let listed = self.verbatim.list(Some(&path));
        let listed = listed.map_err(move |error| BucketError::from_request(error, &path));
        let named = listed.try_filter_map(move |object| {
            let name = object
                .location
                .as_ref()
                .strip_prefix(&prefix)
                .map(str::to_owned);
            futures::future::ok(name.map(|name| (name, object)))
        });
        named.boxed()
    }

    /// Lists the keys of all objects, without regard to foreign spellings.
    pub fn list_keys(&self) -> BoxStream<'_, Result<String, BucketError>> {
        let keys = self.list_objects(self.prefix.clone()).map_ok(|object| {
            let parts = object.location.parts().skip(self.prefix.parts_count());
            parts.collect::<Path>().to_string()
        });
        keys.boxed()
    }

    /// Lists the objects below `key`, without regard to foreign spellings.
    pub fn list(&self, key: &str) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        self.list_objects(self.path(key))
    }

    fn list_objects(&self, path: Path) -> BoxStream<'static, Result<ObjectMeta, BucketError>> {
        let listed = self.store.list(Some(&path));
        listed
            .try_filter(|object| ready(!is_placeholder(&object.location)))
            .map_err(move |error| BucketError::from_request(error, &path))
            .boxed()
    }
}

fn join(prefix: Path, key: &str) -> Path {
    // An empty part would make a listing ask for `prefix//`, which matches no object.
    if key.is_empty() {
        return prefix;
    }
    key.split('/')
        .map(|part| PathPart::parse(part).unwrap_or_else(|_| PathPart::from(part)))
        .fold(prefix, Path::join)
}

async fn get(
    store: &dyn ObjectBackend,
    path: &Path,
    max_bytes: u64,
) -> Result<Option<Bytes>, BucketError> {
    let convert = |error| BucketError::from_request(error, path);
    let found = store.get(path).await.map_err(convert)?;
    if found.meta.size > max_bytes {
        return Ok(None);
    }
    found.bytes().await.map(Some).map_err(convert)
}

async fn get_parsed<T>(
    store: &dyn ObjectBackend,
    path: &Path,
    max_bytes: u64,
    parse: &impl Fn(Bytes) -> Option<T>,
) -> Result<ReadOutcome<T>, BucketError> {
    for _ in 0..READ_ATTEMPTS {
        let bytes = match get(store, path, max_bytes).await {
            Err(BucketError::NotFound) => return Ok(ReadOutcome::Missing),
            bytes => bytes?,
        };
        if let Some(parsed) = bytes.and_then(parse) {
            return Ok(ReadOutcome::Valid(parsed));
        }
    }
    Ok(ReadOutcome::Corrupt)
}

async fn head(store: &dyn ObjectBackend, path: &Path) -> Result<Option<ObjectMeta>, BucketError> {
    let found = match store.head(path).await {
        Err(error) if crate::error::hides_its_code(&error) => {
            store.get(path).await.map(|object| object.meta)
        }
        found => found,
    };
    match found.map_err(|error| BucketError::from_request(error, path)) {
        Err(BucketError::NotFound) => Ok(None),
        found => found.map(Some),
    }
}

async fn delete(store: &dyn ObjectBackend, path: &Path) -> Result<(), BucketError> {
    let deleted = store.delete(path).await;
    match deleted.map_err(|error| BucketError::from_request(error, path)) {
        Err(BucketError::NotFound) => Ok(()),
        deleted => deleted,
    }
}
