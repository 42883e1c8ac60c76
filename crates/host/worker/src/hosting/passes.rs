//! Applies passes (08 §10.2): a space named in an account's carry space becomes hosted.
//!
//! A commit marks the passes it writes as pending. An access change marks all passes of the carry
//! space, because it may withdraw or reinstate any of them.
//!
//! A carry space applies its pending passes when it opens and after each commit, before any peer
//! learns of the commit ([`PassApplier::apply`]). A background job applies those left by a
//! crash or added by an attach.
//!
//! Short links (06 §4.2) share this queue, and are copied to where the mailbox finds them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use backon::Retryable;
use jobs::Queue;
use minca_hosting::constants::{LINK_KEY_PREFIX, PASSES};
use minca_hosting::quota::Limits;
use minca_hosting::subscription::{Carry, Subscription};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::requirement::is_access_collection;
use prometheus::IntCounterVec;
use rows::{Batch, OpenedSpace, VersionRow};
use store::{ChangedPass, Control, Lease, NewSpace, PassTarget, Shard, Store, StoreError, Topic};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Duration;

use super::context::HostingContext;
use super::detach::detach_closed;
use super::quota::QuotaTracker;
use super::reader::{OpenedCarrySpace, PassRecord, Readers, build_readers};
use crate::metrics::WorkerMetrics;

/// Limits on the passes, and on the bytes of their versions, read per query.
const PAGE_SIZE: usize = 256;
const PAGE_BYTES: usize = 4 << 20;

/// Lock stripes, and the carry spaces cached in each (a few hundred bytes per entry).
const STRIPES: usize = 256;
const READERS_PER_STRIPE: usize = 8;

/// Readers by carry space, with the invites they were built from. Cached because building a reader
/// verifies signatures.
type ReaderCache = HashMap<ContentId, (Vec<Carry>, Readers)>;

/// Whether a commit in a carry space may change the effect of its passes.
pub(crate) fn may_change_passes(batch: &Batch) -> bool {
    let is_relevant = |row: &VersionRow| {
        row.collection == PASSES
            || row.key.starts_with(LINK_KEY_PREFIX)
            || is_access_collection(&row.collection.as_str().into())
    };
    // A filled-in body does not name its collection, so it may belong to a pass.
    !batch.add_bodies.is_empty() || batch.inserts.iter().any(is_relevant)
}

/// Reads changed passes and applies them to the store.
pub(crate) struct PassApplier {
    hosting: Arc<HostingContext>,
    store: Arc<Store>,
    control: Control,
    /// Striped locks that serialize pass processing per carry space. Each guards its reader cache.
    stripes: Vec<Mutex<ReaderCache>>,
    retries: Queue<ContentId>,
    results: IntCounterVec,
}

/// The state for applying one page of a carry space's passes.
struct PageContext<'a> {
    lease: &'a Lease,
    carry_space: ContentId,
    /// The subscriptions that have the carry space attached.
    subscriptions: Vec<Subscription>,
    tracker: QuotaTracker,
}

impl PassApplier {
    /// A carry space for which [`PassApplier::apply`] fails is added to `retries`.
    pub(crate) fn new(
        hosting: Arc<HostingContext>,
        store: Arc<Store>,
        retries: Queue<ContentId>,
        metrics: &WorkerMetrics,
    ) -> PassApplier {
        PassApplier {
            hosting,
            control: Control::new(Arc::clone(&store)),
            store,
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            retries,
            results: metrics.passes.clone(),
        }
    }

    /// At most `limit` carry spaces of a shard that have pending passes, oldest first.
    pub(crate) async fn spaces_with_pending_passes(
        &self,
        shard: Shard,
        limit: usize,
    ) -> Result<Vec<ContentId>, StoreError> {
        let mut rows = limit;
        loop {
            let passes = self.hosting.store().changed_passes(shard, rows);
            let passes = self.hosting.read(passes).await?;
            let mut seen = BTreeSet::new();
            let spaces = passes.iter().map(|pass| pass.carry_space);
            let spaces: Vec<_> = spaces
                .filter(|space| seen.insert(*space))
                .take(limit)
                .collect();
            if passes.len() < rows || spaces.len() == limit {
                return Ok(spaces);
            }
            // One space's passes can fill a page, and must not hide the other spaces.
            rows *= 8;
        }
    }

