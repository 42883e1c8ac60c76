//! Records the writers and readers of spaces for the shared-space limit (08 §17).
//!
//! Open spaces queue their events in memory, and a job writes them in batches, so commits never wait.
//! The writes are neither fenced nor durable. A lost write undercounts, and a lost removal is
//! repeated when the space next opens.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clock::unix_seconds;
use engine::Engine;
use jobs::{Error, Job, Next, Queue, Runner};
use limits::Cache;
use minca_hosting::document::BucketSecret;
use minca_hosting::policy::FreeTier;
use minca_hosting::shared_space_limit::{day_of, first_day};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use parking_lot::Mutex;
use rows::Batch;
use store::{Lease, Store, UserAction, UserEvent};

use super::Hosting;

/// The most events that are queued, and the most that are cached for deduplication.
const MAX_EVENTS: usize = 100_000;

const EVENTS_PER_TRANSACTION: usize = 100;
const BATCH_DELAY: Duration = Duration::from_millis(250);

/// A space's counts saturate at this many more than the limit on writers.
const MAX_EXCESS_USERS: u64 = 1_000;

/// The process-wide queue of events.
pub(crate) struct UserRecorder {
    store: Arc<Store>,
    secret: Arc<BucketSecret>,
    tier: FreeTier,
    events: Mutex<Events>,
    job: Queue<()>,
}

struct Events {
    queued: VecDeque<UserEvent>,
    /// The last action queued for each hash, with its lease term and day. In another term, another
    /// worker may have changed the row.
    recent: Cache<[u8; 16], (UserAction, u64, u64)>,
}

impl UserRecorder {
    /// `None` if the host has no free tier.
    pub(crate) fn new(hosting: &Hosting) -> Option<Arc<UserRecorder>> {
        Some(Arc::new(UserRecorder {
            tier: hosting.policy.free_tier?,
            store: Arc::clone(&hosting.store),
            secret: Arc::clone(&hosting.secret),
            events: Mutex::new(Events {
                queued: VecDeque::new(),
                recent: Cache::new(MAX_EVENTS),
            }),
            job: Queue::default(),
        }))
    }

    /// Starts the job that writes the events.
    pub(crate) fn spawn(self: &Arc<Self>, runner: &Runner) {
        let flush = |recorder: Arc<Self>, ()| async move { recorder.flush().await };
        runner.spawn(Job::new("record_users"), &self.job, Arc::clone(self), flush);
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
        let max_users = self.tier.space_writers.saturating_add(MAX_EXCESS_USERS);
        let now = unix_seconds();
        self.store.record_users(&batch, max_users, now).await?;
        self.events.lock().queued.drain(..batch.len());
        Ok(match batch.len() {
            EVENTS_PER_TRANSACTION => Next::Continue,
            _ => Next::After(BATCH_DELAY),
        })
    }

    /// Queues an event, unless the queue is full or today's events already cover it.
    fn push(&self, space: ContentId, term: u64, did: &str, action: UserAction) {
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

/// Derives the events of one open space.
pub(crate) struct UserTracker {
    recorder: Arc<UserRecorder>,
    space: ContentId,
    term: u64,
    /// The batch of the commit in flight.
    committing: Option<Arc<Batch>>,
    /// Writers that await a membership check, and whether the version was dated before the window.
    writers: HashSet<(Did, bool)>,
    has_access_changes: bool,
    /// Whether the history names more than one account.
    is_shared: bool,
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
            has_access_changes: true,
            is_shared: false,
        };
        tracker.check_membership(engine);
        tracker
    }

    /// Counts an admitted session. A private space with one account is skipped: most spaces are of
    /// that kind, and every session would add a row to each.
    pub(crate) fn on_admitted(&self, session: &Did, is_public: bool) {
        if is_public || self.is_shared {
            self.push(&session.to_string(), UserAction::Read);
        }
    }

    pub(crate) fn on_commit_started(&mut self, batch: &Arc<Batch>) {
        self.committing = Some(Arc::clone(batch));
    }

    /// Takes the writers from the finished commit if `is_counted`.
    pub(crate) fn on_commit_finished(&mut self, is_counted: bool) {
        let Some(batch) = self.committing.take() else {
            return;
        };
        let first_day = first_day(&self.recorder.tier, unix_seconds());
        for row in &batch.inserts {
            self.has_access_changes |= row.is_access_change();
            if is_counted {
                let is_history = day_of(row.timestamp) < first_day;
                self.writers.insert((row.root, is_history));
            }
        }
    }

    /// Records the pending writers that are members, and removes the accounts that are not. Call
    /// after each event, because this waits until the engine's access state is committed.
    pub(crate) fn check_membership(&mut self, engine: &mut Engine) {
        if self.writers.is_empty() && !self.has_access_changes {
            return;
        }
        let Some(judge) = engine.committed_access() else {
            return;
        };
        if std::mem::take(&mut self.has_access_changes) {
            let accounts = judge.accounts();
            self.is_shared = accounts.len() > 1;
            for (account, _) in accounts.iter().filter(|(_, is_member)| !is_member) {
                self.push(&account.to_string_lossy(), UserAction::Remove);
            }
        }
        for (account, is_history) in std::mem::take(&mut self.writers) {
            let action = if is_history {
                UserAction::WriteHistory
            } else {
                UserAction::Write
            };
            if judge.is_member(&account) {
                self.push(&account.to_string(), action);
            }
        }
    }

    fn push(&self, did: &str, action: UserAction) {
        self.recorder.push(self.space, self.term, did, action);
    }
}
