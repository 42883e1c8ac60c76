//! An object store wrapper that injects faults, either randomly from a seed or on demand.
//!
//! Requests can fail before or after taking effect, or be slow. Listings can be stale, and reads
//! can return corrupt data. The wrapper also counts requests, the way an S3 provider bills them.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartId, MultipartUpload,
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Notify;

/// By default, one in this many requests fails before taking effect. Failures after taking effect
/// have the same rate.
const FAIL_ONE_IN: u32 = 12;
/// One in this many requests is delayed.
const DELAY_ONE_IN: u32 = 10;
/// One in this many reads returns corrupt data.
const CORRUPT_ONE_IN: u32 = 6;
/// One in this many puts and deletes is not immediately visible in listings.
const STALE_ONE_IN: u32 = 3;
/// Maximum time that a listing stays stale, measured in requests.
const MAX_STALE_REQUESTS: u64 = 40;
const MAX_DELAY_MS: u64 = 4;

/// Number of objects per S3 listing page or batch delete.
const OBJECTS_PER_REQUEST: usize = 1_000;

/// Request counts by type, as S3 bills them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub puts: u64,
    pub gets: u64,
    /// Listing pages.
    pub lists: u64,
    /// Batch deletes.
    pub deletes: u64,
    pub bytes_written: u64,
    pub bytes_read: u64,
}

impl RequestCounts {
    pub fn total(&self) -> u64 {
        self.puts + self.gets + self.lists + self.deletes
    }
}

/// Wraps a working object store, injects faults and counts requests. Clones share their state.
#[derive(Debug)]
pub struct FlakyBucket<S: ?Sized> {
    inner: Arc<S>,
    state: Arc<Mutex<State>>,
    hung: Arc<Notify>,
    released: Arc<Notify>,
}

impl<S: ?Sized> Clone for FlakyBucket<S> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            state: self.state.clone(),
            hung: self.hung.clone(),
            released: self.released.clone(),
        }
    }
}

#[derive(Debug)]
struct State {
    rng: StdRng,
    random_faults_disabled: bool,
    /// One in this many requests fails before taking effect. Failures after taking effect have the
    /// same rate.
    fail_one_in: u32,
    /// Number of requests so far, which is the logical clock for stale listings.
    now: u64,
    /// New objects, and the time at which each appears in listings.
    unlisted: HashMap<Path, u64>,
    /// Deleted objects, and the time at which each disappears from listings.
    still_listed: HashMap<Path, (u64, ObjectMeta)>,
    /// A snapshot to serve instead of live listings: remaining uses, prefix and objects.
    frozen_listing: (usize, Path, Vec<ObjectMeta>),
    /// Number of upcoming reads to corrupt.
    reads_to_corrupt: usize,
    /// Number of upcoming reads in which to flip a bit.
    reads_to_flip: usize,
    /// Number of upcoming reads to interrupt halfway.
    reads_to_interrupt: usize,
    /// Number of requests to serve before hanging, and whether the first hung request takes effect.
    hang_after: Option<(usize, bool)>,
    /// The file name of an object whose reads block, and the number of reads to allow first.
    blocked_reads: Option<(String, usize)>,
    /// Reads of the keys that contain this text are denied.
    denied_reads: Option<String>,
    put_faults: Vec<(String, PutFault)>,
    put_fault_count: usize,
    /// The result of the previous read, used to return the wrong object's data.
    last_read: Bytes,
    /// The prefix of each listing so far.
    listings: Vec<String>,
    /// Number of times each random fault was injected.
    fault_counts: BTreeMap<&'static str, usize>,
    requests: RequestCounts,
    concurrent_gets: usize,
    max_concurrent_gets: usize,
}

impl State {
    fn one_in(&mut self, count: u32, fault: &'static str) -> bool {
        let is_injected = !self.random_faults_disabled && self.rng.random_ratio(1, count);
        if is_injected {
            *self.fault_counts.entry(fault).or_default() += 1;
        }
        is_injected
    }

    /// Whether a fault may change the data of the next read.
    fn may_alter_read(&self) -> bool {
        let requested = [
            self.reads_to_corrupt,
            self.reads_to_flip,
            self.reads_to_interrupt,
        ];
        !self.random_faults_disabled || requested != [0; 3]
    }

    fn stale_until(&mut self) -> u64 {
        self.now + self.rng.random_range(1..=MAX_STALE_REQUESTS)
    }

    fn record_put(&mut self, path: &Path, is_new: bool) {
        self.still_listed.remove(path);
        if is_new && self.one_in(STALE_ONE_IN, "missing from listing") {
            let until = self.stale_until();
            self.unlisted.insert(path.clone(), until);
        }
    }

