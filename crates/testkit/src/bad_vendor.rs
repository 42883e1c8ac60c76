//! A vendor with faults, by seed, over an object store that works: requests that fail, or take
//! effect and fail all the same, or take their time; listings that are late; bytes that come
//! damaged.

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

/// One request in so many fails before it has any effect, and one after, unless said otherwise.
const FAILS: u32 = 12;
/// One request in so many takes its time.
const IS_SLOW: u32 = 10;
/// Of what is read one in so many comes damaged.
const IS_DAMAGED: u32 = 6;
/// Of what is put or deleted one in so many is late in listings.
const IS_LATE: u32 = 3;
/// It is so for at most so many requests.
const MOST_LATE: u64 = 40;
const MOST_MILLISECONDS: u64 = 4;

/// See the module's documentation.
#[derive(Debug)]
pub struct BadVendor<S: ?Sized> {
    objects: Arc<S>,
    state: Arc<Mutex<State>>,
    silent: Arc<Notify>,
    let_go: Arc<Notify>,
}

impl<S: ?Sized> Clone for BadVendor<S> {
    fn clone(&self) -> Self {
        Self {
            objects: self.objects.clone(),
            state: self.state.clone(),
            silent: self.silent.clone(),
            let_go: self.let_go.clone(),
        }
    }
}

#[derive(Debug)]
struct State {
    dice: StdRng,
    behaves: bool,
    /// Of so many requests one fails, and one more though it had its effect.
    fails: u32,
    /// Requests so far: the time that lateness is measured in.
    now: u64,
    /// New objects, and when listings have them.
    unlisted: HashMap<Path, u64>,
    /// Deleted objects, and until when listings have them.
    listed_still: HashMap<Path, (u64, ObjectMeta)>,
    /// What so many listings more are of, below a prefix.
    old: (usize, Path, Vec<ObjectMeta>),
    /// So many reads more come damaged.
    to_damage: usize,
    /// So many reads more break off half way.
    to_break_off: usize,
    /// So many requests more are answered, and whether the one after them has its effect.
    answers: (usize, bool),
    /// An object whose reads wait, by its name, after so many that don't.
    held_up: Option<(String, usize)>,
    put_faults: Vec<(String, PutFault)>,
    broken_puts: usize,
    /// What was read last of another object.
    last_read: Bytes,
    /// How often each fault was met.
    met: BTreeMap<&'static str, usize>,
}

impl State {
    fn one_in(&mut self, count: u32, fault: &'static str) -> bool {
        let is_met = !self.behaves && self.dice.random_ratio(1, count);
        if is_met {
            *self.met.entry(fault).or_default() += 1;
        }
        is_met
    }

    fn late_until(&mut self) -> u64 {
        self.now + self.dice.random_range(1..=MOST_LATE)
    }

    fn has_put(&mut self, at: &Path, is_new: bool) {
        self.listed_still.remove(at);
        if is_new && self.one_in(IS_LATE, "not listed yet") {
            let until = self.late_until();
            self.unlisted.insert(at.clone(), until);
        }
    }

    fn has_deleted(&mut self, object: ObjectMeta) {
        let was_listed = self.unlisted.remove(&object.location).is_none();
        if was_listed && self.one_in(IS_LATE, "listed still") {
            let until = self.late_until();
            let at = object.location.clone();
            self.listed_still.insert(at, (until, object));
        }
    }

    /// What a listing says where these are there.
    fn listing(&mut self, prefix: Option<&Path>, there: Vec<ObjectMeta>) -> Vec<ObjectMeta> {
        let now = self.now;
        self.unlisted.retain(|_, until| *until > now);
        self.listed_still.retain(|_, (until, _)| *until > now);
        let is_below = |at: &Path| prefix.is_none_or(|prefix| at.prefix_matches(prefix));
        if self.old.0 > 0 && prefix.is_some_and(|prefix| prefix.prefix_matches(&self.old.1)) {
            self.old.0 -= 1;
            let old = self.old.2.iter();
            return old.filter(|it| is_below(&it.location)).cloned().collect();
        }
        let gone = self.listed_still.values().map(|(_, object)| object);
        let gone = gone.filter(|object| is_below(&object.location)).cloned();
        let listed = there
            .into_iter()
            .filter(|object| !self.unlisted.contains_key(&object.location));
        listed.chain(gone).collect()
    }

