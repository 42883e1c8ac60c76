//! Applies passes (08 §10.2): a space named in an account's carry space becomes hosted.
//!
//! A commit marks the passes that it writes as *pending*, which means that they have yet to be
//! applied. An access change marks all passes of the carry space as pending, because it may
//! withdraw or reinstate any of them.
//!
//! A carry space applies its pending passes when it opens and after each commit, before any peer
//! learns of the commit ([`PassApplier::apply`]). A background job applies the passes that are
//! still pending after a crash or an attach.
//!
//! Records of short links (06 §4.2) are marked as pending in the same way. Applying one copies the
//! link to where the relay mailbox looks it up.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use backon::Retryable;
use backup::HistoryError;
use billing::quota::Limits;
use billing::subscription::Subscription;
use engine::Judge;
use jobs::Queue;
use limits::Cache;
use minca_hosting::constants::{LINK_KEY_PREFIX, PASS_KEY_PREFIX, PASSES};
use minca_hosting::subscription::Carry;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::requirement::is_access_collection;
use parking_lot::Mutex;
use prometheus::IntCounterVec;
use rows::{Batch, LoadSize, StoredVersion, VersionRow};
use store::{ChangedPass, Control, Lease, NewSpace, PassTarget, Shard, Store, StoreError, Topic};
use tokio::time::Duration;

use super::context::HostingContext;
use super::detach::detach_closed;
use super::quota::QuotaTracker;
use super::reader::{OpenedCarrySpace, OwnVersions, PassRecord, Readers, build_readers};
use crate::accounts::{Accounts, SpaceAccount};
use crate::damage::{Damage, DamageQueue};
use crate::history::HistoryLoader;
use crate::metrics::WorkerMetrics;
use crate::scheduling::{FairSemaphore, SpaceLocks, Submitter, estimate_micros};

/// The most passes that one query reads. [`PAGE_BYTES`] limits the total size of their versions.
const PAGE_SIZE: usize = 256;
const PAGE_BYTES: usize = 4 << 20;

/// The number of carry spaces for which the `Readers` that decrypt their records are cached. Each
/// entry takes a few hundred bytes.
const CACHED_READERS: usize = 2_048;

/// The estimated CPU time to check and decrypt one pass, in microseconds.
const PASS_MICROS: u64 = 200;

/// For each carry space, the `Readers` that decrypt its records, and the attachments from which
/// they were built. The readers are cached because building one verifies signatures.
type ReaderCache = Mutex<Cache<ContentId, (Arc<[Carry]>, Readers)>>;

/// Whether a commit in a carry space may change the effect of its passes.
pub(crate) fn may_change_passes(batch: &Batch) -> bool {
    let is_relevant = |row: &VersionRow| {
        row.collection == PASSES
            || row.key.starts_with(PASS_KEY_PREFIX)
            || row.key.starts_with(LINK_KEY_PREFIX)
            || is_access_collection(&row.collection.as_str().into())
    };
    // When a batch adds a body to a stored stub, it does not say which collection the stub is in.
    // Assume that every such body may belong to a pass.
    !batch.add_bodies.is_empty() || batch.inserts.iter().any(is_relevant)
}

/// Reads changed passes and applies them to the store.
pub(crate) struct PassApplier {
    hosting: Arc<HostingContext>,
    store: Arc<Store>,
    control: Control,
    accounts: Arc<Accounts>,
    histories: Arc<HistoryLoader>,
    locks: SpaceLocks,
    /// Lets only one large access history be loaded at a time, because these loads are not covered
    /// by the memory budget of open spaces.
    long_history: FairSemaphore,
    readers: ReaderCache,
    retries: Queue<ContentId>,
    damage: DamageQueue,
    results: IntCounterVec,
}