    fn record_delete(&mut self, object: ObjectMeta) {
        let was_listed = self.unlisted.remove(&object.location).is_none();
        if was_listed && self.one_in(STALE_ONE_IN, "listed after deletion") {
            let until = self.stale_until();
            let path = object.location.clone();
            self.still_listed.insert(path, (until, object));
        }
    }

    /// Applies staleness to the `actual` listing.
    fn listing(&mut self, prefix: Option<&Path>, actual: Vec<ObjectMeta>) -> Vec<ObjectMeta> {
        let now = self.now;
        self.unlisted.retain(|_, until| *until > now);
        self.still_listed.retain(|_, (until, _)| *until > now);
        let has_prefix = |path: &Path| prefix.is_none_or(|prefix| path.prefix_matches(prefix));
        if self.frozen_listing.0 > 0
            && prefix.is_some_and(|prefix| prefix.prefix_matches(&self.frozen_listing.1))
        {
            self.frozen_listing.0 -= 1;
            let snapshot = self.frozen_listing.2.iter();
            return snapshot
                .filter(|object| has_prefix(&object.location))
                .cloned()
                .collect();
        }
        let deleted = self.still_listed.values().map(|(_, object)| object);
        let deleted = deleted
            .filter(|object| has_prefix(&object.location))
            .cloned();
        let listed = actual
            .into_iter()
            .filter(|object| !self.unlisted.contains_key(&object.location));
        listed.chain(deleted).collect()
    }

    /// Possibly corrupts a read by truncating it, flipping a bit or substituting the previous read.
    fn maybe_corrupt(&mut self, bytes: Bytes) -> Bytes {
        if self.reads_to_flip > 0 && !bytes.is_empty() {
            self.reads_to_flip -= 1;
            let mut flipped = bytes.to_vec();
            flipped[self.rng.random_range(0..bytes.len())] ^= 1;
            return flipped.into();
        }
        if let Some(remaining) = self.reads_to_corrupt.checked_sub(1) {
            self.reads_to_corrupt = remaining;
            return bytes.slice(..bytes.len() / 2);
        }
        let previous = std::mem::replace(&mut self.last_read, bytes.clone());
        if bytes.is_empty() || !self.one_in(CORRUPT_ONE_IN, "corrupt") {
            return bytes;
        }
        let offset = self.rng.random_range(0..bytes.len());
        match self.rng.random_range(0..3) {
            0 => bytes.slice(..offset),
            1 if previous != bytes => previous,
            _ => {
                let mut flipped = bytes.to_vec();
                flipped[offset] ^= 1 << self.rng.random_range(0..8);
                flipped.into()
            }
        }
    }
}

fn injected_error(message: &'static str) -> object_store::Error {
    object_store::Error::Generic {
        store: "flaky bucket",
        source: message.into(),
    }
}

/// How a request completes after it has taken effect.
enum Completion {
    Respond,
    /// The caller sees an error.
    Fail,
    /// The caller never gets a response.
    Hang(Arc<Notify>),
}

impl Completion {
    async fn finish<T>(self, result: Result<T>) -> Result<T> {
        match self {
            Completion::Respond => result,
            Completion::Fail => result.and(Err(injected_error("the response timed out"))),
            Completion::Hang(hung) => hang(&hung).await,
        }
    }
}

async fn hang<T>(hung: &Notify) -> T {
    hung.notify_one();
    std::future::pending().await
}

/// The fault for a PUT selected by [`FlakyBucket::break_puts`].
#[derive(Clone, Copy, Debug)]
pub enum PutFault {
    Error,
    Panic,
    Hang,
}

impl<S: ObjectStore + MultipartStore + ?Sized> FlakyBucket<S> {
    pub fn new(inner: Arc<S>, seed: u64) -> Self {
        let state = State {
            rng: StdRng::seed_from_u64(seed),
            random_faults_disabled: false,
            fail_one_in: FAIL_ONE_IN,
            now: 0,
            unlisted: HashMap::new(),
            still_listed: HashMap::new(),
            frozen_listing: (0, Path::default(), Vec::new()),
            reads_to_corrupt: 0,
            reads_to_flip: 0,
            reads_to_interrupt: 0,
            hang_after: None,
            blocked_reads: None,
            denied_reads: None,
            put_faults: Vec::new(),
            put_fault_count: 0,
            last_read: Bytes::new(),
            listings: Vec::new(),
            fault_counts: BTreeMap::new(),
            requests: RequestCounts::default(),
            concurrent_gets: 0,
            max_concurrent_gets: 0,
        };
        FlakyBucket {
            inner,
            state: Arc::new(Mutex::new(state)),
            hung: Arc::default(),
            released: Arc::default(),
        }
    }