    /// Bytes as they come.
    fn deliver(&mut self, bytes: Bytes) -> Bytes {
        if let Some(left) = self.to_damage.checked_sub(1) {
            self.to_damage = left;
            return bytes.slice(..bytes.len() / 2);
        }
        let other = std::mem::replace(&mut self.last_read, bytes.clone());
        if bytes.is_empty() || !self.one_in(IS_DAMAGED, "damaged") {
            return bytes;
        }
        let at = self.dice.random_range(0..bytes.len());
        match self.dice.random_range(0..3) {
            0 => bytes.slice(..at),
            1 if other != bytes => other,
            _ => {
                let mut flipped = bytes.to_vec();
                flipped[at] ^= 1 << self.dice.random_range(0..8);
                flipped.into()
            }
        }
    }
}

fn failed(why: &'static str) -> object_store::Error {
    object_store::Error::Generic {
        store: "bad vendor",
        source: why.into(),
    }
}

/// What comes of a request that had its effect.
enum After {
    Answer,
    /// It fails all the same.
    Failure,
    /// Nobody ever hears of it.
    Silence(Arc<Notify>),
}

impl After {
    async fn end<T>(self, done: Result<T>) -> Result<T> {
        match self {
            After::Answer => done,
            After::Failure => done.and(Err(failed("the answer did not come in time"))),
            After::Silence(silent) => say_nothing(&silent).await,
        }
    }
}

async fn say_nothing<T>(silent: &Notify) -> T {
    silent.notify_one();
    std::future::pending().await
}

/// The fault for a PUT selected by [`BadVendor::break_puts`].
#[derive(Clone, Copy, Debug)]
pub enum PutFault {
    Error,
    Panic,
    Hang,
}

impl<S: ObjectStore + MultipartStore + ?Sized> BadVendor<S> {
    pub fn new(objects: Arc<S>, seed: u64) -> Self {
        let state = State {
            dice: StdRng::seed_from_u64(seed),
            behaves: false,
            fails: FAILS,
            now: 0,
            unlisted: HashMap::new(),
            listed_still: HashMap::new(),
            old: (0, Path::default(), Vec::new()),
            to_damage: 0,
            to_break_off: 0,
            answers: (usize::MAX, false),
            held_up: None,
            put_faults: Vec::new(),
            broken_puts: 0,
            last_read: Bytes::new(),
            met: BTreeMap::new(),
        };
        BadVendor {
            objects,
            state: Arc::new(Mutex::new(state)),
            silent: Arc::default(),
            let_go: Arc::default(),
        }
    }

    /// One without faults but those it is told to have.
    pub fn without_faults(objects: Arc<S>) -> Self {
        let vendor = Self::new(objects, 0);
        vendor.behave();
        vendor
    }

    /// Has one request in so many fail, and another one though it had its effect.
    pub fn fail_one_in(&self, count: u32) {
        self.state().fails = count;
    }

    /// Has the next `listings` below a prefix say what is there now, whatever becomes of it.
    pub async fn list_as_of_now(&self, prefix: &str, listings: usize) {
        let there = self.objects.list(None).try_collect().await.unwrap();
        self.state().old = (listings, Path::from(prefix), there);
    }

    /// How many of those are yet to come.
    pub fn old_listings_left(&self) -> usize {
        self.state().old.0
    }

    /// Has the next `reads` come damaged.
    pub fn damage(&self, reads: usize) {
        self.state().to_damage = reads;
    }

    /// Has the next `reads` break off half way.
    pub fn break_off(&self, reads: usize) {
        self.state().to_break_off = reads;
    }

    /// Answers so many requests more and then none, as for a process that is killed. The first of
    /// those `takes_effect` or not.
    pub fn fall_silent_after(&self, requests: usize, takes_effect: bool) {
        self.state().answers = (requests, takes_effect);
    }

    /// Waits until a request isn't answered.
    pub async fn is_silent(&self) {
        self.silent.notified().await;
    }

