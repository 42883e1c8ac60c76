//! Records who uses a space. This includes its current and its former members (08 §11.1, §18). On a
//! host with a free tier, it also includes whether the space syncs, and its writers and readers
//! (08 §17).
//!
//! Open spaces queue their events in memory, and a job writes them in batches, so commits never
//! wait. These database writes are neither fenced nor durable, because losing one does little harm.
//! If the event for a reader or writer is lost, the space's users are undercounted. If the event
//! for a member's removal is lost, it is queued again when the space next opens.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use billing::document::BucketSecret;
use billing::service::idle_deadline;
use billing::shared_policy::SharedPolicy;
use billing::shared_space_limit::{day_of, first_day};
use clock::unix_seconds;
use engine::Engine;
use jobs::{Error, Job, Next, Queue, Runner};
use limits::Cache;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use parking_lot::Mutex;
use rows::Batch;
use store::{Lease, Store, StoreError, UserAction, UserEvent};

use super::Hosting;

/// The most user events that may wait to be written to the store. It is also the capacity of each
/// cache that detects duplicate events.
const MAX_EVENTS: usize = 100_000;

const EVENTS_PER_TRANSACTION: usize = 100;
/// The most spaces whose activity one transaction records, or whose readers one statement checks.
const SPACES_PER_BATCH: usize = 100;
/// A statement that checks the readers of spaces takes no more spaces once they have this many
/// readers.
const READERS_PER_BATCH: usize = 10_000;
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// The store counts a space's users only up to the free tier's limit on writers plus this number.
const MAX_EXCESS_USERS: u64 = 1_000;

/// The DIDs of a space's accounts and replaced read keys. The flag is `true` for a removed account
/// or a replaced read key, and `false` for a current member. See [`Store::set_readers`].
type Readers = BTreeSet<(Did, bool)>;

/// Why a space reports its readers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// The space has opened, so the store probably has the same list.
    Opening,
    /// An access change was committed, so the list has probably changed.
    AccessChange,
}

/// Queues the events that report who reads or writes each open space, and writes them to the store
/// in the background.
pub(crate) struct UserRecorder {
    store: Arc<Store>,
    secret: Arc<BucketSecret>,
    policy: SharedPolicy,
    events: Mutex<Events>,
    job: Queue<()>,
    /// The latest readers of the spaces for which `reader_checks` has yet to compare them with the
    /// store.
    unchecked: Mutex<BTreeMap<ContentId, (Arc<Readers>, Occasion)>>,
    reader_checks: Queue<()>,
    /// For each space that is queued in `removals`, the DIDs to write to the store: its members,
    /// its removed accounts and its replaced read keys.
    removed: Mutex<HashMap<ContentId, Arc<Readers>>>,
    removals: Queue<ContentId>,
    /// For each space, the last day on which it was added to `active`.
    synced: Mutex<Cache<ContentId, u64>>,
    /// The spaces whose activity `syncs` has yet to record.
    active: Mutex<BTreeSet<ContentId>>,
    syncs: Queue<()>,
    /// The spaces of batches that could not be recorded. Each is retried on its own.
    sync_retries: Queue<ContentId>,
}

struct Events {
    queued: VecDeque<UserEvent>,
    /// The last event that was queued for each user, as its action, lease term and day. The key is
    /// a keyed hash that identifies the user within a space. An event that repeats this entry is
    /// skipped. The term is included because another worker may have changed the user's row between
    /// two terms.
    recent: Cache<[u8; 16], (UserAction, u64, u64)>,
}

impl UserRecorder {
    pub(crate) fn new(hosting: &Hosting) -> Arc<UserRecorder> {
        Arc::new(UserRecorder {
            policy: hosting.policy.clone(),
            store: Arc::clone(&hosting.store),
            secret: Arc::clone(&hosting.secret),
            events: Mutex::new(Events {
                queued: VecDeque::new(),
                recent: Cache::new(MAX_EVENTS),
            }),
            job: Queue::default(),
            unchecked: Mutex::default(),
            reader_checks: Queue::default(),
            removed: Mutex::default(),
            removals: Queue::default(),
            synced: Mutex::new(Cache::new(MAX_EVENTS)),
            active: Mutex::default(),
            syncs: Queue::default(),
            sync_retries: Queue::default(),
        })
    }