    /// Creates a store that injects only explicitly requested faults.
    pub fn without_faults(inner: Arc<S>) -> Self {
        let bucket = Self::new(inner, 0);
        bucket.disable_faults();
        bucket
    }

    /// Makes one in `count` requests fail before taking effect, and as many fail after it.
    pub fn fail_one_in(&self, count: u32) {
        self.state().fail_one_in = count;
    }

    /// Serves the next `listings` listings under `prefix` from a snapshot taken now.
    pub async fn freeze_listings(&self, prefix: &str, listings: usize) {
        let actual = self.inner.list(None).try_collect().await.unwrap();
        self.state().frozen_listing = (listings, Path::from(prefix), actual);
    }

    /// Number of listings still to be served from the snapshot.
    pub fn frozen_listings_remaining(&self) -> usize {
        self.state().frozen_listing.0
    }

    /// Truncates the data of the next `reads` reads, without reporting an error.
    pub fn corrupt_reads(&self, reads: usize) {
        self.state().reads_to_corrupt = reads;
    }

    /// Flips one bit in the data of each of the next `reads` reads.
    pub fn flip_bits(&self, reads: usize) {
        self.state().reads_to_flip = reads;
    }

    /// Makes the next `reads` reads fail halfway through the body.
    pub fn interrupt_reads(&self, reads: usize) {
        self.state().reads_to_interrupt = reads;
    }

    /// Serves `requests` more requests and then hangs, to simulate a killed process. The first hung
    /// request reaches the inner store if `takes_effect` is set.
    pub fn hang_after(&self, requests: usize, takes_effect: bool) {
        self.state().hang_after = Some((requests, takes_effect));
    }

    /// Waits until a request hangs, or until [`FlakyBucket::block_reads`] blocks a read.
    pub async fn until_hung(&self) {
        self.hung.notified().await;
    }

    /// Serves the next `reads` reads of the object with this file name, then blocks its reads until
    /// [`FlakyBucket::release`].
    pub fn block_reads(&self, name: &str, reads: usize) {
        self.state().blocked_reads = Some((name.to_owned(), reads));
    }

    /// Denies every read of a key that contains `pattern`, as a provider does for archived objects.
    pub fn deny_reads(&self, pattern: &str) {
        self.state().denied_reads = Some(pattern.to_owned());
    }

    /// Ends [`FlakyBucket::deny_reads`].
    pub fn allow_reads(&self) {
        self.state().denied_reads = None;
    }

    /// Injects `fault` into every PUT whose key contains `pattern`, until [`FlakyBucket::release`].
    pub fn break_puts(&self, pattern: &str, fault: PutFault) {
        self.state().put_faults.push((pattern.to_owned(), fault));
    }

    /// The prefixes of the listings since the previous call.
    pub fn take_listings(&self) -> Vec<String> {
        std::mem::take(&mut self.state().listings)
    }

    /// The number of PUTs affected by [`FlakyBucket::break_puts`].
    pub fn broken_puts(&self) -> usize {
        self.state().put_fault_count
    }

    async fn inject_put_fault(&self, path: &Path) -> Result<()> {
        let released = self.released.notified();
        let faults = self.state().put_faults.clone();
        let fault = faults.iter().find(|entry| path.as_ref().contains(&entry.0));
        self.state().put_fault_count += usize::from(fault.is_some());
        match fault.map(|entry| entry.1) {
            Some(PutFault::Error) => {
                let store = "test";
                let source = "injected failure".into();
                return Err(object_store::Error::Generic { store, source });
            }
            Some(PutFault::Panic) => panic!("injected panic"),
            Some(PutFault::Hang) => released.await,
            None => {}
        }
        Ok(())
    }

    /// Resumes blocked reads and hung PUTs, and clears their rules.
    pub fn release(&self) {
        self.state().blocked_reads = None;
        self.state().put_faults.clear();
        self.released.notify_waiters();
    }

    async fn wait_if_blocked(&self, path: &Path) {
        let released = self.released.notified();
        match &mut self.state().blocked_reads {
            Some((name, 0)) if path.filename() == Some(name) => {}
            Some((name, reads)) if path.filename() == Some(name) => {
                *reads -= 1;
                return;
            }
            _ => return,
        }
        self.hung.notify_one();
        released.await;
    }

    /// Disables random faults and makes their stale listings consistent again.
    pub fn disable_faults(&self) {
        let mut state = self.state();
        state.random_faults_disabled = true;
        state.unlisted.clear();
        state.still_listed.clear();
    }