    /// Answers the next `reads` of an object, and holds up all later ones until
    /// [`BadVendor::let_go`].
    pub fn hold_up(&self, name: &str, reads: usize) {
        self.state().held_up = Some((name.to_owned(), reads));
    }

    /// Injects `fault` into every PUT whose key contains `pattern`, until [`BadVendor::let_go`].
    pub fn break_puts(&self, pattern: &str, fault: PutFault) {
        self.state().put_faults.push((pattern.to_owned(), fault));
    }

    /// The number of PUTs that met such a fault.
    pub fn broken_puts(&self) -> usize {
        self.state().broken_puts
    }

    async fn inject_put_fault(&self, at: &Path) -> Result<()> {
        let released = self.let_go.notified();
        let faults = self.state().put_faults.clone();
        let fault = faults.iter().find(|it| at.as_ref().contains(&it.0));
        self.state().broken_puts += usize::from(fault.is_some());
        match fault.map(|it| it.1) {
            Some(PutFault::Error) => {
                let (store, source) = ("test", "injected failure".into());
                return Err(object_store::Error::Generic { store, source });
            }
            Some(PutFault::Panic) => panic!("injected panic"),
            Some(PutFault::Hang) => released.await,
            None => {}
        }
        Ok(())
    }

    /// Answers what was held up.
    pub fn let_go(&self) {
        self.state().held_up = None;
        self.state().put_faults.clear();
        self.let_go.notify_waiters();
    }

    async fn is_let_go(&self, at: &Path) {
        let let_go = self.let_go.notified();
        match &mut self.state().held_up {
            Some((name, 0)) if at.filename() == Some(name) => {}
            Some((name, reads)) if at.filename() == Some(name) => {
                *reads -= 1;
                return;
            }
            _ => return,
        }
        let_go.await;
    }

    /// Has no faults from now on, and listings are as they should be.
    pub fn behave(&self) {
        let mut state = self.state();
        state.behaves = true;
        state.unlisted.clear();
        state.listed_still.clear();
    }

    /// Has faults again.
    pub fn misbehave(&self) {
        self.state().behaves = false;
    }

    /// How often each fault was met.
    pub fn met(&self) -> BTreeMap<&'static str, usize> {
        self.state().met.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// What comes before each request has its effect.
    async fn begin(&self) -> Result<After> {
        let answers = {
            let mut state = self.state();
            let (left, takes_effect) = state.answers;
            state.answers = match left.checked_sub(1) {
                Some(left) => (left, takes_effect),
                None => (0, false),
            };
            (left, takes_effect)
        };
        match answers {
            (0, true) => return Ok(After::Silence(Arc::clone(&self.silent))),
            (0, false) => return say_nothing(&self.silent).await,
            _ => {}
        }
        let (pause, fails, fails_after) = {
            let mut state = self.state();
            state.now += 1;
            let is_slow = state.one_in(IS_SLOW, "slow");
            let pause = is_slow.then(|| state.dice.random_range(1..=MOST_MILLISECONDS));
            let one_in = state.fails;
            let fails = state.one_in(one_in, "failed");
            let fails_after = state.one_in(one_in, "had its effect and failed");
            (pause, fails, fails_after)
        };
        if let Some(milliseconds) = pause {
            tokio::time::sleep(Duration::from_millis(milliseconds)).await;
        }
        match fails {
            true => Err(failed("the vendor is not well")),
            false if fails_after => Ok(After::Failure),
            false => Ok(After::Answer),
        }
    }

    async fn delete_one(&self, at: Path) -> Result<Path> {
        let after = self.begin().await?;
        let object = self.objects.head(&at).await;
        let deleted = self.objects.delete(&at).await;
        if let (Ok(object), Ok(())) = (object, &deleted) {
            self.state().has_deleted(object);
        }
        after.end(deleted.map(|()| at)).await
    }