    /// Starts the jobs that write the events.
    pub(crate) fn spawn(self: &Arc<Self>, runner: &Runner) {
        let flush = |recorder: Arc<Self>, ()| async move { recorder.flush().await };
        runner.spawn(Job::new("record_users"), &self.job, Arc::clone(self), flush);
        let job = Job::new("record_removals");
        runner.spawn(job, &self.removals, Arc::clone(self), Self::write_removed);
        let job = Job::new("check_readers");
        runner.spawn(
            job,
            &self.reader_checks,
            Arc::clone(self),
            Self::check_readers,
        );
        let job = Job::new("record_syncs");
        runner.spawn(job, &self.syncs, Arc::clone(self), Self::write_syncs);
        let job = Job::new("retry_syncs");
        runner.spawn(job, &self.sync_retries, Arc::clone(self), Self::retry_sync);
    }

    /// Records that a device is connected to `space` today, which counts as activity of the
    /// accounts that host the space. The space need not be open. Only the first call of a day
    /// causes a write.
    pub(crate) fn record_connected(&self, space: ContentId) {
        if self.policy.get().idle_seconds().is_none() {
            return;
        }
        let day = day_of(unix_seconds());
        let mut synced = self.synced.lock();
        if synced.get(&space) != Some(day) {
            synced.insert(space, day, 1);
            self.active.lock().insert(space);
            self.syncs.schedule((), BATCH_DELAY);
        }
    }

    /// Queues a write of a space's readers, which is skipped if the store already has the same
    /// list.
    fn push_readers(&self, space: ContentId, readers: Readers, occasion: Occasion) {
        let report = (Arc::new(readers), occasion);
        self.unchecked.lock().insert(space, report);
        self.reader_checks.schedule((), BATCH_DELAY);
    }

    /// Compares the readers of a batch of spaces with the store, and queues a write for each space
    /// whose list may differ. Most lists are reported by a space that has just opened, and are
    /// unchanged.
    async fn check_readers(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let mut spaces = Vec::new();
        let mut lists = Vec::new();
        let mut count = 0;
        while spaces.len() < SPACES_PER_BATCH && count < READERS_PER_BATCH {
            let Some((space, (readers, occasion))) = self.unchecked.lock().pop_first() else {
                break;
            };
            // A comparison proves nothing while an earlier list is being written. After an access
            // change, it would only read the rows that the write reads again.
            if occasion == Occasion::AccessChange || self.removed.lock().contains_key(&space) {
                self.queue_removal(space, readers);
            } else {
                count += readers.len();
                spaces.push(space);
                lists.push(readers);
            }
        }
        if spaces.is_empty() {
            return Ok(Next::Done);
        }
        // If the read fails, every list counts as changed. The job that writes the lists retries
        // each space on its own, and reports the error.
        let recorded = self.store.recorded_readers(&spaces).await;
        let mut recorded = recorded.unwrap_or_default().into_iter();
        for (space, readers) in spaces.into_iter().zip(lists) {
            if recorded.next().as_ref() != Some(&*readers) {
                self.queue_removal(space, readers);
            }
        }
        let waiting = self.unchecked.lock().len();
        Ok(next_batch(waiting))
    }

    fn queue_removal(&self, space: ContentId, readers: Arc<Readers>) {
        self.removed.lock().insert(space, readers);
        self.removals.trigger(space);
    }

    async fn write_removed(self: Arc<Self>, space: ContentId) -> Result<Next, Error> {
        let Some(accounts) = self.removed.lock().get(&space).cloned() else {
            return Ok(Next::Done);
        };
        self.store.set_readers(&space, &accounts).await?;
        let mut removed = self.removed.lock();
        if removed.get(&space) == Some(&accounts) {
            removed.remove(&space);
        }
        Ok(Next::Done)
    }