    /// Enables random faults.
    pub fn enable_faults(&self) {
        self.state().random_faults_disabled = false;
    }

    /// Number of times each random fault was injected.
    pub fn fault_counts(&self) -> BTreeMap<&'static str, usize> {
        self.state().fault_counts.clone()
    }

    /// Returns the counts of requests, and resets them.
    pub fn take_counts(&self) -> RequestCounts {
        std::mem::take(&mut self.state().requests)
    }

    /// The requests made during the next `period`. Resets the counts.
    pub async fn counts_during(&self, period: Duration) -> RequestCounts {
        self.take_counts();
        tokio::time::sleep(period).await;
        self.take_counts()
    }

    /// The peak number of concurrent GETs.
    pub fn max_concurrent_gets(&self) -> usize {
        self.state().max_concurrent_gets
    }

    fn count_put(&self, bytes: usize) {
        let requests = &mut self.state().requests;
        requests.puts += 1;
        requests.bytes_written += bytes as u64;
    }

    /// Reads from the inner store, and records how many reads overlap.
    async fn get_from_inner(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        {
            let mut state = self.state();
            state.concurrent_gets += 1;
            state.max_concurrent_gets = state.max_concurrent_gets.max(state.concurrent_gets);
        }
        // Yield, so that concurrently issued GETs overlap even if the inner store never blocks.
        tokio::task::yield_now().await;
        let result = self.inner.get_opts(path, options).await;
        self.state().concurrent_gets -= 1;
        result
    }

    /// Whether a write to `path` creates an object that listings may miss for a while.
    async fn may_be_unlisted(&self, path: &Path) -> bool {
        let has_random_faults = !self.state().random_faults_disabled;
        has_random_faults && self.inner.head(path).await.is_err()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Injects the faults that precede a request, and decides how it will complete.
    async fn before_request(&self) -> Result<Completion> {
        let hang_after = {
            let mut state = self.state();
            let hang_after = state.hang_after;
            state.hang_after = hang_after.map(|(remaining, takes_effect)| match remaining {
                0 => (0, false),
                _ => (remaining - 1, takes_effect),
            });
            hang_after
        };
        match hang_after {
            Some((0, true)) => return Ok(Completion::Hang(Arc::clone(&self.hung))),
            Some((0, false)) => return hang(&self.hung).await,
            _ => {}
        }
        let (delay_ms, fails, fails_after) = {
            let mut state = self.state();
            state.now += 1;
            let is_slow = state.one_in(DELAY_ONE_IN, "slow");
            let delay_ms = is_slow.then(|| state.rng.random_range(1..=MAX_DELAY_MS));
            let one_in = state.fail_one_in;
            let fails = state.one_in(one_in, "failed");
            let fails_after = state.one_in(one_in, "failed after taking effect");
            (delay_ms, fails, fails_after)
        };
        if let Some(milliseconds) = delay_ms {
            tokio::time::sleep(Duration::from_millis(milliseconds)).await;
        }
        match fails {
            true => Err(injected_error("the service is unavailable")),
            false if fails_after => Ok(Completion::Fail),
            false => Ok(Completion::Respond),
        }
    }

    async fn delete_one(&self, path: Path) -> Result<Path> {
        let completion = self.before_request().await?;
        let object = self.inner.head(&path).await;
        let deleted = self.inner.delete(&path).await;
        if let (Ok(object), Ok(())) = (object, &deleted) {
            self.state().record_delete(object);
        }
        completion.finish(deleted.map(|()| path)).await
    }

    async fn list_all(&self, prefix: Option<Path>) -> Vec<Result<ObjectMeta>> {
        let completion = match self.before_request().await {
            Ok(Completion::Hang(hung)) => return hang(&hung).await,
            Ok(completion) => completion,
            Err(error) => return vec![Err(error)],
        };
        let actual = self.inner.list(prefix.as_ref()).try_collect().await;
        let mut state = self.state();
        match actual {
            Err(error) => vec![Err(error)],
            Ok(actual) => {
                let listed = state.listing(prefix.as_ref(), actual);
                let mut listed: Vec<_> = listed.into_iter().map(Ok).collect();
                if !matches!(completion, Completion::Respond) {
                    // Return a partial listing before the error.
                    let count = state.rng.random_range(0..=listed.len());
                    listed.truncate(count);
                    listed.push(Err(injected_error("the listing was interrupted")));
                }
                listed
            }
        }
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> std::fmt::Display for FlakyBucket<S> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("flaky bucket")
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> ObjectStore for FlakyBucket<S> {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.count_put(payload.content_length());
        self.inject_put_fault(path).await?;
        let completion = self.before_request().await?;
        let is_new = self.may_be_unlisted(path).await;
        let put = self.inner.put_opts(path, payload, options).await;
        if put.is_ok() {
            self.state().record_put(path, is_new);
        }
        completion.finish(put).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.count_put(0);
        let completion = self.before_request().await?;
        completion
            .finish(self.inner.put_multipart_opts(path, options).await)
            .await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.state().requests.gets += 1;
        let denied = self.state().denied_reads.clone();
        if denied.is_some_and(|pattern| path.as_ref().contains(&pattern)) {
            return Err(object_store::Error::PermissionDenied {
                path: path.to_string(),
                source: "AccessDenied".into(),
            });
        }

        let is_head = options.head;
        if !is_head {
            self.wait_if_blocked(path).await;
        }
        let completion = self.before_request().await?;
        let result = completion
            .finish(self.get_from_inner(path, options).await)
            .await?;
        self.state().requests.bytes_read += result.range.end - result.range.start;
        if is_head || !self.state().may_alter_read() {
            return Ok(result);
        }
        let mut meta = result.meta.clone();
        let attributes = result.attributes.clone();
        let start = result.range.start;
        let extensions = result.extensions.clone();
        let bytes = result.bytes().await?;
        let bytes = self.state().maybe_corrupt(bytes);
        let length = bytes.len() as u64;
        meta.size = start + length;
        let remaining = self.state().reads_to_interrupt;
        let mut pieces = vec![Ok(bytes.clone())];
        if remaining > 0 {
            self.state().reads_to_interrupt = remaining - 1;
            let half = bytes.slice(..bytes.len() / 2);
            pieces = vec![
                Ok(half),
                Err(injected_error("the response was interrupted")),
            ];
        }
        Ok(GetResult {
            payload: GetResultPayload::Stream(stream::iter(pieces).boxed()),
            range: start..start + length,
            meta,
            attributes,
            extensions,
        })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let paths = paths.enumerate().map(move |(index, path)| {
            if index.is_multiple_of(OBJECTS_PER_REQUEST) {
                bucket.state().requests.deletes += 1;
            }
            path
        });
        let may_fail = {
            let state = self.state();
            !state.random_faults_disabled || state.hang_after.is_some()
        };
        if !may_fail {
            return self.inner.delete_stream(paths.boxed());
        }
        // Objects are deleted one at a time, so that a fault can interrupt a batch.
        let bucket = self.clone();
        paths
            .then(move |path| {
                let bucket = bucket.clone();
                async move { bucket.delete_one(path?).await }
            })
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.state()
            .listings
            .push(prefix.map(Path::to_string).unwrap_or_default());
        // An empty listing is a page too.
        self.state().requests.lists += 1;
        let bucket = self.clone();
        let counter = self.clone();
        let prefix = prefix.cloned();
        stream::once(async move { stream::iter(bucket.list_all(prefix).await) })
            .flatten()
            .enumerate()
            .map(move |(index, entry)| {
                if index > 0 && index.is_multiple_of(OBJECTS_PER_REQUEST) {
                    counter.state().requests.lists += 1;
                }
                entry
            })
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.state().requests.lists += 1;
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.count_put(0);
        self.inner.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> MultipartStore for FlakyBucket<S> {
    async fn create_multipart(&self, path: &Path) -> Result<MultipartId> {
        self.count_put(0);
        let completion = self.before_request().await?;
        completion
            .finish(self.inner.create_multipart(path).await)
            .await
    }

    async fn put_part(
        &self,
        path: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        self.count_put(bytes.content_length());
        let completion = self.before_request().await?;
        completion
            .finish(self.inner.put_part(path, id, index, bytes).await)
            .await
    }

    async fn complete_multipart(
        &self,
        path: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        self.count_put(0);
        let completion = self.before_request().await?;
        let is_new = self.may_be_unlisted(path).await;
        let put = self.inner.complete_multipart(path, id, parts).await;
        if put.is_ok() {
            self.state().record_put(path, is_new);
        }
        completion.finish(put).await
    }

    async fn abort_multipart(&self, path: &Path, id: &MultipartId) -> Result<()> {
        self.state().requests.deletes += 1;
        let completion = self.before_request().await?;
        completion
            .finish(self.inner.abort_multipart(path, id).await)
            .await
    }
}

/// Prints the seed if the test panics, so that the run can be reproduced.
pub struct SeedGuard(pub u64);

impl Drop for SeedGuard {
    #[allow(clippy::print_stdout, reason = "it is the test's output")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("failed with seed {}", self.0);
        }
    }
}
