//! The account's part of the background task: its list of spaces, its passes, its links and its
//! hosts' notices.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use minca_record::content_id::ContentId;
use tokio::time::Instant;

use crate::account::Spaces;
use crate::folder::entry::SpaceEntry;
use crate::replica::Replica;
use crate::replica::protocol::SyncStatus;
use crate::reports::{Notice, Result};
use crate::sync::account::AccountSync;
use crate::sync::sessions::{PassAge, Session, run_concurrently};

/// The interval between syncs of the account. Hosts do not push their notices.
const SYNC_INTERVAL: Duration = Duration::from_secs(3600);

/// The delay after a failed sync. It doubles with each failure.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A space that syncs in the background.
pub(super) struct OpenSpace {
    pub(super) id: ContentId,
    pub(super) hosts: Vec<String>,
    /// The hosts that deny access.
    pub(super) denied_by: Vec<String>,
}

/// Schedules and runs the syncs of the account.
pub(super) struct AccountSchedule {
    running: Option<BoxFuture<'static, AccountOutcome>>,
    due_at: Instant,
    /// The delay that followed the last sync, if that failed.
    retry_delay: Option<Duration>,
    account: Arc<AccountSync>,
    spaces: Arc<Spaces>,
}

struct AccountOutcome {
    pass_age: PassAge,
    has_failed: bool,
}

impl AccountSchedule {
    pub(super) fn new(spaces: Arc<Spaces>, account: Arc<AccountSync>) -> AccountSchedule {
        AccountSchedule {
            running: None,
            due_at: Instant::now(),
            retry_delay: None,
            account,
            spaces,
        }
    }

    /// Makes a sync due. If one is running, another follows it.
    pub(super) fn request(&mut self) {
        self.due_at = Instant::now();
    }

    /// Makes a sync due if the last one failed.
    pub(super) fn retry_now(&mut self) {
        if self.retry_delay.is_some() {
            self.request();
        }
    }

    /// Cancels a running sync, and makes another due.
    pub(super) fn restart(&mut self) {
        self.running = None;
        self.request();
    }

    /// Returns when the next sync is due, unless one is running.
    pub(super) fn due_at(&self) -> Option<Instant> {
        self.running.is_none().then_some(self.due_at)
    }

    /// Starts a sync, which also follows up on the `open` spaces.
    pub(super) fn start(&mut self, open: Vec<OpenSpace>) {
        self.due_at = Instant::now() + SYNC_INTERVAL;
        let account = Arc::clone(&self.account);
        let spaces = Arc::clone(&self.spaces);
        let earlier_failures = spaces.subscribers().failure_count();
        self.running = Some(Box::pin(async move {
            let pass_age = match Box::pin(sync(&account, open)).await {
                Ok(pass_age) => pass_age,
                Err(error) => {
                    spaces.notify(Notice::Failed(error));
                    PassAge::Established
                }
            };
            AccountOutcome {
                pass_age,
                has_failed: spaces.subscribers().failure_count() > earlier_failures,
            }
        }));
    }

    /// Is ready when a running sync ends.
    pub(super) fn poll_finished(&mut self, context: &mut Context<'_>) -> Poll<PassAge> {
        let Some(running) = &mut self.running else {
            return Poll::Pending;
        };
        let outcome = ready!(running.poll_unpin(context));
        self.running = None;
        let delay = self
            .retry_delay
            .map_or(FIRST_RETRY_DELAY, |delay| (2 * delay).min(SYNC_INTERVAL));
        self.retry_delay = outcome.has_failed.then_some(delay);
        if outcome.has_failed {
            self.due_at = self.due_at.min(Instant::now() + delay);
        }
        Poll::Ready(outcome.pass_age)
    }
}

async fn sync(account: &AccountSync, open: Vec<OpenSpace>) -> Result<PassAge> {
    let pass_age = account.sync_account().await?;
    let followed = async {
        let results = run_concurrently(&open, |space| {
            Box::pin(async move {
                account.follow_up(space.id, &space.hosts).await?;
                account.examine_denials(space.id, &space.denied_by).await
            })
        });
        results.boxed().await.into_iter().collect::<Result<()>>()?;
        Ok(pass_age)
    };
    account.publish_after(followed).await
}

/// Notices at once when another device changes the account registry, for example by joining a
/// space. It follows the registry in a copy in memory, because the account's sync connects the one
/// on disk.
pub(super) struct RegistryListener {
    replica: Replica,
    session: Session,
    compared_revision: u64,
}

impl RegistryListener {
    pub(super) fn new(spaces: &Spaces, registry: SpaceEntry) -> Result<RegistryListener> {
        Ok(RegistryListener {
            replica: Replica::in_memory(&registry.space, spaces.folder().account())?,
            session: Session::new(registry.nodes),
            compared_revision: 0,
        })
    }

    pub(super) fn set_hosts(&mut self, urls: Vec<String>) {
        self.session.set_hosts(&mut self.replica, urls);
    }

    /// Carries the registry between the account's hosts. Returns when to call this again.
    pub(super) fn visit_other_hosts(&mut self) -> Option<Instant> {
        if self.session.status(&self.replica) != Some(SyncStatus::Level) {
            return None;
        }
        self.session.visit_other_hosts(&mut self.replica)
    }

    /// Is ready after each step of the session. Failures are ignored, because the account's sync
    /// reports them.
    pub(super) fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.session
            .poll_event(context, &mut self.replica)
            .map(drop)
    }

    /// Returns whether versions have arrived since the last call that the registry on disk lacks.
    pub(super) fn has_news(&mut self, spaces: &Spaces) -> Result<bool> {
        let revision = self.replica.store().revision();
        let is_level = self.session.status(&self.replica) == Some(SyncStatus::Level);
        if !is_level || revision == self.compared_revision {
            return Ok(false);
        }
        self.compared_revision = revision;
        let mut versions = self.replica.store().versions();
        spaces
            .open_registry()?
            .read(|registry| versions.any(|version| !registry.store().contains(&version.id())))
    }
}