    /// Records the activity of a batch of spaces in one transaction.
    async fn write_syncs(self: Arc<Self>, (): ()) -> Result<Next, Error> {
        let spaces: Vec<ContentId> = {
            let mut active = self.active.lock();
            let waiting = std::iter::from_fn(|| active.pop_first());
            waiting.take(SPACES_PER_BATCH).collect()
        };
        if !spaces.is_empty() && self.postpone_idle_deadlines(&spaces).await.is_err() {
            // Retry each space on its own, so that one damaged row cannot make other accounts look
            // idle. The job that retries reports the error.
            for space in spaces {
                self.sync_retries.trigger(space);
            }
        }
        let waiting = self.active.lock().len();
        Ok(next_batch(waiting))
    }

    async fn retry_sync(self: Arc<Self>, space: ContentId) -> Result<Next, Error> {
        self.postpone_idle_deadlines(&[space]).await?;
        Ok(Next::Done)
    }

    async fn postpone_idle_deadlines(&self, spaces: &[ContentId]) -> Result<(), StoreError> {
        let Some(period) = self.policy.get().idle_seconds() else {
            return Ok(());
        };
        let idle_at = idle_deadline(period, unix_seconds());
        self.store.record_syncs(spaces, idle_at).await
    }

    async fn flush(&self) -> Result<Next, Error> {
        let batch: Vec<UserEvent> = {
            let queued = &self.events.lock().queued;
            queued
                .iter()
                .take(EVENTS_PER_TRANSACTION)
                .copied()
                .collect()
        };
        if batch.is_empty() {
            return Ok(Next::Done);
        }
        let max_writers = self
            .policy
            .get()
            .free_tier
            .map_or(0, |tier| tier.space_writers);
        let max_users = max_writers.saturating_add(MAX_EXCESS_USERS);
        let now = unix_seconds();
        self.store.record_users(&batch, max_users, now).await?;
        self.events.lock().queued.drain(..batch.len());
        Ok(match batch.len() {
            EVENTS_PER_TRANSACTION => Next::Continue,
            _ => Next::After(BATCH_DELAY),
        })
    }

    /// Queues an event that records `action` by the user `did` in `space`, under the lease term
    /// `term`. Does nothing if the host has no free tier, the queue is full, or an equivalent event
    /// was already queued today.
    fn push(&self, space: ContentId, term: u64, did: &str, action: UserAction) {
        if self.policy.get().free_tier.is_none() {
            return;
        }
        let is_writer = action != UserAction::Read;
        let name = format!("space-user/{space}/{is_writer}/{did}");
        let mut hash = [0; 16];
        hash.copy_from_slice(&self.secret.keyed_hash(&name)[..16]);
        let day = day_of(unix_seconds());
        let mut events = self.events.lock();
        let last = events.recent.get(&hash);
        let is_covered = last == Some((action, term, day))
            || (action == UserAction::WriteHistory && last == Some((UserAction::Write, term, day)));
        if is_covered || events.queued.len() >= MAX_EVENTS {
            return;
        }
        events.recent.insert(hash, (action, term, day), 1);
        events.queued.push_back(UserEvent {
            space,
            hash,
            action,
        });
        drop(events);
        self.job.schedule((), BATCH_DELAY);
    }
}

/// When a job that handles spaces in batches runs again, if `waiting` spaces are left.
fn next_batch(waiting: usize) -> Next {
    match waiting {
        0 => Next::Done,
        1..SPACES_PER_BATCH => Next::After(BATCH_DELAY),
        _ => Next::Continue,
    }
}

/// Observes the sessions and commits of one open space, and reports its users to the
/// [`UserRecorder`].
pub(crate) struct UserTracker {
    recorder: Arc<UserRecorder>,
    space: ContentId,
    term: u64,
    /// The batch of the commit in flight.
    committing: Option<Arc<Batch>>,
    /// The accounts that have written to the space and whose membership is not yet checked. The
    /// flag is `true` if the account's version is dated before the period in which the free tier
    /// counts writers.
    writers: HashSet<(Did, bool)>,
    /// Why the roster has yet to be reported, if it has.
    roster_due: Option<Occasion>,
    /// Whether the space's access history names more than one account.
    is_shared: bool,
    /// The last day on which a peer was connected to the space, as the day number that `day_of`
    /// returns.
    synced_on: u64,
}