/// The state for applying one page of a carry space's passes.
struct PageContext<'a> {
    lease: &'a Lease,
    carry_space: ContentId,
    /// The subscriptions that have the carry space attached.
    subscriptions: Vec<Subscription>,
    tracker: QuotaTracker,
    /// The read key of each pass that the store has already recorded, indexed by the pass's record
    /// key.
    reader_keys: HashMap<String, String>,
    account: Arc<SpaceAccount>,
    /// Whether the host has spaces that were restored from the bucket and that have no reference
    /// yet. If so, a deleted pass must be applied to the store even if the store never recorded
    /// that pass, because the pass may cause such a space to be retained.
    has_unclaimed_spaces: bool,
    /// The passes that are recorded in the store and whose effect has not changed.
    unchanged_recorded: Vec<ChangedPass>,
    /// The passes that are not recorded in the store and still have no effect.
    unchanged_unrecorded: Vec<ChangedPass>,
}

impl PassApplier {
    /// Creates the applier. When [`PassApplier::apply`] fails for a carry space, the space is added
    /// to `retries`.
    pub(crate) fn new(
        hosting: Arc<HostingContext>,
        store: Arc<Store>,
        accounts: Arc<Accounts>,
        histories: Arc<HistoryLoader>,
        retries: Queue<ContentId>,
        damage: DamageQueue,
        metrics: &WorkerMetrics,
    ) -> PassApplier {
        PassApplier {
            hosting,
            control: Control::new(Arc::clone(&store)),
            store,
            locks: SpaceLocks::default(),
            long_history: FairSemaphore::new(1, accounts.index()),
            accounts,
            histories,
            readers: Mutex::new(Cache::new(CACHED_READERS)),
            retries,
            damage,
            results: metrics.passes.clone(),
        }
    }