    async fn list_all(&self, prefix: Option<Path>) -> Vec<Result<ObjectMeta>> {
        let after = match self.begin().await {
            Ok(After::Silence(silent)) => return say_nothing(&silent).await,
            Ok(after) => after,
            Err(error) => return vec![Err(error)],
        };
        let there = self.objects.list(prefix.as_ref()).try_collect().await;
        let mut state = self.state();
        match there {
            Err(error) => vec![Err(error)],
            Ok(there) => {
                let listed = state.listing(prefix.as_ref(), there);
                let mut listed: Vec<_> = listed.into_iter().map(Ok).collect();
                if !matches!(after, After::Answer) {
                    // Some of it came.
                    let some = state.dice.random_range(0..=listed.len());
                    listed.truncate(some);
                    listed.push(Err(failed("the listing broke off")));
                }
                listed
            }
        }
    }
}

impl<S: ObjectStore + MultipartStore + ?Sized> std::fmt::Display for BadVendor<S> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a bad vendor")
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> ObjectStore for BadVendor<S> {
    async fn put_opts(
        &self,
        at: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.inject_put_fault(at).await?;
        let after = self.begin().await?;
        let is_new = self.objects.head(at).await.is_err();
        let put = self.objects.put_opts(at, payload, options).await;
        if put.is_ok() {
            self.state().has_put(at, is_new);
        }
        after.end(put).await
    }

    async fn put_multipart_opts(
        &self,
        at: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let after = self.begin().await?;
        after
            .end(self.objects.put_multipart_opts(at, options).await)
            .await
    }

    async fn get_opts(&self, at: &Path, options: GetOptions) -> Result<GetResult> {
        let is_head = options.head;
        if !is_head {
            self.is_let_go(at).await;
        }
        let after = self.begin().await?;
        let got = after.end(self.objects.get_opts(at, options).await).await?;
        if is_head {
            return Ok(got);
        }
        let (mut meta, attributes) = (got.meta.clone(), got.attributes.clone());
        let (start, extensions) = (got.range.start, got.extensions.clone());
        let bytes = got.bytes().await?;
        let bytes = self.state().deliver(bytes);
        let length = bytes.len() as u64;
        meta.size = start + length;
        let left = self.state().to_break_off;
        let mut pieces = vec![Ok(bytes.clone())];
        if left > 0 {
            self.state().to_break_off = left - 1;
            let half = bytes.slice(..bytes.len() / 2);
            pieces = vec![Ok(half), Err(failed("the answer broke off"))];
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
        all: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let vendor = self.clone();
        all.then(move |at| {
            let vendor = vendor.clone();
            async move { vendor.delete_one(at?).await }
        })
        .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (vendor, prefix) = (self.clone(), prefix.cloned());
        stream::once(async move { stream::iter(vendor.list_all(prefix).await) })
            .flatten()
            .boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects.copy_opts(from, to, options).await
    }
}

#[async_trait]
impl<S: ObjectStore + MultipartStore + ?Sized> MultipartStore for BadVendor<S> {
    async fn create_multipart(&self, at: &Path) -> Result<MultipartId> {
        let after = self.begin().await?;
        after.end(self.objects.create_multipart(at).await).await
    }

    async fn put_part(
        &self,
        at: &Path,
        id: &MultipartId,
        index: usize,
        bytes: PutPayload,
    ) -> Result<PartId> {
        let after = self.begin().await?;
        after
            .end(self.objects.put_part(at, id, index, bytes).await)
            .await
    }

    async fn complete_multipart(
        &self,
        at: &Path,
        id: &MultipartId,
        parts: Vec<PartId>,
    ) -> Result<PutResult> {
        let after = self.begin().await?;
        let is_new = self.objects.head(at).await.is_err();
        let put = self.objects.complete_multipart(at, id, parts).await;
        if put.is_ok() {
            self.state().has_put(at, is_new);
        }
        after.end(put).await
    }

    async fn abort_multipart(&self, at: &Path, id: &MultipartId) -> Result<()> {
        let after = self.begin().await?;
        after.end(self.objects.abort_multipart(at, id).await).await
    }
}

/// Tells the seed of a run that fails, with which it can be made again.
pub struct Told(pub u64);

impl Drop for Told {
    #[allow(clippy::print_stdout, reason = "it is the test's output")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the run that failed has seed {}", self.0);
        }
    }
}