impl UserTracker {
    /// A tracker for a space that was just opened under `lease`.
    pub(crate) fn new(
        recorder: Arc<UserRecorder>,
        space: ContentId,
        lease: Lease,
        engine: &mut Engine,
    ) -> UserTracker {
        let mut tracker = UserTracker {
            recorder,
            space,
            term: lease.term,
            committing: None,
            writers: HashSet::new(),
            roster_due: Some(Occasion::Opening),
            is_shared: false,
            synced_on: 0,
        };
        tracker.check_membership(engine);
        tracker
    }

    /// Counts the session key of an admitted peer as a reader of the space. Does nothing for a
    /// private space with only one account. Such spaces are the most common kind, and counting
    /// their readers would add a row for every session.
    pub(crate) fn on_admitted(&self, session: &Did, is_public: bool) {
        if is_public || self.is_shared {
            self.push(&session.to_string(), UserAction::Read);
        }
    }

    /// Records that a peer is connected today, which counts as activity of the accounts that host
    /// the space. Call this after each engine event while a peer is connected, and not only when a
    /// peer joins. A socket that stays open for several days then counts as activity on each of
    /// them.
    pub(crate) fn on_connected(&mut self) {
        if self.recorder.policy.get().idle_seconds().is_none() {
            return;
        }
        let day = day_of(unix_seconds());
        if std::mem::replace(&mut self.synced_on, day) != day {
            self.recorder.record_connected(self.space);
        }
    }

    pub(crate) fn on_commit_started(&mut self, batch: &Arc<Batch>) {
        self.committing = Some(Arc::clone(batch));
    }

    /// Notes the writers and access changes of the commit that has just finished. The writers count
    /// as users only if `is_counted` is set.
    pub(crate) fn on_commit_finished(&mut self, is_counted: bool) {
        let Some(batch) = self.committing.take() else {
            return;
        };
        let tier = self.recorder.policy.get().free_tier.filter(|_| is_counted);
        let first_day = tier.map(|tier| first_day(&tier, unix_seconds()));
        for row in &batch.inserts {
            if row.is_access_change() {
                self.roster_due = Some(Occasion::AccessChange);
            }
            if let Some(first_day) = first_day {
                let is_history = day_of(row.timestamp) < first_day;
                self.writers.insert((row.root, is_history));
            }
        }
    }

    /// Reports to the `UserRecorder` which of the recent writers are members, and which accounts
    /// have lost their membership. The check is postponed while the engine has uncommitted access
    /// changes, so call this after each engine event.
    pub(crate) fn check_membership(&mut self, engine: &mut Engine) {
        if self.writers.is_empty() && self.roster_due.is_none() {
            return;
        }
        if engine.committed_access_changes().is_none() {
            return;
        }
        if let Some(occasion) = self.roster_due.take()
            && let Some(roster) = engine.committed_roster()
        {
            self.is_shared = roster.accounts.len() > 1;
            for (account, is_member) in &roster.accounts {
                if !is_member {
                    self.push(&account.to_string_lossy(), UserAction::Remove);
                }
            }
            if self.is_shared || roster.has_replaced_keys {
                let readers = roster.readers.into_iter().collect();
                self.recorder.push_readers(self.space, readers, occasion);
            }
        }
        for (account, is_history) in std::mem::take(&mut self.writers) {
            let action = if is_history {
                UserAction::WriteHistory
            } else {
                UserAction::Write
            };
            if engine.is_committed_member(&account) == Some(true) {
                self.push(&account.to_string(), action);
            }
        }
    }

    fn push(&self, did: &str, action: UserAction) {
        self.recorder.push(self.space, self.term, did, action);
    }
}