    /// Applies all pending passes of a carry space, stopping early at any whose version is missing.
    ///
    /// # Errors
    /// If the store fails. The remaining passes stay pending.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        lease: Lease,
        carry_space: ContentId,
    ) -> Result<(), StoreError> {
        let applier = Arc::clone(self);
        // Spawned, so that no lock or transaction waits for the caller to be polled.
        let task = tokio::spawn(async move {
            // The caller may be gone before it retries.
            let retry = |_: &StoreError| applier.retries.trigger(carry_space);
            while applier
                .apply_page(&lease, carry_space)
                .await
                .inspect_err(retry)?
            {}
            Ok(())
        });
        let aborted =
            |_| StoreError::Unavailable("the task applying passes was aborted".to_owned());
        task.await.map_err(aborted)?
    }

    /// Retries [`PassApplier::apply`] with backoff until it succeeds. Drop the future when the
    /// lease is lost.
    pub(crate) async fn apply_with_retry(self: &Arc<Self>, lease: Lease, carry_space: ContentId) {
        let apply = || self.apply(lease, carry_space);
        let backoff = jobs::backoff(Duration::from_secs(1), Duration::from_secs(30));
        // Retries are unlimited, so this never returns an error.
        let _ = apply.retry(backoff).await;
    }

    /// Applies the oldest changed passes of a carry space. False if there were none, or some could
    /// not be applied.
    pub(crate) async fn apply_page(
        &self,
        lease: &Lease,
        carry_space: ContentId,
    ) -> Result<bool, StoreError> {
        let [.., last_byte] = *carry_space.digest();
        // Read under the lock, or a stale page could overwrite a newer pass.
        let mut cache = self.stripes[usize::from(last_byte) % STRIPES].lock().await;
        let store = self.hosting.store();
        let changed = store.changed_passes_in(&carry_space, PAGE_SIZE);
        let changed = self.hosting.read(changed).await?;
        if changed.is_empty() {
            return Ok(false);
        }
        // Read after the pending passes, so that it includes the changes that marked them.
        let Some(opened) = self.store.open_space(&carry_space).await? else {
            return Ok(false);
        };
        let subscriptions = store.subscriptions_for(&carry_space);
        let subscriptions = self.hosting.read(subscriptions).await?;
        let Some(readers) = cached_readers(&mut cache, carry_space, &subscriptions).await else {
            return Ok(false);
        };
        let usage = self.hosting.read(store.usage(&carry_space)).await?;
        let limits = Limits::new(&subscriptions, self.hosting.policy(), self.hosting.now());
        let mut context = PageContext {
            lease,
            carry_space,
            tracker: QuotaTracker::new(usage, limits),
            subscriptions,
        };
        let result = self
            .apply_all(&mut context, opened, readers, &changed)
            .await;
        // Even after an error, some passes may have been written.
        self.control.notify().await;
        result
    }

    /// Returns whether every pass was applied. The others stay pending.
    async fn apply_all(
        &self,
        context: &mut PageContext<'_>,
        opened: OpenedSpace,
        readers: Readers,
        changed: &[ChangedPass],
    ) -> Result<bool, StoreError> {
        let carry_space = context.carry_space;
        let open = move || OpenedCarrySpace::open(carry_space, &opened, readers);
        let Ok(Some(mut opened)) = spawn_blocking(open).await else {
            tracing::error!("a carry space could not be opened; its passes are not applied");
            return Ok(false);
        };
        let mut is_done = true;
        let mut remaining = changed;
        while !remaining.is_empty() {
            let ids: Vec<ContentId> = remaining.iter().map(|pass| pass.version).collect();
            let versions = self.store.versions(&carry_space, &ids, PAGE_BYTES);
            let versions = versions.await?;
            let decode = move || {
                let records = versions
                    .iter()
                    .map(|version| (version.id, opened.read(version)));
                let records: Vec<(ContentId, PassRecord)> = records.collect();
                (records, opened)
            };
            let Ok((records, returned)) = spawn_blocking(decode).await else {
                return Ok(false);
            };
            opened = returned;
            let mut records = records.into_iter().peekable();
            let mut links = Vec::new();
            // Some versions may be missing, and the byte limit may have cut off the last ones.
            while let Some((pass, rest)) = remaining.split_first()
                && records.peek().is_some()
            {
                remaining = rest;
                match records.next_if(|(version, _)| *version == pass.version) {
                    Some((_, PassRecord::Closed(account, at))) => {
                        self.close(context, pass, (account, at)).await?;
                        return Ok(true);
                    }
                    Some((_, PassRecord::Link(link))) => links.push((pass.clone(), link)),
                    Some((_, record)) => self.apply_one(context, pass, record).await?,
                    None => is_done = false,
                }
            }
            if !links.is_empty() {
                let (store, now) = (self.hosting.store(), clock::unix_seconds());
                let written = store.apply_links(context.lease, &carry_space, &links, now);
                self.hosting.write(written).await?;
            }
            if ids.len() == remaining.len() {
                return Ok(false);
            }
        }
        Ok(is_done)
    }

    async fn apply_one(
        &self,
        context: &mut PageContext<'_>,
        pass: &ChangedPass,
        record: PassRecord,
    ) -> Result<(), StoreError> {
        let is_undone =
            |at| (context.subscriptions.iter()).any(|each| each.lifecycle.is_undone(at));
        let record = match record {
            PassRecord::Deleted(at) if is_undone(at) => PassRecord::Unreadable,
            record => record,
        };
        let (result, space) = match record {
            PassRecord::Pass(parsed) => ("valid", Some(NewSpace::from(parsed.space()))),
            // The record key still identifies the space.
            PassRecord::Unreadable => {
                let store = self.hosting.store();
                let stored = store.space_by_pass_key(&context.carry_space, &pass.key);
                ("unreadable", self.hosting.read(stored).await?)
            }
            PassRecord::Closed(..)
            | PassRecord::Link(_)
            | PassRecord::Deleted(_)
            | PassRecord::Removed => {
                context.tracker.remove(&pass.key);
                ("removed", None)
            }
        };
        let space = space.filter(|space| space.space != context.carry_space);
        let requested = space.and_then(|space| {
            let is_waiting = context.tracker.add(&pass.key, space.space)?;
            Some(PassTarget { space, is_waiting })
        });
        self.write(context, pass, requested.as_ref()).await?;
        self.results.with_label_values(&[result]).inc();
        Ok(())
    }

    async fn write(
        &self,
        context: &PageContext<'_>,
        pass: &ChangedPass,
        requested: Option<&PassTarget>,
    ) -> Result<(), StoreError> {
        let store = self.hosting.store();
        let delete_at = self.hosting.retention_deadline();
        let written = store.apply_pass(context.lease, pass, requested, delete_at);
        self.hosting.write(written).await
    }

    /// Handles `carry:closed`: the account has left this host.
    async fn close(
        &self,
        context: &mut PageContext<'_>,
        closing: &ChangedPass,
        closed: (Did, u64),
    ) -> Result<(), StoreError> {
        let subscriptions = context.subscriptions.clone();
        detach_closed(&self.hosting, &context.carry_space, closed, subscriptions).await?;
        self.control.publish(Topic::Subscriptions).await;
        self.write(context, closing, None).await
    }
}

/// The readers that decrypt a carry space's records. `None` if building them panics.
async fn cached_readers(
    cache: &mut ReaderCache,
    carry_space: ContentId,
    subscriptions: &[Subscription],
) -> Option<Readers> {
    let attached: Vec<Carry> = subscriptions
        .iter()
        .filter_map(|subscription| subscription.carry.clone())
        .collect();
    if let Some((cached, readers)) = cache.get(&carry_space)
        && *cached == attached
    {
        return Some(Arc::clone(readers));
    }
    let build = move || (build_readers(&attached), attached);
    let (readers, attached) = spawn_blocking(build).await.ok()?;
    if cache.len() >= READERS_PER_STRIPE {
        cache.clear();
    }
    let entry = (attached, Arc::clone(&readers));
    cache.insert(carry_space, entry);
    Some(readers)
}