    /// Returns at most `limit` carry spaces of a shard that have pending passes, oldest first.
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
            // One carry space's passes can fill the whole result. Read more rows, so that the other
            // carry spaces are found too.
            rows *= 8;
        }
    }

    /// Applies all pending passes of a carry space. Stops early if the version of a pass is missing
    /// or damaged.
    ///
    /// # Errors
    /// If the store fails. The remaining passes stay pending.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        lease: Lease,
        carry_space: ContentId,
    ) -> Result<(), StoreError> {
        let applier = Arc::clone(self);
        // Run in a separate task, which continues even if the caller stops polling this future.
        // Otherwise the work could be suspended while it holds the carry space's lock or an open
        // transaction.
        let task = tokio::spawn(async move {
            // After an error, queue the carry space for the background job. The caller may retry
            // too, but its future can be dropped before it does.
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

    /// Applies one page of a carry space's pending passes, oldest first. Returns false if no pass
    /// was pending or some could not be applied, and true if the caller should continue with the
    /// next page. If no pass was pending, completes the carry space's pending suspension, if it has
    /// one.
    pub(crate) async fn apply_page(
        &self,
        lease: &Lease,
        carry_space: ContentId,
    ) -> Result<bool, StoreError> {
        // Take the carry space's lock before reading the pending passes. Otherwise a concurrent
        // call could apply an outdated version of a pass over a newer one.
        let _lock = self.locks.lock(carry_space).await;
        let store = self.hosting.store();
        let changed = store.changed_passes_in(&carry_space, PAGE_SIZE);
        let changed = self.hosting.read(changed).await?;

        if changed.is_empty() {
            // A commit waits for this call, so an account that keeps writing passes cannot keep its
            // queue from being empty here.
            let completed = store.complete_suspension(&carry_space);
            if self.hosting.read(completed).await? {
                self.control.notify().await;
            }
            return Ok(false);
        }

        // Read the access history after the pending passes, so that it includes the access changes
        // that made them pending.
        let Some(size) = self.store.load_size(&carry_space).await? else {
            return Ok(false);
        };
        let account = SpaceAccount::open(&self.accounts, carry_space).await?;
        let _permit = if HistoryLoader::is_paged(&size) {
            Some(
                self.long_history
                    .acquire(Submitter::host(carry_space), size.access.bytes as usize)
                    .await,
            )
        } else {
            None
        };

        let Some(judge) = self.replay_history(&account, &size).await? else {
            return Ok(false);
        };

        let subscriptions = store.subscriptions_for(&carry_space);
        let subscriptions = self.hosting.read(subscriptions).await?;
        let Some(readers) = self.readers(&account, &subscriptions).await else {
            return Ok(false);
        };
        let (mut context, limits) = self.page_context(lease, account, subscriptions).await?;

        let opened = OpenedCarrySpace::new(judge, readers);
        let mut result = self.apply_all(&mut context, opened, &changed).await;
        if result.is_ok() {
            result = self.dequeue_unchanged(&context).await.and(result);
        }

        // Notify the shard owners even after an error, because some passes may have been written.
        self.control.notify().await;
        if limits.charges_offline_time {
            // Request a billing review, because a pass for a space that is offline takes effect
            // only in a review.
            self.control.publish(Topic::Subscriptions).await;
        }
        result
    }

    /// Reads and replays a carry space's access history. Returns `None` if the space cannot be
    /// opened.
    async fn replay_history(
        &self,
        account: &Arc<SpaceAccount>,
        size: &LoadSize,
    ) -> Result<Option<Judge>, StoreError> {
        let Some(mut stored) = self.histories.read(account, size).await? else {
            return Ok(None);
        };
        match self.histories.replay(account, size, &mut stored).await {
            Ok(judge) => Ok(Some(judge)),
            Err(HistoryError::Store(error)) => Err(error),
            Err(error) => {
                tracing::error!(%error, "a carry space could not be opened; its passes are not applied");
                if matches!(error, HistoryError::Corrupt) {
                    self.damage.trigger((account.space(), Damage::CorruptRows));
                }
                Ok(None)
            }
        }
    }

    /// Reads the state for applying a page of passes. Also returns the limits of `subscriptions`.
    async fn page_context<'a>(
        &self,
        lease: &'a Lease,
        account: Arc<SpaceAccount>,
        subscriptions: Vec<Subscription>,
    ) -> Result<(PageContext<'a>, Limits), StoreError> {
        let store = self.hosting.store();
        let carry_space = account.space();
        let usage = self.hosting.read(store.usage(&carry_space)).await?;
        let limits = Limits::new(&subscriptions, &self.hosting.policy(), self.hosting.now());
        let reader_keys = self.hosting.read(store.reader_keys(&carry_space)).await?;
        let has_unclaimed_spaces = self.hosting.read(store.has_unclaimed_spaces()).await?;

        let context = PageContext {
            lease,
            carry_space,
            tracker: QuotaTracker::new(usage, limits),
            reader_keys: reader_keys.into_iter().collect(),
            subscriptions,
            account,
            has_unclaimed_spaces,
            unchanged_recorded: Vec::new(),
            unchanged_unrecorded: Vec::new(),
        };
        Ok((context, limits))
    }

    /// Marks the passes whose effect has not changed as no longer pending.
    async fn dequeue_unchanged(&self, context: &PageContext<'_>) -> Result<(), StoreError> {
        let store = self.hosting.store();
        let unchanged = [
            (&context.unchanged_recorded, true),
            (&context.unchanged_unrecorded, false),
        ];
        for (passes, are_recorded) in unchanged {
            if !passes.is_empty() {
                let dequeued =
                    store.dequeue_passes(context.lease, &context.carry_space, passes, are_recorded);
                self.hosting.write(dequeued).await?;
            }
        }
        Ok(())
    }

    /// Reads and applies the `changed` passes. Returns whether all of them were applied; those that
    /// were not stay pending.
    async fn apply_all(
        &self,
        context: &mut PageContext<'_>,
        mut opened: OpenedCarrySpace,
        changed: &[ChangedPass],
    ) -> Result<bool, StoreError> {
        let carry_space = context.carry_space;
        let mut is_done = true;
        let mut remaining = changed;
        while !remaining.is_empty() {
            let ids: Vec<ContentId> = remaining.iter().map(|pass| pass.version).collect();
            let versions = self.store.versions(&carry_space, &ids, PAGE_BYTES);
            let mut versions = versions.await?;
            if versions.iter().any(StoredVersion::is_damaged) {
                self.damage.trigger((carry_space, Damage::CorruptRows));
                versions.retain(|version| !version.is_damaged());
            }

            let bytes = versions.iter().map(|version| version.stored_bytes()).sum();
            let micros = versions.len() as u64 * PASS_MICROS + estimate_micros(bytes);
            let decode = move || {
                let records = versions
                    .iter()
                    .map(|version| (version.id, opened.read(version)));
                let records: Vec<(ContentId, PassRecord)> = records.collect();
                (records, opened)
            };
            let Some((records, returned)) =
                self.histories.run(&context.account, micros, decode).await
            else {
                return Ok(false);
            };

            let keys = self.overwritten_keys(context, remaining, &records).await?;
            // The future is large and rarely has work to do.
            let read = Box::pin(self.read_own_versions(context, returned, &keys));
            let Some((mut own, returned)) = read.await? else {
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
                    Some((_, PassRecord::Unauthorized)) => {
                        self.apply_one(context, pass, own.take(&pass.key)).await?;
                    }
                    Some((_, record)) => self.apply_one(context, pass, record).await?,
                    None => is_done = false,
                }
            }

            if !links.is_empty() {
                let store = self.hosting.store();
                let now = clock::unix_seconds();
                let written = store.apply_links(context.lease, &carry_space, &links, now);
                self.hosting.write(written).await?;
            }

            if ids.len() == remaining.len() {
                return Ok(false);
            }
        }
        Ok(is_done)
    }

    /// Returns the record keys of the `passes` that an unauthorized version may have overwritten.
    /// `records` has the meaning of the passes' current versions. A key that identifies no known
    /// space is left out, because the account's superseded version could not host anything.
    async fn overwritten_keys(
        &self,
        context: &PageContext<'_>,
        passes: &[ChangedPass],
        records: &[(ContentId, PassRecord)],
    ) -> Result<Vec<String>, StoreError> {
        let mut unauthorized = HashSet::new();
        for (version, record) in records {
            if matches!(record, PassRecord::Unauthorized) {
                unauthorized.insert(*version);
            }
        }
        let mut keys = Vec::new();
        for pass in passes {
            if unauthorized.contains(&pass.version) && pass.key.starts_with(PASS_KEY_PREFIX) {
                let store = self.hosting.store();
                let space = store.space_by_pass_key(&context.carry_space, &pass.key);
                if self.hosting.read(space).await?.is_some() {
                    keys.push(pass.key.clone());
                }
            }
        }
        Ok(keys)
    }

    /// Finds the account's own latest version of each pass in `keys`, and hands `opened` back.
    /// Returns `None` if a version is missing or damaged. The passes must then stay pending,
    /// because that version may be the account's.
    async fn read_own_versions(
        &self,
        context: &PageContext<'_>,
        mut opened: OpenedCarrySpace,
        keys: &[String],
    ) -> Result<Option<(OwnVersions, OpenedCarrySpace)>, StoreError> {
        let carry_space = context.carry_space;
        let mut own = OwnVersions::default();
        let mut after = None;
        let mut has_more = !keys.is_empty();
        while has_more {
            let store = self.hosting.store();
            let page = store.pass_versions(&carry_space, keys, after, PAGE_SIZE);
            let page = self.hosting.read(page).await?;
            if page.is_empty() {
                break;
            }
            let ids: Vec<ContentId> = page.iter().map(|(_, id)| *id).collect();
            let versions = self.store.versions(&carry_space, &ids, PAGE_BYTES).await?;
            if versions.iter().any(StoredVersion::is_damaged) {
                self.damage.trigger((carry_space, Damage::CorruptRows));
                return Ok(None);
            }
            // The byte limit may have cut off the last versions. The next page then starts with
            // them.
            let found: Vec<ContentId> = versions.iter().map(|version| version.id).collect();
            if found.is_empty() || !ids.starts_with(&found) {
                return Ok(None);
            }
            after = page.get(found.len() - 1).copied();
            has_more = found.len() < page.len() || page.len() == PAGE_SIZE;

            let bytes = versions.iter().map(|version| version.stored_bytes()).sum();
            let micros = versions.len() as u64 * PASS_MICROS + estimate_micros(bytes);
            let decode = move || {
                opened.read_own(&versions, &mut own);
                (own, opened)
            };
            let Some(decoded) = self.histories.run(&context.account, micros, decode).await else {
                return Ok(None);
            };
            (own, opened) = decoded;
        }
        Ok(Some((own, opened)))
    }

    async fn apply_one(
        &self,
        context: &mut PageContext<'_>,
        pass: &ChangedPass,
        record: PassRecord,
    ) -> Result<(), StoreError> {
        let is_undone = |at| {
            context
                .subscriptions
                .iter()
                .any(|subscription| subscription.lifecycle.is_undone(at))
        };
        let record = match record {
            PassRecord::Deleted(at) if is_undone(at) => PassRecord::Unreadable,
            record => record,
        };

        let (reader_key, has_new_key) = match &record {
            PassRecord::Pass(parsed) => {
                let text = parsed.read_key().map(|key| key.to_string());
                (
                    parsed.read_key(),
                    text.as_ref() != context.reader_keys.get(&pass.key),
                )
            }
            _ => (None, false),
        };
        let is_in_effect = context.tracker.is_in_effect(&pass.key) && !has_new_key;

        let (result, space) = match record {
            PassRecord::Pass(_) if is_in_effect => {
                context.unchanged_recorded.push(pass.clone());
                self.results.with_label_values(&["valid"]).inc();
                return Ok(());
            }
            PassRecord::Pass(parsed) => ("valid", Some(NewSpace::from(parsed.space()))),
            // If a pass cannot be read, keep hosting the space that it named before. The pass's
            // record key still identifies that space.
            PassRecord::Unreadable => {
                let store = self.hosting.store();
                let stored = store.space_by_pass_key(&context.carry_space, &pass.key);
                ("unreadable", self.hosting.read(stored).await?)
            }
            PassRecord::Closed(..)
            | PassRecord::Link(_)
            | PassRecord::Deleted(_)
            | PassRecord::Unauthorized
            | PassRecord::Removed => ("removed", None),
        };

        let is_removed = space.is_none() && context.tracker.remove(&pass.key);
        let space = space.filter(|space| space.space != context.carry_space);
        let mut exceeds_ceiling = false;
        if let Some(new) = space
            .as_ref()
            .filter(|_| context.tracker.has_ceiling_for(&pass.key))
        {
            let bytes = self
                .hosting
                .read(self.hosting.store().stored_size(&new.space))
                .await?;
            exceeds_ceiling = context.tracker.exceeds_ceiling(bytes);
        }

        let requested = space.and_then(|space| {
            let is_waiting = context.tracker.add(&pass.key, space.space)? || exceeds_ceiling;
            Some(PassTarget {
                space,
                is_waiting,
                exceeds_ceiling,
                reader_key,
                unpaid_at: self.hosting.policy().pricing.map(|_| self.hosting.now()),
            })
        });

        if requested.is_some() && is_in_effect {
            context.unchanged_recorded.push(pass.clone());
        } else if requested.is_none() && !is_removed && !context.has_unclaimed_spaces {
            context.unchanged_unrecorded.push(pass.clone());
        } else {
            // Changing a pass causes another backup of the space's metadata, so charge one bucket
            // object.
            context.account.charge_objects(1);
            self.write(context, pass, requested.as_ref()).await?;
        }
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

    /// Handles the `carry:closed` record, with which an account says that it has left this host.
    /// `closed` is that account and the record's date, in Unix seconds.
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

    /// Returns the readers that decrypt a carry space's records, from the cache if possible.
    /// Returns `None` if building them panics.
    async fn readers(
        &self,
        account: &Arc<SpaceAccount>,
        subscriptions: &[Subscription],
    ) -> Option<Readers> {
        let attached: Arc<[Carry]> = subscriptions
            .iter()
            .filter_map(|subscription| subscription.carry.clone())
            .collect();
        let cached = self.readers.lock().get(&account.space());
        if let Some((_, readers)) = cached.filter(|(cached, _)| *cached == attached) {
            return Some(readers);
        }
        let micros = attached.len() as u64 * PASS_MICROS;
        let build = move || (build_readers(&attached), attached);
        let (readers, attached) = self.histories.run(account, micros, build).await?;
        self.readers
            .lock()
            .insert(account.space(), (attached, Arc::clone(&readers)), 1);
        Some(readers)
    }
}
